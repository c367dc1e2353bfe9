//! P22: only its author stops a stream, unless it is idle for five minutes or the cluster's time jumps.
//!
//! One wrong clock is outvoted, but the time may follow two (docs/adr/0029), and so pass a stream's deadline.

use std::ops::RangeInclusive;
use std::time::Duration;

use super::Findings;
use super::expiry::CLOCK_MEMORY;
use super::model::{Channel, STREAM_IDLE_MAX};
use crate::checker::Property;
use crate::history::changes::Event;
use crate::history::{History, Nanos};

/// Returns the period in which the cluster's time may have jumped far enough to interrupt a stream.
pub(super) fn possible_period(history: &History) -> Option<RangeInclusive<Nanos>> {
    let clocks_min = history.nodes.len().clamp(1, 2);
    let faults = history.faults.iter();
    let jumps = faults.filter(|it| it.clock_offsets_ms.len() >= clocks_min);
    let began = jumps.clone().map(|jump| jump.began).min()?;
    let ends = jumps.clone().map(|jump| jump.ended.unwrap_or(Nanos::MAX));
    let until = ends.max()?.saturating_add(CLOCK_MEMORY);

    // A backward jump counts too: the time jumps forward again when the fault ends.
    let offsets = jumps.flat_map(|jump| &jump.clock_offsets_ms);
    let (lowest, highest) = offsets.fold((0, 0), |(low, high), it| (low.min(*it), high.max(*it)));
    let largest_jump = Duration::from_millis(i64::abs_diff(highest, lowest));
    let longest_idle = Duration::from_nanos(until.max(last_read(history)));
    (largest_jump + longest_idle >= Duration::from_nanos(STREAM_IDLE_MAX)).then_some(began..=until)
}

fn last_read(history: &History) -> Nanos {
    let times = history.changes.iter().filter_map(|it| match &it.event {
        Event::Read(read) => Some(read.returned),
        _ => None,
    });
    times.max().unwrap_or(0)
}

pub(super) fn check(channel: &Channel<'_>, findings: &mut Findings<'_>) {
    for event in &channel.events {
        if let Event::AppendRejected { seq, at } = event
            && !channel.may_be_interrupted(*seq, *at)
        {
            let what = format!("an append found that message {seq} is not streaming");
            findings.add(Property::P22, *at, &what);
        }
    }
}
