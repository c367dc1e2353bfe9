//! P32 to P39: the properties of channel state.
//!
//! Every commit has a known position, so the checker needs no search. `model` applies the commits in order, `order`
//! checks that order against real time, and the other modules compare what clients saw with the model. This decides
//! linearizability exactly, in O(n log n) for the size of the history.

mod agent;
mod listeners;
mod messages;
mod model;
mod order;
mod reads;
mod records;

use super::backups::Cut;
use super::report::{Anomaly, Property, Report};
use crate::history::backups::Contents;
use crate::history::state::{Content, Kind, Outcome, Start};
use crate::history::{History, Nanos};
use model::Model;
use order::Floors;
use records::Records;

/// The checked history of one workload's channel.
pub struct Channel<'h> {
    records: Records<'h>,
    model: Model<'h>,
    floors: Floors,
}

/// Adds one workload's anomalies to the report.
struct Findings<'r> {
    kind: Kind,
    report: &'r mut Report,
}

/// Returns the channels that could be checked, for the comparison with their restores.
pub fn check<'h>(history: &'h History, report: &mut Report) -> Vec<Channel<'h>> {
    let mut channels = Vec::new();
    for records in Records::all(history) {
        let kind = records.kind;
        let findings = &mut Findings { kind, report };
        count(&records, findings);
        if let Some(why) = records.incompleteness() {
            findings.leave_unchecked(Property::P32, &why);
            continue;
        }
        let model = Model::new(&records, findings);
        let floors = order::check(&records, &model, findings);
        reads::check(&records, &model, findings);
        messages::check(&records, &model, findings);
        listeners::check(&records, &model, findings);
        if kind == Kind::Tally {
            agent::check(&records, findings);
        }
        channels.push(Channel {
            records,
            model,
            floors,
        });
    }
    channels
}

impl Channel<'_> {
    /// P25: a restored channel must pass as a linearizable read that ran while its backup did.
    pub fn check_restore(&self, contents: &Contents, cut: Cut<'_>, add: &mut impl FnMut(&str)) {
        let mut add = |what: &str| add(&format!("the {} channel {what}", self.records.kind));
        let from = cut.of_channel(self.records.id, None).from;
        let floor = self.floors.before(from);
        let restored = contents.channels.get(self.records.id);
        let Some((restored, state)) = restored.and_then(|it| Some((it, it.state.as_ref()?))) else {
            if self.floors.before(cut.of_directory().from) != Default::default() {
                add("is missing");
            }
            return;
        };
        let pos = state.pos;
        if pos < floor {
            add(&format!("ends at {pos}, but a client had seen {floor}"));
        }
        if self.model.requested(pos) > cut.until {
            add(&format!("ends at {pos}, which was requested later"));
        }
        let shown = restored.messages.iter();
        let shown: Vec<_> = shown.map(|it| (it.seq, it.message.as_str())).collect();
        let differences = [
            self.model.difference(pos, "", &state.values),
            messages::split(&self.model, pos),
            messages::difference(&self.model, pos, &shown),
        ];
        for what in differences.into_iter().flatten() {
            add(&format!("at {pos} {what}"));
        }
    }
}

impl Findings<'_> {
    fn add(&mut self, property: Property, (from, to): (Nanos, Nanos), what: &str) {
        let what = format!("{}: {what}", self.kind);
        self.report.add(Anomaly::new(property, what).at(from, to));
    }

    fn leave_unchecked(&mut self, property: Property, why: &str) {
        let why = format!("{}: {why}", self.kind);
        self.report.unchecked.push((property, why));
    }
}

fn count(records: &Records<'_>, findings: &mut Findings<'_>) {
    let operations = &mut findings.report.figures.operations;
    let counts = operations.entry(format!("state_{}", records.kind));
    let counts = counts.or_default();
    let (mut mismatches, mut repeats) = (0, 0);
    for sent in records.transactions.values() {
        match sent.result().map(|attempt| &attempt.outcome) {
            Some(Outcome::Committed(_)) => counts.ok += 1,
            Some(Outcome::Mismatch(_)) => mismatches += 1,
            _ if sent.is_unknown() => counts.info += 1,
            _ => counts.fail += 1,
        }
        repeats += sent.results().skip(1).count();
    }
    let has_committed = counts.ok > 0;
    let replacements = records.connections.iter().flat_map(|connection| {
        let asked = usize::from(connection.start == Start::Snapshot);
        let frames = connection.frames.iter().skip(asked);
        frames.filter(|frame| matches!(frame.content, Content::Snapshot(_)))
    });
    for (name, count) in [
        ("mismatch", mismatches),
        ("repeat", repeats),
        ("read", records.reads.len()),
        ("connection", records.connections.len()),
        ("replacing_snapshot", replacements.count()),
    ] {
        operations.entry(format!("state_{name}")).or_default().ok += count as u64;
    }
    if !has_committed {
        findings.leave_unchecked(Property::P32, "no transaction committed");
    }
}
