//! Runs real [`Core`](crate::core::Core)s through every schedule within some bounds, and checks Raft's
//! invariants after every step (jepsen-tests/README.md). Disks, links and full Raft are models; the fast path is not.

mod configuration;
mod disk;
mod instance;
mod invariants;
mod memo;
mod message;
mod node;
mod node_set;
mod numbered;
mod planted;
mod read;
mod script;
mod search;
mod shell;
mod textbook;

use instance::Instance;

/// Names an instance to run in place of the usual ones.
const INSTANCE: &str = "ACCORD_CHECKER";

/// Each is deep in one direction: one more entry, election or fault means 8 to 70 times the states.
const USUAL: &[&str] = &[
    "entries=3",
    "entries=2 faults=1",
    "entries=3 faults=1 lag",
    "entries=1 faults=2",
    "entries=2 elections=1",
    "entries=1 elections=2 reads",
    "entries=1 elections=1 faults=1",
    "entries=1 elections=1 late_answers",
    "entries=1 elections=1 late_tasks",
    "entries=1 faults=1 late_answers late_tasks",
    "fallen_back returns=3 entries=2",
    "fallen_back returns=2 entries=1 elections=1 reads",
    "fallen_back returns=2 entries=1 faults=1",
    "target=2,3,4 returns=2",
    "voters=5 entries=2",
    "voters=5 entries=1 faults=1",
    "voters=5 elections=1",
    "figure_8 elections=1 terms=4",
    "target=2,3,4 elections=1 reads",
    "target=2,3,4 faults=1",
    "target=1,2,4 faults=3 hibernation",
    "target=1,2,4 joint entries=1 elections=1 reads",
    "target=1,2,3,4,5 joint elections=1 reads",
    "voters=5 target=1,2,3 faults=2 hibernation",
    "voters=1 target=1,2,3 entries=1 faults=1",
];

#[test]
fn every_schedule_keeps_the_invariants() {
    match std::env::var(INSTANCE) {
        Ok(text) if !text.is_empty() => check(&text),
        _ => USUAL.iter().copied().for_each(check),
    }
}

fn check(text: &str) {
    match search::search(&Instance::parse(text)) {
        Ok(states) => eprintln!("{text}: {states} states"),
        Err(found) => panic!("{found}again: make schedules INSTANCE='{text}'"),
    }
}
