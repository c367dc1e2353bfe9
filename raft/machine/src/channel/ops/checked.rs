//! Stricter forms of released operations, whose own log entries must always apply as they did.

use bincode::{BorrowDecode, Encode};

use crate::directory::CHECKED_LEVEL;
use crate::{Operation, ToCommand};

/// An append, edit or trim with additional checks. It has the results of the operation that it wraps.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, BorrowDecode)]
pub struct Checked<O>(pub O);

impl<O: Operation> Operation for Checked<O>
where
    Self: ToCommand,
{
    const LEVEL: u32 = CHECKED_LEVEL;
    type Output = O::Output;
    type Rejection = O::Rejection;

    fn frees_space(&self) -> bool {
        self.0.frees_space()
    }
}
