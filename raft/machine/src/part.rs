//! Parts. A part holds consecutive commands that one session sends together.
//!
//! The header has a fixed size, so a leader can validate and join parts without decoding their commands.
//!
//! ```text
//! part     format u8 | session | first u64 LE | command count u16 LE | command*
//! format   kept parts (high 4 bits) | version (low 4 bits)
//! session  node u64 LE | sequence u128 LE
//! ```
//!
//! Invariants: every part that can be built can be read, and a part that exceeds a limit cannot be read. The
//! header alone determines how many slots a part takes in a batch, even if its commands cannot be decoded. No
//! input causes a panic.

use std::ops::Range;

use bytes::{BufMut, Bytes, BytesMut};
use thiserror::Error;

use super::codec;
use super::codec::PART_BYTES_MAX;

/// The maximum number of commands in a part.
pub const COMMANDS_PER_PART_MAX: usize = 4096;
/// The maximum number of a session's parts whose results a group stores.
pub const KEPT_PARTS_MAX: u8 = 8;
/// The size of a part's header.
pub const PART_HEADER_BYTES: usize = 1 + 8 + 16 + 8 + 2;

/// Version 2 identifies a session by node and sequence number.
const PART_VERSION: u8 = 2;

/// An error in building or parsing a part or batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum BatchError {
    /// The part has no commands, or the batch has no parts.
    #[error("the part or batch is empty")]
    Empty,
    /// The item would exceed a count or size limit. It fits into the next part or batch.
    #[error("the part or batch is full")]
    Full,
    /// The command or part exceeds the maximum size of a part.
    #[error("a single command or part is too large")]
    TooLarge,
    /// The bytes are not a valid part or batch of a supported version.
    #[error("malformed part or batch")]
    Malformed,
}

/// An encoded command. It is encoded once, and copied into a new part for each retry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EncodedCommand(Bytes);

impl EncodedCommand {
    /// Encodes a channel or directory command.
    #[must_use]
    pub fn new(command: &impl bincode::Encode) -> Self {
        Self(codec::encode(command).into())
    }

    /// Returns the command at the given byte range of a part, without copying it.
    pub fn within(part: &Bytes, place: Range<usize>) -> Self {
        Self(part.slice(place))
    }

    /// Decodes the command. Returns `None` if it is not a `C`.
    #[must_use]
    pub fn decode<'a, C: bincode::BorrowDecode<'a, ()>>(&'a self) -> Option<C> {
        Some(codec::decode_first(&self.0).ok()?.0)
    }

    /// Returns the position of the command's variant in its enum.
    pub(crate) fn tag(&self) -> Option<u8> {
        self.0.first().copied()
    }

    /// Returns false only if the command has no optional field. No text contains their marker.
    pub(crate) fn may_have_fields(&self) -> bool {
        self.0.contains(&codec::FIELD_MARKER)
    }

    /// Returns the encoded size.
    #[must_use]
    pub fn bytes_len(&self) -> usize {
        self.0.len()
    }
}

/// A session id that is unique in the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SessionId {
    /// The node that owns the session.
    pub node: u64,
    /// The session's sequence number on that node, at least 1. A later session has a higher number.
    pub sequence: u128,
}

/// The header of a part.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PartHeader {
    /// The session that sent the part.
    pub session: SessionId,
    /// The counter of the part's first command. A session counts its commands from 1.
    pub first: u64,
    /// The number of commands, from 1 to [`COMMANDS_PER_PART_MAX`].
    pub count: u16,
    /// The number of the session's last parts, including this one, whose results the group must store. The sender
    /// confirms that it has the results of all earlier parts. It is at most [`KEPT_PARTS_MAX`], and is 0 below
    /// [`RESULTS_LEVEL`](crate::directory::RESULTS_LEVEL), because older programs reject any other value. A
    /// channel therefore also takes any other value as the switch to packed idempotency keys.
    pub kept_parts: u8,
}

impl PartHeader {
    /// Returns the counter of the last command.
    #[must_use]
    pub fn last(&self) -> u64 {
        // `read` has checked that this does not overflow.
        self.first + u64::from(self.count) - 1
    }

    fn read(part: &[u8]) -> Result<(Self, &[u8]), BatchError> {
        if part.len() > PART_BYTES_MAX {
            return Err(BatchError::TooLarge);
        }
        let ([format], rest) = split::<1>(part).ok_or(BatchError::Malformed)?;
        let (node, rest) = split::<8>(rest).ok_or(BatchError::Malformed)?;
        let (sequence, rest) = split::<16>(rest).ok_or(BatchError::Malformed)?;
        let (first, rest) = split::<8>(rest).ok_or(BatchError::Malformed)?;
        let (count, rest) = split::<2>(rest).ok_or(BatchError::Malformed)?;
        let header = Self {
            session: SessionId {
                node: u64::from_le_bytes(node),
                sequence: u128::from_le_bytes(sequence),
            },
            first: u64::from_le_bytes(first),
            count: u16::from_le_bytes(count),
            kept_parts: format >> 4,
        };
        let countable = header.session.sequence >= 1
            && (1..=COMMANDS_PER_PART_MAX).contains(&usize::from(header.count))
            && header.first >= 1
            && header.first.checked_add(u64::from(header.count)).is_some();
        if format & 0x0f != PART_VERSION || header.kept_parts > KEPT_PARTS_MAX || !countable {
            return Err(BatchError::Malformed);
        }
        Ok((header, rest))
    }
}

/// A namespace for functions on encoded parts.
#[derive(Debug)]
pub struct Part;

impl Part {
    /// Parses only the header, in constant time.
    ///
    /// # Errors
    /// [`BatchError::TooLarge`] or [`BatchError::Malformed`].
    pub fn peek(part: &Bytes) -> Result<PartHeader, BatchError> {
        PartHeader::read(part).map(|(header, _)| header)
    }
}

/// Builds a part from one session's commands.
#[derive(Debug)]
pub struct PartBuilder {
    header: PartHeader,
    /// Space for the header, followed by the encoded commands.
    part: BytesMut,
}

impl PartBuilder {
    /// Creates an empty part whose first command will have the counter `first`.
    #[must_use]
    pub fn new(session: SessionId, first: u64) -> Self {
        Self::with_capacity(session, first, 0)
    }

    /// Like [`new`](Self::new), but preallocates `commands_bytes` bytes for the commands.
    #[must_use]
    pub fn with_capacity(session: SessionId, first: u64, commands_bytes: usize) -> Self {
        let bytes = PART_HEADER_BYTES + commands_bytes;
        let mut part = BytesMut::with_capacity(bytes.min(PART_BYTES_MAX));
        part.put_bytes(0, PART_HEADER_BYTES);
        Self {
            header: PartHeader {
                session,
                first,
                count: 0,
                kept_parts: 0,
            },
            part,
        }
    }

    /// Sets [`PartHeader::kept_parts`].
    ///
    /// # Panics
    /// If `kept_parts` exceeds [`KEPT_PARTS_MAX`].
    #[must_use]
    pub fn keeping(mut self, kept_parts: u8) -> Self {
        assert!(kept_parts <= KEPT_PARTS_MAX);
        self.header.kept_parts = kept_parts;
        self
    }

    /// Adds the next command.
    ///
    /// # Errors
    /// [`BatchError::Full`] if the command must go into the next part, or [`BatchError::TooLarge`] if it fits
    /// into no part. On error the part is unchanged.
    pub fn push(&mut self, command: &EncodedCommand) -> Result<(), BatchError> {
        if command.0.len() > PART_BYTES_MAX - PART_HEADER_BYTES {
            return Err(BatchError::TooLarge);
        }
        let full = usize::from(self.header.count) == COMMANDS_PER_PART_MAX
            || self.part.len() + command.0.len() > PART_BYTES_MAX;
        if full {
            return Err(BatchError::Full);
        }
        self.part.extend_from_slice(&command.0);
        self.header.count += 1;
        Ok(())
    }

    /// Returns the number of commands.
    #[must_use]
    pub fn len(&self) -> usize {
        self.header.count.into()
    }

    /// Returns whether the part has no commands.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.header.count == 0
    }

    /// Returns the encoded size so far, including the header.
    #[must_use]
    pub fn bytes_len(&self) -> usize {
        self.part.len()
    }

    /// Writes the header and returns the encoded part.
    ///
    /// # Errors
    /// [`BatchError::Empty`] if the part has no commands. [`BatchError::Malformed`] if `first` or the
    /// session's sequence number is 0, or the counters would overflow; every replica would reject such a
    /// part.
    pub fn finish(mut self) -> Result<Bytes, BatchError> {
        if self.is_empty() {
            return Err(BatchError::Empty);
        }
        let mut header = &mut self.part[..PART_HEADER_BYTES];
        header.put_u8(self.header.kept_parts << 4 | PART_VERSION);
        header.put_u64_le(self.header.session.node);
        header.put_u128_le(self.header.session.sequence);
        header.put_u64_le(self.header.first);
        header.put_u16_le(self.header.count);
        PartHeader::read(&self.part)?;
        Ok(self.part.freeze())
    }
}

/// A part borrowed from a parsed batch.
#[derive(Debug, Clone, Copy)]
pub struct PartRef<'a> {
    header: Option<PartHeader>,
    commands: &'a [u8],
}

impl<'a> PartRef<'a> {
    /// Returns the header, or `None` if it is invalid.
    #[must_use]
    pub fn header(&self) -> Option<PartHeader> {
        self.header
    }

    /// Returns the number of slots that the part takes: its command count, or 1 if its header is invalid.
    #[must_use]
    pub fn slots(&self) -> usize {
        self.header.map_or(1, |header| header.count.into())
    }

    /// Decodes all commands, borrowing from the log entry. Returns `None` if any command is invalid, so a
    /// malformed part is discarded as a whole.
    #[must_use]
    pub fn commands<C: bincode::BorrowDecode<'a, ()>>(&self) -> Option<Vec<C>> {
        self.commands_with(|_| None)
    }

    /// Like [`PartRef::commands`], but first offers each command to `split`, a faster decoder of some of them.
    pub(crate) fn commands_with<C: bincode::BorrowDecode<'a, ()>>(
        &self,
        split: impl Fn(&'a [u8]) -> Option<(C, &'a [u8])>,
    ) -> Option<Vec<C>> {
        let header = self.header?;
        let mut rest = self.commands;
        // A valid command takes at least one byte, so a false count cannot inflate this allocation beyond a
        // constant multiple of the input.
        let mut commands = Vec::with_capacity(usize::from(header.count).min(rest.len()));
        for _ in 0..header.count {
            if let Some((command, after)) = split(rest) {
                commands.push(command);
                rest = after;
                continue;
            }
            let (command, used) = codec::decode_first(rest).ok()?;
            commands.push(command);
            rest = rest.get(used..)?;
        }
        rest.is_empty().then_some(commands)
    }

    /// Parses the header of an encoded part.
    #[must_use]
    pub fn read(part: &'a [u8]) -> Self {
        match PartHeader::read(part) {
            Ok((header, commands)) => Self {
                header: Some(header),
                commands,
            },
            Err(_) => Self {
                header: None,
                commands: &[],
            },
        }
    }
}

/// Splits off the first `N` bytes. Returns `None` if there are fewer.
pub(super) fn split<const N: usize>(bytes: &[u8]) -> Option<([u8; N], &[u8])> {
    bytes
        .split_first_chunk::<N>()
        .map(|(head, rest)| (*head, rest))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::encode_part;
    use crate::testing::encode_part_keeping;

    const SESSION: SessionId = SessionId {
        node: 1,
        sequence: 1,
    };

    /// A command of exactly this many encoded bytes.
    fn command(bytes: usize) -> EncodedCommand {
        EncodedCommand(vec![0; bytes].into())
    }

    #[test]
    fn golden() {
        let session = SessionId {
            node: 0x0102,
            sequence: 0x0304 << 64 | 5,
        };
        let part = encode_part(session, 3, &["a", "bc"]).unwrap();
        let node = [2, 1, 0, 0, 0, 0, 0, 0];
        let sequence = [5, 0, 0, 0, 0, 0, 0, 0, 4, 3, 0, 0, 0, 0, 0, 0];
        let rest = [3, 0, 0, 0, 0, 0, 0, 0, 2, 0];
        let header = [&[2], &node[..], &sequence, &rest].concat();
        assert_eq!(part, [&header[..], b"\x01a\x02bc"].concat());
        assert_eq!(header.len(), PART_HEADER_BYTES);

        let keeping = encode_part_keeping(session, 3, 8, &["a", "bc"]).unwrap();
        assert_eq!(keeping, [&[0x82], &part[1..]].concat());
        let too_many = [&[0x92], &part[1..]].concat();
        assert_eq!(Part::peek(&too_many.into()), Err(BatchError::Malformed));
    }

    #[test]
    fn bounds() {
        let mut part = PartBuilder::new(SESSION, 1);
        assert_eq!(
            part.push(&command(PART_BYTES_MAX)),
            Err(BatchError::TooLarge)
        );
        assert!(part.is_empty());
        part.push(&command(PART_BYTES_MAX - PART_HEADER_BYTES))
            .unwrap();
        assert_eq!(part.push(&command(1)), Err(BatchError::Full));
        assert_eq!(part.bytes_len(), PART_BYTES_MAX);
        assert!(Part::peek(&part.finish().unwrap()).is_ok());

        let mut part = PartBuilder::new(SESSION, 1);
        for _ in 0..COMMANDS_PER_PART_MAX {
            part.push(&command(1)).unwrap();
        }
        assert_eq!(part.push(&command(1)), Err(BatchError::Full));
        assert_eq!(part.len(), COMMANDS_PER_PART_MAX);
        assert!(Part::peek(&part.finish().unwrap()).is_ok());

        let large = vec![0; PART_BYTES_MAX + 1];
        assert_eq!(Part::peek(&large.into()), Err(BatchError::TooLarge));
        assert_eq!(
            PartBuilder::new(SESSION, 1).finish(),
            Err(BatchError::Empty)
        );
    }

    #[test]
    fn counters_begin_at_one_and_do_not_overflow() {
        let malformed = Err(BatchError::Malformed);
        assert_eq!(encode_part(SESSION, 0, &["a"]), malformed);
        let none = SessionId {
            sequence: 0,
            ..SESSION
        };
        assert_eq!(encode_part(none, 1, &["a"]), malformed);
        assert_eq!(encode_part(SESSION, u64::MAX, &["a"]), malformed);
        assert_eq!(encode_part(SESSION, u64::MAX - 1, &["a", "b"]), malformed);
        let part = encode_part(SESSION, u64::MAX - 1, &["a"]).unwrap();
        assert_eq!(Part::peek(&part).unwrap().last(), u64::MAX - 1);
    }

    proptest! {
        #[test]
        fn round_trip(node: u64, sequence in 1..=u128::MAX, first in 1..u64::MAX / 2, kept_parts in 0..=KEPT_PARTS_MAX, texts in proptest::collection::vec(".{0,20}", 1..20)) {
            let session = SessionId { node, sequence };
            let part = encode_part_keeping(session, first, kept_parts, &texts).unwrap();
            let count = texts.len() as u16;
            prop_assert_eq!(Part::peek(&part), Ok(PartHeader { session, first, count, kept_parts }));
            let read = PartRef::read(&part);
            prop_assert_eq!(read.slots(), texts.len());
            prop_assert_eq!(read.commands::<&str>().unwrap(), texts);
            // Cut short or with something behind it, it is refused as a whole.
            prop_assert_eq!(PartRef::read(&part[..part.len() - 1]).commands::<&str>(), None);
            let longer = [&part[..], &[0]].concat();
            prop_assert_eq!(PartRef::read(&longer).commands::<&str>(), None);
        }

        #[test]
        fn any_bytes_read_or_fail(bytes in proptest::collection::vec(any::<u8>(), 0..60), keep: bool) {
            let mut bytes = bytes;
            if keep {
                bytes.splice(0..0, [PART_VERSION]);
            }
            let read = PartRef::read(&bytes);
            let _ = read.commands::<crate::channel::Command<'_>>();
            let _ = read.commands::<crate::directory::Command<'_>>();
            prop_assert_eq!(Part::peek(&bytes.clone().into()).ok(), read.header());
            prop_assert!(read.slots() >= 1);
        }
    }
}
