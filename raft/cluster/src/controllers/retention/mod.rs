//! Trims the messages that a channel's retention policy no longer keeps (docs/adr/0039).
//!
//! ```text
//! open groups that changed ─┐
//!                           ├─▶ inspect ─▶ schedule ─ due ─▶ trim: open the group, confirm the policy,
//! channels under a policy ──┘                                      propose `Trim`
//! ```
//!
//! Policies are stored only in the directory, so no channel has a copy that could be outdated. Each node
//! inspects its own replicas on disk, and wakes a channel only if messages have expired. All state here is a
//! cache, which the scan at startup rebuilds.

mod awake;
mod inspect;
mod policy;
pub(crate) mod preview;
mod scan;
mod schedule;
mod trim;

use std::sync::Arc;
use std::time::Duration;

use accord_machine::directory::settings;
use accord_storage::GroupId;
use accord_transport::PING_EVERY;
use futures_util::FutureExt;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use tokio::time::Instant;

use crate::api::ReadError;
use crate::api::storage_error;
use crate::context::Context;
use crate::controllers::runner::Controller;
use crate::controllers::runner::Next;
use crate::groups::Groups;
use crate::groups::group::Replica;
use awake::Awake;
use inspect::Finding;
use scan::Scan;
use schedule::Outcome;
use schedule::Schedule;

/// The interval between checks of the open groups. A channel with a count limit exceeds it by about the
/// messages of one interval.
const TICK: Duration = PING_EVERY.saturating_mul(3);
/// The interval between scans of all channels that have a policy. Together with the longest grace period, it
/// stays below the promised hour.
const SCAN_INTERVAL: Duration = Duration::from_secs(20 * 60);
/// The maximum number of concurrent trims. It is low because waking channels competes with client requests.
const CONCURRENCY_MAX: usize = 16;

/// Returns whether this node's time may decide that messages have expired. A single node has no other clock.
fn is_time_known(ctx: &Context) -> bool {
    ctx.clocks.is_agreed() || ctx.nodes().len() == 1
}

pub(crate) struct Enforcer {
    groups: Arc<Groups>,
    directory: Arc<Replica>,
    /// The retention revision up to which the changed objects are queued in `scan`.
    revision: u64,
    has_policies: bool,
    /// The time of the next scan of all policies.
    scan_at: Instant,
    awake: Awake,
    scan: Scan,
    schedule: Schedule,
    trims: FuturesUnordered<BoxFuture<'static, (GroupId, Outcome)>>,
    tick_at: Instant,
}

impl Controller for Enforcer {
    const NAME: &'static str = "retention";

    async fn step(&mut self) -> Result<Next, ReadError> {
        let ctx = Arc::clone(&self.groups.ctx);
        let is_tick = Instant::now() >= self.tick_at;
        if is_tick {
            self.tick_at = ctx.next_beat(TICK);
        }
        let may_scan = self.inspect_next(is_tick).await;
        while !ctx.is_draining()
            && self.trims.len() < CONCURRENCY_MAX
            && let Some((id, is_late)) = self.schedule.take(ctx.clocks.now_ms())
        {
            let trim = accord_runtime::spawn(trim::run(Arc::clone(&self.groups), id, is_late));
            self.trims.push(
                trim.map(move |it| (id, it.unwrap_or(Outcome::Failed)))
                    .boxed(),
            );
        }
        Ok(if may_scan? {
            Next::Now
        } else {
            Next::At(self.tick_at)
        })
    }

    async fn event(&mut self) {
        let Some((id, outcome)) = self.trims.next().await else {
            return std::future::pending().await;
        };
        self.schedule
            .finish(id, outcome, self.groups.ctx.clocks.now_ms());
    }
}

impl Enforcer {
    pub(crate) async fn start(groups: Arc<Groups>) -> Self {
        groups.wait_until_resumed().await;
        // A wrong clock would also delay the scheduled trims by its error.
        while !is_time_known(&groups.ctx) {
            tokio::time::sleep_until(groups.ctx.next_beat(TICK)).await;
        }
        Enforcer {
            directory: groups.opened_directory().await,
            groups,
            revision: 0,
            has_policies: false,
            scan_at: Instant::now(),
            awake: Awake::default(),
            scan: Scan::default(),
            schedule: Schedule::default(),
            trims: FuturesUnordered::new(),
            tick_at: Instant::now(),
        }
    }

    /// Inspects the next channels. Returns whether the scan can continue at once.
    async fn inspect_next(&mut self, is_tick: bool) -> Result<bool, ReadError> {
        if is_tick {
            let opened = self.groups.take_recently_opened();
            self.follow_policies()?;
            if self.has_policies {
                let changed = self.awake.changed(&self.groups, opened);
                self.inspect(changed).await?;
            }
        }
        // A backlog slows the scan to one page per tick, so that it does not delay the open channels.
        let now_ms = self.groups.ctx.clocks.now_ms();
        let has_turn = is_tick || !self.schedule.is_behind(now_ms);
        if self.scan.is_empty() || self.schedule.is_full() || !has_turn {
            return Ok(false);
        }
        let page = self
            .scan
            .next_page(&self.directory.rows, self.groups.ctx.node());
        self.inspect(page.map_err(storage_error)?).await?;
        Ok(true)
    }

    /// Queues the objects whose policy has changed, and all policies when a scan is due.
    fn follow_policies(&mut self) -> Result<(), ReadError> {
        let rows = &self.directory.rows;
        let revision = settings::retention_revision(rows).map_err(storage_error)?;
        let is_scan_due = Instant::now() >= self.scan_at;
        if revision == self.revision && !is_scan_due {
            return Ok(());
        }
        let first = settings::policies(rows, None, 1).map_err(storage_error)?;
        self.has_policies = !first.is_empty();
        if is_scan_due {
            self.scan_at = Instant::now() + SCAN_INTERVAL;
            self.scan.add_all();
        }
        let changes = self.scan.add_changes(rows, self.revision, revision);
        changes.map_err(storage_error)?;
        self.revision = revision;
        self.awake.reset(&self.groups);
        Ok(())
    }

    async fn inspect(&mut self, ids: Vec<GroupId>) -> Result<(), ReadError> {
        if ids.is_empty() {
            return Ok(());
        }
        let findings = inspect::all(&self.groups, ids).await?;
        let now_ms = self.groups.ctx.clocks.now_ms();
        for (id, finding) in findings {
            match finding {
                Finding::NoPolicy => self.awake.ignore(id),
                Finding::WithinLimits => {}
                Finding::Due(due_ms) => self.schedule.request(id, due_ms, now_ms),
            }
        }
        Ok(())
    }
}
