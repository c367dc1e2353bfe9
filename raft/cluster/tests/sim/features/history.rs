//! The requests of a run, with their results and their order in real time.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::rc::Rc;

use accord_raft::Consistency;
use accord_raft::DeletionState;
use accord_raft::Draft;
use accord_raft::ExecuteError;
use accord_raft::NodeId;
use accord_raft::Preview;
use accord_raft::QuotaExceeded;
use accord_raft::ServerUsage;
use accord_raft::WriteError;
use accord_raft::machine::Message;
use accord_raft::machine::NoRejection;
use accord_raft::machine::Pos;
use accord_raft::machine::Text;
use accord_raft::machine::channel::ActRejection;
use accord_raft::machine::channel::ChangeRejection;
use accord_raft::machine::channel::StateSnapshot;
use accord_raft::machine::channel::TransactRejection;
use accord_raft::machine::channel::Transacted;
use accord_raft::machine::channel::Transaction;
use accord_raft::machine::directory::RuleRejection;
use accord_raft::machine::directory::invites::Invite;
use accord_raft::machine::directory::members::Change;
use accord_raft::machine::directory::members::Relation;
use accord_raft::machine::directory::quotas::Quota;
use uuid::Uuid;

use super::CHANNELS;
use super::backups::Backup;

/// The bytes that the manual adds to each message's text and author.
const MESSAGE_OVERHEAD_BYTES: usize = 32;

#[derive(Clone, Default)]
pub(super) struct History {
    /// A logical clock, which also orders the events of one simulated millisecond.
    clock: u64,
    pub transactions: Vec<TransactionRequest>,
    pub state_reads: Vec<StateRead>,
    pub member_changes: Vec<MemberChange>,
    pub user_lists: Vec<(Span, UserList)>,
    pub member_lists: Vec<MemberList>,
    pub ban_probes: Vec<BanProbe>,
    pub streams: Vec<Stream>,
    pub quota_writes: Vec<QuotaWrite>,
    pub quota_probes: Vec<QuotaProbe>,
    pub person_changes: Vec<Recorded<PersonAction, (), Refusal>>,
    pub standings: Vec<(Span, Standing)>,
    pub acceptances: Vec<Recorded<Acceptance, (), Refusal>>,
    /// Creations of servers by their external ids.
    pub creations: Vec<Recorded<&'static str, [u8; 16], NoRejection>>,
    pub renames: usize,
    /// An acknowledgement has the `seq` of the posted or deleted message.
    pub team_writes: Vec<Recorded<TeamWrite, u64, ()>>,
    pub overviews: Vec<(Span, Overview)>,
    pub leavers: Vec<Leaver>,
    pub leaver_reads: Vec<(Span, LeaverRead)>,
    pub commands: Vec<Command>,
    pub leases: Vec<Lease>,
    /// Each request to cancel a job, and again with an end if it was acknowledged.
    pub cancellations: Vec<(Uuid, Span)>,
    /// Streamed answers in linearizable reads.
    pub answer_reads: Vec<(Span, Message)>,
    /// Whether a restored node knew a lease of the original cluster, for each try.
    pub restored_leases: Vec<bool>,
    pub acknowledged_batches: usize,
    pub repeated_batches: usize,
    pub extended_batches: usize,
    pub skipped_batches: usize,
    pub comparisons: Vec<Comparison>,
    pub backups: Vec<Rc<Backup>>,
    /// The data of each node at the end of the run.
    pub final_reads: Vec<Contents>,
    /// The data of each restored node, with its backup.
    pub restores: Vec<(Rc<Backup>, Contents)>,
}

/// The logical times between which a request took effect.
#[derive(Clone, Copy, Debug)]
pub(super) struct Span {
    pub began: u64,
    /// `None` while the request may still take effect.
    pub ended: Option<u64>,
}

/// A write is recorded as `Unknown` before it is sent, because its client may crash.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Outcome<T, R> {
    Unknown,
    /// The node reported that nothing was written.
    Refused,
    Rejected(R),
    Acknowledged(T),
}

#[derive(Clone, Debug)]
pub(super) struct Recorded<Q, T, R> {
    pub request: Q,
    pub span: Span,
    pub outcome: Outcome<T, R>,
}

#[derive(Clone, Debug)]
pub(super) struct TransactionRequest {
    pub channel: usize,
    /// A key that only this transaction writes. Its version shows whether and where the transaction was applied.
    pub marker: Text,
    pub transaction: Transaction,
    /// The id of the transaction's message.
    pub message: Option<[u8; 16]>,
    pub span: Span,
    pub outcome: Outcome<Transacted, TransactRejection>,
}

#[derive(Clone, Debug)]
pub(super) struct StateRead {
    pub source: String,
    pub channel: usize,
    pub prefix: &'static str,
    pub consistency: Consistency,
    pub span: Span,
    pub snapshot: StateSnapshot,
}

#[derive(Clone, Debug)]
pub(super) struct MemberChange {
    pub user: String,
    pub channel: usize,
    pub change: Change,
    /// Whether the change is a mark that shared its command with others.
    pub is_batched: bool,
    pub span: Span,
    pub outcome: Outcome<(), RuleRejection>,
}

/// A user's relation to each channel, and the number of the user's departures from it.
#[derive(Clone, Debug)]
pub(super) struct UserList {
    pub source: String,
    pub user: String,
    pub channels: [(Relation, usize); CHANNELS],
    /// The number of departures, of any user, that erasure has removed from the log.
    pub erased_departures: usize,
}

#[derive(Clone, Debug)]
pub(super) struct MemberList {
    pub source: String,
    pub channel: usize,
    pub span: Span,
    pub users: Vec<String>,
}

/// A write that shows whether a channel enforces the directory's ban.
#[derive(Clone, Debug)]
pub(super) struct BanProbe {
    pub user: String,
    pub channel: usize,
    pub is_banned: bool,
    pub is_rejected: bool,
}

#[derive(Clone, Debug)]
pub(super) struct Stream {
    pub channel: usize,
    pub seq: u64,
    pub appends: Vec<AppendRequest>,
    /// The message in linearizable reads.
    pub reads: Vec<(Span, Message)>,
}

#[derive(Clone, Debug)]
pub(super) struct AppendRequest {
    pub socket: u64,
    pub index: usize,
    pub text: String,
    pub span: Span,
    pub outcome: Outcome<(), ChangeRejection>,
}

/// One attempt at a write in the server with a quota. An acknowledgement has the message's `seq`.
#[derive(Clone, Debug)]
pub(super) struct QuotaWrite {
    /// The index among that server's channels.
    pub channel: usize,
    pub action: QuotaAction,
    pub span: Span,
    pub outcome: Outcome<u64, QuotaExceeded>,
}

#[derive(Clone, Debug)]
pub(super) enum QuotaAction {
    /// All attempts at one post have the same id and key.
    Post(Draft),
    Delete(u64),
}

/// The last outcome of a node's new posts, after the quiet server got another size quota.
#[derive(Clone, Debug)]
#[expect(dead_code, reason = "a violation prints all fields")]
pub(super) struct QuotaProbe {
    pub node: NodeId,
    pub limit: Option<u64>,
    pub is_full: bool,
    pub outcome: Outcome<u64, QuotaExceeded>,
}

/// A change to the visitor's [`Standing`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PersonAction {
    Add,
    Remove,
    /// The host adds the visitor to the private channel.
    Admit,
    /// The host opens the direct conversation.
    Reopen,
    /// The visitor opens it.
    AskToReturn,
    Block(bool),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Refusal {
    NotAMember,
    Blocked,
    UsedUp,
}

/// The visitor's access to the server for members only.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Standing {
    pub is_member: bool,
    /// Whether the visitor has a relation to each of its channels.
    pub is_in: [bool; 2],
    pub blocks_host: bool,
}

#[derive(Clone, Debug)]
pub(super) struct Acceptance {
    pub guest: String,
    /// Counts the invitations.
    pub invite: u32,
}

/// A write in a channel of the server for members only.
#[derive(Clone, Debug)]
pub(super) struct TeamWrite {
    pub channel: usize,
    pub author: &'static str,
    pub action: TeamAction,
    /// The id of a new message, and whether a search must find it.
    pub id: Uuid,
    pub is_match: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TeamAction {
    Post,
    Delete(u64),
    Schedule,
}

/// All pages of a search of that server, and the previews of its channels.
#[derive(Clone, Debug)]
pub(super) struct Overview {
    /// Each match with its channel.
    pub found: Vec<(usize, Message)>,
    pub previews: Vec<Preview>,
}

/// A user who writes, exports those writes, and is deleted.
#[derive(Clone, Debug, Default)]
pub(super) struct Leaver {
    pub began_ms: u64,
    /// The user's acknowledged writes. All precede the export and the deletion.
    pub written: BTreeSet<Item>,
    pub exported: Option<BTreeSet<Item>>,
    /// The messages of another user to which this one reacts, each with the span of its post.
    pub others: Vec<(Span, Item)>,
    /// Whether the deletion was acknowledged.
    pub is_requested: bool,
}

/// A part of a user's data, with the index of its channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Item {
    Message(usize, u64),
    Reaction(usize, u64),
    Scheduled(usize, Uuid),
}

/// The state of a user's deletion, and a later read of the channels.
#[derive(Clone, Debug)]
pub(super) struct LeaverRead {
    /// The index in the history.
    pub leaver: usize,
    pub state: Option<DeletionState>,
    /// All users' scheduled and undeleted messages, and this user's reactions.
    pub items: BTreeSet<Item>,
}

/// An acknowledged command for the workers' agent.
#[derive(Clone, Debug)]
pub(super) struct Command {
    pub channel: usize,
    pub job: Uuid,
    pub seq: u64,
}

/// A successful claim, and the actions of its worker.
#[derive(Clone, Debug)]
pub(super) struct Lease {
    pub channel: usize,
    pub job: Uuid,
    pub secret: accord_raft::Lease,
    /// Counts the job's leases.
    pub number: u32,
    pub attempt: u32,
    pub span: Span,
    pub checkpoint: Option<String>,
    /// The job's saved steps, if they were read after the claim.
    pub saved: Option<BTreeMap<String, String>>,
    pub has_input: bool,
    /// Whether the job has lost its command.
    pub is_orphan: bool,
    /// They never overlap, and only the last one can lack an acknowledgement.
    pub steps: Vec<Step>,
}

/// One action with all its retries.
#[derive(Clone, Debug)]
pub(super) struct Step {
    pub action: Action,
    pub span: Span,
    pub outcome: Outcome<(), ActRejection>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Append(String),
    Checkpoint(String),
    /// With a checkpoint, it empties the answer. Without one, it is the lease's first action, and keeps the answer.
    Release(Option<String>),
    Sleep,
    /// Waits until the asker answers a question.
    Ask,
    /// Has the text that replaces the appends.
    Complete(Option<String>),
    Retry,
    Fail,
}

/// A subscription's mirror at the end of a run, and the fresh read that it must equal.
#[derive(Clone)]
pub(super) struct Comparison {
    pub source: String,
    pub mirror: Copies,
    pub fresh: Copies,
}

/// By the channel's id.
pub(super) type Copies = BTreeMap<[u8; 16], ChannelCopy>;

#[derive(Clone, Default, PartialEq, Eq)]
pub(super) struct ChannelCopy {
    pub messages: BTreeMap<u64, Message>,
    /// The value and the version of each key.
    pub state: BTreeMap<Text, (Text, Pos)>,
}

/// All data that one node serves.
#[derive(Clone)]
pub(super) struct Contents {
    pub source: String,
    /// For a restored node, this is the span of the backup.
    pub span: Span,
    pub channels: Vec<ChannelContents>,
    pub user_lists: Vec<UserList>,
    pub member_lists: Vec<Vec<String>>,
    pub ban_probes: Vec<BanProbe>,
    pub quota: QuotaContents,
    pub people: PeopleContents,
    pub team: TeamContents,
    pub leavers: Vec<LeaverRead>,
}

#[derive(Clone)]
pub(super) struct PeopleContents {
    pub standing: Standing,
    pub members: Vec<String>,
    pub invites: Vec<Invite>,
    /// The servers that have an external id.
    pub servers: Vec<(String, [u8; 16])>,
}

#[derive(Clone)]
pub(super) struct TeamContents {
    pub overview: Overview,
    /// By channel and `seq`.
    pub messages: Vec<BTreeMap<u64, Message>>,
    pub scheduled: Vec<Uuid>,
}

#[derive(Clone)]
pub(super) struct QuotaContents {
    pub quota: Quota,
    pub usage: Option<ServerUsage>,
    pub channels: u64,
    /// By channel and `seq`.
    pub messages: BTreeMap<(usize, u64), Message>,
}

#[derive(Clone)]
pub(super) struct ChannelContents {
    pub oldest: u64,
    pub head: u64,
    pub messages: BTreeMap<u64, Message>,
    pub state: StateSnapshot,
}

impl History {
    pub fn begin(&mut self) -> Span {
        self.clock += 1;
        Span {
            began: self.clock,
            ended: None,
        }
    }

    pub fn end(&mut self, span: Span) -> Span {
        self.clock += 1;
        Span {
            ended: Some(self.clock),
            ..span
        }
    }

    /// Ends the span of a write, unless the write may still take effect.
    pub fn end_write<T, R>(&mut self, span: Span, outcome: &Outcome<T, R>) -> Span {
        match outcome {
            Outcome::Unknown => span,
            Outcome::Refused | Outcome::Rejected(_) | Outcome::Acknowledged(_) => self.end(span),
        }
    }

    /// Returns the final reads and the restores. A restore must equal a linearizable read during its backup.
    pub fn contents(&self) -> impl Iterator<Item = &Contents> {
        let restored = self.restores.iter().map(|(_, contents)| contents);
        self.final_reads.iter().chain(restored)
    }
}

impl Action {
    /// Returns the action's checkpoint, which is also the name and the value of a step that it saves.
    pub fn checkpoint(&self) -> Option<&String> {
        match self {
            Action::Checkpoint(checkpoint) | Action::Release(Some(checkpoint)) => Some(checkpoint),
            _ => None,
        }
    }

    pub fn ends_lease(&self) -> bool {
        !matches!(self, Action::Append(_) | Action::Checkpoint(_))
    }
}

impl BanProbe {
    pub fn agrees(&self) -> bool {
        self.is_banned == self.is_rejected
    }
}

impl QuotaProbe {
    pub fn agrees(&self) -> bool {
        match self.is_full {
            true => self.outcome.is_full(),
            false => self.outcome.is_acknowledged(),
        }
    }
}

impl QuotaContents {
    /// Computes the usage of the messages, as the manual defines it.
    pub fn content(&self) -> ServerUsage {
        let kept = || self.messages.values().filter(|it| !is_deleted(it));
        let bytes = |it: &Message| it.username.len() + it.body.len() + MESSAGE_OVERHEAD_BYTES;
        ServerUsage {
            stored_bytes: kept().map(bytes).sum::<usize>() as u64,
            channels: self.channels,
            messages: kept().count() as u64,
        }
    }
}

impl Span {
    pub fn precedes(self, other: Span) -> bool {
        self.ended.is_some_and(|ended| ended < other.began)
    }
}

impl<T, R> Outcome<T, R> {
    pub fn of(result: Result<T, ExecuteError<R>>) -> Self {
        match result {
            Ok(output) => Outcome::Acknowledged(output),
            Err(ExecuteError::Rejected(rejection)) => Outcome::Rejected(rejection),
            Err(ExecuteError::Write(WriteError::OutcomeUnknown)) => Outcome::Unknown,
            Err(ExecuteError::Write(_)) => Outcome::Refused,
        }
    }

    /// Converts the output, and drops the reason of a rejection.
    pub fn map<U>(self, convert: impl FnOnce(T) -> U) -> Outcome<U, ()> {
        match self {
            Outcome::Unknown => Outcome::Unknown,
            Outcome::Refused => Outcome::Refused,
            Outcome::Rejected(_) => Outcome::Rejected(()),
            Outcome::Acknowledged(output) => Outcome::Acknowledged(convert(output)),
        }
    }

    pub fn is_acknowledged(&self) -> bool {
        matches!(self, Outcome::Acknowledged(_))
    }

    pub fn may_have_written(&self) -> bool {
        matches!(self, Outcome::Unknown | Outcome::Acknowledged(_))
    }
}

impl Outcome<u64, QuotaExceeded> {
    pub fn is_full(&self) -> bool {
        matches!(self, Outcome::Rejected(QuotaExceeded::StoredBytes(_)))
    }
}

pub(super) fn is_deleted(message: &Message) -> bool {
    message.details.as_ref().is_some_and(|it| it.is_deleted)
}
