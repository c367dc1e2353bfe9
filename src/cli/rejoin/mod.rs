//! `accord rejoin`: resets a node whose data is damaged or lost, so that it copies the data from its peers.

pub mod automatic;
pub mod consult;
mod deletion;
mod running;

use std::error::Error;

use accord_raft::OldData;
use accord_raft::OpenError;
use accord_raft::RecoverOptions;
use accord_raft::Recoverable;
use accord_raft::RejoinOptions;
use accord_raft::Rejoined;
use accord_raft::StartError;
use accord_raft::StoredChannel;
use accord_raft::finish_rejoin;
use accord_raft::holdings;
use accord_raft::rejoin;

use super::members;
use super::members::Contact;
use super::probe::Probe;
use crate::config::Config;
use crate::config::node::NodeConfig;
use accord_cli::data_owner;
use accord_cli::secrets::TOKEN_VARIABLE;
use accord_cli::target::Target;
use consult::Coverage;

#[derive(Debug, clap::Args)]
pub struct Options {
    #[command(flatten)]
    target: Target,
    /// Delete the node's old store instead of moving it aside
    #[arg(long)]
    delete: bool,
}

/// The reason why a node cannot rejoin.
#[derive(Debug, thiserror::Error)]
enum RejoinError {
    #[error(
        "node {node} is the only node of its cluster, so it has no peer to copy data from. \
         Restore the directory from a backup and run `accord recover`, or remove it to start empty"
    )]
    Alone { node: u64 },
    #[error(
        "the file lists only node {node}, so an empty disk could not find its peers. Nothing was changed. Add the \
         [[node]] section of a running member to the file. If this is the only node of its cluster, restore the \
         directory from a backup and run `accord recover`, or remove it to start empty"
    )]
    NoneListed { node: u64 },
    #[error(
        "node {node} is not a member of the cluster, according to node {witness}. Nothing was changed. The id of a \
         removed node is never used again: register this machine as a new node with `accord cluster add`"
    )]
    NotMember { node: u64, witness: u64 },
    #[error(
        "the other nodes do not have {what} in {dir}. This may be the only copy, so nothing was changed. If the \
         other nodes have just started, try again. If this is the cluster's last copy, see `accord recover`. To \
         discard it anyway, move the directory away by hand first"
    )]
    OnlyCopy { what: String, dir: String },
    #[error(
        "cannot check whether node {silent} has the data in {dir}, so it was not deleted. Start all other nodes \
         first, and set {TOKEN_VARIABLE} to a key with the manage right if they require one. Or omit --delete to \
         keep the old data"
    )]
    Unverified { silent: String, dir: String },
    #[error(
        "node {node} is running: node {witness} is connected to it. A new disk would lock the running node out, \
         so nothing was changed. Stop it first. To test a backup, use a configuration with different addresses"
    )]
    Running { node: u64, witness: u64 },
    #[error("node {node} has not restarted in time. It rejoins at its next start")]
    NoRestart { node: u64 },
    #[error(
        "{old} already hold old stores of this node, so nothing was changed. Check the disk, and delete those that you \
         no longer need"
    )]
    TooManyOld { old: String },
    #[error(
        "only {intact} of the {nodes} nodes confirm that they have their data, so nothing was changed. Start the \
         others, and set {TOKEN_VARIABLE} to a key with the manage right if they require one"
    )]
    NoMajority { intact: usize, nodes: usize },
    #[error("the cluster may need this store, so nothing was changed. {0}")]
    Needed(String),
    #[error(
        "this store may hold the last intact copy of a channel, so it was not deleted. {0} Omit --delete to keep the old data"
    )]
    MayBeLastCopy(String),
}

/// Lists the channels in the node's store. Returns `None` if there is no store.
///
/// # Errors
/// Fails if the store is in use, or if this node cannot have written it.
fn read_holdings(
    config: &Config,
    own: &NodeConfig,
    delete: bool,
) -> Result<Option<Vec<StoredChannel>>, StartError> {
    // A store that is only moved aside can be restored, so checking a sample is enough.
    let sample_max = if delete {
        usize::MAX
    } else {
        consult::SAMPLE_MAX
    };
    match holdings(&own.data_dir, &config.cluster, own.id, sample_max) {
        // The store is damaged, which is the case that this command handles.
        Err(StartError::Read(_) | StartError::Storage(OpenError::Damaged { .. })) => {
            Ok(Some(Vec::new()))
        }
        // The store may be intact, for example on a full disk, and may hold the only copy of a channel.
        Err(StartError::Storage(OpenError::Engine { .. } | OpenError::Io { .. })) if !delete => {
            Ok(Some(Vec::new()))
        }
        read => read,
    }
}

/// Lists the other nodes: from a running node if one responds, and otherwise from the store if it is readable.
async fn find_others(
    config: &Config,
    own: &NodeConfig,
    probe: &Probe,
) -> Result<Vec<Contact>, RejoinError> {
    let node = own.id;
    let listed = members::in_file(config, node);
    if let Some(overview) = members::newest_overview(probe, &listed, &config.cluster).await {
        if overview.has_quorum() && overview.node(node).is_none() {
            let witness = overview.node;
            return Err(RejoinError::NotMember { node, witness });
        }
        return Ok(overview.update(listed, node));
    }
    let copy = Recoverable::open(RecoverOptions {
        cluster: config.cluster.clone(),
        node,
        others: Vec::new(),
        data_dir: own.data_dir.clone(),
    });
    let stored = copy.and_then(|copy| copy.roster()).unwrap_or_default();
    let others = members::with_stored(listed, &stored, node);
    match others.is_empty() {
        true => Err(RejoinError::Alone { node }),
        false => Ok(others),
    }
}

/// Checks with the other nodes that this node is down and that they have `holdings`. If that is unknown, names the
/// nodes that did not respond.
async fn check_peers(
    config: &Config,
    own: &NodeConfig,
    probe: &Probe,
    holdings: Option<Vec<StoredChannel>>,
) -> Result<Option<String>, RejoinError> {
    let (node, dir) = (own.id, own.data_dir.display().to_string());
    let others = find_others(config, own, probe).await?;
    if let Some(witness) = consult::connected_to(probe, &others, &config.cluster, node).await {
        return Err(RejoinError::Running { node, witness });
    }
    let Some(holdings) = holdings else {
        return Ok(None);
    };
    match consult::check_coverage(probe, &others, &config.cluster, holdings).await {
        Coverage::Held => Ok(None),
        Coverage::Lacking(what) => Err(RejoinError::OnlyCopy { what, dir }),
        Coverage::Unknown(silent) => {
            let silent: Vec<_> = silent.iter().map(u64::to_string).collect();
            Ok(Some(silent.join(" and node ")))
        }
    }
}

/// Runs the command.
#[expect(clippy::print_stdout, reason = "the result is the command's output")]
pub fn run(options: &Options) -> Result<(), Box<dyn Error>> {
    let (config, own) = options.target.load()?;
    let (node, dir) = (own.id, &own.data_dir);
    if config.nodes.len() == 1 {
        return Err(RejoinError::NoneListed { node }.into());
    }
    let checked = options.target.check_data_dir(&own);
    checked.map_err(|why| format!("{why}. Nothing was changed"))?;
    let probe = Probe::new(&config);
    data_owner::switch_to_owner(dir)?;
    if let Some(rejoined) = finish_rejoin(dir, &config.cluster, node)? {
        println!("Finished the rejoin that was interrupted.");
        print_next_steps(options, &own, rejoined);
        return Ok(());
    }
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let holdings = match read_holdings(&config, &own, options.delete) {
        Err(StartError::Storage(OpenError::Locked { .. }))
            if runtime.block_on(running::is_refused(dir)) =>
        {
            runtime.block_on(running::request(&config, &own, &probe))?;
            println!(
                "Node {node} was running without data, and has restarted in order to rejoin. It copies everything \
                 from the other nodes, which must all run. /readyz returns 200 when that is done."
            );
            return Ok(());
        }
        holdings => holdings?,
    };
    let compared = holdings.as_ref().map(Vec::len);
    if let Some(silent) = runtime.block_on(check_peers(&config, &own, &probe, holdings))? {
        if options.delete {
            let dir = dir.display().to_string();
            return Err(RejoinError::Unverified { silent, dir }.into());
        }
        println!(
            "Cannot check whether node {silent} has this node's data. Keep the old directory until \
             /readyz returns 200, and longer if the node's log names it."
        );
    }
    if options.delete
        && let Some(compared) = compared
    {
        let others = runtime.block_on(find_others(&config, &own, &probe))?;
        let view = runtime.block_on(members::newest_overview(&probe, &others, &config.cluster));
        if compared == 0 && view.and_then(|it| it.replication).or(config.replication) == Some(1) {
            return Err(RejoinError::MayBeLastCopy("Each channel has one replica.".into()).into());
        }
        println!("Waiting for the other nodes to verify their copies with a scrub.");
        let verified = runtime.block_on(deletion::verify_copies(&probe, &others, node));
        verified.map_err(RejoinError::MayBeLastCopy)?;
    }
    let rejoined = rejoin(&RejoinOptions {
        cluster: config.cluster.clone(),
        node,
        data_dir: dir.clone(),
        delete: options.delete,
    })?;
    print_next_steps(options, &own, rejoined);
    Ok(())
}

#[expect(clippy::print_stdout, reason = "the result is the command's output")]
fn print_next_steps(options: &Options, own: &NodeConfig, rejoined: Rejoined) {
    let node = own.id;
    let dir = own.data_dir.display();
    match rejoined.old {
        OldData::Nothing => println!("There was no data in {dir}."),
        OldData::MovedTo(path) => println!(
            "Moved the old data to {}. Leave it there until the node is ready: if the cluster was recovered, the node \
             takes from it what the others lack.",
            path.display()
        ),
        OldData::Deleted => println!("Deleted the old data in {dir}."),
    }
    println!("{dir} now holds an empty store for node {node}.");
    // The process has assumed the owner of an existing directory, so it is still root only if root owns it.
    if rustix::process::geteuid().is_root() {
        println!(
            "The directory belongs to root. If the node runs as another user: chown -R USER: {dir}"
        );
    }
    println!(
        "Next: start the node with `accord serve --config {} --node {node}` while all other nodes \
         run. It copies everything from them, and /readyz returns 200 when that is done.",
        options.target.file.config.display()
    );
}
