//! Counts the allocations needed to encode, decode and apply messages. The counts are the same on every
//! machine, so any difference comes from a code change. Update the expected counts when they rise or fall.

// Tests may unwrap: a panic is how they fail.
#![allow(clippy::unwrap_used)]

#[path = "../benches/machine/rows.rs"]
mod rows;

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

/// The memory that applying a post allocates. Most of it is the decoded command, which is as large as the largest
/// operation. So a plain post pays for a new operation that is larger still, unless that boxes its fields.
const APPLY_BYTES_PER_POST_MAX: u64 = 460;

#[test]
fn allocations_of_6400_messages_in_batches_of_64() {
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
        channel.keep(&applied, writes);
        if batch >= BATCHES {
            counted.encode += encode.count_total;
            counted.apply += apply.count_total;
            apply_bytes += apply.bytes_total;
        }
    }
    assert_eq!(counted, EXPECTED, "if it is what was meant, write it down");
    let per_post = apply_bytes / (BATCHES * POSTS);
    assert!(per_post <= APPLY_BYTES_PER_POST_MAX, "{per_post} bytes");
}
