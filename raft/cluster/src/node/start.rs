//! Starts a node and its background tasks.

use std::collections::BTreeSet;
use std::sync::Arc;

use accord_consensus::GroupRows;
use accord_machine as machine;
use accord_machine::DIRECTORY;
use accord_machine::EncodedCommand;
use accord_machine::ToCommand;
use accord_runtime::pause;
use accord_runtime::vital;
use accord_storage as storage;
use accord_storage::Store;
use accord_transport as transport;
use accord_transport::NodeId;
use accord_transport::Transport;

use super::Inner;
use super::Node;
use super::POLL_INTERVAL;
use super::health;
use super::peers::PeerService;
use super::state_hash::StateHashes;
use crate::api::Consistency;
use crate::api::Delivery;
use crate::api::Executor;
use crate::api::NodeOptions;
use crate::api::ReadError;
use crate::api::StartError;
use crate::api::storage_error;
use crate::context::Context;
use crate::controllers;
use crate::groups::group::sequence::Sequences;
use crate::health::recovery::Recovery;
use crate::health::rejoin_marker;
use crate::health::restore_marker;
use crate::node::services::Services;
use crate::roster;
use crate::roster::LocalRoster;
use crate::witness;
use crate::witness::Witness;
use crate::witness::WitnessStartError;

impl Node {
    /// Opens the store, listens for peers and joins the directory. A new cluster bootstraps itself. A restart
    /// continues from the disk and never bootstraps again.
    ///
    /// # Errors
    /// See [`StartError`].
    pub async fn start(
        options: NodeOptions,
        delivery: Arc<dyn Delivery>,
        executor: Arc<dyn Executor>,
    ) -> Result<Node, StartError> {
        if !options
            .nodes
            .iter()
            .any(|record| record.node == options.node)
        {
            return Err(StartError::NotListed(options.node));
        }
        restore_marker::check_finished(&options.data_dir)?;
        rejoin_marker::check_finished(&options.data_dir)?;
        let mut stored = storage::Options::new(&options.data_dir, &options.cluster, options.node);
        stored.block_cache_bytes = options.block_cache_bytes;
        stored.write_buffers_bytes = options.memory.write_buffers;
        stored.queue_bytes_max = options.memory.writes;
        stored.recent_bytes_max = options.memory.recent;
        stored.free_bytes_min = options.free_bytes_min;
        stored.restart = Some(accord_runtime::restart);
        let store = Store::open(stored)?;
        match witness::check_stored_level(&store).and_then(|()| check_same_nodes(&options, &store))
        {
            // The node needs its peers to find an intact copy. Their handshakes make the same checks.
            Err(StartError::Read(_)) if store.is_halted(DIRECTORY) => {}
            checked => checked?,
        }
        let roster = LocalRoster::load(&options, &store)?;
        let recovery = Recovery::load(&store).map_err(storage_error)?;
        let ctx = Context::new(options, store, roster, delivery);
        let witness = Witness::begin(&ctx, &recovery).map_err(|error| match error {
            WitnessStartError::OutOfDate(why) => StartError::OutOfDate(why),
            WitnessStartError::Storage(error) => storage_error(error).into(),
        })?;
        if ctx.store.is_halted(DIRECTORY) {
            // The level may be unreadable. The store learns of peers only once repairs are available.
            witness.set_level(witness.level().max(controllers::scrub::LEVEL));
        }
        let sequences = Sequences::begin(&ctx.store).map_err(storage_error)?;
        let services = Services::new(recovery, witness, sequences, executor);
        let links = transport_config(&ctx, services.witness.disk());
        let service = Arc::new(PeerService::new(Arc::clone(&services)));
        ctx.roster
            .set_transport(Transport::start(links, service).await?);
        ctx.store.finish_start();
        begin(&services);
        Ok(Node(Arc::new(Inner {
            services,
            hashes: StateHashes::default(),
        })))
    }
}

/// Spawns the background tasks.
fn begin(services: &Arc<Services>) {
    let recovery = &services.recovery;
    if recovery.is_complete() && !recovery.is_set_aside(DIRECTORY) {
        let opening = open_directory(Arc::clone(services));
        tokio::spawn(vital::task("directory", opening));
    }
    if !recovery.is_complete() {
        let recovering = controllers::recovery::run(
            Arc::clone(&services.groups),
            Arc::clone(recovery),
            Arc::clone(&services.witness),
            Arc::clone(&services.old_stores),
        );
        tokio::spawn(vital::task("recovery", recovering));
    }
    let introducing = introduce_nodes(Arc::clone(services));
    tokio::spawn(vital::task("introduction", introducing));
    super::controllers::spawn_all(services);
}

/// Rejects a configuration whose nodes differ from those in the stored directory, before any write. With a roster,
/// the configuration no longer lists the nodes.
fn check_same_nodes(options: &NodeOptions, store: &Store) -> Result<(), StartError> {
    let rows = GroupRows::new(store.group(DIRECTORY).map_err(storage_error)?);
    let listed = machine::directory::nodes(&rows).map_err(storage_error)?;
    let listed: BTreeSet<NodeId> = listed.into_iter().map(|node| node.id).collect();
    let named: BTreeSet<NodeId> = options.nodes.iter().map(|record| record.node).collect();
    let has_roster = machine::directory::roster::of(&rows)
        .map_err(storage_error)?
        .is_some();
    if listed.is_empty() || listed == named || has_roster || roster::has_joined(store)? {
        return Ok(());
    }
    let text = |nodes: BTreeSet<NodeId>| {
        let nodes: Vec<_> = nodes.iter().map(u64::to_string).collect();
        nodes.join(", ")
    };
    Err(StartError::OtherNodes {
        node: options.node,
        named: text(named),
        listed: text(listed),
    })
}

/// Opens the directory, and bootstraps it if all nodes are new.
async fn open_directory(services: Arc<Services>) {
    let ctx = &services.ctx;
    while services.witness.is_unused_restore() {
        if ctx.is_stopping() {
            return;
        }
        pause(POLL_INTERVAL).await;
    }
    let directory = services.groups.directory();
    let replica = match directory.replica().await {
        Ok(replica) => replica,
        // A damaged directory waits for its repair.
        Err(ReadError::Stopping | ReadError::Damaged) => return,
        Err(error) => {
            tracing::error!(%error, "the directory could not be opened; this node stops");
            return accord_runtime::end_process(storage::EXIT_CODE_FATAL);
        }
    };
    // Every node writes the same first entry. A node that starts later receives it from the leader.
    while replica.consensus.group().is_pristine() && !ctx.is_stopping() {
        if services.witness.may_bootstrap() {
            // This fails harmlessly if the leader's first entry has just arrived.
            let _ = replica.consensus.initialize(&ctx.nodes()).await;
            return;
        }
        pause(POLL_INTERVAL).await;
    }
}

/// Records the nodes in the directory if they are missing. Every node tries, since the command is idempotent.
async fn introduce_nodes(services: Arc<Services>) {
    let groups = &services.groups;
    let directory = groups.directory();
    while !services.ctx.is_draining() {
        let caught_up = directory.caught_up(Consistency::Linearizable).await;
        if let Ok(replica) = caught_up {
            // No earlier incarnation of this disk can have bootstrapped a group from this number on.
            if let Ok(next) = machine::directory::next_group(&replica.rows) {
                groups.record_next_group(next);
            }
            if groups.knows_nodes() {
                services.ctx.roster.refresh();
                if let Some(difference) = health::replication_mismatch(&services) {
                    tracing::warn!("{difference}");
                }
                return;
            }
            let command = next_introduction(&services, &replica.rows);
            if let Some(answer) = command.and_then(|command| directory.lane().submit(command)) {
                // The next iteration sees the result.
                let _ = answer.await;
            }
        }
        pause(POLL_INTERVAL).await;
    }
}

/// Returns the next command that introduces the nodes. A new cluster has no upgrade to roll back, so it first
/// raises the feature level to the highest that all nodes support. Returns `None` until that level is known.
fn next_introduction(services: &Services, rows: &GroupRows) -> Option<EncodedCommand> {
    if machine::directory::nodes(rows).ok()?.is_empty() {
        let level = services.witness.level_offered_by_all()?;
        if level > machine::directory::level(rows).ok()? {
            let raise = machine::directory::RaiseLevel { level };
            return Some(raise.to_command());
        }
    }
    Some(services.groups.set_nodes())
}

fn transport_config(ctx: &Context, disk: transport::Disk) -> transport::Config {
    let options = &ctx.options;
    transport::Config {
        cluster: options.cluster.clone(),
        node: options.node,
        disk,
        fingerprint: ctx.roster.fingerprint(),
        listen: options.listen,
        encryption: options.encryption.clone(),
        peers: ctx.roster.initial_addresses(),
        timing: transport::Timing::default(),
        queue_bytes_max: options.memory.peer_queue,
        beat: ctx.beat(),
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;
    use std::path::Path;

    use super::*;
    use crate::api::Hibernation;
    use crate::api::NoClients;
    use crate::api::NoExecutor;
    use crate::api::NodeRecord;
    use crate::api::SnapshotPolicy;
    use crate::api::Timing;
    use crate::api::memory::Memory;

    async fn start(dir: &Path) -> Result<Node, StartError> {
        let options = NodeOptions {
            encryption: None,
            cluster: "levels".into(),
            node: 1,
            join: false,
            moves: crate::MoveOptions::default(),
            nodes: vec![NodeRecord {
                api: String::new(),
                node: 1,
                peer: "127.0.0.1:0".into(),
                zone: None,
            }],
            replication: None,
            data_dir: dir.into(),
            listen: (Ipv4Addr::LOCALHOST, 0).into(),
            timing: Timing::default(),
            snapshots: SnapshotPolicy::default(),
            hibernation: Hibernation::default(),
            block_cache_bytes: 1 << 20,
            memory: Memory::default(),
            free_bytes_min: 0,
            scrub_interval: std::time::Duration::from_secs(86_400),
            erase_within: std::time::Duration::from_secs(86_400),
            fast_path: true,
        };
        Node::start(options, Arc::new(NoClients), Arc::new(NoExecutor)).await
    }

    fn copy(from: &Path, to: &Path) {
        std::fs::create_dir_all(to).unwrap();
        for entry in from.read_dir().unwrap().map(Result::unwrap) {
            let (from, to) = (entry.path(), to.join(entry.file_name()));
            match from.is_dir() {
                true => copy(&from, &to),
                false => drop(std::fs::copy(from, to).unwrap()),
            }
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn data_of_a_higher_feature_level_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let (first, second) = (dir.path().join("first"), dir.path().join("second"));
        let node = start(&first).await.unwrap();
        while node.ready().is_err() {
            pause(POLL_INTERVAL).await;
        }
        assert_eq!(node.feature_level(), witness::SUPPORTED_LEVELS.highest);
        // As a later program finalizes its upgrade.
        let level = witness::SUPPORTED_LEVELS.highest + 1;
        let raise = machine::directory::RaiseLevel { level };
        node.execute_in(&node.groups().directory(), &raise)
            .await
            .unwrap();
        node.stop().await;
        // A node keeps the lock on its store for as long as its process lives.
        copy(&first, &second);
        let refused = start(&second).await.err().unwrap();
        assert!(
            matches!(refused, StartError::NewerLevel { found, .. } if found == level),
            "{refused}"
        );
    }
}
