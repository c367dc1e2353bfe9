//! Sets the quotas of servers, reads their usage, and handles the writes that a quota refuses.

use std::sync::Arc;

use accord_machine::EncodedCommand;
use accord_machine::channel::Command;
use accord_machine::directory;
use accord_machine::directory::CreateChannel;
use accord_machine::directory::Object;
use accord_machine::directory::UpdateWithQuota;
use accord_machine::directory::quotas;
use accord_machine::directory::quotas::Quota;
use tokio::sync::OwnedMutexGuard;

use super::Node;
use crate::api::Channel;
use crate::api::Consistency;
use crate::api::ExecuteResult;
use crate::api::QuotaExceeded;
use crate::api::ReadError;
use crate::api::ServerUsage;
use crate::api::WriteError;
use crate::api::storage_error;
use crate::controllers::usage::Question;
use crate::controllers::usage::survey;
use crate::fair::Share;
use crate::groups::group::outbox::CommandOutcome;
use crate::rpc::agenda::AgendaQuery;
use crate::rpc::agenda::QueryResult;

impl Node {
    /// Returns a server's quota by a stale, local read.
    ///
    /// # Errors
    /// `Storage`.
    pub fn quota(&self, server: [u8; 16]) -> Result<Quota, ReadError> {
        quotas::of(&self.ctx().directory_rows(), server).map_err(storage_error)
    }

    /// Like [`Node::update`], and replaces the server's quota. This node enforces it from then on.
    ///
    /// # Errors
    /// The operation's rejection, or a [`WriteError`].
    pub async fn update_with_quota<'a>(
        &self,
        operation: &UpdateWithQuota<'a>,
    ) -> ExecuteResult<UpdateWithQuota<'a>> {
        self.change_directory(operation).await?;
        Ok(self.enforce_quota(operation.update.object.id()).await?)
    }

    /// Makes this node enforce a quota that it has just changed.
    ///
    /// # Errors
    /// `OutcomeUnknown` if the directory cannot be read.
    pub async fn enforce_quota(&self, server: [u8; 16]) -> Result<(), WriteError> {
        let usage = &self.services().usage;
        let quota = usage
            .load_quota(server)
            .map_err(|_| WriteError::OutcomeUnknown)?;
        if quota.stored_bytes.is_some() {
            // The server may be full already. If it is too large to be measured now, the reports follow.
            survey::of(usage, server).await;
        }
        Ok(())
    }

    /// Returns a server's usage without waking its channels, or `None` if some channel has no measured replica that
    /// this node can reach. The caller has checked the feature level, and that the server exists.
    pub async fn usage(&self, server: [u8; 16]) -> Option<ServerUsage> {
        survey::of(&self.services().usage, server).await
    }

    /// Checks a creation against the quota of channels. If there is one, returns a guard that the caller holds until
    /// the creation has ended, so that this node's creations do not overshoot it together.
    pub(super) async fn admit_channel(
        &self,
        creation: &CreateChannel<'_>,
    ) -> Result<Option<OwnedMutexGuard<()>>, WriteError> {
        let (usage, server) = (&self.services().usage, creation.server);
        let quota = usage.load_quota(server).map_err(|_| WriteError::NoLeader)?;
        let Some((limit, turn)) = quota.channels.zip(usage.creation_lock(&server)) else {
            return Ok(None);
        };
        let timeout = self.ctx().options.timing.request_timeout;
        let guard = tokio::time::timeout(timeout, turn.lock_owned()).await;
        let guard = guard.map_err(|_| WriteError::Busy)?;
        let caught_up = self.groups().directory().is_caught_up().await;
        caught_up.map_err(|_| WriteError::NoLeader)?;
        if self.is_created(creation) {
            return Ok(None);
        }
        let holding = usage.ask(server, Question::Channels, timeout).await;
        match holding.ok_or(WriteError::Busy)?.channels < limit {
            true => Ok(Some(guard)),
            false => Err(self.refuse(QuotaExceeded::Channels(limit))),
        }
    }

    /// Handles a command that a size quota has refused. A full server still accepts an edit that shrinks a message,
    /// and the repeat of a write that has succeeded, because its client would otherwise conclude that it has failed.
    ///
    /// `replacements` is the server's number of admitted replacements at the time of the refusal.
    pub(super) async fn submit_if_no_growth(
        self,
        channel: Arc<Channel>,
        command: EncodedCommand,
        exceeded: QuotaExceeded,
        replacements: Option<u64>,
    ) -> Result<CommandOutcome, WriteError> {
        let usage = &self.services().usage;
        let (repeat, edit) = command
            .decode::<Command<'_>>()
            .map_or((None, None), |it| (it.repeat(), it.replacement()));
        // The repeat is checked last, so that it finds a first attempt that has shrunk the message meanwhile.
        if self.check(&channel, edit.map(AgendaQuery::Shrinks)).await? {
            // A later edit may have been admitted during the check, and this one would undo it.
            if usage.replacements(&channel.server) != replacements {
                return Err(WriteError::Busy);
            }
        } else if !self
            .check(&channel, repeat.map(AgendaQuery::IsKnown))
            .await?
        {
            return Err(self.refuse(exceeded));
        }
        let admitted = usage.admit_to_rate(&channel.server, &command);
        admitted.map_err(|exceeded| self.refuse(exceeded))?;
        let group = self.group(&channel);
        group.wake();
        let outcome = group.lane().post(command).ok_or(WriteError::Busy)?;
        Ok(outcome.await.unwrap_or(CommandOutcome::Unknown))
    }

    /// Runs a check of a refused command with a linearizable read. Returns false if there is none.
    async fn check(
        &self,
        channel: &Arc<Channel>,
        query: Option<AgendaQuery>,
    ) -> Result<bool, WriteError> {
        let Some(query) = query else {
            return Ok(false);
        };
        let share = Share::of_server(Some(&channel.server));
        let turns = &self.services().usage.repeats;
        let turn = turns.take_within(share, 1, self.request_timeout()).await;
        let _turn = turn.ok_or(WriteError::Busy)?;
        match self.agenda(channel, Consistency::Linearizable, query).await {
            Ok(QueryResult::Checked(is_true)) => Ok(is_true),
            Err(ReadError::NotFound) => Err(WriteError::Deleted),
            Ok(_) | Err(_) => Err(WriteError::NoLeader),
        }
    }

    /// Counts a refusal, and returns its error.
    pub(super) fn refuse(&self, exceeded: QuotaExceeded) -> WriteError {
        self.services().usage.count_refusal(exceeded);
        WriteError::Quota(exceeded)
    }

    /// Whether the creation would only return an existing channel.
    fn is_created(&self, creation: &CreateChannel<'_>) -> bool {
        let rows = self.ctx().directory_rows();
        let current = directory::current(&rows, Object::Channel(creation.server, creation.id));
        let found = current.and_then(|current| directory::channel(&rows, &current.id()));
        found.is_ok_and(|channel| channel.is_some())
    }
}
