//! Lost disks. The node starts on an empty one, and rejoins once its peers' safety checks allow that (docs/adr/0052).

use std::collections::BTreeMap;

use accord_raft::EmptyDisk;
use accord_raft::Node;
use accord_raft::NodeId;
use accord_raft::NodeOptions;
use accord_raft_groups::health::recovery::REJOIN_FACT;
use accord_storage::GroupId;
use accord_storage::Options;
use accord_storage::Store;
use accord_storage::sim::random;

use crate::clients::pause;
use crate::world::Common;
use crate::world::World;
use crate::world::metric;

/// The mean time until a cluster without damage loses a disk. No replica halts or loses its vote during a rejoin, so
/// half of the runs have few rejoins.
const LOSS_MS: [u64; 2] = [8_000, 700];
const POLL_MS: u64 = 100;

/// The one rejoin that is in progress.
pub struct Rejoin {
    node: NodeId,
    stage: Stage,
    lost_ms: u64,
    /// The length of each group's committed log when the peers confirmed the loss.
    lengths: BTreeMap<u64, u64>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    /// The peers refuse the empty disk.
    Refused,
    /// The node asks for its restart.
    Requested,
    /// The next start creates the new store.
    Creating,
    Fetching,
}

/// Returns `None` unless `node` is rejoining.
pub fn stage(common: &Common, node: NodeId) -> Option<Stage> {
    let rejoin = common.rejoin.borrow();
    Some(rejoin.as_ref().filter(|it| it.node == node)?.stage)
}

/// Returns the time at which `node` lost its disk, if it has not fetched the log of `group` since.
pub fn missing_since_ms(world: &World, node: NodeId, group: u64) -> Option<u64> {
    let rejoin = world.common.rejoin.borrow();
    let rejoin = rejoin.as_ref().filter(|it| it.node == node)?;
    let needed = rejoin.lengths.get(&group).copied().unwrap_or(0);
    let is_missing = rejoin.stage != Stage::Fetching || world.log_length(node, group) < needed;
    is_missing.then_some(rejoin.lost_ms)
}

/// Sometimes takes a node's disk, if all other disks are intact. A move could leave a group with only that replica.
pub fn strike(world: &mut World) {
    let shape = world.common.shape;
    let loss_ms = LOSS_MS[usize::from(shape.seed % 5 == 1)];
    if !shape.has_damage || shape.spares > 0 || !random().is_multiple_of(loss_ms) {
        return;
    }
    let node = 1 + random() % shape.nodes;
    let groups = world.common.checker.borrow().lengths();
    let mut others = world.disks.iter().filter(|(other, _)| **other != node);
    let has_damage = others.any(|(_, disk)| groups.keys().any(|id| disk.is_damaged(GroupId(*id))));
    if !has_damage && world.is_running(node) && world.common.rejoin.borrow().is_none() {
        lose_disk(world, node);
    }
}

pub fn lose_disk(world: &mut World, node: NodeId) {
    let mut checker = world.common.checker.borrow_mut();
    checker.coverage.rejoins += 1;
    checker.went_back(node, &world.disks);
    checker.may_repeat(node);
    drop(checker);
    world.common.rejoin.replace(Some(Rejoin {
        node,
        stage: Stage::Refused,
        lost_ms: world.now_ms(),
        lengths: BTreeMap::new(),
    }));
    world.restart_empty(node);
}

/// Restarts a node that asks for it, as its process would, and notices the end of its rejoin.
pub fn advance(world: &mut World) {
    let Some(mut rejoin) = world.common.rejoin.take() else {
        return;
    };
    if rejoin.stage == Stage::Requested {
        rejoin.stage = Stage::Creating;
        rejoin.lengths = world.common.checker.borrow().lengths();
        world.restart_empty(rejoin.node);
    }
    let has_ended = rejoin.stage == Stage::Fetching
        && world.now_ms().is_multiple_of(POLL_MS)
        && (world.common.nodes.borrow().get(&rejoin.node))
            .is_some_and(|node| metric(node, "groups_recovering") == 0);
    match has_ended {
        true => world.note(format_args!("rejoined {}", rejoin.node)),
        false => *world.common.rejoin.borrow_mut() = Some(rejoin),
    }
}

/// Requests the rejoin when `cluster.auto_rejoin` would.
pub async fn request(common: &Common, node: &Node) {
    while node.empty_disk() != Some(EmptyDisk::MayRejoin) {
        pause(POLL_MS).await;
    }
    set_stage(common, Stage::Requested);
}

/// Creates the store of a requested rejoin. `accord_raft::rejoin` needs real files.
pub async fn before_start(common: &Common, options: &NodeOptions) -> turmoil::Result {
    if stage(common, options.node) == Some(Stage::Creating) {
        let stored = Options::new(&options.data_dir, &options.cluster, options.node);
        let store = Store::open(stored)?;
        // With a wrong clock, a node's second rejoin needs an operator.
        store.set_fact(REJOIN_FACT, &accord_raft::sim::true_ms().to_le_bytes())?;
        set_stage(common, Stage::Fetching);
        store.close().await?;
    }
    Ok(())
}

fn set_stage(common: &Common, stage: Stage) {
    let mut rejoin = common.rejoin.borrow_mut();
    rejoin.as_mut().expect("a rejoin is in progress").stage = stage;
}
