//! A cluster in one thread: the product's own nodes on simulated disks, time and network.

use std::cell::Cell;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::MutexGuard;
use std::sync::PoisonError;
use std::time::Duration;
use std::time::SystemTime;

use accord_consensus::sim::has_run_fast_path;
use accord_raft::Channel;
use accord_raft::Delivery;
use accord_raft::Executor;
use accord_raft::Hibernation;
use accord_raft::Memory;
use accord_raft::MoveOptions;
use accord_raft::Node;
use accord_raft::NodeId;
use accord_raft::NodeOptions;
use accord_raft::NodeRecord;
use accord_raft::SnapshotPolicy;
use accord_raft::StartError;
use accord_raft::Timing;
use accord_raft::machine::Committed;
use accord_raft::machine::Pos;
use accord_storage::GroupId;
use accord_storage::LogId;
use accord_storage::Space;
use accord_storage::sim::Disk;
use accord_storage::sim::DiskBackup;
use accord_storage::sim::Loss;
use accord_storage::sim::mount;
use bytes::Bytes;
use tokio::sync::Notify;

use crate::agents;
use crate::agents::Agent;
use crate::changes;
use crate::changes::Changes;
use crate::check::Checker;
use crate::check::Delivered;
use crate::clients;
use crate::damage;
use crate::damage::Repairs;
use crate::features;
use crate::features::Features;
use crate::load;
use crate::load::Loads;
use crate::operator;
use crate::operator::Orders;
use crate::rejoin;
use crate::rejoin::Rejoin;
use crate::rejoin::Stage;

pub const PORT: u16 = 7_000;
/// What one step of the simulation passes.
const STEP: Duration = Duration::from_millis(1);
/// Longer than any run.
const FOR_EVER: Duration = Duration::from_secs(24 * 3_600);
/// Segments that a simulated socket holds.
const SOCKET_SEGMENTS: usize = 1_024;
const CACHE_BYTES: usize = 1 << 20;
/// A multiple of the number of lists in which a tokio runtime keeps its tasks.
const TASK_LISTS: u64 = 64;

/// Tasks are numbered across all runtimes of the process, and the order in which a runtime drops them
/// follows their numbers. So one world lives at a time, and each begins at the same remainder.
static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());

/// How a cluster is made.
#[derive(Debug, Clone, Copy)]
pub struct Shape {
    pub seed: u64,
    pub nodes: u64,
    /// The number of further machines, which can join the cluster.
    pub spares: u64,
    pub replication: usize,
    pub channels: usize,
    pub clients_per_node: u64,
    pub latency_ms_max: u64,
    pub election_timeout_ms: u64,
    pub heartbeat_ms: u64,
    pub snapshot_after_entries: u64,
    pub idle_ms: u64,
    /// Longest pause between two requests of one client.
    pub think_ms_max: u64,
    /// Clients also schedule messages and write commands, which wake channels by themselves.
    pub has_agenda: bool,
    /// Clients edit, delete and trim, and nodes erase. Logs then differ between replicas, and are not compared.
    pub has_changes: bool,
    /// Clients also use channel state, members, bans, socket appends and workers, and take backups.
    pub has_features: bool,
    /// Replicas are damaged, on running and on stopped nodes, and disks are lost.
    pub has_damage: bool,
    /// Requests with one key until a client gives up.
    pub tries_max: usize,
    /// The nodes with `fast_path = false`, as a bit mask. Bit 0 is node 1.
    pub openraft_only: u64,
    pub replace_dead_after_ms: Option<u64>,
}

impl Shape {
    /// Returns the throttle of moves. In some runs it is so low that a copy takes from seconds to minutes.
    pub fn copy_bytes_per_second(self) -> Option<u64> {
        (self.seed % 5 < 2).then_some(100_000)
    }
}

impl Shape {
    pub fn has_fast_path(&self, node: NodeId) -> bool {
        node > self.nodes || self.openraft_only & (1 << (node - 1)) == 0
    }

    /// Whether groups fall asleep between two requests.
    pub fn dozes(&self) -> bool {
        self.idle_ms < self.think_ms_max / 2
    }
}

/// What hosts, clients and the test share.
pub struct Common {
    pub shape: Shape,
    pub checker: RefCell<Checker>,
    pub loads: Loads,
    pub orders: RefCell<Orders>,
    pub changes: RefCell<Changes>,
    pub features: Features,
    pub repairs: RefCell<Repairs>,
    pub rejoin: RefCell<Option<Rejoin>>,
    pub nodes: RefCell<BTreeMap<NodeId, Node>>,
    pub channels: RefCell<Vec<Arc<Channel>>>,
    /// Nodes whose clients do nothing new.
    quiet: RefCell<BTreeSet<NodeId>>,
    /// Nodes where a client reads the channels all the time, as far as the node has them.
    watched: RefCell<BTreeSet<NodeId>>,
    /// The node through which a client polls the status of every channel.
    pub polled: Cell<Option<NodeId>>,
    /// The node through which a client repeats linearizable reads of every channel, until all of them succeed.
    pub reader: Cell<Option<NodeId>>,
    /// Whether clients do nothing but post.
    pub posts_only: Cell<bool>,
    /// Replicas that nodes opened and closed before they were restarted.
    before: RefCell<Naps>,
    delivered: Arc<Mutex<Vec<(NodeId, GroupId, Received)>>>,
    followed: Arc<Mutex<Vec<GroupId>>>,
    leave: RefCell<BTreeMap<NodeId, Rc<Notify>>>,
}

/// How often replicas were opened, and closed because nobody used them.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Naps {
    pub wakes: u64,
    pub sleeps: u64,
}

impl Naps {
    fn of(node: &Node) -> Naps {
        Naps {
            wakes: metric(node, "groups_woken_total"),
            sleeps: metric(node, "groups_slept_total"),
        }
    }

    pub fn and(self, other: Naps) -> Naps {
        Naps {
            wakes: self.wakes + other.wakes,
            sleeps: self.sleeps + other.sleeps,
        }
    }
}

/// Returns the value of a node's counter or gauge.
pub fn metric(node: &Node, wanted: &str) -> u64 {
    let mut metrics = node.metrics().values.into_iter();
    let (.., value) = metrics
        .find(|(name, ..)| *name == wanted)
        .expect("the metric exists");
    whole(value)
}

/// A counter, which metrics hold as a float.
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "a counter is whole, positive, and small here"
)]
fn whole(count: f64) -> u64 {
    count as u64
}

enum Received {
    Committed(Arc<Committed>),
    Skipped(Pos),
}

impl Common {
    /// Whether the clients know the channel of this group yet.
    fn has_channel(&self, group: u64) -> bool {
        let channels = self.channels.borrow();
        channels.iter().any(|channel| channel.group == group)
    }

    /// Whether the clients of `node` are to do nothing new.
    pub fn is_quiet(&self, node: NodeId) -> bool {
        self.quiet.borrow().contains(&node)
    }

    /// Whether a client reads the channels through `node` all the time.
    pub fn is_watched(&self, node: NodeId) -> bool {
        self.watched.borrow().contains(&node)
    }

    pub fn has_sockets(&self) -> bool {
        let followed = self.followed.lock();
        !followed.unwrap_or_else(PoisonError::into_inner).is_empty()
    }

    /// A node is about to forget how often its replicas were opened and closed.
    fn keep_naps(&self, node: &Node) {
        let naps = Naps::of(node);
        let mut before = self.before.borrow_mut();
        *before = before.and(naps);
    }

    /// From now on `channel` is written to and checked.
    pub fn add_channel(&self, channel: Channel) {
        let mut followed = self.followed.lock().unwrap_or_else(PoisonError::into_inner);
        followed.push(GroupId(channel.group));
        drop(followed);
        self.checker
            .borrow_mut()
            .placed(channel.group, &channel.replicas);
        self.channels.borrow_mut().push(Arc::new(channel));
    }
}

/// Puts what a node delivers to its sockets aside until the step has ended.
struct DeliveryRecorder {
    node: NodeId,
    delivered: Arc<Mutex<Vec<(NodeId, GroupId, Received)>>>,
    followed: Arc<Mutex<Vec<GroupId>>>,
    /// As a socket that sleeps does, it receives these when they are announced.
    unannounced: Mutex<BTreeMap<GroupId, Vec<Arc<Committed>>>>,
}

impl DeliveryRecorder {
    fn record(&self, channel: GroupId, received: Received) {
        let mut delivered = self
            .delivered
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        delivered.push((self.node, channel, received));
    }
}

impl Delivery for DeliveryRecorder {
    fn committed(&self, channel: GroupId, batch: &Arc<Committed>) {
        let mut unannounced = self
            .unannounced
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        unannounced
            .entry(channel)
            .or_default()
            .push(Arc::clone(batch));
    }

    fn announce(&self, channel: GroupId) {
        let mut unannounced = self
            .unannounced
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        for batch in unannounced.remove(&channel).unwrap_or_default() {
            self.record(channel, Received::Committed(batch));
        }
    }

    fn skipped(&self, channel: GroupId, head: Pos) {
        self.announce(channel);
        self.record(channel, Received::Skipped(head));
    }

    fn ephemeral(&self, _: GroupId, _: &Bytes) {}

    fn followed(&self) -> Vec<GroupId> {
        let followed = self.followed.lock().unwrap_or_else(PoisonError::into_inner);
        followed.clone()
    }

    fn follows(&self, channel: GroupId) -> bool {
        self.followed().contains(&channel)
    }
}

pub struct World {
    pub sim: turmoil::Sim<'static>,
    pub common: Rc<Common>,
    pub disks: BTreeMap<NodeId, Disk>,
    /// Has an entry for each machine that is in use.
    running: BTreeMap<NodeId, bool>,
    now_ms: u64,
    /// Dropped last.
    _alone: MutexGuard<'static, ()>,
}

pub fn name(node: NodeId) -> String {
    format!("n{node}")
}

impl World {
    pub fn new(shape: Shape) -> Self {
        // A world that failed has left nothing behind that matters to the next.
        let alone = ONE_AT_A_TIME.lock().unwrap_or_else(PoisonError::into_inner);
        align_task_numbers();
        accord_raft::sim::begin(shape.seed);
        let ids: Vec<NodeId> = (1..=shape.nodes).collect();
        let common = Rc::new(Common {
            shape,
            checker: RefCell::new(Checker::new(&ids, !shape.has_changes)),
            loads: Loads::default(),
            orders: RefCell::default(),
            changes: RefCell::default(),
            features: Features::default(),
            repairs: RefCell::default(),
            rejoin: RefCell::default(),
            nodes: RefCell::default(),
            channels: RefCell::default(),
            quiet: RefCell::default(),
            watched: RefCell::default(),
            polled: Cell::default(),
            reader: Cell::default(),
            posts_only: Cell::default(),
            before: RefCell::default(),
            delivered: Arc::default(),
            followed: Arc::default(),
            leave: RefCell::default(),
        });
        let mut sim = turmoil::Builder::new()
            .rng_seed(shape.seed)
            .epoch(SystemTime::UNIX_EPOCH)
            .tick_duration(STEP)
            .simulation_duration(FOR_EVER)
            .min_message_latency(Duration::ZERO)
            .max_message_latency(Duration::from_millis(shape.latency_ms_max))
            .tcp_capacity(SOCKET_SEGMENTS)
            .enable_random_order()
            .build();
        let mut disks = BTreeMap::new();
        for node in 1..=shape.nodes + shape.spares {
            let disk = Disk::default();
            mount(directory(node), &disk);
            disks.insert(node, disk);
            let common = Rc::clone(&common);
            if shape.spares > 0 {
                common.checker.borrow_mut().may_repeat(node);
            }
            sim.host(name(node), move || host(Rc::clone(&common), node));
            if node > shape.nodes {
                sim.crash(name(node));
            }
        }
        World {
            sim,
            common,
            disks,
            running: ids.iter().map(|node| (*node, true)).collect(),
            now_ms: 0,
            _alone: alone,
        }
    }

    pub fn now_ms(&self) -> u64 {
        self.now_ms
    }

    pub fn ids(&self) -> Vec<NodeId> {
        self.running.keys().copied().collect()
    }

    /// Starts a spare machine, whose node tries to join the cluster.
    pub fn start_spare(&mut self, node: NodeId) {
        self.running.insert(node, false);
        self.common.checker.borrow_mut().set_in_use(node, true);
        self.restart(node);
    }

    /// Switches a machine off permanently.
    pub fn switch_off(&mut self, node: NodeId) {
        self.crash(node, Loss::Unsynced);
        self.running.remove(&node);
        self.common.checker.borrow_mut().set_in_use(node, false);
    }

    pub fn is_running(&self, node: NodeId) -> bool {
        self.running.get(&node).copied().unwrap_or(false)
    }

    /// Passes one step of time, and checks everything.
    ///
    /// # Errors
    /// The first violation.
    pub fn step(&mut self) -> Result<(), String> {
        self.common.checker.borrow_mut().trace.at(self.now_ms);
        if let Err(error) = self.sim.step() {
            return Err(format!("a node's software ended: {error}"));
        }
        self.now_ms += 1;
        self.check()?;
        rejoin::advance(self);
        damage::restart_for_repairs(self)
    }

    fn check(&self) -> Result<(), String> {
        let mut checker = self.common.checker.borrow_mut();
        checker.trace.at(self.now_ms);
        let delivered = std::mem::take(
            &mut *self
                .common
                .delivered
                .lock()
                .unwrap_or_else(PoisonError::into_inner),
        );
        for (node, GroupId(group), received) in delivered {
            if !self.common.has_channel(group) {
                continue;
            }
            if let Received::Committed(batch) = &received
                && self.common.shape.has_changes
                && self.common.channels.borrow()[0].group == group
            {
                self.common
                    .changes
                    .borrow_mut()
                    .delivered(node, batch, &mut checker);
            }
            checker.delivered(
                node,
                match received {
                    Received::Committed(batch) => Delivered::Committed { group, batch },
                    Received::Skipped(head) => Delivered::Skipped { group, head },
                },
            );
        }
        checker.step(&self.common.nodes.borrow(), &self.disks);
        for node in self.disks.keys().copied() {
            if !self.common.shape.has_fast_path(node) && has_run_fast_path(node) {
                checker.violation(format!(
                    "node {node} ran the fast path, which it has disabled"
                ));
            }
        }
        for report in accord_raft::sim::take_reports() {
            checker.violation(report);
        }
        match checker.violations().first() {
            None => Ok(()),
            Some(_) => Err(checker.violations().join("\n")),
        }
    }

    /// Steps until `done`.
    ///
    /// # Errors
    /// The first violation, or that it took longer than `ms_max`.
    pub fn until(
        &mut self,
        what: &str,
        ms_max: u64,
        mut done: impl FnMut(&World) -> bool,
    ) -> Result<(), String> {
        let end = self.now_ms + ms_max;
        while !done(self) {
            if self.now_ms >= end {
                let missing = self.divergence().unwrap_or_default();
                return Err(format!("after {ms_max} ms still not: {what}; {missing}"));
            }
            self.step()?;
        }
        Ok(())
    }

    /// Steps for so long.
    ///
    /// # Errors
    /// The first violation.
    pub fn pass(&mut self, ms: u64) -> Result<(), String> {
        let end = self.now_ms + ms;
        self.until("time passes", ms + 1, |world| world.now_ms >= end)
    }

    /// Steps until so many messages more are acknowledged.
    ///
    /// # Errors
    /// The first violation, or that it took longer than `ms_max`.
    pub fn acknowledge(&mut self, count: u64, ms_max: u64) -> Result<(), String> {
        let acknowledged = |world: &World| world.common.checker.borrow().coverage.acknowledged;
        let before = acknowledged(self);
        self.until("messages are acknowledged", ms_max, |world| {
            acknowledged(world) >= before + count
        })
    }

    /// Leaves a node so much space on its disk.
    pub fn set_space(&self, node: NodeId, space: Space) {
        self.note(format_args!("disk {node} {space:?}"));
        self.common.checker.borrow_mut().may_repeat(node);
        if let Some(disk) = self.disks.get(&node) {
            disk.set_space(space);
        }
    }

    /// Limits both directions between a node and each other one to `rate` bytes per second.
    pub fn set_bandwidth(&self, node: NodeId, rate: Option<u32>) {
        self.note(format_args!("bandwidth {node} {rate:?}"));
        let own = self.sim.lookup(name(node));
        for other in self.ids().into_iter().filter(|other| *other != node) {
            let other = self.sim.lookup(name(other));
            accord_raft::sim::set_bandwidth(own, other, rate);
            accord_raft::sim::set_bandwidth(other, own, rate);
        }
    }

    /// Sets the round trip between a node and each other one.
    pub fn set_round_trip(&self, node: NodeId, ms: u64) {
        for other in self.ids().into_iter().filter(|other| *other != node) {
            let one_way = Duration::from_millis(ms / 2);
            self.sim.set_link_latency(name(node), name(other), one_way);
        }
    }

    /// The bytes that the links to a node have carried.
    pub fn carried_to(&self, node: NodeId) -> u64 {
        let address = |node| self.sim.lookup(name(node));
        let carried = |from| accord_raft::sim::carried(address(from), address(node));
        self.ids().into_iter().map(carried).sum()
    }

    /// Drops what goes between a node and all others.
    pub fn cut_off(&mut self, node: NodeId) {
        for other in self.ids().into_iter().filter(|other| *other != node) {
            self.sim.partition(name(node), name(other));
        }
    }

    /// Ends that.
    pub fn join(&mut self, node: NodeId) {
        for other in self.ids().into_iter().filter(|other| *other != node) {
            self.sim.repair(name(node), name(other));
        }
    }

    /// Ends a node in the middle of whatever it does.
    pub fn crash(&mut self, node: NodeId, loss: Loss) {
        if !self.is_running(node) {
            return;
        }
        let handle = self.common.nodes.borrow_mut().remove(&node);
        self.sim.crash(name(node));
        if let Some(handle) = handle {
            self.common.keep_naps(&handle);
            handle.abandon();
        }
        let lost = self.disks.get(&node).map_or(0, |disk| disk.crash(loss));
        self.running.insert(node, false);
        (self.common.repairs.borrow_mut()).crashed(node, self.now_ms);
        let mut checker = self.common.checker.borrow_mut();
        // What the node delivered before is checked first.
        checker
            .trace
            .note(format_args!("crash {node} {loss:?} {lost}"));
        checker.crashed(node);
    }

    pub fn restart(&mut self, node: NodeId) {
        if self.running.get(&node) == Some(&false) {
            self.note(format_args!("restart {node}"));
            for GroupId(group) in self.disks[&node].due() {
                let mut checker = self.common.checker.borrow_mut();
                checker.damaged(node, group, &self.disks);
            }
            self.sim.bounce(name(node));
            self.running.insert(node, true);
        }
    }

    /// Restarts a node on a new disk.
    pub fn restart_empty(&mut self, node: NodeId) {
        self.crash(node, Loss::Unsynced);
        self.note(format_args!("empty disk {node}"));
        let disk = Disk::default();
        mount(directory(node), &disk);
        self.disks.insert(node, disk);
        self.restart(node);
    }

    /// Returns the length of a group's log on a node's disk, or 0 if it is unreadable.
    pub fn log_length(&self, node: NodeId, group: u64) -> u64 {
        let held = self.disks[&node].held(GroupId(group));
        held.map_or(0, |held| next(held.last()))
    }

    /// Puts an older copy in the place of a node's disk, which does not run.
    pub fn restore_backup(&mut self, node: NodeId, copy: &DiskBackup) {
        self.note(format_args!("put back {node}"));
        // What the others hold, and what is lost with this disk.
        self.common
            .checker
            .borrow_mut()
            .went_back(node, &self.disks);
        if let Some(disk) = self.disks.get(&node) {
            disk.restore_backup(copy);
        }
    }

    /// Asks a node to hand its groups over and to stop; it is restarted like a crashed one.
    pub fn ask_to_leave(&self, node: NodeId) {
        self.note(format_args!("leave {node}"));
        if let Some(leave) = self.common.leave.borrow().get(&node) {
            leave.notify_one();
        }
    }

    pub fn note(&self, event: std::fmt::Arguments<'_>) {
        self.common.checker.borrow_mut().trace.note(event);
    }

    /// Who leads `group`, as far as the leader itself knows.
    pub fn leader(&self, group: u64) -> Option<NodeId> {
        self.leaders().get(&group).copied()
    }

    /// Who leads each group, as far as the leaders themselves know.
    pub fn leaders(&self) -> BTreeMap<u64, NodeId> {
        let mut leaders = BTreeMap::new();
        for (node, handle) in self.common.nodes.borrow().iter() {
            for probe in handle.probe() {
                if let Some(term) = probe.leads() {
                    let known = leaders.entry(probe.group()).or_default();
                    *known = (term, *node).max(*known);
                }
            }
        }
        let leaders = leaders.into_iter();
        leaders.map(|(group, (_, node))| (group, node)).collect()
    }

    /// Has the clients of these nodes do nothing new, and those of all others go on.
    pub fn quieten(&self, nodes: &[NodeId]) {
        self.common
            .quiet
            .replace(nodes.iter().copied().collect::<BTreeSet<_>>());
    }

    /// Has a client read all channels through these nodes all the time.
    pub fn watch(&self, nodes: &[NodeId]) {
        self.common
            .watched
            .replace(nodes.iter().copied().collect::<BTreeSet<_>>());
    }

    /// From now on no node has sockets for any channel.
    pub fn close_sockets(&self) {
        let followed = self.common.followed.lock();
        followed.unwrap_or_else(PoisonError::into_inner).clear();
    }

    /// Ends that.
    pub fn open_sockets(&self) {
        let channels = self.common.channels.borrow();
        let groups = channels.iter().map(|channel| GroupId(channel.group));
        let followed = self.common.followed.lock();
        *followed.unwrap_or_else(PoisonError::into_inner) = groups.collect();
    }

    /// How often replicas were opened and closed so far.
    pub fn naps(&self) -> Naps {
        let nodes = self.common.nodes.borrow();
        let now = nodes.values().map(Naps::of);
        now.fold(*self.common.before.borrow(), Naps::and)
    }

    /// Whether no node has a channel open.
    pub fn is_asleep(&self, nodes: &[NodeId]) -> bool {
        let running = self.common.nodes.borrow();
        let open = nodes
            .iter()
            .filter_map(|node| running.get(node))
            .flat_map(Node::probe);
        open.filter(|probe| probe.group() != 0).count() == 0
    }

    /// Whether every replica, open or asleep, has applied all that any replica has, and every node has delivered it
    /// to its sockets.
    pub fn is_even(&self) -> bool {
        self.divergence().is_none()
    }

    /// What is missing where.
    pub fn divergence(&self) -> Option<String> {
        let nodes = self.common.nodes.borrow();
        let checker = self.common.checker.borrow();
        if let Some(id) = self.running.keys().find(|id| !nodes.contains_key(id)) {
            return Some(format!("node {id} does not run"));
        }
        for (group, length) in checker.lengths() {
            // The channels of the other servers have no sockets. A replica of theirs may lag until the next request.
            if self.common.shape.has_features && group != 0 && !self.common.has_channel(group) {
                continue;
            }
            for node in checker.replicas(group) {
                let probes = nodes.get(&node).map(Node::probe).unwrap_or_default();
                let open = probes.iter().find(|probe| probe.group() == group);
                let applied = match open {
                    Some(probe) if probe.computed_next() < length => Some(probe.computed_next()),
                    Some(probe) => Some(next(probe.applied())),
                    // It sleeps, and what it would find is on the disk.
                    None => match self.disks[&node].held(GroupId(group)) {
                        Ok(held) => Some(next(held.applied)),
                        Err(error) => return Some(error),
                    },
                };
                if applied != Some(length) {
                    return Some(format!(
                        "node {node} has applied {applied:?} of {length} entries of group {group}, \
                         which is {}",
                        if open.is_some() { "open" } else { "asleep" }
                    ));
                }
            }
        }
        checker.untold()
    }
}

/// How many entries there are up to a position.
fn next(position: Option<LogId>) -> u64 {
    position.map_or(0, |position| position.index + 1)
}

/// Uses numbers of tasks up until the next is a multiple of [`TASK_LISTS`].
fn align_task_numbers() {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .build()
        .expect("a runtime without drivers needs nothing of the system");
    loop {
        let number = runtime.spawn(async {}).id().to_string();
        let number: u64 = number.parse().expect("a task's number is one");
        if (number + 1).is_multiple_of(TASK_LISTS) {
            return;
        }
    }
}

fn directory(node: NodeId) -> String {
    format!("/simulated/{node}")
}

pub fn record(node: NodeId) -> NodeRecord {
    NodeRecord {
        node,
        api: format!("{}:80", name(node)),
        peer: format!("{}:{PORT}", name(node)),
        zone: None,
    }
}

pub fn options(shape: Shape, node: NodeId) -> NodeOptions {
    NodeOptions {
        encryption: None,
        cluster: "simulated".into(),
        node,
        // A spare machine knows only the machines with lower ids, of which some may be gone or never have joined.
        nodes: (1..=shape.nodes.max(node)).map(record).collect(),
        replication: Some(shape.replication),
        join: node > shape.nodes,
        moves: MoveOptions {
            bytes_per_second: shape.copy_bytes_per_second(),
            drain_time: Duration::from_secs(1),
            replace_dead_after: shape.replace_dead_after_ms.map(Duration::from_millis),
            ..MoveOptions::default()
        },
        data_dir: directory(node).into(),
        listen: SocketAddr::from((Ipv4Addr::UNSPECIFIED, PORT)),
        timing: Timing {
            election_timeout: Duration::from_millis(shape.election_timeout_ms),
            heartbeat: Duration::from_millis(shape.heartbeat_ms),
            ..Timing::default()
        },
        snapshots: SnapshotPolicy {
            after_entries: shape.snapshot_after_entries,
            keep_entries: shape.snapshot_after_entries / 4,
        },
        hibernation: Hibernation {
            idle: Duration::from_millis(shape.idle_ms),
            ..Hibernation::default()
        },
        block_cache_bytes: CACHE_BYTES,
        memory: Memory::default(),
        free_bytes_min: 0,
        scrub_interval: Duration::from_secs(if shape.has_features || shape.has_changes {
            5
        } else {
            86_400
        }),
        erase_within: if shape.has_changes {
            Duration::from_secs(8)
        } else {
            // Longer than any clock error. An erasure would rewrite the logs that the checker compares.
            Duration::from_secs(1_000 * 86_400)
        },
        fast_path: shape.has_fast_path(node),
    }
}

/// What runs on a node's machine: the node, and the clients that talk to it. They end with it.
async fn host(common: Rc<Common>, id: NodeId) -> turmoil::Result {
    accord_raft::sim::register_node(id);
    let recorder = DeliveryRecorder {
        node: id,
        delivered: Arc::clone(&common.delivered),
        followed: Arc::clone(&common.followed),
        unannounced: Mutex::default(),
    };
    let leave = Rc::new(Notify::new());
    common.leave.borrow_mut().insert(id, Rc::clone(&leave));
    let agent = Arc::new(Agent::default());
    let executor = Arc::clone(&agent) as Arc<dyn Executor>;
    let options = options(common.shape, id);
    rejoin::before_start(&common, &options).await?;
    let node = match Node::start(options, Arc::new(recorder), executor).await {
        Err(StartError::Removed(_)) => {
            common.orders.borrow_mut().exited.insert(id);
            return std::future::pending().await;
        }
        started => started?,
    };
    common.nodes.borrow_mut().insert(id, node.clone());
    // No real request finds a channel in an empty directory. These clients skip that lookup, and would bootstrap it.
    if rejoin::stage(&common, id) == Some(Stage::Refused) {
        rejoin::request(&common, &node).await;
        return std::future::pending().await;
    }
    for client in 0..common.shape.clients_per_node {
        tokio::task::spawn_local(clients::run(Rc::clone(&common), node.clone(), client));
    }
    if common.shape.has_changes {
        changes::spawn_clients(&common, &node);
    }
    if common.shape.has_features {
        features::spawn_clients(&common, &node);
    }
    tokio::task::spawn_local(agents::run(node.clone(), agent));
    tokio::task::spawn_local(load::run(Rc::clone(&common), node.clone()));
    tokio::task::spawn_local(clients::listen(Rc::clone(&common), node.clone()));
    tokio::task::spawn_local(clients::watch(Rc::clone(&common), node.clone()));
    if common.shape.spares > 0 {
        tokio::task::spawn_local(operator::run(Rc::clone(&common), node.clone()));
    }
    tokio::select! {
        biased;
        () = leave.notified() => {}
        () = node.needs_restart() => {
            common.repairs.borrow_mut().request(id);
            return std::future::pending().await;
        }
        () = node.removed() => drop(common.orders.borrow_mut().exited.insert(id)),
    }
    node.drain().await;
    common.keep_naps(&node);
    common.nodes.borrow_mut().remove(&id);
    node.stop().await;
    std::future::pending().await
}
