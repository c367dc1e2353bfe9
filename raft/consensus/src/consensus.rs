//! The handle of one replica: sends each call to the fast path or to full Raft.

use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering;
use std::time::Duration;

use accord_machine::AgendaSummary;
use accord_machine::Kind;
use accord_runtime::pause;
use accord_storage as storage;
use accord_transport::NodeId;
use accord_transport::Peer;
use accord_transport::Rejection;
use accord_transport::Reply;
use bytes::Bytes;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::applier::Commits;
use crate::applier::Progress;
use crate::copies::ReplicaCopy;
use crate::copies::Throttle;
use crate::core::Core;
use crate::core::Deferred;
use crate::core::Event;
use crate::core::FastAppend;
use crate::core::FastVoteRequest;
use crate::core::Leadership;
use crate::engine::Engine;
use crate::engine_state::State;
use crate::engine_state::Trigger;
use crate::leader_changes::LeaderChanges;
use crate::membership::Membership;
use crate::opening::ConsensusOptions;
use crate::opening::LeaderPosition;
use crate::opening::Opening;
use crate::openraft::FullRaft;
use crate::openraft::IncomingSnapshot;
use crate::openraft::reconfiguration::Reconfiguration;
use crate::openraft::reconfiguration::ReconfigurationError;
use crate::openraft::wire::AppendRequest;
use crate::openraft::wire::decode_vote_request;
use crate::openraft::wire::encode_higher_vote;
use crate::openraft::wire::term_of;
use crate::parts::ReplicaParts;
use crate::proposal::Proposal;
use crate::proposal::ProposeError;
use crate::proposal::Responder;
use crate::wire;

/// The time that a read waits for missing entries before it asks the leader to resend them.
pub const OVERDUE_AFTER: Duration = Duration::from_millis(250);

/// With full Raft, a follower that keeps up lacks no more entries than this.
const IN_FLIGHT_ENTRIES_MAX: u64 = 32;

/// The time that a forced purge waits for slow followers, its timeout, and the interval between its attempts.
const PURGE_PATIENCE: Duration = Duration::from_secs(1);
const PURGE_TIMEOUT: Duration = Duration::from_secs(4);
const PURGE_RETRY_PAUSE: Duration = Duration::from_millis(20);

/// A running replica.
pub struct Consensus {
    engine: Arc<Engine>,
    incoming: IncomingSnapshot,
}

/// Requests from this node.
impl Consensus {
    /// # Errors
    /// If the group's state cannot be read.
    pub async fn open(
        options: &ConsensusOptions,
        kind: Kind,
        group: storage::Group,
        commits: Arc<dyn Commits>,
        opening: Opening<'_>,
        peer: impl Fn(NodeId) -> Option<Peer> + Send + Sync + 'static,
    ) -> io::Result<Consensus> {
        let parts = ReplicaParts::new(options, kind, group, commits, Arc::new(peer));
        Ok(Consensus {
            engine: Engine::open(parts, opening).await?,
            incoming: IncomingSnapshot::default(),
        })
    }

    pub async fn stop(&self) {
        self.engine.stop().await;
    }

    /// Writes the first membership into an empty replica of the directory. Every replica may do so by
    /// itself: the entry is the same on all. (A channel is bootstrapped when it is opened.)
    ///
    /// # Errors
    /// If the replica has stopped, or holds something already.
    pub async fn initialize(&self, voters: &[NodeId]) -> io::Result<()> {
        let raft = self.engine.fall_back("bootstrap").await?;
        raft.initialize(voters).await
    }

    /// Falls back to full Raft, because a follower is detached or knows a later term. The fast path can resolve neither.
    ///
    /// # Errors
    /// If the replica has stopped, or its state cannot be read.
    pub async fn fall_back(&self) -> io::Result<()> {
        let reason = "a follower is detached or knows a later term";
        self.engine.fall_back(reason).await.map(drop)
    }

    /// Like [`Consensus::fall_back`], because a follower lacks entries. Does nothing while they are in flight: they
    /// arrive, or their request fails and the leader falls back then.
    ///
    /// # Errors
    /// As [`Consensus::fall_back`].
    pub async fn fall_back_if_overdue(&self) -> io::Result<()> {
        match self.engine.leading() {
            Some(driver) if driver.is_replicating() => Ok(()),
            _ => self
                .engine
                .fall_back("entries are overdue on a follower")
                .await
                .map(drop),
        }
    }

    pub fn is_on_fast_path(&self) -> bool {
        self.engine.parts.knowledge().is_on_fast_path
    }

    /// Whether this node leads on full Raft, and an attempt to return to the fast path is due.
    pub fn may_return_as_leader(&self) -> bool {
        self.engine.may_return_as_leader()
    }

    /// Tries to return this leader to the fast path, in its term. Proposals wait meanwhile, usually for one commit. The
    /// leader stays on full Raft unless all voters store its whole log soon.
    pub async fn return_as_leader(&self) {
        self.engine.return_as_leader().await;
    }

    /// Whether this is a channel's replica on a node with `fast_path = false`. Its leader may still use the fast path,
    /// and then sends no heartbeats.
    pub fn is_fast_path_disabled(&self) -> bool {
        let parts = &self.engine.parts;
        !parts.options.fast_path && parts.kind == Kind::Channel
    }

    /// Whether full Raft is running. During a fall back, neither it nor the fast path runs.
    pub fn is_on_full_raft(&self) -> bool {
        self.engine.state() == State::FullRaft
    }

    /// As a fast-path leader, the voters that get no entries.
    pub fn detached(&self) -> Vec<NodeId> {
        let driver = self.engine.leading();
        driver.map_or_else(Vec::new, |driver| {
            driver.inspect(|core| core.detached().to_vec())
        })
    }

    /// As leader, how many entries of its log each of the others is not known to have on its disk.
    pub fn lags(&self) -> Vec<(NodeId, u64)> {
        match self.engine.leading() {
            Some(driver) => driver.inspect(Core::lags),
            None => self
                .engine
                .full_raft()
                .map_or_else(Vec::new, |raft| raft.lags()),
        }
    }

    /// As leader, the voters that lack more than the entries in flight.
    pub fn behind(&self) -> Vec<NodeId> {
        if let Some(driver) = self.engine.leading() {
            return driver.inspect(|core| {
                let lagging = core.lagging().map(|(node, _)| node);
                lagging.chain(core.detached().iter().copied()).collect()
            });
        }
        let lags = self.lags().into_iter();
        let behind = lags.filter(|(_, lag)| *lag > IN_FLIGHT_ENTRIES_MAX);
        behind.map(|(node, _)| node).collect()
    }

    /// Re-admits a detached follower whose log ends at `last`; false if that needs full Raft.
    pub fn readmit(&self, node: NodeId, last: storage::LogId) -> bool {
        let driver = self.engine.leading();
        driver.is_some_and(|driver| driver.readmit(node, last))
    }

    pub fn leadership(&self) -> Leadership {
        self.engine.leadership()
    }

    pub fn leader_changes(&self) -> LeaderChanges {
        self.engine.leader_changes()
    }

    /// Marks the leader of this replica's vote as [`Leadership::FromDisk`], because it may have been deposed.
    pub fn doubt_leader(&self) {
        self.engine
            .parts
            .learn(|knowledge| knowledge.is_confirmed = false);
    }

    /// Marks the leader of this replica's vote as [`Leadership::Confirmed`], because it has acted as the leader.
    pub fn confirm_leader(&self) {
        self.engine
            .parts
            .learn(|knowledge| knowledge.is_confirmed = true);
    }

    /// Returns the membership in effect: the last one in the log, committed or not.
    pub fn membership(&self) -> Arc<Membership> {
        self.engine.membership()
    }

    /// Returns the voters of all voter sets. Quorum decisions must use [`Membership::is_quorum`] instead.
    pub fn voters(&self) -> Vec<NodeId> {
        self.membership().voters().to_vec()
    }

    pub fn progress(&self) -> watch::Receiver<Progress> {
        self.engine.parts.published.progress()
    }

    pub fn computed_next(&self) -> &AtomicU64 {
        self.engine.parts.published.computed_next()
    }

    /// Returns the group's pending work, according to the applied rows.
    pub fn agenda_summary(&self) -> AgendaSummary {
        self.engine.parts.published.agenda_summary()
    }

    pub fn group(&self) -> &storage::Group {
        &self.engine.parts.group
    }

    /// Waits until the entry `index` is applied, and returns a snapshot that has no later entry. Returns `None` if the
    /// replica has passed that entry, or if another caller waits for a different one.
    pub async fn snapshot_at(&self, index: u64) -> Option<storage::Snapshot> {
        let published = &self.engine.parts.published;
        // While this subscription exists, the replica applies committed entries immediately.
        let (_progress, snapshot) = (self.progress(), published.request_snapshot(index));
        published.offer_snapshot(self.group());
        self.settle();
        snapshot.await.ok()
    }

    /// Returns the highest known term, which may not be durable yet.
    pub fn term(&self) -> u64 {
        self.group().vote().map_or(0, |vote| vote.term)
    }

    /// Returns the vote and the end of the log. A follower has caught up if they equal its leader's.
    pub fn place(&self) -> Option<LeaderPosition> {
        let vote = self.group().vote()?;
        let last = self.group().log_state().last?;
        Some(LeaderPosition {
            term: vote.term,
            leader: vote.node,
            last,
        })
    }

    /// Whether all of its log is applied.
    pub fn is_settled(&self) -> bool {
        self.group().log_state().last == self.group().applied()
    }

    /// Whether the replica is on the fast path, and no operation is in flight.
    pub fn is_idle(&self) -> bool {
        self.engine
            .fast_path()
            .is_some_and(|driver| driver.is_idle())
    }

    /// Purges the log through the applied entry `index` now, so that those entries can be rewritten or deleted.
    /// A follower that still needs them after a short wait gets a snapshot. Returns false on a timeout.
    pub async fn purge_through(&self, index: u64) -> bool {
        let is_purged = || {
            self.group()
                .log_state()
                .purged
                .is_some_and(|purged| purged.index >= index)
        };
        let began = Instant::now();
        while !is_purged() && began.elapsed() < PURGE_TIMEOUT {
            let spares_followers = began.elapsed() < PURGE_PATIENCE;
            if let Some(driver) = self.engine.fast_path() {
                driver.purge_through(index, spares_followers);
            } else if let Some(raft) = self.engine.full_raft() {
                raft.purge_through(index).await;
                if !spares_followers {
                    self.engine
                        .parts
                        .overdue_purge
                        .fetch_max(index, Ordering::Relaxed);
                }
            }
            if !is_purged() {
                pause(PURGE_RETRY_PAUSE).await;
            }
        }
        is_purged()
    }

    /// Discards a partly received snapshot. Its sender starts again if the replica still needs one.
    pub fn discard_incoming_snapshot(&self) {
        self.incoming.discard();
    }

    /// With full Raft, sends the followers the commit index at once.
    pub async fn heartbeat(&self) {
        if let Some(raft) = self.engine.full_raft() {
            raft.heartbeat().await;
        }
    }

    /// Enqueues a batch, and calls `done` with its outcome, on any task. Waits briefly while the leader returns to the
    /// fast path. Rejects the batch during a fall back, which may take longer than its clients wait.
    pub async fn propose(&self, batch: Bytes, done: impl FnOnce(Proposal) + Send + 'static) {
        let mut responder = Responder::new(done);
        let _admitted = self.engine.admit_proposal().await;
        if let Some(driver) = self.engine.leading() {
            match driver.propose(&batch, responder) {
                Ok(()) => return,
                Err(declined) => responder = declined,
            }
        }
        let Some(raft) = self.engine.full_raft() else {
            self.engine
                .handle(Trigger::FallBack("the fast path declined a proposal"));
            return responder.give(Err(ProposeError::NotLeader { leader: None }));
        };
        raft.propose(batch, responder).await;
    }

    /// Applies the committed entries that were waiting for a larger batch.
    pub fn settle(&self) {
        if let Some(driver) = self.engine.fast_path() {
            driver.handle(Event::Due(Deferred::Apply));
        }
    }

    /// Sends followers the commit index without delay, because a read on another node waits for the current log.
    pub fn flush_commit_index(&self) {
        if let Some(driver) = self.engine.leading() {
            driver.handle(Event::FlushCommitIndex);
        }
    }

    /// The term that this replica leads, and the end of its log: once that is applied, a read sees all
    /// that was committed when this was called, in this term or an earlier one, if no later term had a
    /// leader by then. `None` while it does not lead.
    ///
    /// Not the commit index: where the leader's own disk is the slowest, followers learn that an entry
    /// is committed, and show it, before the leader has it itself.
    pub fn read_point(&self) -> Option<(u64, u64)> {
        let Leadership::ThisNode { term, .. } = self.leadership() else {
            return None;
        };
        let last = self.group().log_state().last?;
        // A leader that has been elected knows what is committed once an entry of its own term is. One
        // that replicates on the fast path began with all of its log committed, or with such an entry behind it.
        (self.is_on_fast_path() || last.term == term).then_some((term, last.index))
    }

    /// Campaigns on the fast path to replace a leader that a majority sees `dead`. Returns whether this node has
    /// won, which requires equal logs.
    pub async fn replace_dead_leader(&self, dead: NodeId) -> bool {
        self.engine.replace_dead_leader(dead).await
    }

    /// Campaigns at once, with full Raft. Without a pre-vote only where a majority sees the leader dead: its lease
    /// protects nothing then.
    pub async fn campaign(&self, pre_vote: bool) {
        // A stopped replica needs no leader.
        if let Ok(raft) = self.engine.fall_back("this node campaigns").await {
            raft.campaign(pre_vote).await;
        }
    }

    /// Lets the replica campaign when its election timeout expires.
    pub fn allow_elections(&self) {
        // A replica that may not campaign has run full Raft since it was opened.
        if let Some(raft) = self.engine.full_raft() {
            raft.allow_elections();
        }
    }

    /// Falls back to full Raft, and begins a membership change in the term that this node leads.
    ///
    /// # Errors
    /// `NotLeader` unless this node leads, or if it is not re-elected after the fall back.
    pub async fn reconfigure(&self) -> Result<Reconfiguration, ReconfigurationError> {
        if !self.leadership().is_this_node() {
            return Err(ReconfigurationError::NotLeader);
        }
        let raft = self.engine.fall_back("the membership changes").await;
        let raft = raft.map_err(|_| ReconfigurationError::NotLeader)?;
        self.leader_changes().wait_for_reelection().await;
        Reconfiguration::begin(raft).await
    }

    /// Throttles and counts the entries up to `last` and the snapshots that are sent to `node`, until the result is
    /// dropped.
    pub fn begin_copy(
        &self,
        node: NodeId,
        last: u64,
        throttle: &Arc<Throttle>,
    ) -> Arc<ReplicaCopy> {
        self.engine.parts.copies.begin(node, last, throttle)
    }

    /// Makes a leader step down, because `node` has reported the later term `term`. This is for a leader that is
    /// removing itself, which its successor does not contact.
    pub async fn step_down(&self, term: u64, node: NodeId) {
        if let Some(raft) = self.engine.full_raft() {
            // The vote is never reported, so it only prevents other votes in that term.
            raft.vote_unasked(term, node, self.group().log_state().last)
                .await;
        }
    }

    /// Starts a leadership transfer. A fast-path leader first falls back and is re-elected, in the background.
    pub async fn transfer_leader(&self, to: NodeId) {
        let reason = "this node transfers leadership";
        let Ok(raft) = self.engine.fall_back(reason).await else {
            return;
        };
        let mut changes = self.leader_changes();
        if !matches!(changes.leadership(), Leadership::ThisNodeUnconfirmed { .. }) {
            return raft.transfer_leader(to).await;
        }
        accord_runtime::spawn(async move {
            changes.wait_for_reelection().await;
            raft.transfer_leader(to).await;
        });
    }
}

/// Requests from other replicas.
impl Consensus {
    /// Accepts a fast-path leader's request, in call order, and responds once its entries are durable.
    /// `hold` is kept until then.
    ///
    /// # Errors
    /// Both are given back if the request needs full Raft: [`Consensus::on_fast_append`].
    pub fn accept<H: Send + 'static>(
        &self,
        request: &FastAppend,
        reply: Reply,
        hold: H,
    ) -> Result<(), (Reply, H)> {
        let Some(driver) = self.engine.fast_path() else {
            return Err((reply, hold));
        };
        driver.accept(
            request,
            (reply, hold),
            |(reply, _hold), answer| match answer {
                Ok(learns) => reply.ok(learns.encode()),
                Err(error) => reply.refuse(&error.to_string()),
            },
        )?;
        self.confirm_leader();
        Ok(())
    }

    /// Whether this replica follows a fast-path leader on full Raft, and an attempt to return is due.
    pub fn may_return_as_follower(&self, request: &FastAppend) -> bool {
        self.engine.may_return_as_follower(request)
    }

    /// Tries to return to the fast path before `request` is handled. All earlier requests must have been answered.
    pub async fn return_as_follower(&self, request: &FastAppend) {
        self.engine.return_as_follower(request).await;
    }

    /// Passes a fast-path leader's request to full Raft.
    ///
    /// # Errors
    /// If the replica has stopped, or its log ends elsewhere.
    pub async fn on_fast_append(&self, request: &FastAppend) -> Result<Bytes, Rejection> {
        if self.vote_above(request.term).is_some() {
            return Err("a later term has begun".into());
        }
        let reason = "the fast path declined an append request";
        let raft = self.engine.fall_back_to_append(reason).await;
        let raft = raft.map_err(Rejection::of)?;
        let response = raft.on_fast_append(request).await?;
        self.confirm_leader();
        Ok(response)
    }

    /// Grants a fast-path candidate this follower's vote, and returns once the vote is durable.
    /// `is_dead`: whether this node sees the process of a node dead.
    ///
    /// # Errors
    /// If the election needs full Raft.
    pub async fn on_fast_vote(
        &self,
        request: FastVoteRequest,
        is_dead: impl FnOnce(NodeId) -> bool,
    ) -> Result<Bytes, Rejection> {
        if self.is_fast_path_disabled() {
            return self.grant_with_full_raft(&request, is_dead).await;
        }
        let dead = self.leadership().likely().filter(|leader| is_dead(*leader));
        let driver = self.engine.fast_path();
        let Some(written) = driver.and_then(|driver| driver.grant(request, dead)) else {
            return Err("this replica would have to vote by openraft".into());
        };
        written.wait().await.map_err(Rejection::of)?;
        Ok(Bytes::new())
    }

    /// With `may_hint`, a conflict tells the leader where this log ends. Released leaders cannot decode that.
    ///
    /// # Errors
    /// If the replica has stopped.
    pub async fn on_append(
        &self,
        request: AppendRequest,
        may_hint: bool,
    ) -> Result<Bytes, Rejection> {
        if let Some(vote) = self.vote_above(term_of(&request)) {
            return Ok(encode_higher_vote(vote));
        }
        // A delayed request of an earlier term says nothing about this term's leader.
        if term_of(&request) >= self.term() {
            self.confirm_leader();
        }
        let reason = "the leader uses openraft";
        let raft = self.engine.fall_back_to_append(reason).await;
        raft.map_err(Rejection::of)?
            .on_append(request, may_hint)
            .await
    }

    /// `leader_dead`: this node sees the process of the leader that it last knew dead, so that
    /// leader's lease protects nothing.
    ///
    /// # Errors
    /// If the request is malformed or the replica has stopped.
    pub async fn on_vote(&self, body: &[u8], leader_dead: bool) -> Result<Bytes, Rejection> {
        let (_, request) = decode_vote_request(body).map_err(Rejection::of)?;
        let raft = self.full_raft("received a vote request").await?;
        raft.on_vote(request, leader_dead).await
    }

    /// # Errors
    /// If the request is malformed or the replica has stopped.
    pub async fn on_pre_vote(&self, body: &[u8]) -> Result<Bytes, Rejection> {
        let (_, request) = decode_vote_request(body).map_err(Rejection::of)?;
        let raft = self.full_raft("received a pre-vote request").await?;
        raft.on_pre_vote(request).await
    }

    /// # Errors
    /// If the request is malformed, or refused by Raft's rules.
    pub async fn on_transfer_leader(&self, body: &[u8]) -> Result<Bytes, Rejection> {
        let transfer = wire::decode(body).map_err(Rejection::of)?;
        let raft = self.full_raft("received a leadership transfer").await?;
        raft.on_transfer_leader(transfer).await
    }

    /// # Errors
    /// If the store cannot stage a snapshot.
    pub fn on_snapshot_begin(&self, body: &[u8]) -> Result<Bytes, Rejection> {
        self.incoming.begin(self.group(), body)
    }

    /// # Errors
    /// If the chunk is not the next of the transfer, or is malformed.
    pub async fn on_snapshot_chunk(&self, body: Bytes) -> Result<Bytes, Rejection> {
        self.incoming.chunk(body).await
    }

    /// # Errors
    /// If the transfer is incomplete, or the replica has stopped.
    pub async fn on_snapshot_end(&self, body: &[u8]) -> Result<Bytes, Rejection> {
        let staged = self.incoming.end(body)?;
        let raft = self.full_raft("received a snapshot").await?;
        raft.install(staged).await
    }

    /// Has openraft vote for a fast-path candidate. A rejection would cost every such election a fall back, or leave
    /// this replica detached from the winner.
    async fn grant_with_full_raft(
        &self,
        request: &FastVoteRequest,
        is_dead: impl FnOnce(NodeId) -> bool,
    ) -> Result<Bytes, Rejection> {
        let raft = self.full_raft("the fast path is disabled").await?;
        // This check only protects a live leader. openraft enforces Raft's voting rules itself.
        let is_uncontested = self.place().is_some_and(|place| {
            // The leader comes from the stored vote: a replica that has just opened has no report from openraft yet.
            let dead = Some(place.leader).filter(|leader| is_dead(*leader));
            place.leader != self.engine.parts.options.node
                && request.is_uncontested(place.last, place.leader, dead)
        });
        if !is_uncontested {
            return Err("this election needs openraft".into());
        }
        raft.on_fast_vote(request).await?;
        let parts = &self.engine.parts;
        parts.learn(|knowledge| knowledge.granted_by_full_raft(request.vote()));
        Ok(Bytes::new())
    }

    /// Returns the vote of a fast-path replica, if it is of a later term. That is enough to reject a deposed leader's
    /// request without a fall back.
    fn vote_above(&self, term: u64) -> Option<storage::Vote> {
        let vote = self.group().vote();
        vote.filter(|vote| vote.term > term && self.is_on_fast_path())
    }

    async fn full_raft(&self, reason: &'static str) -> Result<FullRaft, Rejection> {
        self.engine.fall_back(reason).await.map_err(Rejection::of)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use accord_storage::GroupId;
    use accord_storage::Options;
    use accord_storage::Store;
    use futures_util::FutureExt;

    use super::*;
    use crate::applier::NoListeners;

    const NODE: NodeId = 1;

    fn store() -> (tempfile::TempDir, Store) {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(Options::new(dir.path(), "test", NODE)).unwrap();
        (dir, store)
    }

    /// Bootstraps a channel that the first of `replicas` leads. The peers never respond.
    async fn open(store: &Store, replicas: [NodeId; 3]) -> Consensus {
        open_with(store, replicas, true).await
    }

    async fn open_with(store: &Store, replicas: [NodeId; 3], fast_path: bool) -> Consensus {
        let group = store.group(GroupId(7)).unwrap();
        let options = ConsensusOptions {
            node: NODE,
            election_timeout: Duration::from_secs(10),
            heartbeat: Duration::from_secs(1),
            snapshot_after_entries: 1_000,
            snapshot_keep_entries: 1_000,
            fast_path,
        };
        let opening = Opening {
            may_campaign: true,
            may_resume: false,
            may_begin: true,
            replicas: Some(replicas.to_vec()),
            turn: Box::new(()),
        };
        let (kind, commits) = (Kind::Channel, Arc::new(NoListeners));
        let peer = |node| Some(Peer::silent(node));
        let opened = Consensus::open(&options, kind, group, commits, opening, peer).await;
        opened.unwrap()
    }

    #[tokio::test]
    async fn a_stop_during_the_fall_back_also_stops_full_raft() {
        let (_dir, store) = store();
        let consensus = open(&store, [NODE, 2, 3]).await;
        assert!(consensus.fall_back().now_or_never().is_none());
        assert_eq!(consensus.engine.state(), State::Starting);
        assert!(consensus.stop().now_or_never().is_none());
        assert_eq!(consensus.engine.state(), State::StopPending);
        consensus.stop().await;
        assert_eq!(consensus.engine.state(), State::Stopped);
        let mut reports = consensus.engine.full_raft().unwrap().reports();
        let ended = async { while reports.changed().await {} };
        let ended = tokio::time::timeout(Duration::from_secs(60), ended).await;
        assert!(ended.is_ok(), "full Raft is still running");
    }

    #[tokio::test]
    async fn openraft_votes_for_an_uncontested_fast_path_candidate() {
        let (_dir, store) = store();
        let consensus = open_with(&store, [2, NODE, 3], false).await;
        assert!(consensus.is_on_full_raft());
        let first = storage::LogId { term: 0, index: 0 };
        let request = |candidate, last| FastVoteRequest {
            candidate,
            term: 2,
            last,
            commit: first,
        };
        let mut changes = consensus.leader_changes();
        let live_leader = consensus.on_fast_vote(request(3, first), |_| false);
        assert!(live_leader.await.is_err());
        let longer_log = request(3, storage::LogId { term: 1, index: 1 });
        assert!(consensus.on_fast_vote(longer_log, |_| true).await.is_err());
        assert_eq!(consensus.term(), 1);

        let granted = consensus.on_fast_vote(request(3, first), |node| node == 2);
        granted.await.unwrap();
        assert_eq!(consensus.group().vote(), Some(request(3, first).vote()));
        while changes.leadership() != (Leadership::FromDisk { node: 3, term: 2 }) {
            assert!(changes.changed().await);
        }
        let same_term = consensus.on_fast_vote(request(2, first), |_| true);
        assert!(same_term.await.is_err());
        assert!(!consensus.is_on_fast_path());
        consensus.stop().await;
    }

    #[tokio::test]
    async fn a_replica_without_the_fast_path_votes_right_after_opening() {
        let (_dir, store) = store();
        let consensus = open_with(&store, [2, NODE, 3], false).await;
        let first = storage::LogId { term: 0, index: 0 };
        let request = FastVoteRequest {
            candidate: 3,
            term: 2,
            last: first,
            commit: first,
        };
        consensus
            .on_fast_vote(request, |node| node == 2)
            .await
            .unwrap();
        consensus.stop().await;
    }

    #[tokio::test]
    async fn a_stopped_replica_does_not_fall_back() {
        let (_dir, store) = store();
        let consensus = open(&store, [NODE, 2, 3]).await;
        consensus.stop().await;
        let error = consensus.fall_back().await.unwrap_err();
        assert_eq!(error.to_string(), "the replica has stopped");
        assert!(consensus.engine.full_raft().is_none());
    }

    #[tokio::test]
    async fn a_second_candidate_waits_for_a_campaign_whose_caller_was_cancelled() {
        let (_dir, store) = store();
        let consensus = open(&store, [2, NODE, 3]).await;
        assert!(
            !consensus.replace_dead_leader(3).await,
            "node 3 is not the leader"
        );
        assert_eq!(consensus.engine.state(), State::FastPath);
        assert!(consensus.replace_dead_leader(2).now_or_never().is_none());
        assert_eq!(consensus.engine.state(), State::Campaigning);
        let mut second = std::pin::pin!(consensus.replace_dead_leader(2));
        assert!(second.as_mut().now_or_never().is_none());
        consensus.fall_back().await.unwrap();
        assert!(!second.await);
        assert_eq!(consensus.term(), 2, "there was one campaign");
        consensus.stop().await;
    }

    #[tokio::test]
    async fn a_proposal_does_not_wait_for_the_fall_back() {
        let (_dir, store) = store();
        let consensus = open(&store, [NODE, 2, 3]).await;
        assert!(consensus.is_on_fast_path());
        consensus.engine.fast_path().unwrap().end();
        let (sender, answer) = mpsc::sync_channel(1);
        let done = move |proposal| sender.send(proposal).unwrap();
        let proposed = consensus.propose(Bytes::from_static(&[1]), done);
        assert!(proposed.now_or_never().is_some(), "it does not wait");
        let refused = ProposeError::NotLeader { leader: None };
        assert_eq!(answer.try_recv().unwrap().unwrap_err(), refused);
        let mut changes = consensus.leader_changes();
        while consensus.engine.full_raft().is_none() {
            assert!(changes.changed().await);
        }
        // No peer votes, so the leader's claim expires.
        while changes.leadership() != (Leadership::Unknown { term: 2 }) {
            assert_eq!(changes.leadership().confirmed(), None);
            assert!(changes.changed().await);
        }
        assert!(!consensus.is_on_fast_path());
        consensus.stop().await;
    }

    /// Opens a group of one voter, and waits until it leads on full Raft.
    async fn lead_alone_on_full_raft(store: &Store) -> Consensus {
        let consensus = open_with(store, [NODE; 3], true).await;
        consensus.fall_back().await.unwrap();
        wait_until_leading(&consensus, 2).await;
        consensus
    }

    async fn wait_until_leading(consensus: &Consensus, term: u64) {
        let mut changes = consensus.leader_changes();
        while changes.leadership() != (Leadership::ThisNode { node: NODE, term }) {
            assert!(consensus.term() <= term, "there is only one election");
            assert!(changes.changed().await);
        }
    }

    async fn wait_until(condition: impl Fn() -> bool) {
        while !condition() {
            pause(Duration::from_millis(10)).await;
        }
    }

    #[tokio::test]
    async fn a_leader_is_reelected_after_a_fall_back_and_returns_in_that_term() {
        let (_dir, store) = store();
        let consensus = lead_alone_on_full_raft(&store).await;
        let mut changes = consensus.leader_changes();
        let watching = async {
            while changes.changed().await {
                assert_eq!(
                    changes.leadership(),
                    Leadership::ThisNode {
                        node: NODE,
                        term: 2
                    }
                );
            }
        };
        let returning = async {
            while !consensus.is_on_fast_path() {
                wait_until(|| consensus.may_return_as_leader()).await;
                consensus.return_as_leader().await;
                wait_until(|| !consensus.engine.state().is_switching()).await;
            }
        };
        tokio::select! {
            () = watching => panic!("a return is not a stop"),
            () = returning => {}
        }
        assert!(consensus.is_settled());
        consensus.fall_back().await.unwrap();
        wait_until_leading(&consensus, 3).await;
        consensus.stop().await;
    }

    #[tokio::test]
    async fn a_follower_returns_for_a_request_that_continues_its_log() {
        let (_dir, store) = store();
        let consensus = open(&store, [2, NODE, 3]).await;
        consensus.fall_back().await.unwrap();
        let first = storage::LogId { term: 0, index: 0 };
        let request = |leader, prev| FastAppend {
            leader,
            term: 1,
            prev,
            commit: first,
            durable: 0,
            payloads: Vec::new(),
        };
        let next = request(2, first);
        wait_until(|| consensus.may_return_as_follower(&next)).await;
        assert!(!consensus.may_return_as_follower(&request(3, first)));
        let gap = request(2, storage::LogId { term: 1, index: 1 });
        consensus.return_as_follower(&gap).await;
        assert!(consensus.is_on_full_raft());

        wait_until(|| consensus.may_return_as_follower(&next)).await;
        let mut returning = Box::pin(consensus.return_as_follower(&next));
        assert!(returning.as_mut().now_or_never().is_none());
        assert_eq!(consensus.engine.state(), State::Returning);
        consensus.fall_back().await.unwrap();
        returning.await;
        assert!(consensus.is_on_full_raft(), "a fall back outranks a return");

        wait_until(|| consensus.may_return_as_follower(&next)).await;
        consensus.return_as_follower(&next).await;
        assert!(consensus.is_on_fast_path());
        let leader = Leadership::Confirmed { node: 2, term: 1 };
        assert_eq!(consensus.leadership(), leader);
        consensus.stop().await;
    }

    #[tokio::test]
    async fn a_follower_has_no_lease_before_its_leaders_first_request() {
        let (_dir, store) = store();
        let consensus = open(&store, [2, NODE, 3]).await;
        // The group, a vote for node 3 in term 2, the first log id, and the transfer flag.
        let request = |is_transfer| [7, 2, 3, 0, 1, 0, 0, u8::from(is_transfer)];
        let is_granted = |response: Result<Bytes, Rejection>| response.unwrap().last() == Some(&1);
        assert!(is_granted(consensus.on_pre_vote(&request(false)).await));
        let leader = Leadership::FromDisk { node: 2, term: 1 };
        assert_eq!(consensus.leadership(), leader);

        let first = storage::LogId { term: 0, index: 0 };
        let contact = FastAppend {
            leader: 2,
            term: 1,
            prev: first,
            commit: first,
            durable: 0,
            payloads: Vec::new(),
        };
        consensus.on_fast_append(&contact).await.unwrap();
        assert!(!is_granted(consensus.on_pre_vote(&request(false)).await));
        assert!(!is_granted(consensus.on_vote(&request(false), false).await));
        assert!(is_granted(consensus.on_vote(&request(true), false).await));
        consensus.stop().await;
    }
}
