//! What the node sees of the replicated store: plain values, no Raft.
//!
//! Every error says whether a write certainly did not happen or may have happened; nothing here
//! leaves that open.

mod agenda;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use accord_machine::Committed;
use accord_machine::Message;
use accord_machine::NoRejection;
use accord_machine::Operation;
use accord_machine::channel::Posted;
use accord_machine::directory::RuleRejection;
use accord_machine::names::IdempotencyKey;
use accord_machine::names::MessageBody;
use accord_machine::names::Username;
use accord_storage as storage;
use accord_storage::GroupId;
use accord_transport::Encryption;
use accord_transport::NodeId;
use bytes::Bytes;
use uuid::Uuid;

use crate::memory::Memory;

pub use agenda::*;

pub use accord_machine::directory::Channel;
pub use accord_machine::directory::Server;

/// How one node takes part in the cluster. Everything under "must agree" is compared by the peers'
/// handshake.
#[derive(Clone, Debug)]
pub struct NodeOptions {
    /// Name of the cluster; must agree.
    pub cluster: String,
    /// This node.
    pub node: NodeId,
    /// All nodes of the cluster, this one included; ids must agree.
    pub members: Vec<Member>,
    /// Replicas of each channel; must agree.
    pub replication: usize,
    /// Where this node keeps its data.
    pub data_dir: PathBuf,
    /// Where this node listens for its peers.
    pub listen: SocketAddr,
    /// What links are encrypted with, if they are.
    pub encryption: Option<Arc<dyn Encryption>>,
    pub timing: Timing,
    pub snapshots: SnapshotPolicy,
    pub hibernation: Hibernation,
    /// Bytes of RocksDB's block cache.
    pub block_cache_bytes: usize,
    /// All else that grows with use.
    pub memory: Memory,
    /// Free disk space, in bytes, under which other nodes lead.
    pub free_bytes_min: u64,
    /// Whether this node may use the fast path. If false, openraft runs all its replicas. Nodes may differ.
    pub fast_path: bool,
}

/// One node of the cluster as the configuration names it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    pub node: NodeId,
    /// `host:port` of its peer listener, resolved at each dial.
    pub peer: String,
    /// Where it stands; replicas of one channel are spread over zones.
    pub zone: Option<String>,
}

/// Raft's timers. They only decide how soon a silent failure is noticed, never correctness. A node's
/// death is noticed by its links, so these are long: each open group pays for them.
#[derive(Clone, Copy, Debug)]
pub struct Timing {
    /// Lower bound of the election timeout; the upper bound is twice that.
    pub election_timeout: Duration,
    pub heartbeat: Duration,
    /// How long a write or a linearizable read may wait for a leader before it is refused.
    pub request_timeout: Duration,
}

impl Default for Timing {
    fn default() -> Self {
        Timing {
            election_timeout: Duration::from_millis(6_000),
            heartbeat: Duration::from_millis(2_000),
            request_timeout: Duration::from_millis(4_500),
        }
    }
}

/// When a channel falls asleep on this node. It wakes by itself at the next request.
#[derive(Clone, Copy, Debug)]
pub struct Hibernation {
    /// How long nobody has used it.
    pub idle: Duration,
    /// More channels than this are not kept awake for `idle`: the least recently used ones fall asleep
    /// first.
    pub awake_max: usize,
}

impl Default for Hibernation {
    fn default() -> Self {
        Hibernation {
            idle: Duration::from_secs(10),
            awake_max: 2_000,
        }
    }
}

/// When a group's log is cut.
#[derive(Clone, Copy, Debug)]
pub struct SnapshotPolicy {
    /// Entries since the last snapshot that lead to the next one.
    pub after_entries: u64,
    /// Entries below the snapshot that stay readable for followers that lag a little.
    pub keep_entries: u64,
}

impl Default for SnapshotPolicy {
    fn default() -> Self {
        SnapshotPolicy {
            after_entries: 10_000,
            keep_entries: 1_000,
        }
    }
}

/// What a read may miss.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Consistency {
    /// Sees every write that was acknowledged, through any node, before the read began.
    Linearizable,
    /// Sees what this node has applied.
    Stale,
}

/// A message on its way in. The id is minted by the node that took it, and makes it recognisable
/// through retries.
#[derive(Clone, Debug)]
pub struct Draft {
    pub id: Uuid,
    pub username: Username,
    pub body: MessageBody,
    pub key: Option<IdempotencyKey>,
    /// The message is refused unless the channel's head is this.
    pub expected_head: Option<u64>,
    pub reply_to: Option<Uuid>,
    /// It is a command, and makes a job.
    pub call: Option<Call>,
}

/// Where a message stands in its channel for good.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position {
    /// 1, 2, 3 …, gapless within the channel.
    pub seq: u64,
    /// Unix time in milliseconds, never decreasing within the channel.
    pub timestamp_ms: u64,
    pub id: Uuid,
    /// An earlier message with the same idempotency key is the answer.
    pub repeated: bool,
}

impl From<Posted> for Position {
    fn from(posted: Posted) -> Position {
        Position {
            seq: posted.seq,
            timestamp_ms: posted.timestamp_ms,
            id: Uuid::from_bytes(posted.id),
            repeated: posted.repeated,
        }
    }
}

/// Which stretch of a channel to read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Range {
    /// The newest `limit`, newest first.
    Latest { limit: usize },
    /// Those below `seq`, newest first.
    Before { seq: u64, limit: usize },
    /// Those above `seq`, oldest first.
    After { seq: u64, limit: usize },
}

#[derive(Clone, Debug)]
pub struct Messages {
    /// In the order that the range asked for.
    pub messages: Vec<Message>,
    /// The channel's head as the answering node had applied it.
    pub head: u64,
}

/// One page of a list in order of creation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page<T> {
    pub items: Vec<T>,
    /// Pass it as `after` to go on; `None` at the end.
    pub next: Option<u64>,
}

/// Why a write did not give an answer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WriteError {
    /// Certainly not written: no leader took it in time.
    #[error("no leader could be reached in time; nothing was written")]
    NoLeader,
    /// May have been written, or may yet be.
    #[error("the write may or may not have happened")]
    OutcomeUnknown,
    /// Certainly not written: too much is waiting already.
    #[error("too many writes are waiting; nothing was written")]
    Busy,
    /// Certainly not written: the disks of these nodes are nearly full, as far as they are known, and without
    /// them there is no majority.
    #[error("the disks of too many replicas are nearly full, on nodes {0:?}; nothing was written")]
    NoRoom(Vec<NodeId>),
    /// Certainly not written: this node is stopping.
    #[error("this node is stopping; nothing was written")]
    Stopping,
    /// Not written: the operation needs a feature level that the cluster has not reached.
    #[error("this needs feature level {needed}; nothing was written")]
    LevelTooLow { needed: u32 },
}

/// The error of an operation whose rejection type is `R`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ExecuteError<R> {
    /// The state machine ran the operation and rejected it.
    #[error("{0}")]
    Rejected(R),
    #[error(transparent)]
    Write(#[from] WriteError),
}

/// The result of executing the operation `O`.
pub type ExecuteResult<O> =
    Result<<O as Operation>::Output, ExecuteError<<O as Operation>::Rejection>>;

impl ExecuteError<NoRejection> {
    pub(crate) fn into_write(self) -> WriteError {
        match self {
            ExecuteError::Write(error) => error,
        }
    }
}

/// The reason why a server or channel was not created.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CreateRejection {
    /// The idempotency key was used with another name.
    KeyReused,
    NoSuchServer,
}

/// The reason why a grant or ban was not changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RuleError {
    #[error(transparent)]
    Rejected(RuleRejection),
    /// The write failed, or the cluster could not reach the feature level of grants and bans.
    #[error(transparent)]
    Failed(#[from] UpgradeError),
}

impl From<WriteError> for RuleError {
    fn from(error: WriteError) -> RuleError {
        RuleError::Failed(error.into())
    }
}

/// Why a node could not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("the node {0} is not among the cluster's nodes")]
    NotAMember(NodeId),
    #[error("{0}")]
    Storage(#[from] storage::OpenError),
    #[error("the peer address could not be used: {0}")]
    Listen(#[from] std::io::Error),
    #[error("the data could not be read: {0}")]
    Read(#[from] ReadError),
    #[error("{0}")]
    OutOfDate(String),
    #[error(
        "the data is at feature level {found}, and this program supports levels up to {supported}. The upgrade of \
         its cluster was finalized: run the newer version. Nothing was changed"
    )]
    NewerLevel { found: u32, supported: u32 },
    #[error(
        "the configuration names the nodes {named}, but the data of node {node} belongs to a cluster of the \
         nodes {listed}. Nodes cannot be added to a cluster or taken from it: name the same ones again, or \
         begin a new cluster with new data directories. Nothing was changed"
    )]
    OtherNodes {
        node: NodeId,
        named: String,
        listed: String,
    },
}

/// Why the feature level did not rise.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UpgradeError {
    /// These nodes.
    #[error("{0} must run this version first; nothing was changed")]
    Behind(String),
    #[error(transparent)]
    Write(#[from] WriteError),
}

/// Why a read did not give an answer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    #[error("no such server or channel")]
    NotFound,
    #[error("no leader could be reached in time")]
    NoLeader,
    #[error("too many reads are waiting")]
    Busy,
    #[error("this node is stopping")]
    Stopping,
    /// This node lost its disk and has not caught up with the group again.
    #[error("this node's replica is recovering after a lost disk")]
    Recovering,
    #[error("the stored data could not be read: {0}")]
    Storage(String),
}

/// Where committed messages go on this node. Called by the group's applying task in commit order,
/// so it must be quick and must not block. Channels are named by their groups here, which a replica
/// knows without asking the directory.
pub trait Delivery: Send + Sync + 'static {
    /// `batch` follows without a gap on what was delivered before for this channel, from [`Attachment::head`] on.
    /// Batches of channels without an attachment may come too. While this node's disk is full they come from others,
    /// and some may come again when it is not. Readers find it from now on; no socket is woken for it before
    /// [`Delivery::announce`].
    fn committed(&self, channel: GroupId, batch: &Arc<Committed>);

    /// Wakes those who wait for what was committed. Senders' answers are on their way by then: in
    /// a wide channel they would otherwise queue behind the message's way to everybody.
    fn announce(&self, channel: GroupId);

    /// This node caught up by a snapshot: the channel's head is now `head`, and the messages between
    /// what was delivered and `head` are read with `messages` only.
    fn skipped(&self, channel: GroupId, head: u64);

    /// The channel's era has changed. Messages that were delivered may be lost, and their numbers reused, so every
    /// subscription to the channel must end.
    fn era_changed(&self, _channel: GroupId) {}

    /// Something that a node broadcast to all: unreplicated, best effort, unordered.
    fn ephemeral(&self, channel: GroupId, event: &Bytes);

    /// What another node passed to [`Node::send_presence`](crate::Node::send_presence). False refuses it.
    fn presence(&self, _from: NodeId, _update: &Bytes) -> bool {
        false
    }

    /// The channels whose messages a subscriber on this node waits for.
    fn followed(&self) -> Vec<GroupId>;

    /// Whether this is one of them.
    fn follows(&self, channel: GroupId) -> bool;
}

/// The [`Delivery`] of a node that serves no clients.
#[derive(Clone, Copy, Debug, Default)]
pub struct NoClients;

impl Delivery for NoClients {
    fn committed(&self, _: GroupId, _: &Arc<Committed>) {}

    fn announce(&self, _: GroupId) {}

    fn skipped(&self, _: GroupId, _: u64) {}

    fn ephemeral(&self, _: GroupId, _: &Bytes) {}

    fn followed(&self) -> Vec<GroupId> {
        Vec::new()
    }

    fn follows(&self, _: GroupId) -> bool {
        false
    }
}

/// This node's subscription to a channel's messages; ends when dropped.
#[derive(Debug)]
pub struct Attachment {
    /// Messages above this seq are delivered; those up to it are read with `messages`.
    pub head: u64,
    /// Ends a feed when dropped.
    pub(crate) _hold: Option<tokio::sync::oneshot::Sender<()>>,
}

/// A group got another leader.
#[derive(Clone, Debug)]
pub struct LeaderChange {
    /// When this node saw it, in Unix milliseconds.
    pub at_ms: u64,
    pub group: u64,
    /// `None` for the directory, and for a channel that this node has not looked up.
    pub channel: Option<Arc<Channel>>,
    pub leader: NodeId,
}

/// The cluster as this node sees it.
#[derive(Clone, Debug)]
pub struct Status {
    pub cluster: String,
    pub node: NodeId,
    pub members: Vec<MemberStatus>,
    pub groups_open: usize,
    pub groups_leading: usize,
    pub directory: GroupStatus,
    /// Why this node is not ready, if it is not.
    pub not_ready: Option<String>,
    /// That, and all else that an operator should mend, in sentences.
    pub problems: Vec<String>,
}

#[derive(Clone, Debug)]
pub struct MemberStatus {
    pub member: Member,
    pub up: bool,
}

#[derive(Clone, Debug, Default)]
pub struct GroupStatus {
    pub leader: Option<NodeId>,
    pub term: u64,
    /// Index of the last applied log entry here.
    pub applied: u64,
    /// Index of the last log entry here.
    pub last: u64,
    /// Term of that entry.
    pub last_term: u64,
}

#[derive(Clone, Debug)]
pub struct ChannelStatus {
    pub channel: Arc<Channel>,
    pub raft: GroupStatus,
    /// Newest seq applied here.
    pub head: u64,
}

/// What a replica's applied state comes to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StateHash {
    /// Index of the last log entry that it covers.
    pub applied: u64,
    /// SHA-256; equal on all replicas with equal `applied`.
    pub hash: [u8; 32],
    /// SHA-256 of the content alone. It ignores terms, log indexes, sessions and membership.
    pub logical: [u8; 32],
}

/// A gauge with a value for each of some nodes: its name without prefix, its help, and the values.
pub type NodeGauge = (&'static str, &'static str, Vec<(NodeId, f64)>);

/// Counters for `/metrics`, all since the process started.
#[derive(Clone, Debug, Default)]
pub struct Metrics {
    /// `(name without prefix, help, kind is counter, value)`; base units.
    pub values: Vec<(&'static str, &'static str, bool, f64)>,
    /// Gauges that have a value for each of the other nodes.
    pub by_node: Vec<NodeGauge>,
    /// Refused peer connections by reason.
    pub peer_refused: Vec<(&'static str, u64)>,
    /// How far each node's clock is ahead of the median, in seconds.
    pub clock_offsets: Vec<(NodeId, f64)>,
    /// fsync latency: upper bounds in seconds and cumulative counts, then sum in seconds.
    pub fsync_seconds: (Vec<(f64, u64)>, f64),
}
