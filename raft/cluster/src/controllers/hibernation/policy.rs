//! Decides when a replica may close. Pure.
//!
//! Closing is always safe, because a replica's vote and log are on disk. The policy only avoids closing a
//! group that is in use, and waking a group that has just closed.
//!
//! The leader closes first, once every reachable follower confirms that it has caught up. A follower that
//! closed earlier would be woken by the next heartbeat. The leader then sends the followers a request to
//! hibernate. A follower that misses the request closes after it stops receiving heartbeats.

use std::time::Duration;

/// The timeouts of the hibernation policy.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timeouts {
    /// The idle time after which a group may close.
    pub(crate) idle: Duration,
    /// The idle time for a group on full Raft, if shorter than `idle`. Such a group costs much more to keep
    /// open, and returns to the fast path when it wakes.
    pub(crate) full_raft: Duration,
    /// The idle time while too many groups are open, and for a follower whose leader has closed. For a group
    /// that is used more often than this, reopening costs more than staying open.
    pub(crate) eviction_idle: Duration,
    /// The time without a request from the leader after which a follower assumes that the leader has closed.
    /// Longer than the heartbeat interval and shorter than the election timeout.
    pub(crate) silence: Duration,
    /// The time that a leaderless replica waits in addition to `idle`, so that it does not close during an
    /// election.
    pub(crate) leaderless: Duration,
}

/// The current state of a group on this node, as input to the policy.
#[derive(Clone, Copy, Debug)]
pub(crate) struct GroupState {
    /// The time since the group's last known use on any node.
    pub(crate) idle: Duration,
    /// No task holds the group, and no request is pending in it.
    pub(crate) quiet: bool,
    /// Too many groups are open, and this is among the least recently used.
    pub(crate) under_pressure: bool,
    pub(crate) role: Role,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Role {
    /// No replica is open on this node.
    Absent,
    /// This node leads on full Raft. `settled`: its whole log is applied. `caught_up`: every live follower
    /// has just confirmed that it has stored and applied the whole log.
    Leader { settled: bool, caught_up: bool },
    /// This node follows a live leader on full Raft. `silent` is the time since the leader's last request.
    Follower { silent: Duration },
    /// The replica is on the fast path, so only actual use wakes it. `is_idle`: no operation is in flight,
    /// and all entries known to be committed are applied.
    FastPath { is_idle: bool },
    /// No leader is known, or the last leader is down. `silent` is the time since that leader's last request,
    /// or since the group woke.
    Leaderless { silent: Duration },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    Stay,
    /// The leader must first check whether its followers have caught up.
    PollFollowers,
    Close,
}

pub(crate) fn decide(rules: &Timeouts, facts: &GroupState) -> Decision {
    let idle = match (facts.role, facts.under_pressure) {
        (Role::Leader { .. }, false) => rules.idle.min(rules.full_raft),
        // The leader knew of all use on this node, except for use while it was closing. Staying open without
        // the leader would trigger an election.
        (Role::Follower { .. }, _) | (_, true) => rules.eviction_idle,
        (_, false) => rules.idle,
    };
    if !facts.quiet || facts.idle < idle {
        return Decision::Stay;
    }
    match facts.role {
        Role::Absent | Role::FastPath { is_idle: true } => Decision::Close,
        Role::FastPath { is_idle: false } => Decision::Stay,
        Role::Leader { settled: false, .. } => Decision::Stay,
        Role::Leader {
            caught_up: false, ..
        } => Decision::PollFollowers,
        Role::Leader { .. } => Decision::Close,
        Role::Follower { silent } if silent >= rules.silence => Decision::Close,
        Role::Follower { .. } => Decision::Stay,
        Role::Leaderless { silent } => {
            match facts.idle.min(silent) >= rules.idle + rules.leaderless {
                true => Decision::Close,
                false => Decision::Stay,
            }
        }
    }
}

/// An open group, as input to the eviction threshold.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Awake {
    pub(crate) used_ms: u64,
    /// This node decides when the group closes, because no other node leads it.
    pub(crate) closes_here: bool,
}

/// Returns the eviction threshold. Groups that this node can close, and that were last used before this time,
/// close early.
///
/// Groups led by other nodes count toward `awake_max`, because they are open here too. But this node evicts
/// its own groups only down to its quota, `awake_max / replication`. The other leaders must close the
/// remaining excess; evicting more here would help little.
pub(crate) fn evict_before_ms(awake: &[Awake], awake_max: usize, replication: usize) -> u64 {
    let mut own: Vec<u64> = awake
        .iter()
        .filter(|group| group.closes_here)
        .map(|group| group.used_ms)
        .collect();
    let share = awake_max / replication.max(1);
    let over = awake.len().saturating_sub(awake_max);
    let over = over.min(own.len().saturating_sub(share));
    if over == 0 {
        return 0;
    }
    let (_, last, _) = own.select_nth_unstable(over - 1);
    last.saturating_add(1)
}

#[cfg(test)]
#[path = "model.rs"]
mod model;
