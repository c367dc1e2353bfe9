//! P30: a read mark is durable, never moves back, and comes from its user or from joining.

use super::model::Model;
use crate::checker::Property;
use crate::history::members::{Action, Entry, Outcome};

pub(super) fn check(model: &Model<'_>, entry: &Entry, add: &mut impl FnMut(Property, String)) {
    check_confirmation(model, entry, add);
    check_list(model, entry, add);
}

/// A former member may be confirmed 0. Nobody sends a mark above the head, so a member's is never lowered.
fn check_confirmation(model: &Model<'_>, entry: &Entry, add: &mut impl FnMut(Property, String)) {
    let Action::SocketMark {
        channel,
        seq,
        confirmed: Some(confirmed),
    } = &entry.action
    else {
        return;
    };
    let relation = model.relation(&entry.user, channel);
    let is_lowered = confirmed < seq
        && relation
            .member_since(entry.invoked, entry.returned)
            .is_some();
    if is_lowered || (*confirmed > 0 && !has_origin(model, entry, channel, *confirmed)) {
        add(
            Property::P30,
            format!("{channel} confirmed {confirmed} for the mark {seq}"),
        );
    }
}

fn check_list(model: &Model<'_>, list: &Entry, add: &mut impl FnMut(Property, String)) {
    let Action::ListOwn { is_stale, items } = &list.action else {
        return;
    };
    for (channel, item) in items {
        let mut add = |what: &str| add(Property::P30, format!("{channel} has {item:?}, {what}"));
        if item.unread != item.head.saturating_sub(item.read_seq) {
            add("whose count is wrong");
        }
        if !has_origin(model, list, channel, item.read_seq) {
            add("whose mark nobody sent");
        }
        if !is_stale
            && let Some((earlier, seq)) = highest_before(model, list, channel)
            && item.read_seq < seq
        {
            let (name, node) = (earlier.action.name(), earlier.node);
            add(&format!("after a {name} with {seq} on node {node}"));
        }
    }
}

/// Whether the user sent this mark, or it can be the head at which the user joined.
fn has_origin(model: &Model<'_>, list: &Entry, channel: &str, mark: u64) -> bool {
    let relation = model.relation(&list.user, channel);
    let has_begun = |write: &Entry| write.invoked <= list.returned;
    let is_join = |addition: &Entry| {
        let until = addition.effective_until().unwrap_or(0).min(list.returned);
        has_begun(addition) && mark <= model.head_max(channel, until)
    };
    let mut sent = relation.marks_sent.iter();
    sent.any(|(write, seq)| *seq == mark && has_begun(write)) || relation.additions().any(is_join)
}

/// The highest mark that was acknowledged or listed before the list began, during the same membership.
fn highest_before<'a>(
    model: &'a Model<'_>,
    list: &'a Entry,
    channel: &'a str,
) -> Option<(&'a Entry, u64)> {
    let relation = model.relation(&list.user, channel);
    let since = relation.member_since(list.invoked, list.returned)?;
    let marks = relation.marks_sent.iter().chain(&relation.marks_listed);
    let earlier = marks.filter(|(it, _)| {
        it.outcome == Outcome::Ok && it.invoked > since && it.returned < list.invoked
    });
    earlier.copied().max_by_key(|(_, seq)| *seq)
}
