//! Deletes a server or channel, and purges the rows that it leaves behind.

use bincode::{BorrowDecode, Decode, Encode};

use super::{DirectoryOp, State};
use crate::directory::{CHANGES_LEVEL, Object, deletion, fingerprint, record};
use crate::{ApplyResult, NoRejection, Operation};

/// Deletes a channel, or a server with all its channels.
#[derive(Debug, Clone, PartialEq, Eq, Encode, BorrowDecode)]
pub struct Delete<'a> {
    pub object: Object,
    /// The idempotency key. A repeat with this key succeeds.
    pub key: Option<&'a str>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub enum DeleteRejection {
    NotFound,
}

impl Operation for Delete<'_> {
    const LEVEL: u32 = CHANGES_LEVEL;
    type Output = ();
    type Rejection = DeleteRejection;

    fn frees_space(&self) -> bool {
        true
    }
}

impl DirectoryOp for Delete<'_> {
    fn apply(&self, state: &mut State<'_, '_>) -> ApplyResult<Self> {
        let key = self.key.as_ref().map(fingerprint);
        if let Some(record) = record(state.rows, self.object)? {
            return deletion::delete(state.rows, self.object, record, key, state.head.clock_ms)
                .map(Ok);
        }
        Ok(match deletion::tombstone(state.rows, self.object)? {
            Some(tombstone) if key.is_some() && tombstone.key == key => Ok(()),
            Some(_) | None => Err(DeleteRejection::NotFound),
        })
    }
}

/// Removes the next rows of a deleted object. It has no effect once the purge has finished.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, BorrowDecode)]
pub struct Purge {
    pub object: Object,
}

impl Operation for Purge {
    const LEVEL: u32 = CHANGES_LEVEL;
    type Output = ();
    type Rejection = NoRejection;

    fn frees_space(&self) -> bool {
        true
    }
}

impl DirectoryOp for Purge {
    fn apply(&self, state: &mut State<'_, '_>) -> ApplyResult<Self> {
        deletion::purge(state.rows, self.object, state.head.clock_ms).map(Ok)
    }
}
