//! Scans, validates and replays the journal at startup.
//!
//! A crash may leave torn records at the end of the journal. They were never acknowledged, so recovery
//! ignores them. Any other unreadable record is corruption, which three checks detect:
//! - Each valid record names the last record that was fsynced before it.
//! - Sequence numbers must be consecutive across segments.
//! - The code that opens the store compares the last record with the acknowledged mark (docs/adr/0014).

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use super::SegmentName;
use super::{owner, record};
use crate::error::OpenError;
use crate::store::DATABASE;

/// The result of scanning one segment.
#[derive(Debug, Clone, PartialEq, Eq)]
struct SegmentScan {
    file: SegmentName,
    /// The first and last sequence numbers, or `None` if the segment has no valid record.
    numbers: Option<(u64, u64)>,
    /// The highest `durable` value in any header after the last valid record, or 0.
    max_durable: u64,
}

impl SegmentScan {
    fn last(&self) -> u64 {
        self.numbers.map_or(0, |(_, last)| last)
    }
}

/// The journal segments found at startup.
pub struct RecoveredJournal {
    dir: PathBuf,
    /// Each segment with the sequence number of its last record (0 if it is empty), in record order.
    pub files: Vec<(SegmentName, u64)>,
    /// The sequence number of the last record in either the journal or the SST files.
    pub last: u64,
    /// The segments that name their store, each with that store's identity.
    owners: Vec<(SegmentName, [u8; 16])>,
}

impl RecoveredJournal {
    /// Scans and validates all segments in `dir`. `persisted` is the sequence number of the last flushed
    /// record, and `identity` is the store's, if it is known.
    ///
    /// # Errors
    /// Returns [`OpenError::Damaged`] if required records are missing.
    pub fn scan(
        dir: &Path,
        persisted: u64,
        identity: Option<[u8; 16]>,
    ) -> Result<RecoveredJournal, OpenError> {
        let io = |path: PathBuf| move |source| OpenError::Io { path, source };
        let files = list(dir).map_err(io(dir.to_path_buf()))?;
        let mut owners = Vec::new();
        let looked = files.into_iter().map(|file| {
            let path = file.path(dir);
            let bytes = fs::read(&path).map_err(io(path))?;
            let first = record::decode(file.key, &bytes);
            owners.extend(first.and_then(|it| Some((file, owner::decode(it.payload)?))));
            Ok(span(file, &bytes))
        });
        let mut spans: Vec<SegmentScan> = looked.collect::<Result<_, OpenError>>()?;
        // A foreign segment would look like a gap or an overlap in this store's own.
        identity.map_or(Ok(()), |it| check_owners(dir, &owners, it))?;
        spans.sort_by_key(|span| span.numbers);
        let last =
            check_continuity(&spans, persisted).map_err(|(file, detail)| OpenError::Damaged {
                file: file.path(dir),
                detail,
            })?;
        let ends = spans.iter().map(|span| (span.file, span.last()));
        Ok(RecoveredJournal {
            dir: dir.to_path_buf(),
            files: ends.collect(),
            last,
            owners,
        })
    }

    /// Checks that no segment belongs to another store than `identity`.
    pub fn check_owner(&self, identity: [u8; 16]) -> Result<(), OpenError> {
        check_owners(&self.dir, &self.owners, identity)
    }

    /// Returns the path of the segment with the last record, or of the journal if there are no records.
    pub fn end(&self) -> PathBuf {
        let newest = self.files.last().filter(|(_, last)| *last > 0);
        newest.map_or_else(|| self.dir.clone(), |(file, _)| file.path(&self.dir))
    }

    /// Passes each record after `persisted` to `take`, in order. Returns whether any record was replayed.
    ///
    /// # Errors
    /// Fails if `take` fails, or if a record found by the scan can no longer be read.
    pub fn replay(
        &self,
        persisted: u64,
        mut take: impl FnMut(&[u8]) -> Result<(), String>,
    ) -> Result<bool, String> {
        let mut replayed = persisted;
        for (file, last) in &self.files {
            if *last <= persisted {
                continue;
            }
            let path = file.path(&self.dir);
            let bytes = fs::read(&path).map_err(|error| format!("{}: {error}", path.display()))?;
            for (_, record) in record::iter_records(file.key, &bytes) {
                if record.number == replayed + 1 {
                    take(record.payload)?;
                    replayed = record.number;
                }
            }
        }
        match replayed == self.last {
            true => Ok(replayed > persisted),
            // The disk returned different data than during the scan.
            false => Err(format!(
                "Corruption: write {} was in the write-ahead log and cannot be read again",
                replayed + 1
            )),
        }
    }
}

fn check_owners(
    dir: &Path,
    owners: &[(SegmentName, [u8; 16])],
    identity: [u8; 16],
) -> Result<(), OpenError> {
    let Some((file, _)) = owners.iter().find(|(_, it)| *it != identity) else {
        return Ok(());
    };
    let detail = match owners.iter().any(|(_, it)| *it == identity) {
        true => "it belongs to another store, so move it away".into(),
        false => format!(
            "either it or {} belongs to another store",
            dir.with_file_name(DATABASE).display()
        ),
    };
    let file = file.path(dir);
    Err(OpenError::Damaged { file, detail })
}

/// Lists the journal segments in `dir`.
fn list(dir: &Path) -> io::Result<Vec<SegmentName>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir)? {
        files.extend(SegmentName::parse(&entry?.path()));
    }
    Ok(files)
}

fn span(file: SegmentName, bytes: &[u8]) -> SegmentScan {
    let mut numbers = None;
    let mut end = 0;
    for (range, record) in record::iter_records(file.key, bytes) {
        let first = numbers.map_or(record.number, |(first, _)| first);
        numbers = Some((first, record.number));
        end = range.end;
    }
    SegmentScan {
        file,
        numbers,
        max_durable: record::max_durable(file.key, &bytes[end..]),
    }
}

/// Checks that no record after `persisted` is missing or duplicated, and returns the last sequence number.
/// `spans` must be sorted by sequence number.
fn check_continuity(spans: &[SegmentScan], persisted: u64) -> Result<u64, (SegmentName, String)> {
    let mut last = persisted;
    let mut before = None;
    for span in spans {
        let Some((begins, ends)) = span.numbers else {
            continue;
        };
        if begins > last.saturating_add(1) {
            let detail = format!(
                "writes {} to {} are missing from the write-ahead log{}",
                last + 1,
                begins - 1,
                before.map_or(", or db/ is outdated", |_| "")
            );
            return Err((before.unwrap_or(span.file), detail));
        }
        // A new segment always starts after the last readable record, so an overlap is corruption.
        if begins <= last && last > persisted {
            let detail = format!("write {begins} is in the write-ahead log twice");
            return Err((span.file, detail));
        }
        last = last.max(ends);
        before = Some(span.file);
    }
    match spans.iter().find(|span| span.max_durable > last) {
        None => Ok(last),
        Some(span) => {
            let detail = format!(
                "the record of write {} cannot be read, but later records can",
                last + 1
            );
            Err((span.file, detail))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn span(number: u64, numbers: Option<(u64, u64)>, max_durable: u64) -> SegmentScan {
        SegmentScan {
            file: SegmentName { number, key: 0 },
            numbers,
            max_durable,
        }
    }

    #[test]
    fn a_gap_is_damage_unless_the_tables_have_what_is_missing() {
        let spans = [span(3, Some((5, 9)), 0), span(1, Some((12, 20)), 0)];
        let (file, detail) = check_continuity(&spans, 4).unwrap_err();
        assert_eq!(file.number, 3);
        assert!(detail.contains("writes 10 to 11 are missing"), "{detail}");
        assert_eq!(check_continuity(&spans, 11), Ok(20));
        assert_eq!(check_continuity(&spans, 40), Ok(40));
        let twice = [span(3, Some((5, 9)), 0), span(1, Some((9, 20)), 0)];
        assert!(
            check_continuity(&twice, 4)
                .unwrap_err()
                .1
                .contains("write 9 is")
        );
        assert_eq!(
            check_continuity(&twice, 9),
            Ok(20),
            "the tables have one of them"
        );
        let (file, _) = check_continuity(&spans, 3).unwrap_err();
        assert_eq!(file.number, 3, "the beginning is missing");
    }

    #[test]
    fn an_unreadable_record_is_damage_once_it_was_on_the_disk() {
        // Write 10 was never acknowledged: the records after it were appended before it was fsynced.
        assert_eq!(check_continuity(&[span(3, Some((5, 9)), 0)], 4), Ok(9));
        let (file, detail) = check_continuity(&[span(3, Some((5, 9)), 10)], 4).unwrap_err();
        assert_eq!(file.number, 3);
        assert!(detail.contains("write 10 cannot be read"), "{detail}");
        assert_eq!(check_continuity(&[span(3, Some((5, 9)), 10)], 10), Ok(10));
        // Only that later header is readable in the segment.
        assert!(check_continuity(&[span(3, None, 10)], 9).is_err());
    }

    proptest! {
        /// Losing any one segment is either detected or loses no required record.
        #[test]
        fn a_lost_file_is_noticed(
            sizes in prop::collection::vec(1..5_u64, 1..8),
            lost: prop::sample::Index,
            persisted in 0..20_u64,
        ) {
            let mut spans = Vec::new();
            let mut next = 1;
            for (file, size) in (1..).zip(&sizes) {
                spans.push(span(file, Some((next, next + size - 1)), 0));
                next += size;
            }
            let end = next - 1;
            prop_assert_eq!(check_continuity(&spans, persisted), Ok(end.max(persisted)));
            let lost = spans.remove(lost.index(spans.len()));
            let (_, last_lost) = lost.numbers.expect("all have records");
            match check_continuity(&spans, persisted) {
                // The acknowledged mark detects records missing at the end.
                Ok(found) => prop_assert!(last_lost <= persisted || found < last_lost),
                Err(_) => prop_assert!(last_lost > persisted),
            }
        }
    }
}
