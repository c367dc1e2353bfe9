//! Destroying groups, raising floors, and removing old values from the files.

use std::ops::{Bound, Range};
use std::path::Path;
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

use accord_storage::{
    Done, DueChange, Error, Floor, Group, GroupId, LogSpan, Order, Store, Table, Vote, Write,
};

use crate::copy::copy_of;
use crate::files::Files;
use crate::support::{block_on, drain, entry, fine, id, open, options, wait};

const GROUP: GroupId = GroupId(7);
const NEIGHBOURS: [GroupId; 2] = [GroupId(6), GroupId(8)];

/// Returns a text that is unique to `name` and `index`. It repeats itself, so compression hides it.
fn text(name: &str, index: u64) -> String {
    format!("<{name} {index}>").repeat(20)
}

/// Returns bytes that compression cannot shrink.
fn noise(seed: u64, bytes: usize) -> Vec<u8> {
    let mut state = seed;
    let mut next = || {
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        state.to_le_bytes()
    };
    (0..bytes / 8).flat_map(|_| next()).collect()
}

/// Appends and applies entries. Each has an index row and overwrites one state row.
fn grow(group: &Group, name: &str, indexes: Range<u64>) {
    for index in indexes {
        group.append(vec![entry(1, index, text(name, index).as_bytes())], fine());
        let put = |table, key: &[u8], value: String| Write::Put {
            table,
            key: key.to_vec(),
            value: value.into(),
        };
        let rows = vec![
            put(Table::State, b"row", text(&format!("{name} row"), index)),
            put(Table::Index, &index.to_be_bytes(), String::new()),
        ];
        group.apply(id(1, index), rows, DueChange::default(), fine());
    }
    drain(group);
}

fn floor(index: u64) -> Floor {
    Floor {
        entry: index,
        index_key: index.to_be_bytes().to_vec(),
        deleted_rows: Vec::new(),
    }
}

fn index_rows(group: &Group) -> usize {
    let all = Bound::Unbounded;
    let rows = group.scan(Table::Index, all, all, Order::Ascending, usize::MAX);
    rows.unwrap().len()
}

fn erase(store: &Store) {
    let cutoff = block_on(store.erasure_cutoff()).unwrap();
    store.erase(cutoff).unwrap();
    store.count_erasures().unwrap();
}

fn is_stored(dir: &Path, text: &str) -> bool {
    !Files::read(dir).with(text).is_empty()
}

fn sst_bytes(dir: &Path) -> u64 {
    let files = std::fs::read_dir(dir.join("db")).unwrap().flatten();
    let tables = files.filter(|file| file.path().extension().is_some_and(|it| it == "sst"));
    tables
        .flat_map(|file| file.metadata())
        .map(|it| it.len())
        .sum()
}

fn install(from: &Group, to: &Group) {
    let snapshot = from.snapshot().unwrap();
    let mut install = to.install().unwrap();
    for chunk in snapshot.chunks(to.have().unwrap(), 1_000) {
        wait(|done| install.chunk(&chunk.unwrap(), done)).unwrap();
    }
    wait(|done| install.finish(snapshot.applied().unwrap(), None, done)).unwrap();
}

/// A point read that overlaps the end of a compaction is the last user of its input files.
#[test]
fn an_erasure_finishes_during_point_reads() {
    let dir = tempfile::tempdir().unwrap();
    let store = Arc::new(open(dir.path()));
    grow(&store.group(GROUP).unwrap(), "kept", 0..3);
    let (finished, has_finished) = mpsc::sync_channel(1);
    let erasing = thread::spawn({
        let store = Arc::clone(&store);
        move || {
            for id in (100..110).map(GroupId) {
                grow(&store.group(id).unwrap(), "gone", 0..3);
                wait(|done| store.destroy(id, done)).unwrap();
                erase(&store);
            }
            finished.send(()).unwrap();
        }
    });
    let reading = thread::spawn({
        let store = Arc::clone(&store);
        move || {
            while !erasing.is_finished() {
                assert!(store.state_row(GROUP, b"row").unwrap().is_some());
            }
        }
    });
    has_finished.recv_timeout(Duration::from_secs(60)).unwrap();
    reading.join().unwrap();
    assert!(!is_stored(dir.path(), "<gone"));
}

#[test]
fn groups_that_are_destroyed_together_have_separate_results() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    for number in 1..=5 {
        grow(&store.group(GroupId(number)).unwrap(), "text", 0..3);
    }
    wait(|done| store.destroy(GroupId(2), done)).unwrap();
    let _held = store.group(GroupId(3)).unwrap();
    let (sender, results) = mpsc::sync_channel(4);
    let request = |number| -> (GroupId, Done) {
        let sender = sender.clone();
        let done = move |result| sender.send((number, result)).unwrap();
        (GroupId(number), Box::new(done))
    };
    store.destroy_all((1..=4).map(request).collect());
    let mut results: Vec<_> = results.iter().take(4).collect();
    results.sort_by_key(|(number, _)| *number);
    let refused = Err(Error::GroupOpen(GroupId(3)));
    assert_eq!(
        results,
        [(1, Ok(())), (2, Ok(())), (3, refused), (4, Ok(()))]
    );
    let destroyed = [1, 2, 3, 4, 5].map(|number| store.is_destroyed(GroupId(number)).unwrap());
    assert_eq!(destroyed, [true, true, false, true, false]);
}

#[test]
fn a_destroyed_group_leaves_only_its_vote() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    for neighbour in NEIGHBOURS {
        grow(&store.group(neighbour).unwrap(), "kept", 0..3);
    }
    let group = store.group(GROUP).unwrap();
    grow(&group, "gone", 0..3);
    let vote = Vote {
        term: 4,
        node: 2,
        committed: true,
    };
    group.save_vote(vote, fine());
    group.append(vec![entry(1, 3, b"due")], fine());
    let is = Some(50);
    group.apply(id(1, 3), Vec::new(), DueChange { was: None, is }, fine());
    let mut late = group.install().unwrap();
    let snapshot = store.snapshot(NEIGHBOURS[0]).unwrap();
    let chunk = snapshot.chunks(Default::default(), 1_000).next().unwrap();
    drop(snapshot);
    let destroy = || wait(|done| store.destroy(GROUP, done));
    assert_eq!(destroy(), Err(Error::GroupOpen(GROUP)));
    drop(group);
    assert!(!store.is_destroyed(GROUP).unwrap());
    assert_eq!((destroy(), destroy()), (Ok(()), Ok(())));
    let staged = wait(|done| late.chunk(&chunk.unwrap(), done));
    assert_eq!(staged, Err(Error::Destroyed(GROUP)));
    assert!(store.is_destroyed(GROUP).unwrap());
    drop(late);

    let crashed = copy_of(dir.path());
    for (store, dir) in [(store, dir.path()), (open(crashed.path()), crashed.path())] {
        assert_eq!(store.group(GROUP).err(), Some(Error::Destroyed(GROUP)));
        assert_eq!(store.vote(GROUP).unwrap(), Some(vote));
        assert_eq!(store.position(GROUP).unwrap(), Default::default());
        assert_eq!(store.state_row(GROUP, b"row").unwrap(), None);
        assert_eq!(store.due(None, u64::MAX, 10).unwrap(), []);
        store.count_erasures().unwrap();
        assert_eq!(store.groups_to_erase(), [GROUP]);
        assert!(is_stored(dir, &text("gone", 1)));
        erase(&store);
        assert_eq!(store.erasures_pending(), 0);
        assert!(!is_stored(dir, "<gone"));
        assert!(is_stored(dir, &text("kept", 1)));
        for neighbour in NEIGHBOURS {
            let group = store.group(neighbour).unwrap();
            assert_eq!(group.entries(0..9, usize::MAX).unwrap().len(), 3);
            assert_eq!(index_rows(&group), 3);
        }
    }
}

#[test]
fn a_released_group_returns_empty_and_keeps_its_new_data_through_an_erasure() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let vote = |term, node| Vote {
        term,
        node,
        committed: true,
    };
    // The first attempt may find the state of the previous write still in memory.
    let admit = |id, vote| loop {
        match wait(|done| store.admit(id, vote, done)) {
            Err(Error::GroupOpen(_)) => thread::yield_now(),
            result => break result,
        }
    };
    for (round, (term, kept)) in [(3, vote(4, 2)), (5, vote(5, 1))].into_iter().enumerate() {
        let group = store.group(GROUP).unwrap();
        assert_eq!((group.log_state().last, index_rows(&group)), (None, 0));
        grow(&group, &format!("gone{round}"), 0..3);
        group.save_vote(vote(4, 2), fine());
        drop(group);
        assert!(matches!(admit(GROUP, vote(9, 1)), Err(Error::Misuse(_))));
        wait(|done| store.release(GROUP, done)).unwrap();
        assert_eq!(store.group(GROUP).err(), Some(Error::Destroyed(GROUP)));
        admit(GROUP, vote(term, 1)).unwrap();
        assert_eq!(
            (store.vote(GROUP), store.is_destroyed(GROUP)),
            (Ok(Some(kept)), Ok(false))
        );
    }
    let group = store.group(GROUP).unwrap();
    grow(&group, "kept", 0..2);
    drop(group);
    erase(&store);
    assert!(!is_stored(dir.path(), "<gone"));
    let crashed = copy_of(dir.path());
    let restarted = open(crashed.path());
    let group = restarted.group(GROUP).unwrap();
    assert_eq!(
        (
            group.entries(0..9, usize::MAX).unwrap().len(),
            index_rows(&group)
        ),
        (2, 2)
    );

    wait(|done| store.destroy(NEIGHBOURS[0], done)).unwrap();
    assert_eq!(
        admit(NEIGHBOURS[0], vote(1, 1)),
        Err(Error::Destroyed(NEIGHBOURS[0]))
    );
}

#[test]
fn erasure_removes_old_values_from_sst_files_and_recycled_segments() {
    let dir = tempfile::tempdir().unwrap();
    let mut small = options(dir.path());
    small.wal_bytes_max = 512 << 10;
    let store = Store::open(small.clone()).unwrap();
    grow(&store.group(GROUP).unwrap(), "text", 0..1_000);
    // Reopening flushes the memtables, and turns the segments into spares.
    drop(store);
    let store = Store::open(small).unwrap();
    let group = store.group(GROUP).unwrap();
    group.append(vec![entry(1, 1_000, text("lost", 0).as_bytes())], fine());
    group.truncate_after(Some(id(1, 999)), fine());
    let span = LogSpan {
        first: 1_000,
        last: 1_000,
        index_hint: Some(vec![1]),
    };
    drop(group.queue_review(&span));
    grow(&group, "text", 1_000..1_001);
    let blank = || vec![entry(1, 500, b"blank")];
    let early = wait(|done| group.rewrite(blank(), done));
    assert!(matches!(early, Err(Error::Misuse(_))), "{early:?}");
    group.purge(id(1, 600), fine());
    let snapshot = group.snapshot().unwrap();
    group.rewrite(blank(), fine());
    group.raise_floor(&floor(100), fine());
    let cutoff = block_on(store.erasure_cutoff()).unwrap();
    let reviews = store.reviews(GROUP, None, cutoff, 10).unwrap();
    assert!(reviews.iter().map(|review| &review.span).eq([&span]));
    assert_eq!(store.changed_groups(0).0, Some(vec![GROUP]));
    wait(|done| store.finish_reviews(GROUP, &reviews, done)).unwrap();

    let old = [text("text", 500), text("text", 99), text("text row", 999)];
    let files = Files::read(dir.path());
    for text in &old {
        let is_sst = |path: &&Path| path.extension().is_some_and(|it| it == "sst");
        assert!(files.with(text).iter().any(is_sst), "{text}");
    }
    assert!(is_stored(dir.path(), &text("lost", 0)));
    // The erasure must wait for the snapshot, which still sees the old values.
    thread::scope(|scope| {
        scope.spawn(|| erase(&store));
        let chunks = snapshot.chunks(Default::default(), 1_000);
        assert!(chunks.map(Result::unwrap).count() > 1);
        while !store.is_erasure_waiting() {
            thread::yield_now();
        }
        drop(snapshot);
    });
    assert!(!store.is_erasure_waiting());
    let files = Files::read(dir.path());
    for text in old.iter().chain([&text("lost", 0)]) {
        assert_eq!(files.with(text), [] as [&Path; 0], "{text}");
    }
    assert!(!files.with(&text("text", 100)).is_empty());
    assert_eq!(store.erasures_pending(), 0);

    grow(&group, "text", 1_001..1_002);
    drop((group, store));
    let store = open(dir.path());
    let group = store.group(GROUP).unwrap();
    assert_eq!(group.history(99).unwrap(), None);
    assert_eq!(group.history(500).unwrap(), blank().pop());
    assert_eq!(group.log_state().last, Some(id(1, 1_001)));
    assert_eq!(index_rows(&group), 902);
}

#[test]
fn a_follower_behind_the_floor_gets_a_replacement() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let leader = store.group(GROUP).unwrap();
    let [behind, empty] = NEIGHBOURS.map(|id| store.group(id).unwrap());
    grow(&leader, "text", 0..30);
    grow(&behind, "text", 0..5);
    leader.purge(id(1, 29), fine());
    wait(|done| leader.raise_floor(&floor(20), done)).unwrap();
    install(&leader, &behind);
    // The follower has a floor now too, and can pass its data on.
    install(&behind, &empty);
    for follower in [&behind, &empty] {
        assert_eq!(follower.snapshot().unwrap().first_entry(), 20);
        assert_eq!(follower.history(4).unwrap(), None);
        assert_eq!(follower.history(20).unwrap(), leader.history(20).unwrap());
        assert_eq!(index_rows(follower), 10);
    }

    // A floor above the last entry leaves no entry to send. The follower keeps those after the snapshot.
    grow(&leader, "text", 30..40);
    leader.purge(id(1, 39), fine());
    wait(|done| leader.raise_floor(&floor(40), done)).unwrap();
    let unapplied = (30..42).map(|index| entry(1, index, b"unapplied"));
    behind.append(unapplied.collect(), fine());
    install(&leader, &behind);
    install(&leader, &empty);
    drop((leader, behind, empty, store));
    let store = open(dir.path());
    for (group, last) in [(GROUP, 39), (NEIGHBOURS[0], 41), (NEIGHBOURS[1], 39)] {
        let group = store.group(group).unwrap();
        assert_eq!(group.applied(), Some(id(1, 39)));
        assert_eq!(group.log_state().last, Some(id(1, last)));
        grow(&group, "text", last + 1..last + 2);
    }
}

#[test]
fn reclaiming_frees_the_space_of_a_destroyed_group() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let group = store.group(GROUP).unwrap();
    for index in 0..100 {
        group.append(vec![entry(1, index, &noise(index, 80_000))], fine());
    }
    drop((group, store));
    let store = open(dir.path());
    let bytes = |store: &Store| store.stats().disk_bytes - store.stats().wal_bytes;
    assert!(bytes(&store) > 7_000_000);
    assert!(!store.can_reclaim());
    wait(|done| store.destroy(GROUP, done)).unwrap();
    assert!(store.can_reclaim());
    store.reclaim().unwrap();
    drop(store);
    assert!(bytes(&open(dir.path())) < 1_000_000);
}

#[test]
fn opening_a_group_discards_the_snapshot_that_a_crash_interrupted() {
    let (sender, dir) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (sender, store) = (open(sender.path()), open(dir.path()));
    let (leader, follower) = (sender.group(GROUP).unwrap(), store.group(GROUP).unwrap());
    grow(&leader, "staged", 0..3);
    let snapshot = leader.snapshot().unwrap();
    let mut install = follower.install().unwrap();
    for chunk in snapshot.chunks(Default::default(), 1_000) {
        wait(|done| install.chunk(&chunk.unwrap(), done)).unwrap();
    }
    store.set_fact("synced", b"").unwrap();
    let crashed = copy_of(dir.path());

    let store = open(crashed.path());
    assert!(store.has_staged(GROUP).unwrap());
    assert!(is_stored(crashed.path(), &text("staged", 1)));
    drop(store.group(GROUP).unwrap());
    erase(&store);
    assert!(!store.has_staged(GROUP).unwrap());
    assert!(!is_stored(crashed.path(), "<staged"));
}

#[test]
fn reclaiming_on_a_full_disk_keeps_the_entry_at_the_floor() {
    let dir = tempfile::tempdir().unwrap();
    let mut full = options(dir.path());
    full.free_bytes_min = u64::MAX;
    let store = Store::open(full).unwrap();
    let group = store.group(GROUP).unwrap();
    let append = |indexes: Range<u64>| {
        for index in indexes.clone() {
            group.append(vec![entry(1, index, &noise(index, 4_000))], fine());
        }
        let last = id(1, indexes.end - 1);
        group.apply(last, Vec::new(), DueChange::default(), fine());
        group.purge(last, fine());
        // The compaction moves the entries out of level 0.
        wait(|done| store.queue_full_compaction(done)).unwrap();
        erase(&store);
    };
    // The first floor is the last key of a file, and the second one is above a whole file.
    for (indexes, first) in [(0..513, 512), (513..1_024, 1_024)] {
        append(indexes);
        let kept = group.history(first).unwrap();
        assert_eq!(kept.is_some(), first == 512);
        wait(|done| group.raise_floor(&floor(first), done)).unwrap();
        store.reclaim().unwrap();
        assert!(!store.can_reclaim());
        // A snapshot bypasses the cache of recent entries.
        let stored = group.snapshot().unwrap().entry(first).unwrap();
        assert_eq!(stored, kept);
    }
    append(1_024..1_025);
    assert!(group.history(1_024).unwrap().is_some());
}

#[test]
fn reclaiming_frees_the_state_rows_that_a_floor_names() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let group = store.group(GROUP).unwrap();
    let (table, key) = (Table::State, |number: u8| vec![9, number]);
    let put = |number| Write::Put {
        table,
        key: key(number),
        value: noise(number.into(), 64 << 10),
    };
    let apply = |index, rows| {
        group.append(vec![entry(1, index, b"entry")], fine());
        group.apply(id(1, index), rows, DueChange::default(), fine());
    };
    apply(0, (0..128).map(put).collect());
    wait(|done| store.queue_full_compaction(done)).unwrap();
    erase(&store);
    assert!(sst_bytes(dir.path()) > 7 << 20);
    let delete = |number| Write::Delete {
        table,
        key: key(number),
    };
    apply(1, (0..127).map(delete).collect());
    group.purge(id(1, 1), fine());
    let floor = Floor {
        deleted_rows: vec![key(0)..key(127)],
        ..floor(1)
    };
    wait(|done| group.raise_floor(&floor, done)).unwrap();
    store.reclaim().unwrap();
    assert!(sst_bytes(dir.path()) < 1 << 20);
    assert!(store.state_row(GROUP, &key(127)).unwrap().is_some());
}

#[test]
fn a_truncation_queues_an_erasure_only_if_a_removed_entry_needs_one() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(options(dir.path())).unwrap();
    let group = store.group(GROUP).unwrap();
    let entries = [&b"text"[..], b"blank", b"text", b"blank", b"blank"];
    let entries = (0..).zip(entries).map(|(index, it)| entry(1, index, it));
    group.append(entries.collect(), fine());
    for (keep, pending) in [(2, 0), (0, 1)] {
        wait(|done| group.truncate_after_with(Some(id(1, keep)), |it| it == b"text", done))
            .unwrap();
        store.count_erasures().unwrap();
        assert_eq!(store.erasures_pending(), pending);
    }
}
