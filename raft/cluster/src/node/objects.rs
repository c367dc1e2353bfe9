//! Reads the settings of servers and channels, and updates and deletes them.

use accord_machine::directory::Delete;
use accord_machine::directory::Object;
use accord_machine::directory::Update;
use accord_machine::directory::deletion;
use accord_machine::directory::settings;
use accord_machine::directory::settings::Retention;
use accord_machine::directory::settings::Settings;

use super::Node;
use crate::api::Consistency;
use crate::api::ExecuteResult;
use crate::api::ReadError;
use crate::api::WriteError;
use crate::api::storage_error;
use crate::controllers::deletion::confirm;
use crate::controllers::retention::preview;
use crate::controllers::retention::preview::RetentionPreview;

impl Node {
    /// Waits until this node's lookups of servers, channels and settings have the given consistency.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub async fn catch_up_directory(&self, consistency: Consistency) -> Result<(), ReadError> {
        let directory = self.groups().directory();
        let caught_up = directory.caught_up(consistency).await;
        // A slow leader fails the reads of all nodes. Sending their clients elsewhere would only add load.
        if caught_up.is_err()
            && directory
                .open_replica()
                .is_some_and(|it| it.is_behind_a_read())
        {
            self.ctx().directory_lag.suspect();
        }
        caught_up.map(drop)
    }

    /// Returns an object's settings by a stale, local read.
    ///
    /// # Errors
    /// `Storage`.
    pub fn settings(&self, object: Object) -> Result<Settings, ReadError> {
        settings::of(&self.ctx().directory_rows(), object).map_err(storage_error)
    }

    /// Returns whether the object or its server was deleted, by a stale, local read.
    ///
    /// # Errors
    /// `Storage`.
    pub fn is_deleted(&self, object: Object) -> Result<bool, ReadError> {
        deletion::is_deleted(&self.ctx().directory_rows(), object).map_err(storage_error)
    }

    /// Updates a server or channel. Later lookups on this node see the result.
    ///
    /// # Errors
    /// The operation's rejection, or a [`WriteError`].
    pub async fn update<'a>(&self, update: &Update<'a>) -> ExecuteResult<Update<'a>> {
        let directory = self.groups().directory();
        self.execute_in(&directory, update).await?;
        let applied = directory.is_caught_up().await;
        applied.map_err(|_| WriteError::OutcomeUnknown.into())
    }

    /// Counts the messages that retention would remove now if `policy` were the object's own. The caller has checked
    /// the feature level, and that the object exists.
    ///
    /// # Errors
    /// `NoLeader` if most replicas of a channel do not respond. See also [`ReadError`].
    pub async fn preview_retention(
        &self,
        object: Object,
        policy: Option<Retention>,
    ) -> Result<RetentionPreview, ReadError> {
        preview::of(self.groups(), object, policy).await
    }

    /// Deletes a channel, or a server with its channels. On success, those channels can commit no further
    /// write, and every reachable node knows of the deletion.
    ///
    /// # Errors
    /// `NotFound`, or a [`WriteError`]. With `OutcomeUnknown` the deletion may be recorded, and then finishes
    /// by itself.
    pub async fn delete<'a>(&self, delete: &Delete<'a>) -> ExecuteResult<Delete<'a>> {
        self.execute_in(&self.groups().directory(), delete).await?;
        match confirm::everywhere(self.groups(), delete.object).await {
            Ok(true) => Ok(()),
            Ok(false) | Err(_) => Err(WriteError::OutcomeUnknown.into()),
        }
    }
}
