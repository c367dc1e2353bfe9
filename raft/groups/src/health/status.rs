//! The status of a replica on this node (docs/adr/0061).
//!
//! A hibernating replica uses no memory, so its status is derived: first from the disk, then from the channel's
//! placement, and then from the free space. The first of them that keeps the replica from serving names the status.

use std::sync::atomic::AtomicU8;
use std::sync::atomic::Ordering;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicaStatus {
    /// It was lost with a disk or set aside, and has not caught up yet.
    Recovering,
    /// Damage has stopped it before it caught up.
    HaltedRecovering,
    /// Damage has stopped it until the next start.
    Halted,
    /// This node is not a voter. Any rows belong to a replica that is arriving or leaving.
    Absent,
    /// It lags for lack of disk space, while other replicas continue.
    OutOfSpace,
    Serving,
}

impl ReplicaStatus {
    /// In the order of the declaration.
    const ALL: [ReplicaStatus; 6] = [
        Self::Recovering,
        Self::HaltedRecovering,
        Self::Halted,
        Self::Absent,
        Self::OutOfSpace,
        Self::Serving,
    ];

    pub(super) fn on_disk(lacks_state: bool, has_halted: bool) -> ReplicaStatus {
        match (lacks_state, has_halted) {
            (true, false) => Self::Recovering,
            (true, true) => Self::HaltedRecovering,
            (false, true) => Self::Halted,
            (false, false) => Self::Serving,
        }
    }

    /// Adds the placement and the free space to the status on disk.
    pub(crate) fn in_group(
        self,
        is_voter: impl FnOnce() -> bool,
        falls_behind: impl FnOnce() -> bool,
    ) -> ReplicaStatus {
        match self {
            Self::Serving if !is_voter() => Self::Absent,
            Self::Serving if falls_behind() => Self::OutOfSpace,
            status => status,
        }
    }

    /// Whether the replica may have lost votes and acknowledgements. If so, it must not vote, campaign or bootstrap.
    pub fn lacks_state(self) -> bool {
        matches!(self, Self::Recovering | Self::HaltedRecovering)
    }

    pub fn has_halted(self) -> bool {
        matches!(self, Self::Halted | Self::HaltedRecovering)
    }

    /// Only a start takes a replica's state away, or ends a halt. Moves and disk space go both ways.
    fn may_become(self, next: ReplicaStatus) -> bool {
        (self.lacks_state() || !next.lacks_state()) && (next.has_halted() || !self.has_halted())
    }
}

/// A status that an awake group has had. It begins as `Recovering`, which any status may follow.
#[derive(Default)]
pub(crate) struct Transitions(AtomicU8);

impl Transitions {
    /// Returns the status that `derive` finds, and asserts that it may follow the earlier one.
    ///
    /// The earlier one is loaded first, so it was derived before `derive` begins. A slow thread may store an outdated
    /// status, which is harmless because the rule is transitive.
    pub(crate) fn observe(&self, derive: impl FnOnce() -> ReplicaStatus) -> ReplicaStatus {
        let earlier = ReplicaStatus::ALL[usize::from(self.0.load(Ordering::Acquire))];
        let status = derive();
        if status != earlier {
            assert!(
                earlier.may_become(status),
                "a replica went from {earlier:?} to {status:?}"
            );
            self.0.store(status as u8, Ordering::Release);
        }
        status
    }
}

#[cfg(test)]
mod tests {
    use super::ReplicaStatus::*;
    use super::*;

    fn is_allowed(life: &[ReplicaStatus]) -> bool {
        let transitions = Transitions::default();
        let observe = |status: &ReplicaStatus| transitions.observe(|| *status) == *status;
        std::panic::catch_unwind(|| life.iter().all(observe)).unwrap_or(false)
    }

    #[test]
    fn a_running_replica_neither_loses_its_state_nor_leaves_a_halt() {
        assert!(is_allowed(&[Recovering, Absent, Serving, Absent, Halted]));
        assert!(is_allowed(&[Serving, OutOfSpace, Serving, Halted]));
        assert!(is_allowed(&[Recovering, HaltedRecovering, Halted]));
        for status in [Absent, OutOfSpace, Serving] {
            assert!(!is_allowed(&[status, Recovering]));
            assert!(!is_allowed(&[Halted, status]));
        }
        assert!(!is_allowed(&[HaltedRecovering, Recovering]));
        assert!(!is_allowed(&[Halted, HaltedRecovering]));
    }

    #[test]
    fn an_observer_that_is_overtaken_asserts_nothing_false() {
        let transitions = Transitions::default();
        transitions.observe(|| {
            transitions.observe(|| Halted);
            Recovering
        });
        assert_eq!(transitions.observe(|| Halted), Halted);
    }
}
