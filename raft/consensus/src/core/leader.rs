//! A leader appends entries of its own term, and commits those that a majority has on its disks.

use accord_types::Entry;
use accord_types::LogId;
use accord_types::NodeId;
use bytes::Bytes;

use super::Context;
use super::action::Action;
use super::action::Deferred;
use super::action::Recipients;
use super::action::Sent;
use super::catch_up::Lag;
use super::event::Declined;
use super::event::Event;
use super::in_flight::InFlight;
use super::log::Log;
use super::notification::CommitView;
use super::quorum_tracker::QuorumTracker;
use super::quorum_tracker::pair_is_quorum;
use super::readmission::Detached;
use super::request::FastAppend;
use super::request::LearnsOfCommits;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Leader {
    pub(super) term: u64,
    pub(super) quorum_tracker: QuorumTracker,
    pub(super) followers: Vec<Attached>,
    pub(super) detached: Detached,
    /// The number of unanswered requests, local writes in flight, and pending [`Deferred::NotifyAll`] timers.
    pub(super) under_way: usize,
    /// The highest index that a read on another node waits for.
    pub(super) awaited: u64,
    /// Whether a [`Deferred::NotifyAll`] is pending.
    pub(super) awaits_lull: bool,
    /// Whether this leader has appended an entry. Until then, it only assumes that its followers have its log.
    pub(super) has_appended: bool,
}

/// A follower that receives every entry, either directly or from the log.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Attached {
    pub(super) node: NodeId,
    /// The number of the re-admission that attached it, or 0.
    since: u64,
    pub(super) commits: CommitView,
    pub(super) in_flight: InFlight,
    pub(super) lag: Option<Lag>,
}

impl Attached {
    pub(super) fn new(node: NodeId, since: u64, committed: u64) -> Attached {
        Attached {
            node,
            since,
            commits: CommitView::new(committed),
            in_flight: InFlight::default(),
            lag: None,
        }
    }

    /// Whether it has been sent the whole log.
    pub(super) fn is_current(&self) -> bool {
        self.lag.is_none()
    }
}

impl Leader {
    pub(super) fn new(
        node: NodeId,
        voters: &[NodeId],
        term: u64,
        log: &Log,
        follows: impl Fn(NodeId) -> bool,
    ) -> Leader {
        let committed = log.committed.index;
        let mut leader = Leader {
            term,
            quorum_tracker: QuorumTracker::new(voters, committed),
            followers: Vec::with_capacity(voters.len() - 1),
            detached: Detached::default(),
            under_way: 0,
            awaited: 0,
            awaits_lull: false,
            has_appended: false,
        };
        for other in voters.iter().copied().filter(|voter| *voter != node) {
            match follows(other) {
                true => leader.followers.push(Attached::new(other, 0, committed)),
                false => leader.detached.nodes.push(other),
            }
        }
        leader
    }

    pub(super) fn handle(
        &mut self,
        event: Event<'_>,
        ctx: &mut Context<'_>,
    ) -> Result<(), Declined> {
        match event {
            Event::Propose(batch) => {
                if self.needs_full_raft(ctx) || !ctx.log.can_hold(1, batch.len()) {
                    return Err(Declined);
                }
                self.append(batch.clone(), ctx);
            }
            // An entry of an earlier term was taken as a follower, and must not be counted (Raft, 5.4.2).
            Event::Durable(last) if last.term == self.term => {
                let commits = self.count(ctx.node, last.index, ctx);
                self.notify_of_own_disk(last.index, ctx);
                match commits {
                    true => ctx.actions.push(Action::Defer(Deferred::Durable(last))),
                    false => self.finish_operation(),
                }
            }
            Event::Due(Deferred::Durable(last)) if last.term == self.term => {
                self.finish_operation();
                self.advance(ctx.node, last.index, ctx);
            }
            Event::Answered { by, sent, learns } => self.answered(by, sent, learns, ctx),
            Event::Failed { to, sent } => self.failed(to, sent, ctx),
            Event::Readmit { node, missed } => self.readmit(node, missed, ctx)?,
            Event::Read {
                node,
                after,
                entries,
            } => self.catch_up(node, after, entries, ctx),
            // Full Raft may have stopped before it sent the commit index. This also makes the followers return.
            Event::Returned => self.notify(ctx, |_| true),
            Event::FlushCommitIndex => {
                self.awaited = ctx.log.last.index;
                self.notify_listening(ctx);
            }
            Event::Due(Deferred::NotifyListening) => self.notify_listening(ctx),
            Event::Due(Deferred::NotifyAll) => self.notify_after_lull(ctx),
            _ => return Err(Declined),
        }
        self.request_reads(ctx);
        assert!(
            self.followers.len() + self.detached.nodes.len() + 1 == ctx.voters.len(),
            "every other voter is either attached or detached"
        );
        Ok(())
    }

    /// Whether an operation is in flight or a follower is lagging.
    pub(super) fn is_busy(&self) -> bool {
        self.under_way > 0 || self.lagging().next().is_some()
    }

    pub(super) fn finish_operation(&mut self) {
        assert!(self.under_way > 0, "an operation finishes only once");
        self.under_way -= 1;
    }

    pub(super) fn append(&mut self, payload: Bytes, ctx: &mut Context<'_>) {
        let prev = ctx.log.last;
        let entry = Entry {
            log_id: LogId {
                term: self.term,
                index: prev.index + 1,
            },
            payload: payload.clone(),
        };
        ctx.log.push(entry.clone());
        // Append before sending: an index that the store rejects may be reused, so no other log may have it.
        ctx.actions.push(Action::Append(entry));
        self.under_way += 1;
        self.has_appended = true;
        self.leave_behind(prev, payload.len(), ctx);
        self.send(prev, vec![payload], ctx, Attached::is_current);
    }

    /// Sends the selected followers the entries after `prev`, the commit index and this node's durable index.
    pub(super) fn send(
        &mut self,
        prev: LogId,
        payloads: Vec<Bytes>,
        ctx: &mut Context<'_>,
        is_meant: impl Fn(&Attached) -> bool,
    ) {
        if !self.followers.iter().any(&is_meant) {
            return;
        }
        let mut request = FastAppend {
            leader: ctx.node,
            term: self.term,
            prev,
            commit: ctx.log.committed,
            durable: self.quorum_tracker.held_by(ctx.node),
            payloads,
        };
        // A lagging follower would reject a request that refers to entries beyond the end of its log.
        if let Some(last) = request.last() {
            request.durable = request.durable.min(last.index);
            if last.index < request.commit.index {
                request.commit = last;
            }
        }
        let end = request.last().unwrap_or(prev).index;
        assert!(
            request.commit.index.max(request.durable) <= end,
            "a request refers only to entries that its follower then has"
        );
        let sent = Sent {
            readmissions: self.detached.readmissions,
            bytes: request.bytes(),
            upto: request.last().map(|last| last.index),
        };
        let mut to = Recipients::default();
        for follower in self.followers.iter_mut().filter(|it| is_meant(it)) {
            follower
                .commits
                .sent(&request, pair_is_quorum(ctx.voters.len()));
            if sent.upto.is_some() {
                follower.in_flight.sent(sent.bytes);
            }
            to.insert(ctx.voters, follower.node);
            self.under_way += 1;
        }
        ctx.actions.push(Action::Send { request, to, sent });
    }

    fn answered(&mut self, by: NodeId, sent: Sent, learns: LearnsOfCommits, ctx: &mut Context<'_>) {
        // A response from before a detachment may describe a disk that the follower has lost since.
        let Some(follower) = self.complete(by, sent) else {
            return;
        };
        follower.commits.answered(learns, sent.upto);
        match sent.upto {
            Some(upto) => self.advance(by, upto, ctx),
            // Answered without an fsync, so it proves nothing about the follower's disk.
            None => self.notify_dependent(ctx),
        }
    }

    fn failed(&mut self, to: NodeId, sent: Sent, ctx: &mut Context<'_>) {
        // The re-admission has resent the entries of an outdated request.
        let is_outdated = self.complete(to, sent).is_none() && !self.detached.nodes.contains(&to);
        if !is_outdated && !self.detach(to, ctx) {
            ctx.actions.push(Action::FallBack);
        }
    }

    /// Records the end of a request. Returns its follower, unless that was detached after the request was sent.
    fn complete(&mut self, node: NodeId, sent: Sent) -> Option<&mut Attached> {
        self.finish_operation();
        let mut followers = self.followers.iter_mut();
        let follower = followers.find(|it| it.node == node && it.since <= sent.readmissions)?;
        if sent.upto.is_some() {
            follower.in_flight.answered(sent.bytes);
        }
        Some(follower)
    }

    fn advance(&mut self, node: NodeId, index: u64, ctx: &mut Context<'_>) {
        self.count(node, index, ctx);
        self.notify_of_commits(ctx);
        ctx.log.apply_or_defer(ctx.actions);
    }

    /// Records that `node` has the log on disk through `index`, an entry of this term. Returns whether the commit
    /// index rises.
    fn count(&mut self, node: NodeId, index: u64, ctx: &mut Context<'_>) -> bool {
        assert!(index <= ctx.log.last.index, "a match index is in the log");
        self.quorum_tracker.holds(node, index);
        ctx.log.commit(LogId {
            term: self.term,
            index: self.quorum_tracker.committed(),
        })
    }
}
