//! P40 to P42: a correct history of the `quota` workload, and one change to it for each anomaly.

use accord_jepsen::checker::Property::{P40, P41, P42};
use accord_jepsen::checker::{Property, check};
use accord_jepsen::history::quota::Outcome::{Fail, Full, Info, TooFast};
use accord_jepsen::history::quota::{
    Action, Entry, Limit, Measurement, Message, Outcome, Probe, Usage, Write,
};
use accord_jepsen::history::{History, jsonl};

const CHANNEL: &str = "a";
/// The final messages. The second is deleted, and the post of the third had an unknown outcome.
const TEXTS: [&str; 4] = ["one", "", "three", "four"];

#[test]
fn a_correct_history_passes_and_can_be_saved() {
    let history = correct();
    assert_eq!((broken(&history), unchecked(&history)), (vec![], vec![]));
    let mut bytes = Vec::new();
    jsonl::write(&history, &mut bytes).unwrap();
    assert_eq!(jsonl::read(&bytes[..]).unwrap(), history);
}

#[test]
fn a_history_without_its_final_steps_is_unchecked() {
    let mut history = correct();
    history.quota.pop();
    assert_eq!(unchecked(&history), [P40, P41, P42]);
}

#[test]
fn a_refused_post_is_not_stored() {
    for (outcome, expected) in [
        (Full, &[P40][..]),
        (TooFast, &[P40]),
        (Fail, &[P40]),
        (Info, &[]),
    ] {
        expect([post(20, "five", outcome)], &["five"], expected);
        expect([post(20, "five", outcome)], &[], &[]);
    }
    let retried = [post(20, "five", Full), post(21, "five", Outcome::Ok(5))];
    expect(retried, &["five"], &[]);
}

#[test]
fn an_acknowledged_write_is_stored_once() {
    expect([post(20, "five", Outcome::Ok(5))], &[], &[P40]);
    expect([post(20, "five", Outcome::Ok(4))], &[], &[P40]);
    expect([post(20, "one", Info)], &["one"], &[P40]);
    expect([post(20, "two", Outcome::Ok(5))], &["two"], &[P40]);
    expect([write(20, Action::Delete(1), Outcome::Ok(1))], &[], &[P40]);
    expect([post(20, "five", Outcome::Ok(5))], &[""], &[P40]);
}

#[test]
fn the_retry_of_a_stored_post_is_not_refused_for_size() {
    for text in ["one", "two", "three"] {
        expect([post(20, text, Full)], &[], &[P41]);
        expect([post(20, text, TooFast)], &[], &[]);
    }
    // Nothing shows that the first attempt had committed by then.
    expect([post(4, "three", Full)], &[], &[]);
}

#[test]
fn usage_converges_to_the_content() {
    let changes: [fn(&mut Option<Usage>); 4] = [
        |it| it.as_mut().unwrap().stored_bytes += 1,
        |it| it.as_mut().unwrap().messages += 1,
        |it| it.as_mut().unwrap().channels += 1,
        |it| *it = None,
    ];
    for change in changes {
        let mut history = correct();
        change(&mut measurement(&mut history).usage[1].1);
        assert_eq!(broken(&history), [P42]);
    }
}

#[test]
fn a_healed_server_follows_its_quota() {
    expect([probe(Limit::Above, Full)], &[], &[P42]);
    expect([probe(Limit::Reached, Outcome::Ok(5))], &[], &[P42]);
    expect([probe(Limit::Lifted, Full)], &[], &[P42]);
    expect([probe(Limit::Lifted, TooFast)], &[], &[P42]);
}

/// Adds entries and final messages to the correct history, and compares the broken properties.
#[track_caller]
fn expect<const N: usize>(entries: [Entry; N], texts: &[&str], expected: &[Property]) {
    let mut history = correct();
    let found = measurement(&mut history);
    found.channels = [(CHANNEL.to_owned(), messages(&[&TEXTS, texts].concat()))].into();
    found.usage = vec![(1, Some(found.content()))];
    let end = history.quota.len() - 1;
    history.quota.splice(end..end, entries.clone());
    assert_eq!(broken(&history), expected, "{entries:?}");
}

fn broken(history: &History) -> Vec<Property> {
    check(history).counts.into_keys().collect()
}

fn unchecked(history: &History) -> Vec<Property> {
    let all = check(history).unchecked.into_iter().map(|it| it.0);
    all.filter(|it| *it >= P40).collect()
}

fn correct() -> History {
    let usage = Some(Usage {
        stored_bytes: 12 + 3 * (3 + 32),
        channels: 1,
        messages: 3,
    });
    let quota = vec![
        post(1, "one", Outcome::Ok(1)),
        post(2, "two", Outcome::Ok(2)),
        post(3, "three", Info),
        post(5, "four", Outcome::Ok(4)),
        post(6, "refused", Full),
        post(7, "one", Outcome::Ok(1)),
        write(8, Action::Delete(2), Outcome::Ok(2)),
        probe(Limit::Above, Outcome::Ok(1)),
        probe(Limit::Reached, Full),
        probe(Limit::Lifted, Outcome::Ok(4)),
        Entry::Measurement(Measurement {
            channels: [(CHANNEL.to_owned(), messages(&TEXTS))].into(),
            usage: vec![(1, usage), (2, usage)],
        }),
    ];
    History {
        quota,
        ..History::default()
    }
}

fn measurement(history: &mut History) -> &mut Measurement {
    match history.quota.last_mut() {
        Some(Entry::Measurement(found)) => found,
        other => panic!("the history ends with {other:?}"),
    }
}

fn messages(texts: &[&str]) -> Vec<Message> {
    let message = |(seq, text): (u64, &&str)| Message {
        seq,
        username: "ann".to_owned(),
        message: (*text).to_owned(),
        deleted: text.is_empty(),
    };
    (1..).zip(texts).map(message).collect()
}

fn post(at: u64, text: &str, outcome: Outcome) -> Entry {
    write(at, Action::Post(text.to_owned()), outcome)
}

fn write(at: u64, action: Action, outcome: Outcome) -> Entry {
    Entry::Write(Write {
        node: 1,
        invoked: 10 * at,
        returned: 10 * at + 1,
        channel: CHANNEL.to_owned(),
        action,
        outcome,
    })
}

fn probe(limit: Limit, outcome: Outcome) -> Entry {
    Entry::Probe(Probe {
        node: 1,
        limit,
        outcome,
    })
}
