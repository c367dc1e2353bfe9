//! P23: `max_age_ms` removes no message that is younger, and removes the older ones after healing.
//!
//! A message is never older than its request, so the suite's own clock gives an upper bound of its age.

use super::Findings;
use super::model::Channel;
use crate::checker::Property;
use crate::history::changes::{Event, Read};
use crate::history::{FaultRecord, Nanos};

const MS: Nanos = 1_000_000;
/// Nodes round their times to milliseconds.
const ROUNDING: Nanos = 2 * MS;
/// How long a node may keep the time of a clock fault that has ended (docs/adr/0029).
pub(super) const CLOCK_MEMORY: Nanos = 60_000 * MS;
/// A skewed clock is off by at most a tenth of the fault's duration. One clock may stamp a message early while
/// another expires it early, so the age is off by at most a fifth.
const SKEW_DIVISOR: Nanos = 5;

/// Checks the newest of the messages below `oldest`, which were gone at the time `at`.
pub(super) fn check_trim(
    channel: &Channel<'_>,
    faults: &[FaultRecord],
    oldest: u64,
    at: Nanos,
) -> Result<(), String> {
    let newest = channel.messages.range(..oldest).next_back();
    let (Some(max_ms), Some((seq, versions))) = (channel.max_age_ms, newest) else {
        return Ok(());
    };
    let posted = versions.contents[0].invoked;
    let age = at.saturating_sub(posted);
    match age.saturating_add(clock_error(faults, posted, at)) >= max_ms * MS {
        true => Ok(()),
        false => Err(format!(
            "message {seq} is gone after at most {} ms, under max_age_ms = {max_ms}",
            age / MS
        )),
    }
}

/// Checks that a final read lacks the messages for whose expiry the run has waited.
pub(super) fn check_final(channel: &Channel<'_>, read: &Read, findings: &mut Findings<'_>) {
    for event in &channel.events {
        if let Event::Expiry { before_ms } = event
            && let Some(kept) = read.messages.iter().find(|it| it.timestamp < *before_ms)
        {
            let what = format!(
                "node {} keeps the expired message {} with the timestamp {}",
                read.node, kept.seq, kept.timestamp
            );
            findings.add(Property::P23, read.returned, &what);
        }
    }
}

/// Returns the most that the nodes may overestimate the time between `from` and `to`.
fn clock_error(faults: &[FaultRecord], from: Nanos, to: Nanos) -> Nanos {
    let errors = faults.iter().filter_map(|fault| {
        let ended = fault.ended.unwrap_or(to);
        let is_relevant = fault.began <= to && from <= ended + CLOCK_MEMORY;
        match fault.kind.as_str() {
            // A jump may set all clocks, by hours.
            "clock_jump" if is_relevant => Some(Nanos::MAX),
            "clock_skew" if is_relevant => Some((ended.min(to) - fault.began) / SKEW_DIVISOR),
            _ => None,
        }
    });
    errors.fold(ROUNDING, Nanos::saturating_add)
}
