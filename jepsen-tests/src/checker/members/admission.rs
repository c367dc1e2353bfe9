//! P28: a private channel admits no outsider, and a former member or a blocked user only briefly. P29: it admits its
//! members, and linearizable lists show the acknowledged changes.

use super::model::{Model, Relation};
use super::server;
use crate::checker::Property;
use crate::history::Nanos;
use crate::history::members::{Action, Entry, Outcome, Refusal};

/// A node serves private channels for five seconds after its last contact with the directory's leader. The sixth
/// second is a margin.
const STALENESS_MAX: Nanos = 6_000_000_000;

pub(super) fn check(model: &Model<'_>, entry: &Entry, add: &mut impl FnMut(Property, String)) {
    if let Some(refusal) = &entry.refusal
        && let Some(property) = property_broken_by(model, entry, refusal)
    {
        add(property, format!("{:?} got {refusal:?}", entry.action));
    }
    if entry.outcome != Outcome::Ok {
        return;
    }
    if let Some(channel) = entry.action.guarded_channel()
        && must_refuse(model.relation(&entry.user, channel), entry)
    {
        add(Property::P28, format!("{channel} admitted a non-member"));
    }
    let mut check_listed = |user: &str, channel: &str, is_listed: bool, is_stale: bool| {
        let relation = model.relation(user, channel);
        let (from, to) = (entry.invoked, entry.returned);
        let what = |state| format!("{user} is {state} member of {channel}, and the list disagrees");
        match (is_listed, is_stale) {
            (true, _) if must_refuse(relation, entry) => add(Property::P28, what("no")),
            (true, false) if relation.is_excluded(from, to) => add(Property::P29, what("no")),
            (false, false) if relation.member_since(from, to).is_some() => {
                add(Property::P29, what("a"))
            }
            _ => {}
        }
    };
    match &entry.action {
        Action::ListMembers { channel, users } => {
            for user in &model.users {
                check_listed(user, channel, users.contains(*user), false);
            }
        }
        Action::ListBlocks {
            channel,
            is_blocked,
        } => check_listed(&entry.user, channel, !is_blocked, false),
        Action::ListChannels { is_stale, channels } => {
            for channel in &model.channels {
                check_listed(&entry.user, channel, channels.contains(*channel), *is_stale);
            }
        }
        Action::ListOwn { is_stale, items } => {
            for channel in &model.channels {
                check_listed(
                    &entry.user,
                    channel,
                    items.contains_key(*channel),
                    *is_stale,
                );
            }
        }
        _ => {}
    }
}

/// Whether no node can have taken the user for a member, from the request's start or its newest message on.
pub(super) fn must_refuse(relation: &Relation<'_>, entry: &Entry) -> bool {
    let posted = match entry.action {
        Action::Read { posted, .. } | Action::Receive { posted, .. } => posted,
        _ => None,
    };
    let served_after = entry.invoked.max(posted.unwrap_or(0));
    relation.is_excluded(served_after.saturating_sub(STALENESS_MAX), entry.returned)
}

fn property_broken_by(model: &Model<'_>, entry: &Entry, refusal: &Refusal) -> Option<Property> {
    let is_transient = matches!(refusal.status, 429 | 500 | 502..);
    let Some(channel) = entry.action.guarded_channel() else {
        if is_transient || server::explains(model, entry, refusal.status, &refusal.problem) {
            return None;
        }
        return Some(match entry.action {
            Action::Join { .. } | Action::Leave | Action::Visit | Action::Invite { .. } => {
                Property::P53
            }
            Action::Create { .. } | Action::Find { .. } => Property::P54,
            _ => Property::P29,
        });
    };
    let relation = model.relation(&entry.user, channel);
    let (status, problem) = match model.conversations.contains(channel) {
        true => (403, "banned"),
        false => (404, "unknown-channel"),
    };
    let is_denial = refusal.status == status && [problem, ""].contains(&refusal.problem.as_str());
    if relation.is_outsider() {
        return (!is_denial && refusal.status != 503).then_some(Property::P28);
    }
    // A lagging node can open a socket, and then apply a removal that a later addition has undone.
    let from = match entry.action {
        Action::Receive { .. } => entry.invoked.saturating_sub(STALENESS_MAX),
        _ => entry.invoked,
    };
    let is_wrong = match is_denial {
        true => relation.member_since(from, entry.returned).is_some(),
        false => !is_transient,
    };
    is_wrong.then_some(Property::P29)
}
