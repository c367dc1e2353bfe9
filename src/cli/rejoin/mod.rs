//! `accord rejoin`: what an operator gives for a node whose data is damaged or lost.

pub mod consult;

use accord_raft::Holding;
use accord_raft::OldData;
use accord_raft::OpenError;
use accord_raft::RejoinOptions;
use accord_raft::StartError;
use accord_raft::holdings;
use accord_raft::rejoin;

use super::data_owner;
use super::probe::Probe;
use super::probe::TOKEN_VARIABLE;
use super::target::Target;
use crate::config::Config;
use crate::config::node::NodeConfig;
use consult::Coverage;

#[derive(Debug, clap::Args)]
pub struct Options {
    #[command(flatten)]
    target: Target,
    /// Delete the node's old store instead of setting it aside
    #[arg(long)]
    delete: bool,
}

/// Why a node cannot rejoin; each is a sentence.
#[derive(Debug, thiserror::Error)]
enum RejoinError {
    #[error(
        "node {node} is the only one of its cluster: there is nobody to copy its data from. \
         Restore the directory from a backup and run `accord recover`, or remove it to begin anew"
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
    #[error(
        "node {node} is running: node {witness} is connected to it. A new disk would lock the running node out, \
         so nothing was changed. Stop it first. To test a backup, give it a configuration with addresses of its own"
    )]
    Running { node: u64, witness: u64 },
}

/// Reads what the node's store holds; `None` if there is no store.
///
/// # Errors
/// If the store is in use, or is not one that this node could have written.
fn read_holdings(
    options: &Options,
    config: &Config,
    own: &NodeConfig,
) -> Result<Option<Vec<Holding>>, StartError> {
    // What is only set aside can be brought back, so a sample does for it.
    let asked_max = if options.delete {
        usize::MAX
    } else {
        consult::ASKED_MAX
    };
    match holdings(&own.data_dir, &config.cluster, own.id, asked_max) {
        // Damaged, which is what this command is for.
        Err(StartError::Read(_) | StartError::Storage(OpenError::Damaged { .. })) => {
            Ok(Some(Vec::new()))
        }
        // The store may be sound, as when the disk is full, and hold the only copy of a channel.
        Err(StartError::Storage(OpenError::Engine { .. } | OpenError::Io { .. }))
            if !options.delete =>
        {
            Ok(Some(Vec::new()))
        }
        read => read,
    }
}

/// Has the other nodes confirm that this node is down, and that they have what its store holds.
#[expect(
    clippy::print_stdout,
    reason = "what the operator should keep is part of the output"
)]
fn consult(
    options: &Options,
    config: &Config,
    own: &NodeConfig,
    probe: &Probe,
) -> Result<(), Box<dyn std::error::Error>> {
    let (node, dir) = (own.id, own.data_dir.display().to_string());
    let others: Vec<_> = config.nodes.iter().filter(|it| it.id != node).collect();
    let holdings = read_holdings(options, config, own)?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let connected = consult::connected_to(probe, &others, &config.cluster, node);
    if let Some(witness) = runtime.block_on(connected) {
        return Err(RejoinError::Running { node, witness }.into());
    }
    let Some(holdings) = holdings else {
        return Ok(());
    };
    match runtime.block_on(consult::ask(probe, &others, holdings)) {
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
    let probe = Probe::new(&config);
    data_owner::assume(&own.data_dir)?;
    consult(options, &config, &own, &probe)?;
    let is_new_folder = !own.data_dir.exists();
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
    println!("{dir} now holds an empty store of node {node}.");
    if is_new_folder && rustix::process::geteuid().is_root() {
        println!(
            "The folder is new and belongs to root. If the node runs as another user: chown -R USER: {dir}"
        );
    }
    println!(
        "Next: start the node with `accord serve --config {} --node {node}` while all other nodes \
         run. It copies everything from them, and /readyz answers 200 when that is done.",
        options.target.file.config.display()
    );
    Ok(())
}
