//! The queue of users whose data is being deleted, and the record of each user's last deletion (docs/adr/0057).
//!
//! Invariants:
//! - Deletions finish in the order of their numbers.
//! - Only the row of an unfinished deletion holds the user's name.
//! - A user with an unfinished deletion is banned from the cluster, and has no display name. The list of bans holds
//!   only the bans that managers have set, and decides whether the user stays banned afterwards.

use accord_types::Table;
use bincode::{Decode, Encode};

use super::invites::{self, InviteIds};
use super::members::{self, ChannelIds, Relation};
use super::rules::{self, List, Scope};
use super::visibility::{self, Visibility};
use super::{Object, blocks, deletion, fingerprint, get, keys, put, scan, tasks};
use crate::{MachineError, Overlay, ScanCursor, View};

/// The maximum number of unfinished deletions. Each scans all channels, so a longer queue would take too long.
pub const USER_DELETIONS_MAX: u64 = 10_000;
/// The maximum number of rows that one command examines.
pub(super) const STEP_ROWS_MAX: usize = 256;

const VERSION: u8 = 1;

/// The number of the last deletion that has reached each point. Numbers start at 1.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub struct Counts {
    pub requested: u64,
    pub finished: u64,
    /// Every node has completed an erasure that began after this deletion had finished.
    pub erased: u64,
}

/// An unfinished deletion.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct UserDeletion {
    pub number: u64,
    pub user: String,
    pub stage: Stage,
}

/// The next work of a deletion, in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub enum Stage {
    Channels(ScanCursor),
    Invites { after: Option<InviteIds> },
    Blocks,
    Relations { after: Option<ChannelIds> },
}

/// A user's last deletion. Its key is a hash of the name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Record {
    pub number: u64,
    pub requested_ms: u64,
    pub finished_ms: Option<u64>,
    pub removed: Removed,
}

/// The numbers of items that a deletion has removed from channels.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub struct Removed {
    pub messages: u64,
    pub reactions: u64,
    pub scheduled: u64,
    pub jobs: u64,
}

/// The reason why a deletion was not queued.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub enum UserDeletionRejection {
    /// [`USER_DELETIONS_MAX`] deletions are unfinished.
    QueueFull,
}

impl Counts {
    /// # Errors
    /// If the rows cannot be read.
    pub fn of(view: &dyn View) -> Result<Counts, MachineError> {
        let key = keys::user_deletion_counts();
        Ok(get(view, &key, VERSION, "user deletion counts")?.unwrap_or_default())
    }

    fn store(&self, rows: &mut Overlay<'_>) {
        put(rows, keys::user_deletion_counts(), VERSION, self);
    }
}

impl Removed {
    pub fn add(&mut self, more: Removed) {
        self.messages = self.messages.saturating_add(more.messages);
        self.reactions = self.reactions.saturating_add(more.reactions);
        self.scheduled = self.scheduled.saturating_add(more.scheduled);
        self.jobs = self.jobs.saturating_add(more.jobs);
    }
}

impl UserDeletion {
    /// Returns the deletion with this number, unless it has finished.
    ///
    /// # Errors
    /// If the rows cannot be read.
    pub fn at(view: &dyn View, number: u64) -> Result<Option<UserDeletion>, MachineError> {
        get(view, &keys::user_deletion(number), VERSION, "user deletion")
    }

    /// Returns the oldest unfinished deletion, which is the one that runs.
    ///
    /// # Errors
    /// If the rows cannot be read.
    pub fn current(view: &dyn View) -> Result<Option<UserDeletion>, MachineError> {
        UserDeletion::at(view, Counts::of(view)?.finished + 1)
    }

    fn store(&self, rows: &mut Overlay<'_>) {
        put(rows, keys::user_deletion(self.number), VERSION, self);
    }

    fn record(&self, view: &dyn View) -> Result<Record, MachineError> {
        Record::of(view, &self.user)?.ok_or(MachineError::Row("deleted user"))
    }
}

impl Record {
    /// # Errors
    /// If the rows cannot be read.
    pub fn of(view: &dyn View, user: &str) -> Result<Option<Record>, MachineError> {
        let key = keys::deleted_user(&fingerprint(&user));
        get(view, &key, VERSION, "deleted user")
    }

    fn store(&self, rows: &mut Overlay<'_>, user: &str) {
        put(rows, keys::deleted_user(&fingerprint(&user)), VERSION, self);
    }
}

/// Whether a token that was issued at this time is older than the end of the user's deletion. Such a token must not
/// store the display name again.
///
/// # Errors
/// If the rows cannot be read.
pub fn outdates_token(view: &dyn View, user: &str, issued_ms: u64) -> Result<bool, MachineError> {
    let record = Record::of(view, user)?;
    Ok(record.is_some_and(|it| it.finished_ms.is_none_or(|at_ms| issued_ms <= at_ms)))
}

pub(super) fn is_unfinished(view: &dyn View, user: &str) -> Result<bool, MachineError> {
    Ok(Record::of(view, user)?.is_some_and(|it| it.finished_ms.is_none()))
}

/// Queues a deletion, unless the user has an unfinished one.
pub(super) fn request(
    rows: &mut Overlay<'_>,
    user: &str,
    now_ms: u64,
) -> Result<Result<(), UserDeletionRejection>, MachineError> {
    if is_unfinished(rows, user)? {
        return Ok(Ok(()));
    }
    let mut counts = Counts::of(rows)?;
    if counts.requested - counts.finished >= USER_DELETIONS_MAX {
        return Ok(Err(UserDeletionRejection::QueueFull));
    }
    counts.requested += 1;
    counts.store(rows);
    let deletion = UserDeletion {
        number: counts.requested,
        user: user.to_owned(),
        stage: Stage::Channels(ScanCursor::FIRST),
    };
    deletion.store(rows);
    let record = Record {
        number: deletion.number,
        requested_ms: now_ms,
        finished_ms: None,
        removed: Removed::default(),
    };
    record.store(rows, user);
    rows.delete(Table::State, keys::profile(user));
    rules::suspend(rows, user).map(Ok)
}

/// Moves the running deletion's cursor, if that is at `from`.
pub(super) fn record_scan(
    rows: &mut Overlay<'_>,
    number: u64,
    (from, to): (ScanCursor, Option<ScanCursor>),
    removed: Removed,
) -> Result<(), MachineError> {
    let is_expected = |it: &UserDeletion| it.number == number && it.stage == Stage::Channels(from);
    let Some(mut deletion) = UserDeletion::current(rows)?.filter(is_expected) else {
        return Ok(());
    };
    deletion.stage = to.map_or(Stage::Invites { after: None }, Stage::Channels);
    deletion.store(rows);
    let mut record = deletion.record(rows)?;
    record.removed.add(removed);
    record.store(rows, &deletion.user);
    Ok(())
}

/// Takes the running deletion's next step in the directory, once it has scanned all channels.
pub(super) fn advance(rows: &mut Overlay<'_>, now_ms: u64) -> Result<(), MachineError> {
    let Some(mut deletion) = UserDeletion::current(rows)? else {
        return Ok(());
    };
    let user = &deletion.user;
    deletion.stage = match deletion.stage {
        Stage::Channels(_) => return Ok(()),
        Stage::Invites { after } => remove_invites(rows, user, after)?,
        Stage::Blocks => remove_blocks(rows, user)?,
        Stage::Relations { after } => match end_relations(rows, user, after, now_ms)? {
            None => return finish(rows, &deletion, now_ms),
            after => Stage::Relations { after },
        },
    };
    deletion.store(rows);
    Ok(())
}

pub(super) fn record_erasure(rows: &mut Overlay<'_>, through: u64) -> Result<(), MachineError> {
    let mut counts = Counts::of(rows)?;
    if (counts.erased + 1..=counts.finished).contains(&through) {
        counts.erased = through;
        counts.store(rows);
    }
    Ok(())
}

/// Adapts the deletions to a restore of the state at `moment_ms`.
///
/// The running deletion starts again. One that the restore may have undone no longer has the user's name, so it is forgotten.
pub(super) fn adapt_restored(rows: &mut Overlay<'_>, moment_ms: u64) -> Result<(), MachineError> {
    if let Some(mut deletion) = UserDeletion::current(rows)? {
        deletion.stage = Stage::Channels(ScanCursor::FIRST);
        deletion.store(rows);
    }
    let is_undone = |finished_ms| tasks::may_be_undone(finished_ms, moment_ms);
    let mut after = None::<Vec<u8>>;
    loop {
        let range = keys::deleted_users_after(after.as_deref());
        let key = |key: &[u8]| Some(key.to_vec());
        let page: Vec<(_, Record)> =
            scan(rows, &range, STEP_ROWS_MAX, key, VERSION, "deleted user")?;
        after = page.get(STEP_ROWS_MAX - 1).map(|(key, _)| key.clone());
        for (key, record) in page {
            if record.finished_ms.is_some_and(is_undone) {
                rows.delete(Table::State, key);
            }
        }
        if after.is_none() {
            return Ok(());
        }
    }
}

fn remove_invites(
    rows: &mut Overlay<'_>,
    user: &str,
    after: Option<InviteIds>,
) -> Result<Stage, MachineError> {
    let (own, after) = invites::of_user(rows, user, after, STEP_ROWS_MAX)?;
    for (server, invite) in own {
        invites::remove(rows, server, invite.hash.id());
    }
    Ok(after.map_or(Stage::Blocks, |_| Stage::Invites { after }))
}

fn remove_blocks(rows: &mut Overlay<'_>, user: &str) -> Result<Stage, MachineError> {
    let page = blocks::list(rows, user, "", STEP_ROWS_MAX)?;
    for blocked in &page {
        blocks::set(rows, user, blocked, false)?.map_err(|_| MachineError::Row("block"))?;
    }
    Ok(match page.len() < STEP_ROWS_MAX {
        true => Stage::Relations { after: None },
        false => Stage::Blocks,
    })
}

/// Returns the last relation that it has ended, if more may follow.
fn end_relations(
    rows: &mut Overlay<'_>,
    user: &str,
    after: Option<ChannelIds>,
    now_ms: u64,
) -> Result<Option<ChannelIds>, MachineError> {
    let page = members::of_user(rows, user, None, after, STEP_ROWS_MAX)?;
    for (ids, _) in &page {
        let visibility = visibility::of(rows, &ids.0, &ids.1)?.unwrap_or(Visibility::Public);
        let object = Object::Channel(ids.0, ids.1);
        // No other user decides on a return to it, so the next holder of the name could read it.
        if visibility == Visibility::Direct
            && is_only_member(rows, user, *ids)?
            && let Some(record) = super::record(rows, object)?
        {
            deletion::delete(rows, object, record, None, now_ms)?;
            continue;
        }
        let end = |old: Relation| {
            let mut new = old.ended(visibility);
            if let Some(former) = &mut new.member {
                former.read_seq = 0;
            }
            new
        };
        members::update(rows, user, *ids, end)?.map_err(|_| MachineError::Row("relation"))?;
    }
    Ok(page.get(STEP_ROWS_MAX - 1).map(|(ids, _)| *ids))
}

fn is_only_member(view: &dyn View, user: &str, ids: ChannelIds) -> Result<bool, MachineError> {
    let members = rules::listed(view, List::Members, Scope::Channel(ids.0, ids.1), "", 2)?;
    Ok(matches!(&members[..], [(only, _)] if only == user))
}

fn finish(
    rows: &mut Overlay<'_>,
    deletion: &UserDeletion,
    now_ms: u64,
) -> Result<(), MachineError> {
    rules::keep_only_bans(rows, &deletion.user)?;
    rows.delete(Table::State, keys::user_deletion(deletion.number));
    let mut record = deletion.record(rows)?;
    record.finished_ms = Some(now_ms);
    record.store(rows, &deletion.user);
    let mut counts = Counts::of(rows)?;
    counts.finished = deletion.number;
    counts.store(rows);
    Ok(())
}
