//! Tests of opening and closing a store, and of rejecting a damaged or foreign one.

use std::fs;
use std::path::{Path, PathBuf};

use accord_storage::{Error, Group, GroupId, OpenError, Options, Space, Store};

use crate::copy::copy_of;
use crate::support::{CLUSTER, NODE, block_on, entries, fine, open, options, wait};

#[test]
fn a_directory_is_locked_while_it_is_open() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let refused = Store::open(options(dir.path())).err().unwrap();
    assert!(matches!(refused, OpenError::Locked { .. }), "{refused}");
    let clone = store.clone();
    drop(store);
    assert!(
        Store::open(options(dir.path())).is_err(),
        "a clone holds it"
    );
    block_on(clone.close()).unwrap();
    open(dir.path());
}

#[test]
fn another_cluster_or_node_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let identity = open(dir.path()).identity();
    let refused = Store::open(Options::new(dir.path(), "other", NODE))
        .err()
        .unwrap();
    assert!(
        matches!(refused, OpenError::OtherCluster { .. }),
        "{refused}"
    );
    assert!(refused.to_string().contains("\"test\"") && refused.to_string().contains("\"other\""));
    let refused = Store::open(Options::new(dir.path(), CLUSTER, 9))
        .err()
        .unwrap();
    assert!(
        matches!(
            refused,
            OpenError::OtherNode {
                found: NODE,
                wanted: 9,
                ..
            }
        ),
        "{refused}"
    );
    assert_eq!(open(dir.path()).identity(), identity);
    let other = tempfile::tempdir().unwrap();
    assert_ne!(open(other.path()).identity(), identity);
}

#[test]
fn facts_are_kept() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    assert_eq!(store.fact("peer/2").unwrap(), None);
    store.set_fact("peer/2", b"identity").unwrap();
    assert!(matches!(
        store.set_fact("x", &[0; 1 << 17]),
        Err(Error::Misuse(_))
    ));
    drop(store);
    let store = open(dir.path());
    assert_eq!(store.fact("peer/2").unwrap(), Some(b"identity".to_vec()));
}

#[test]
fn a_closed_store_has_written_everything_and_takes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let group = store.group(GroupId(1)).unwrap();
    for index in 0..100 {
        group.append(entries(1, index..index + 1), fine());
    }
    block_on(store.close()).unwrap();
    let refused = wait(|done| group.append(entries(1, 100..101), done));
    assert_eq!(refused, Err(Error::Closed));
    block_on(group.drained());
    drop(group);
    let store = open(dir.path());
    let group = store.group(GroupId(1)).unwrap();
    assert_eq!(
        group.entries(0..200, usize::MAX).unwrap(),
        entries(1, 0..100)
    );
}

#[test]
fn a_full_disk_is_noticed() {
    let dir = tempfile::tempdir().unwrap();
    let mut options = options(dir.path());
    assert_eq!(open(dir.path()).space(), Space::Ample);
    options.free_bytes_min = u64::MAX;
    assert_eq!(Store::open(options).unwrap().space(), Space::Full);
}

/// Returns the newest file in the store's `folder` whose name ends with `ending`.
fn newest(dir: &Path, folder: &str, ending: &str) -> PathBuf {
    let files = fs::read_dir(dir.join(folder)).unwrap();
    files
        .map(|file| file.unwrap().path())
        .filter(|path| path.to_str().unwrap().ends_with(ending))
        .max()
        .unwrap()
}

fn newest_log(dir: &Path) -> PathBuf {
    newest(dir, "journal", ".log")
}

/// Returns the end offset of each record in a journal segment, from the lengths in the headers.
fn record_ends(log: &Path) -> Vec<usize> {
    let bytes = fs::read(log).unwrap();
    let mut ends = Vec::new();
    let mut at = 0;
    while let Some(header) = bytes
        .get(at..at + 28)
        .filter(|header| header[..4] != [0; 4])
    {
        at += 28 + u32::from_be_bytes(header[8..12].try_into().unwrap()) as usize;
        ends.push(at);
    }
    ends
}

fn flip_a_bit(file: &Path, position: usize) {
    let mut bytes = fs::read(file).unwrap();
    bytes[position] ^= 4;
    fs::write(file, bytes).unwrap();
}

fn refused_naming(dir: &Path, file: &Path) {
    let refused = Store::open(options(dir)).err().unwrap();
    let text = refused.to_string();
    let OpenError::Damaged { file: named, .. } = refused else {
        panic!("it was refused for another reason: {text}");
    };
    assert_eq!(named, file, "{text}");
    assert!(text.contains("accord rejoin"), "{text}");
}

#[test]
fn a_flipped_bit_in_the_log_is_refused_by_name() {
    let dir = tempfile::tempdir().unwrap();
    let ends = with_records(dir.path(), 300);
    let [.., before, last] = ends[..] else {
        panic!("there are many");
    };
    // In the middle, in the last record, in its header, and at the very beginning.
    for place in [last / 2, last - 10, before + 5, 0] {
        let copy = copy_of(dir.path());
        let log = newest_log(copy.path());
        flip_a_bit(&log, place);
        refused_naming(copy.path(), &log);
        assert!(Store::open(options(copy.path())).is_err(), "and again");
    }
    assert_eq!(open(dir.path()).fact("none").unwrap(), None);
}

/// Creates a store whose journal ends with `records` records of about 200 bytes. Returns each record's end
/// offset.
fn with_records(dir: &Path, records: u64) -> Vec<usize> {
    let store = open(dir);
    let group = store.group(GroupId(1)).unwrap();
    (0..records).for_each(|index| append(&group, index));
    record_ends(&newest_log(dir))
}

fn append(group: &Group, index: u64) {
    let entries = vec![crate::support::entry(1, index, &[index as u8; 100])];
    wait(|done| group.append(entries, done)).unwrap();
}

fn cut(file: &Path, len: usize) {
    let file = fs::File::options().write(true).open(file).unwrap();
    file.set_len(len as u64).unwrap();
}

#[test]
fn an_unfinished_record_that_was_never_acknowledged_is_removed() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let group = store.group(GroupId(1)).unwrap();
    (0..300).for_each(|index| append(&group, index));
    let before = copy_of(dir.path());
    let end = *record_ends(&newest_log(dir.path())).last().unwrap();
    append(&group, 300);
    let next = fs::read(newest_log(dir.path())).unwrap()[end..].to_vec();
    for torn in [1, 6, 60, 129] {
        let copy = copy_of(before.path());
        let log = newest_log(copy.path());
        // Write the start of the next record, to simulate a torn write.
        let mut bytes = fs::read(&log).unwrap();
        bytes[end..end + torn].copy_from_slice(&next[..torn]);
        fs::write(&log, bytes).unwrap();
        let store = open(copy.path());
        let group = store.group(GroupId(1)).unwrap();
        assert_eq!(group.log_state().last, Some(crate::support::id(1, 299)));
        wait(|done| group.append(entries(1, 300..310), done)).unwrap();
        drop((group, store));
        let store = open(copy.path());
        let group = store.group(GroupId(1)).unwrap();
        assert_eq!(group.log_state().last, Some(crate::support::id(1, 309)));
    }
}

/// Asserts that the store fails to open because acknowledged writes are missing.
fn refused_for_missing_writes(dir: &Path, case: &str) {
    let refused = Store::open(options(dir)).err();
    let refused = refused.unwrap_or_else(|| panic!("{case}: it was opened"));
    let text = refused.to_string();
    assert!(
        matches!(refused, OpenError::Damaged { .. }),
        "{case}: {text}"
    );
    assert!(text.contains("were acknowledged"), "{case}: {text}");
}

#[test]
fn an_acknowledged_end_that_is_cut_off_is_refused_at_every_byte() {
    let dir = tempfile::tempdir().unwrap();
    let ends = with_records(dir.path(), 40);
    let [.., before, last] = ends[..] else {
        panic!("there are many");
    };
    // Within the last record, before it, and between earlier ones.
    let cuts = (before + 1..last).chain(ends.iter().copied().filter(|end| *end < last));
    for len in cuts {
        let copy = copy_of(dir.path());
        cut(&newest_log(copy.path()), len);
        let case = format!("cut to {len} of {last}");
        refused_for_missing_writes(copy.path(), &case);
        if len % 8 == 0 {
            refused_for_missing_writes(copy.path(), &format!("{case}, again"));
        }
    }
    let copy = copy_of(dir.path());
    fs::remove_file(newest_log(copy.path())).unwrap();
    assert!(Store::open(options(copy.path())).is_err(), "the whole log");
    open(dir.path());
}

#[test]
fn a_manifest_that_is_cut_off_is_refused_unless_nothing_is_lost() {
    let dir = tempfile::tempdir().unwrap();
    with_records(dir.path(), 40);
    // Reopening flushes the journal to an SST file and records it in the manifest.
    drop(open(dir.path()));
    let manifest = |dir: &Path| {
        let files = fs::read_dir(dir.join("db")).unwrap();
        files
            .map(|file| file.unwrap().path())
            .find(|path| path.to_str().unwrap().contains("MANIFEST-"))
            .unwrap()
    };
    let whole = fs::metadata(manifest(dir.path())).unwrap().len() as usize;
    let mut refused = 0;
    // The step is shorter than any record, so every record is truncated or removed at least once.
    for len in (0..=whole).rev().step_by(7) {
        let copy = copy_of(dir.path());
        cut(&manifest(copy.path()), len);
        match Store::open(options(copy.path())) {
            Ok(store) => {
                let group = store.group(GroupId(1)).unwrap();
                let kept = group.entries(0..40, usize::MAX).unwrap().len();
                assert_eq!(kept, 40, "cut to {len} of {whole}");
            }
            Err(OpenError::Damaged { .. }) => refused += 1,
            Err(other) => panic!("cut to {len} of {whole}: {other}"),
        }
    }
    assert!(refused > whole / 14, "{refused} of {whole} bytes");
}

#[test]
fn a_store_without_a_readable_mark_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    with_records(dir.path(), 3);
    let copy = copy_of(dir.path());
    let mark = copy.path().join("acknowledged");
    let whole = fs::read(&mark).unwrap();
    fs::write(&mark, vec![0; whole.len()]).unwrap();
    refused_naming(copy.path(), &mark);
    fs::remove_file(&mark).unwrap();
    refused_naming(copy.path(), &mark);
    // A wiped store does not count as new while the mark shows acknowledged writes.
    let copy = copy_of(dir.path());
    fs::remove_dir_all(copy.path().join("db")).unwrap();
    fs::remove_dir_all(copy.path().join("journal")).unwrap();
    refused_for_missing_writes(copy.path(), "emptied");
    // No data is lost while the journal still has all records.
    let copy = copy_of(dir.path());
    fs::remove_dir_all(copy.path().join("db")).unwrap();
    let store = open(copy.path());
    let group = store.group(GroupId(1)).unwrap();
    assert_eq!(group.log_state().last, Some(crate::support::id(1, 2)));
}

#[test]
fn a_crash_while_a_directory_is_made_leaves_a_new_one() {
    let dir = tempfile::tempdir().unwrap();
    for left in [&b""[..], &[0; 5000]] {
        fs::write(dir.path().join("acknowledged"), left).unwrap();
        drop(open(dir.path()));
        fs::remove_dir_all(dir.path().join("db")).unwrap();
        fs::remove_dir_all(dir.path().join("journal")).unwrap();
    }
}

#[test]
fn reopening_never_finds_fewer_writes_than_were_acknowledged() {
    let dir = tempfile::tempdir().unwrap();
    // Cover every kind of write, including unsynced writes and range deletions. Some reopens find them in
    // SST files, and others replay them from the journal.
    for round in 0..20u64 {
        let mut options = options(dir.path());
        options.wal_bytes_max = 1 << 20;
        let store = Store::open(options).unwrap_or_else(|error| panic!("round {round}: {error}"));
        let group = store.group(GroupId(1 + round % 3)).unwrap();
        let begin = group.log_state().last.map_or(0, |last| last.index + 1);
        let payload = vec![1; if round % 4 == 0 { 20_000 } else { 10 }];
        for index in begin..begin + 100 {
            let entries = vec![crate::support::entry(1, index, &payload)];
            group.append(entries, fine());
            group.apply(
                crate::support::id(1, index),
                Vec::new(),
                Default::default(),
                fine(),
            );
        }
        let keep = crate::support::id(1, begin + 99);
        let extra = (begin + 100..begin + 200)
            .map(|index| crate::support::entry(1, index, b"extra"))
            .collect();
        group.append(extra, fine());
        group.truncate_after(Some(keep), fine());
        group.purge(crate::support::id(1, begin + 50), fine());
        if round % 2 == 0 {
            wait(|done| group.save_vote(vote(round), done)).unwrap();
        }
    }
}

fn vote(term: u64) -> accord_storage::Vote {
    accord_storage::Vote {
        term,
        node: NODE,
        committed: false,
    }
}

#[test]
fn a_damaged_manifest_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    drop(open(dir.path()));
    let manifest = fs::read_dir(dir.path().join("db"))
        .unwrap()
        .map(|file| file.unwrap().path())
        .find(|path| path.to_str().unwrap().contains("MANIFEST-"))
        .unwrap();
    flip_a_bit(&manifest, 20);
    let refused = Store::open(options(dir.path())).err().unwrap();
    assert!(matches!(refused, OpenError::Damaged { .. }), "{refused}");
}
