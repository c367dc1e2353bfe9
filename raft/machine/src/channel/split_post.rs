//! Decodes a plain post without bincode, because every replica decodes every post.
//!
//! Invariant: whatever this module accepts, bincode decodes to the same command and length.

use super::ops::{Command, Post};
use crate::codec::split_str;

/// The position of [`Command::Post`] in its enum.
const POST_TAG: u8 = 0;
/// The tags of an `Option`.
const NONE: u8 = 0;
const SOME: u8 = 1;

/// Splits off a [`Command::Post`] that has neither `expected_head` nor `reply_to`. Returns `None` for other bytes.
#[inline]
pub(super) fn split_post(bytes: &[u8]) -> Option<(Command<'_>, &[u8])> {
    let (id, rest) = bytes.strip_prefix(&[POST_TAG])?.split_first_chunk()?;
    let (username, rest) = split_str(rest)?;
    let (body, rest) = split_str(rest)?;
    let (key, rest) = match rest {
        [NONE, rest @ ..] => (None, rest),
        [SOME, rest @ ..] => split_str(rest).map(|(key, rest)| (Some(key), rest))?,
        _ => return None,
    };
    let rest = rest.strip_prefix(&[NONE, NONE])?;
    let post = Post {
        id: *id,
        username,
        body,
        key,
        expected_head: None,
        reply_to: None,
    };
    Some((Command::Post(post), rest))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::sample::Index;

    use super::*;
    use crate::codec;

    fn post<'a>(body: &'a str, key: Option<&'a str>) -> Post<'a> {
        Post {
            id: [7; 16],
            username: "ada",
            body,
            key,
            expected_head: None,
            reply_to: None,
        }
    }

    #[test]
    fn a_post_below_64_kib_needs_no_bincode() {
        for bytes in [0, 1, 250, 251, 252, 65_535, 65_536] {
            for key in [None, Some("k")] {
                let body = "x".repeat(bytes);
                let command = Command::Post(post(&body, key));
                let encoded = [&codec::encode(&command), &b"next"[..]].concat();
                let expected = (bytes < 65_536).then_some((command, &b"next"[..]));
                assert_eq!(split_post(&encoded), expected, "{bytes} bytes");
            }
        }
    }

    #[test]
    fn every_changed_byte_is_judged_as_by_bincode() {
        let body = "é😀".repeat(42);
        let mut encoded = codec::encode(&Command::Post(post(&body, Some("k"))));
        for at in 0..encoded.len() {
            for _ in 0..=u8::MAX {
                encoded[at] = encoded[at].wrapping_add(1);
                assert_as_bincode(&encoded);
            }
            assert_eq!(split_post(&encoded[..at]), None);
        }
    }

    fn assert_as_bincode(bytes: &[u8]) {
        if let Some((command, rest)) = split_post(bytes) {
            let used = bytes.len() - rest.len();
            assert_eq!(codec::decode_first(bytes), Ok((command, used)));
        }
    }

    proptest! {
        #[test]
        fn any_post_is_judged_as_by_bincode(
            body in ".{0,300}",
            key in any::<Option<String>>(),
            expected_head in any::<Option<u64>>(),
            reply_to in any::<Option<[u8; 16]>>(),
            damage in any::<Option<(Index, u8)>>(),
        ) {
            let post = Post { expected_head, reply_to, ..post(&body, key.as_deref()) };
            let mut encoded = codec::encode(&Command::Post(post));
            if let Some((at, byte)) = damage {
                *at.get_mut(&mut encoded) = byte;
            }
            assert_as_bincode(&encoded);
        }
    }
}
