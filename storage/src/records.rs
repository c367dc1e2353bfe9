//! The record encodings of the disk format. Each record starts with a version byte.
//!
//! Decoding never panics: invalid bytes return an error.

use bytes::Bytes;

use crate::codec::{self, BorrowDecode, Encode};
use crate::inline_rows::InlineRows;
use crate::layout::{IndexSegment, Layout, Segment};
use crate::step::Family;
use crate::types::{Entry, LogId, LogSpan, Vote};

const ENTRY_VERSION: u8 = 1;
const ENTRY_HEADER_BYTES: usize = 1 + 8;
const HARD_STATE_VERSION: u8 = 1;
/// The approximate size of the hard state of a channel with three replicas.
const HARD_STATE_BYTES: usize = 256;
/// The version of a due row. It is also the entire value of a due index record, whose key holds the data.
pub const DUE_VERSION: u8 = 1;
const SPAN_VERSION: u8 = 1;
const STALE_VERSION: u8 = 1;

/// A group's metadata and inline rows. They are stored as one record, which is rewritten when any field
/// changes.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct HardState {
    pub vote: Option<Vote>,
    /// The last applied log entry.
    pub applied: Option<LogId>,
    pub meta: Meta,
    pub inline_rows: InlineRows,
}

/// The location and extent of a group's stored data.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Meta {
    pub layout: Layout,
    pub purged: Option<LogId>,
    /// The generation of an unfinished snapshot install, which may have staged data.
    pub staged: Option<u32>,
}

/// The keys in `from..to`, whose old values may still be in the files.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct StaleRange {
    /// `Log` or `Rows`.
    pub family: Family,
    pub from: Vec<u8>,
    pub to: Vec<u8>,
    /// Whether the range holds no live data.
    pub is_empty: bool,
}

#[derive(Encode, BorrowDecode)]
struct HardStateV1<'a> {
    /// The term, the node and the committed flag.
    vote: Option<(u64, u64, bool)>,
    /// The term and index, as in `purged`.
    applied: Option<(u64, u64)>,
    purged: Option<(u64, u64)>,
    staged: Option<u32>,
    state_generation: u32,
    next_generation: u32,
    log: Vec<(u64, u32)>,
    index: Vec<(Option<&'a [u8]>, u32)>,
    inline_rows: Vec<(&'a [u8], &'a [u8])>,
}

/// Encodes a log entry into `out`, replacing its contents: the version, the term as eight little-endian
/// bytes, and the raw payload. The index is stored in the key.
pub fn encode_entry(term: u64, payload: &[u8], out: &mut Vec<u8>) {
    out.clear();
    out.reserve(ENTRY_HEADER_BYTES + payload.len());
    out.push(ENTRY_VERSION);
    out.extend_from_slice(&term.to_le_bytes());
    out.extend_from_slice(payload);
}

/// Decodes the log entry at `index`. The payload is a zero-copy slice of `record`.
pub fn decode_entry(index: u64, record: Bytes) -> Result<Entry, String> {
    let term = entry_term(&record)?;
    Ok(Entry {
        log_id: LogId { term, index },
        payload: record.slice(ENTRY_HEADER_BYTES..),
    })
}

/// Decodes only the term of a log entry.
pub fn entry_term(record: &[u8]) -> Result<u64, String> {
    let rest = versioned(record, ENTRY_VERSION)?;
    let term: &[u8; 8] = rest.first_chunk().ok_or("the entry header is truncated")?;
    Ok(u64::from_le_bytes(*term))
}

pub fn encode_hard_state(state: &HardState) -> Vec<u8> {
    let HardState {
        vote,
        applied,
        meta,
        inline_rows,
    } = state;
    let layout = &meta.layout;
    let log_id = |id: LogId| (id.term, id.index);
    let index = layout.index.iter();
    let rows = inline_rows.rows().iter();
    let record = HardStateV1 {
        vote: vote.map(|vote| (vote.term, vote.node, vote.committed)),
        applied: applied.map(log_id),
        purged: meta.purged.map(log_id),
        staged: meta.staged,
        state_generation: layout.state_generation,
        next_generation: layout.next_generation,
        log: layout.log.iter().map(|s| (s.first, s.generation)).collect(),
        index: index.map(|s| (s.after.as_deref(), s.generation)).collect(),
        inline_rows: rows.map(|row| (&*row.0, &*row.1)).collect(),
    };
    let mut bytes = Vec::with_capacity(HARD_STATE_BYTES);
    bytes.push(HARD_STATE_VERSION);
    codec::encode(&record, &mut bytes);
    bytes
}

pub fn decode_hard_state(bytes: &[u8]) -> Result<HardState, String> {
    let record: HardStateV1<'_> = codec::decode_all(versioned(bytes, HARD_STATE_VERSION)?)?;
    let log_id = |(term, index)| LogId { term, index };
    let log: Vec<Segment> = record
        .log
        .into_iter()
        .map(|(first, generation)| Segment { first, generation })
        .collect();
    let index: Vec<IndexSegment> = record
        .index
        .into_iter()
        .map(|(after, generation)| IndexSegment {
            after: after.map(<[u8]>::to_vec),
            generation,
        })
        .collect();
    let ascending = log.windows(2).all(|pair| pair[0].first < pair[1].first)
        && index.windows(2).all(|pair| pair[0].after < pair[1].after);
    if log.is_empty() || !ascending || index.first().is_none_or(|s| s.after.is_some()) {
        return Err("its segments are not in order".into());
    }
    let rows = record.inline_rows.into_iter();
    Ok(HardState {
        vote: record.vote.map(|(term, node, committed)| Vote {
            term,
            node,
            committed,
        }),
        applied: record.applied.map(log_id),
        meta: Meta {
            layout: Layout {
                log,
                index,
                state_generation: record.state_generation,
                next_generation: record.next_generation,
            },
            purged: record.purged.map(log_id),
            staged: record.staged,
        },
        inline_rows: InlineRows::new(rows.map(|(key, value)| (key.to_vec(), value.to_vec())))?,
    })
}

/// Encodes a group's due time, given in Unix milliseconds.
pub fn encode_due(due_ms: u64) -> Vec<u8> {
    encode(DUE_VERSION, &due_ms)
}

pub fn decode_due(bytes: &[u8]) -> Result<u64, String> {
    codec::decode_all(versioned(bytes, DUE_VERSION)?)
}

pub fn encode_span(span: &LogSpan) -> Vec<u8> {
    encode(SPAN_VERSION, &(span.first, span.last, &span.index_hint))
}

pub fn decode_span(bytes: &[u8]) -> Result<LogSpan, String> {
    let (first, last, index_hint) = codec::decode_all(versioned(bytes, SPAN_VERSION)?)?;
    Ok(LogSpan {
        first,
        last,
        index_hint,
    })
}

pub fn encode_stale(range: &StaleRange) -> Vec<u8> {
    let is_log = range.family == Family::Log;
    encode(
        STALE_VERSION,
        &(is_log, &range.from, &range.to, range.is_empty),
    )
}

pub fn decode_stale(bytes: &[u8]) -> Result<StaleRange, String> {
    let (is_log, from, to, is_empty) = codec::decode_all(versioned(bytes, STALE_VERSION)?)?;
    Ok(StaleRange {
        family: if is_log { Family::Log } else { Family::Rows },
        from,
        to,
        is_empty,
    })
}

fn encode<T: Encode>(version: u8, record: &T) -> Vec<u8> {
    let mut bytes = vec![version];
    codec::encode(record, &mut bytes);
    bytes
}

fn versioned(bytes: &[u8], expected: u8) -> Result<&[u8], String> {
    match bytes.split_first() {
        Some((version, rest)) if *version == expected => Ok(rest),
        Some((version, _)) => Err(format!("it has version {version}, not {expected}")),
        None => Err("it is empty".into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn some_state() -> HardState {
        let meta = Meta {
            layout: Layout {
                log: vec![
                    Segment {
                        first: 0,
                        generation: 0,
                    },
                    Segment {
                        first: 300,
                        generation: 2,
                    },
                ],
                index: vec![
                    IndexSegment {
                        after: None,
                        generation: 0,
                    },
                    IndexSegment {
                        after: Some(vec![9]),
                        generation: 2,
                    },
                ],
                state_generation: 2,
                next_generation: 4,
            },
            purged: Some(LogId {
                term: 3,
                index: 299,
            }),
            staged: Some(3),
        };
        HardState {
            vote: Some(Vote {
                term: 300,
                node: 2,
                committed: true,
            }),
            applied: Some(LogId { term: 5, index: 6 }),
            meta,
            inline_rows: InlineRows::new([(vec![1], vec![7, 8])]).unwrap(),
        }
    }

    #[test]
    fn the_format_is_what_is_on_disks_today() {
        let mut entry = Vec::new();
        encode_entry(0x0102, b"xyz", &mut entry);
        assert_eq!(entry, b"\x01\x02\x01\0\0\0\0\0\0xyz");
        assert_eq!(encode_due(300), [1, 251, 44, 1]);
        assert_eq!(
            encode_hard_state(&some_state()),
            [
                1, // version
                1, 251, 44, 1, 2, 1, // vote: term 300, node 2, committed
                1, 5, 6, // applied 6@5
                1, 3, 251, 43, 1, // purged 299@3
                1, 3, // staged
                2, 4, // generations
                2, 0, 0, 251, 44, 1, 2, // log: (0, 0), (300, 2)
                2, 0, 0, 1, 1, 9, 2, // index: (none, 0), ([9], 2)
                1, 1, 1, 2, 7, 8, // inline rows: 01 is 0708
            ]
        );
    }

    #[test]
    fn another_version_and_an_order_that_cannot_be_are_refused() {
        assert!(decode_hard_state(&[2, 1, 1, 1]).is_err());
        assert!(decode_due(&[]).is_err());
        assert!(decode_entry(1, Bytes::from_static(&[1, 2, 3])).is_err());
        let mut state = some_state();
        state.meta.layout.log.swap(0, 1);
        assert!(decode_hard_state(&encode_hard_state(&state)).is_err());
        state.meta.layout.log.clear();
        assert!(decode_hard_state(&encode_hard_state(&state)).is_err());
    }

    fn log_ids() -> impl Strategy<Value = LogId> {
        any::<(u64, u64)>().prop_map(|(term, index)| LogId { term, index })
    }

    prop_compose! {
        fn metas()(
            firsts in prop::collection::btree_map(any::<u64>(), any::<u32>(), 1..70),
            afters in prop::collection::btree_map(any::<Vec<u8>>(), any::<u32>(), 0..20),
            state_generation: u32,
            next_generation: u32,
            purged in prop::option::of(log_ids()),
            staged: Option<u32>,
        ) -> Meta {
            let log = firsts.into_iter().map(|(first, generation)| Segment { first, generation });
            let head = IndexSegment { after: None, generation: 0 };
            let rest = afters
                .into_iter()
                .map(|(after, generation)| IndexSegment { after: Some(after), generation });
            let layout = Layout {
                log: log.collect(),
                index: std::iter::once(head).chain(rest).collect(),
                state_generation,
                next_generation,
            };
            Meta { layout, purged, staged }
        }
    }

    proptest! {
        #[test]
        fn records_come_back_as_they_went(
            id in log_ids(), node: u64, committed: bool, payload: Vec<u8>, meta in metas(),
            inline_rows in prop::collection::btree_map(
                prop::collection::vec(0..3_u8, 0..4), any::<Vec<u8>>(), 0..5),
        ) {
            let mut record = Vec::new();
            encode_entry(id.term, &payload, &mut record);
            let entry = Entry { log_id: id, payload: payload.into() };
            prop_assert_eq!(entry_term(&record), Ok(id.term));
            prop_assert_eq!(decode_entry(id.index, record.into()), Ok(entry));
            prop_assert_eq!(decode_due(&encode_due(node)), Ok(node));
            let state = HardState {
                vote: Some(Vote { term: id.term, node, committed }),
                applied: Some(id),
                meta,
                inline_rows: InlineRows::new(inline_rows).unwrap(),
            };
            prop_assert_eq!(decode_hard_state(&encode_hard_state(&state)), Ok(state));
        }

        #[test]
        fn no_bytes_make_decoding_panic(bytes: Vec<u8>) {
            for inline_rows in [&[][..], &[1]] {
                let bytes = [inline_rows, &bytes].concat();
                let _ = decode_hard_state(&bytes);
                let _ = decode_due(&bytes);
                let _ = decode_entry(0, bytes.into());
            }
        }
    }

    #[test]
    fn erasure_tasks_have_stable_bytes() {
        let span = LogSpan {
            first: 3,
            last: 4,
            index_hint: Some(vec![9]),
        };
        assert_eq!(encode_span(&span), [1, 3, 4, 1, 1, 9]);
        assert_eq!(decode_span(&encode_span(&span)), Ok(span));
        let range = StaleRange {
            family: Family::Log,
            from: vec![7],
            to: vec![8],
            is_empty: false,
        };
        assert_eq!(encode_stale(&range), [1, 1, 1, 7, 1, 8, 0]);
        assert_eq!(decode_stale(&encode_stale(&range)), Ok(range));
    }
}
