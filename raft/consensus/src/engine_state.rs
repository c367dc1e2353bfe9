//! The state machine that decides whether the fast path or full Raft runs a replica. It is pure: `engine.rs` owns the
//! state and does the work.
//!
//! ```text
//!               ┌────────── Returning ◀──────────────┐
//!               ▼               │                    │
//! Opening ──▶ FastPath          ▼                    │
//!    │          │  ▲      FallBackPending            │
//!    │          │  ▼            │                    │
//!    │          │ Campaigning   │                    │
//!    │          │  │            ▼                    │
//!    └──────────┴──┴───────▶ Starting ─────────▶ FullRaft
//!                              ▲  │
//!                              │  ▼
//!                             Failed
//!
//! Starting, Returning, FallBackPending ──▶ StopPending ──▶ Stopping ──▶ Stopped
//! (the other states go straight to Stopping)
//! ```
//!
//! Invariants:
//! - From `Starting` or a later state, only `Returning` leads back to the fast path.
//! - At most one task switches between the two at a time: the one spawned on entering `Starting` or `Returning`.
//! - `Stopping` is entered only while no such task runs, so a stop cannot miss an instance of either.

/// The value that the engine publishes. `R` is the handle of full Raft.
pub(crate) struct Status<R> {
    pub(crate) state: State,
    /// Set by [`Trigger::Started`]. Cleared by [`Trigger::Return`], but not by a stop, so that its last
    /// report can be read.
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
    /// A task stops full Raft, waits for its writes, and opens the fast path.
    Returning,
    /// A fall back was requested in `Returning`, and waits for that task.
    FallBackPending,
    /// A stop was requested during a switch, and waits for its task.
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
    Return,
    /// Full Raft has stopped. The fast path has opened, unless a fall back was requested.
    Returned,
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
            (FullRaft, Trigger::Return) => Returning,
            (Returning, Trigger::Returned) => FastPath,
            (Returning, Trigger::FallBack(_)) => FallBackPending,
            (FallBackPending, Trigger::Returned) => Starting,
            (Starting | Returning | FallBackPending, Trigger::Stop) => StopPending,
            (StopPending, Trigger::Started | Trigger::StartFailed | Trigger::Returned) => Stopping,
            (Opening | FastPath | Campaigning | FullRaft | Failed, Trigger::Stop) => Stopping,
            (Stopping, Trigger::Stopped) => Stopped,
            _ => return None,
        })
    }

    /// Whether a task is starting or stopping full Raft.
    pub(crate) fn is_switching(self) -> bool {
        matches!(
            self,
            State::Starting | State::Returning | State::FallBackPending | State::StopPending
        )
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
            Trigger::Return => "the leader is stable",
            Trigger::Returned => "openraft has stopped",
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
    const STATES: [State; 11] = [
        Opening,
        FastPath,
        Campaigning,
        Starting,
        FullRaft,
        Failed,
        Returning,
        FallBackPending,
        StopPending,
        Stopping,
        Stopped,
    ];
    const TRIGGERS: [Trigger; 11] = [
        Trigger::Opened,
        Trigger::Campaign,
        Trigger::CampaignDeclined,
        Trigger::Elected,
        FALL_BACK,
        Trigger::Started,
        Trigger::StartFailed,
        Trigger::Return,
        Trigger::Returned,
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
            (FullRaft, Trigger::Return, Returning),
            (FullRaft, Trigger::Stop, Stopping),
            (Failed, FALL_BACK, Starting),
            (Failed, Trigger::Stop, Stopping),
            (Returning, FALL_BACK, FallBackPending),
            (Returning, Trigger::Returned, FastPath),
            (Returning, Trigger::Stop, StopPending),
            (FallBackPending, Trigger::Returned, Starting),
            (FallBackPending, Trigger::Stop, StopPending),
            (StopPending, Trigger::Started, Stopping),
            (StopPending, Trigger::StartFailed, Stopping),
            (StopPending, Trigger::Returned, Stopping),
            (Stopping, Trigger::Stopped, Stopped),
        ];
        assert_eq!(transitions().collect::<Vec<_>>(), expected);
    }

    #[test]
    fn the_fast_path_resumes_only_after_full_raft_has_stopped() {
        let may_run_fast_path = |state| matches!(state, Opening | FastPath | Campaigning);
        for (from, trigger, to) in transitions() {
            assert!(
                may_run_fast_path(from) || trigger == Trigger::Returned || !may_run_fast_path(to),
                "{from:?} {trigger:?}"
            );
        }
    }

    #[test]
    fn a_switch_is_never_repeated_or_abandoned() {
        for (from, trigger, to) in transitions().filter(|(from, ..)| from.is_switching()) {
            let has_ended = matches!(
                trigger,
                Trigger::Started | Trigger::StartFailed | Trigger::Returned
            );
            let is_waiting = matches!(to, FallBackPending | StopPending);
            assert_eq!(has_ended, !is_waiting, "{from:?} {trigger:?}");
        }
    }
}
