//! Runs three real [`Core`](crate::core::Core)s through every schedule within some bounds, and checks Raft's
//! invariants after every step (docs/fault-tests.md). Disks, links and full Raft are models; the fast path is not.

mod disk;
mod instance;
mod invariants;
mod memo;
mod message;
mod node;
mod numbered;
mod planted;
mod search;
mod shell;
mod textbook;

use instance::Instance;

/// Names an instance to run in place of the usual ones.
const INSTANCE: &str = "ACCORD_CHECKER";

const USUAL: &[&str] = &["entries=1"];

#[test]
fn every_schedule_keeps_the_invariants() {
    match std::env::var(INSTANCE) {
        Ok(text) => check(&text),
        Err(_) => USUAL.iter().copied().for_each(check),
    }
}

fn check(text: &str) {
    match search::search(&Instance::parse(text)) {
        Ok(states) => eprintln!("{text}: {states} states"),
        Err(found) => panic!("{found}again: make schedules INSTANCE='{text}'"),
    }
}
