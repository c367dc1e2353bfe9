//! The state machine that decides whether the fast path or full Raft runs a replica. It is pure: `engine.rs` owns the
//! state and does the work.
//!
//! ```text
//! Opening ──▶ FastPath ◀──▶ Campaigning
//!    │           │              │
//!    └───────────┴──────────────┴──▶ Starting ──▶ FullRaft
//!                                      ▲  │
//!                                      │  ▼
//!                                     Failed
//!
//! Starting ──▶ StopPending ──▶ Stopping ──▶ Stopped      (the other states go straight to Stopping)
//! ```
//!
//! Invariants:
//! - No transition leads from `Starting` or a later state back to the fast path. Only reopening the replica does.
//! - At most one task starts full Raft at a time: the one spawned on entering `Starting`.
//! - `Stopping` is entered only while no such task runs, so a stop cannot miss an instance of full Raft.

/// The value that the engine publishes. `R` is the handle of full Raft.
pub(crate) struct Status<R> {
    pub(crate) state: State,
    /// Set by [`Trigger::Started`]. It stays set after a stop, so that its last report can be read.
    pub(crate) full_raft: Option<R>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum State {
    /// The replica is reading its store, and is not visible to other tasks yet.
    Opening,
    FastPath,
    /// On the fast path, as a candidate to replace a dead leader.
    Campaigning,
    /// A task ends the fast path, waits for its writes, and starts full Raft. Proposals are rejected meanwhile.
    Starting,
    FullRaft,
    /// The fast path has ended and full Raft failed to start. The next fall back retries.
    Failed,
    /// A stop was requested in `Starting`, and waits for that task.
    StopPending,
    Stopping,
    Stopped,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Trigger {
    /// The replica has opened on the fast path.
    Opened,
    Campaign,
    /// The core did not start the campaign.
    CampaignDeclined,
    Elected,
    /// The replica needs full Raft, for the given reason.
    FallBack(&'static str),
    Started,
    StartFailed,
    Stop,
    Stopped,
}

impl State {
    /// Returns the next state, or `None` if `trigger` has no effect in this state.
    pub(crate) fn next(self, trigger: Trigger) -> Option<State> {
        use State::*;
        Some(match (self, trigger) {
            (Opening, Trigger::Opened) => FastPath,
            (FastPath, Trigger::Campaign) => Campaigning,
            (Campaigning, Trigger::CampaignDeclined | Trigger::Elected) => FastPath,
            (Opening | FastPath | Campaigning | Failed, Trigger::FallBack(_)) => Starting,
            (Starting, Trigger::Started) => FullRaft,
            (Starting, Trigger::StartFailed) => Failed,
            (Starting, Trigger::Stop) => StopPending,
            (StopPending, Trigger::Started | Trigger::StartFailed) => Stopping,
            (Opening | FastPath | Campaigning | FullRaft | Failed, Trigger::Stop) => Stopping,
            (Stopping, Trigger::Stopped) => Stopped,
            _ => return None,
        })
    }

    /// Whether a task is starting full Raft.
    pub(crate) fn is_starting(self) -> bool {
        matches!(self, State::Starting | State::StopPending)
    }
}

impl Trigger {
    /// Returns the reason that is logged with the transition.
    pub(crate) fn reason(self) -> &'static str {
        match self {
            Trigger::Opened => "the stored term is settled",
            Trigger::Campaign => "the leader is down",
            Trigger::CampaignDeclined => "a fast-path election is not possible",
            Trigger::Elected => "won the election",
            Trigger::FallBack(reason) => reason,
            Trigger::Started => "openraft has started",
            Trigger::StartFailed => "openraft failed to start",
            Trigger::Stop => "the replica is closing",
            Trigger::Stopped => "all writes are complete",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::State::*;
    use super::*;

    const FALL_BACK: Trigger = Trigger::FallBack("test");
    const STATES: [State; 9] = [
        Opening,
        FastPath,
        Campaigning,
        Starting,
        FullRaft,
        Failed,
        StopPending,
        Stopping,
        Stopped,
    ];
    const TRIGGERS: [Trigger; 9] = [
        Trigger::Opened,
        Trigger::Campaign,
        Trigger::CampaignDeclined,
        Trigger::Elected,
        FALL_BACK,
        Trigger::Started,
        Trigger::StartFailed,
        Trigger::Stop,
        Trigger::Stopped,
    ];

    fn transitions() -> impl Iterator<Item = (State, Trigger, State)> {
        let pairs = STATES
            .into_iter()
            .flat_map(|state| TRIGGERS.map(|trigger| (state, trigger)));
        pairs.filter_map(|(state, trigger)| Some((state, trigger, state.next(trigger)?)))
    }

    #[test]
    fn exactly_these_transitions_exist() {
        let expected = [
            (Opening, Trigger::Opened, FastPath),
            (Opening, FALL_BACK, Starting),
            (Opening, Trigger::Stop, Stopping),
            (FastPath, Trigger::Campaign, Campaigning),
            (FastPath, FALL_BACK, Starting),
            (FastPath, Trigger::Stop, Stopping),
            (Campaigning, Trigger::CampaignDeclined, FastPath),
            (Campaigning, Trigger::Elected, FastPath),
            (Campaigning, FALL_BACK, Starting),
            (Campaigning, Trigger::Stop, Stopping),
            (Starting, Trigger::Started, FullRaft),
            (Starting, Trigger::StartFailed, Failed),
            (Starting, Trigger::Stop, StopPending),
            (FullRaft, Trigger::Stop, Stopping),
            (Failed, FALL_BACK, Starting),
            (Failed, Trigger::Stop, Stopping),
            (StopPending, Trigger::Started, Stopping),
            (StopPending, Trigger::StartFailed, Stopping),
            (Stopping, Trigger::Stopped, Stopped),
        ];
        assert_eq!(transitions().collect::<Vec<_>>(), expected);
    }

    #[test]
    fn a_replica_never_returns_to_the_fast_path() {
        let may_run_fast_path = |state| matches!(state, Opening | FastPath | Campaigning);
        for (from, trigger, to) in transitions() {
            assert!(
                may_run_fast_path(from) || !may_run_fast_path(to),
                "{from:?} {trigger:?}"
            );
        }
    }

    #[test]
    fn a_start_is_never_repeated_or_abandoned() {
        for (from, trigger, to) in transitions().filter(|(from, ..)| from.is_starting()) {
            let has_ended = matches!(trigger, Trigger::Started | Trigger::StartFailed);
            assert_eq!(has_ended, !to.is_starting(), "{from:?} {trigger:?}");
            assert_ne!(to, Starting, "{from:?} {trigger:?}");
        }
    }
}
