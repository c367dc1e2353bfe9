//! Begins, drives and finishes moves while this node leads the directory. Its memory holds only hints and timers.
//!
//! Other nodes fetch the coordinator's report, so that each can explain a stuck move.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use accord_machine::directory;
use accord_machine::directory::Reconcile;
use accord_machine::directory::moves;
use accord_machine::directory::moves::Placement;
use accord_machine::directory::planner::Decision;
use accord_machine::directory::planner::Planner;
use accord_machine::directory::roster;
use accord_machine::directory::roster::Roster;
use accord_transport::NodeId;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::Moves;
use super::driver::ADVANCE_MAX;
use super::driver::Driver;
use super::scan;
use super::scan::Scan;
use super::scan::Target;
use super::unfit;
use super::wire::Advance;
use super::wire::AdvanceMove;
use super::wire::Progress;
use super::wire::ReadMoves;
use super::wire::Report;
use super::wire::Step;
use crate::api::ReadError;
use crate::api::storage_error;
use crate::context::Context;
use crate::controllers::runner::Controller;
use crate::controllers::runner::Next;
use crate::controllers::runner::changed;
use crate::groups::Groups;
use crate::groups::group::Replica;
use crate::rpc::CLIENT_DEADLINE;
use crate::rpc::Request;

/// The maximum number of running moves, with and without a limit on their rate. Each runs openraft on all its nodes.
const THROTTLED_MAX: usize = 16;
const UNTHROTTLED_MAX: usize = 64;
/// No move begins while this many are stuck, because their retries wake channels.
const STUCK_MAX: usize = 256;
/// The number of consecutive failures after which a move counts as stuck.
const FAILURES_BEFORE_STUCK: u32 = 4;
/// The number of consecutive failures, about ten seconds in all, after which a move gives up a new node that is down.
/// A copy therefore survives a restart of that node.
const FAILURES_BEFORE_NEW_TARGET: u32 = 9;
/// The bounds of the exponential backoff after a failed attempt.
const BACKOFF_MIN: Duration = Duration::from_millis(25);
const BACKOFF_MAX: Duration = Duration::from_secs(5);
/// The interval between rounds while moves run. The moves of one round share two directory commands.
const ROUND_INTERVAL: Duration = Duration::from_millis(20);
/// The interval between rounds while all moves are stuck, and between fetches of the report.
const IDLE_INTERVAL: Duration = Duration::from_millis(500);

pub(crate) struct CoordinateMoves {
    moves: Arc<Moves>,
    directory: Arc<Replica>,
    rosters: watch::Receiver<Arc<Roster>>,
    /// Exists while this node leads the directory and the roster has a plan.
    coordinator: Option<Coordinator>,
}

impl CoordinateMoves {
    pub(crate) async fn start(moves: Arc<Moves>) -> Self {
        CoordinateMoves {
            directory: moves.groups.opened_directory().await,
            rosters: moves.groups.ctx.roster.changes(),
            moves,
            coordinator: None,
        }
    }
}

impl Controller for CoordinateMoves {
    const NAME: &'static str = "moves";

    async fn step(&mut self) -> Result<Next, ReadError> {
        let Moves {
            groups,
            driver,
            board,
        } = &*self.moves;
        let leader = self.directory.consensus.leadership().confirmed();
        if self.rosters.borrow_and_update().plan.is_none() {
            self.coordinator = None;
            board.set(Report::default());
            return Ok(Next::Event);
        }
        if leader != Some(groups.ctx.node()) {
            self.coordinator = None;
            if let Some(report) = fetch_report(&groups.ctx, leader).await {
                board.set(report);
            }
            return Ok(Next::after(IDLE_INTERVAL));
        }
        let coordinator = self
            .coordinator
            .get_or_insert_with(|| Coordinator::new(groups, driver));
        let interval = coordinator.round(&self.directory).await;
        board.set(coordinator.report());
        Ok(Next::after(interval?))
    }

    async fn event(&mut self) {
        changed(&mut self.rosters).await;
    }
}

async fn fetch_report(ctx: &Context, leader: Option<NodeId>) -> Option<Report> {
    ReadMoves::call(&ctx.peer(leader?)?, &(), IDLE_INTERVAL)
        .await
        .ok()
}

struct Coordinator {
    groups: Arc<Groups>,
    driver: Arc<Driver>,
    scan: Option<Scan>,
    moves: BTreeMap<u64, Tracked>,
    attempts: JoinSet<(Advance, Step)>,
    /// The time up to which the rate limit is spent.
    spent_until: Instant,
}

/// The coordinator's state of one move.
struct Tracked {
    epoch: u64,
    phase: Phase,
    /// The node that the last response named as the leader.
    hint: Option<NodeId>,
    /// The number of consecutive failures. It also selects the holder to try without a hint.
    failures: u32,
    progress: Progress,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Due(Instant),
    Running,
    Done,
}

impl Coordinator {
    fn new(groups: &Arc<Groups>, driver: &Arc<Driver>) -> Coordinator {
        Coordinator {
            groups: Arc::clone(groups),
            driver: Arc::clone(driver),
            scan: None,
            moves: BTreeMap::new(),
            attempts: JoinSet::new(),
            spent_until: Instant::now(),
        }
    }

    /// Returns the pause before the next round.
    async fn round(&mut self, directory: &Replica) -> Result<Duration, ReadError> {
        let (ctx, rows) = (Arc::clone(&self.groups.ctx), &directory.rows);
        while let Some(joined) = self.attempts.try_join_next() {
            joined
                .into_iter()
                .for_each(|(request, step)| self.record(request, step));
        }
        let roster = roster::of(rows).map_err(storage_error)?.unwrap_or_default();
        let Some(plan) = roster.plan else {
            return Ok(IDLE_INTERVAL);
        };
        let moving = moves::in_progress(rows).map_err(storage_error)?;
        let nodes = directory::nodes(rows).map_err(storage_error)?;
        let dead = directory::replaced(rows)
            .map_err(storage_error)?
            .into_keys();
        let planner = Planner::new(&roster, nodes, &moving, unfit(&ctx, &roster)).replacing(dead);
        let down: BTreeSet<NodeId> = roster
            .nodes
            .keys()
            .copied()
            .filter(|node| !ctx.is_up(*node))
            .collect();
        let mut targets = self.drive(&moving, &planner, &down);

        let stuck = self
            .moves
            .values()
            .filter(|it| it.progress.stuck.is_some())
            .count();
        let done = self.moves.iter().filter(|(_, it)| it.phase == Phase::Done);
        let done: Vec<(u64, u64)> = done.map(|(group, it)| (*group, it.epoch)).collect();
        let running = self.moves.len().saturating_sub(stuck + done.len());
        let now = Instant::now();
        let scan = self.scan.take().filter(|scan| scan.plan == plan);
        let mut scan = scan.unwrap_or_else(|| Scan::new(plan, now));
        let is_scanning = scan.resume(running + done.len() > 0, now);
        let wanted = match is_scanning && stuck < STUCK_MAX {
            true => self.allowance(running, now),
            false => 0,
        };
        let mut found = Vec::new();
        if wanted > 0 {
            let (rows, mut planner) = (rows.clone(), planner);
            let step = move || {
                scan.step(&rows, &mut planner, &down, wanted)
                    .map(|found| (scan, found))
            };
            let stepped = accord_runtime::blocking(step)
                .await
                .map_err(|_| ReadError::Stopping)?;
            (scan, found) = stepped.map_err(storage_error)?;
        }
        self.spend(found.len(), now);
        let is_searching = found.len() < wanted;
        targets.append(&mut found);

        let mut steps = Vec::new();
        steps.extend((!done.is_empty()).then_some(Reconcile::FinishMoves(done)));
        steps.extend((!targets.is_empty()).then_some(Reconcile::BeginMoves(targets)));
        steps.extend((wanted > 0 && scan.is_done()).then_some(Reconcile::EndPlan(plan.id)));
        self.scan = Some(scan);
        self.groups.reconcile(&steps).await;
        Ok(match () {
            () if is_searching => Duration::from_millis(1),
            () if running > 0 || !steps.is_empty() || (is_scanning && stuck < STUCK_MAX) => {
                ROUND_INTERVAL
            }
            () => IDLE_INTERVAL,
        })
    }

    /// Starts the attempts that are due. Returns new targets for the moves whose target is no longer valid.
    fn drive(
        &mut self,
        moving: &[(u64, Placement)],
        planner: &Planner,
        down: &BTreeSet<NodeId>,
    ) -> Vec<Target> {
        let (mut before, mut targets, now) =
            (std::mem::take(&mut self.moves), Vec::new(), Instant::now());
        for (group, placement) in moving {
            let known = before
                .remove(group)
                .filter(|it| it.epoch == placement.epoch);
            let mut tracked = known.unwrap_or_else(|| Tracked {
                epoch: placement.epoch,
                phase: Phase::Due(now),
                hint: None,
                failures: 0,
                progress: Progress::default(),
            });
            if matches!(tracked.phase, Phase::Due(at) if at <= now)
                && self.attempts.len() < 2 * UNTHROTTLED_MAX
            {
                // The group may have switched to its target already, so either majority is worth an attempt.
                let lost = scan::without_majority(placement.target(), down)
                    .and(scan::without_majority(&placement.voters, down));
                let given_up = match tracked.failures >= FAILURES_BEFORE_NEW_TARGET {
                    true => down,
                    false => &BTreeSet::new(),
                };
                match (planner.reconsider(placement, given_up), lost) {
                    (Decision::Move(target), _) => targets.push((*group, placement.epoch, target)),
                    (Decision::Wait(nodes), _) => {
                        tracked.progress.stuck = Some(scan::waits_for(&nodes))
                    }
                    (Decision::Stay, Some(reason)) => tracked.progress.stuck = Some(reason),
                    (Decision::Stay, None) => self.attempt(*group, placement, &mut tracked, down),
                }
            }
            self.moves.insert(*group, tracked);
        }
        targets
    }

    fn attempt(
        &mut self,
        group: u64,
        placement: &Placement,
        tracked: &mut Tracked,
        down: &BTreeSet<NodeId>,
    ) {
        let up: Vec<NodeId> = placement
            .holders()
            .filter(|node| !down.contains(node))
            .collect();
        let hint = tracked.hint.take().filter(|node| up.contains(node));
        let Some(node) =
            hint.or_else(|| up.get(tracked.failures as usize % up.len().max(1)).copied())
        else {
            return;
        };
        let epoch = placement.epoch;
        let (request, peer, driver) = (
            Advance { group, epoch },
            self.groups.ctx.peer(node),
            Arc::clone(&self.driver),
        );
        (tracked.phase, tracked.hint) = (Phase::Running, Some(node));
        self.attempts.spawn(accord_runtime::boxed(async move {
            let Some(peer) = peer else {
                return (request, driver.advance(request).await);
            };
            let step = AdvanceMove::call(&peer, &request, ADVANCE_MAX + CLIENT_DEADLINE).await;
            (request, step.unwrap_or(Step::NotLeader(None)))
        }));
    }

    fn record(&mut self, request: Advance, step: Step) {
        let tracked = self.moves.get_mut(&request.group);
        let Some(tracked) = tracked.filter(|it| it.epoch == request.epoch) else {
            return;
        };
        let reason = match step {
            Step::Done | Step::Copying { .. } => {
                (tracked.phase, tracked.progress.bytes_left) = match step {
                    Step::Copying { bytes_left } => (Phase::Due(Instant::now()), Some(bytes_left)),
                    _ => (Phase::Done, Some(0)),
                };
                (tracked.failures, tracked.progress.stuck) = (0, None);
                return;
            }
            Step::NotLeader(leader) => {
                tracked.hint = leader;
                "the channel has no leader".to_owned()
            }
            Step::Failed(reason) => {
                // Ask the other holders now and then. This one may be a deposed leader.
                tracked.hint.take_if(|_| tracked.failures % 2 == 1);
                reason
            }
        };
        tracing::debug!(group = request.group, reason, "a move did not advance");
        let backoff = BACKOFF_MIN.saturating_mul(1 << tracked.failures.min(16));
        tracked.phase = Phase::Due(Instant::now() + backoff.min(BACKOFF_MAX));
        tracked.failures = tracked.failures.saturating_add(1);
        if tracked.failures >= FAILURES_BEFORE_STUCK {
            tracked.progress.stuck = Some(reason);
        }
    }

    /// Returns the number of moves that may begin now.
    fn allowance(&self, running: usize, now: Instant) -> usize {
        let ctx = &self.groups.ctx;
        let Some(rate) = ctx.options.moves.per_second else {
            return UNTHROTTLED_MAX.saturating_sub(running);
        };
        let running_max = if is_strained(ctx) { 1 } else { THROTTLED_MAX };
        let saved = now
            .saturating_duration_since(self.spent_until)
            .min(2 * ROUND_INTERVAL);
        let saved = usize::try_from((saved * rate).as_secs()).unwrap_or(usize::MAX);
        let allowed = saved.max(usize::from(self.spent_until <= now));
        allowed.min(running_max.saturating_sub(running))
    }

    fn spend(&mut self, moves: usize, now: Instant) {
        if let Some(rate) = self
            .groups
            .ctx
            .options
            .moves
            .per_second
            .filter(|_| moves > 0)
        {
            let cost = Duration::from_secs(moves as u64) / rate.max(1);
            let earliest = now.checked_sub(2 * ROUND_INTERVAL).unwrap_or(now);
            self.spent_until = self.spent_until.max(earliest) + cost;
        }
    }

    fn report(&self) -> Report {
        let moves = self
            .moves
            .iter()
            .map(|(group, it)| (*group, it.progress.clone()));
        Report {
            moves: moves.collect(),
            waiting: self.scan.as_ref().and_then(|scan| scan.waiting.clone()),
        }
    }
}

/// Whether a node is slow or a link is saturated. Moves then run one at a time, to leave the capacity to clients.
fn is_strained(ctx: &Context) -> bool {
    let mut reports = ctx
        .nodes()
        .into_iter()
        .filter_map(|node| ctx.vitals.of(node));
    ctx.store.should_throttle()
        || reports.any(|it| it.slowness.is_some() || it.links.iter().any(|link| link.is_saturated))
}
