//! Finds and repairs damaged data (docs/adr/0050).
//!
//! ```text
//! pass:    verify the files ─▶ compare each replica's hash with the next replica's
//! pause:   a file is damaged ─▶ other replicas are complete and intact ─▶ take a turn ─▶ restart, which removes it
//! patch:   no other replica is intact ─▶ copy the unreadable keys from those that are damaged elsewhere ─▶ pause
//! refill:  fetch the replicas that the restart has set aside
//! ```
//!
//! Each node does this by itself. Nodes exchange only requests and reports.
//!
//! Invariant: a node counts a scrub as pending until it has completed a pass that began after it learned of the last
//! request.

mod copies;
pub(crate) mod digests;
pub(crate) mod exchange;
mod pace;
pub(crate) mod pass;
pub(crate) mod patch;
pub(crate) mod pause;
mod problems;
pub(crate) mod refill;
mod succession;
pub(crate) mod wire;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::OnceLock;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering;
use std::time::Duration;

use accord_runtime::lock::lock;
use accord_storage::GroupId;
use accord_transport::NodeId;
use accord_transport::codec;
use tokio::sync::Semaphore;
use tokio::sync::watch;

use crate::api::ReadError;
use crate::api::storage_error;
use crate::context::Context;
use crate::controllers::hibernation::Hibernation;
use crate::controllers::safety::Safety;
use crate::groups::Groups;
use crate::health::recovery::Recovery;
use wire::HALTED_MAX;
use wire::LISTED_MAX;
use wire::Phase;
use wire::Progress;
use wire::Report;

pub use wire::ScrubStatus;

/// The feature level from which replicas are compared and repaired. An older program would let a replica that is set
/// aside vote.
pub(crate) const LEVEL: u32 = 11;
const PROGRESS_FACT: &str = "scrub";
/// The number of peers for which this node hashes replicas at the same time.
const DIGESTS_MAX: usize = 2;
/// The time for which a peer that went down amid a scrub or a repair still counts. It may be restarting without a turn.
const SUDDEN_RESTART_MAX: Duration = Duration::from_secs(15);

pub(crate) struct Scrub {
    ctx: Arc<Context>,
    groups: Arc<Groups>,
    recovery: Arc<Recovery>,
    hibernation: Arc<Hibernation>,
    safety: Arc<Safety>,
    /// Distinguishes this process from earlier ones on this node, whose reports are void.
    process: u64,
    state: Mutex<State>,
    /// Changes when a new request is known.
    requested: watch::Sender<()>,
    /// Becomes true when this node must restart for a repair.
    restart: watch::Sender<bool>,
    digests: Semaphore,
    /// Tells whether the process could start again.
    pub(crate) may_restart: OnceLock<Box<dyn Fn() -> bool + Send + Sync>>,
    verified_bytes: AtomicU64,
}

#[derive(Default)]
struct State {
    progress: Progress,
    phase: Phase,
    /// The damaged groups for which no other replica is intact: those that are still in use, and those set aside.
    kept: Vec<GroupId>,
    /// The damaged groups that patches have made readable again.
    patched: Vec<GroupId>,
    stranded: Vec<GroupId>,
    reports_made: u64,
    /// The last report of each peer.
    reports: BTreeMap<NodeId, Report>,
}

impl Scrub {
    pub(crate) fn new(
        groups: &Arc<Groups>,
        recovery: &Arc<Recovery>,
        hibernation: &Arc<Hibernation>,
        safety: &Arc<Safety>,
    ) -> Arc<Scrub> {
        // Without its progress, a node only begins a new pass.
        let stored = groups.ctx.store.fact(PROGRESS_FACT).ok().flatten();
        let progress = stored.and_then(|bytes| Progress::decode(&bytes));
        Arc::new(Scrub {
            ctx: Arc::clone(&groups.ctx),
            groups: Arc::clone(groups),
            recovery: Arc::clone(recovery),
            hibernation: Arc::clone(hibernation),
            safety: Arc::clone(safety),
            process: accord_runtime::random(),
            state: Mutex::new(State {
                progress: progress.unwrap_or_default(),
                ..State::default()
            }),
            requested: watch::Sender::new(()),
            restart: watch::Sender::new(false),
            may_restart: OnceLock::new(),
            digests: Semaphore::new(DIGESTS_MAX),
            verified_bytes: AtomicU64::new(0),
        })
    }

    /// Requests a pass on all nodes. Returns once the request is durable here, and the reachable peers know it.
    ///
    /// # Errors
    /// Fails if the store cannot be written.
    pub(crate) async fn request(&self) -> Result<(), ReadError> {
        let now_ms = self.ctx.clocks.now_ms();
        self.update(|progress| progress.requested = now_ms.max(progress.requested + 1));
        self.requested.send_replace(());
        let store = self.ctx.store.clone();
        // The fsync of this write covers the queued progress.
        blocking(move || store.sync().map_err(storage_error)).await?;
        self.send_reports(&self.ctx.peers()).await;
        Ok(())
    }

    /// Returns a node's status, or `None` if it is down for another reason than a repair.
    pub(crate) fn status(&self, node: NodeId) -> Option<ScrubStatus> {
        let requested = lock(&self.state).progress.requested;
        Some(self.report_of(node)?.status(requested))
    }

    /// Returns the size of the files that this process has verified.
    pub(crate) fn verified_bytes(&self) -> u64 {
        self.verified_bytes.load(Ordering::Relaxed)
    }

    /// Waits until this node must restart for a repair.
    pub(crate) async fn wait_for_restart(&self) {
        // The sender lives as long as `self`.
        let _ = self.restart.subscribe().wait_for(|is_due| *is_due).await;
    }

    fn report_of(&self, node: NodeId) -> Option<Report> {
        if node == self.ctx.node() {
            return Some(self.report());
        }
        let report = lock(&self.state).reports.get(&node).cloned();
        let report = report.unwrap_or_default();
        let now_ms = accord_runtime::clock::now_ms();
        let away_ms = self.ctx.peer(node).and_then(|it| it.away_since_ms());
        let away = away_ms.map(|ms| Duration::from_millis(now_ms.saturating_sub(ms)));
        let counts_for = match report.phase {
            Phase::Pausing => pause::PEER_REPAIR_MAX,
            _ if report.is_busy() => SUDDEN_RESTART_MAX,
            _ => Duration::ZERO,
        };
        (self.ctx.is_up(node) || away.is_some_and(|away| away < counts_for)).then_some(report)
    }

    fn report(&self) -> Report {
        let mut state = lock(&self.state);
        // This read follows the lock, so that the end of a pass is never reported without its findings.
        let damage = self.ctx.store.damage();
        state.reports_made += 1;
        let without_copy = state.kept.iter().chain(&state.stranded);
        Report {
            version: (self.process, state.reports_made),
            requested: state.progress.requested,
            completed: state.progress.completed,
            last_ms: state.progress.last_ms,
            phase: state.phase,
            files_damaged: damage.files.len() as u64,
            groups_damaged: damage.groups as u64,
            groups_set_aside: damage.set_aside as u64,
            files_repaired: damage.repaired.files,
            groups_repaired: damage.repaired.groups,
            without_copy: without_copy.take(LISTED_MAX).map(|id| id.0).collect(),
            diverged: state.progress.diverged.clone(),
            halted: Vec::from_iter(damage.halted.iter().take(HALTED_MAX).map(|id| id.0)),
        }
    }

    fn is_requested(&self) -> bool {
        let progress = &lock(&self.state).progress;
        progress.completed < progress.requested
    }

    /// Changes and saves the progress. A crash may lose the last changes, which repeats some work.
    fn update(&self, change: impl FnOnce(&mut Progress)) {
        let progress = &mut lock(&self.state).progress;
        change(progress);
        let store = &self.ctx.store;
        store.set_fact_unsynced(PROGRESS_FACT, codec::encode(progress));
    }

    fn has_level(&self) -> bool {
        self.groups.witness.has_level(LEVEL)
    }
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, ReadError> + Send + 'static,
) -> Result<T, ReadError> {
    let result = accord_runtime::blocking(work).await;
    result.unwrap_or(Err(ReadError::Stopping))
}
