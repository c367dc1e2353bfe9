//! Tests of every file of a store under every fault: a start repairs it or changes nothing, and a scrub replaces it.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use accord_storage::{GroupId, OpenError, Options, Store};

use crate::copy::copy_of;
use crate::damage::{assert_repairs, contents, filled};
use crate::support::{CLUSTER, NODE, block_on, entries, fine, id, open, options};

#[derive(Debug, Clone, Copy, PartialEq)]
enum Fault {
    Missing,
    Truncated,
    Flipped,
    Foreign,
}

const FAULTS: [Fault; 4] = [
    Fault::Missing,
    Fault::Truncated,
    Fault::Flipped,
    Fault::Foreign,
];

/// Returns the contents of all files, by their paths below `dir`.
fn files(dir: &Path) -> BTreeMap<String, Vec<u8>> {
    let folders = ["", "db", "journal"].map(|it| fs::read_dir(dir.join(it)).unwrap());
    let paths = folders.into_iter().flatten().map(|it| it.unwrap().path());
    let read = |path: PathBuf| {
        let name = path.strip_prefix(dir).unwrap().to_str().unwrap().to_owned();
        Some((name, fs::read(path).ok()?))
    };
    paths.filter_map(read).collect()
}

fn find(dir: &Path, prefix: &str) -> String {
    let mut names = files(dir).into_keys();
    names.rfind(|it| it.starts_with(prefix)).unwrap()
}

/// Opens the store, and makes writes that are only in the journal.
fn with_journal(dir: &Path, writes: u8) -> Store {
    let store = open(dir);
    (0..writes).for_each(|it| store.set_fact("last", &[it]).unwrap());
    store
}

/// Returns the files of another store. Its tables have the same names and sizes, and it has more writes.
fn foreign_files() -> BTreeMap<String, Vec<u8>> {
    let (dir, other) = (filled(), tempfile::tempdir().unwrap());
    drop(with_journal(dir.path(), 100));
    drop(Store::open(Options::new(other.path(), "other", 2)).unwrap());
    let mut found = files(dir.path());
    found.extend(files(other.path()).remove_entry("accord-store"));
    found.insert("db/CURRENT".into(), b"MANIFEST-999999\n".to_vec());
    found
}

fn damage(dir: &Path, name: &str, fault: Fault, foreign: &BTreeMap<String, Vec<u8>>) {
    let path = dir.join(name);
    let mut bytes = fs::read(&path).unwrap();
    // A journal segment ends with zeros.
    let at = (bytes.len() / 2).min(100);
    match fault {
        Fault::Missing => return fs::remove_file(path).unwrap(),
        Fault::Truncated => bytes.truncate(at),
        Fault::Flipped => bytes.iter_mut().skip(at).take(1).for_each(|it| *it ^= 1),
        Fault::Foreign => {
            let kind = name.split(|it: char| it.is_ascii_digit()).next().unwrap();
            let similar = || foreign.iter().find(|it| it.0.starts_with(kind)).unwrap().1;
            bytes.clone_from(foreign.get(name).unwrap_or_else(similar));
        }
    }
    fs::write(path, bytes).unwrap();
}

/// Asserts that the store does not open, and that no file has changed.
fn refusal(options: Options, case: &str) -> OpenError {
    let (dir, before) = (options.dir.clone(), files(&options.dir));
    let refused = Store::open(options).err();
    let refused = refused.unwrap_or_else(|| panic!("{case}: it was opened"));
    assert!(files(&dir) == before, "{case}: files have changed");
    refused
}

fn assert_refused_naming(dir: &Path, name: &str, case: &str) {
    let text = refusal(options(dir), case).to_string();
    let name = name.trim_start_matches("db/");
    assert!(text.contains(name), "{case}: {text}");
    assert!(text.contains("accord rejoin"), "{case}: {text}");
}

#[test]
fn a_start_repairs_a_file_or_names_it_and_changes_nothing() {
    let (original, foreign) = (filled(), foreign_files());
    drop(with_journal(original.path(), 3));
    let before = contents(original.path());
    for name in files(original.path()).keys() {
        for fault in FAULTS {
            let (copy, case) = (copy_of(original.path()), format!("{name} {fault:?}"));
            let dir = copy.path();
            damage(dir, name, fault, &foreign);
            match (name.as_str(), fault) {
                ("db/CURRENT", _) | ("acknowledged", Fault::Missing | Fault::Foreign) => {
                    assert_refused_naming(dir, name, &case);
                }
                _ if name.starts_with("db/MANIFEST") => assert_refused_naming(dir, name, &case),
                // Nothing records the names of the segments, and one without a record looks like a spare.
                _ if name.starts_with("journal/") => assert_refused_naming(dir, "/journal", &case),
                _ if name.ends_with(".sst") => drop(assert_repairs(dir, &before, &case)),
                _ => {
                    assert_eq!(open(dir).fact("last").unwrap(), Some(vec![2]), "{case}");
                    assert!(contents(dir) == before, "{case}");
                }
            }
        }
    }
}

#[test]
fn a_scrub_replaces_the_files_that_no_start_can_repair() {
    let (original, foreign) = (filled(), foreign_files());
    let before = contents(original.path());
    let label = |dir: &Path| fs::read(dir.join("accord-store")).ok();
    for prefix in [
        "db/CURRENT",
        "db/MANIFEST",
        "journal/",
        "acknowledged",
        "accord-store",
    ] {
        for fault in FAULTS {
            let (copy, case) = (copy_of(original.path()), format!("{prefix} {fault:?}"));
            let dir = copy.path();
            let store = with_journal(dir, 3);
            if prefix != "journal/" {
                // The next scrub has nothing to flush.
                store.begin_scrub().unwrap();
            }
            damage(dir, &find(dir, prefix), fault, &foreign);
            store.begin_scrub().unwrap();
            store.set_fact("later", b"").unwrap();
            block_on(store.close()).unwrap();
            assert_eq!(label(dir), label(original.path()), "{case}");
            let store = Store::open(options(dir)).unwrap_or_else(|it| panic!("{case}: {it}"));
            assert_eq!(store.fact("last").unwrap(), Some(vec![2]), "{case}");
            assert!(store.fact("later").unwrap().is_some(), "{case}");
            drop(store);
            assert!(contents(dir) == before, "{case}");
        }
    }
}

/// RocksDB takes a record whose length has grown for an interrupted write, and ignores the rest of the file.
#[test]
fn a_manifest_with_a_flipped_length_is_refused_or_loses_nothing() {
    let original = filled();
    drop(with_journal(original.path(), 3));
    let (before, name) = (
        contents(original.path()),
        find(original.path(), "db/MANIFEST"),
    );
    let (intact, mut record) = (fs::read(original.path().join(&name)).unwrap(), 0);
    // A record begins with its checksum, length and type.
    while let Some(&[_, _, _, _, low, high, _]) = intact.get(record..record + 7) {
        let (copy, mut bytes) = (copy_of(original.path()), intact.clone());
        let (dir, case) = (copy.path(), format!("the record at {record}"));
        bytes[record + 5] ^= 0x10;
        fs::write(dir.join(&name), bytes).unwrap();
        match Store::open(options(copy_of(dir).path())).map(|it| it.fact("last").unwrap()) {
            Ok(last) => {
                assert!(last == Some(vec![2]) && contents(dir) == before, "{case}")
            }
            Err(_) => assert_refused_naming(dir, &name, &case),
        }
        record += 7 + usize::from(u16::from_le_bytes([low, high]));
    }
}

#[test]
fn a_manifest_that_lacks_a_flush_is_refused() {
    let dir = filled();
    let (old, manifest) = (files(dir.path()), find(dir.path(), "db/MANIFEST"));
    with_journal(dir.path(), 1).begin_scrub().unwrap();
    for name in ["db/CURRENT", &manifest] {
        fs::write(dir.path().join(name), &old[name]).unwrap();
    }
    assert_refused_naming(dir.path(), &manifest, "an older MANIFEST");
    assert_refused_naming(dir.path(), "were acknowledged", "the mark notices it");
    let text = refusal(without_mark(dir.path()), "a recovery").to_string();
    assert!(text.contains("would delete"), "{text}");
}

#[test]
fn a_manifest_that_lacks_a_compaction_is_refused_unless_the_missing_file_was_known() {
    let dir = filled();
    let mut tables = files(dir.path());
    tables.retain(|name, _| name.ends_with(".sst"));
    let (input, _) = tables.iter().max_by_key(|it| it.1.len()).unwrap();
    fs::rename(dir.path().join(input), dir.path().join("db/000900.sst")).unwrap();
    let manifest = find(dir.path(), "db/MANIFEST");
    assert_refused_naming(dir.path(), &manifest, "an unlisted output");
    fs::write(dir.path().join("damage"), input.replace("db/", "file ")).unwrap();
    open(dir.path());
}

#[test]
fn the_journal_of_another_store_is_refused_although_its_numbers_fit() {
    let [own, other] = [1, 2].map(|writes| {
        let dir = tempfile::tempdir().unwrap();
        open(dir.path()).begin_scrub().unwrap();
        drop(with_journal(dir.path(), writes));
        dir
    });
    let segment = find(other.path(), "journal/");
    let replaced = own.path().join(find(own.path(), "journal/"));
    fs::copy(other.path().join(&segment), own.path().join(&segment)).unwrap();
    let stray = format!("{segment} is damaged: it belongs to another store");
    assert_refused_naming(own.path(), &stray, "a stray segment");
    fs::remove_file(replaced).unwrap();
    assert_refused_naming(own.path(), &segment, "a longer journal");
    assert_refused_naming(own.path(), "/db belongs to another", "or the database");
}

#[test]
fn metadata_without_an_intact_copy_is_refused() {
    let dir = filled();
    let mut tables = Vec::from_iter(files(dir.path()).into_keys());
    tables.retain(|it| it.ends_with(".sst"));
    for name in &tables {
        damage(dir.path(), name, Fault::Flipped, &BTreeMap::new());
    }
    assert_refused_naming(dir.path(), ".sst is damaged", "all tables");
}

#[test]
fn the_store_of_another_cluster_or_node_is_neither_changed_nor_repaired() {
    let (unflushed, damaged) = (tempfile::tempdir().unwrap(), filled());
    drop(open(unflushed.path()));
    let first = files(damaged.path())
        .into_keys()
        .find(|it| it.ends_with(".sst"));
    fs::remove_file(damaged.path().join(first.unwrap())).unwrap();
    for dir in [unflushed.path(), damaged.path()] {
        let refused = refusal(Options::new(dir, "other", NODE), "another cluster");
        assert!(matches!(refused, OpenError::OtherCluster { .. }));
        let refused = refusal(Options::new(dir, CLUSTER, 9), "another node");
        assert!(matches!(refused, OpenError::OtherNode { .. }));
    }
}

fn without_mark(dir: &Path) -> Options {
    Options {
        discards_mark: true,
        ..options(dir)
    }
}

#[test]
fn a_store_that_fails_its_mark_stays_refused_until_a_recovery_is_complete() {
    let original = filled();
    drop(with_journal(original.path(), 3));
    let before = contents(original.path());
    for (prefix, last) in [("acknowledged", Some(vec![2])), ("journal/", None)] {
        let copy = copy_of(original.path());
        let dir = copy.path();
        fs::write(dir.join(find(dir, prefix)), b"").unwrap();
        assert_refused_naming(dir, "accord recover", prefix);
        let interrupted = Store::open(without_mark(dir)).unwrap();
        (0..9).for_each(|it| interrupted.set_fact("past the mark", &[it]).unwrap());
        drop(interrupted);
        assert_refused_naming(dir, "accord recover", prefix);
        Store::open(without_mark(dir))
            .unwrap()
            .restore_mark()
            .unwrap();
        assert_eq!(open(dir).fact("last").unwrap(), last);
        assert!(contents(dir) == before, "{prefix}");
    }
}

#[test]
fn a_table_that_the_directory_needs_is_refused_unless_a_repair_can_follow() {
    for (has_peers, is_due) in [(false, false), (true, false), (false, true)] {
        let original = tempfile::tempdir().unwrap();
        let store = open(original.path());
        for group in [0, 1].map(|it| store.group(GroupId(it)).unwrap()) {
            group.append(entries(1, 0..3), fine());
            group.apply(id(1, 2), Vec::new(), Default::default(), fine());
        }
        store.sync().unwrap();
        store.begin_scrub().unwrap();
        store.set_has_peers(has_peers);
        // A table's properties name its column family.
        let is_metadata = |bytes: &[u8]| bytes.windows(11).any(|it| it == b"namedefault");
        let mut tables = files(original.path());
        tables.retain(|name, bytes| name.ends_with(".sst") && !is_metadata(bytes));
        let tables = Vec::from_iter(tables.keys().map(|it| it.replace("db/", "")));
        assert_eq!(tables.len(), 2);
        if is_due {
            store.schedule_repair(&tables, &[]).unwrap();
        }
        drop(store);
        for name in &tables {
            let copy = copy_of(original.path());
            fs::remove_file(copy.path().join("db").join(name)).unwrap();
            match has_peers || is_due {
                true => drop(open(copy.path())),
                false => assert_refused_naming(copy.path(), name, "a single node"),
            }
        }
    }
}

#[test]
fn a_missing_database_is_named() {
    let dir = filled();
    drop(with_journal(dir.path(), 1));
    fs::remove_dir_all(dir.path().join("db")).unwrap();
    fs::create_dir(dir.path().join("db")).unwrap();
    assert_refused_naming(dir.path(), "/db is damaged: it is missing", "no database");
}

#[test]
fn a_table_that_cannot_be_opened_is_not_damaged() {
    let dir = filled();
    let name = files(dir.path())
        .into_keys()
        .rfind(|it| it.ends_with(".sst"));
    let table = dir.path().join(name.unwrap());
    // Unlike permissions, a link to itself also stops root.
    fs::remove_file(&table).unwrap();
    std::os::unix::fs::symlink(&table, &table).unwrap();
    let refused = refusal(options(dir.path()), "a loop");
    assert!(
        matches!(&refused, OpenError::Io { path, .. } if *path == table),
        "{refused}"
    );
}

#[test]
fn a_failed_write_names_the_journal() {
    let dir = filled();
    let store = Store::open(Options::for_inspection(dir.path(), CLUSTER, NODE)).unwrap();
    store.begin_scrub().unwrap();
    let journal = dir.path().join("journal");
    fs::remove_dir_all(&journal).unwrap();
    let text = store.set_fact("lost", b"").unwrap_err().to_string();
    assert!(text.contains(journal.to_str().unwrap()), "{text}");
}
