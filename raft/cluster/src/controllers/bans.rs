//! Copies changes to channel bans from the directory into the channels' logs (docs/adr/0031).
//!
//! The node that serves a request makes the copy at once. The directory's leader makes those that are left over.

use std::time::Duration;

use accord_machine::ToCommand;
use accord_machine::channel::Ban;
use accord_machine::channel::CopyBans;
use accord_machine::directory::FinishBanCopies;
use accord_machine::directory::ban_copies;
use accord_storage::GroupId;
use futures_util::future::join_all;

use super::directory::DirectoryWatch;
use super::directory::Watched;
use super::runner::Controller;
use super::runner::Next;
use crate::api::ReadError;
use crate::api::storage_error;
use crate::groups::Groups;

/// The interval between steps while changes wait. A change is left to its request for at least one interval.
const INTERVAL: Duration = Duration::from_secs(1);
/// The maximum number of channels that are woken at a time.
const PAGE_CHANNELS: usize = 64;

/// Commits the channel's waiting changes in its log, as the local copy of the directory shows them.
///
/// # Errors
/// If the directory cannot be read, or the channel does not commit.
pub(crate) async fn copy(groups: &Groups, id: GroupId) -> Result<(), ReadError> {
    let copies = ban_copies::of(&groups.ctx.directory_rows(), id.0).map_err(storage_error)?;
    let Some(through) = copies.last().map(|it| it.number) else {
        return Ok(());
    };
    if !groups.is_deleted(id)? {
        let bans = copies.iter().map(|it| Ban {
            user: &it.user,
            is_banned: it.is_banned,
        });
        let command = CopyBans {
            through,
            bans: bans.collect(),
        }
        .to_command();
        let group = groups.get(id);
        group.load_record();
        group.touch();
        group.admit_command(&command).map_err(|_| ReadError::Busy)?;
        group.wake();
        let Ok(()) = group.propose::<CopyBans<'_>>(command).await?;
    }
    // If this is lost, the controller repeats the copy.
    let finish = FinishBanCopies {
        group: id.0,
        through,
    };
    drop(groups.directory().lane().submit(finish.to_command()));
    Ok(())
}

pub(crate) struct CopyLeftBans {
    directory: Watched,
    /// The group after which the current pass continues.
    after: u64,
    /// The revision at the end of the previous step. Later changes still belong to their requests.
    overdue_through: u64,
}

impl CopyLeftBans {
    pub(crate) async fn start(directory: DirectoryWatch) -> Self {
        CopyLeftBans {
            directory: directory.of(|it| it.bans).await,
            after: 0,
            overdue_through: 0,
        }
    }
}

impl Controller for CopyLeftBans {
    const NAME: &'static str = "bans";
    const PAUSE: Duration = INTERVAL;

    async fn step(&mut self) -> Result<Next, ReadError> {
        let Watched {
            groups, replica, ..
        } = &self.directory;
        let page =
            ban_copies::list(&replica.rows, self.after, PAGE_CHANNELS).map_err(storage_error)?;
        if page.is_empty() && self.after == 0 {
            return Ok(Next::Event);
        }
        let mut results = Vec::new();
        if replica.consensus.leadership().is_this_node() {
            let overdue = page
                .iter()
                .filter(|(_, oldest)| *oldest <= self.overdue_through);
            results = join_all(overdue.map(|(group, _)| copy(groups, GroupId(*group)))).await;
        }
        // A channel without a majority must not hold back the next page.
        self.after = page.get(PAGE_CHANNELS - 1).map_or(0, |(group, _)| *group);
        self.overdue_through = ban_copies::revision(&replica.rows).map_err(storage_error)?;
        results.into_iter().collect::<Result<(), _>>()?;
        Ok(Next::Now)
    }

    async fn event(&mut self) {
        self.directory.changed().await;
    }
}
