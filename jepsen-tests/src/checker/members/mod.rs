//! P28 to P31: the properties of private channels, their members and their read marks. P53 to P55: those of
//! server members, external ids, the inbox and server search.
//!
//! Each request costs one pass over its user's writes to a channel. The workload's low, fixed rate keeps that cheap.

mod admission;
mod external_ids;
mod marks;
mod model;
mod overviews;
mod server;
mod snapshot;

pub use snapshot::disagreements;

use super::report::{Anomaly, Property, Report};
use crate::history::History;
use crate::history::members::{Entry, Outcome};
use external_ids::ExternalIds;
use model::Model;

/// The figures without which a run proves nothing about a property.
const REQUIRED: [(&str, Property); 3] = [
    ("members_remove", Property::P28),
    ("members_receive", Property::P29),
    ("members_mark", Property::P30),
];
/// The same, if the program has server members.
const REQUIRED_WITH_SERVER: [(&str, Property); 2] = [
    ("members_list_uses", Property::P53),
    ("members_find", Property::P54),
];

/// Returns the operations that must succeed in every run.
pub fn required_operations(
    has_server_members: bool,
) -> impl Iterator<Item = (&'static str, Property)> {
    let with_server = REQUIRED_WITH_SERVER.into_iter();
    REQUIRED
        .into_iter()
        .chain(with_server.filter(move |_| has_server_members))
}

pub fn check(history: &History, report: &mut Report) {
    if history.members.is_empty() {
        return;
    }
    let model = Model::new(&history.members);
    let mut external_ids = ExternalIds::default();
    for entry in &history.members {
        let mut add = |property, what: String| {
            let (user, name, node) = (&entry.user, entry.action.name(), entry.node);
            let what = format!("{name} of {user} on node {node}: {what}");
            report.add(Anomaly::new(property, what).at(entry.invoked, entry.returned));
        };
        admission::check(&model, entry, &mut add);
        marks::check(&model, entry, &mut add);
        server::check(&model, entry, &mut add);
        external_ids.check(entry, &mut add);
        count(entry.action.name(), entry.outcome, report);
        if is_refused_former_member(&model, entry) {
            count("refuse_former", Outcome::Ok, report);
        }
    }
    match &history.members_snapshot {
        Some(snapshot) => {
            for what in disagreements(snapshot) {
                report.add(Anomaly::new(Property::P31, what));
            }
            let differences = match &snapshot.overviews {
                Some(Ok(read)) => overviews::differences(snapshot, read),
                Some(Err(error)) => vec![format!("a final read failed: {error}")],
                None => Vec::new(),
            };
            for what in differences {
                report.add(Anomaly::new(Property::P55, what));
            }
        }
        None => {
            let why = "the run ended before the final lists".to_owned();
            report.unchecked.push((Property::P31, why));
        }
    }
    for (name, property) in required_operations(model.has_server_members()) {
        let counts = report.figures.operations.get(name);
        if counts.is_none_or(|counts| counts.ok == 0) {
            let why = format!("no {name} succeeded");
            report.unchecked.push((property, why));
        }
    }
}

/// Whether admitting this refused request would have violated P28.
fn is_refused_former_member(model: &Model<'_>, entry: &Entry) -> bool {
    let channel = entry.action.guarded_channel();
    let relation = channel.map(|channel| model.relation(&entry.user, channel));
    entry.refusal.is_some()
        && relation.is_some_and(|it| !it.is_outsider() && admission::must_refuse(it, entry))
}

fn count(name: &str, outcome: Outcome, report: &mut Report) {
    let operations = &mut report.figures.operations;
    let counts = operations.entry(format!("members_{name}")).or_default();
    match outcome {
        Outcome::Ok => counts.ok += 1,
        Outcome::Fail => counts.fail += 1,
        Outcome::Info => counts.info += 1,
    }
}
