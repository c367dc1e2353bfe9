//! `accord rejoin`: what an operator gives for a node whose data is damaged or lost.

mod consult;

use accord_raft::OldData;
use accord_raft::OpenError;
use accord_raft::RejoinOptions;
use accord_raft::StartError;
use accord_raft::holdings;
use accord_raft::rejoin;

use crate::config::Config;
use crate::config::node::NodeConfig;
use crate::probe::Probe;
use crate::probe::TOKEN_VARIABLE;
use crate::target::Target;
use consult::Coverage;

#[derive(Debug, clap::Args)]
pub struct Options {
    #[command(flatten)]
    target: Target,
    /// Delete the old data instead of keeping it beside the new directory
    #[arg(long)]
    delete: bool,
}

/// Why a node cannot rejoin; each is a sentence.
#[derive(Debug, thiserror::Error)]
enum RejoinError {
    #[error(
        "node {node} is the only one of its cluster: there is nobody to copy its data from. \
         Restore the directory from a backup, or remove it to begin anew"
    )]
    Alone { node: u64 },
    #[error(
        "the other nodes do not have {what}, which is in {dir}: this may be the only copy, and was left as it \
         is. If the others were started a moment ago, try again. If this copy is what is left of the cluster, \
         see `accord recover`. If it is to be given up all the same, move the directory away by hand first"
    )]
    OnlyCopy { what: String, dir: String },
    #[error(
        "node {silent} could not be asked whether it has what is in {dir}, so it is not deleted. Start all \
         other nodes first, put a key that may manage into {TOKEN_VARIABLE} if they ask for one, or leave --delete out to keep the old data"
    )]
    Unasked { silent: String, dir: String },
}

/// Has the other nodes say that they have what is in the data directory, if anything is.
#[expect(
    clippy::print_stdout,
    reason = "what the operator should keep is part of the output"
)]
fn consult(
    options: &Options,
    config: &Config,
    own: &NodeConfig,
    others: &[&NodeConfig],
) -> Result<(), Box<dyn std::error::Error>> {
    let dir = own.data_dir.display().to_string();
    // What is only set aside can be brought back, so a sample does for it.
    let asked_max = if options.delete {
        usize::MAX
    } else {
        consult::ASKED_MAX
    };
    let holdings = match holdings(&own.data_dir, &config.cluster, own.id, asked_max) {
        Ok(None) => return Ok(()),
        Ok(Some(holdings)) => holdings,
        // A node that runs says so when its directory is to be moved.
        Err(StartError::Storage(OpenError::Locked { .. })) => return Ok(()),
        // Damaged, which is what this command is for.
        Err(_) => Vec::new(),
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    match runtime.block_on(consult::ask(&Probe::new(config), others, holdings)) {
        Coverage::Held => Ok(()),
        Coverage::Lacking(what) => Err(RejoinError::OnlyCopy { what, dir }.into()),
        Coverage::Unknown(silent) => {
            let silent: Vec<_> = silent.iter().map(u64::to_string).collect();
            let silent = silent.join(" and node ");
            if options.delete {
                return Err(RejoinError::Unasked { silent, dir }.into());
            }
            println!(
                "Node {silent} could not be asked whether it has this node's data: keep the old directory until \
                 /readyz answers 200."
            );
            Ok(())
        }
    }
}

/// Does it and says so.
#[expect(clippy::print_stdout, reason = "what was done is the command's output")]
pub fn run(options: &Options) -> Result<(), Box<dyn std::error::Error>> {
    let node = options.target.node;
    let (config, own) = options.target.load()?;
    if config.nodes.len() == 1 {
        return Err(RejoinError::Alone { node }.into());
    }
    let others: Vec<_> = config
        .nodes
        .iter()
        .filter(|other| other.id != node)
        .collect();
    consult(options, &config, &own, &others)?;
    let rejoined = rejoin(&RejoinOptions {
        cluster: config.cluster.clone(),
        node,
        data_dir: own.data_dir.clone(),
        delete: options.delete,
    })?;
    let dir = own.data_dir.display();
    match rejoined.old {
        OldData::Nothing => println!("There was no data in {dir}."),
        OldData::MovedTo(path) => println!(
            "Moved the old data to {}. Remove it when it is no longer of interest.",
            path.display()
        ),
        OldData::Deleted => println!("Deleted the old data in {dir}."),
    }
    println!("{dir} is empty now and marked as node {node}'s from here on.");
    println!(
        "Next: start the node with `accord serve --config {} --node {node}` while all other nodes \
         run. It copies everything from them, and /readyz answers 200 when that is done.",
        options.target.file.config.display()
    );
    Ok(())
}
