//! Tests of filling a replica's unreadable keys from replicas that are damaged elsewhere.

use std::ops::Bound::Unbounded;
use std::ops::Range;

use accord_storage::{DueChange, Entry, Floor, GroupId, Hole, Order, Row, Store, Table, Write};
use tempfile::TempDir;

use crate::copy::copy_of;
use crate::damage::{flip_in, noise, repaired, scrub};
use crate::support::{drain, entry, fine, id, open, wait};

const GROUP: GroupId = GroupId(3);
const ENTRIES: u64 = 200;
/// The kinds of data, of which each index has one item.
const LOG: u64 = 0;
const STATE: u64 = 1;
const INDEX: u64 = 2;

fn value(kind: u64, index: u64) -> Vec<u8> {
    noise(kind, 2 * index, 600)
}

fn key(index: u64) -> Vec<u8> {
    [&[9][..], &index.to_be_bytes()].concat()
}

fn grow(store: &Store, indexes: Range<u64>) {
    let group = store.group(GROUP).unwrap();
    for index in indexes {
        let writes = [(Table::State, STATE), (Table::Index, INDEX)].map(|(table, kind)| {
            let (key, value) = (key(index), value(kind, index));
            Write::Put { table, key, value }
        });
        group.append(vec![entry(1, index, &value(LOG, index))], fine());
        group.apply(id(1, index), writes.into(), DueChange::default(), fine());
    }
    drain(&group);
}

/// Returns a replica whose older file has rows that its newer one deletes. It has too few files for a compaction.
fn original() -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    let (store, table) = (open(dir.path()), Table::State);
    let keys = || (0..ENTRIES).map(|index| [key(index), vec![1]].concat());
    for index in [0, 1] {
        let write = |key| match (index, vec![1]) {
            (0, value) => Write::Put { table, key, value },
            _ => Write::Delete { table, key },
        };
        if index == 1 {
            store.begin_scrub().unwrap();
        }
        let (group, writes) = (store.group(GROUP).unwrap(), keys().map(write).collect());
        group.append(vec![entry(1, index, b"")], fine());
        group.apply(id(1, index), writes, DueChange::default(), fine());
        drain(&group);
    }
    grow(&store, 2..ENTRIES);
    store.begin_scrub().unwrap();
    grow(&store, ENTRIES..ENTRIES + 1);
    dir
}

/// Returns a replica with the same data in another generation.
fn installed(original: &TempDir) -> TempDir {
    let (source, dir) = (open(original.path()), tempfile::tempdir().unwrap());
    let (snapshot, store) = (source.snapshot(GROUP).unwrap(), open(dir.path()));
    let group = store.group(GROUP).unwrap();
    let mut install = group.install().unwrap();
    for chunk in snapshot.chunks(group.have().unwrap(), 1 << 20) {
        install.chunk(&chunk.unwrap(), fine());
    }
    wait(|done| install.finish(id(1, ENTRIES), None, done)).unwrap();
    store.begin_scrub().unwrap();
    dir
}

fn damaged(intact: &TempDir, items: &[(u64, u64)]) -> (Store, TempDir) {
    let dir = copy_of(intact.path());
    for (kind, index) in items {
        flip_in(dir.path(), &value(*kind, *index));
    }
    let store = open(dir.path());
    scrub(&store);
    (store, dir)
}

fn content(store: &Store) -> (Vec<Option<Entry>>, [Vec<Row>; 2]) {
    let replica = store.snapshot(GROUP).unwrap();
    let rows = |table| replica.scan(table, Unbounded, Unbounded, Order::Ascending, usize::MAX);
    let entries = (0..=ENTRIES).map(|index| replica.entry(index).unwrap());
    let tables = [Table::State, Table::Index].map(|it| rows(it).unwrap());
    (entries.collect(), tables)
}

fn patch(store: &Store, mut hole: Hole, source: &Store) -> Hole {
    let wanted = hole.wanted(&store.snapshot(GROUP).unwrap());
    let excerpt = wanted.and_then(|it| source.snapshot(GROUP).unwrap().excerpt(it).unwrap());
    wait(|done| hole = store.patch(&hole, excerpt.as_ref(), done).unwrap()).unwrap();
    hole
}

/// Returns whether the damaged files can be removed afterwards without a loss.
fn fill(store: &Store, source: &Store) -> bool {
    for mut hole in store.holes(&[GROUP]).unwrap() {
        for source in [source, store].repeat(3) {
            if !hole.is_empty() {
                hole = patch(store, hole, source);
            }
        }
    }
    let mut files = store.damage().files.into_iter();
    files.all(|name| store.assess(&name).unwrap() == Some(Vec::new()))
}

fn purge(store: &Store) {
    wait(|done| store.group(GROUP).unwrap().purge(id(1, ENTRIES), done)).unwrap();
}

#[test]
fn two_replicas_that_are_damaged_in_different_places_lose_nothing() {
    let first = original();
    let second = installed(&first);
    let before = content(&open(second.path()));
    let everything = |index| [LOG, STATE, INDEX].map(|kind| (kind, index));
    // The first block, the last one, and two in between.
    for (own, other) in [(2, 100), (ENTRIES - 1, 60), (70, 130), (130, 70)] {
        let (store, dir) = damaged(&first, &everything(own));
        let (source, source_dir) = damaged(&second, &everything(other));
        purge(&store);
        assert!(fill(&store, &source), "{own}");
        assert!(fill(&source, &store), "{other}");
        for (store, dir) in [(store, &dir), (source, &source_dir)] {
            let store = repaired(store, dir.path());
            assert_eq!((scrub(&store), store.groups_set_aside()), (vec![], vec![]));
            assert!(content(&store) == before, "{own}");
        }
    }
}

#[test]
fn data_that_no_replica_can_read_stays_a_hole() {
    let intact = original();
    for kind in [LOG, STATE, INDEX] {
        let [own, source] = [(); 2].map(|()| damaged(&intact, &[(kind, 100)]));
        assert!(!fill(&own.0, &source.0), "{kind}");
    }
}

#[test]
fn no_data_comes_from_a_later_position_and_no_state_from_an_earlier_one() {
    let intact = original();
    let source = damaged(&intact, &[]);
    grow(&source.0, ENTRIES + 1..ENTRIES + 2);
    for kind in [LOG, STATE, INDEX] {
        let own = damaged(&intact, &[(kind, 100)]);
        assert!(!fill(&own.0, &source.0), "{kind}");
        grow(&own.0, ENTRIES + 1..ENTRIES + 3);
        assert_eq!(fill(&own.0, &source.0), kind != STATE, "{kind}");
    }
}

#[test]
fn data_below_the_floor_of_a_source_is_not_taken_for_absent() {
    let intact = original();
    let source = damaged(&intact, &[]);
    let floor = Floor {
        entry: 101,
        index_key: key(101),
        ..Floor::default()
    };
    purge(&source.0);
    wait(|done| source.0.group(GROUP).unwrap().raise_floor(&floor, done)).unwrap();
    for kind in [LOG, INDEX] {
        let own = damaged(&intact, &[(kind, 100)]);
        purge(&own.0);
        assert!(!fill(&own.0, &source.0), "{kind}");
    }
}

#[test]
fn entries_that_may_be_blanked_are_purged_first_and_reviewed_afterwards() {
    let intact = original();
    let source = damaged(&installed(&intact), &[]);
    let (store, _dir) = &damaged(&intact, &[(LOG, 100)]);
    assert!(!fill(store, &source.0));
    // No engine runs a halted replica, so the store purges it.
    assert!(store.halt(GROUP) && fill(store, &source.0));
    assert!(store.snapshot(GROUP).unwrap().intact_from().unwrap() > 100);
    store.count_erasures().unwrap();
    assert_eq!(store.groups_to_erase(), [GROUP]);
}
