//! Reads and deletes all data of one user (docs/adr/0057).

use accord_machine::MachineError;
use accord_machine::ScanCursor;
use accord_machine::View;
use accord_machine::directory;
use accord_machine::directory::DeleteUser;
use accord_machine::directory::invites;
use accord_machine::directory::invites::InviteIds;
use accord_machine::directory::invites::UserInvites;
use accord_machine::directory::user_deletions;
use accord_machine::directory::user_deletions::Counts;
use accord_machine::directory::user_deletions::Record;
use accord_machine::directory::user_deletions::Stage;
use accord_machine::directory::user_deletions::UserDeletion;
use accord_transport::NodeId;

use super::Node;
use crate::api::Channel;
use crate::api::Consistency;
use crate::api::ExecuteResult;
use crate::api::ReadError;
use crate::api::storage_error;
use crate::controllers::users::Report;
use crate::groups::history::ReadMemory;
use crate::groups::user_data;
use crate::groups::user_data::UserPage;

/// The memory of an item besides its text, including its JSON fields.
const ITEM_BYTES: usize = 600;
/// The memory of a page. The texts are in memory twice while they are encoded.
const PAGE_BYTES: usize = 2 * user_data::PAGE.bytes + ITEM_BYTES * user_data::PAGE.items;

/// The progress of a user's last deletion.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeletionProgress {
    pub record: Record,
    pub state: DeletionState,
    /// The first channels that the deletion has skipped, and retries.
    pub unreadable: Vec<Channel>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DeletionState {
    Queued {
        ahead: u64,
    },
    Deleting {
        /// Both numbers include deleted channels.
        channels_scanned: u64,
        channels: u64,
        /// The first channel that is not finished.
        channel: Option<Channel>,
    },
    /// No read returns the user's data, but files may still hold it.
    Erasing {
        nodes_down: Vec<NodeId>,
    },
    Done,
}

impl Node {
    /// Queues the deletion of a user's data, unless one is unfinished. Every reachable node then refuses the user.
    ///
    /// # Errors
    /// The operation's rejection, or a [`WriteError`](crate::WriteError).
    pub async fn delete_user<'a>(&self, user: &'a str) -> ExecuteResult<DeleteUser<'a>> {
        self.change_directory(&DeleteUser { user }).await?;
        self.spread_directory().await;
        Ok(())
    }

    /// Returns the progress of a user's last deletion, if there has been one.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub async fn user_deletion(&self, user: &str) -> Result<Option<DeletionProgress>, ReadError> {
        let directory = self.groups().directory();
        let replica = directory.caught_up(Consistency::Linearizable).await?;
        let record = Record::of(&replica.rows, user).map_err(storage_error)?;
        let unfinished = record.filter(|it| it.finished_ms.is_none());
        let scan = match unfinished.zip(replica.consensus.leadership().likely()) {
            Some((record, leader)) => {
                let scans = &self.services().deletion_scans;
                scans.fetch(self.ctx(), leader, record.number).await
            }
            None => None,
        };
        let progress = self.progress(&replica.rows, user, scan.as_ref());
        progress.map_err(storage_error)
    }

    /// See [`user_deletions::outdates_token`]. The read is local and stale.
    ///
    /// # Errors
    /// `Storage`.
    pub fn predates_deletion(&self, user: &str, issued_ms: u64) -> Result<bool, ReadError> {
        let rows = self.ctx().directory_rows();
        user_deletions::outdates_token(&rows, user, issued_ms).map_err(storage_error)
    }

    /// Returns a page of the user's data in the channels that this node knows, without waking idle ones.
    ///
    /// # Errors
    /// `NoLeader` if the channel at `from` has no majority. See also [`ReadError`].
    pub async fn user_data(
        &self,
        memory: &mut ReadMemory,
        user: &str,
        from: ScanCursor,
    ) -> Result<UserPage, ReadError> {
        memory.wait_for(PAGE_BYTES).await?;
        user_data::page(self.groups(), user, from, user_data::PAGE_GROUPS).await
    }

    /// Like [`Node::user_data`], but the page ends with the channel at `from`.
    ///
    /// # Errors
    /// See [`Node::user_data`].
    pub async fn user_data_of_channel(
        &self,
        memory: &mut ReadMemory,
        user: &str,
        from: ScanCursor,
    ) -> Result<UserPage, ReadError> {
        memory.wait_for(PAGE_BYTES).await?;
        user_data::page(self.groups(), user, from, 1).await
    }

    /// Returns the channel at a scan's cursor, unless it was deleted. The read is local and stale.
    ///
    /// # Errors
    /// `Storage`.
    pub fn channel_at(&self, cursor: ScanCursor) -> Result<Option<Channel>, ReadError> {
        let rows = self.ctx().directory_rows();
        directory::channel_of_group(&rows, cursor.group).map_err(storage_error)
    }

    /// See [`invites::of_user`]. The read is local and stale.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub async fn invites_of(
        &self,
        user: &str,
        after: Option<InviteIds>,
        limit: usize,
    ) -> Result<UserInvites, ReadError> {
        let directory = self.groups().directory();
        let replica = directory.caught_up(Consistency::Stale).await?;
        invites::of_user(&replica.rows, user, after, limit).map_err(storage_error)
    }

    fn progress(
        &self,
        rows: &dyn View,
        user: &str,
        scan: Option<&Report>,
    ) -> Result<Option<DeletionProgress>, MachineError> {
        // The rows are no snapshot. Reading the counts first keeps the state from being ahead of the record.
        let counts = Counts::of(rows)?;
        let Some(record) = Record::of(rows, user)? else {
            return Ok(None);
        };
        let state = if record.number <= counts.erased {
            DeletionState::Done
        } else if record.finished_ms.is_some() {
            let mut nodes_down = self.ctx().nodes();
            nodes_down.retain(|node| self.erasure_status(*node).is_none());
            DeletionState::Erasing { nodes_down }
        } else if let ahead @ 1.. = record.number.saturating_sub(counts.finished + 1) {
            DeletionState::Queued { ahead }
        } else {
            let next_group = directory::next_group(rows)?;
            let group = match UserDeletion::at(rows, record.number)?.map(|it| it.stage) {
                Some(Stage::Channels(cursor)) => cursor.group,
                _ => next_group,
            };
            let passed = |scan: &Report| {
                let end = scan.next_group.unwrap_or(next_group).min(next_group);
                end.saturating_sub(scan.skipped)
            };
            DeletionState::Deleting {
                channels_scanned: scan.map_or(0, passed).max(group) - 1,
                channels: next_group - 1,
                channel: directory::channel_of_group(rows, group)?,
            }
        };
        let mut unreadable = Vec::new();
        let scan = scan.filter(|_| record.finished_ms.is_none());
        for group in scan.iter().flat_map(|scan| &scan.named) {
            unreadable.extend(directory::channel_of_group(rows, *group)?);
        }
        Ok(Some(DeletionProgress {
            record,
            state,
            unreadable,
        }))
    }
}
