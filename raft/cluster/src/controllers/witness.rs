//! The task that reports disk high-water marks to peers and raises the feature level.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use accord_machine::ToCommand;
use accord_machine::directory;
use accord_transport::PING_EVERY;
use tokio::time::Instant;

use crate::groups::Groups;
use crate::rpc::Request;
use crate::witness::INTRODUCTION_TIMEOUT;
use crate::witness::Witness;
use crate::witness::wire::ReportDisks;

/// The timeout for sending a report. The response is ignored.
const REPORT_DEADLINE: Duration = Duration::from_secs(1);
/// The interval between reads of the active feature level from the directory.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The time for which all nodes must support a higher level before it is activated. An upgrade can be rolled
/// back until then.
const LEVEL_RAISE_DELAY: Duration = Duration::from_secs(600);

/// Runs until the node stops. Reports this node's high-water mark to its peers whenever the mark advances.
pub(crate) async fn run(witness: Arc<Witness>, groups: Arc<Groups>) {
    let ctx = &witness.ctx;
    let started = Instant::now();
    let mut reported_records = 0;
    let mut looked = started;
    let mut rising: Option<(u32, Instant)> = None;
    while !ctx.is_stopping() {
        if started.elapsed() >= INTRODUCTION_TIMEOUT && !witness.gate.borrow().has_waited {
            witness.gate.send_modify(|gate| gate.has_waited = true);
        }
        let records = ctx.store.synced_sequence();
        if records != reported_records || witness.has_news.swap(false, Ordering::Relaxed) {
            reported_records = records;
            report(&witness, records);
        }
        if looked.elapsed() >= CHECK_INTERVAL {
            looked = Instant::now();
            rising = check_level(&witness, &groups, rising);
        }
        tokio::time::sleep_until(ctx.next_beat(PING_EVERY)).await;
    }
    // Release the waiting tasks, so that they notice the shutdown.
    witness.gate.send_modify(|gate| gate.has_waited = true);
}

fn report(witness: &Witness, records: u64) {
    let seen = witness.all_seen(records);
    for node in witness.ctx.roster.view().nodes.keys() {
        let peer = witness.ctx.peer(*node).filter(|peer| peer.is_up());
        if let Some(peer) = peer.filter(|_| witness.has_met(*node)) {
            // If a report is lost, the next synced record triggers another.
            drop(ReportDisks::call(&peer, &seen, REPORT_DEADLINE));
        }
    }
}

/// Refreshes the active level, and raises it once all nodes have supported a higher level for long enough.
/// Returns the pending level and the time since which all nodes have supported it.
fn check_level(
    witness: &Witness,
    groups: &Groups,
    rising: Option<(u32, Instant)>,
) -> Option<(u32, Instant)> {
    let ctx = &witness.ctx;
    let directory = groups.directory();
    let replica = directory.open_replica()?;
    let level = match directory::level(&replica.rows) {
        Ok(level) => level,
        Err(error) => {
            tracing::error!(%error, "the directory cannot be read");
            return None;
        }
    };
    witness.set_level(level);
    let is_whole = witness.others().iter().all(|node| ctx.is_up(*node));
    let next = witness.level_offered_by_all();
    let next = next.filter(|next| is_whole && *next > level)?;
    let since = match rising {
        Some((wanted, since)) if wanted == next => since,
        _ => Instant::now(),
    };
    let leads = replica.consensus.leadership().confirmed() == Some(ctx.node());
    if leads && since.elapsed() >= LEVEL_RAISE_DELAY {
        tracing::info!(
            level = next,
            "all nodes support a higher feature level: activating it"
        );
        raise_level(groups, next);
        return None;
    }
    Some((next, since))
}

/// Proposes the new level without waiting for the result. The next check shows whether it was applied.
fn raise_level(groups: &Groups, level: u32) {
    let command = directory::RaiseLevel { level }.to_command();
    drop(groups.directory().lane().submit(command));
}
