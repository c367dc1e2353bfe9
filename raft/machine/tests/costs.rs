//! Counts the allocations and rows needed to encode, decode and apply messages. The counts are the same on every
//! machine, so any difference comes from a code change. Update the expected counts when they rise or fall.

// Tests may unwrap: a panic is how they fail.
#![allow(clippy::unwrap_used)]

#[path = "../benches/machine/rows.rs"]
mod rows;

use accord_machine::Machine;
use accord_machine::channel::KEY_MESSAGES_MAX;
use accord_types::Write;
use allocation_counter::measure;

use rows::{Channel, POSTS};

/// The number of measured batches, and of warm-up batches before them.
const BATCHES: u64 = 100;

#[derive(Debug, PartialEq, Eq)]
struct Allocations {
    encode: u64,
    apply: u64,
}

/// The expected counts for 100 batches of 64 messages.
const EXPECTED: Allocations = Allocations {
    encode: 7_500,
    apply: 1_600,
};

/// The rows that a batch of plain posts reads and writes. No post has a row of its own.
const READS_PER_BATCH: u64 = 0;
const WRITES_PER_BATCH: usize = 3;

/// The memory that applying a post allocates. Most of it is the decoded command, which is as large as the largest
/// operation. So a plain post pays for a new operation that is larger still, unless that boxes its fields.
const APPLY_BYTES_PER_POST_MAX: u64 = 470;

#[test]
fn costs_of_6400_messages_in_batches_of_64() {
    let mut channel = Channel::new();
    let mut counted = Allocations {
        encode: 0,
        apply: 0,
    };
    let mut apply_bytes = 0;
    for batch in 0..2 * BATCHES {
        let mut payload = None;
        let mut applied = None;
        let commands = channel.commands();
        let encode = measure(|| payload = Some(channel.encode(&commands)));
        drop(commands);
        let payload = payload.unwrap();
        let apply = measure(|| applied = Some(channel.apply(&payload)));
        let (applied, writes) = applied.unwrap();
        assert_eq!(applied.responses.len() as u64, POSTS);
        let rows = (channel.rows.reads.take(), writes.len());
        channel.keep(&applied, writes);
        if batch >= BATCHES {
            assert_eq!(rows, (READS_PER_BATCH, WRITES_PER_BATCH), "batch {batch}");
            counted.encode += encode.count_total;
            counted.apply += apply.count_total;
            apply_bytes += apply.bytes_total;
        }
    }
    assert_eq!(counted, EXPECTED, "if it is what was meant, write it down");
    let per_post = apply_bytes / (BATCHES * POSTS);
    assert!(per_post <= APPLY_BYTES_PER_POST_MAX, "{per_post} bytes");
}

/// The work of applying posts with keys.
#[derive(Debug, Default, PartialEq, Eq)]
struct KeyedCosts {
    reads: u64,
    puts: u64,
    deletes: u64,
    written_bytes: usize,
    allocations: u64,
}

/// One generation of the index of keys, so that each kind of work has its share.
const KEYED_POSTS: u64 = 32_768;

/// The expected counts for those posts in batches of 64, with the three rows that any batch writes. Single keys would
/// need two reads, two puts and two deletes for each post.
const EXPECTED_KEYED: KeyedCosts = KeyedCosts {
    reads: 1_058,
    puts: 5_632,
    deletes: 2_080,
    written_bytes: 5_307_386,
    allocations: 24_371,
};

/// The limits on the state rows and the cache of a channel with a full window.
const KEYED_ROWS_MAX: usize = 6_500;
const CACHED_BYTES_MAX: usize = 800 << 10;

#[test]
fn costs_of_keyed_posts_while_keys_expire() {
    let mut channel = Channel::keyed();
    let mut counted = KeyedCosts::default();
    let warm_up = KEY_MESSAGES_MAX.div_ceil(POSTS);
    for batch in 0..warm_up + KEYED_POSTS / POSTS {
        if batch == warm_up {
            counted = KeyedCosts::default();
        }
        let payload = channel.encode(&channel.commands());
        let mut applied = None;
        counted.allocations += measure(|| applied = Some(channel.apply(&payload))).count_total;
        counted.reads += channel.rows.reads.take();
        let (applied, writes) = applied.unwrap();
        for write in &writes {
            match write {
                Write::Put { key, value, .. } => {
                    counted.puts += 1;
                    counted.written_bytes += key.len() + value.len();
                }
                Write::Delete { .. } => counted.deletes += 1,
            }
        }
        channel.keep(&applied, writes);
        let Machine::Channel(machine) = &channel.machine else {
            unreachable!("the group is a channel");
        };
        assert!(machine.cached_bytes() <= CACHED_BYTES_MAX);
        assert!(channel.rows.state.len() <= KEYED_ROWS_MAX);
    }
    assert_eq!(
        counted, EXPECTED_KEYED,
        "if it is what was meant, write it down"
    );
}
