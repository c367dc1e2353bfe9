//! Decides when a user was certainly a member of a channel or of the server, and when certainly not.
//!
//! A removal from the server counts as a removal from each of its channels. A block counts as a removal from the
//! direct conversation, and its end as an addition.
//!
//! One client makes all changes that concern a user, one at a time.
//! A change with an unknown outcome can take effect at any later time,
//! for example when a paused node resumes. After it, the opposite state is never certain again.

use std::collections::{BTreeMap, BTreeSet};

use super::server::Invitations;
use crate::history::Nanos;
use crate::history::members::{Action, Entry, Outcome};

#[derive(Default)]
pub(super) struct Model<'h> {
    pub(super) users: BTreeSet<&'h str>,
    pub(super) channels: BTreeSet<&'h str>,
    /// The direct conversations in which a user was blocked.
    pub(super) conversations: BTreeSet<&'h str>,
    pub(super) invitations: Invitations<'h>,
    /// The users whom any list showed as members of the server.
    pub(super) listed_in_server: BTreeSet<&'h str>,
    /// The memberships of the server, by user.
    server: BTreeMap<&'h str, Relation<'h>>,
    /// By user and channel.
    relations: BTreeMap<(&'h str, &'h str), Relation<'h>>,
    /// The sorted invocation times of each channel's posts, except those that certainly failed.
    posts: BTreeMap<&'h str, Vec<Nanos>>,
    unrelated: Relation<'h>,
}

/// The writes that concern one user in one channel, except those that certainly failed.
#[derive(Default)]
pub(super) struct Relation<'h> {
    /// Additions and removals.
    changes: Vec<&'h Entry>,
    pub(super) marks_sent: Vec<(&'h Entry, u64)>,
    /// The marks in linearizable lists and in confirmations.
    pub(super) marks_listed: Vec<(&'h Entry, u64)>,
}

impl<'h> Model<'h> {
    pub(super) fn new(entries: &'h [Entry]) -> Self {
        let mut model = Self::default();
        for entry in entries {
            model.users.insert(&entry.user);
            if entry.outcome != Outcome::Fail {
                model.add(entry);
            }
        }
        for ((user, _), relation) in &mut model.relations {
            let changes = model
                .server
                .get(user)
                .into_iter()
                .flat_map(|it| &it.changes);
            relation
                .changes
                .extend(changes.filter(|it| !is_addition(it)));
        }
        for posts in model.posts.values_mut() {
            posts.sort_unstable();
        }
        model
    }

    pub(super) fn relation<'a>(&'a self, user: &'a str, channel: &'a str) -> &'a Relation<'a> {
        let found = self.relations.get(&(user, channel));
        found.unwrap_or(&self.unrelated)
    }

    pub(super) fn in_server(&self, user: &str) -> &Relation<'h> {
        self.server.get(user).unwrap_or(&self.unrelated)
    }

    /// Whether the server was for members only. An older program has no such servers.
    pub(super) fn has_server_members(&self) -> bool {
        !self.server.is_empty()
    }

    /// An upper bound of a channel's head at a time.
    pub(super) fn head_max(&self, channel: &str, at: Nanos) -> u64 {
        let posts = self.posts.get(channel);
        posts.map_or(0, |posts| posts.partition_point(|it| *it <= at) as u64)
    }

    fn add(&mut self, entry: &'h Entry) {
        let key = |channel: &'h String| (entry.user.as_str(), channel.as_str());
        match &entry.action {
            Action::Add { channel } | Action::Remove { channel } => {
                self.channels.insert(channel);
                let relation = self.relations.entry(key(channel)).or_default();
                relation.changes.push(entry);
            }
            Action::Block { channel } | Action::Unblock { channel } => {
                self.conversations.insert(channel);
                let relation = self.relations.entry(key(channel)).or_default();
                relation.changes.push(entry);
            }
            Action::Join { .. } | Action::Leave => {
                self.server
                    .entry(&entry.user)
                    .or_default()
                    .changes
                    .push(entry);
                if let Action::Join {
                    invitation: Some(id),
                } = &entry.action
                {
                    self.invitations.entry(id).or_default().accepts.push(entry);
                }
            }
            Action::Invite {
                invitation,
                uses_max,
            } => {
                self.invitations.entry(invitation).or_default().uses_max = *uses_max;
            }
            Action::ListServerMembers { users } => self
                .listed_in_server
                .extend(users.iter().map(String::as_str)),
            Action::Post { channel } => self.posts.entry(channel).or_default().push(entry.invoked),
            Action::Mark { channel, seq } => {
                let relation = self.relations.entry(key(channel)).or_default();
                relation.marks_sent.push((entry, *seq));
            }
            Action::SocketMark {
                channel,
                seq,
                confirmed,
            } => {
                let relation = self.relations.entry(key(channel)).or_default();
                relation.marks_sent.push((entry, *seq));
                relation
                    .marks_listed
                    .extend(confirmed.map(|seq| (entry, seq)));
            }
            Action::ListOwn {
                is_stale: false,
                items,
            } => {
                for (channel, item) in items {
                    let relation = self.relations.entry(key(channel)).or_default();
                    relation.marks_listed.push((entry, item.read_seq));
                }
            }
            _ => {}
        }
    }
}

impl Relation<'_> {
    /// If the user was certainly a member from `from` to `to`, returns the time since which that has been so.
    pub(super) fn member_since(&self, from: Nanos, to: Nanos) -> Option<Nanos> {
        let last = self.last_change(from).filter(|it| is_addition(it))?;
        (!self.may_undo(last, to)).then_some(last.returned)
    }

    /// Whether the user was certainly no member from `from` to `to`.
    pub(super) fn is_excluded(&self, from: Nanos, to: Nanos) -> bool {
        match self.last_change(from) {
            Some(last) => !is_addition(last) && !self.may_undo(last, to),
            None => self.additions().all(|it| it.invoked > to),
        }
    }

    pub(super) fn is_outsider(&self) -> bool {
        self.additions().next().is_none()
    }

    pub(super) fn additions(&self) -> impl Iterator<Item = &Entry> {
        self.changes.iter().copied().filter(|it| is_addition(it))
    }

    /// The last change that was acknowledged before a time.
    fn last_change(&self, before: Nanos) -> Option<&Entry> {
        let changes = self.changes.iter().copied();
        let acknowledged = changes.filter(|it| it.outcome == Outcome::Ok && it.returned < before);
        acknowledged.max_by_key(|it| it.returned)
    }

    /// Whether an opposite change can have taken effect after `last`, and by the time `to`.
    fn may_undo(&self, last: &Entry, to: Nanos) -> bool {
        self.changes.iter().any(|it| {
            is_addition(it) != is_addition(last)
                && it.invoked <= to
                && it.effective_until() > Some(last.invoked)
        })
    }
}

fn is_addition(entry: &Entry) -> bool {
    matches!(
        entry.action,
        Action::Add { .. } | Action::Join { .. } | Action::Unblock { .. }
    )
}
