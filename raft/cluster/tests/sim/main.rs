//! Runs whole clusters in one thread, on simulated time, disks and network (docs/adr/0013). `make sim` runs it, and
//! `SEEDS=from..to` selects the seeds.

#[cfg(not(tokio_unstable))]
compile_error!("the simulation seeds Tokio's random number generator: build it with `make sim`");

mod agents;
mod asleep;
mod changes;
mod check;
mod clients;
mod clocks;
mod copies;
mod damage;
mod elections;
mod features;
mod keys;
mod load;
mod membership;
mod nemesis;
mod openraft_only;
mod operator;
mod overload;
mod planted;
mod rejoin;
mod replacement;
mod run;
mod space;
mod trace;
mod world;

use std::ops::Range;

use features::Coverage;
use world::Naps;

/// The variable that selects the seeds, as `from..to`.
const SEEDS: &str = "ACCORD_SIM_SEEDS";
/// The default seeds of the runs without moves. The three random tests share a dozen, and `make soak` takes new ones.
const USUAL: Range<u64> = 16..20;
/// The seeds that the test of determinism runs twice.
const TWICE: Range<u64> = 0..2;

#[test]
fn every_promise_holds_whatever_goes_wrong() {
    let mut failures = Vec::new();
    let (mut simulated_ms, mut real_ms) = (0, 0);
    let (mut naps, mut features) = (Naps::default(), Vec::new());
    for seed in seeds(USUAL, 1) {
        match run::run(seed) {
            Ok(outcome) => {
                simulated_ms += outcome.simulated_ms;
                real_ms += outcome.real_ms;
                naps = naps.and(outcome.naps);
                features.push(outcome.features);
                eprintln!("seed {seed}: {outcome}");
            }
            Err(what) => {
                eprintln!("{what}");
                failures.push(what);
            }
        }
    }
    eprintln!("{simulated_ms} ms simulated in {real_ms} ms");
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
    Coverage::assert_complete(&features);
    if seeds(USUAL, 1).any(|seed| run::shape(seed).dozes()) {
        assert!(naps.sleeps > 0 && naps.wakes > 0, "nothing slept: {naps:?}");
    }
}

#[test]
fn the_same_seed_gives_the_same_life() {
    let mut traces = Vec::new();
    for seed in TWICE {
        let responses = [run::run(seed), run::run(seed)].map(|outcome| outcome.map(|it| it.trace));
        assert_eq!(responses[0], responses[1], "seed {seed}");
        traces.push(responses[0].clone());
    }
    traces.dedup();
    assert_eq!(traces.len() as u64, TWICE.end, "two seeds have one trace");
}

/// Returns `usual`, or the start of the selected seeds: a test whose runs take `cost` times as long takes fewer.
fn seeds(usual: Range<u64>, cost: u64) -> Range<u64> {
    let Ok(text) = std::env::var(SEEDS) else {
        return usual;
    };
    let parsed = text
        .split_once("..")
        .and_then(|(from, to)| Some(from.parse().ok()?..to.parse().ok()?));
    let all: Range<u64> = parsed.unwrap_or_else(|| panic!("{SEEDS}={text} is not from..to"));
    all.start..all.start + all.end.saturating_sub(all.start).div_ceil(cost)
}
