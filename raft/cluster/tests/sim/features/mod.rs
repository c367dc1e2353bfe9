//! Channel state, members, bans, socket appends, quotas, workers, subscriptions, server members, searches, deleted users
//! and backups, under random faults.
//!
//! The clients only record their requests and results in a [`History`]. At the end of a run, every node reads all
//! data, some backups are restored into new clusters that do the same, and [`check`] judges the whole history.

mod backups;
mod channels;
mod check;
mod contents;
mod coverage;
mod deletions;
mod falsified;
mod history;
mod members;
mod mirror;
mod overviews;
mod people;
mod quota;
mod restore;
mod state;
mod streams;
mod subscriptions;
pub mod workers;

use std::cell::Cell;
use std::cell::RefCell;
use std::fmt::Debug;
use std::rc::Rc;

use accord_raft::Node;
use accord_raft::sim::true_ms;
use accord_storage::sim::random;

use crate::clients::below;
use crate::clients::pause;
use crate::world::Common;
use crate::world::World;
pub use channels::CHANNELS;
pub use channels::create_channels;
pub use coverage::Coverage;
use history::BanProbe;
use history::History;
use history::Outcome;
use history::Recorded;

/// The longest pause between two bursts of requests, unless the run's other clients are slower.
const PAUSE_MS_MAX: u64 = 600;
/// The time that a healed cluster may take for one stage. An abandoned backup holds its slot for a minute.
const STAGE_MS_MAX: u64 = 120_000;
/// The time that the cluster may take to copy a ban into its channel after the request has failed.
const BAN_COPY_MS_MAX: u64 = 20_000;
/// The interval between two counts of the history, and between two attempts at a final read.
const POLL_MS: u64 = 100;

/// The state that the clients of all nodes share.
#[derive(Default)]
pub struct Features {
    history: RefCell<History>,
    /// The node that holds the lock continues the backup. Its crash releases the lock.
    backups: tokio::sync::Mutex<backups::Progress>,
    mirrors: Rc<subscriptions::Mirrors>,
    stage: Cell<Stage>,
    have_jobs_ended: Cell<bool>,
    trial: Cell<Option<quota::Trial>>,
    /// A client holds a clone during each burst, so the count is right after a crash too.
    bursts: Rc<()>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    #[default]
    Faults,
    Healed,
    /// The clients pause only briefly, so that the run soon has used every feature.
    Exercise,
    /// The clients are quiet, but they answer the workers' questions.
    LastJobs,
    /// Only the subscriptions' workers are active. They make no more mistakes.
    Drain,
    /// Each node reads all data once.
    FinalRead,
}

pub fn spawn_clients(common: &Rc<Common>, node: &Node) {
    tokio::task::spawn_local(send_bursts(Rc::clone(common), node.clone()));
    tokio::task::spawn_local(quota::send_bursts(Rc::clone(common), node.clone()));
    tokio::task::spawn_local(people::send_bursts(Rc::clone(common), node.clone()));
    if common.shape.has_changes {
        tokio::task::spawn_local(deletions::send_bursts(Rc::clone(common), node.clone()));
    }
    tokio::task::spawn_local(backups::run(Rc::clone(common), node.clone()));
    for _ in 0..workers::WORKERS_PER_NODE {
        tokio::task::spawn_local(workers::work(Rc::clone(common), node.clone()));
    }
    tokio::task::spawn_local(workers::finish(Rc::clone(common), node.clone()));
    subscriptions::spawn_workers(common, node, &common.features.mirrors);
    tokio::task::spawn_local(read_finally(Rc::clone(common), node.clone()));
}

/// Tells the clients that the faults end. Returns the uses of the features so far.
pub fn end_faults(world: &World) -> Coverage {
    world.common.features.stage.set(Stage::Healed);
    coverage(world)
}

/// Runs a healed cluster until every feature has been used.
///
/// # Errors
/// The first violation, or a feature that stays unused.
pub fn exercise(world: &mut World) -> Result<(), String> {
    world.common.features.stage.set(Stage::Exercise);
    let end_ms = world.now_ms() + STAGE_MS_MAX;
    while let Some(unused) = coverage(world).unused() {
        if world.now_ms() >= end_ms {
            return Err(format!("after {STAGE_MS_MAX} ms the run has no {unused}"));
        }
        world.pass(POLL_MS)?;
    }
    Ok(())
}

/// Returns the number of users whose deletion was acknowledged.
pub fn deleted_users(world: &World) -> usize {
    let history = world.common.features.history.borrow();
    history.leavers.iter().filter(|it| it.is_requested).count()
}

/// Reads all data, restores backups, and checks the history. This ends the run, because it stops all nodes.
///
/// # Errors
/// The first violation.
pub fn verify(world: &mut World) -> Result<(), String> {
    check::all(&complete_history(world)?)
}

fn coverage(world: &World) -> Coverage {
    Coverage::of(&world.common.features.history.borrow())
}

fn complete_history(world: &mut World) -> Result<History, String> {
    let (common, nodes) = (Rc::clone(&world.common), world.ids());
    let features = &common.features;
    world.quieten(&nodes);
    world.until("all requests have ended", STAGE_MS_MAX, |_| {
        Rc::strong_count(&features.bursts) == 1
    })?;
    features.stage.set(Stage::LastJobs);
    world.until("all workers' jobs have ended", STAGE_MS_MAX, |_| {
        features.have_jobs_ended.get() && Rc::strong_count(&features.bursts) == 1
    })?;
    subscriptions::drain(world, STAGE_MS_MAX)?;
    // A backup that ends later may hold more than the final reads.
    let backups = features.history.borrow().backups.clone();
    features.stage.set(Stage::FinalRead);
    world.until("all nodes have read all data", STAGE_MS_MAX, |_| {
        features.history.borrow().final_reads.len() == nodes.len()
    })?;
    quota::run_trials(world)?;
    restore::run(world, &backups)?;
    Ok(features.history.take())
}

async fn send_bursts(common: Rc<Common>, node: Node) {
    loop {
        pause_between_bursts(&common).await;
        if !is_active(&common, &node) {
            continue;
        }
        let (_burst, channel) = (Rc::clone(&common.features.bursts), below(CHANNELS));
        match random() % 10 {
            0..3 => state::read_and_write(&common, &node, channel).await,
            3..6 => members::change_and_list(&common, &node, channel).await,
            6 if may_ban(&common) => members::ban_and_post(&common, &node, channel).await,
            8.. => drop(workers::ask(&common, &node, channel).await),
            _ => streams::write(&common, &node, channel).await,
        }
    }
}

async fn pause_between_bursts(common: &Common) {
    let pause_ms_max = match common.features.stage.get() {
        Stage::Faults | Stage::Healed => PAUSE_MS_MAX.max(common.shape.think_ms_max),
        Stage::Exercise | Stage::LastJobs | Stage::Drain | Stage::FinalRead => PAUSE_MS_MAX,
    };
    pause(1 + random() % pause_ms_max).await;
}

async fn read_finally(common: Rc<Common>, node: Node) {
    while common.features.stage.get() != Stage::FinalRead {
        pause(POLL_MS).await;
    }
    let source = format!("node {}", node.id());
    subscriptions::compare(&common, &node, &common.features.mirrors, &source).await;
    let end_ms = true_ms() + BAN_COPY_MS_MAX;
    let contents = loop {
        let contents = contents::read(&common, &node, source.clone()).await;
        if contents.ban_probes.iter().all(BanProbe::agrees) || true_ms() >= end_ms {
            break contents;
        }
        pause(BAN_COPY_MS_MAX / 10).await;
    };
    let history = &common.features.history;
    history.borrow_mut().final_reads.push(contents);
    quota::follow_trials(&common, &node).await;
}

/// Returns whether the node's clients may begin a request.
fn is_active(common: &Common, node: &Node) -> bool {
    !common.is_quiet(node.id()) && !common.channels.borrow().is_empty()
}

/// Returns false after the faults, unless the run still needs a ban. Each request also copies the channel's earlier
/// bans, which would hide a failure of the controller that finishes the interrupted ones.
fn may_ban(common: &Common) -> bool {
    let history = common.features.history.borrow();
    common.features.stage.get() == Stage::Faults
        || !history.ban_probes.iter().any(|probe| probe.is_banned)
}

/// Adds a request to one of the history's lists, and then sends it.
async fn record<Q: Debug, T: Clone + Debug, R: Clone + Debug>(
    common: &Common,
    list: fn(&mut History) -> &mut Vec<Recorded<Q, T, R>>,
    request: Q,
    sending: impl Future<Output = Outcome<T, R>>,
) -> Outcome<T, R> {
    let (index, span) = {
        let history = &mut common.features.history.borrow_mut();
        let (span, outcome) = (history.begin(), Outcome::Unknown);
        list(history).push(Recorded {
            request,
            span,
            outcome,
        });
        (list(history).len() - 1, span)
    };
    let outcome = sending.await;
    let history = &mut common.features.history.borrow_mut();
    let span = history.end_write(span, &outcome);
    let recorded = &mut list(history)[index];
    (recorded.span, recorded.outcome) = (span, outcome.clone());
    note(common, format_args!("{recorded:?}"));
    outcome
}

/// Adds an event to the trace, so that the test of determinism covers it.
fn note(common: &Common, event: std::fmt::Arguments<'_>) {
    common.checker.borrow_mut().trace.note(event);
}
