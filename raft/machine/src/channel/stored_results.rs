//! Converts a channel's responses to and from the form in which sessions store them.
//!
//! No result of a channel holds text, so each can be stored whole. The result of a new message is stored without
//! its id, so that consecutive messages form one run.

use super::{Command, Head, Post, Posted, keys};
use crate::Response;
use crate::session::{SessionCommand, StoredResult};

impl<'a> SessionCommand<'a> for Command<'a> {
    const RESULTS_TAG: u8 = keys::PART_RESULTS_TAG;

    #[inline]
    fn split_common(bytes: &'a [u8]) -> Option<(Self, &'a [u8])> {
        super::split_post::split_post(bytes)
    }

    fn restore_response(&self, stored: StoredResult) -> Option<Response> {
        match stored {
            StoredResult::Whole(response) => Some(response),
            StoredResult::Posted { seq, timestamp_ms } => self.posted(seq, timestamp_ms),
            StoredResult::Unnamed(_) => None,
        }
    }
}

impl Command<'_> {
    /// Returns the stored form of the response to a command that has just added the message at the head, unless the
    /// response holds more than that message's position.
    pub(super) fn stored_message(&self, response: &Response, head: &Head) -> Option<StoredResult> {
        let (seq, timestamp_ms) = (head.seq, head.clock_ms);
        // Most commands are plain posts, which need no comparison.
        let is_position = matches!(self, Command::Post(_))
            || self.posted(seq, timestamp_ms).as_ref() == Some(response);
        is_position.then_some(StoredResult::Posted { seq, timestamp_ms })
    }

    fn posted(&self, seq: u64, timestamp_ms: u64) -> Option<Response> {
        Some(Response::of::<Post<'_>>(&Ok(Posted {
            seq,
            timestamp_ms,
            id: self.content()?.id,
            repeated: false,
        })))
    }
}
