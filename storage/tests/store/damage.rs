//! Tests of finding damaged SST files, and of removing them without losing what is readable.

use std::collections::BTreeMap;
use std::fs;
use std::ops::Bound::Unbounded;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use accord_storage::{DueChange, Entry, Error, GroupId, Order, Row, Store, Table, Vote, Write};

use crate::copy::copy_of;
use crate::support::{NODE, block_on, entry, fine, id, open, options, wait};

const GROUPS: u64 = 8;
const ENTRIES: u64 = 100;
const VOTE: Vote = Vote {
    term: 3,
    node: NODE,
    committed: true,
};

/// Everything that a group can read.
#[derive(Debug, PartialEq)]
pub struct Content {
    vote: Option<Vote>,
    entries: Vec<Entry>,
    rows: Vec<Row>,
}

/// Returns bytes that do not compress, so that each can be found in a file.
pub fn noise(group: u64, number: u64, length: usize) -> Vec<u8> {
    let mut state = (group << 32 | number).wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    let next = move || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state.to_le_bytes()[3]
    };
    std::iter::repeat_with(next).take(length).collect()
}

/// Writes two files per column family. The newer ones overwrite and delete data in the older ones, and destroy a group.
pub fn filled() -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let (table, key) = (Table::State, |number: u64| {
        [&[9][..], &number.to_be_bytes()].concat()
    });
    for (round, term) in [(0, 1), (1, 2)] {
        for number in 1..=GROUPS + 1 {
            let group = store.group(GroupId(number)).unwrap();
            group.save_vote(VOTE, fine());
            group.truncate_after(Some(id(1, 9)), fine());
            let indexes = round * 10..ENTRIES * (2 - round);
            group.append(
                indexes
                    .map(|at| entry(term, at, &noise(number, at + 1_000 * round, 400)))
                    .collect(),
                fine(),
            );
            let write = |at: u64| match round == 1 && at.is_multiple_of(3) {
                true => Write::Delete {
                    table,
                    key: key(at),
                },
                false => Write::Put {
                    table,
                    key: key(at),
                    value: noise(number, at + 5_000 * term, 300),
                },
            };
            let due = DueChange {
                was: (round == 1).then_some(7),
                is: Some(7),
            };
            group.apply(
                id(term, 9 + round),
                (0..150).map(write).collect(),
                due,
                fine(),
            );
        }
        if round == 1 {
            wait(|done| store.destroy(GroupId(GROUPS + 1), done)).unwrap();
        }
        store.set_fact("round", &[round as u8]).unwrap();
        store.begin_scrub().unwrap();
    }
    block_on(store.close()).unwrap();
    dir
}

fn content(store: &Store, number: u64) -> Result<Content, Error> {
    let group = store.group(GroupId(number))?;
    Ok(Content {
        vote: group.vote(),
        entries: group.entries(0..u64::MAX, usize::MAX)?,
        rows: group.scan(
            Table::State,
            Unbounded,
            Unbounded,
            Order::Ascending,
            usize::MAX,
        )?,
    })
}

pub fn contents(dir: &Path) -> BTreeMap<u64, Content> {
    let copy = copy_of(dir);
    let store = open(copy.path());
    (1..=GROUPS)
        .map(|it| (it, content(&store, it).unwrap()))
        .collect()
}

fn files(dir: &Path, extension: &str) -> Vec<PathBuf> {
    let files = fs::read_dir(dir.join("db"))
        .unwrap()
        .map(|it| it.unwrap().path());
    let mut files: Vec<_> = files
        .filter(|it| it.extension().is_some_and(|it| it == extension))
        .collect();
    files.sort();
    files
}

fn flip(file: &Path, at: usize) {
    let flipped = fs::read(file).unwrap()[at] ^ 0x10;
    // An open store must not see the file truncated.
    let file = fs::File::options().write(true).open(file).unwrap();
    file.write_all_at(&[flipped], at as u64).unwrap();
}

/// Flips a bit of `bytes` in the file that holds them.
pub fn flip_in(dir: &Path, bytes: &[u8]) {
    let find = |file: PathBuf| {
        let at = fs::read(&file)
            .unwrap()
            .windows(16)
            .position(|it| it == &bytes[50..66])?;
        Some((file, at))
    };
    let (file, at) = files(dir, "sst").into_iter().find_map(find).unwrap();
    flip(&file, at);
}

pub fn scrub(store: &Store) -> Vec<String> {
    let mut next = 0;
    while let Some((number, _)) = store.scrub_file(next, u64::MAX, &mut || Ok(())).unwrap() {
        next = number + 1;
    }
    store.damage().files
}

fn wait_until(store: &Store, holds: impl Fn() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(60);
    while !holds() {
        assert!(Instant::now() < deadline);
        store.rest(Duration::from_millis(50)).unwrap();
    }
}

pub fn repaired(store: Store, dir: &Path) -> Store {
    store.schedule_repair(&store.damage().files, &[]).unwrap();
    block_on(store.close()).unwrap();
    open(dir)
}

/// Repairs the store, and checks that each group is unchanged or set aside. Returns the latter.
pub fn assert_repairs(dir: &Path, before: &BTreeMap<u64, Content>, case: &str) -> Vec<GroupId> {
    let mut store = open(dir);
    // The node's metadata is repaired when the store opens.
    if store.damage().repaired.files == 0 {
        let damaged = scrub(&store);
        assert_eq!(damaged.len(), 1, "{case}");
        let predicted = store.assess(&damaged[0]).unwrap().unwrap();
        store = repaired(store, dir);
        assert_eq!(store.groups_set_aside(), predicted, "{case}");
    }
    assert_eq!(
        (scrub(&store), store.damage().repaired.files),
        (vec![], 1),
        "{case}"
    );
    assert_eq!(store.fact("round").unwrap(), Some(vec![1]), "{case}");
    let due = store.due(None, u64::MAX, usize::MAX).unwrap();
    for (number, before) in before {
        let (now, loss) = (
            content(&store, *number).unwrap(),
            store.loss(GroupId(*number)),
        );
        assert_eq!(
            due.contains(&(7, GroupId(*number))),
            loss.is_none(),
            "{case}"
        );
        let Some(loss) = loss else {
            assert!(now == *before, "{case}: group {number} has changed");
            continue;
        };
        assert!(now.entries.is_empty() && now.rows.is_empty(), "{case}");
        assert_eq!(
            now.vote,
            loss.has_vote.then_some(Vote {
                committed: false,
                ..VOTE
            }),
            "{case}"
        );
        assert!(
            loss.last
                .is_none_or(|last| last == Some(id(2, ENTRIES - 1))),
            "{case}"
        );
    }
    let destroyed = GroupId(GROUPS + 1);
    assert!(
        store.is_destroyed(destroyed).unwrap() || store.loss(destroyed).is_some(),
        "{case}"
    );
    store.groups_set_aside()
}

#[test]
fn a_flip_anywhere_is_found_and_costs_only_the_unreadable_groups() {
    let original = filled();
    let before = contents(original.path());
    assert_eq!(files(original.path(), "sst").len(), 6);
    for (place, file) in files(original.path(), "sst").iter().enumerate() {
        let size = fs::read(file).unwrap().len();
        // Data blocks, and then filters, indexes, properties and the footer.
        let from_end = [1, 30, 120, 700, 1_250, 1_500, 2_500].map(|back| size.saturating_sub(back));
        for at in [0, size / 2].into_iter().chain(from_end) {
            let dir = copy_of(original.path());
            flip(&files(dir.path(), "sst")[place], at);
            let case = format!("{} at {at} of {size}", file.display());
            let lost = assert_repairs(dir.path(), &before, &case);
            assert!(at > size / 2 || lost.len() <= 3, "{case}: {lost:?}");
        }
    }
}

#[test]
fn a_failed_read_affects_one_group_whose_data_stays_until_it_is_repaired() {
    let dir = filled();
    let payload = noise(4, 1_050, 400);
    flip_in(dir.path(), &payload);
    let store = open(dir.path());
    assert!(matches!(content(&store, 4), Err(Error::Read(_))));
    assert!(store.is_damaged(GroupId(4)) && content(&store, 6).is_ok());
    let damaged = store.damage().files;
    block_on(store.close()).unwrap();

    let store = open(dir.path());
    assert_eq!(
        store.damage().files,
        damaged,
        "a restart neither forgets nor repairs it"
    );
    let store = repaired(store, dir.path());
    assert_eq!(store.groups_set_aside(), [GroupId(4)]);
    assert_eq!(
        store.loss(GroupId(4)).unwrap().last,
        Some(Some(id(2, ENTRIES - 1)))
    );
    assert_eq!(files(dir.path(), "damaged").len(), 1);
    store
        .group(GroupId(4))
        .unwrap()
        .append(vec![entry(1, 0, b"again")], fine());
    block_on(store.close()).unwrap();

    let store = open(dir.path());
    assert_eq!(store.groups_set_aside(), [GroupId(4)]);
    wait(|done| store.finish_repair(GroupId(4), true, done)).unwrap();
    assert!(files(dir.path(), "damaged").is_empty() && !dir.path().join("damage").exists());
    assert_eq!(content(&store, 4).unwrap().entries, [entry(1, 0, b"again")]);
    assert_eq!(store.damage().repaired.groups, 1);
    store
        .erase(block_on(store.erasure_cutoff()).unwrap())
        .unwrap();
    let old = &noise(4, 1_090, 400)[50..66];
    // The open store may still be compacting.
    let erased = copy_of(dir.path());
    let holds = |file| fs::read(file).unwrap().windows(16).any(|it| it == old);
    assert!(!files(erased.path(), "sst").into_iter().any(holds));
}

#[test]
fn a_compaction_that_fails_on_a_damaged_file_does_not_fail_the_store() {
    let dir = filled();
    flip_in(dir.path(), &noise(4, 1_050, 400));
    let store = open(dir.path());
    let erased = store.erase(block_on(store.erasure_cutoff()).unwrap());
    assert!(matches!(erased, Err(Error::Read(_))), "{erased:?}");
    assert_eq!(store.damage().blocking.len(), 1);
    store.set_fact("later", b"").unwrap();
    let store = repaired(store, dir.path());
    store
        .erase(block_on(store.erasure_cutoff()).unwrap())
        .unwrap();
    assert_eq!(store.fact("later").unwrap(), Some(Vec::new()));
}

#[test]
fn a_background_compaction_reports_a_damaged_file() {
    let dir = filled();
    flip_in(dir.path(), &noise(4, 1_050, 400));
    let store = open(dir.path());
    for (number, index) in [(1, ENTRIES), (8, ENTRIES), (1, ENTRIES + 1)] {
        let group = store.group(GroupId(number)).unwrap();
        group.append(vec![entry(2, index, b"")], fine());
        store.sync().unwrap();
        store.begin_scrub().unwrap();
    }
    wait_until(&store, || !store.damage().blocking.is_empty());
    store.sync().unwrap();
}

#[test]
fn an_assessment_includes_the_groups_that_another_file_keeps_from_being_salvaged() {
    let dir = filled();
    // The newer file has intact rows of group 2, whose range spans the damaged block of the older one.
    flip_in(dir.path(), &noise(2, 5_070, 300));
    flip_in(dir.path(), &noise(7, 10_070, 300));
    let store = open(dir.path());
    let newer = scrub(&store).pop().unwrap();
    let predicted = store.assess(&newer).unwrap().unwrap();
    assert!(predicted.contains(&GroupId(2)), "{predicted:?}");
    store.schedule_repair(&[newer], &[]).unwrap();
    block_on(store.close()).unwrap();
    assert_eq!(open(dir.path()).groups_set_aside(), predicted);
}

#[test]
fn a_file_that_is_intact_again_is_forgotten() {
    let dir = filled();
    let file = files(dir.path(), "sst").pop().unwrap();
    let store = open(dir.path());
    flip(&file, 9);
    let damaged = scrub(&store);
    flip(&file, 9);
    assert_eq!(store.assess(&damaged[0]), Ok(None));
    assert!(store.damage().files.is_empty());
}

#[test]
fn a_killed_node_with_peers_halts_an_unreadable_directory_and_keeps_it() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let directory = store.group(GroupId(0)).unwrap();
    for term in 1..=3 {
        wait(|done| directory.save_vote(Vote { term, ..VOTE }, done)).unwrap();
        store.begin_scrub().unwrap();
    }
    let synced = store.synced_sequence();
    store.set_has_peers(true);
    wait_until(&store, || store.synced_sequence() > synced);
    let killed = copy_of(dir.path());
    for file in files(killed.path(), "sst") {
        let bytes = fs::read(&file).unwrap();
        if let Some(at) = bytes.windows(8).rposition(|it| it == b"namerows") {
            flip(&file, at);
        }
    }
    for _ in 0..2 {
        let mut options = options(killed.path());
        options.restart = Some(|| panic!("no peer has confirmed its copy"));
        let store = Store::open(options).unwrap();
        assert!(content(&store, 0).is_err() && store.is_halted(GroupId(0)));
        assert_eq!(store.groups_set_aside(), []);
    }
}
