//! The grants and bans of users. The API layer defines what each right allows.
//!
//! A user's rules are in one row, except for the channel rules that [`members`] stores.
//!
//! Invariants:
//! - A user's row and the per-scope lists agree, except for a user who is being deleted.
//! - A rule with no rights and no ban is not stored.
//! - Each change increments the revision. The affected user is recorded for the last [`CHANGES_KEPT`]
//!   revisions.

use std::mem::discriminant;
use std::ops::Bound;

use accord_types::{Order, Table};
use bincode::{Decode, Encode};

use super::{get, keys, members, put};
use crate::{MachineError, Overlay, View, codec};

/// The bits of the rights on which memberships and scheduled messages depend.
pub const READ: u8 = 1;
pub const WRITE: u8 = 2;
/// Includes the other two.
pub const MANAGE: u8 = 4;

/// The maximum number of server grants in a user's row, and separately of channel grants. Each request of the
/// user reads all of them.
pub const GRANTS_MAX: usize = 1_000;
/// The maximum number of one user's channel bans, and separately of server bans. Bans have their own limit,
/// so grants can never block a ban.
pub const BANS_MAX: usize = 1_000;
/// The length of the change log. A node that misses more changes rechecks all its users.
pub const CHANGES_KEPT: u64 = 1_024;

const RULES_VERSION: u8 = 1;

/// The scope of a rule: the cluster, a server or a channel.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub enum Scope {
    /// The whole cluster.
    All,
    /// A server and all its channels.
    Server([u8; 16]),
    /// One channel, given as the server id and the channel id.
    Channel([u8; 16], [u8; 16]),
}

/// One user's rights and ban in one scope.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Rule {
    pub scope: Scope,
    /// A bit mask of the granted rights.
    pub rights: u8,
    pub is_banned: bool,
}

/// An update to either the rights or the ban of a rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub enum Change {
    /// Replaces the rights. 0 revokes the grant.
    Grant(u8),
    /// Sets or lifts the ban.
    Ban(bool),
}

/// Selects one of a scope's lists of users.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum List {
    /// Users with a grant.
    Grants,
    /// Banned users.
    Bans,
    /// The members of a channel.
    Members,
}

#[must_use]
pub fn allows_reading(rights: u8) -> bool {
    rights & (READ | MANAGE) != 0
}

/// Returns the rules of a user that can apply in `scope`, and possibly others.
///
/// # Errors
/// If the rows cannot be read.
pub fn in_scope(view: &dyn View, user: &str, scope: Scope) -> Result<Vec<Rule>, MachineError> {
    // A rule moves from the user's row to a relation, so this order cannot miss it.
    let mut rules = of_user(view, user)?;
    if let Scope::Channel(server, channel) = scope
        && let Some(relation) = members::relation(view, user, (server, channel))?
    {
        rules.retain(|rule| rule.scope != scope);
        rules.push(relation.rule((server, channel)));
    }
    Ok(rules)
}

/// Returns the rules in a user's row.
///
/// # Errors
/// If the rows cannot be read.
pub fn of_user(view: &dyn View, user: &str) -> Result<Vec<Rule>, MachineError> {
    Ok(get(view, &keys::rules(user), RULES_VERSION, "rules")?.unwrap_or_default())
}

/// Returns up to `limit` users of a list whose names sort after `after`. Each user comes with the granted
/// rights, or with 1 in the other lists.
///
/// # Errors
/// If the rows cannot be read.
pub fn listed(
    view: &dyn View,
    list: List,
    scope: Scope,
    after: &str,
    limit: usize,
) -> Result<Vec<(String, u8)>, MachineError> {
    let prefix = keys::listed(list, scope, "");
    let from = keys::listed(list, scope, after);
    // 0xff never occurs in UTF-8, so this key sorts after every name.
    let to = [&prefix[..], &[0xff]].concat();
    let (from, to) = (Bound::Excluded(&from[..]), Bound::Excluded(&to[..]));
    let rows = view.scan(Table::State, from, to, Order::Ascending, limit)?;
    let decode = |(key, row): (Vec<u8>, Vec<u8>)| {
        let user = str::from_utf8(key.strip_prefix(&prefix[..])?).ok()?;
        Some((
            user.to_owned(),
            codec::decode_record(RULES_VERSION, &row).ok()?,
        ))
    };
    let users: Option<Vec<_>> = rows.into_iter().map(decode).collect();
    users.ok_or(MachineError::Row("rule list"))
}

/// Returns the revision of the last change, or 0 before the first.
///
/// # Errors
/// If the rows cannot be read.
pub fn revision(view: &dyn View) -> Result<u64, MachineError> {
    Ok(get(view, &keys::revision(), RULES_VERSION, "rule revision")?.unwrap_or(0))
}

/// Returns the user whose rule changed at `revision`, or `None` if the change log does not have that
/// revision.
///
/// # Errors
/// If the rows cannot be read.
pub fn changed(view: &dyn View, revision: u64) -> Result<Option<String>, MachineError> {
    get(view, &keys::change(revision), RULES_VERSION, "rule change")
}

/// The reason why a grant or ban was not changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode, thiserror::Error)]
pub enum RuleRejection {
    #[error("the user has too many grants or bans")]
    TooManyRules,
}

pub(super) fn change(
    overlay: &mut Overlay<'_>,
    user: &str,
    scope: Scope,
    change: Change,
) -> Result<Result<(), RuleRejection>, MachineError> {
    let mut rules = of_user(overlay, user)?;
    let nothing = Rule {
        scope,
        rights: 0,
        is_banned: false,
    };
    let place = rules.iter().position(|rule| rule.scope == scope);
    let old = place.map_or(nothing, |place| rules.remove(place));
    let (new, list, value) = match change {
        Change::Grant(rights) => (Rule { rights, ..old }, List::Grants, rights),
        Change::Ban(is_banned) => (Rule { is_banned, ..old }, List::Bans, u8::from(is_banned)),
    };
    if new == old {
        return Ok(Ok(()));
    }
    rules.extend((new != nothing).then_some(new));
    // Each kind of scope has its own limit, so channel rules cannot crowd out server or cluster rules.
    let alike = rules
        .iter()
        .filter(|rule| discriminant(&rule.scope) == discriminant(&scope));
    let grants = alike.clone().filter(|rule| rule.rights != 0);
    let bans = alike.filter(|rule| rule.is_banned);
    if grants.count() > GRANTS_MAX || bans.count() > BANS_MAX {
        return Ok(Err(RuleRejection::TooManyRules));
    }
    store(overlay, user, &rules);
    set_listed(overlay, list, scope, user, value);
    record_change(overlay, user).map(Ok)
}

/// Removes a rule from the user's row, and leaves the lists unchanged.
pub(super) fn remove_from_row(
    overlay: &mut Overlay<'_>,
    user: &str,
    scope: Scope,
) -> Result<(), MachineError> {
    let mut rules = of_user(overlay, user)?;
    rules.retain(|rule| rule.scope != scope);
    store(overlay, user, &rules);
    Ok(())
}

/// Revokes the grants in the user's row for a server and its channels, and returns whether there were any. The caller
/// records the change.
pub(super) fn revoke_in_server(
    overlay: &mut Overlay<'_>,
    user: &str,
    server: [u8; 16],
) -> Result<bool, MachineError> {
    let (mut rules, mut has_changed) = (of_user(overlay, user)?, false);
    for rule in rules.iter_mut().filter(|rule| rule.rights != 0) {
        if matches!(rule.scope, Scope::Server(id) | Scope::Channel(id, _) if id == server) {
            (rule.rights, has_changed) = (0, true);
            set_listed(overlay, List::Grants, rule.scope, user, 0);
        }
    }
    if has_changed {
        rules.retain(|rule| rule.rights != 0 || rule.is_banned);
        store(overlay, user, &rules);
    }
    Ok(has_changed)
}

/// Bans a user from the cluster without adding the user to the list of bans, until [`keep_only_bans`].
pub(super) fn suspend(overlay: &mut Overlay<'_>, user: &str) -> Result<(), MachineError> {
    let mut rules = of_user(overlay, user)?;
    match rules.iter_mut().find(|rule| rule.scope == Scope::All) {
        Some(rule) => rule.is_banned = true,
        None => rules.push(Rule {
            scope: Scope::All,
            rights: 0,
            is_banned: true,
        }),
    }
    store(overlay, user, &rules);
    record_change(overlay, user)
}

/// Whether the list of the cluster's bans has this name. The ban during a user's deletion is not in it.
///
/// # Errors
/// If the rows cannot be read.
pub fn has_listed_ban(view: &dyn View, name: &str) -> Result<bool, MachineError> {
    let row = view.get(Table::State, &keys::listed(List::Bans, Scope::All, name))?;
    Ok(row.is_some())
}

/// Revokes all grants in the user's row, and ends the ban of [`suspend`].
pub(super) fn keep_only_bans(overlay: &mut Overlay<'_>, user: &str) -> Result<(), MachineError> {
    let is_listed = has_listed_ban(overlay, user)?;
    let mut rules = of_user(overlay, user)?;
    for rule in &mut rules {
        if std::mem::take(&mut rule.rights) != 0 {
            set_listed(overlay, List::Grants, rule.scope, user, 0);
        }
    }
    rules.retain(|rule| rule.is_banned && (rule.scope != Scope::All || is_listed));
    store(overlay, user, &rules);
    record_change(overlay, user)
}

/// Sets a user's value in a list. 0 removes the user.
pub(super) fn set_listed(
    overlay: &mut Overlay<'_>,
    list: List,
    scope: Scope,
    user: &str,
    value: u8,
) {
    let key = keys::listed(list, scope, user);
    match value {
        0 => overlay.delete(Table::State, key),
        _ => put(overlay, key, RULES_VERSION, &value),
    }
}

pub(super) fn record_change(overlay: &mut Overlay<'_>, user: &str) -> Result<(), MachineError> {
    let revision = record_change_of_all(overlay)?;
    put(overlay, keys::change(revision), RULES_VERSION, &user);
    Ok(())
}

/// Adds a revision that names no user, so that every node rechecks all its users. Returns the revision.
pub(super) fn record_change_of_all(overlay: &mut Overlay<'_>) -> Result<u64, MachineError> {
    let revision = revision(overlay)? + 1;
    put(overlay, keys::revision(), RULES_VERSION, &revision);
    if revision > CHANGES_KEPT {
        overlay.delete(Table::State, keys::change(revision - CHANGES_KEPT));
    }
    Ok(revision)
}

fn store(overlay: &mut Overlay<'_>, user: &str, rules: &[Rule]) {
    match rules.is_empty() {
        true => overlay.delete(Table::State, keys::rules(user)),
        false => put(overlay, keys::rules(user), RULES_VERSION, &rules),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;
    use crate::testing::Rows;

    const USERS: [&str; 3] = ["a", "ab", "ü"];
    const SCOPES: [Scope; 3] = [
        Scope::All,
        Scope::Server([0; 16]),
        Scope::Channel([0; 16], [0; 16]),
    ];

    #[test]
    fn golden_rows() {
        let rows = Rows::default();
        let mut overlay = Overlay::new(&rows);
        change(&mut overlay, "a", Scope::Server([7; 16]), Change::Grant(3))
            .unwrap()
            .unwrap();
        let all = overlay.scan(
            Table::State,
            Bound::Unbounded,
            Bound::Unbounded,
            Order::Ascending,
            9,
        );
        let around_id = |before: &[u8], after: &[u8]| [before, &[7; 16], after].concat();
        let expected = [
            (vec![0x17, b'a'], around_id(&[1, 1, 1], &[3, 0])),
            (around_id(&[0x18, 1], b"a"), vec![1, 3]),
            (vec![0x1a], vec![1, 1]),
            (vec![0x1b, 0, 0, 0, 0, 0, 0, 0, 1], vec![1, 1, b'a']),
        ];
        assert_eq!(all.unwrap(), expected);
    }

    #[test]
    fn grants_and_changes_are_bounded_and_a_ban_still_fits() {
        let rows = Rows::default();
        let mut overlay = Overlay::new(&rows);
        let server = |number: usize| Scope::Server((number as u128).to_be_bytes());
        let mut set = |number, to| change(&mut overlay, "a", server(number), to).unwrap();
        for number in 0..GRANTS_MAX {
            assert_eq!(set(number, Change::Grant(1)), Ok(()));
        }
        assert_eq!(
            set(GRANTS_MAX, Change::Grant(1)),
            Err(RuleRejection::TooManyRules)
        );
        for number in GRANTS_MAX..=CHANGES_KEPT as usize {
            assert_eq!(set(number, Change::Ban(true)), Ok(()));
        }
        assert_eq!(changed(&overlay, 1).unwrap(), None);
        assert_eq!(changed(&overlay, 2).unwrap().as_deref(), Some("a"));
    }

    proptest! {
        #[test]
        fn rows_and_lists_say_what_was_set_last(
            steps in prop::collection::vec((0..3_usize, 0..3_usize, any::<bool>(), 0..3_u8), 0..40),
        ) {
            let rows = Rows::default();
            let mut overlay = Overlay::new(&rows);
            let mut model = BTreeMap::new();
            for (user, scope, is_ban, value) in steps {
                let value = if is_ban { value % 2 } else { value };
                let to = if is_ban { Change::Ban(value == 1) } else { Change::Grant(value) };
                change(&mut overlay, USERS[user], SCOPES[scope], to).unwrap().unwrap();
                model.insert((USERS[user], scope, is_ban), value);
            }
            for (place, scope) in SCOPES.into_iter().enumerate() {
                let value = |user, is_ban| model.get(&(user, place, is_ban)).copied().unwrap_or(0);
                for (list, is_ban) in [(List::Grants, false), (List::Bans, true)] {
                    let mut expected = USERS.map(|user| (user.to_owned(), value(user, is_ban))).to_vec();
                    expected.retain(|(_, value)| *value != 0);
                    prop_assert_eq!(listed(&overlay, list, scope, "", 9).unwrap(), expected);
                }
                for user in USERS {
                    let rule = of_user(&overlay, user).unwrap().into_iter().find(|rule| rule.scope == scope);
                    let expected = Some((value(user, false), value(user, true) == 1));
                    let found = rule.map(|rule| (rule.rights, rule.is_banned));
                    prop_assert_eq!(found, expected.filter(|rule| *rule != (0, false)));
                }
            }
        }
    }
}
