//! The types of this crate's public interface. They expose no Raft internals.
//!
//! Every write error states whether the write certainly did not happen or may have happened.

mod agenda;
mod cluster;
pub mod format;
mod history;
pub mod memory;
mod problem;
mod subscriptions;
mod usage;
mod work;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use accord_machine::Committed;
use accord_machine::NoRejection;
use accord_machine::Operation;
use accord_machine::Pos;
use accord_machine::channel::Extras;
use accord_machine::channel::PackedSeq;
use accord_machine::channel::PostFields;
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

use crate::api::memory::Memory;

pub use agenda::*;
pub use cluster::*;
pub use history::*;
pub use problem::*;
pub use subscriptions::*;
pub use usage::*;
pub use work::*;

pub use accord_machine::directory::Channel;
pub use accord_machine::directory::Server;
pub use accord_machine::directory::visibility::Visibility;

/// The settings of one node. The peer handshake compares those marked "must agree".
#[derive(Clone, Debug)]
pub struct NodeOptions {
    /// The cluster name. Must agree.
    pub cluster: String,
    /// This node's id.
    pub node: NodeId,
    /// The nodes of a new cluster, including this one. Their ids must agree. In an existing cluster, they are only
    /// addresses to try.
    pub nodes: Vec<NodeRecord>,
    /// The number of replicas of each channel. Must agree, and is ignored once an operator has changed the nodes
    /// or the replication factor. `None` means one for each node of the cluster, up to three.
    pub replication: Option<usize>,
    /// Whether an empty data directory joins a running cluster, instead of bootstrapping one.
    pub join: bool,
    pub moves: MoveOptions,
    pub data_dir: PathBuf,
    /// The listen address for peer connections.
    pub listen: SocketAddr,
    /// The encryption of peer connections, if any.
    pub encryption: Option<Arc<dyn Encryption>>,
    pub timing: Timing,
    pub snapshots: SnapshotPolicy,
    pub hibernation: Hibernation,
    /// The size of RocksDB's block cache.
    pub block_cache_bytes: usize,
    /// The limits of all other memory that grows with load.
    pub memory: Memory,
    /// The free disk space below which this node gives up leadership.
    pub free_bytes_min: u64,
    /// The time within which removed text leaves this node's files.
    pub erase_within: Duration,
    /// The interval at which this node verifies all its data.
    pub scrub_interval: Duration,
    /// Whether this node may use the fast path. If false, openraft runs all its replicas. Nodes may differ.
    pub fast_path: bool,
}

/// A node's id, addresses and zone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeRecord {
    pub node: NodeId,
    /// The `host:port` that clients connect to.
    pub api: String,
    /// The `host:port` of the node's peer listener, resolved for each connection attempt.
    pub peer: String,
    /// The node's failure domain. A channel's replicas are spread across zones.
    pub zone: Option<String>,
}

/// Raft's timers. They affect how soon a silent failure is detected, never safety. They are long because
/// every open group pays for them, and the peer links detect a dead node sooner.
#[derive(Clone, Copy, Debug)]
pub struct Timing {
    /// The lower bound of the election timeout. The upper bound is twice as long.
    pub election_timeout: Duration,
    pub heartbeat: Duration,
    /// The maximum time that a write or a linearizable read waits for a leader.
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

/// The conditions under which a channel hibernates. The next request wakes it.
#[derive(Clone, Copy, Debug)]
pub struct Hibernation {
    /// The idle time after which a channel hibernates.
    pub idle: Duration,
    /// The maximum number of awake channels. Above it, the least recently used ones hibernate early.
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

/// The thresholds for taking a snapshot and purging a group's log.
#[derive(Clone, Copy, Debug)]
pub struct SnapshotPolicy {
    /// The number of entries between two snapshots.
    pub after_entries: u64,
    /// The number of entries kept below the snapshot for slightly lagging followers.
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

/// The consistency level of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Consistency {
    /// Sees every write that any node acknowledged before the read began.
    Linearizable,
    /// Sees the state that this node has applied.
    Stale,
}

/// A validated message that is not committed yet. The receiving node generates its id, which identifies the
/// message across retries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Draft {
    pub id: Uuid,
    pub username: Username,
    pub body: MessageBody,
    pub key: Option<IdempotencyKey>,
    /// Rejects the post unless the channel's head has this value.
    pub expected_head: Option<u64>,
    pub reply_to: Option<Uuid>,
    /// The job to create, if the message is an agent command.
    pub call: Option<AgentCall>,
    /// `None` for a message with only text, which every feature level supports.
    pub extras: Option<Arc<DraftExtras>>,
}

/// The owned form of [`Extras`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DraftExtras {
    pub mentions: Option<String>,
    pub data: Option<String>,
    pub thread: Option<u64>,
    pub is_streaming: bool,
    pub timestamp_ms: Option<u64>,
    pub follows: Option<IdempotencyKey>,
    pub supersedes: Option<u64>,
}

impl DraftExtras {
    pub fn borrowed(&self) -> Extras<'_> {
        Extras {
            mentions: self.mentions.as_deref(),
            data: self.data.as_deref(),
            thread: self.thread,
            is_streaming: self.is_streaming,
            timestamp_ms: self.timestamp_ms,
            follows: self.follows.as_ref().map(IdempotencyKey::as_str),
            fields: PostFields {
                supersedes: PackedSeq::new(self.supersedes),
            },
        }
    }
}

/// The final position of a message in its channel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Position {
    /// The sequence number in the channel. It starts at 1 and has no gaps.
    pub seq: u64,
    /// Unix milliseconds. Timestamps never decrease within a channel.
    pub timestamp_ms: u64,
    pub id: Uuid,
    /// Whether this is the position of an earlier post with the same idempotency key.
    pub repeated: bool,
    /// The message of that earlier post, if it was edited or deleted. The acknowledgement must then show this message,
    /// because the repeat may have another text.
    pub stored: Option<Box<accord_machine::Message>>,
}

impl From<Posted> for Position {
    fn from(posted: Posted) -> Position {
        Position {
            seq: posted.seq,
            timestamp_ms: posted.timestamp_ms,
            id: Uuid::from_bytes(posted.id),
            repeated: posted.repeated,
            stored: None,
        }
    }
}

/// One page of a list in order of creation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page<T> {
    pub items: Vec<T>,
    /// The `after` value for the next page, or `None` on the last page.
    pub next: Option<u64>,
}

/// A write failure that is independent of the operation.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WriteError {
    /// Not written: no leader accepted the write in time.
    #[error("no leader could be reached in time; nothing was written")]
    NoLeader,
    /// The write may have committed, or may still commit.
    #[error("the write may or may not have happened")]
    OutcomeUnknown,
    /// Not written: too many writes are queued.
    #[error("too many writes are waiting; nothing was written")]
    Busy,
    /// Not written: too many replicas have nearly full disks to form a majority. Lists those nodes, if known.
    #[error("the disks of too many replicas are nearly full, on nodes {0:?}; nothing was written")]
    NoDiskSpace(Vec<NodeId>),
    /// Not written: the channel was deleted.
    #[error("the channel was deleted; nothing was written")]
    Deleted,
    /// Not written: this node is shutting down.
    #[error("this node is stopping; nothing was written")]
    Stopping,
    /// Not written: the operation needs a feature level that the cluster has not reached.
    #[error("this needs feature level {needed}; nothing was written")]
    LevelTooLow { needed: u32 },
    /// Not written: the server's quota refuses it.
    #[error("{0}; nothing was written")]
    Quota(QuotaExceeded),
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
    pub fn into_write(self) -> WriteError {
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
    /// One of the first members is in too many channels.
    TooManyChannels,
    /// The server is for members only, and one of the first members is not its member.
    NotAMember,
    /// One of the first members has blocked the creator.
    Blocked,
}

/// The parts of a channel's creation that need feature level 11. See [`accord_machine::directory::CreateAdmitting`].
#[derive(Clone, Debug)]
pub struct Admitting<'a> {
    pub admission: Option<accord_machine::directory::Admission<'a>>,
    pub external_id: Option<&'a str>,
    pub former_users: Vec<&'a str>,
}

/// The parts of a channel's creation that need feature level 8.
#[derive(Clone, Debug)]
pub struct NewChannel<'a> {
    /// Creating an id again returns the existing channel.
    pub id: Uuid,
    pub visibility: Visibility,
    /// Each member, with the rights that it gets in addition to those of a membership.
    pub members: Vec<(&'a str, u8)>,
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

/// A startup failure.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("node {0} is not in the roster of the cluster")]
    NotListed(NodeId),
    #[error("{0}")]
    Storage(#[from] storage::OpenError),
    #[error("the peer address could not be used: {0}")]
    Listen(#[from] std::io::Error),
    #[error("the data could not be read: {0}")]
    Read(#[from] ReadError),
    #[error(
        "node {0} was removed from the cluster, and its id is never used again. Delete its data directory. To use \
         this machine again, add it with `accord cluster add`"
    )]
    Removed(NodeId),
    #[error("{0}")]
    OutOfDate(String),
    #[error("{} holds a restore that has not finished. Run `accord restore` again, or empty the directory", .0.display())]
    UnfinishedRestore(PathBuf),
    #[error("the store in {} is being replaced. Run `accord rejoin` again, or start the node", .0.display())]
    UnfinishedRejoin(PathBuf),
    #[error(
        "the data is at feature level {found}, and this program supports levels up to {supported}. The upgrade of \
         its cluster was finalized: run the newer version. Nothing was changed"
    )]
    NewerLevel { found: u32, supported: u32 },
    #[error(
        "the configuration names the nodes {named}, but the data of node {node} belongs to a cluster of the \
         nodes {listed}. Restore the old list, finalize the upgrade, and then change the nodes with \
         `accord cluster add` and `accord cluster remove`. Nothing was changed"
    )]
    OtherNodes {
        node: NodeId,
        named: String,
        listed: String,
    },
}

/// A failure to raise the feature level.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UpgradeError {
    /// The listed nodes are down or run an older version.
    #[error("{0} must run this version first; nothing was changed")]
    Behind(String),
    #[error(transparent)]
    Write(#[from] WriteError),
}

/// A read failure.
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
    /// This node lost its disk, and its replica has not caught up yet.
    #[error("this node's replica is recovering after a lost disk")]
    Recovering,
    #[error("the stored data could not be read: {0}")]
    Storage(String),
    /// The replica cannot read the data. A client gets this error only if no replica can.
    #[error("the replica is damaged")]
    Damaged,
    /// Retention has removed messages that follow the cursor.
    #[error("the oldest retained message is {oldest}")]
    Trimmed { oldest: u64 },
}

impl ReadError {
    /// Whether the cause may lie in the channel. Otherwise a read of any other channel would fail too.
    pub fn concerns_channel(&self) -> bool {
        !matches!(self, ReadError::Busy | ReadError::Stopping)
    }
}

pub fn storage_error(error: impl std::fmt::Display) -> ReadError {
    ReadError::Storage(error.to_string())
}

/// Receives committed messages and changes on this node. The group's apply task calls it in commit order, so it must be
/// fast and must not block. Channels are identified by group id, which a replica knows without a directory
/// lookup.
pub trait Delivery: Send + Sync + 'static {
    /// Adds a batch that directly follows the channel's previous one, starting after [`Attachment::head`].
    /// Batches may also arrive for channels without an attachment. While this node's disk is full or its
    /// replica moves or has halted, batches come from other nodes, and some may be repeated. Readers can see the batch
    /// at once, but no socket is woken before [`Delivery::announce`].
    fn committed(&self, channel: GroupId, batch: &Arc<Committed>);

    /// Wakes the subscribers of committed batches. It is called after the acknowledgements are sent, which
    /// would otherwise wait behind the fan-out in a large channel.
    fn announce(&self, channel: GroupId);

    /// Reports that the channel's head is now `head`, for example after a snapshot. The skipped events must be
    /// read from history.
    fn skipped(&self, channel: GroupId, head: Pos);

    /// Reports that the channel's era has changed. Delivered messages may be lost and their sequence numbers
    /// reused, so every subscription to the channel must end.
    fn era_changed(&self, _channel: GroupId) {}

    /// Reports that the channel was deleted, so every subscription to it must end.
    fn deleted(&self, _channel: GroupId) {}

    /// Receives a broadcast event. Such events are unreplicated, unordered and best effort.
    fn ephemeral(&self, channel: GroupId, event: &Bytes);

    /// Receives an update from another node's `Node::send_presence`. Returns
    /// false to reject it.
    fn presence(&self, _from: NodeId, _update: &Bytes) -> bool {
        false
    }

    /// Returns the channels that have subscribers on this node.
    fn followed(&self) -> Vec<GroupId>;

    /// Returns whether a channel has subscribers on this node.
    fn follows(&self, channel: GroupId) -> bool;
}

/// The [`Delivery`] of a node that serves no clients.
#[derive(Clone, Copy, Debug, Default)]
pub struct NoClients;

impl Delivery for NoClients {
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

/// This node's subscription to a channel's messages. Dropping it unsubscribes.
#[derive(Debug)]
pub struct Attachment {
    /// Events after this position are delivered. Earlier ones must be read from history.
    pub head: Pos,
    /// Stops the feed when dropped.
    pub _hold: Option<tokio::sync::oneshot::Sender<()>>,
}

/// A change of a group's leader.
#[derive(Clone, Debug)]
pub struct LeaderChange {
    /// The time at which this node observed the change, in Unix milliseconds.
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
    pub nodes: Vec<NodeStatus>,
    pub replication: usize,
    /// An estimate of the moves that have not finished. It is 0 only once the cluster has settled.
    pub moves_pending: u64,
    pub groups_open: usize,
    pub groups_leading: usize,
    pub directory: GroupStatus,
    /// The reason why this node is not ready, if it is not.
    pub not_ready: Option<String>,
    /// All problems that need an operator's attention, including `not_ready`.
    pub problems: Vec<HealthProblem>,
}

#[derive(Clone, Debug)]
pub struct NodeStatus {
    pub record: NodeRecord,
    pub up: bool,
    /// The version that the node has last reported to this process.
    pub version: Option<String>,
    /// A running node counts as joining until it votes in the directory.
    pub state: NodeState,
    /// Whether the node votes in the directory.
    pub is_voter: bool,
    pub replacement: Option<Replacement>,
    /// The number of channels in which the node votes.
    pub replicas: u64,
}

#[derive(Clone, Debug, Default)]
pub struct GroupStatus {
    pub leader: Option<NodeId>,
    pub term: u64,
    /// The index of the last log entry applied on this node.
    pub applied: u64,
    /// The index of the last log entry on this node.
    pub last: u64,
    /// The term of the last log entry.
    pub last_term: u64,
}

#[derive(Clone, Debug)]
pub struct ChannelStatus {
    pub channel: Arc<Channel>,
    /// The current voters, starting with the preferred leader.
    pub replicas: Vec<NodeId>,
    pub raft: GroupStatus,
    /// The position of the last message or change applied on this node.
    pub head: Pos,
}

/// The hashes of a replica's applied state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StateHash {
    /// The index of the last log entry that the hashes cover.
    pub applied: u64,
    /// SHA-256 of the log and the rows. It is equal on all replicas with the same `applied`.
    pub hash: [u8; 32],
    /// SHA-256 of the content alone. It ignores terms, log indexes, sessions and membership.
    pub logical: [u8; 32],
}

/// A gauge labelled by node: its name without the prefix, its help text, and the values.
pub type NodeGauge = (&'static str, &'static str, Vec<(NodeId, f64)>);

/// The values for `/metrics`. Counters start at 0 when the process starts.
#[derive(Clone, Debug, Default)]
pub struct Metrics {
    /// The name without the prefix, the help text, whether it is a counter, and the value in base units.
    pub values: Vec<(&'static str, &'static str, bool, f64)>,
    /// The gauges that are labelled by node.
    pub by_node: Vec<NodeGauge>,
    /// Rejected peer connections by reason.
    pub peer_refused: Vec<(&'static str, u64)>,
    pub controllers: Vec<ControllerStats>,
    /// The offset of each node's clock from the median, in seconds. Positive means ahead.
    pub clock_offsets: Vec<(NodeId, f64)>,
    /// The fsync latency histogram: bucket bounds in seconds with cumulative counts, and the sum in seconds.
    pub fsync_seconds: (Vec<(f64, u64)>, f64),
}

/// The work of one background task since the node started.
#[derive(Clone, Copy, Debug)]
pub struct ControllerStats {
    pub name: &'static str,
    pub steps: u64,
    pub failures: u64,
}
