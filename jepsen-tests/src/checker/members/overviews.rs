//! P55: after healing, each user's inbox and search of the server equal fresh reads of the user's channels.

use std::collections::BTreeMap;

use crate::history::members::{InboxItem, Overview, Overviews, Post, Snapshot};
use crate::workload::members::SEARCHED;

/// The most mentions that an inbox counts.
const MENTIONS_MAX: usize = 100;

/// The messages of one user's channels, newest first.
type Channels<'h> = BTreeMap<&'h str, &'h [Post]>;

pub(super) fn differences(snapshot: &Snapshot, overviews: &Overviews) -> Vec<String> {
    let Some(state) = snapshot.nodes.first() else {
        return Vec::new();
    };
    let mut found = Vec::new();
    for view in &overviews.views {
        let is_member = |id: &str| {
            state
                .members
                .get(id)
                .is_some_and(|it| it.contains(&view.user))
        };
        let all = overviews
            .messages
            .iter()
            .map(|(id, posts)| (id.as_str(), &posts[..]));
        let channels: Channels<'_> = all.filter(|(id, _)| is_member(id)).collect();
        for (name, checked) in [
            ("inbox", check_inbox(view, &channels)),
            ("search", check_search(view, &channels)),
        ] {
            let describe =
                |what| format!("the {name} of {} on node {} {what}", view.user, view.node);
            found.extend(checked.err().map(describe));
        }
    }
    found
}

fn check_inbox(view: &Overview, channels: &Channels<'_>) -> Result<(), String> {
    let mut listed: Vec<&str> = view.inbox.iter().map(|it| it.id.as_str()).collect();
    listed.sort_unstable();
    if !listed.iter().eq(channels.keys()) {
        return Err(format!("has {listed:?}, instead of {:?}", channels.keys()));
    }
    for item in &view.inbox {
        let posts = channels[item.id.as_str()];
        // A deleted message shows no mentions.
        let mentions = posts.iter().filter(|it| {
            it.seq > item.read_seq
                && it.mentions.contains(&view.user)
                && it.username != view.user
                && !view.blocks.contains(&it.username)
        });
        let expected = InboxItem {
            mentions: Some(mentions.take(MENTIONS_MAX).count() as u64),
            last_message: posts.first().map(|it| Post {
                mentions: Vec::new(),
                ..it.clone()
            }),
            ..item.clone()
        };
        if *item != expected {
            return Err(format!("has {item:?}, instead of {expected:?}"));
        }
    }
    let times = view
        .inbox
        .iter()
        .map(|it| it.last_message.as_ref().map(|it| it.timestamp));
    check_newest_first(times)
}

fn check_search(view: &Overview, channels: &Channels<'_>) -> Result<(), String> {
    let all = channels
        .iter()
        .flat_map(|(id, posts)| posts.iter().map(move |post| (*id, post)));
    let mut expected: Vec<_> = all
        .filter(|(_, post)| post.message.contains(SEARCHED))
        .collect();
    let mut found: Vec<_> = view
        .matches
        .iter()
        .map(|it| (it.channel.as_str(), &it.post))
        .collect();
    expected.sort_unstable_by_key(|(id, post)| (*id, post.seq));
    found.sort_unstable_by_key(|(id, post)| (*id, post.seq));
    let mut pairs =
        (0..found.len().max(expected.len())).map(|at| (found.get(at), expected.get(at)));
    if let Some((found, expected)) = pairs.find(|(found, expected)| found != expected) {
        return Err(format!("has {found:?}, instead of {expected:?}"));
    }
    check_newest_first(view.matches.iter().map(|it| it.post.timestamp))
}

fn check_newest_first<T: Ord>(times: impl Iterator<Item = T>) -> Result<(), String> {
    match times.is_sorted_by(|newer, older| newer >= older) {
        true => Ok(()),
        false => Err("is not in the order of time".to_owned()),
    }
}
