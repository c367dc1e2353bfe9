//! P22: only its author stops a stream, unless the cluster's time jumps.
//!
//! The cluster interrupts a stream after five idle minutes, and no episode lasts that long. One wrong clock is
//! outvoted, but the time may follow two (docs/adr/0029), and so pass a stream's deadline.

use super::Findings;
use super::expiry::CLOCK_MEMORY;
use super::model::Channel;
use crate::checker::Property;
use crate::history::changes::Event;
use crate::history::{History, Nanos};

/// Returns the time until which a jump of the cluster's time may interrupt streams.
pub(super) fn possible_until(history: &History) -> Option<Nanos> {
    let clocks_min = history.nodes.len().min(2);
    let faults = history.faults.iter();
    let jumps = faults.filter(|it| it.kind == "clock_jump" && it.nodes.len() >= clocks_min);
    let ends = jumps.map(|jump| jump.ended.unwrap_or(Nanos::MAX));
    ends.max().map(|ended| ended.saturating_add(CLOCK_MEMORY))
}

pub(super) fn check(channel: &Channel<'_>, findings: &mut Findings<'_>) {
    for event in &channel.events {
        if let Event::AppendRejected { seq, at } = event
            && !channel.may_be_interrupted(*seq)
        {
            let what = format!("an append found that message {seq} is not streaming");
            findings.add(Property::P22, *at, &what);
        }
    }
}
