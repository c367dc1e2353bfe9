//! P47: a follower ends with what a fresh read returns. P44 holds for its answers after every frame.

use std::collections::BTreeMap;

use super::Checker;
use super::answers::check_message;
use crate::checker::{Property, View};
use crate::history::changes::{Change, Message};
use crate::history::workers::{Entry, Final};

pub(super) fn check(checker: &mut Checker<'_, '_>) {
    let (mut views, mut found) = (BTreeMap::<&str, View>::new(), Vec::new());
    for entry in &checker.history.workers {
        match entry {
            Entry::Reload {
                channel,
                pos,
                messages,
            } => drop(views.insert(channel, View::new("", *pos, messages))),
            Entry::Frame {
                channel,
                at,
                pos,
                change,
            } => {
                let view = views.entry(channel).or_default();
                view.apply(*pos, change);
                if let Some(message) = target(change).and_then(|seq| view.messages.get(&seq))
                    && let Err(what) = check_message(checker, message, 0)
                {
                    found.push((Property::P44, *at, format!("on a socket at {pos}, {what}")));
                }
            }
            _ => {}
        }
    }
    for (channel, read) in &checker.finals {
        if let Err(what) = compare(&views.remove(channel).unwrap_or_default(), read) {
            let what = format!("the follower of channel {channel} {what}");
            found.push((Property::P47, 0, what));
        }
    }
    checker.add_all(found);
}

fn target(change: &Change) -> Option<u64> {
    match change {
        Change::Message(message) => Some(message.seq),
        Change::Edited { seq, .. } | Change::Appended { seq, .. } => Some(*seq),
        Change::Deleted { .. } | Change::Reaction { .. } | Change::Trimmed { .. } => None,
    }
}

/// After a reload, the follower lacks the messages before its page.
fn compare(view: &View, read: &Final) -> Result<(), String> {
    let head = read.messages.last().map_or(0, |last| last.seq);
    if view.cursor.seq < head {
        return Err(format!("ends at {}, before message {head}", view.cursor));
    }
    let first = view.messages.keys().next().copied().unwrap_or_default();
    let mut fresh = read.messages.iter().filter(|message| message.seq >= first);
    let mut followed = view.messages.range(..=head).map(|(_, message)| message);
    loop {
        match (followed.next(), fresh.next()) {
            (None, None) => return Ok(()),
            (Some(followed), Some(fresh)) if content(followed) == content(fresh) => {}
            (followed, fresh) => return Err(format!("has {followed:?}, and a read {fresh:?}")),
        }
    }
}

fn content(message: &Message) -> impl PartialEq {
    let flags = (message.streaming, message.interrupted, message.deleted);
    (&message.id, &message.message, &message.data, flags)
}
