//! P24: a deleted channel acknowledges nothing, stays deleted on every node, and its id is never used again.

use std::collections::BTreeMap;

use super::Findings;
use super::model::Channel;
use crate::checker::{Property, Report};
use crate::history::changes::{Entry, Event};

pub(super) fn check(channel: &Channel<'_>, findings: &mut Findings<'_>) {
    let Some(deleted_at) = channel.deleted_at else {
        return;
    };
    for write in channel.writes() {
        if let Some(ack) = write.ack().filter(|ack| ack.sent > deleted_at) {
            let what = format!(
                "node {} acknowledged {:?} after the deletion",
                ack.node, write.op
            );
            findings.add(Property::P24, ack.received, &what);
        }
    }
    // A node that is cut off may still serve stale reads.
    for read in channel
        .reads()
        .filter(|read| read.invoked > deleted_at && !read.query.is_stale())
    {
        let what = format!(
            "node {} served {:?} after the deletion",
            read.node, read.query
        );
        findings.add(Property::P24, read.returned, &what);
    }
}

pub(super) fn check_final(channel: &Channel<'_>, nodes: &[u64], findings: &mut Findings<'_>) {
    let Some(deleted_at) = channel.deleted_at else {
        return;
    };
    for &node in nodes {
        if !channel.events.contains(&&Event::Absent { node }) {
            findings.add(
                Property::P24,
                deleted_at,
                &format!("node {node} does not answer 404 after healing"),
            );
        }
    }
    for connection in channel
        .connections()
        .filter(|connection| connection.stayed_open)
    {
        let what = format!(
            "node {} never closed the {:?} of {}",
            connection.node, connection.via, connection.user
        );
        findings.add(Property::P24, deleted_at, &what);
    }
}

pub fn check_ids(entries: &[Entry], report: &mut Report) {
    let mut numbers = BTreeMap::new();
    for entry in entries {
        if let Event::Created { id, .. } = &entry.event
            && let Some(earlier) = numbers.insert(id, entry.channel)
        {
            let mut findings = Findings {
                channel: entry.channel,
                report,
            };
            findings.add(
                Property::P24,
                0,
                &format!("it has the id of channel {earlier}, {id}"),
            );
        }
    }
}
