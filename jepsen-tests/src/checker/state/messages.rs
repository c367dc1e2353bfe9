//! P37: a transaction's message and its change of the state exist together, and next to each other.

use super::Findings;
use super::model::{Commit, Model};
use super::records::Records;
use crate::checker::Property::P37;
use crate::history::changes::Pos;

pub(super) fn check(records: &Records<'_>, model: &Model<'_>, findings: &mut Findings<'_>) {
    for commit in model.commits() {
        let (name, pos, text) = (&commit.name, commit.pos, commit.body.text());
        let is_adjacent = text.is_none() || pos.change == 1;
        let is_acknowledged = match commit.ack.map(|ack| &ack.message) {
            None => true,
            // The response to a retry may come after the message was trimmed.
            Some(None) => text.is_none() || model.kind.has_retention(),
            Some(Some(stored)) => (stored.seq, Some(&*stored.message)) == (pos.seq, text),
        };
        if !is_adjacent || !is_acknowledged {
            let (at, ack) = (commit.invoked.unwrap_or(0), commit.ack);
            let what = format!("{name} with the message {text:?} committed at {pos}, as {ack:?}");
            findings.add(P37, (at, at), &what);
        }
    }
    let splits = records.reads.iter();
    let splits = splits.map(|read| (*read, split(model, read.state.pos)));
    let differences = records.finals.iter().map(|(read, messages)| {
        let shown: Vec<_> = messages.iter().map(|it| (it.seq, &*it.body)).collect();
        (*read, difference(model, read.state.pos, &shown))
    });
    for (read, what) in splits.chain(differences) {
        if let Some(what) = what {
            let what = format!("node {} at {} {what}", read.node, read.state.pos);
            findings.add(P37, (read.invoked, read.returned), &what);
        }
    }
}

/// The commit whose message has this position.
pub(super) fn commit_of<'m, 'h>(model: &'m Model<'h>, pos: Pos) -> Option<&'m Commit<'h>> {
    let commit = model.commit_at(Pos { change: 1, ..pos });
    commit.filter(|it| it.body.message.is_some() && it.first_pos() == pos)
}

/// Describes the transaction that this position cuts in two.
pub(super) fn split(model: &Model<'_>, pos: Pos) -> Option<String> {
    let name = &commit_of(model, pos)?.name;
    Some(format!("has the message of {name} without its state"))
}

/// Describes one difference between a channel's messages and those of the commits up to this position.
pub(super) fn difference(model: &Model<'_>, pos: Pos, shown: &[(u64, &str)]) -> Option<String> {
    let oldest = match model.kind.has_retention() {
        true => shown.first().map_or(0, |(seq, _)| *seq),
        false => 0,
    };
    let commits = model.commits_through(pos).iter();
    let expected = commits.filter_map(|commit| Some((commit.pos.seq, commit.body.text()?)));
    let mut expected = expected.filter(|(seq, _)| *seq >= oldest);
    // A later message may have been committed between the reads of the state and of the messages.
    let mut shown = shown.iter().copied().filter(|(seq, _)| *seq <= pos.seq);
    loop {
        match (shown.next(), expected.next()) {
            (None, None) => return None,
            (shown, expected) if shown == expected => {}
            (shown, expected) => {
                return Some(format!("has the message {shown:?} instead of {expected:?}"));
            }
        }
    }
}
