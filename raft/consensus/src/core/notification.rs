//! Commit notifications: which follower gets the commit index, and when.
//!
//! Every entry carries the commit index. A separate request is sent immediately only if the follower has listeners and
//! cannot infer the commit, and otherwise after a short delay. A mistake here delays a follower but loses no data.

use super::Context;
use super::action::Action;
use super::action::Deferred;
use super::leader::Attached;
use super::leader::Leader;
use super::quorum_tracker::pair_is_quorum;
use super::request::FastAppend;
use super::request::LearnsOfCommits;

/// The leader's view of a follower's commit index.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct CommitView {
    /// The commit index that the follower was sent.
    notified: u64,
    /// The leader's own match index that the follower was sent.
    leader_held: u64,
    /// The commit index that the follower must have inferred.
    found: u64,
    /// Taken from its last response.
    learns: LearnsOfCommits,
}

impl CommitView {
    pub(super) fn new(committed: u64) -> CommitView {
        CommitView {
            notified: committed,
            leader_held: committed,
            found: 0,
            learns: LearnsOfCommits::ByItself,
        }
    }

    pub(super) fn sent(&mut self, request: &FastAppend, pair_is_quorum: bool) {
        self.notified = self.notified.max(request.commit.index);
        if pair_is_quorum {
            self.leader_held = request.durable;
        }
    }

    /// `upto`: the last entry of the request, if it had any.
    pub(super) fn answered(&mut self, learns: LearnsOfCommits, upto: Option<u64>) {
        self.learns = learns;
        match (learns, upto) {
            (LearnsOfCommits::ByItself, Some(upto)) => {
                self.found = self.found.max(upto.min(self.leader_held));
            }
            (LearnsOfCommits::ByItself, None) | (LearnsOfCommits::Later, _) => {}
            // The follower may have fallen back before it inferred the commit.
            (LearnsOfCommits::Notified, _) => self.found = 0,
        }
    }

    fn is_behind(&self, committed: u64) -> bool {
        self.notified.max(self.found) < committed
    }

    /// Whether the follower lacks a commit index that should not wait for the next entry.
    fn is_urgent(&self, committed: u64, awaited: u64) -> bool {
        self.is_behind(committed)
            && (self.learns != LearnsOfCommits::Later || self.is_behind(awaited))
    }

    /// Whether the follower sees entries up to `index` committed as soon as they are on its disk.
    fn finds_out(&self, index: u64) -> bool {
        self.learns == LearnsOfCommits::ByItself && self.leader_held >= index
    }
}

impl Leader {
    /// Sends or schedules the notifications for a new commit index.
    pub(super) fn notify_of_commits(&mut self, ctx: &mut Context<'_>) {
        let (committed, awaited) = (ctx.log.committed.index, self.awaited);
        let is_urgent = |it: &Attached| it.is_current() && it.commits.is_urgent(committed, awaited);
        self.notify(ctx, |it| is_urgent(it) && !it.commits.finds_out(committed));
        if self.followers.iter().any(is_urgent) {
            ctx.actions.push(Action::Defer(Deferred::NotifyListening));
        }
        if !self.awaits_lull
            && self
                .followers
                .iter()
                .any(|it| it.is_current() && it.commits.is_behind(committed))
        {
            self.awaits_lull = true;
            self.under_way += 1;
            ctx.actions.push(Action::Defer(Deferred::NotifyAll));
        }
    }

    /// Where two are a majority, a follower that knows of the leader's disk need not wait for the commit index.
    pub(super) fn notify_of_own_disk(&mut self, index: u64, ctx: &mut Context<'_>) {
        if pair_is_quorum(ctx.voters.len()) {
            self.notify(ctx, |it| {
                it.commits.learns == LearnsOfCommits::ByItself && it.commits.leader_held < index
            });
        }
    }

    /// Notifies the followers whose last response shows that they cannot infer the commit index.
    pub(super) fn notify_dependent(&mut self, ctx: &mut Context<'_>) {
        let committed = ctx.log.committed.index;
        self.notify(ctx, |it| {
            it.commits.learns == LearnsOfCommits::Notified && it.commits.is_behind(committed)
        });
    }

    pub(super) fn notify_listening(&mut self, ctx: &mut Context<'_>) {
        let (committed, awaited) = (ctx.log.committed.index, self.awaited);
        self.notify(ctx, |it| it.commits.is_urgent(committed, awaited));
    }

    pub(super) fn notify_after_lull(&mut self, ctx: &mut Context<'_>) {
        self.awaits_lull = false;
        self.finish_operation();
        let committed = ctx.log.committed.index;
        self.notify(ctx, |it| it.commits.is_behind(committed));
    }

    pub(super) fn notify(&mut self, ctx: &mut Context<'_>, is_meant: impl Fn(&Attached) -> bool) {
        self.send(ctx.log.last, Vec::new(), ctx, |it| {
            it.is_current() && is_meant(it)
        });
    }
}
