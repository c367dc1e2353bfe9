//! The format of a journal record, which holds one write batch. This module does no I/O.
//!
//! | bytes | field (integers are big-endian)                                          |
//! |-------|--------------------------------------------------------------------------|
//! | 4     | CRC-32 of the segment's key and the rest of the header                   |
//! | 4     | CRC-32 of the payload                                                    |
//! | 4     | length of the payload                                                    |
//! | 8     | sequence number: that of the previous record plus one                    |
//! | 8     | sequence number of the last fsynced record when this one was appended    |
//! | …     | payload                                                                  |
//!
//! Segments are recycled, and payloads contain client data. Neither a stale record nor bytes forged by a
//! client may parse as a valid record. The header checksum is therefore salted with the segment's key, which
//! is random, changes on every reuse, and is never sent to clients.

use std::ops::Range;

pub const HEADER_BYTES: usize = 28;
/// An upper bound on the number of unsynced records. It serves only to skip non-header bytes without
/// computing a checksum.
const UNSYNCED_MAX: u64 = 1 << 32;
/// An upper bound on sequence numbers. Eight bytes of text always decode to a larger value, so client text
/// does not resemble a header.
const NUMBER_MAX: u64 = 1 << 56;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Record<'a> {
    pub number: u64,
    pub durable: u64,
    pub payload: &'a [u8],
}

/// A decoded record header.
struct Header {
    payload_checksum: u32,
    length: usize,
    number: u64,
    durable: u64,
}

impl Record<'_> {
    /// Encodes the record's header for a segment with the given key.
    pub fn header(&self, key: u64) -> [u8; HEADER_BYTES] {
        let length = u32::try_from(self.payload.len()).expect("a batch is far below 4 GiB");
        let mut header = [0; HEADER_BYTES];
        header[4..8].copy_from_slice(&crc32fast::hash(self.payload).to_be_bytes());
        header[8..12].copy_from_slice(&length.to_be_bytes());
        header[12..20].copy_from_slice(&self.number.to_be_bytes());
        header[20..].copy_from_slice(&self.durable.to_be_bytes());
        let checksum = checksum(key, &header[4..]);
        header[..4].copy_from_slice(&checksum.to_be_bytes());
        header
    }

    /// Appends the record to `out`, encoded for a segment with the given key.
    #[cfg(any(test, feature = "fuzzing"))]
    pub fn encode(&self, key: u64, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.header(key));
        out.extend_from_slice(self.payload);
    }

    pub fn bytes(&self) -> usize {
        HEADER_BYTES + self.payload.len()
    }
}

/// Decodes the header at the start of `bytes`, if its checksum is valid for `key`.
fn header(key: u64, bytes: &[u8]) -> Option<Header> {
    let header: &[u8; HEADER_BYTES] = bytes.first_chunk()?;
    let found = u32::from_be_bytes(part(header, 0));
    (checksum(key, &header[4..]) == found).then(|| Header {
        payload_checksum: u32::from_be_bytes(part(header, 4)),
        length: u32::from_be_bytes(part(header, 8)) as usize,
        number: u64::from_be_bytes(part(header, 12)),
        durable: u64::from_be_bytes(part(header, 20)),
    })
}

/// Decodes the record at the start of `bytes`, if both checksums are valid.
pub fn decode(key: u64, bytes: &[u8]) -> Option<Record<'_>> {
    let header = header(key, bytes)?;
    let payload = bytes[HEADER_BYTES..].get(..header.length)?;
    (crc32fast::hash(payload) == header.payload_checksum).then_some(Record {
        number: header.number,
        durable: header.durable,
        payload,
    })
}

/// Scans `bytes` for valid headers and returns their highest `durable` value, or 0 if there are none. Applied
/// to the bytes after an unreadable record, this can prove that the record had been fsynced.
pub fn max_durable(key: u64, bytes: &[u8]) -> u64 {
    let may_begin = |window: &[u8]| {
        // A cheap plausibility check that rejects almost all non-header bytes.
        let number = u64::from_be_bytes(part(window, 12));
        let durable = u64::from_be_bytes(part(window, 20));
        durable < number && number - durable < UNSYNCED_MAX && number < NUMBER_MAX
    };
    let windows = bytes.windows(HEADER_BYTES);
    let headers = windows
        .filter(|window| may_begin(window))
        .filter_map(|window| header(key, window));
    headers.map(|header| header.durable).max().unwrap_or(0)
}

/// Iterates over the valid, consecutively numbered records at the start of `bytes`, each with its byte range.
pub fn iter_records(key: u64, bytes: &[u8]) -> impl Iterator<Item = (Range<usize>, Record<'_>)> {
    let mut at = 0;
    let mut expected = None;
    std::iter::from_fn(move || {
        let record = decode(key, &bytes[at..])?;
        if expected.is_some_and(|expected| expected != record.number) {
            return None;
        }
        expected = Some(record.number.checked_add(1)?);
        let begin = at;
        at += record.bytes();
        Some((begin..at, record))
    })
}

fn checksum(key: u64, bytes: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&key.to_be_bytes());
    hasher.update(bytes);
    hasher.finalize()
}

fn part<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    let part = bytes[at..].first_chunk();
    *part.expect("every field is within the header")
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const KEY: u64 = 7;

    fn file_of(payloads: &[Vec<u8>]) -> Vec<u8> {
        let mut bytes = Vec::new();
        for (number, payload) in (1..).zip(payloads) {
            let durable = number - 1;
            let record = Record {
                number,
                durable,
                payload,
            };
            record.encode(KEY, &mut bytes);
        }
        bytes
    }

    fn payloads() -> impl Strategy<Value = Vec<Vec<u8>>> {
        prop::collection::vec(prop::collection::vec(any::<u8>(), 0..300), 1..8)
    }

    #[test]
    fn the_format_is_as_it_was() {
        let record = Record {
            number: 2,
            durable: 1,
            payload: b"ab",
        };
        let mut bytes = Vec::new();
        record.encode(KEY, &mut bytes);
        let checksum = checksum(KEY, &bytes[4..HEADER_BYTES]).to_be_bytes();
        let expected = [
            &checksum[..],
            &crc32fast::hash(b"ab").to_be_bytes(),
            &[0, 0, 0, 2],
            &[0, 0, 0, 0, 0, 0, 0, 2],
            &[0, 0, 0, 0, 0, 0, 0, 1],
            b"ab",
        ];
        assert_eq!(bytes, expected.concat());
        assert_eq!(u32::from_be_bytes(checksum), 0xcff1_2d8b);
    }

    #[test]
    fn numbers_that_text_would_have_are_not_claimed() {
        let claimed_of = |number: u64| {
            let mut bytes = Vec::new();
            let record = Record {
                number,
                durable: number - 1,
                payload: b"",
            };
            record.encode(KEY, &mut bytes);
            max_durable(KEY, &bytes)
        };
        assert_eq!(claimed_of(1 << 40), (1 << 40) - 1);
        assert_eq!(claimed_of(u64::from_be_bytes(*b" counts ")), 0);
    }

    proptest! {
        #[test]
        fn records_come_back_in_order_and_only_in_their_file(payloads in payloads(), left in any::<[u8; 40]>()) {
            let mut bytes = file_of(&payloads);
            let end = bytes.len();
            bytes.extend(left);
            let found: Vec<_> = iter_records(KEY, &bytes).collect();
            prop_assert_eq!(found.len(), payloads.len());
            for ((_, record), payload) in found.iter().zip(&payloads) {
                prop_assert_eq!(record.payload, &payload[..]);
            }
            prop_assert_eq!(found.last().map(|(range, _)| range.end), Some(end));
            prop_assert_eq!(iter_records(KEY + 1, &bytes).count(), 0);
        }

        /// After any bit flip, the earlier records are still read, and a later record reveals the loss.
        #[test]
        fn a_flipped_bit_ends_the_walk_and_is_revealed_by_what_follows(
            payloads in payloads(), bit in any::<prop::sample::Index>(),
        ) {
            let mut bytes = file_of(&payloads);
            let bit = bit.index(bytes.len() * 8);
            let whole: Vec<_> = iter_records(KEY, &bytes).map(|(range, _)| range).collect();
            let hit = whole.iter().position(|range| range.contains(&(bit / 8))).expect("all of it is records");
            bytes[bit / 8] ^= 1 << (bit % 8);
            let found = iter_records(KEY, &bytes).count();
            prop_assert_eq!(found, hit);
            let begin = whole[hit].start;
            // Unless the last record was hit, a later record shows that the corrupt one was fsynced.
            let max_durable = max_durable(KEY, &bytes[begin..]);
            prop_assert_eq!(max_durable > hit as u64, hit + 1 < payloads.len());
        }

        #[test]
        fn no_bytes_make_it_panic(bytes: Vec<u8>) {
            prop_assert!(iter_records(KEY, &bytes).count() <= bytes.len());
            prop_assert_eq!(max_durable(KEY, &bytes), 0);
        }
    }
}
