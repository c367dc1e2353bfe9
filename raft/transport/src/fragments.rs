//! Reassembles frames that arrive in fragments, from protocol version 5 on.
//!
//! A fragment carries the start of the body of the frame with the same id; that frame brings the rest. Fragments
//! let small frames overtake a large one on a narrow link.

use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};

use super::frame::{BODY_BYTES_MAX, FrameError};

/// The maximum number of incomplete frames per connection. Part of the protocol; bounds the receiver's memory
/// to 64 MiB.
pub(super) const INCOMPLETE_MAX: usize = 8;

#[derive(Debug, Default)]
pub(super) struct Fragments(BTreeMap<u64, BytesMut>);

impl Fragments {
    /// # Errors
    /// If the body becomes too large, or too many are incomplete.
    pub(super) fn add(&mut self, id: u64, fragment: &[u8]) -> Result<(), FrameError> {
        if self.0.len() == INCOMPLETE_MAX && !self.0.contains_key(&id) {
            return Err(FrameError::TooManyFragments);
        }
        extend(self.0.entry(id).or_default(), fragment)
    }

    /// Returns the whole body of a frame that ends with `rest`.
    ///
    /// # Errors
    /// If the body is too large.
    pub(super) fn complete(&mut self, id: u64, rest: Bytes) -> Result<Bytes, FrameError> {
        let Some(mut body) = self.0.remove(&id) else {
            return Ok(rest);
        };
        extend(&mut body, &rest)?;
        Ok(body.freeze())
    }
}

fn extend(body: &mut BytesMut, more: &[u8]) -> Result<(), FrameError> {
    let bytes = body.len() + more.len();
    if bytes > BODY_BYTES_MAX {
        return Err(FrameError::Oversize(bytes));
    }
    body.extend_from_slice(more);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_bounds_hold() {
        let mut fragments = Fragments::default();
        for id in 0..INCOMPLETE_MAX as u64 {
            fragments.add(id, b"a").unwrap();
        }
        assert_eq!(fragments.add(99, b"a"), Err(FrameError::TooManyFragments));
        assert_eq!(fragments.complete(0, "b".into()), Ok("ab".into()));
        assert_eq!(fragments.add(99, b"a"), Ok(()));
        assert_eq!(
            fragments.add(1, &vec![0; BODY_BYTES_MAX]),
            Err(FrameError::Oversize(BODY_BYTES_MAX + 1))
        );
    }
}
