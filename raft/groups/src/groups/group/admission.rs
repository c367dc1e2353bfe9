//! One lane's access to the [`Gate`] of its leader, and the decision to reject writes under overload.
//!
//! A lane is *overloaded* while it waits at a gate that is making progress: the cluster commits, but less
//! than clients offer. The lane then rejects new posts once its oldest command has waited a quarter of the
//! request timeout, and rejects a queued post that has waited half of it. Every command that is sent is
//! therefore acknowledged in time, and no bandwidth goes to writes whose clients have timed out. A gate
//! without progress indicates a failover or a stall, and commands then wait until their deadline.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering;
use std::time::Duration;

use accord_runtime::lock::lock;
use accord_transport::NodeId;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::gate::Demand;
use super::gate::Gate;
use super::gate::Permit;

/// The interval at which a lane that waits at its gate checks for commands to reject.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// The gates of one node, by leader.
#[derive(Default)]
pub struct Gates {
    by_leader: Mutex<BTreeMap<NodeId, Arc<Gate>>>,
    refused: AtomicU64,
}

impl Gates {
    /// Returns the number of writes rejected under overload since the node started.
    pub fn refused(&self) -> u64 {
        self.refused.load(Ordering::Relaxed)
    }
}

pub(super) struct Admission {
    gates: Arc<Gates>,
    gate: Option<(NodeId, Arc<Gate>)>,
    turn: AdmissionState,
    /// The time at which the lane first had to wait. Reset when the lane becomes empty.
    held_since: Option<Instant>,
}

enum AdmissionState {
    None,
    Queued {
        place: oneshot::Receiver<Permit>,
        check_at: Instant,
    },
    Granted(Permit),
}

impl Admission {
    pub(super) fn new(gates: &Arc<Gates>) -> Admission {
        Admission {
            gates: Arc::clone(gates),
            gate: None,
            turn: AdmissionState::None,
            held_since: None,
        }
    }

    /// Switches to the gate of `leader`, and leaves the queue of the previous gate.
    pub(super) fn set_leader(&mut self, leader: NodeId) {
        if self.gate.as_ref().is_none_or(|(node, _)| *node != leader) {
            self.leave();
            let mut gates = lock(&self.gates.by_leader);
            let gate = gates
                .entry(leader)
                .or_insert_with(|| Gate::new(Instant::now()));
            self.gate = Some((leader, Arc::clone(gate)));
        }
    }

    /// Leaves the gate's queue, because the lane has no commands or no leader to send them to.
    pub(super) fn leave(&mut self) {
        (self.turn, self.held_since) = (AdmissionState::None, None);
    }

    /// Returns a permit for the next part. On `None` the lane is queued until [`Admission::granted`]
    /// resolves.
    pub(super) fn admit(
        &mut self,
        demand: impl FnOnce() -> Demand,
        now: Instant,
    ) -> Option<Permit> {
        let (_, gate) = self.gate.as_ref()?;
        match std::mem::replace(&mut self.turn, AdmissionState::None) {
            AdmissionState::Granted(permit) => return Some(permit),
            in_line @ AdmissionState::Queued { .. } => self.turn = in_line,
            AdmissionState::None => match gate.enter(demand(), now) {
                Ok(permit) => return Some(permit),
                Err(place) => {
                    let check_at = now + CHECK_INTERVAL;
                    self.turn = AdmissionState::Queued { place, check_at };
                    self.held_since.get_or_insert(now);
                }
            },
        }
        None
    }

    /// Resolves when the gate grants the lane a permit. Cancel safe.
    pub(super) async fn granted(&mut self) {
        let AdmissionState::Queued { place, .. } = &mut self.turn else {
            return std::future::pending().await;
        };
        self.turn = place
            .await
            .map_or(AdmissionState::None, AdmissionState::Granted);
    }

    /// Returns the time of the next [`Admission::check`].
    pub(super) fn check_at(&self) -> Option<Instant> {
        match self.turn {
            AdmissionState::Queued { check_at, .. } => Some(check_at),
            AdmissionState::None | AdmissionState::Granted(_) => None,
        }
    }

    /// Advances the gate's queue, which otherwise advances only when a permit is released.
    pub(super) fn check(&mut self, now: Instant) {
        if let (AdmissionState::Queued { check_at, .. }, Some((_, gate))) =
            (&mut self.turn, &self.gate)
        {
            *check_at = now + CHECK_INTERVAL;
            gate.serve(now);
        }
    }

    /// Returns how long the lane has been overloaded.
    pub(super) fn overloaded_for(&self, now: Instant) -> Duration {
        let since = || {
            Some(
                self.held_since?
                    .max(self.gate.as_ref()?.1.progressing_since(now)?),
            )
        };
        since().map_or(Duration::ZERO, |since| now.saturating_duration_since(since))
    }

    /// Returns how long a post may wait at the gate. It must leave three times the recent latency of `timeout`, so that a
    /// post is rejected here instead of timing out in flight with an unknown outcome.
    pub(super) fn wait_max(&self, timeout: Duration) -> Duration {
        let latency = self
            .gate
            .as_ref()
            .map_or(Duration::ZERO, |(_, gate)| gate.latency());
        timeout.saturating_sub(latency * 3).max(timeout / 8)
    }

    pub(super) fn count_refused(&self, commands: usize) {
        let refused = &self.gates.refused;
        refused.fetch_add(commands as u64, Ordering::Relaxed);
    }
}
