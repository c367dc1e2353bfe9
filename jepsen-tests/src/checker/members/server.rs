//! P53: a server for members only admits exactly its members, and an invitation no more users than its limit.

use std::collections::{BTreeMap, BTreeSet};

use super::model::Model;
use crate::checker::Property;
use crate::history::Nanos;
use crate::history::members::{Action, Entry, Outcome};

/// An invitation with a limit. Each of its guests uses no other way into the server.
#[derive(Default)]
pub(super) struct Invitation<'h> {
    pub(super) uses_max: u64,
    /// The acceptances, except those that certainly failed.
    pub(super) accepts: Vec<&'h Entry>,
}

pub(super) type Invitations<'h> = BTreeMap<&'h str, Invitation<'h>>;

pub(super) fn check(model: &Model<'_>, entry: &Entry, add: &mut impl FnMut(Property, String)) {
    if entry.outcome != Outcome::Ok {
        return;
    }
    let mut add = |what: String| add(Property::P53, what);
    let (from, to) = (entry.invoked, entry.returned);
    let is_excluded = |user| model.in_server(user).is_excluded(from, to);
    match &entry.action {
        Action::Visit if is_excluded(&entry.user) => {
            add("the public channel admitted a non-member".to_owned())
        }
        Action::Add { channel } if model.has_server_members() && is_excluded(&entry.user) => {
            add(format!("{channel} took a non-member of the server"));
        }
        Action::ListServerMembers { users } => {
            for user in &model.users {
                let is_wrong = match users.contains(*user) {
                    true => is_excluded(user),
                    false => model.in_server(user).member_since(from, to).is_some(),
                };
                if is_wrong {
                    add(format!("the list is wrong about {user}: {users:?}"));
                }
            }
        }
        Action::Invite {
            invitation,
            uses_max,
        } => {
            let accepts = model.invitations[invitation.as_str()].accepts.iter();
            let admitted = users(accepts.filter(|it| {
                it.outcome == Outcome::Ok || model.listed_in_server.contains(&*it.user)
            }));
            if admitted.len() as u64 > *uses_max {
                add(format!(
                    "{invitation} has {uses_max} uses, and admitted {admitted:?}"
                ));
            }
        }
        Action::ListUses {
            invitation: id,
            uses,
        } => {
            let Some(invitation) = model.invitations.get(id.as_str()) else {
                return;
            };
            let certain = invitation
                .accepts
                .iter()
                .filter(|it| it.outcome == Outcome::Ok && it.returned < from);
            let least = users(certain).len() as u64;
            let most = invitation
                .uses_max
                .min(invitation.possible_users(to).len() as u64);
            if uses.is_none_or(|uses| uses < least || uses > most) {
                add(format!(
                    "{id} is listed with {uses:?} uses, instead of {least} to {most}"
                ));
            }
        }
        _ => {}
    }
}

/// Whether the state of the server's members explains a refusal that is not transient.
pub(super) fn explains(model: &Model<'_>, entry: &Entry, status: u16, problem: &str) -> bool {
    let may_be_outside = |from| {
        let relation = model.in_server(&entry.user);
        model.has_server_members() && relation.member_since(from, entry.returned).is_none()
    };
    match (&entry.action, status, problem) {
        (Action::Add { .. }, 409, "not-a-member")
        | (Action::Visit | Action::ListChannels { .. }, 403, "forbidden") => {
            may_be_outside(entry.invoked)
        }
        (
            Action::Join {
                invitation: Some(id),
            },
            410,
            "invite-used-up",
        ) => {
            let invitation = model.invitations.get(id.as_str());
            may_be_outside(entry.invoked)
                && invitation.is_some_and(|it| {
                    let mut others = it.possible_users(entry.returned);
                    others.remove(&*entry.user);
                    others.len() as u64 >= it.uses_max
                })
        }
        _ => false,
    }
}

impl Invitation<'_> {
    /// Returns the guests who can have used it by this time.
    fn possible_users(&self, at: Nanos) -> BTreeSet<&str> {
        users(self.accepts.iter().filter(|it| it.invoked <= at))
    }
}

fn users<'h>(accepts: impl Iterator<Item = &'h &'h Entry>) -> BTreeSet<&'h str> {
    accepts.map(|it| it.user.as_str()).collect()
}
