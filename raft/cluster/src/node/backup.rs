//! Begins, reads and records backups, and ends the pause after a restore.

use accord_machine::DIRECTORY;
use accord_machine::directory;
use accord_machine::directory::BACKUP_LEVEL;
use accord_machine::directory::Backups;
use accord_machine::directory::RecordBackup;

use super::Node;
use crate::api::ExecuteError;
use crate::api::WriteError;
use crate::controllers::backup::BackupStream;
use crate::controllers::backup::Begun;
use crate::controllers::backup::Request;
use crate::controllers::backup::id_text;

impl Node {
    /// Returns the state of backups, by a stale read.
    pub fn backups(&self) -> Backups {
        // A failure of the store stops the node.
        Backups::of(&self.ctx().directory_rows()).unwrap_or_default()
    }

    /// Returns the time, and then the groups that exist.
    ///
    /// # Errors
    /// See [`WriteError`].
    pub async fn begin_backup(&self) -> Result<Begun, WriteError> {
        let time_ms = self.now_ms();
        self.record_backup(RecordBackup::Identify(accord_runtime::random()))
            .await?;
        let groups = directory::next_group(&self.ctx().directory_rows());
        Ok(Begun {
            cluster_id: id_text(self.backups().cluster_id.ok_or(WriteError::NoLeader)?),
            era: self.services().witness.channel_era(DIRECTORY).to_string(),
            time_ms,
            groups: groups.map_err(|_| WriteError::NoLeader)?,
        })
    }

    /// Returns the segments of the groups that have changed.
    ///
    /// # Errors
    /// `LevelTooLow`, or `NoLeader` if this node cannot confirm the level.
    pub async fn read_backup(&self, request: Request) -> Result<BackupStream, WriteError> {
        self.require_level(BACKUP_LEVEL).await?;
        let services = self.services();
        Ok(BackupStream::new(
            &services.groups,
            &services.witness,
            &services.backup,
            request,
        ))
    }

    /// Commits the change, and waits until this node's reads show it.
    ///
    /// # Errors
    /// See [`WriteError`].
    pub async fn record_backup(&self, change: RecordBackup) -> Result<(), WriteError> {
        let group = self.groups().directory();
        self.execute_in(&group, &change)
            .await
            .map_err(ExecuteError::into_write)?;
        group
            .is_caught_up()
            .await
            .map_err(|_| WriteError::OutcomeUnknown)
    }
}
