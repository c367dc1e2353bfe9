//! A record of the journal: one batch of writes. Pure.
//!
//! | bytes | what it is, numbers big-endian                                          |
//! |-------|--------------------------------------------------------------------------|
//! | 4     | CRC-32 of the file's key and the rest of the header                      |
//! | 4     | CRC-32 of the payload                                                    |
//! | 4     | length of the payload                                                    |
//! | 8     | number of the record: one more than that of the record before it         |
//! | 8     | number of the last record that was on the disk when this one was written |
//! | …     | payload                                                                  |
//!
//! Files are used again, and payloads hold what clients write. Neither what an earlier use has left nor bytes that a
//! client made up may pass for a record: hence the key, random for each use of a file and known to nobody else.

use std::ops::Range;

pub const HEADER_BYTES: usize = 28;
/// No record is written so many ahead of the disk: only to pass over other bytes without a checksum.
const UNSYNCED_MAX: u64 = 1 << 32;
/// No journal gets so far, and text is never below it: what clients write does not look like a header.
const NUMBER_MAX: u64 = 1 << 56;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Record<'a> {
    pub number: u64,
    pub durable: u64,
    pub payload: &'a [u8],
}

/// What the header of a record says.
struct Header {
    payload_checksum: u32,
    length: usize,
    number: u64,
    durable: u64,
}

impl Record<'_> {
    /// What stands before the payload in a file with this key.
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

    /// Appends the record to `out`, as it stands in a file with this key.
    #[cfg(any(test, feature = "fuzzing"))]
    pub fn encode(&self, key: u64, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.header(key));
        out.extend_from_slice(self.payload);
    }

    pub fn bytes(&self) -> usize {
        HEADER_BYTES + self.payload.len()
    }
}

/// The header at the beginning of `bytes`, if it is one of this use of the file.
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

/// The record at the beginning of `bytes`, if there is one of this use of the file.
pub fn decode(key: u64, bytes: &[u8]) -> Option<Record<'_>> {
    let header = header(key, bytes)?;
    let payload = bytes[HEADER_BYTES..].get(..header.length)?;
    (crc32fast::hash(payload) == header.payload_checksum).then_some(Record {
        number: header.number,
        durable: header.durable,
        payload,
    })
}

/// The highest number that a header somewhere in `bytes` says was on the disk; 0 if there is none. Behind
/// a record that cannot be read it proves that there was more.
pub fn claimed(key: u64, bytes: &[u8]) -> u64 {
    let may_begin = |window: &[u8]| {
        // Cheap to look at, and rarely so in anything but a header.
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

/// The records at the beginning of `bytes`, numbered without a gap, each with the range that it takes.
pub fn walk(key: u64, bytes: &[u8]) -> impl Iterator<Item = (Range<usize>, Record<'_>)> {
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
    *part.expect("every part lies within the header")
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
            claimed(KEY, &bytes)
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
            let found: Vec<_> = walk(KEY, &bytes).collect();
            prop_assert_eq!(found.len(), payloads.len());
            for ((_, record), payload) in found.iter().zip(&payloads) {
                prop_assert_eq!(record.payload, &payload[..]);
            }
            prop_assert_eq!(found.last().map(|(range, _)| range.end), Some(end));
            prop_assert_eq!(walk(KEY + 1, &bytes).count(), 0);
        }

        /// Whatever bit flips: what stands before it is found, and a later record reveals the loss.
        #[test]
        fn a_flipped_bit_ends_the_walk_and_is_revealed_by_what_follows(
            payloads in payloads(), bit in any::<prop::sample::Index>(),
        ) {
            let mut bytes = file_of(&payloads);
            let bit = bit.index(bytes.len() * 8);
            let whole: Vec<_> = walk(KEY, &bytes).map(|(range, _)| range).collect();
            let hit = whole.iter().position(|range| range.contains(&(bit / 8))).expect("all of it is records");
            bytes[bit / 8] ^= 1 << (bit % 8);
            let found = walk(KEY, &bytes).count();
            prop_assert_eq!(found, hit);
            let begin = whole[hit].start;
            // Unless it was the last one, a later record says that the disk had it.
            let claimed = claimed(KEY, &bytes[begin..]);
            prop_assert_eq!(claimed > hit as u64, hit + 1 < payloads.len());
        }

        #[test]
        fn no_bytes_make_it_panic(bytes: Vec<u8>) {
            prop_assert!(walk(KEY, &bytes).count() <= bytes.len());
            prop_assert_eq!(claimed(KEY, &bytes), 0);
        }
    }
}
