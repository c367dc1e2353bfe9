//! Reads the settings of server membership, invitations and blocks, and executes their changes.

use accord_machine::directory;
use accord_machine::directory::DirectoryOp;
use accord_machine::directory::Object;
use accord_machine::directory::blocks;
use accord_machine::directory::invites;
use accord_machine::directory::invites::AcceptRejection;
use accord_machine::directory::invites::CodeHash;
use accord_machine::directory::invites::Invite;
use accord_machine::directory::members::ChannelIds;
use accord_machine::directory::server_members;
use futures_util::future::BoxFuture;

use super::Node;
use crate::api::Consistency;
use crate::api::ExecuteResult;
use crate::api::ReadError;
use crate::api::Server;
use crate::api::WriteError;
use crate::api::storage_error;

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
