//! Restores backups into new clusters as `accord restore` does, starts them, and reads all their data.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;

use accord_raft::Delivery;
use accord_raft::GroupId;
use accord_raft::Node;
use accord_raft::NodeId;
use accord_raft::NodeOptions;
use accord_raft::machine::Committed;
use accord_raft::machine::DIRECTORY;
use accord_raft::machine::Pos;
use accord_raft::restore::Load;
use accord_raft::restore::Restore;
use accord_raft::restore::RestoreError;
use accord_raft::restore::RestoreOptions;
use accord_storage::sim::Disk;
use accord_storage::sim::Loss;
use accord_storage::sim::mount;
use bytes::Bytes;

use super::STAGE_MS_MAX;
use super::backups::Backup;
use super::backups::Segment;
use super::contents;
use super::note;
use super::subscriptions;
use super::subscriptions::Mirrors;
use super::workers;
use crate::agents::Agent;
use crate::clients::below;
use crate::clients::pause;
use crate::world;
use crate::world::Common;
use crate::world::World;

/// The number of random choices among the backups. Each is restored to one node.
const CHOICES: usize = 2;
/// The size of the cluster to which the newest backup is restored.
const NEWEST_NODES: u64 = 3;
/// The distance between the node ids of two clusters.
const IDS_PER_CLUSTER: u64 = 100;

/// One node of a new cluster.
#[derive(Clone)]
struct Machine {
    id: NodeId,
    cluster: Vec<NodeId>,
    data_dir: PathBuf,
    /// The backup to restore, after those that it depends on.
    chain: Vec<Rc<Backup>>,
    /// They begin as copies of the original cluster's, so they hold events that the restore undoes.
    mirrors: Rc<Mirrors>,
}

/// Stops the original cluster, restores the newest backup and some others, and records their contents.
pub(super) fn run(world: &mut World, backups: &[Rc<Backup>]) -> Result<(), String> {
    for node in world.ids() {
        world.crash(node, Loss::Nothing);
    }
    // A restore marks its data directory with a real file. The store itself is on a simulated disk.
    let folder = tempfile::tempdir().map_err(|error| error.to_string())?;
    let newest = backups.len() - 1;
    let mut chosen: BTreeSet<usize> = (0..CHOICES).map(|_| below(newest)).collect();
    chosen.insert(newest);
    let started = Rc::new(RefCell::new(Vec::new()));
    let mut machines = 0;
    for number in chosen {
        let first = IDS_PER_CLUSTER * (1 + number as u64);
        let size = if number == newest { NEWEST_NODES } else { 1 };
        let full = backups[..=number].iter().rposition(|backup| backup.is_full);
        let mirrors = Rc::new(Mirrors::clone(&world.common.features.mirrors));
        for id in first..first + size {
            let machine = Machine {
                id,
                cluster: (first..first + size).collect(),
                data_dir: folder.path().join(id.to_string()),
                chain: backups[full.expect("the first backup is full")..=number].to_vec(),
                mirrors: Rc::clone(&mirrors),
            };
            mount(&machine.data_dir, &Disk::default());
            let (common, started) = (Rc::clone(&world.common), Rc::clone(&started));
            world.sim.host(world::name(id), move || {
                host(Rc::clone(&common), machine.clone(), Rc::clone(&started))
            });
            machines += 1;
        }
    }
    world.until("the restored nodes are read", STAGE_MS_MAX, |world| {
        world.common.features.history.borrow().restores.len() == machines
    })?;
    for node in started.take() {
        world.sim.crash(world::name(node.id()));
        node.abandon();
    }
    Ok(())
}

async fn host(
    common: Rc<Common>,
    machine: Machine,
    started: Rc<RefCell<Vec<Node>>>,
) -> turmoil::Result {
    accord_raft::sim::register_node(machine.id);
    let options = NodeOptions {
        cluster: "restored".into(),
        nodes: machine.cluster.iter().copied().map(world::record).collect(),
        replication: None,
        join: false,
        data_dir: machine.data_dir.clone(),
        ..world::options(common.shape, machine.id)
    };
    let backup = Rc::clone(machine.chain.last().expect("a chain has a backup"));
    build_store(&machine, &options.cluster, &backup)?;
    // The writer of the restore's store must end before the node opens the disk.
    pause(1).await;
    let node = Node::start(options, Arc::new(NoSockets), Arc::new(Agent::default())).await?;
    started.borrow_mut().push(node.clone());
    let source = format!("the restore of backup {}", backup.number);
    let mut contents = contents::read(&common, &node, source.clone()).await;
    contents.span = backup.span;
    for channel in &mut contents.channels {
        // The new cluster's own changes, such as the end of an abandoned stream, reuse the original's positions.
        channel.state.pos = channel.state.changed_at;
    }
    let known = workers::try_old_leases(&common, &node, backup.span).await;
    (common.features.history.borrow_mut().restored_leases).extend(known);
    subscriptions::spawn_workers(&common, &node, &machine.mirrors);
    subscriptions::compare(&common, &node, &machine.mirrors, &source).await;
    note(&common, format_args!("restored {}", machine.id));
    let restored = (backup, contents);
    common.features.history.borrow_mut().restores.push(restored);
    std::future::pending().await
}

fn build_store(machine: &Machine, cluster: &str, backup: &Backup) -> Result<(), RestoreError> {
    let mut restore = Restore::begin(RestoreOptions {
        cluster: cluster.to_owned(),
        node: machine.id,
        data_dir: machine.data_dir.clone(),
        nodes: machine.cluster.iter().map(|node| (*node, None)).collect(),
        replication: None,
    })?;
    load_group(&mut restore, &machine.chain, DIRECTORY.0)?;
    restore.place_channels(backup.begun.time_ms)?;
    for group in 1..backup.begun.groups {
        let channel = restore.channel(group)?;
        if channel.is_some_and(|channel| channel.replicas.contains(&machine.id)) {
            load_group(&mut restore, &machine.chain, group)?;
        }
    }
    restore.finish(&backup.number.to_string(), backup.begun.time_ms)?;
    Ok(())
}

/// Loads a group's last base, and the entries after it.
fn load_group(restore: &mut Restore, chain: &[Rc<Backup>], group: u64) -> Result<(), RestoreError> {
    let segments = chain.iter().flat_map(|backup| &backup.segments);
    let segments: Vec<&Segment> = segments.filter(|it| it.header.group == group).collect();
    let base = segments.iter().rposition(|it| it.header.has_base);
    for segment in &segments[base.unwrap_or(0)..] {
        let load = match segment.header.has_base {
            true => Load::Base,
            false => Load::Entries { until_ms: u64::MAX },
        };
        let mut frames = segment.frames.iter().cloned();
        let next = || Ok::<_, RestoreError>(frames.next().expect("a segment has an end"));
        restore.load(&segment.header, load, next)?;
    }
    Ok(())
}

/// The delivery of a node without subscribers.
struct NoSockets;

impl Delivery for NoSockets {
    fn committed(&self, _: GroupId, _: &Arc<Committed>) {}

    fn announce(&self, _: GroupId) {}

    fn skipped(&self, _: GroupId, _: Pos) {}

    fn ephemeral(&self, _: GroupId, _: &Bytes) {}

    fn followed(&self) -> Vec<GroupId> {
        Vec::new()
    }

    fn follows(&self, _: GroupId) -> bool {
        false
    }
}
