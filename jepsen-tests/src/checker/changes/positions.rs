//! P19: one position is one change, positions follow real time, and the era never changes.
//!
//! Only `accord recover` may start a new era, and no fault of an episode runs it. A new era therefore means that
//! the cluster has discarded its history by itself.

use std::collections::{BTreeMap, BTreeSet};

use super::Findings;
use super::model::Channel;
use crate::checker::Property;
use crate::history::changes::{Change, Op};

/// Identifies a change. It has no text, because a replay may show later text.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Identity<'h> {
    Message(u64),
    Edit(u64),
    Delete(u64),
    Reaction(u64, &'h str, &'h str, bool),
    Append(u64, u64),
    Stop(u64),
    Trim,
}

pub(super) fn check(channel: &Channel<'_>, findings: &mut Findings<'_>) {
    let mut sightings = Vec::new();
    let mut acknowledged = BTreeSet::new();
    for write in channel.writes() {
        let Some(ack) = write.ack() else {
            continue;
        };
        // Stopping an interrupted stream changes nothing, so it has no position of its own.
        if matches!(write.op, Op::Stop { seq } if channel.may_be_interrupted(seq, ack.received)) {
            continue;
        }
        let seen = channel.seen_before(write.invoked);
        let is_exact = write.op.has_exact_ack();
        if ack.pos <= seen || (is_exact && !acknowledged.insert(ack.pos)) {
            let what = format!(
                "node {} acknowledged {:?} at {}, which was already in use (seen before: {seen})",
                ack.node, write.op, ack.pos
            );
            findings.add(Property::P19, ack.received, &what);
        }
        if is_exact {
            sightings.push((
                ack.pos,
                of_op(&write.op, &write.user, ack.seq),
                ack.received,
            ));
        }
    }
    sightings.extend(
        channel
            .frames()
            .map(|frame| (frame.pos, of_change(&frame.change), frame.at)),
    );

    let mut identities = BTreeMap::new();
    let mut appends = BTreeMap::new();
    for (pos, identity, at) in sightings {
        let first = *identities.entry(pos).or_insert(identity);
        if first != identity {
            findings.add(
                Property::P19,
                at,
                &format!("position {pos} is both {first:?} and {identity:?}"),
            );
        } else if (pos.change == 0) != (identity == Identity::Message(pos.seq)) {
            findings.add(
                Property::P19,
                at,
                &format!("{identity:?} has position {pos}"),
            );
        }
        if let Identity::Append(seq, index) = identity {
            let first = *appends.entry((seq, index)).or_insert(pos);
            if first != pos {
                let what = format!("append {index} of message {seq} is at both {first} and {pos}");
                findings.add(Property::P22, at, &what);
            }
        }
    }

    let pages = channel.reads().filter_map(|read| read.era.as_ref());
    let eras: BTreeSet<_> = pages
        .chain(channel.connections().map(|it| &it.era))
        .collect();
    if eras.len() > 1 {
        findings.add(
            Property::P19,
            0,
            &format!("it has the eras {eras:?} without a recovery"),
        );
    }
}

fn of_op<'h>(op: &'h Op, user: &'h str, seq: u64) -> Identity<'h> {
    match op {
        Op::Post { .. } => Identity::Message(seq),
        Op::Edit { .. } => Identity::Edit(seq),
        Op::Delete { .. } => Identity::Delete(seq),
        Op::React { key, on, .. } => Identity::Reaction(seq, key, user, *on),
        Op::Append { index, .. } => Identity::Append(seq, *index),
        Op::Stop { .. } => Identity::Stop(seq),
    }
}

fn of_change(change: &Change) -> Identity<'_> {
    match change {
        Change::Message(message) => Identity::Message(message.seq),
        Change::Edited { seq, .. } => Identity::Edit(*seq),
        Change::Deleted { seq } => Identity::Delete(*seq),
        Change::Reaction {
            seq,
            key,
            username,
            on,
            ..
        } => Identity::Reaction(*seq, key, username, *on),
        Change::Appended {
            seq,
            interrupted: true,
            ..
        } => Identity::Stop(*seq),
        Change::Appended { seq, index, .. } => Identity::Append(*seq, *index),
        Change::Trimmed { .. } => Identity::Trim,
    }
}
