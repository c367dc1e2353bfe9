//! The frames in which a backup is sent and stored. docs/internals/backup-format.md specifies them. Pure.

use accord_storage::Entry;
use accord_storage::LogId;
use bincode::Decode;
use bincode::Encode;
use bytes::Buf;
use bytes::BufMut;
use bytes::Bytes;

/// The kind, and the length of the body.
pub const PREFIX_BYTES: usize = 1 + 4;
/// The size of an encoded [`Header`].
pub const HEADER_BYTES: usize = 4 * 8 + 1;
/// A body holds about a quarter of a MiB and at most one entry more, and an entry has at most 4 MiB.
const BODY_BYTES_MAX: usize = 6 << 20;

const HEADER: u8 = 1;
const ENTRIES: u8 = 2;
const CHUNK: u8 = 3;
const END: u8 = 4;
const DONE: u8 = 5;
const FAILED: u8 = 6;
const UNREADABLE: u8 = 7;

const HAS_ENTRIES: u8 = 1;
const HAS_BASE: u8 = 2;
const IS_DELETED: u8 = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a frame is malformed")]
pub struct Malformed;

/// The end of a group's log in a backup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Position {
    /// Identifies the cluster and the group's era. Positions in different histories are not comparable.
    pub history: u64,
    /// The term of the last entry.
    pub term: u64,
    /// The index of the last entry plus one, or 0 if the log is empty.
    pub length: u64,
}

impl Position {
    pub(crate) fn new(history: u64, last: Option<LogId>) -> Position {
        Position {
            history,
            term: last.map_or(0, |last| last.term),
            length: last.map_or(0, |last| last.index + 1),
        }
    }

    pub(crate) fn last(self) -> Option<LogId> {
        let (term, index) = (self.term, self.length.checked_sub(1)?);
        Some(LogId { term, index })
    }
}

/// Describes a segment: one group's data in one backup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Header {
    pub group: u64,
    pub position: Position,
    /// The segment has all entries since the previous backup.
    pub has_entries: bool,
    /// The segment has the group's whole state, so a restore needs no earlier segment.
    pub has_base: bool,
    /// The channel was deleted, and the segment is empty.
    pub is_deleted: bool,
}

impl Header {
    pub fn encode(&self, out: &mut Vec<u8>) {
        let Position {
            history,
            term,
            length,
        } = self.position;
        for number in [self.group, history, term, length] {
            out.put_u64_le(number);
        }
        let flag = |is_set, flag| if is_set { flag } else { 0 };
        out.push(
            flag(self.has_entries, HAS_ENTRIES)
                | flag(self.has_base, HAS_BASE)
                | flag(self.is_deleted, IS_DELETED),
        );
    }

    /// # Errors
    /// Unless `bytes` is exactly one header.
    pub fn decode(mut bytes: &[u8]) -> Result<Header, Malformed> {
        if bytes.len() != HEADER_BYTES {
            return Err(Malformed);
        }
        let [group, history, term, length] = [(); 4].map(|()| bytes.get_u64_le());
        let flags = bytes.get_u8();
        if flags & !(HAS_ENTRIES | HAS_BASE | IS_DELETED) != 0 {
            return Err(Malformed);
        }
        Ok(Header {
            group,
            position: Position {
                history,
                term,
                length,
            },
            has_entries: flags & HAS_ENTRIES != 0,
            has_base: flags & HAS_BASE != 0,
            is_deleted: flags & IS_DELETED != 0,
        })
    }
}

/// A segment is a `Header`, any number of `Entries`, any number of `Chunk`, and an `End`. A response is a series of
/// segments, and then `Done`. `Failed` ends a response at any point. `Unreadable` replaces a segment, or its rest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Frame {
    Header(Header),
    /// Consecutive log entries, still encoded.
    Entries(Bytes),
    /// A chunk of a storage snapshot.
    Chunk(Bytes),
    End,
    Done,
    Failed(String),
    /// Only a request that skips unreadable groups gets it, and no backup stores it.
    Unreadable {
        group: u64,
        reason: String,
    },
}

impl Frame {
    pub fn encode(&self, out: &mut Vec<u8>) {
        let mut encoded = Vec::new();
        let (kind, body): (u8, &[u8]) = match self {
            Frame::Header(header) => {
                header.encode(&mut encoded);
                (HEADER, &encoded)
            }
            Frame::Entries(body) => (ENTRIES, body),
            Frame::Chunk(body) => (CHUNK, body),
            Frame::End => (END, &[]),
            Frame::Done => (DONE, &[]),
            Frame::Failed(reason) => (FAILED, reason.as_bytes()),
            Frame::Unreadable { group, reason } => {
                encoded.put_u64_le(*group);
                encoded.extend_from_slice(reason.as_bytes());
                (UNREADABLE, &encoded)
            }
        };
        out.push(kind);
        put_sized(out, body);
    }

    /// Returns the size of the frame at the start of `bytes`, or `None` if it is not complete yet.
    ///
    /// # Errors
    /// If the frame is too large.
    pub fn size(bytes: &[u8]) -> Result<Option<usize>, Malformed> {
        let Some([_, length @ ..]) = bytes.first_chunk::<PREFIX_BYTES>() else {
            return Ok(None);
        };
        match u32::from_le_bytes(*length) as usize {
            length @ ..=BODY_BYTES_MAX => {
                Ok(Some(PREFIX_BYTES + length).filter(|size| *size <= bytes.len()))
            }
            _ => Err(Malformed),
        }
    }

    /// Removes the first frame from `bytes`.
    ///
    /// # Errors
    /// If the frame is incomplete or malformed.
    pub fn take(bytes: &mut Bytes) -> Result<Frame, Malformed> {
        let frame = bytes.split_to(Frame::size(bytes)?.ok_or(Malformed)?);
        let mut body = frame.slice(PREFIX_BYTES..);
        let text = |body: Bytes| String::from_utf8(body.into()).map_err(|_| Malformed);
        Ok(match frame[0] {
            HEADER => Frame::Header(Header::decode(&body)?),
            ENTRIES => Frame::Entries(body),
            CHUNK => Frame::Chunk(body),
            END if body.is_empty() => Frame::End,
            DONE if body.is_empty() => Frame::Done,
            FAILED => Frame::Failed(text(body)?),
            UNREADABLE => Frame::Unreadable {
                group: body.try_get_u64_le().map_err(|_| Malformed)?,
                reason: text(body)?,
            },
            _ => return Err(Malformed),
        })
    }
}

/// Appends an entry to the body of a [`Frame::Entries`].
pub(crate) fn put_entry(body: &mut Vec<u8>, entry: &Entry) {
    body.put_u64_le(entry.log_id.index);
    body.put_u64_le(entry.log_id.term);
    put_sized(body, &entry.payload);
}

/// Decodes the body of a [`Frame::Entries`].
pub(crate) fn entries(mut body: Bytes) -> Result<Vec<Entry>, Malformed> {
    let mut entries = Vec::new();
    while !body.is_empty() {
        let index = body.try_get_u64_le().map_err(|_| Malformed)?;
        let term = body.try_get_u64_le().map_err(|_| Malformed)?;
        let length = body.try_get_u32_le().map_err(|_| Malformed)? as usize;
        if length > body.len() {
            return Err(Malformed);
        }
        entries.push(Entry {
            log_id: LogId { term, index },
            payload: body.split_to(length),
        });
    }
    Ok(entries)
}

fn put_sized(out: &mut Vec<u8>, bytes: &[u8]) {
    out.put_u32_le(u32::try_from(bytes.len()).expect("entries and chunks are far below 4 GiB"));
    out.extend_from_slice(bytes);
}

/// Checks that whatever decodes is encoded to the same bytes again.
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) fn fuzz(input: &[u8]) {
    let (mut rest, mut encoded) = (Bytes::copy_from_slice(input), Vec::new());
    while let Ok(frame) = Frame::take(&mut rest) {
        frame.encode(&mut encoded);
        if let Frame::Entries(body) = frame
            && let Ok(decoded) = entries(body.clone())
        {
            let mut again = Vec::new();
            decoded
                .iter()
                .for_each(|entry| put_entry(&mut again, entry));
            assert_eq!(again, body);
        }
    }
    assert!(input.starts_with(&encoded));
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn segment() -> Vec<u8> {
        let header = Header {
            group: 2,
            position: Position::new(9, Some(LogId { term: 3, index: 4 })),
            has_entries: true,
            ..Header::default()
        };
        let entry = Entry {
            log_id: LogId { term: 3, index: 4 },
            payload: Bytes::from_static(&[0]),
        };
        let (mut body, mut bytes) = (Vec::new(), Vec::new());
        put_entry(&mut body, &entry);
        for frame in [
            Frame::Header(header),
            Frame::Entries(body.into()),
            Frame::End,
        ] {
            frame.encode(&mut bytes);
        }
        bytes
    }

    #[test]
    fn golden() {
        let number = |value: u64| value.to_le_bytes().to_vec();
        let header = [
            vec![1, 33, 0, 0, 0],
            number(2),
            number(9),
            number(3),
            number(5),
            vec![1],
        ];
        let entries = [
            vec![2, 21, 0, 0, 0],
            number(4),
            number(3),
            vec![1, 0, 0, 0, 0],
        ];
        assert_eq!(
            segment(),
            [header.concat(), entries.concat(), vec![4, 0, 0, 0, 0]].concat()
        );
    }

    #[test]
    fn golden_unreadable() {
        let (group, reason) = (2, "no".to_owned());
        let (frame, mut bytes) = (Frame::Unreadable { group, reason }, Vec::new());
        frame.encode(&mut bytes);
        assert_eq!(bytes, b"\x07\x0a\0\0\0\x02\0\0\0\0\0\0\0no");
        assert_eq!(Frame::take(&mut bytes.into()), Ok(frame));
    }

    proptest! {
        #[test]
        fn damaged_frames_are_rejected_or_round_trip(at in 0..69_usize, byte: u8, length in 0..70_usize) {
            let mut bytes = segment();
            bytes[at] = byte;
            fuzz(&bytes[..length]);
        }
    }
}
