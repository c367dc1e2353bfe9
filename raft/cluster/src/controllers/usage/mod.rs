//! Measures the usage of servers, and enforces their quotas (docs/adr/0047).
//!
//! ```text
//! local replicas ─▶ meter ─▶ ledger ─▶ this node's shares ─┬─▶ sum ─▶ gate ◀── writes
//!                                      the peers' shares ──┘
//!                                      (exchange)
//! ```
//!
//! Usage is never replicated. Each node measures its own replicas from storage, so no channel wakes. It does so only
//! for the servers that have a quota, or whose usage a client has asked for.

pub(crate) mod exchange;
mod gate;
mod ledger;
pub(crate) mod meter;
mod shares;
pub(crate) mod survey;
pub(crate) mod tallies;

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering;
use std::time::Duration;

use accord_machine::EncodedCommand;
use accord_machine::channel::Command;
use accord_machine::channel::Demand;
use accord_machine::directory::quotas;
use accord_machine::directory::quotas::Quota;
use accord_runtime::lock::lock;
use accord_transport::NodeId;
use tokio::sync::Notify;
use tokio::sync::oneshot;

use crate::api::QuotaExceeded;
use crate::api::ReadError;
use crate::api::storage_error;
use crate::fair::Pool;
use crate::groups::Groups;
use gate::Gate;
use shares::Counts;
use shares::Holding;
use shares::Shares;

pub(crate) type ServerId = [u8; 16];

/// The maximum number of questions of one kind that wait for one server. Further ones get no answer.
const QUESTIONS_MAX: usize = 1_024;
/// The number of checks of refused writes in flight. Each is a linearizable read of a channel's keys or of one message.
const REPEATS_MAX: usize = 32;

/// The state that writers, the meter and the exchange share.
pub(crate) struct Usage {
    groups: Arc<Groups>,
    state: Mutex<State>,
    /// Whether any server has a quota. Without one, a write takes no lock.
    has_quotas: AtomicBool,
    /// Paces the lookups with which a full server tells a repeat or a shrinking edit from a write that adds data.
    pub(crate) repeats: Arc<Pool>,
    meter_wakeup: Notify,
    exchange_wakeup: Notify,
    refused_by_size: AtomicU64,
    refused_by_rate: AtomicU64,
}

#[derive(Default)]
struct State {
    /// The servers that have a quota.
    limited: BTreeMap<ServerId, Limited>,
    /// The latest shares of each node, including this one. A peer's may arrive before the quota does.
    reports: BTreeMap<ServerId, BTreeMap<NodeId, Shares>>,
    for_meter: MeterInput,
    for_exchange: ExchangeInput,
}

struct Limited {
    gate: Gate,
    /// `None` until the meter has listed the server's channels.
    counts: Option<Counts>,
    /// Held from the count of the channels until the creation of a new one has been applied.
    creation: Arc<tokio::sync::Mutex<()>>,
}

#[derive(Default)]
struct MeterInput {
    quotas: BTreeMap<ServerId, Quota>,
    questions: BTreeMap<(ServerId, Question), Vec<oneshot::Sender<Holding>>>,
}

#[derive(Default)]
struct ExchangeInput {
    /// The servers whose shares on this node have changed.
    changed: BTreeSet<ServerId>,
    /// The bytes that this node has admitted under a rate limit.
    written: BTreeMap<ServerId, u64>,
    /// The peers that have asked for all shares.
    uninformed: BTreeSet<NodeId>,
}

/// The bytes of an admitted write that count against a size quota until they are measured.
pub(crate) struct Charge {
    usage: Arc<Usage>,
    server: ServerId,
    bytes: u64,
}

/// The part of a [`Holding`] that must be current.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Question {
    Channels,
    Everything,
}

impl Usage {
    pub(crate) fn new(groups: &Arc<Groups>) -> Arc<Usage> {
        Arc::new(Usage {
            groups: Arc::clone(groups),
            state: Mutex::default(),
            has_quotas: AtomicBool::new(false),
            repeats: Pool::new(REPEATS_MAX),
            meter_wakeup: Notify::new(),
            exchange_wakeup: Notify::new(),
            refused_by_size: AtomicU64::new(0),
            refused_by_rate: AtomicU64::new(0),
        })
    }

    /// Charges a command to its server's quota. Without a quota, this costs at most one lookup in memory.
    ///
    /// # Errors
    /// The limit that refuses the command. The caller counts the refusal.
    pub(crate) fn admit(
        self: &Arc<Self>,
        server: &ServerId,
        command: &EncodedCommand,
    ) -> Result<Option<Box<Charge>>, QuotaExceeded> {
        let bytes = self.charge(server, command, Gate::admit)?;
        Ok((bytes > 0).then(|| {
            Box::new(Charge {
                usage: Arc::clone(self),
                server: *server,
                bytes,
            })
        }))
    }

    /// Like [`Usage::admit`], for a command that is known to add nothing. Only the rate applies.
    ///
    /// # Errors
    /// As for [`Usage::admit`].
    pub(crate) fn admit_to_rate(
        &self,
        server: &ServerId,
        command: &EncodedCommand,
    ) -> Result<(), QuotaExceeded> {
        self.charge(server, command, Gate::admit_to_rate).map(drop)
    }

    /// Returns the number of edits and other replacing writes that [`Usage::admit`] has admitted under the server's
    /// quota, or `None` if it has none.
    pub(crate) fn replacements(&self, server: &ServerId) -> Option<u64> {
        Some(lock(&self.state).limited.get(server)?.gate.replacements())
    }

    pub(crate) fn count_refusal(&self, exceeded: QuotaExceeded) {
        let counter = match exceeded {
            QuotaExceeded::StoredBytes(_) | QuotaExceeded::Channels(_) => &self.refused_by_size,
            QuotaExceeded::WriteRate { .. } => &self.refused_by_rate,
        };
        counter.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the numbers of writes that a size quota and a rate have refused since the node started.
    pub(crate) fn refusals(&self) -> [u64; 2] {
        [&self.refused_by_size, &self.refused_by_rate].map(|it| it.load(Ordering::Relaxed))
    }

    /// Applies a server's quota from the local copy of the directory, and returns it.
    ///
    /// # Errors
    /// If the directory cannot be read.
    pub(crate) fn load_quota(&self, server: ServerId) -> Result<Quota, ReadError> {
        let rows = self.groups.ctx.directory_rows();
        let read = || quotas::of(&rows, server).map_err(storage_error);
        let mut quota = read()?;
        // Check afterwards, because a concurrent call may have applied a newer quota in between.
        while self.apply_quota(server, quota) {
            quota = read()?;
        }
        Ok(quota)
    }

    /// Returns the lock that serializes this node's creations of channels, if the server has a quota.
    pub(crate) fn creation_lock(&self, server: &ServerId) -> Option<Arc<tokio::sync::Mutex<()>>> {
        let state = lock(&self.state);
        Some(Arc::clone(&state.limited.get(server)?.creation))
    }

    /// Returns this node's part of a server's usage, or `None` if the meter does not finish in time. It then
    /// continues, so that a later call succeeds.
    pub(crate) async fn ask(
        &self,
        server: ServerId,
        question: Question,
        timeout: Duration,
    ) -> Option<Holding> {
        let (sender, answer) = oneshot::channel();
        {
            let questions = &mut lock(&self.state).for_meter.questions;
            let waiting = questions.entry((server, question)).or_default();
            if waiting.len() < QUESTIONS_MAX {
                waiting.push(sender);
            }
        }
        self.meter_wakeup.notify_one();
        tokio::time::timeout(timeout, answer).await.ok()?.ok()
    }

    /// Returns the bytes that count against a size quota.
    fn charge(
        &self,
        server: &ServerId,
        command: &EncodedCommand,
        admit: fn(&mut Gate, Demand, Duration) -> Result<(), QuotaExceeded>,
    ) -> Result<u64, QuotaExceeded> {
        if !self.has_quotas.load(Ordering::Acquire)
            || !lock(&self.state).limited.contains_key(server)
        {
            return Ok(0);
        }
        let Some(demand) = command.decode::<Command<'_>>().and_then(|it| it.demand()) else {
            return Ok(0);
        };
        let state = &mut *lock(&self.state);
        let Some(Limited { gate, .. }) = state.limited.get_mut(server) else {
            return Ok(0);
        };
        admit(gate, demand, self.now())?;
        if gate.quota().write_bytes_per_second.is_some() {
            let written = &mut state.for_exchange.written;
            if written.is_empty() {
                self.exchange_wakeup.notify_one();
            }
            *written.entry(*server).or_default() += demand.written_bytes;
        }
        Ok(gate.quota().stored_bytes.map_or(0, |_| demand.added_bytes))
    }

    /// Returns whether the quota differs from the one in force.
    fn apply_quota(&self, server: ServerId, quota: Quota) -> bool {
        let state = &mut *lock(&self.state);
        let known = state.limited.get(&server).map(|it| it.gate.quota());
        if known.unwrap_or_default() == quota {
            return false;
        }
        if quota.stored_bytes.is_none() {
            state.reports.remove(&server);
        }
        if quota == Quota::default() {
            state.limited.remove(&server);
        } else {
            let limited = state.limited.entry(server).or_insert_with(|| Limited {
                gate: Gate::default(),
                counts: None,
                creation: Arc::default(),
            });
            limited.gate.set_quota(quota);
            state.sum(&server);
        }
        self.has_quotas
            .store(!state.limited.is_empty(), Ordering::Release);
        state.for_meter.quotas.insert(server, quota);
        self.meter_wakeup.notify_one();
        true
    }

    /// Records the shares that this node has measured, unless the quota has been removed meanwhile.
    fn publish(&self, server: ServerId, holding: Holding) {
        let state = &mut *lock(&self.state);
        if let Some(limited) = state.limited.get_mut(&server) {
            limited.counts = Some(holding.counts);
            state.sum(&server);
        }
        let node = self.groups.ctx.node();
        if state.limits_size(&server) && state.record(server, node, holding.shares) {
            state.for_exchange.changed.insert(server);
            self.exchange_wakeup.notify_one();
        }
    }

    fn now(&self) -> Duration {
        Duration::from_millis(self.groups.ctx.now_ms())
    }
}

impl Charge {
    /// Takes the bytes back, because the write has stored nothing. The rate keeps them.
    pub(crate) fn refund(&self) {
        if let Some(limited) = lock(&self.usage.state).limited.get_mut(&self.server) {
            limited.gate.refund(self.bytes);
        }
    }
}

impl State {
    fn limits_size(&self, server: &ServerId) -> bool {
        let limited = self.limited.get(server);
        limited.is_some_and(|it| it.gate.quota().stored_bytes.is_some())
    }

    /// Stores a node's shares. Returns whether they have changed.
    fn record(&mut self, server: ServerId, node: NodeId, shares: Shares) -> bool {
        let reports = self.reports.entry(server).or_default();
        let has_changed = reports.get(&node) != Some(&shares);
        if has_changed {
            reports.insert(node, shares);
            self.sum(&server);
        }
        has_changed
    }

    /// Drops the shares of a node that is down, because it would not report deletions.
    fn forget(&mut self, node: NodeId) {
        let mut affected = Vec::new();
        for (server, reports) in &mut self.reports {
            affected.extend(reports.remove(&node).map(|_| *server));
        }
        for server in &affected {
            self.sum(server);
        }
    }

    fn sum(&mut self, server: &ServerId) {
        if let Some(limited) = self.limited.get_mut(server) {
            let reports = self.reports.get(server).into_iter().flatten();
            let size = shares::sum(limited.counts.as_ref(), reports.map(|(_, shares)| shares));
            limited.gate.set_measured(size.bytes);
        }
    }
}
