//! P40 to P42: the properties of a server with a quota. O(n log n) in the writes.

use std::collections::{BTreeMap, BTreeSet};

use super::report::{Anomaly, Property, Report};
use crate::history::quota::{Action, Entry, Limit, Measurement, Outcome, Write};
use crate::history::{History, Nanos};

/// A channel's id and a `seq`.
type Place<'h> = (&'h str, u64);

pub fn check(history: &History, report: &mut Report) {
    let (mut writes, mut last, mut is_lifted) = (Vec::new(), None, false);
    for entry in &history.quota {
        match entry {
            Entry::Write(write) => {
                count(write, report);
                writes.push(write);
            }
            Entry::Measurement(found) => {
                last = Some((found, writes.len()));
                if !found.has_converged() {
                    let (usage, content) = (&found.usage, found.content());
                    let what = format!("the nodes report {usage:?} for {content:?}");
                    report.add(Anomaly::new(Property::P42, what));
                }
            }
            Entry::Probe(probe) => {
                is_lifted |= probe.limit == Limit::Lifted;
                if !probe.is_expected() {
                    let what = format!("a node does not follow the quota: {probe:?}");
                    report.add(Anomaly::new(Property::P42, what));
                }
            }
        }
    }
    if let Some((found, before)) = last {
        check_content(&writes[..before], found, report);
        check_retries(&writes, found, report);
    }
    let is_complete = is_lifted && last.is_some_and(|(_, before)| before == writes.len());
    if !is_complete && !history.quota.is_empty() {
        for property in [Property::P40, Property::P41, Property::P42] {
            let why = "the final steps of the quota workload did not finish".to_owned();
            report.unchecked.push((property, why));
        }
    }
}

/// P40: the server has each acknowledged write, and none whose attempts were all refused.
fn check_content(writes: &[&Write], found: &Measurement, report: &mut Report) {
    let (mut posts, mut deletions) = (BTreeSet::new(), BTreeSet::new());
    for write in writes.iter().filter(|it| it.outcome.may_have_applied()) {
        match &write.action {
            Action::Post(text) => posts.insert((&write.channel, text)),
            Action::Delete(seq) => deletions.insert((&write.channel, *seq)),
        };
    }
    let mut stored = BTreeMap::new();
    for (channel, messages) in &found.channels {
        for message in messages {
            stored.insert((channel, message.seq), message);
            let is_explained = match message.deleted {
                true => deletions.remove(&(channel, message.seq)),
                false => posts.remove(&(channel, &message.message)),
            };
            if !is_explained {
                let what =
                    format!("{channel} has {message:?}, which was refused, repeated or never sent");
                report.add(Anomaly::new(Property::P40, what));
            }
        }
    }
    let mut seqs = BTreeMap::new();
    for write in writes {
        let Outcome::Ok(seq) = write.outcome else {
            continue;
        };
        let message = stored.get(&(&write.channel, seq));
        let is_kept = message.is_some_and(|it| match &write.action {
            Action::Post(text) => {
                *seqs.entry(text).or_insert(seq) == seq && (it.deleted || it.message == *text)
            }
            Action::Delete(_) => it.deleted,
        });
        if !is_kept {
            let what = format!("{write:?} is lost or stored twice; its seq has {message:?}");
            report.add(Anomaly::new(Property::P40, what).at(write.invoked, write.returned));
        }
    }
}

/// P41: a post gets no 413 once it has committed. The acknowledgement of its `seq` or a later one proves that.
fn check_retries(writes: &[&Write], found: &Measurement, report: &mut Report) {
    let mut places = BTreeMap::<&str, Place<'_>>::new();
    for (channel, messages) in &found.channels {
        let kept = messages.iter().filter(|it| !it.deleted);
        places.extend(kept.map(|it| (it.message.as_str(), (channel.as_str(), it.seq))));
    }
    let mut acknowledged = BTreeMap::<Place<'_>, Nanos>::new();
    for write in writes {
        if let (Action::Post(text), Outcome::Ok(seq)) = (&write.action, write.outcome) {
            places.insert(text, (&write.channel, seq));
            let first = acknowledged.entry((&write.channel, seq));
            let first = first.or_insert(write.returned);
            *first = write.returned.min(*first);
        }
    }
    for write in writes {
        if let (Action::Post(text), Outcome::Full) = (&write.action, write.outcome)
            && let Some(&(channel, seq)) = places.get(text.as_str())
            && acknowledged
                .range((channel, seq)..=(channel, u64::MAX))
                .any(|(_, at)| *at < write.invoked)
        {
            let what = format!("{write:?} repeats the post that is stored at {seq}");
            report.add(Anomaly::new(Property::P41, what).at(write.invoked, write.returned));
        }
    }
}

/// Counts each kind of refusal as a kind of operation that has succeeded, so that the report shows it.
fn count(write: &Write, report: &mut Report) {
    let name = match (&write.action, write.outcome) {
        (_, Outcome::Full) => "quota_refuse_size",
        (_, Outcome::TooFast) => "quota_refuse_rate",
        (Action::Post(_), _) => "quota_post",
        (Action::Delete(_), _) => "quota_delete",
    };
    let operations = &mut report.figures.operations;
    let counts = operations.entry(name.to_owned()).or_default();
    match write.outcome {
        Outcome::Ok(_) | Outcome::Full | Outcome::TooFast => counts.ok += 1,
        Outcome::Fail => counts.fail += 1,
        Outcome::Info => counts.info += 1,
    }
}
