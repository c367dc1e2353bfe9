//! Deletes the data of users, one user at a time, and then has every node erase it (docs/adr/0057). Only the
//! directory's leader does so. The directory holds the progress, so the next leader continues.

use std::sync::Arc;
use std::time::Duration;

use accord_machine::ScanCursor;
use accord_machine::ToCommand as _;
use accord_machine::channel::UserItem;
use accord_machine::directory::ContinueUserDeletion;
use accord_machine::directory::Scanned;
use accord_machine::directory::user_deletions::Counts;
use accord_machine::directory::user_deletions::Removed;
use accord_machine::directory::user_deletions::Stage;
use accord_machine::directory::user_deletions::UserDeletion;
use accord_runtime::pause;
use accord_storage::GroupId;
use futures_util::StreamExt as _;
use futures_util::TryStreamExt as _;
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
    /// The last deletion whose user can no longer have a write in flight.
    quiet_through: u64,
}

impl DeleteUsers {
    pub(crate) async fn start(directory: DirectoryWatch) -> Self {
        DeleteUsers {
            directory: directory.of(|it| it.user_deletions).await,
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

    /// Removes the user's data from the channels of one page.
    async fn clear_page(
        &self,
        deletion: &UserDeletion,
        from: ScanCursor,
    ) -> Result<ContinueUserDeletion, ReadError> {
        let (groups, user) = (&self.directory.groups, &deletion.user);
        let page = user_data::page(groups, user, from).await?;
        // If a newer leader has finished the deletion, the page may hold what the user has written since.
        groups.directory().is_caught_up().await?;
        UserDeletion::at(&self.directory.replica.rows, deletion.number)
            .map_err(storage_error)?
            .ok_or(ReadError::NoLeader)?;
        let mut removed = Removed::default();
        for item in page.channels.iter().flat_map(|(_, items)| items) {
            *match item {
                UserItem::Job(_) => &mut removed.jobs,
                UserItem::Scheduled(_) => &mut removed.scheduled,
                UserItem::Message(_) => &mut removed.messages,
                UserItem::Reaction { .. } => &mut removed.reactions,
            } += 1;
        }
        let channels = stream::iter(page.channels).map(Ok);
        let clear = |(channel, items)| remove(groups, user, channel, items);
        channels.try_for_each_concurrent(WAKES_MAX, clear).await?;
        Ok(ContinueUserDeletion::Scanned(Box::new(Scanned {
            number: deletion.number,
            from,
            to: page.next,
            removed,
        })))
    }
}

impl Controller for DeleteUsers {
    const NAME: &'static str = "user-deletions";

    async fn step(&mut self) -> Result<Next, ReadError> {
        let replica = &self.directory.replica;
        let Some(deletion) = UserDeletion::current(&replica.rows).map_err(storage_error)? else {
            return Ok(Next::Event);
        };
        if !replica.consensus.leadership().is_this_node() {
            return Ok(Next::after(CHECK_INTERVAL));
        }
        let began = Instant::now();
        let step = match deletion.stage {
            Stage::Channels(_) if deletion.number > self.quiet_through => {
                return self.wait_for_writes().await.map(|()| Next::Now);
            }
            Stage::Channels(from) => self.clear_page(&deletion, from).await?,
            Stage::Invites { .. } | Stage::Blocks | Stage::Relations { .. } => {
                ContinueUserDeletion::RemoveRows
            }
        };
        commit(&self.directory.groups, step).await?;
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

/// Commits the removal of each item. The channel rejects one only if the item is gone already.
async fn remove(
    groups: &Groups,
    user: &str,
    channel: Channel,
    items: Vec<UserItem>,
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
