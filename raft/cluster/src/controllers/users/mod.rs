//! Deletes the data of users, one user at a time, and then has every node erase it (docs/adr/0057). Only the
//! directory's leader does so. The directory holds the progress, so the next leader continues.
//!
//! Invariant: a channel that cannot be read keeps a deletion unfinished, and delays no work in other channels.

pub(crate) mod progress;
mod scans;

use std::sync::Arc;
use std::time::Duration;

use accord_machine::ScanCursor;
use accord_machine::ToCommand as _;
use accord_machine::channel::UserItem;
use accord_machine::directory::ContinueUserDeletion;
use accord_machine::directory::user_deletions::Counts;
use accord_machine::directory::user_deletions::Removed;
use accord_machine::directory::user_deletions::Stage;
use accord_machine::directory::user_deletions::UserDeletion;
use accord_runtime::lock::lock;
use accord_runtime::pause;
use accord_storage::GroupId;
use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream;
use tokio::time::Instant;

use super::deletion::confirm;
use super::directory::DirectoryWatch;
use super::directory::Watched;
use super::erasure::Erasure;
use super::runner::Controller;
use super::runner::Next;
use crate::api::Channel;
use crate::api::ReadError;
use crate::api::storage_error;
use crate::groups::Groups;
use crate::groups::group::outbox::CommandOutcome;
use crate::groups::user_data;
use crate::groups::user_data::PAGE_GROUPS;
use progress::DeletionScans;
use scans::Cleared;
pub(crate) use scans::Report;
use scans::Scans;
use scans::Task;

/// The interval at which a follower checks whether it has become the leader, and the leader whether an erasure has ended.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The time that the peers have to learn of a user's ban.
const SPREAD_DEADLINE: Duration = Duration::from_secs(3);
/// The maximum number of channels that are woken at a time.
const WAKES_MAX: usize = 16;
/// The maximum number of commands in a channel's lane, which clients share.
const COMMANDS_MAX: usize = 128;

pub(crate) struct DeleteUsers {
    directory: Watched,
    erasure: Arc<Erasure>,
    scans: Arc<DeletionScans>,
    /// The last deletion whose user can no longer have a write in flight.
    quiet_through: u64,
}

impl DeleteUsers {
    pub(crate) async fn start(
        directory: DirectoryWatch,
        erasure: Arc<Erasure>,
        scans: Arc<DeletionScans>,
    ) -> Self {
        DeleteUsers {
            directory: directory.of(|it| it.user_deletions).await,
            erasure,
            scans,
            quiet_through: 0,
        }
    }

    /// Waits until the writes that were admitted before the bans of the queued users have committed or timed out.
    async fn wait_for_writes(&mut self) -> Result<(), ReadError> {
        let counts = Counts::of(&self.directory.replica.rows).map_err(storage_error)?;
        let ctx = &self.directory.groups.ctx;
        confirm::ask_peers(ctx, SPREAD_DEADLINE).await;
        pause(ctx.options.timing.request_timeout).await;
        self.quiet_through = counts.requested;
        Ok(())
    }

    /// Removes the user's data from one page, which covers at most `width` groups.
    async fn clear_page(
        &self,
        number: u64,
        from: ScanCursor,
        width: u64,
    ) -> Result<Cleared, ReadError> {
        let (groups, user) = (&self.directory.groups, &self.unfinished(number)?.user);
        let page = match user_data::page(groups, user, from, width).await {
            Err(error) if error.concerns_channel() => {
                let mut cleared = Cleared::up_to(Some(from));
                cleared.skip(from.group, from);
                return Ok(cleared);
            }
            page => page?,
        };
        // If a newer leader has finished the deletion, the page may hold what the user has written since.
        groups.directory().is_caught_up().await?;
        self.unfinished(number)?;
        let clear = |(channel, items): (Channel, Vec<UserItem>)| async move {
            let result = remove(groups, user, &channel, &items).await;
            (channel.group, result.map(|()| count(&items)))
        };
        let mut results = stream::iter(page.channels)
            .map(clear)
            .buffer_unordered(WAKES_MAX);
        let mut cleared = Cleared::up_to(page.next);
        while let Some((group, result)) = results.next().await {
            match result {
                Ok(removed) => cleared.removed.add(removed),
                Err(_) => cleared.skip(group, from),
            }
        }
        Ok(cleared)
    }

    fn unfinished(&self, number: u64) -> Result<UserDeletion, ReadError> {
        let found = UserDeletion::at(&self.directory.replica.rows, number);
        found.map_err(storage_error)?.ok_or(ReadError::NoLeader)
    }
}

impl Controller for DeleteUsers {
    const NAME: &'static str = "user-deletions";

    async fn step(&mut self) -> Result<Next, ReadError> {
        let Watched {
            groups, replica, ..
        } = &self.directory;
        let (scans, leadership) = (&self.scans.0, replica.consensus.leadership());
        let Some(running) = UserDeletion::current(&replica.rows).map_err(storage_error)? else {
            *lock(scans) = Scans::default();
            return Ok(Next::Event);
        };
        if !leadership.is_this_node() {
            // The scans outlast an election that this node wins again.
            if leadership.confirmed().is_some() {
                *lock(scans) = Scans::default();
            }
            return Ok(Next::after(CHECK_INTERVAL));
        }
        let began = Instant::now();
        let Stage::Channels(stored) = running.stage else {
            commit(groups, ContinueUserDeletion::RemoveRows).await?;
            return Ok(Next::after(began.elapsed()));
        };
        let last = Counts::of(&replica.rows).map_err(storage_error)?.requested;
        let task = lock(scans).next_task((running.number, stored), last, began);
        match task {
            Task::Record(scanned) => {
                commit(groups, ContinueUserDeletion::Scanned(Box::new(scanned))).await?;
            }
            Task::Scan(number, _) if number > self.quiet_through => {
                return self.wait_for_writes().await.map(|()| Next::Now);
            }
            Task::Scan(number, from) => {
                let cleared = self.clear_page(number, from, PAGE_GROUPS).await?;
                lock(scans).record_scan(number, &cleared);
            }
            Task::Retry(number, from) => {
                let cleared = self.clear_page(number, from, 1).await?;
                lock(scans).record_retry((number, from.group), &cleared, Instant::now());
            }
            Task::Erase => {
                self.erasure.request().await?;
                lock(scans).record_erasure();
            }
            Task::Wait(until) => return Ok(Next::At(until)),
        }
        // Clients get at least half of the time.
        Ok(Next::after(began.elapsed()))
    }

    async fn event(&mut self) {
        self.directory.changed().await;
    }
}

/// Requests an erasure after deletions have finished, and records its end. Deletions that finish during one erasure
/// share the next.
pub(crate) struct EraseUsers {
    directory: Watched,
    erasure: Arc<Erasure>,
    /// The last deletion that had finished at this process's last request.
    requested_through: u64,
}

impl EraseUsers {
    pub(crate) async fn start(directory: DirectoryWatch, erasure: Arc<Erasure>) -> Self {
        EraseUsers {
            directory: directory.of(|it| it.user_deletions).await,
            erasure,
            requested_through: 0,
        }
    }
}

impl Controller for EraseUsers {
    const NAME: &'static str = "user-erasures";

    async fn step(&mut self) -> Result<Next, ReadError> {
        let Watched {
            groups, replica, ..
        } = &self.directory;
        let counts = Counts::of(&replica.rows).map_err(storage_error)?;
        if counts.erased == counts.finished {
            return Ok(Next::Event);
        }
        if replica.consensus.leadership().is_this_node() {
            let through = self.requested_through;
            let nodes = groups.ctx.nodes().into_iter();
            let statuses: Vec<_> = nodes.map(|node| self.erasure.status(node)).collect();
            let is_requested = through > counts.erased;
            let is_erasing = is_requested && statuses.iter().flatten().any(|it| it.is_erasing);
            if is_requested && !is_erasing && statuses.iter().all(Option::is_some) {
                commit(groups, ContinueUserDeletion::Erased { through }).await?;
            } else if !is_erasing && through < counts.finished {
                self.erasure.request().await?;
                self.requested_through = counts.finished;
            }
        }
        Ok(Next::after(CHECK_INTERVAL))
    }

    async fn event(&mut self) {
        self.directory.changed().await;
    }
}

async fn commit(groups: &Groups, step: ContinueUserDeletion) -> Result<(), ReadError> {
    let (directory, command) = (groups.directory(), step.to_command());
    let Ok(()) = directory.propose::<ContinueUserDeletion>(command).await?;
    directory.is_caught_up().await
}

fn count(items: &[UserItem]) -> Removed {
    let mut removed = Removed::default();
    for item in items {
        *match item {
            UserItem::Job(_) => &mut removed.jobs,
            UserItem::Scheduled(_) => &mut removed.scheduled,
            UserItem::Message(_) => &mut removed.messages,
            UserItem::Reaction { .. } => &mut removed.reactions,
        } += 1;
    }
    removed
}

/// Commits the removal of each item. The channel rejects one only if the item is gone already.
async fn remove(
    groups: &Groups,
    user: &str,
    channel: &Channel,
    items: &[UserItem],
) -> Result<(), ReadError> {
    let group = groups.get(GroupId(channel.group));
    group.load_record();
    group.touch();
    for chunk in items.chunks(COMMANDS_MAX) {
        let mut outcomes = Vec::new();
        for item in chunk {
            let command = item.removal(user);
            group.admit_command(&command).map_err(|_| ReadError::Busy)?;
            group.wake();
            outcomes.push(group.lane().submit(command).ok_or(ReadError::Busy)?);
        }
        for outcome in join_all(outcomes).await {
            if !matches!(outcome, Ok(CommandOutcome::Applied(_))) {
                return Err(ReadError::NoLeader);
            }
        }
    }
    Ok(())
}
