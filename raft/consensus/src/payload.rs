//! The payload of a log entry begins with a byte that says what it is. A batch of commands carries its own version
//! byte there, so a batch is stored and sent as the very bytes that the leader's lane put together.

use bytes::Bytes;

/// An entry that only marks a leader's first index.
pub(crate) const KIND_BLANK: u8 = 0;
/// A membership. (1 is the first version of a batch of commands.)
pub(crate) const KIND_MEMBERSHIP: u8 = 255;
/// Changes nothing: a leader commits with it what came before its term.
pub(crate) const BLANK: Bytes = Bytes::from_static(&[KIND_BLANK]);

/// Entries applied before their rows are handed to the store: bounds the memory of one write.
pub(crate) const ENTRIES_PER_WRITE_MAX: usize = 256;

/// Whether the fast path may carry it: a batch or a blank, no membership.
pub(crate) fn is_plain(payload: &[u8]) -> bool {
    payload.first().is_some_and(|kind| *kind != KIND_MEMBERSHIP)
}

/// Whether it is for the group's state machine.
pub(crate) fn is_batch(payload: &[u8]) -> bool {
    !matches!(payload.first(), Some(&KIND_BLANK | &KIND_MEMBERSHIP))
}
