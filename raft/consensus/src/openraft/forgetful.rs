//! Tests a leader whose follower has lost its log (docs/adr/0012), and reports that more than once.
//!
//! The leader is openraft with this crate's configuration, log store and state machine. A follower is a list of log
//! ids, and a test can delay its responses. No timer expires: the tests trigger elections and heartbeats.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use accord_machine::Kind;
use accord_storage as storage;
use accord_storage::GroupId;
use accord_storage::Options;
use accord_storage::Store;
use accord_transport::NodeId;
use openraft::EntryPayload;
use openraft::Raft;
use openraft::RaftNetworkFactory;
use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::RPCError;
use openraft::errors::ReplicationClosed;
use openraft::errors::StreamingError;
use openraft::impls::EmptyNode;
use openraft::network::RPCOption;
use openraft::network::v2::RaftNetworkV2;
use openraft::raft::AppendEntriesRequest;
use openraft::raft::AppendError;
use openraft::raft::AppendResult;
use openraft::raft::SnapshotResponse;
use openraft::raft::VoteRequest;
use openraft::raft::VoteResponse;
use openraft::type_config::alias::SnapshotOf;
use tokio::sync::watch;

use super::config::config;
use super::log_store::LogStore;
use super::pipeline::last_of;
use super::snapshot::SnapshotData;
use super::state_machine::StateMachine;
use super::types;
use super::types::Entry;
use super::types::LogId;
use super::types::Membership;
use super::types::TypeConfig;
use super::types::Vote;
use super::types::stored_entry;
use crate::ConsensusOptions;
use crate::applier::Applier;
use crate::applier::NoListeners;
use crate::store::completion;

const LEADER: NodeId = 1;
const SECOND: NodeId = 2;
const THIRD: NodeId = 3;
/// Longer than any test.
const NEVER: Duration = Duration::from_secs(3_600);
/// Entries from before the leader is elected: more than it compares with one request.
const ENTRIES: u64 = 20;

type Request = AppendEntriesRequest<TypeConfig>;
type AppendAnswer = AppendResult<TypeConfig>;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Asked {
    Heartbeat,
    /// To take entries.
    Entries,
    /// On the way of entries, to learn what is committed.
    Commit,
}

/// Whether the answer to a request is kept on its way; it may lose something just before it takes it.
type Keeps = Box<dyn Fn(&mut Memory, Asked) -> bool + Send + Sync>;

/// A fake follower's log, and a record of its requests.
#[derive(Default)]
struct Memory {
    log: Vec<LogId>,
    /// Whether the follower has stopped responding.
    is_silent: bool,
    /// Until it says yes.
    keeps: Option<Keeps>,
    is_kept: bool,
    /// The number of accepted requests that repeated entries which it already had.
    repeated: u64,
    /// The last entry that the leader assumed in its latest heartbeat.
    believed: Option<LogId>,
    heartbeats: u64,
}

impl Memory {
    /// Answers as Raft says, from what it holds at this moment, and says whether the answer is kept.
    fn take(&mut self, request: &Request, asked: Asked) -> (AppendAnswer, bool) {
        if asked == Asked::Heartbeat {
            self.believed = request.prev_log_id;
            self.heartbeats += 1;
        }
        let keeps = self.keeps.take();
        let is_kept = keeps.as_ref().is_some_and(|keeps| keeps(self, asked));
        self.is_kept |= is_kept;
        self.keeps = keeps.filter(|_| !is_kept);
        let next = request.prev_log_id.map_or(0, |prev| prev.index() + 1);
        let next = usize::try_from(next).unwrap();
        if let Some(log_id) = request.prev_log_id
            && self.log.get(next - 1) != Some(&log_id)
        {
            return (Err(AppendError::Conflict { log_id, hint: None }), is_kept);
        }
        if !request.entries.is_empty() {
            self.repeated += u64::from(next < self.log.len());
            self.log.truncate(next);
            self.log
                .extend(request.entries.iter().map(|entry| entry.log_id));
        }
        (Ok(last_of(request)), is_kept)
    }
}

#[derive(Clone)]
struct Follower(Arc<watch::Sender<Memory>>);

impl Follower {
    fn new(log: Vec<LogId>) -> Self {
        let memory = Memory {
            log,
            ..Memory::default()
        };
        Follower(Arc::new(watch::Sender::new(memory)))
    }

    fn change<R>(&self, change: impl FnOnce(&mut Memory) -> R) -> R {
        let mut result = None;
        self.0.send_modify(|memory| result = Some(change(memory)));
        result.expect("it was just changed")
    }

    async fn until(&self, done: impl FnMut(&Memory) -> bool) {
        let mut memory = self.0.subscribe();
        memory.wait_for(done).await.expect("it lives as long");
    }
}

/// One of the leader's ways to a follower: that of entries, or that of heartbeats.
struct Client {
    follower: Follower,
    is_of_entries: bool,
}

impl RaftNetworkV2<TypeConfig> for Client {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        request: Request,
        _option: RPCOption,
    ) -> Result<AppendAnswer, RPCError<TypeConfig>> {
        // It begins with entries, since there are some that the leader does not know to be there.
        self.is_of_entries |= !request.entries.is_empty();
        let asked = match (self.is_of_entries, request.entries.is_empty()) {
            (_, false) => Asked::Entries,
            (true, true) => Asked::Commit,
            (false, true) => Asked::Heartbeat,
        };
        let take = |memory: &mut Memory| memory.take(&request, asked);
        let (answer, is_kept) = self.follower.change(take);
        self.follower
            .until(|memory| !(memory.is_silent || is_kept && memory.is_kept))
            .await;
        Ok(answer)
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        Ok(VoteResponse::new(request.vote, None, true))
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: SnapshotOf<TypeConfig, SnapshotData>,
        _cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let last = types::stored_log_id(&snapshot.meta.last_log_id.unwrap());
        let log = (0..=last.index).map(|index| {
            let term = if index < ENTRIES { 1 } else { last.term };
            types::log_id(storage::LogId { term, index })
        });
        self.follower.change(|memory| memory.log = log.collect());
        Ok(SnapshotResponse::new(vote))
    }
}

struct Followers(BTreeMap<NodeId, Follower>);

impl RaftNetworkFactory<TypeConfig> for Followers {
    type Network = Client;

    async fn new_client(&mut self, target: NodeId, _node: &EmptyNode) -> Client {
        Client {
            follower: self.0[&target].clone(),
            is_of_entries: false,
        }
    }
}

/// A leader in its first moments, and two followers that hold whatever it held before.
struct Cluster {
    raft: Raft<TypeConfig, StateMachine>,
    second: Follower,
    third: Follower,
    /// It closes behind its last handle.
    _store: Store,
    _dir: tempfile::TempDir,
}

impl Cluster {
    async fn start() -> Cluster {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(Options::new(dir.path(), "forgetful", LEADER)).unwrap();
        let group = store.group(GroupId(7)).unwrap();
        let before = entries();
        let log: Vec<LogId> = before.iter().map(|entry| entry.log_id).collect();
        let (done, written) = completion();
        let vote = storage::Vote {
            term: 1,
            node: SECOND,
            committed: true,
        };
        group.save_vote(vote, Box::new(|_| {}));
        group.append(before.into_iter().map(stored_entry).collect(), done);
        written.wait().await.unwrap();
        let (second, third) = (Follower::new(log.clone()), Follower::new(log));
        let followers = [(SECOND, second.clone()), (THIRD, third.clone())];
        let options = ConsensusOptions {
            node: LEADER,
            election_timeout: NEVER * 2,
            heartbeat: NEVER,
            snapshot_after_entries: 10_000,
            snapshot_keep_entries: 10_000,
            fast_path: true,
        };
        let applier = Applier::load(
            Kind::Channel,
            group.clone(),
            Arc::new(NoListeners),
            Arc::default(),
        );
        let raft = Raft::new(
            LEADER,
            Arc::new(config(&options, 7).unwrap()),
            Followers(followers.into()),
            LogStore::new(group),
            StateMachine::new(applier.unwrap()).unwrap(),
        );
        let raft = raft.await.unwrap();
        raft.trigger().elect(false).await.unwrap();
        let mut metrics = raft.server_metrics();
        while metrics.borrow_watched().state != ServerState::Leader {
            metrics.changed().await.unwrap();
        }
        Cluster {
            raft,
            second,
            third,
            _store: store,
            _dir: dir,
        }
    }

    async fn write(&self) -> LogId {
        let written = self.raft.write_blank().await;
        written.expect("the leader goes on").log_id
    }

    /// Requests a purge through the applied entry `last`. The leader postpones it while a stream needs the entries.
    async fn request_purge(&self, last: LogId) {
        self.raft.trigger().snapshot().await.unwrap();
        let mut metrics = self.raft.data_metrics();
        while metrics.borrow_watched().snapshot != Some(last) {
            metrics.changed().await.unwrap();
        }
        self.raft.trigger().purge_log(last.index()).await.unwrap();
    }

    /// Sends heartbeats until the third says so. The leader takes the answers in an order of its
    /// own, so one may say what the one before it said.
    async fn heartbeats_until(&self, done: impl Fn(&Memory) -> bool) {
        while !done(&self.third.0.borrow()) {
            let heartbeats = self.third.0.borrow().heartbeats;
            let sent = self.raft.trigger().heartbeat().await;
            sent.expect("the leader goes on");
            self.until(|third| third.heartbeats > heartbeats).await;
        }
    }

    /// Waits for the third, unless the leader ends before.
    async fn until(&self, done: impl FnMut(&Memory) -> bool) {
        let mut metrics = self.raft.server_metrics();
        let ended = async { while metrics.changed().await.is_ok() {} };
        tokio::select! {
            () = self.third.until(done) => {}
            () = ended => panic!("the leader has ended"),
        }
    }

    /// Writes an entry, and delays the third follower's acknowledgement of it.
    async fn write_with_delayed_acknowledgement(&self) {
        let matched = Some(self.write().await);
        self.heartbeats_until(|third| third.believed == matched)
            .await;
        let keeps: Keeps = Box::new(|_, asked| asked == Asked::Entries);
        self.third.change(|third| third.keeps = Some(keeps));
        self.write().await;
        self.until(|third| third.is_kept).await;
    }

    /// Empties the third follower's log, waits until a heartbeat has told the leader, and then releases the delayed
    /// acknowledgement.
    async fn lose_the_third_log(&self) {
        self.third.change(|third| third.log.clear());
        self.heartbeats_until(|third| third.believed.is_none())
            .await;
        self.third.change(|third| third.is_kept = false);
    }

    /// A write that is committed with the third's help, so that whatever the leader counts is there.
    async fn write_with_the_third(&self) {
        self.second.change(|memory| memory.is_silent = true);
        let last = self.write().await;
        let memory = self.third.0.borrow();
        assert_eq!(memory.log.last(), Some(&last));
        assert_eq!(memory.log.len() as u64, last.index() + 1, "it holds all");
    }
}

fn entries() -> Vec<Entry> {
    let voters = BTreeSet::from([LEADER, SECOND, THIRD]);
    let membership = Membership::new(vec![voters.clone()], voters).unwrap();
    let first = EntryPayload::Membership(membership);
    let blanks = (1..ENTRIES).map(|_| EntryPayload::Blank);
    let payloads = std::iter::once(first).chain(blanks);
    let entry = |(index, payload)| Entry {
        log_id: types::log_id(storage::LogId { term: 1, index }),
        payload,
    };
    (0..).zip(payloads).map(entry).collect()
}

/// The answer to a heartbeat says what the answer to an append request has said already, and is read
/// when the follower holds everything again.
#[tokio::test]
async fn a_loss_that_is_reported_again_after_it_was_mended_does_not_stop_the_leader() {
    let cluster = Cluster::start().await;
    let last = cluster.write().await;
    let loses_all: Keeps = Box::new(move |third, asked| {
        let comes = asked == Asked::Heartbeat && third.believed == Some(last);
        if comes {
            third.log.clear();
        }
        comes
    });
    cluster.third.change(|third| third.keeps = Some(loses_all));
    cluster.heartbeats_until(|third| third.is_kept).await;
    cluster.write_with_the_third().await;
    let repeated = cluster.third.0.borrow().repeated;
    cluster.third.change(|third| third.is_kept = false);
    // It believes the answer, and looks once more from where on the two logs differ.
    cluster.until(|third| third.repeated > repeated).await;
    cluster.write_with_the_third().await;
}

/// A follower acknowledges entries, and then reports the loss of its log to a heartbeat. The acknowledgement arrives
/// last.
#[tokio::test]
async fn a_loss_that_an_older_answer_denies_is_found_again_and_does_not_stop_the_leader() {
    let cluster = Cluster::start().await;
    cluster.write_with_delayed_acknowledgement().await;
    cluster.lose_the_third_log().await;
    cluster.write_with_the_third().await;
}

/// A follower loses its log while a purge waits for its append stream. That stream must end, so that the leader can
/// purge, send a snapshot and start another.
#[tokio::test]
async fn a_stream_that_a_snapshot_has_overtaken_is_replaced() {
    let cluster = Cluster::start().await;
    cluster.write_with_delayed_acknowledgement().await;
    let last = cluster.write().await;
    cluster.request_purge(last).await;
    cluster.lose_the_third_log().await;
    cluster
        .heartbeats_until(|third| third.believed >= Some(last))
        .await;
    let written = tokio::time::timeout(Duration::from_secs(60), cluster.write_with_the_third());
    written.await.expect("the follower receives entries again");
}
