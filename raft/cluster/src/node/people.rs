//! Reads the settings of server membership, invitations and blocks, and executes their changes.

use std::time::Duration;

use accord_machine::directory;
use accord_machine::directory::DirectoryOp;
use accord_machine::directory::FENCES_LEVEL;
use accord_machine::directory::Object;
use accord_machine::directory::RemoveFromServer;
use accord_machine::directory::blocks;
use accord_machine::directory::invites;
use accord_machine::directory::invites::AcceptRejection;
use accord_machine::directory::invites::CodeHash;
use accord_machine::directory::invites::Invite;
use accord_machine::directory::members::ChannelIds;
use accord_machine::directory::server_members;
use accord_machine::directory::tasks::Fence;
use accord_machine::directory::tasks::Subject;
use accord_machine::directory::tasks::Task;
use accord_storage::GroupId;
use futures_util::future::BoxFuture;

use super::Node;
use crate::api::Channel;
use crate::api::Consistency;
use crate::api::ExecuteError;
use crate::api::ExecuteResult;
use crate::api::Job;
use crate::api::ReadError;
use crate::api::Server;
use crate::api::WriteError;
use crate::api::storage_error;
use crate::controllers::agenda::cancel;

/// The time for which a removal waits for its cancellations. They go on after it.
const CANCELLATION_WAIT: Duration = Duration::from_secs(3);

/// A read without a consistency is local and stale. Every read fails if the directory cannot be read.
#[allow(clippy::missing_errors_doc, reason = "all reads fail in the same way")]
impl Node {
    /// Executes an operation in the directory. Later reads on this node see the result.
    pub fn change_directory<'a, O>(&'a self, operation: &'a O) -> BoxFuture<'a, ExecuteResult<O>>
    where
        O: DirectoryOp<Output: Send, Rejection: Send> + Sync,
    {
        Box::pin(async move {
            let directory = self.groups().directory();
            let output = self.execute_in(&directory, operation).await?;
            // The leader's response can arrive before this node knows of the commit.
            let applied = directory.is_caught_up().await;
            applied.map_err(|_| WriteError::OutcomeUnknown)?;
            Ok(output)
        })
    }

    /// Removes a user from a server, and waits until the reachable nodes have applied that. It also waits briefly until the
    /// channels have cancelled the user's scheduled messages and jobs.
    pub async fn remove_from_server(&self, server: [u8; 16], user: &str) -> Result<(), WriteError> {
        let removal = RemoveFromServer { server, user };
        let removed = self.change_directory(&removal).await;
        removed.map_err(ExecuteError::into_write)?;
        let cancelled = async {
            let mut progress = self.groups().opened_directory().await.consensus.progress();
            while self.is_cancelling(server, user) == Ok(true) && progress.changed().await.is_ok() {
            }
        };
        let _ = tokio::time::timeout(CANCELLATION_WAIT, cancelled).await;
        self.spread_directory().await;
        Ok(())
    }

    /// Whether a channel may still have scheduled messages or jobs from before the user's removal.
    pub fn is_cancelling(&self, server: [u8; 16], user: &str) -> Result<bool, ReadError> {
        Ok(self.cancellation(server, user)?.is_some())
    }

    /// Whether the removal of its asker has ended a job of a local replica.
    pub fn has_removal_ended(&self, channel: &Channel, job: &Job) -> Result<bool, ReadError> {
        let Some(task) = self.cancellation(channel.server, &job.username)? else {
            return Ok(false);
        };
        let jobs = cancel::local_jobs(self.groups(), GroupId(channel.group))?;
        let found = jobs.iter().find(|(seq, _)| *seq == job.seq);
        let (_, row) = found.ok_or(ReadError::NotFound)?;
        Ok(task.covers(row.fence, row.created_ms))
    }

    fn cancellation(&self, server: [u8; 16], user: &str) -> Result<Option<Task>, ReadError> {
        let rows = self.ctx().directory_rows();
        Task::unfinished(&rows, server, Subject::AgendaOf(user)).map_err(storage_error)
    }

    /// Returns the fence of a new job or scheduled message. If the directory cannot be read, there is none, and removals
    /// go by the time.
    pub(super) fn fence(&self) -> Fence {
        match self.check_level(FENCES_LEVEL) {
            Ok(()) => Fence::of(&self.ctx().directory_rows()).unwrap_or(Fence::NONE),
            Err(_) => Fence::NONE,
        }
    }

    /// See [`server_members::has_entered`].
    pub async fn has_entered(&self, server: [u8; 16], user: &str) -> Result<bool, ReadError> {
        let directory = self.groups().directory();
        let replica = directory.caught_up(Consistency::Linearizable).await?;
        server_members::has_entered(&replica.rows, user, server).map_err(storage_error)
    }

    pub fn is_members_only(&self, server: [u8; 16]) -> Result<bool, ReadError> {
        server_members::is_members_only(&self.ctx().directory_rows(), server).map_err(storage_error)
    }

    /// Whether the cluster has ever had a server for members only.
    pub fn has_members_only(&self) -> Result<bool, ReadError> {
        server_members::has_members_only(&self.ctx().directory_rows()).map_err(storage_error)
    }

    /// Returns the server that a creation with this id would find.
    pub fn current_server(&self, id: [u8; 16]) -> Result<Option<Server>, ReadError> {
        let rows = self.ctx().directory_rows();
        let current = directory::current(&rows, Object::Server(id)).map_err(storage_error)?;
        directory::server(&rows, &current.id()).map_err(storage_error)
    }

    pub async fn invites(
        &self,
        server: [u8; 16],
        consistency: Consistency,
    ) -> Result<Vec<Invite>, ReadError> {
        let replica = self.groups().directory().caught_up(consistency).await?;
        invites::list(&replica.rows, server).map_err(storage_error)
    }

    /// See [`invites::check`].
    pub fn check_invite(
        &self,
        code: ([u8; 16], CodeHash),
        user: &str,
    ) -> Result<Result<Option<Invite>, AcceptRejection>, ReadError> {
        let rows = self.ctx().directory_rows();
        invites::check(&rows, code, user, self.now_ms()).map_err(storage_error)
    }

    /// See [`blocks::list`].
    pub async fn blocks(
        &self,
        blocker: &str,
        consistency: Consistency,
        after: &str,
        limit: usize,
    ) -> Result<Vec<String>, ReadError> {
        let replica = self.groups().directory().caught_up(consistency).await?;
        blocks::list(&replica.rows, blocker, after, limit).map_err(storage_error)
    }

    /// Returns a value that changes with every block by or of this user.
    pub fn block_counts(&self, user: &str) -> Result<blocks::Counts, ReadError> {
        blocks::Counts::of(&self.ctx().directory_rows(), user).map_err(storage_error)
    }

    /// See [`blocks::is_blocked_in`].
    pub fn is_blocked_in(&self, user: &str, direct: ChannelIds) -> Result<bool, ReadError> {
        self.groups().is_blocked_in(user, direct)
    }

    /// See [`blocks::blocks_any_in`].
    pub fn blocks_any_in(&self, user: &str, direct: ChannelIds) -> Result<bool, ReadError> {
        if self.block_counts(user)?.made == 0 {
            return Ok(false);
        }
        let replica = self.groups().directory().open_replica();
        let replica = replica.ok_or(ReadError::NoLeader)?;
        blocks::blocks_any_in(&replica.rows, user, direct).map_err(storage_error)
    }
}
