//! Commits read marks, and follows those of all nodes (docs/adr/0048).

use accord_machine::View as _;
use accord_machine::directory::MARKS_LEVEL;
use accord_machine::directory::MarkRead;

use super::Node;
use crate::api::ExecuteError;
use crate::api::ReadError;
use crate::api::WriteError;
use crate::api::storage_error;

/// A place in the directory's log. The default starts at the first entry that is not applied yet.
#[derive(Debug, Default)]
pub struct MarkCursor {
    next: Option<u64>,
}

impl Node {
    /// Whether the cluster has reached the level of [`MarkRead`]. It then needs no read of the directory.
    pub fn has_mark_commands(&self) -> bool {
        self.check_level(MARKS_LEVEL).is_ok()
    }

    /// Commits read marks. A read on this node may not see them yet.
    ///
    /// # Errors
    /// See [`WriteError`].
    pub async fn mark_read(&self, marks: &MarkRead<'_>) -> Result<(), WriteError> {
        let directory = self.groups().directory();
        let marked = self.execute_in(&directory, marks).await;
        marked.map_err(ExecuteError::into_write)
    }

    /// Waits for the directory's next applied entry, and calls `visit` with its marks. A mark may have changed
    /// nothing, so the caller must read its relation.
    ///
    /// Returns false if any mark may have changed: at the first call, and if the log lacks the entry, as after a
    /// snapshot.
    ///
    /// # Errors
    /// `NoLeader` if the directory is not open on this node. See also [`ReadError`].
    pub async fn follow_marks(
        &self,
        cursor: &mut MarkCursor,
        visit: impl FnMut(&MarkRead<'_>),
    ) -> Result<bool, ReadError> {
        let open_replica = || {
            let replica = self.groups().directory().open_replica();
            replica.ok_or(ReadError::NoLeader)
        };
        let mut progress = open_replica()?.consensus.progress();
        if let Some(next) = cursor.next {
            let applied = progress.wait_for(|it| it.applied_next > next).await;
            applied.map(drop).map_err(|_| ReadError::Stopping)?;
            if let Some(payload) = open_replica()?.rows.entry(next).map_err(storage_error)? {
                MarkRead::in_entry(&payload).iter().for_each(visit);
                cursor.next = Some(next + 1);
                return Ok(true);
            }
        }
        cursor.next = Some(progress.borrow().applied_next);
        Ok(false)
    }
}
