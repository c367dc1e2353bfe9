//! P48 to P52: a correct history of the `subscriptions` workload, and one change to it for each anomaly.

use accord_jepsen::checker::Property::{P48, P49, P50, P51, P52};
use accord_jepsen::checker::{Mirror, Property, check};
use accord_jepsen::history::changes::Pos;
use accord_jepsen::history::subscriptions::{
    Batch, Delivery, Entry, Lag, Snapshot, Subscription, Write, WriteKind,
};
use accord_jepsen::history::{History, jsonl};
use serde_json::{Value, from_value, json};

/// One channel, in which two messages are posted, a key is set, and the first message is deleted at time 25.
struct Run {
    subscription: Subscription,
    writes: Vec<Write>,
    /// One is pulled every 10 time units, and applied.
    batches: Vec<Batch>,
    /// The indexes of the batches that are not acknowledged.
    unacknowledged: Vec<u64>,
    lag: Lag,
    fresh: Vec<Snapshot>,
}

/// A description, a change to the correct run, and the properties that it violates.
type Case = (&'static str, fn(&mut Run), &'static [Property]);

const CASES: &[Case] = &[
    ("nothing", |_| {}, &[]),
    (
        "a repeat without an acknowledgement",
        |run| {
            run.batches.insert(0, run.batches[0].clone());
            run.unacknowledged.push(0);
        },
        &[],
    ),
    (
        "a repeat after an acknowledgement",
        |run| run.batches.insert(0, run.batches[0].clone()),
        &[P49],
    ),
    (
        "a batch before the previous acknowledgement",
        |run| run.unacknowledged.push(0),
        &[P49],
    ),
    (
        "a missing message",
        |run| drop(run.batches[1].events.remove(0)),
        &[P48, P49],
    ),
    (
        "swapped events",
        |run| run.batches[1].events.swap(0, 1),
        &[P49],
    ),
    (
        "a missing state",
        |run| drop(run.batches[1].events.pop()),
        &[P48],
    ),
    (
        "a missing last batch",
        |run| drop(run.batches.pop()),
        &[P48, P50],
    ),
    (
        "a missing creation",
        |run| drop(run.batches[0].events.remove(0)),
        &[P50],
    ),
    ("a late start from now", start_late, &[P50]),
    (
        "a late start from now, after the first writes",
        |run| {
            start_late(run);
            run.subscription.returned = 3;
        },
        &[],
    ),
    ("a deleted text", |run| run.writes[4].returned = 5, &[P51]),
    ("a lag", |run| run.lag.channels_behind = 1, &[P52]),
    ("an incomplete lag", |run| run.lag.complete = false, &[P52]),
    (
        "a missing deletion of the channel",
        delete_channel,
        &[P48, P50],
    ),
    (
        "a deletion of the channel",
        |run| {
            delete_channel(run);
            run.batches.push(batch(
                "0",
                "0",
                json!([{"type": "channel_deleted", "timestamp": 1}]),
            ));
        },
        &[],
    ),
    (
        "a gap",
        |run| {
            let events =
                json!([{"type": "gap", "reason": "trimmed", "oldest": 4}, message(4, "d")]);
            run.batches.push(batch("2.2", "4", events));
            run.fresh[0].messages = vec![from_value(message(4, "d")).expect("the sample is valid")];
        },
        &[],
    ),
];

#[test]
fn each_anomaly_violates_its_properties() {
    for (what, change, expected) in CASES {
        let mut run = Run::correct();
        change(&mut run);
        let report = check(&run.history());
        let found: Vec<Property> = report.counts.keys().copied().collect();
        assert_eq!(found, *expected, "{what}: {:?}", report.anomalies);
    }
}

#[test]
fn a_history_without_the_final_read_is_not_checked() {
    let mut history = Run::correct().history();
    let is_unchecked = |history: &History| check(history).unchecked.iter().any(|it| it.0 == P48);
    assert!(!is_unchecked(&history));
    history.subscriptions.pop();
    assert!(is_unchecked(&history));
}

#[test]
fn a_saved_history_is_read_back() {
    let (history, mut saved) = (Run::correct().history(), Vec::new());
    jsonl::write(&history, &mut saved).expect("the sample is valid");
    assert_eq!(
        jsonl::read(&saved[..]).expect("the sample is valid"),
        history
    );
}

#[test]
fn a_new_era_empties_the_mirror() {
    let run = Run::correct();
    let restored = Snapshot {
        messages: vec![from_value(message(1, "a")).expect("the sample is valid")],
        state: [].into(),
        ..run.fresh[0].clone()
    };
    for (era, cluster_era) in [("1-0", "0-0"), ("0-0", "1-0")] {
        let mut mirror = Mirror::default();
        run.batches.iter().for_each(|batch| mirror.apply(batch));
        mirror.apply(&Batch {
            era: era.to_owned(),
            cluster_era: cluster_era.to_owned(),
            ..run.batches[0].clone()
        });
        let differences = mirror.differences(&run.subscription, std::slice::from_ref(&restored));
        assert!(differences.is_empty(), "{differences:?}");
    }
}

fn start_late(run: &mut Run) {
    run.subscription.is_from_start = false;
    run.batches.remove(0);
}

fn delete_channel(run: &mut Run) {
    run.writes.push(write(WriteKind::DeleteChannel, 35));
    run.fresh.clear();
}

fn pos(text: &str) -> Pos {
    text.parse().expect("the sample is valid")
}

fn message(seq: u64, text: &str) -> Value {
    let pos = seq.to_string();
    json!({"type": "message", "id": pos, "timestamp": 1, "username": "ann", "message": text, "seq": seq, "pos": pos})
}

fn batch(after: &str, through: &str, events: Value) -> Batch {
    Batch {
        channel: "channel".to_owned(),
        era: "0-0".to_owned(),
        cluster_era: "0-0".to_owned(),
        after: pos(after),
        pos: pos(through),
        events: from_value(events).expect("the sample is valid"),
        ..Batch::default()
    }
}

fn write(kind: WriteKind, at: u64) -> Write {
    Write {
        channel: "channel".to_owned(),
        kind,
        invoked: at,
        returned: at,
    }
}

impl Run {
    fn correct() -> Self {
        let created =
            json!({"type": "channel_created", "name": "general", "private": false, "timestamp": 1});
        let state = json!({"type": "state", "pos": "2.1", "set": {"turn": "x"}, "deleted": []});
        let mut deleted = message(1, "");
        (deleted["deleted"], deleted["updated"]) = (json!(true), json!("2.2"));
        Self {
            subscription: Subscription {
                name: "mirror".to_owned(),
                server: None,
                is_from_start: true,
                returned: 0,
            },
            writes: vec![
                write(WriteKind::CreateChannel, 1),
                write(WriteKind::At(pos("1")), 2),
                write(WriteKind::At(pos("2")), 15),
                write(WriteKind::At(pos("2.1")), 16),
                write(
                    WriteKind::Delete {
                        seq: 1,
                        pos: pos("2.2"),
                    },
                    25,
                ),
            ],
            batches: vec![
                batch("0", "1", json!([created, message(1, "a")])),
                batch("1", "2.1", json!([message(2, "b"), state])),
                batch(
                    "2.1",
                    "2.2",
                    json!([{"type": "deleted", "pos": "2.2", "seq": 1}]),
                ),
            ],
            unacknowledged: Vec::new(),
            lag: Lag::NONE,
            fresh: vec![Snapshot {
                channel: "channel".to_owned(),
                messages: from_value(json!([deleted, message(2, "b")]))
                    .expect("the sample is valid"),
                state: from_value(json!({"turn": {"value": "x", "version": "2.1"}}))
                    .expect("the sample is valid"),
                ..Snapshot::default()
            }],
        }
    }

    fn history(self) -> History {
        let name = self.subscription.name.clone();
        let mut entries = vec![Entry::Subscribed(self.subscription)];
        entries.extend(self.writes.into_iter().map(Entry::Write));
        for (number, batch) in (0..).zip(self.batches) {
            let at = 10 * (number + 1);
            entries.push(Entry::Delivery(Delivery {
                number,
                subscription: name.clone(),
                invoked: at,
                returned: at,
                batch,
            }));
            entries.push(Entry::Applied(number));
            if !self.unacknowledged.contains(&number) {
                let deliveries = vec![number];
                entries.push(Entry::Acknowledging(deliveries.clone()));
                entries.push(Entry::Acknowledged { deliveries, at });
            }
        }
        entries.push(Entry::Drained {
            subscription: name,
            lag: Some(self.lag),
        });
        entries.push(Entry::Final(self.fresh));
        History {
            subscriptions: entries,
            ..History::default()
        }
    }
}
