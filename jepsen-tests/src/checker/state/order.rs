//! P34: positions follow real time. P36: every rejection is true at some position within its request.
//!
//! A rejection reports no position. It gets the lowest one that explains it, which constrains later requests least.
//! If the history is not linearizable with that choice, it is not linearizable with any.

use super::Findings;
use super::model::Model;
use super::records::Records;
use crate::checker::Property::{P32, P34, P36};
use crate::history::Nanos;
use crate::history::changes::Pos;
use crate::history::state::{Attempt, Content, Outcome, Transaction, Versions};

/// The highest position that any client had seen, by time. Both ascend.
#[derive(Default)]
pub(super) struct Floors(Vec<(Nanos, Pos)>);

enum Observation<'h> {
    Position(Pos),
    Rejection(&'h Transaction, &'h Attempt),
}

impl Floors {
    pub fn before(&self, time: Nanos) -> Pos {
        let earlier = &self.0[..self.0.partition_point(|(at, _)| *at < time)];
        earlier.last().map(|(_, pos)| *pos).unwrap_or_default()
    }

    fn raise(&mut self, time: Nanos, pos: Pos) {
        if self.0.last().is_none_or(|(_, highest)| *highest < pos) {
            self.0.push((time, pos));
        }
    }
}

pub(super) fn check(
    records: &Records<'_>,
    model: &Model<'_>,
    findings: &mut Findings<'_>,
) -> Floors {
    let mut floors = Floors::default();
    for (at, observation) in observations(records) {
        match observation {
            Observation::Position(pos) => floors.raise(at, pos),
            Observation::Rejection(transaction, attempt) => {
                let floor = floors.before(transaction.invoked);
                match explain(model, transaction, attempt, floor) {
                    Some(pos) => floors.raise(at, pos),
                    None => {
                        let what = format!(
                            "no state from {floor} on explains {attempt:?} of {:?}",
                            transaction.body
                        );
                        findings.add(P36, (transaction.invoked, at), &what);
                    }
                }
            }
        }
    }
    check_commits(model, &floors, findings);
    check_reads(records, model, &floors, findings);
    floors
}

/// Returns everything that reveals a position, in order of time.
fn observations<'h>(records: &Records<'h>) -> Vec<(Nanos, Observation<'h>)> {
    let results = records.transactions.values().filter_map(|sent| {
        let attempt = sent.result()?;
        let observation = match &attempt.outcome {
            Outcome::Committed(ack) => Observation::Position(ack.pos),
            _ => Observation::Rejection(sent.transaction, attempt),
        };
        Some((attempt.returned, observation))
    });
    let reads = records.reads.iter().map(|it| (it.returned, it.state.pos));
    let frames = records.connections.iter().flat_map(|it| &it.frames);
    let frames = frames.map(|frame| match &frame.content {
        Content::Snapshot(state) => (frame.at, frame.pos.max(state.pos)),
        _ => (frame.at, frame.pos),
    });
    let positions = reads.chain(frames);
    let positions = positions.map(|(at, pos)| (at, Observation::Position(pos)));
    let mut all: Vec<_> = results.chain(positions).collect();
    all.sort_by_key(|(at, _)| *at);
    all
}

/// Returns the lowest position from `floor` on at which this rejection is correct.
fn explain(
    model: &Model<'_>,
    transaction: &Transaction,
    attempt: &Attempt,
    floor: Pos,
) -> Option<Pos> {
    let body = &transaction.body;
    let pos = match &attempt.outcome {
        Outcome::Mismatch(versions) => {
            let is_mismatch =
                versions.keys().eq(body.conditions.keys()) && *versions != body.conditions;
            first_with_versions(model, versions, floor).filter(|_| is_mismatch)?
        }
        // The workload writes its only text before any addition begins.
        _ => {
            let mut values = body.add.keys().filter_map(|key| model.get(key, floor));
            values.any(|(value, _)| !value.is_i64()).then_some(floor)?
        }
    };
    (model.requested(pos) <= attempt.returned).then_some(pos)
}

fn first_with_versions(model: &Model<'_>, versions: &Versions, floor: Pos) -> Option<Pos> {
    let mut pos = versions.values().flatten().fold(floor, |a, b| a.max(*b));
    let differs = |pos| {
        versions
            .iter()
            .find(move |(key, it)| model.version(key, pos) != **it)
    };
    while let Some((key, reported)) = differs(pos) {
        // A version never returns, but a key can be deleted again.
        let next = model.writes(key, pos).1.first();
        pos = next.filter(|_| reported.is_none())?.pos;
    }
    Some(pos)
}

fn check_commits(model: &Model<'_>, floors: &Floors, findings: &mut Findings<'_>) {
    for commit in model.commits() {
        let Some(invoked) = commit.invoked else {
            continue;
        };
        let (name, pos, floor) = (&commit.name, commit.pos, floors.before(invoked));
        if commit.first_pos() <= floor {
            let what = format!("{name} committed at {pos}, but began after a client saw {floor}");
            findings.add(P34, (invoked, invoked), &what);
        }
    }
}

/// Checks reads, and transactions that have only conditions.
fn check_reads(
    records: &Records<'_>,
    model: &Model<'_>,
    floors: &Floors,
    findings: &mut Findings<'_>,
) {
    let mut reads = Vec::new();
    for read in &records.reads {
        reads.push((read.node, (read.invoked, read.returned), read.state.pos));
    }
    for (id, sent) in &records.transactions {
        let Transaction { invoked, body, .. } = sent.transaction;
        if let Some(attempt) = sent.result()
            && let Outcome::Committed(ack) = &attempt.outcome
            && !body.is_write()
        {
            let (during, pos) = ((*invoked, attempt.returned), ack.pos);
            reads.push((attempt.node, during, pos));
            if let Some(what) = model.violated(&body.conditions, pos) {
                let what = format!("transaction {id} succeeded at {pos}, but {what}");
                findings.add(P32, during, &what);
            }
        }
    }
    for (node, during, pos) in reads {
        let floor = floors.before(during.0);
        if pos < floor {
            let what = format!("node {node} read at {pos}, after a client saw {floor}");
            findings.add(P34, during, &what);
        }
    }
}
