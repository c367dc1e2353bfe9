//! The keys of the directory's rows, which are all in `Table::State`.
//!
//! | key | value |
//! |---|---|
//! | `01` | head |
//! | `02` node u64 BE | the node's newest session, see `session.rs` |
//! | `10` ordinal u64 BE | server |
//! | `11` server (16 bytes) | the server's ordinal |
//! | `12` server (16 bytes), ordinal u64 BE | channel; the ordinal includes its visibility |
//! | `13` channel (16 bytes) | the channel's [`ChannelKey`] |
//! | `14` group u64 BE | the [`ChannelKey`] of the group's channel |
//! | `15` node u64 BE | node |
//! | `16` | the active feature level |
//! | `17` user | the user's rules, except for those in relations |
//! | `18` scope, user | the granted rights |
//! | `19` scope, user | a ban |
//! | `1a` | the revision of the last rule change |
//! | `1b` revision u64 BE | the user whose rule changed |
//! | `1c` object | topic and data |
//! | `1d` object | retention policy |
//! | `1e` object | the idempotency keys of the last updates |
//! | `1f` object | the number of times that the key of this first id was released |
//! | `20` object | the first id of the key that created the object, if that differs from its id |
//! | `21` object | tombstone |
//! | `22` object | an unfinished purge: the last key that it removed |
//! | `23` | the number of deletions |
//! | `24` number u64 BE | deletion |
//! | `25` | the revision of the last retention change |
//! | `26` revision u64 BE | the object whose retention policy changed |
//! | `27` | the roster |
//! | `28` | the idempotency keys of the last cluster changes |
//! | `29` group u64 BE | the placement of a channel that has moved |
//! | `2a` | the groups with a move in progress |
//! | `2b` | the revision of the last placement change |
//! | `2c` slot u64 BE | a revision, and the group whose placement changed in it |
//! | `2d` | the state of backups, and of a restore |
//! | `2e` length of user u16 BE, user, server, channel (16 bytes each) | the user's relation to the channel |
//! | `2f` scope, user | a member |
//! | `30` user | the number of the user's relations |
//! | `31` | the revision of the last relation change |
//! | `32` slot u64 BE | a revision, and the relation that changed in it |
//! | `33` | exists once a private or direct channel has been created |
//! | `34` user | profile |
//! | `35` | the number of departures |
//! | `36` slot u64 BE | a departure: its number, user and channel |
//! | `37` node u64 BE, number u8 | the results of a part, see `session/results.rs` |
//! | `38` | the number of the last change to a channel ban |
//! | `39` group u64 BE | the ban changes that the channel may lack |
//! | `3d` | the number of read marks that `MarkRead` commands have carried |
//! | `3a` object | the quota of a server |
//! | `3b` | the revision of the last quota change |
//! | `3c` slot u64 BE | a revision, and the server whose quota changed in it |
//! | `3e` | the dead nodes that the cluster replaces or has replaced |
//! | `3f` scope, name | an agent of a server |
//! | `40` day u64 BE, caller (16 bytes) | the number of calls of an agent by a user |
//! | `40` day u64 BE, caller, message (16 bytes each) | a counted call |
//! | `41` scope | the subscriptions of a server or of the cluster |
//! | `42` scope, subscription (16 bytes), group u64 BE | a deleted channel that the subscription has not reported |
//! | `43` | the revision of the last change to a subscription |
//! | `44` | the revision of the last change to the rows with the tag `42` |
//! | `45` slot u64 BE | a revision, and the key of the row that changed in it |
//! | `46` scope | the number of the last task of a server that has unfinished ones |
//! | `47` scope, subject hash (16 bytes) | an unfinished task |
//! | `48` object | exists if the server is for members only |
//! | `49` | exists once a server has been for members only |
//! | `4a` | the number of the last task, and the count of unfinished removals |
//! | `4b` scope, user | an unfinished removal from a server |
//! | `4c` scope, invitation (16 bytes) | an invitation |
//! | `4d` object | the external id |
//! | `4e` length of user u16 BE, user, blocked user | a block |
//! | `4f` user | the counts of the user's blocks |
//! | `50` | the counts of user deletions |
//! | `50` `01` number u64 BE | an unfinished user deletion |
//! | `50` `02` user hash (16 bytes) | the record of a user's last deletion |
//! | `51` scope, time u64 BE, subject hash (16 bytes) | a task that has finished at this time |
//!
//! A scope is encoded as a count of ids (0, 1 or 2), followed by the ids. An object is encoded as its scope.
//!
//! Keys that start with `00` are reserved for the Raft layer. Storage rewrites the rows with tags up to `02`
//! on every change to the directory (`accord_storage::INLINE_TAG_MAX`).
//!
//! Invariant: numbers are big-endian, so servers and channels sort in order of creation, and nodes by id.

use std::ops::{Bound, RangeInclusive};

use bincode::{Decode, Encode};

use super::Object;
use super::members::ChannelIds;
use super::rules::{List, Scope};

const HEAD_TAG: u8 = 0x01;
const SERVER_TAG: u8 = 0x10;
const SERVER_ID_TAG: u8 = 0x11;
const CHANNEL_TAG: u8 = 0x12;
const CHANNEL_ID_TAG: u8 = 0x13;
const GROUP_TAG: u8 = 0x14;
const NODE_TAG: u8 = 0x15;
const LEVEL_TAG: u8 = 0x16;
const RULES_TAG: u8 = 0x17;
const GRANT_TAG: u8 = 0x18;
const BAN_TAG: u8 = 0x19;
const REVISION_TAG: u8 = 0x1a;
const CHANGE_TAG: u8 = 0x1b;
const DELETIONS_TAG: u8 = 0x23;
const DELETION_TAG: u8 = 0x24;
const RETENTION_REVISION_TAG: u8 = 0x25;
const RETENTION_CHANGE_TAG: u8 = 0x26;
const ROSTER_TAG: u8 = 0x27;
const CLUSTER_REQUESTS_TAG: u8 = 0x28;
const PLACEMENT_TAG: u8 = 0x29;
const MOVES_TAG: u8 = 0x2a;
const PLACEMENT_REVISION_TAG: u8 = 0x2b;
const PLACEMENT_CHANGE_TAG: u8 = 0x2c;
const BACKUPS_TAG: u8 = 0x2d;
const RELATION_TAG: u8 = 0x2e;
const MEMBER_TAG: u8 = 0x2f;
const RELATION_COUNT_TAG: u8 = 0x30;
const RELATION_REVISION_TAG: u8 = 0x31;
const RELATION_CHANGE_TAG: u8 = 0x32;
const HAS_PRIVATE_TAG: u8 = 0x33;
const PROFILE_TAG: u8 = 0x34;
const DEPARTURE_COUNT_TAG: u8 = 0x35;
const DEPARTURE_TAG: u8 = 0x36;
pub(super) const PART_RESULTS_TAG: u8 = 0x37;
const BAN_REVISION_TAG: u8 = 0x38;
const BAN_COPIES_TAG: u8 = 0x39;
const MARK_COUNT_TAG: u8 = 0x3d;
const QUOTA_REVISION_TAG: u8 = 0x3b;
const QUOTA_CHANGE_TAG: u8 = 0x3c;
const REPLACED_TAG: u8 = 0x3e;
const AGENT_TAG: u8 = 0x3f;
const AGENT_CALLS_TAG: u8 = 0x40;
const SUBSCRIPTIONS_TAG: u8 = 0x41;
const UNDELIVERED_TAG: u8 = 0x42;
const SUBSCRIPTION_REVISION_TAG: u8 = 0x43;
const UNDELIVERED_REVISION_TAG: u8 = 0x44;
const UNDELIVERED_CHANGE_TAG: u8 = 0x45;
const LAST_TASK_TAG: u8 = 0x46;
const TASK_TAG: u8 = 0x47;
const HAS_MEMBERS_ONLY_TAG: u8 = 0x49;
const REMOVAL_COUNTS_TAG: u8 = 0x4a;
const REMOVAL_TAG: u8 = 0x4b;
const INVITE_TAG: u8 = 0x4c;
const BLOCK_TAG: u8 = 0x4e;
const BLOCK_COUNTS_TAG: u8 = 0x4f;
const USER_DELETIONS_TAG: u8 = 0x50;
const FINISHED_TASK_TAG: u8 = 0x51;

/// The tags of the rows whose key is an [`Object`].
#[derive(Debug, Clone, Copy)]
pub(super) enum ObjectRow {
    Description = 0x1c,
    Retention = 0x1d,
    Requests = 0x1e,
    Generation = 0x1f,
    FirstId = 0x20,
    Tombstone = 0x21,
    Purge = 0x22,
    Quota = 0x3a,
    MembersOnly = 0x48,
    ExternalId = 0x4d,
}

impl ObjectRow {
    pub(super) fn of(self, object: Object) -> Vec<u8> {
        scoped(self as u8, object.scope(), &[])
    }

    /// Returns the key range of all such rows after that of `after`.
    pub(super) fn after(self, after: Option<Object>) -> KeyRange {
        let after = after.map(|object| self.of(object));
        KeyRange::with_prefix(vec![self as u8], after.as_deref())
    }
}

/// A row of a deleted object that a purge must remove.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Leftover<'a> {
    Channel,
    Rule(List, Scope, &'a str),
    Other,
}

/// The primary key of a channel's row.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub(super) struct ChannelKey {
    pub(super) server: [u8; 16],
    pub(super) ordinal: u64,
}

/// A key range with owned bounds.
pub(super) struct KeyRange {
    from: Bound<Vec<u8>>,
    to: Bound<Vec<u8>>,
}

impl KeyRange {
    /// Returns the range of the keys that start with `prefix` and are greater than `after`.
    pub(super) fn with_prefix(prefix: Vec<u8>, after: Option<&[u8]>) -> KeyRange {
        let mut end = prefix.clone();
        let last = end.iter().rposition(|byte| *byte < u8::MAX);
        let last = last.expect("a prefix starts with a tag below 0xff");
        end.truncate(last + 1);
        end[last] += 1;
        KeyRange {
            from: match after.filter(|after| *after >= &prefix[..]) {
                Some(after) => Bound::Excluded(after.min(&end[..]).to_vec()),
                None => Bound::Included(prefix),
            },
            to: Bound::Excluded(end),
        }
    }

    pub(super) fn bounds(&self) -> (Bound<&[u8]>, Bound<&[u8]>) {
        let (from, to) = (self.from.as_ref(), self.to.as_ref());
        (from.map(Vec::as_slice), to.map(Vec::as_slice))
    }
}

pub(super) fn head() -> Vec<u8> {
    vec![HEAD_TAG]
}

pub(super) fn level() -> Vec<u8> {
    vec![LEVEL_TAG]
}

pub(super) fn server(ordinal: u64) -> Vec<u8> {
    key(SERVER_TAG, &[&ordinal.to_be_bytes()])
}

pub(super) fn parse_server(key: &[u8]) -> Option<u64> {
    number_after(&[SERVER_TAG], key)
}

/// Returns the key range of the servers after an ordinal, or of all servers.
pub(super) fn servers_after(after: Option<u64>) -> KeyRange {
    range_after(key(SERVER_TAG, &[]), after)
}

pub(super) fn server_id(id: &[u8; 16]) -> Vec<u8> {
    key(SERVER_ID_TAG, &[id])
}

pub(super) fn channel(place: &ChannelKey) -> Vec<u8> {
    key(CHANNEL_TAG, &[&place.server, &place.ordinal.to_be_bytes()])
}

/// Parses the ordinal from the key of a channel in this server.
pub(super) fn parse_channel(server: &[u8; 16], channel: &[u8]) -> Option<u64> {
    number_after(&key(CHANNEL_TAG, &[server]), channel)
}

/// Returns the key range of a server's channels after an ordinal, or of all its channels.
pub(super) fn channels_after(server: &[u8; 16], after: Option<u64>) -> KeyRange {
    range_after(key(CHANNEL_TAG, &[server]), after)
}

pub(super) fn channels_within(server: &[u8; 16], ordinals: RangeInclusive<u64>) -> KeyRange {
    let server = *server;
    let at = |ordinal| Bound::Included(channel(&ChannelKey { server, ordinal }));
    KeyRange {
        from: at(*ordinals.start()),
        to: at(*ordinals.end()),
    }
}

pub(super) fn channel_id(id: &[u8; 16]) -> Vec<u8> {
    key(CHANNEL_ID_TAG, &[id])
}

pub(super) fn group(group: u64) -> Vec<u8> {
    key(GROUP_TAG, &[&group.to_be_bytes()])
}

pub(super) fn node(id: u64) -> Vec<u8> {
    key(NODE_TAG, &[&id.to_be_bytes()])
}

pub(super) fn parse_node(key: &[u8]) -> Option<u64> {
    number_after(&[NODE_TAG], key)
}

pub(super) fn nodes() -> KeyRange {
    range_after(key(NODE_TAG, &[]), None)
}

pub(super) fn rules(user: &str) -> Vec<u8> {
    key(RULES_TAG, &[user.as_bytes()])
}

pub(super) fn listed(list: List, scope: Scope, user: &str) -> Vec<u8> {
    let tag = match list {
        List::Grants => GRANT_TAG,
        List::Bans => BAN_TAG,
        List::Members => MEMBER_TAG,
    };
    scoped(tag, scope, user.as_bytes())
}

pub(super) fn revision() -> Vec<u8> {
    vec![REVISION_TAG]
}

pub(super) fn change(revision: u64) -> Vec<u8> {
    key(CHANGE_TAG, &[&revision.to_be_bytes()])
}

pub(super) fn deletions() -> Vec<u8> {
    vec![DELETIONS_TAG]
}

pub(super) fn deletion(number: u64) -> Vec<u8> {
    key(DELETION_TAG, &[&number.to_be_bytes()])
}

pub(super) fn retention_revision() -> Vec<u8> {
    vec![RETENTION_REVISION_TAG]
}

pub(super) fn retention_change(revision: u64) -> Vec<u8> {
    key(RETENTION_CHANGE_TAG, &[&revision.to_be_bytes()])
}

pub(super) fn agent(server: [u8; 16], name: &str) -> Vec<u8> {
    scoped(AGENT_TAG, Scope::Server(server), name.as_bytes())
}

pub(super) fn agent_calls(day: u64, rest: &[u8]) -> Vec<u8> {
    [&[AGENT_CALLS_TAG][..], &day.to_be_bytes(), rest].concat()
}

pub(super) fn all_agent_calls() -> KeyRange {
    KeyRange::with_prefix(vec![AGENT_CALLS_TAG], None)
}

pub(super) fn subscriptions(scope: Scope) -> Vec<u8> {
    scoped(SUBSCRIPTIONS_TAG, scope, &[])
}

pub(super) fn all_subscriptions() -> KeyRange {
    KeyRange::with_prefix(vec![SUBSCRIPTIONS_TAG], None)
}

/// Returns the key of a subscription's deleted channel, or without a group the prefix of all of them.
pub(super) fn undelivered(scope: Scope, subscription: &[u8; 16], group: Option<u64>) -> Vec<u8> {
    let mut key = scoped(UNDELIVERED_TAG, scope, subscription);
    key.extend(group.into_iter().flat_map(u64::to_be_bytes));
    key
}

pub(super) fn all_undelivered(after: Option<&[u8]>) -> KeyRange {
    KeyRange::with_prefix(vec![UNDELIVERED_TAG], after)
}

pub(super) fn subscription_revision() -> Vec<u8> {
    vec![SUBSCRIPTION_REVISION_TAG]
}

pub(super) fn undelivered_revision() -> Vec<u8> {
    vec![UNDELIVERED_REVISION_TAG]
}

pub(super) fn undelivered_change(slot: u64) -> Vec<u8> {
    key(UNDELIVERED_CHANGE_TAG, &[&slot.to_be_bytes()])
}

pub(super) fn quota_revision() -> Vec<u8> {
    vec![QUOTA_REVISION_TAG]
}

pub(super) fn quota_change(slot: u64) -> Vec<u8> {
    key(QUOTA_CHANGE_TAG, &[&slot.to_be_bytes()])
}

pub(super) fn roster() -> Vec<u8> {
    vec![ROSTER_TAG]
}

pub(super) fn replaced() -> Vec<u8> {
    vec![REPLACED_TAG]
}

pub(super) fn cluster_requests() -> Vec<u8> {
    vec![CLUSTER_REQUESTS_TAG]
}

pub(super) fn placement(group: u64) -> Vec<u8> {
    key(PLACEMENT_TAG, &[&group.to_be_bytes()])
}

pub(super) fn moves() -> Vec<u8> {
    vec![MOVES_TAG]
}

pub(super) fn placement_revision() -> Vec<u8> {
    vec![PLACEMENT_REVISION_TAG]
}

pub(super) fn placement_change(slot: u64) -> Vec<u8> {
    key(PLACEMENT_CHANGE_TAG, &[&slot.to_be_bytes()])
}

pub(super) fn backups() -> Vec<u8> {
    vec![BACKUPS_TAG]
}

pub(super) fn relation(user: &str, (server, channel): ChannelIds) -> Vec<u8> {
    of_relations(user, &[server, channel].concat())
}

/// Returns the key range of a user's relations after a channel, in one server or in all.
pub(super) fn relations(
    user: &str,
    server: Option<[u8; 16]>,
    after: Option<ChannelIds>,
) -> KeyRange {
    let prefix = of_relations(user, server.as_slice().as_flattened());
    KeyRange::with_prefix(prefix, after.map(|after| relation(user, after)).as_deref())
}

pub(super) fn parse_relation(key: &[u8]) -> Option<ChannelIds> {
    let (rest, channel) = key.split_last_chunk()?;
    Some((*rest.last_chunk()?, *channel))
}

fn of_relations(user: &str, ids: &[u8]) -> Vec<u8> {
    of_user(RELATION_TAG, user, ids)
}

/// The length keeps the keys of one user apart from those of a user whose name is longer.
fn of_user(tag: u8, user: &str, rest: &[u8]) -> Vec<u8> {
    let length = u16::try_from(user.len()).unwrap_or(u16::MAX);
    key(tag, &[&length.to_be_bytes(), user.as_bytes(), rest])
}

pub(super) fn relation_count(user: &str) -> Vec<u8> {
    key(RELATION_COUNT_TAG, &[user.as_bytes()])
}

pub(super) fn relation_revision() -> Vec<u8> {
    vec![RELATION_REVISION_TAG]
}

pub(super) fn relation_change(slot: u64) -> Vec<u8> {
    key(RELATION_CHANGE_TAG, &[&slot.to_be_bytes()])
}

pub(super) fn mark_count() -> Vec<u8> {
    vec![MARK_COUNT_TAG]
}

pub(super) fn departure_count() -> Vec<u8> {
    vec![DEPARTURE_COUNT_TAG]
}

pub(super) fn departure(slot: u64) -> Vec<u8> {
    key(DEPARTURE_TAG, &[&slot.to_be_bytes()])
}

pub(super) fn has_private() -> Vec<u8> {
    vec![HAS_PRIVATE_TAG]
}

pub(super) fn profile(user: &str) -> Vec<u8> {
    key(PROFILE_TAG, &[user.as_bytes()])
}

pub(super) fn ban_revision() -> Vec<u8> {
    vec![BAN_REVISION_TAG]
}

pub(super) fn ban_copies(group: u64) -> Vec<u8> {
    key(BAN_COPIES_TAG, &[&group.to_be_bytes()])
}

pub(super) fn ban_copies_after(group: u64) -> KeyRange {
    KeyRange::with_prefix(vec![BAN_COPIES_TAG], Some(&ban_copies(group)))
}

pub(super) fn parse_ban_copies(key: &[u8]) -> Option<u64> {
    let group = key.strip_prefix(&[BAN_COPIES_TAG])?;
    Some(u64::from_be_bytes(group.try_into().ok()?))
}

pub(super) fn has_members_only() -> Vec<u8> {
    vec![HAS_MEMBERS_ONLY_TAG]
}

pub(super) fn removal_counts() -> Vec<u8> {
    vec![REMOVAL_COUNTS_TAG]
}

pub(super) fn removal(server: [u8; 16], user: &str) -> Vec<u8> {
    scoped(REMOVAL_TAG, Scope::Server(server), user.as_bytes())
}

pub(super) fn removals() -> KeyRange {
    KeyRange::with_prefix(vec![REMOVAL_TAG], None)
}

pub(super) fn last_task(server: [u8; 16]) -> Vec<u8> {
    scoped(LAST_TASK_TAG, Scope::Server(server), &[])
}

pub(super) fn last_tasks_after(server: Option<[u8; 16]>) -> KeyRange {
    KeyRange::with_prefix(vec![LAST_TASK_TAG], server.map(last_task).as_deref())
}

pub(super) fn task(server: [u8; 16], subject_hash: &[u8]) -> Vec<u8> {
    scoped(TASK_TAG, Scope::Server(server), subject_hash)
}

/// The key of a finished task.
#[derive(Debug, Clone, Copy)]
pub(super) struct FinishedKey {
    pub(super) server: [u8; 16],
    pub(super) finished_ms: u64,
    pub(super) subject_hash: [u8; 16],
}

impl FinishedKey {
    pub(super) fn encode(self) -> Vec<u8> {
        let rest = [&self.finished_ms.to_be_bytes()[..], &self.subject_hash].concat();
        scoped(FINISHED_TASK_TAG, Scope::Server(self.server), &rest)
    }

    pub(super) fn parse(key: &[u8]) -> Option<FinishedKey> {
        let (scope, rest) = parse_scoped(key)?;
        let (finished_ms, subject_hash) = rest.split_first_chunk()?;
        Some(FinishedKey {
            server: Object::of(scope)?.id(),
            finished_ms: u64::from_be_bytes(*finished_ms),
            subject_hash: subject_hash.try_into().ok()?,
        })
    }

    /// Returns the range of the keys of all servers after this one.
    pub(super) fn all_after(after: Option<FinishedKey>) -> KeyRange {
        let after = after.map(FinishedKey::encode);
        KeyRange::with_prefix(vec![FINISHED_TASK_TAG], after.as_deref())
    }

    /// Returns the range of a server's keys with an earlier time.
    pub(super) fn before(server: [u8; 16], time_ms: u64) -> KeyRange {
        let key = |rest: &[u8]| scoped(FINISHED_TASK_TAG, Scope::Server(server), rest);
        KeyRange {
            from: Bound::Included(key(&[])),
            to: Bound::Excluded(key(&time_ms.to_be_bytes())),
        }
    }
}

pub(super) fn invite(server: [u8; 16], id: &[u8]) -> Vec<u8> {
    scoped(INVITE_TAG, Scope::Server(server), id)
}

/// Returns the key range of the invitations of all servers after this one.
pub(super) fn all_invites(after: Option<([u8; 16], [u8; 16])>) -> KeyRange {
    let after = after.map(|(server, id)| invite(server, &id));
    KeyRange::with_prefix(vec![INVITE_TAG], after.as_deref())
}

/// Parses the server from the key of an invitation.
pub(super) fn parse_invite(key: &[u8]) -> Option<[u8; 16]> {
    Object::of(parse_scoped(key)?.0).map(Object::id)
}

pub(super) fn block(blocker: &str, blocked: &str) -> Vec<u8> {
    of_user(BLOCK_TAG, blocker, blocked.as_bytes())
}

pub(super) fn block_counts(user: &str) -> Vec<u8> {
    key(BLOCK_COUNTS_TAG, &[user.as_bytes()])
}

pub(super) fn user_deletion_counts() -> Vec<u8> {
    vec![USER_DELETIONS_TAG]
}

pub(super) fn user_deletion(number: u64) -> Vec<u8> {
    key(USER_DELETIONS_TAG, &[&[1], &number.to_be_bytes()])
}

pub(super) fn deleted_user(hash: &[u8; 16]) -> Vec<u8> {
    key(USER_DELETIONS_TAG, &[&[2], hash])
}

pub(super) fn deleted_users_after(after: Option<&[u8]>) -> KeyRange {
    KeyRange::with_prefix(vec![USER_DELETIONS_TAG, 2], after)
}

/// Parses the key of an [`ObjectRow`].
pub(super) fn parse_object(key: &[u8]) -> Option<Object> {
    let (scope, rest) = parse_scoped(key)?;
    Object::of(scope).filter(|_| rest.is_empty())
}

/// Returns the prefixes of the rows that a deleted object leaves behind, in key order.
pub(super) fn leftovers(object: Object) -> Vec<Vec<u8>> {
    let own = [GRANT_TAG, BAN_TAG, MEMBER_TAG].map(|tag| scoped(tag, object.scope(), &[]));
    let mut prefixes = own.to_vec();
    if let Object::Server(server) = object {
        let of_channels = [
            GRANT_TAG,
            BAN_TAG,
            MEMBER_TAG,
            ObjectRow::Description as u8,
            ObjectRow::Retention as u8,
            ObjectRow::Requests as u8,
            ObjectRow::Generation as u8,
            ObjectRow::FirstId as u8,
            ObjectRow::ExternalId as u8,
        ];
        prefixes.extend(of_channels.map(|tag| key(tag, &[&[2], &server])));
        prefixes.push(key(CHANNEL_TAG, &[&server]));
        prefixes.push(scoped(UNDELIVERED_TAG, object.scope(), &[]));
        prefixes.push(invite(server, &[]));
        prefixes.push(scoped(FINISHED_TASK_TAG, object.scope(), &[]));
    }
    prefixes.sort();
    prefixes
}

pub(super) fn parse_leftover(key: &[u8]) -> Option<Leftover<'_>> {
    let list = match *key.first()? {
        CHANNEL_TAG => return Some(Leftover::Channel),
        GRANT_TAG => List::Grants,
        BAN_TAG => List::Bans,
        MEMBER_TAG => List::Members,
        _ => return Some(Leftover::Other),
    };
    let (scope, user) = parse_scoped(key)?;
    Some(Leftover::Rule(list, scope, str::from_utf8(user).ok()?))
}

fn scoped(tag: u8, scope: Scope, rest: &[u8]) -> Vec<u8> {
    match scope {
        Scope::All => key(tag, &[&[0], rest]),
        Scope::Server(server) => key(tag, &[&[1], &server, rest]),
        Scope::Channel(server, channel) => key(tag, &[&[2], &server, &channel, rest]),
    }
}

/// Parses a key of a server's or channel's scope, and returns the bytes after the scope too.
fn parse_scoped(key: &[u8]) -> Option<(Scope, &[u8])> {
    let ([_, ids], rest) = key.split_first_chunk()?;
    let (server, rest) = rest.split_first_chunk()?;
    match ids {
        1 => Some((Scope::Server(*server), rest)),
        2 => {
            let (channel, rest) = rest.split_first_chunk()?;
            Some((Scope::Channel(*server, *channel), rest))
        }
        _ => None,
    }
}

fn key(tag: u8, rest: &[&[u8]]) -> Vec<u8> {
    let mut key = vec![tag];
    for part in rest {
        key.extend_from_slice(part);
    }
    key
}

/// Returns the range of keys that consist of `prefix` and a number greater than `after`.
fn range_after(prefix: Vec<u8>, after: Option<u64>) -> KeyRange {
    let with = |number: u64| [&prefix[..], &number.to_be_bytes()].concat();
    KeyRange {
        from: match after {
            Some(after) => Bound::Excluded(with(after)),
            None => Bound::Included(with(0)),
        },
        to: Bound::Included(with(u64::MAX)),
    }
}

fn number_after(prefix: &[u8], key: &[u8]) -> Option<u64> {
    let number = key.strip_prefix(prefix)?;
    Some(u64::from_be_bytes(number.try_into().ok()?))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn golden() {
        let number = [0, 0, 0, 0, 0, 0, 1, 2];
        let id = [7; 16];
        let place = ChannelKey {
            server: id,
            ordinal: 0x0102,
        };
        assert_eq!(head(), [0x01]);
        assert_eq!(server(0x0102), [&[0x10][..], &number].concat());
        assert_eq!(server_id(&id), [&[0x11][..], &id].concat());
        assert_eq!(channel(&place), [&[0x12][..], &id, &number].concat());
        assert_eq!(channel_id(&id), [&[0x13][..], &id].concat());
        assert_eq!(group(0x0102), [&[0x14][..], &number].concat());
        assert_eq!(node(0x0102), [&[0x15][..], &number].concat());
    }

    proptest! {
        #[test]
        fn scoped_keys_round_trip(server: [u8; 16], channel: [u8; 16], user: String) {
            for object in [Object::Server(server), Object::Channel(server, channel)] {
                prop_assert_eq!(parse_object(&ObjectRow::Purge.of(object)), Some(object));
                let ban = listed(List::Bans, object.scope(), &user);
                prop_assert_eq!(parse_leftover(&ban), Some(Leftover::Rule(List::Bans, object.scope(), &user)));
            }
        }

        #[test]
        fn round_trip_in_order(a: u64, b: u64, id: [u8; 16], other: [u8; 16], bytes in proptest::collection::vec(any::<u8>(), 0..30)) {
            let place = |ordinal| ChannelKey { server: id, ordinal };
            prop_assert_eq!(parse_server(&server(a)), Some(a));
            prop_assert_eq!(parse_node(&node(a)), Some(a));
            prop_assert_eq!(parse_channel(&id, &channel(&place(a))), Some(a));
            prop_assert_eq!(parse_channel(&other, &channel(&place(a))).is_some(), id == other);
            prop_assert_eq!(server(a).cmp(&server(b)), a.cmp(&b));
            prop_assert_eq!(node(a).cmp(&node(b)), a.cmp(&b));
            prop_assert_eq!(channel(&place(a)).cmp(&channel(&place(b))), a.cmp(&b));
            for parsed in [parse_server(&bytes), parse_node(&bytes), parse_channel(&id, &bytes)] {
                prop_assert!(parsed.is_none() || bytes.len() >= 9);
            }
        }
    }
}
