//! P18 to P24: the properties of channels whose messages change.
//!
//! Each message has one author, who retries each write until it has a result. The writes therefore give each
//! message a list of versions, and their acknowledgements give each version a position (`model`). Everything that
//! a node shows is compared with those versions.
//!
//! Each read costs its size, and each connection at most `COMPARED_MAX` messages besides its frames.

mod deletion;
mod expiry;
mod followers;
mod interruptions;
mod messages;
mod model;
mod names;
mod positions;
mod reads;
mod restored;
mod view;

use std::collections::BTreeMap;

pub(super) use restored::Restorable;
pub use view::View;

use super::report::{Anomaly, Property, Report};
use crate::history::changes::{Entry, Event, Outcome};
use crate::history::{History, Nanos};
use model::Channel;

/// Each of these must succeed at least once, or the run proves nothing about its property.
const REQUIRED: [(&str, Property); 10] = [
    ("changes_resume", Property::P18),
    ("changes_edit", Property::P20),
    ("changes_react", Property::P20),
    ("changes_read", Property::P20),
    ("changes_delete", Property::P21),
    ("changes_append", Property::P22),
    ("changes_delete_channel", Property::P24),
    ("changes_rename", Property::P24),
    ("changes_read_name", Property::P24),
    ("changes_reuse_name", Property::P24),
];

pub fn check(history: &History, report: &mut Report) {
    for entry in &history.changes {
        count(&entry.event, report);
    }
    let (mut has_trimmed, mut has_expired) = (false, false);
    for (number, channel) in by_channel(history) {
        let mut findings = Findings {
            channel: number,
            report,
        };
        positions::check(&channel, &mut findings);
        reads::check(&channel, &history.faults, &mut findings);
        followers::check(&channel, history.ending.is_some(), &mut findings);
        interruptions::check(&channel, &mut findings);
        deletion::check(&channel, &mut findings);
        names::check(&channel, &mut findings);
        let shows_trim = channel.reads().any(|read| reads::oldest(read) > Some(1));
        has_trimmed |= shows_trim && channel.max_messages.is_some();
        has_expired |= shows_trim && channel.max_age_ms.is_some();
        if history.ending.is_some() {
            reads::check_final(&channel, &history.nodes, &mut findings);
            deletion::check_final(&channel, &history.nodes, &mut findings);
        }
    }
    deletion::check_ids(&history.changes, report);
    if !history.changes.is_empty() {
        note_unproven(history, report);
        for (limit, has_acted) in [("max_messages", has_trimmed), ("max_age_ms", has_expired)] {
            if !has_acted {
                let why = format!("{limit} removed no message");
                report.unchecked.push((Property::P23, why));
            }
        }
    }
}

/// Returns the model of each channel, with its number.
fn by_channel(history: &History) -> impl Iterator<Item = (u32, Channel<'_>)> {
    let mut events: BTreeMap<u32, Vec<&Event>> = BTreeMap::new();
    for Entry { channel, event } in &history.changes {
        events.entry(*channel).or_default().push(event);
    }
    let channels = events.into_iter();
    let jumps = interruptions::possible_period(history);
    channels.map(move |(number, events)| (number, Channel::new(events, jumps.as_ref())))
}

/// Collects the anomalies of one channel.
struct Findings<'r> {
    channel: u32,
    report: &'r mut Report,
}

impl Findings<'_> {
    fn add(&mut self, property: Property, at: Nanos, what: &str) {
        let what = format!("changes channel {}: {what}", self.channel);
        self.report.add(Anomaly::new(property, what).at(at, at));
    }
}

/// Adds an event to the figures.
fn count(event: &Event, report: &mut Report) {
    let operations = &mut report.figures.operations;
    let name = match event {
        Event::Write(write) => write.op.name(),
        Event::Read(_) => "read",
        Event::Deletion { .. } => "delete_channel",
        Event::Rename(_) => "rename",
        Event::NameRead(_) => "read_name",
        Event::NameReused { .. } => "reuse_name",
        // A connection that began with a replay.
        Event::Connection(it) if it.frames.first().is_some_and(|first| first.pos <= it.head) => {
            "resume"
        }
        _ => return,
    };
    let counts = operations.entry(format!("changes_{name}")).or_default();
    match event {
        Event::Write(write) if write.outcome == Outcome::Fail => counts.fail += 1,
        Event::Write(write) if write.outcome == Outcome::Info => counts.info += 1,
        Event::Deletion {
            acknowledged: None, ..
        } => counts.info += 1,
        Event::Rename(rename) if rename.acknowledged.is_none() => counts.info += 1,
        _ => counts.ok += 1,
    }
}

fn note_unproven(history: &History, report: &mut Report) {
    if history.ending.is_none() {
        let why = "the run ended before the final reads".to_owned();
        report.unchecked.push((Property::P18, why));
    }
    for (name, property) in REQUIRED {
        if report
            .figures
            .operations
            .get(name)
            .is_none_or(|counts| counts.ok == 0)
        {
            report
                .unchecked
                .push((property, format!("no {name} succeeded")));
        }
    }
}
