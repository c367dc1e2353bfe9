//! The relation of a user to a channel: grant, ban, membership and read mark (docs/adr/0043).
//!
//! Each relation has its own row, so the cost of a request depends neither on the user's other channels nor on
//! the channel's other members. Before [`MEMBERS_LEVEL`](super::MEMBERS_LEVEL), a channel's grants and bans
//! were stored in the user's row of [`rules`]. Such a rule moves here when it changes.
//!
//! Invariants:
//! - A rule is in the user's row or in a relation, never in both.
//! - A channel's list of members agrees with the stored relations. An unfinished removal from the server
//!   ([`server_members`]) may have ended some of them.
//! - In a private channel, a user is a member if and only if the grant allows reading. A direct conversation also
//!   keeps its former users as members, without rights.
//! - Each change increments the revision, except for the marks of a [`MarkRead`](super::MarkRead). The last
//!   [`CHANGES_KEPT`] changes are recorded.

use accord_types::{Order, Table};
use bincode::{Decode, Encode};

use super::rules::{self, List, Rule, RuleRejection, Scope};
use super::visibility::{self, Visibility};
use super::{departures, get, keys, put, server_members};
use crate::{MachineError, Overlay, View, codec};

/// The maximum number of channels in which one user is a member or has a grant. It bounds the user's lists.
/// Bans do not count, so that nothing can block one.
pub const RELATIONS_MAX: u32 = 100_000;
/// The length of the change log. A node that misses more changes reloads the channels of all its users.
pub const CHANGES_KEPT: u64 = 4_096;

const VERSION: u8 = 1;
/// Adds the number of a removal, and the member's preferences.
const EXTENDED_VERSION: u8 = 2;
/// The `left_at` of a former user of a direct conversation, and of one who has asked to return. No head exceeds them.
const REMOVED: u64 = u64::MAX;
const RETURNING: u64 = u64::MAX - 1;

/// Identifies a channel by the id of its server and its own id.
pub type ChannelIds = ([u8; 16], [u8; 16]);

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Relation {
    /// A bit mask of the granted rights.
    pub rights: u8,
    pub is_banned: bool,
    pub member: Option<Member>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Member {
    /// The user has read the messages up to this `seq`.
    pub read_seq: u64,
    /// The channel's head when the user left a direct conversation. A later message makes it visible again.
    pub left_at: Option<u64>,
    pub preferences: Preferences,
}

/// A member's settings for the inbox. Only clients act on them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub struct Preferences {
    pub is_muted: bool,
    pub is_marked_unread: bool,
}

/// Version 1 of a row: the rights, the ban, and a member's `read_seq` and `left_at`.
type PlainRow = (u8, bool, Option<(u64, Option<u64>)>);

/// The row of a relation.
#[derive(Debug, Clone, Copy)]
struct Stored {
    relation: Relation,
    /// The user's removal from the server that was unfinished when the relation was written.
    removal: Option<u64>,
}

/// A change to a relation. `head` is the channel's head, which becomes the read mark of a new member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub enum Change {
    /// Replaces the rights. A grant that allows reading adds the member, and its revocation removes the member.
    Grant { rights: u8, head: u64 },
    /// Sets or lifts the ban.
    Ban(bool),
    /// Adds the member, with the rights to read and write if the channel is private.
    Join { head: u64 },
    /// Removes the member, with the grant if the channel is private.
    Leave { head: u64 },
    /// Advances a member's read mark.
    Read { seq: u64 },
}

impl Relation {
    #[must_use]
    pub fn rule(&self, (server, channel): ChannelIds) -> Rule {
        Rule {
            scope: Scope::Channel(server, channel),
            rights: self.rights,
            is_banned: self.is_banned,
        }
    }

    /// Returns the relation after a change. The users of a direct conversation are fixed, so it only hides and
    /// reappears.
    #[must_use]
    pub fn changed(mut self, change: Change, visibility: Visibility) -> Relation {
        let joined = |head| Member {
            read_seq: head,
            ..Member::default()
        };
        match (change, visibility) {
            (Change::Ban(is_banned), _) => self.is_banned = is_banned,
            (Change::Read { seq }, _) => {
                if let Some(member) = &mut self.member {
                    member.read_seq = member.read_seq.max(seq);
                }
            }
            (_, Visibility::Direct) if self.rights == 0 => {}
            (Change::Grant { .. }, Visibility::Direct) => {}
            (Change::Join { .. }, Visibility::Direct) => {
                self.member = self.member.map(|member| Member {
                    left_at: None,
                    ..member
                });
            }
            (Change::Leave { head }, Visibility::Direct) => {
                self.member = self.member.map(|member| Member {
                    read_seq: member.read_seq.max(head),
                    left_at: Some(head),
                    ..member
                });
            }
            (Change::Grant { rights, head }, _) => {
                if rules::allows_reading(rights) {
                    self.member.get_or_insert(joined(head));
                } else if rules::allows_reading(self.rights) {
                    self.member = None;
                }
                self.rights = rights;
            }
            (Change::Join { head }, _) => {
                self.member.get_or_insert(joined(head));
                if visibility == Visibility::Private {
                    self.rights |= rules::READ | rules::WRITE;
                }
            }
            (Change::Leave { .. }, Visibility::Public) => self.member = None,
            (Change::Leave { .. }, Visibility::Private) => (self.member, self.rights) = (None, 0),
        }
        self
    }

    /// Returns the relation after a removal from the server. The users of a direct conversation identify it, so
    /// there the user stays a member who never sees it.
    pub(super) fn ended(self, visibility: Visibility) -> Relation {
        let former = self.member.filter(|_| visibility == Visibility::Direct);
        Relation {
            rights: 0,
            is_banned: self.is_banned,
            member: former.map(|member| Member {
                left_at: Some(REMOVED),
                preferences: Preferences::default(),
                ..member
            }),
        }
    }

    /// Returns the relation of a former user of a direct conversation who has asked to return.
    pub(super) fn returning(mut self) -> Relation {
        if let Some(member) = &mut self.member {
            member.left_at = Some(RETURNING);
        }
        self
    }

    /// Returns the relation of a former user of a direct conversation who enters it again.
    pub(super) fn readmitted(mut self) -> Relation {
        if let Some(member) = &mut self.member {
            (member.left_at, self.rights) = (None, rules::READ | rules::WRITE);
        }
        self
    }

    /// Whether the user belongs to a direct conversation, but has been removed from its server.
    #[must_use]
    pub fn is_former(&self) -> bool {
        self.member.is_some_and(|it| it.left_at >= Some(RETURNING))
    }

    /// Whether a former user has opened the conversation since the removal.
    pub(super) fn is_returning(&self) -> bool {
        self.member.is_some_and(|it| it.left_at == Some(RETURNING))
    }

    pub(super) fn is_counted(&self) -> bool {
        self.rights != 0 || self.member.is_some()
    }
}

impl Stored {
    fn find(view: &dyn View, key: &[u8]) -> Result<Option<Stored>, MachineError> {
        let row = view.get(Table::State, key)?;
        row.map(|row| Stored::from_row(&row)).transpose()
    }

    fn from_row(row: &[u8]) -> Result<Stored, MachineError> {
        let decoded = match row.first() {
            Some(&EXTENDED_VERSION) => codec::decode_record(EXTENDED_VERSION, row),
            _ => codec::decode_record(VERSION, row).map(|it| (it, None, Preferences::default())),
        };
        let ((rights, is_banned, member), removal, preferences): (PlainRow, _, _) =
            decoded.map_err(|_| MachineError::Row("relation"))?;
        let member = member.map(|(read_seq, left_at)| Member {
            read_seq,
            left_at,
            preferences,
        });
        let relation = Relation {
            rights,
            is_banned,
            member,
        };
        Ok(Stored { relation, removal })
    }

    fn write(&self, rows: &mut Overlay<'_>, key: Vec<u8>) {
        let Relation {
            rights,
            is_banned,
            member,
        } = self.relation;
        let plain: PlainRow = (
            rights,
            is_banned,
            member.map(|it| (it.read_seq, it.left_at)),
        );
        let preferences = member.unwrap_or_default().preferences;
        match self.removal.is_none() && preferences == Preferences::default() {
            true => put(rows, key, VERSION, &plain),
            false => put(
                rows,
                key,
                EXTENDED_VERSION,
                &(plain, self.removal, preferences),
            ),
        }
    }

    /// Returns the relation as it is in force during the unfinished removal with this number.
    fn in_force(
        &self,
        view: &dyn View,
        (server, channel): ChannelIds,
        removal: Option<u64>,
    ) -> Result<Relation, MachineError> {
        if removal.is_none() || removal == self.removal {
            return Ok(self.relation);
        }
        let visibility = visibility::of(view, &server, &channel)?;
        Ok(self
            .relation
            .ended(visibility.unwrap_or(Visibility::Public)))
    }
}

/// Returns a user's relation to a channel, or `None` if it has no row.
///
/// # Errors
/// If the rows cannot be read.
pub fn relation(
    view: &dyn View,
    user: &str,
    channel: ChannelIds,
) -> Result<Option<Relation>, MachineError> {
    // Read the removal first. It may otherwise finish after the read of a relation that it has ended.
    let removal = server_members::unfinished(view, user, channel.0)?;
    let stored = Stored::find(view, &keys::relation(user, channel))?;
    stored
        .map(|it| it.in_force(view, channel, removal))
        .transpose()
}

/// Returns up to `limit` of a user's relations after the channel `after`, in one server or in all.
///
/// # Errors
/// If the rows cannot be read.
pub fn of_user(
    view: &dyn View,
    user: &str,
    server: Option<[u8; 16]>,
    after: Option<ChannelIds>,
    limit: usize,
) -> Result<Vec<(ChannelIds, Relation)>, MachineError> {
    let range = keys::relations(user, server, after);
    let (from, to) = range.bounds();
    let has_removals = server_members::Removals::of(view)?.unfinished > 0;
    let rows = view.scan(Table::State, from, to, Order::Ascending, limit)?;
    let decode = |(key, row): (Vec<u8>, Vec<u8>)| {
        let channel = keys::parse_relation(&key).ok_or(MachineError::Row("relation"))?;
        let found = match has_removals {
            true => relation(view, user, channel)?.unwrap_or_default(),
            false => Stored::from_row(&row)?.relation,
        };
        Ok((channel, found))
    };
    rows.into_iter().map(decode).collect()
}

/// Returns the revision of the last change, or 0 before the first.
///
/// # Errors
/// If the rows cannot be read.
pub fn revision(view: &dyn View) -> Result<u64, MachineError> {
    let key = keys::relation_revision();
    Ok(get(view, &key, VERSION, "relation revision")?.unwrap_or(0))
}

/// Returns the relation that changed at `revision`, or `None` if the change log does not have that revision.
///
/// # Errors
/// If the rows cannot be read.
pub fn changed(
    view: &dyn View,
    revision: u64,
) -> Result<Option<(String, ChannelIds)>, MachineError> {
    let key = keys::relation_change(revision % CHANGES_KEPT);
    let slot: Option<(u64, _)> = get(view, &key, VERSION, "relation change")?;
    Ok(slot.and_then(|(stored, change)| (stored == revision).then_some(change)))
}

/// Returns the number of marks that [`MarkRead`](super::MarkRead) commands have added to the log.
///
/// # Errors
/// If the rows cannot be read.
pub fn mark_count(view: &dyn View) -> Result<u64, MachineError> {
    Ok(get(view, &keys::mark_count(), VERSION, "mark count")?.unwrap_or(0))
}

/// Advances read marks. It creates no relation, so it need not check that a channel still exists.
pub(super) fn advance_marks<'a>(
    rows: &mut Overlay<'_>,
    marks: impl Iterator<Item = (ChannelIds, &'a str, u64)>,
) -> Result<(), MachineError> {
    let mut count = mark_count(rows)?;
    for (channel, user, seq) in marks {
        count += 1;
        let key = keys::relation(user, channel);
        if let Some(mut stored) = Stored::find(rows, &key)?
            && let Some(member) = stored
                .relation
                .member
                .as_mut()
                .filter(|it| it.read_seq < seq)
        {
            member.read_seq = seq;
            stored.write(rows, key);
        }
    }
    put(rows, keys::mark_count(), VERSION, &count);
    Ok(())
}

/// Whether the user may gain another relation.
pub(super) fn has_room(view: &dyn View, user: &str) -> Result<bool, MachineError> {
    Ok(count(view, user)? < RELATIONS_MAX)
}

/// Replaces a user's relation to a channel with the result of `change`.
pub(super) fn update(
    rows: &mut Overlay<'_>,
    user: &str,
    channel: ChannelIds,
    change: impl FnOnce(Relation) -> Relation,
) -> Result<Result<(), RuleRejection>, MachineError> {
    let scope = Scope::Channel(channel.0, channel.1);
    let key = keys::relation(user, channel);
    let removal = server_members::unfinished(rows, user, channel.0)?;
    let stored = Stored::find(rows, &key)?;
    let (old, in_force) = match stored {
        Some(stored) => (stored.relation, stored.in_force(rows, channel, removal)?),
        None => unmoved(rows, user, scope).map(|old| (old, old))?,
    };
    let new = change(in_force);
    if new == old && new == in_force {
        return Ok(Ok(()));
    }
    let was_counted = stored.is_some() && old.is_counted();
    if !old.is_counted() && new.is_counted() && !has_room(rows, user)? {
        return Ok(Err(RuleRejection::TooManyRules));
    }
    if was_counted != new.is_counted() {
        add_to_count(rows, user, if was_counted { -1 } else { 1 })?;
    }
    if stored.is_none() && old != Relation::default() {
        rules::remove_from_row(rows, user, scope)?;
    }
    match new == Relation::default() {
        true => rows.delete(Table::State, key),
        false => Stored {
            relation: new,
            removal,
        }
        .write(rows, key),
    }
    for (list, was, is) in [
        (List::Grants, old.rights, new.rights),
        (List::Bans, old.is_banned.into(), new.is_banned.into()),
        (
            List::Members,
            old.member.is_some().into(),
            new.member.is_some().into(),
        ),
    ] {
        if was != is {
            rules::set_listed(rows, list, scope, user, is);
        }
    }
    // A removal records one change for all the relations that it ends.
    if new.rule(channel) != in_force.rule(channel) {
        rules::record_change(rows, user)?;
    }
    departures::record(rows, user, channel, (old, new))?;
    let revision = revision(rows)? + 1;
    put(rows, keys::relation_revision(), VERSION, &revision);
    let slot = keys::relation_change(revision % CHANGES_KEPT);
    put(rows, slot, VERSION, &(revision, (user, channel)));
    Ok(Ok(()))
}

/// Returns the rule that is still in the user's row, as a relation.
fn unmoved(view: &dyn View, user: &str, scope: Scope) -> Result<Relation, MachineError> {
    let rules = rules::of_user(view, user)?;
    let rule = rules.iter().find(|rule| rule.scope == scope);
    Ok(rule.map_or_else(Relation::default, |rule| Relation {
        rights: rule.rights,
        is_banned: rule.is_banned,
        member: None,
    }))
}

fn count(view: &dyn View, user: &str) -> Result<u32, MachineError> {
    let key = keys::relation_count(user);
    Ok(get(view, &key, VERSION, "relation count")?.unwrap_or(0))
}

fn add_to_count(rows: &mut Overlay<'_>, user: &str, change: i32) -> Result<(), MachineError> {
    match count(rows, user)?.saturating_add_signed(change) {
        0 => rows.delete(Table::State, keys::relation_count(user)),
        count => put(rows, keys::relation_count(user), VERSION, &count),
    }
    Ok(())
}
