//! P32 to P39: correct histories of the state workloads, and one change to them for each anomaly.

use accord_jepsen::checker::Property::{self, P25, P32, P33, P34, P35, P36, P37, P38, P39};
use accord_jepsen::checker::check;
use accord_jepsen::history::backups::{self, Backups, ChannelContents, Contents, Restore, Source};
use accord_jepsen::history::changes::{Message, Pos, Transport};
use accord_jepsen::history::state::Kind::{self, Bank, Counter, Register, Tally};
use accord_jepsen::history::state::{
    Attempt, Connection, Content, Entry, Event, Frame, Outcome, Read, Start, State, Transaction,
};
use accord_jepsen::history::{History, Reply, Seen, jsonl};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

/// The state after [`base`], and after a second write to `a`.
const FIRST: &str = "a=1@0.1 b=1@0.1";
const SECOND: &str = "a=2@0.2 b=1@0.1";

#[test]
fn a_correct_history_passes_and_can_be_saved() {
    let history = second()
        .repeat(1, ack("0.2"))
        .send(
            json!({"if": {"a": "0.1"}, "set": {"a": 3}}),
            mismatch(json!({"a": "0.2"})),
        )
        .send(json!({"if": {"a": "0.2", "c": null}}), ack("0.2"))
        .send(
            json!({"set": {"c": null}, "delete": ["b", "absent"]}),
            ack("0.3"),
        )
        .read("0.3", "a=2@0.2 c=null@0.3")
        .listen(Start::Snapshot, [snapshot("0.2", "0.2", SECOND)])
        .listen(Start::Resume, [change("0.3", json!({"c": null}), &["b"])])
        .end("0.3", "a=2@0.2 c=null@0.3", &[]);
    let report = check(&history);
    assert_eq!(report.anomalies, []);
    assert!(report.unchecked.iter().all(|(it, _)| *it < P32));
    assert_eq!(report.figures.operations["state_register"].ok, 4);
    let mut bytes = Vec::new();
    jsonl::write(&history, &mut bytes).unwrap();
    assert_eq!(jsonl::read(&bytes[..]).unwrap(), history);
}

#[test]
fn a_history_with_unknown_positions_is_unchecked() {
    let open = second().send(json!({"set": {"a": 3}}), Outcome::Info);
    for history in [open.end("0.2", SECOND, &[]), second().history()] {
        let report = check(&history);
        assert!(report.is_clean() && report.unchecked.iter().any(|(it, _)| *it == P32));
    }
}

#[test]
fn a_lost_update_is_found() {
    for condition in [json!("0.1"), Value::Null] {
        let sketch = second().send(json!({"if": {"a": condition}, "set": {"a": 3}}), ack("0.3"));
        expect(&sketch.end("0.3", "a=3@0.3 b=1@0.1", &[]), &[P32]);
    }
    let only_condition = second().send(json!({"if": {"a": "0.1"}}), ack("0.2"));
    expect(&only_condition.end("0.2", SECOND, &[]), &[P32]);
}

#[test]
fn a_transaction_applies_once() {
    let add = || json!({"add": {"a": 1}});
    let counted = |pos, sum| committed(json!({"pos": pos, "sums": {"a": sum}}));
    let once = || base(Counter).send(add(), counted("0.2", 2));
    // A trim can take position 0.3.
    let trimmed = once().send(add(), counted("0.4", 3));
    expect(&trimmed.end("0.4", "a=3@0.4 b=1@0.1", &[]), &[]);
    let twice = once().send(add(), counted("0.4", 4));
    expect(&twice.end("0.4", "a=4@0.4 b=1@0.1", &[]), &[P33, P35]);
    let gap = second().send(json!({"set": {"a": 3}}), ack("0.4"));
    expect(&gap.end("0.4", "a=3@0.4 b=1@0.1", &[]), &[P33]);
    let same_position = second().send(json!({"set": {"a": 3}}), ack("0.2"));
    expect(&same_position.end("0.2", SECOND, &[]), &[P33]);
}

#[test]
fn a_repeat_has_the_same_result() {
    for other in [ack("0.3"), mismatch(json!({"a": "0.2"}))] {
        expect(&second().repeat(1, other).end("0.2", SECOND, &[]), &[P33]);
    }
    let rejected =
        || base(Register).send(json!({"if": {"a": null}}), mismatch(json!({"a": "0.1"})));
    let repeated = |outcome| rejected().repeat(1, outcome).end("0.1", FIRST, &[]);
    expect(&repeated(mismatch(json!({"a": "0.1"}))), &[]);
    expect(&repeated(Outcome::Fail), &[]);
    expect(&repeated(mismatch(json!({"a": "0.2"}))), &[P33]);
}

#[test]
fn a_receipt_places_a_transaction_without_a_response() {
    let body = |version| json!({"if": {"a": version}, "set": {"a": 2, "receipt/w/0": 1}});
    let sent = |version, outcome| base(Register).send_once(body(version), outcome);
    let applied = "a=2@0.2 b=1@0.1 receipt/w/0=1@0.2";
    expect(&sent("0.1", Outcome::Info).end("0.1", FIRST, &[]), &[]);
    let late = sent("0.1", Outcome::Info).read("0.1", FIRST);
    expect(&late.end("0.2", applied, &[]), &[]);
    expect(&sent("0.9", Outcome::Info).end("0.2", applied, &[]), &[P32]);
    expect(&sent("0.1", Outcome::Fail).end("0.2", applied, &[]), &[P33]);
}

#[test]
fn positions_follow_real_time() {
    expect(&second().read("0.1", FIRST).end("0.2", SECOND, &[]), &[P34]);
    let concurrent = second().overlap().read("0.1", FIRST);
    expect(&concurrent.end("0.2", SECOND, &[]), &[]);
    let stale_check = second().send(json!({"if": {"a": "0.1"}}), ack("0.1"));
    expect(&stale_check.end("0.2", SECOND, &[]), &[P34]);
    let early = base(Register).read("0.2", SECOND);
    let early = early.send(json!({"set": {"a": 2}}), ack("0.2"));
    expect(&early.end("0.2", SECOND, &[]), &[P34]);
}

#[test]
fn a_rejection_orders_later_reads() {
    let pending =
        || base(Register).send_once(json!({"set": {"a": 2, "receipt/w/0": 1}}), Outcome::Info);
    let rejected = pending().send(json!({"if": {"a": "0.1"}}), mismatch(json!({"a": "0.2"})));
    let applied = "a=2@0.2 b=1@0.1 receipt/w/0=1@0.2";
    expect(
        &rejected.read("0.1", FIRST).end("0.2", applied, &[]),
        &[P34],
    );
}

#[test]
fn a_read_is_atomic_and_complete() {
    for values in [
        FIRST,
        "a=2@0.1 b=1@0.1",
        "a=2@0.2",
        "a=2@0.2 b=1@0.1 c=1@0.2",
    ] {
        expect(
            &second().read("0.2", values).end("0.2", SECOND, &[]),
            &[P35],
        );
    }
    // The acknowledged write is lost.
    expect(&second().end("0.1", FIRST, &[]), &[P34]);
    expect(&second().end("0.3", SECOND, &[]), &[P35]);
    let hash = Event::Hash {
        node: 2,
        index: 9,
        hash: "other".to_owned(),
    };
    expect(&second().record(hash).end("0.2", SECOND, &[]), &[P35]);
}

#[test]
fn the_bank_keeps_its_total() {
    let opening = json!({"set": {"account/0": 5, "account/1": 5}});
    let after = |balance: u64| {
        let transfer = json!({"set": {"account/0": 4, "account/1": balance}});
        let sketch = Sketch::new(Bank).send(opening.clone(), ack("0.1"));
        let values = format!("account/0=4@0.2 account/1={balance}@0.2");
        sketch.send(transfer, ack("0.2")).end("0.2", &values, &[])
    };
    expect(&after(6), &[]);
    expect(&after(7), &[P35]);
}

#[test]
fn a_rejection_needs_a_state_that_explains_it() {
    let reject = |sketch: Sketch, conditions: Value, versions: Value| {
        sketch.send(json!({"if": conditions}), mismatch(versions))
    };
    for (conditions, versions) in [
        // The conditions hold.
        (json!({"a": "0.2"}), json!({"a": "0.2"})),
        // The version was replaced before the request.
        (json!({"a": "0.2"}), json!({"a": "0.1"})),
        (json!({"a": "0.2"}), json!({"a": null})),
        (json!({"a": "0.1"}), json!({"a": "0.7"})),
        (json!({"a": "0.1", "b": "0.1"}), json!({"a": "0.2"})),
    ] {
        expect(
            &reject(second(), conditions, versions).end("0.2", SECOND, &[]),
            &[P36],
        );
    }
    let delete = || json!({"delete": ["a"]});
    let absent = || reject(base(Register), json!({"a": "0.1"}), json!({"a": null}));
    let concurrent = absent().overlap().send(delete(), ack("0.2"));
    expect(&concurrent.end("0.2", "b=1@0.1", &[]), &[]);
    expect(
        &absent()
            .send(delete(), ack("0.2"))
            .end("0.2", "b=1@0.1", &[]),
        &[P36],
    );
    // Each version existed during the request, but never both at once.
    let both = base(Register).send(json!({"set": {"a": 2, "b": 2}}), ack("0.2"));
    let torn = reject(
        both.overlap(),
        json!({"a": null, "b": null}),
        json!({"a": "0.1", "b": "0.2"}),
    );
    expect(&torn.end("0.2", "a=2@0.2 b=2@0.2", &[]), &[P36]);
}

#[test]
fn only_an_addition_to_text_is_rejected() {
    let labelled = || Sketch::new(Counter).send(json!({"set": {"l": "x"}}), ack("0.1"));
    let add = |key: &str, outcome| labelled().send(json!({"add": {key: 1}}), outcome);
    let unchanged = r#"l="x"@0.1"#;
    expect(
        &add("l", Outcome::NotAnInteger).end("0.1", unchanged, &[]),
        &[],
    );
    expect(
        &add("a", Outcome::NotAnInteger).end("0.1", unchanged, &[]),
        &[P36],
    );
    expect(&add("l", ack("0.2")).end("0.2", unchanged, &[]), &[P33]);
}

#[test]
fn a_message_commits_with_its_state() {
    let values = "a=2@1.1 b=1@0.1";
    expect(&posted().end("1.1", values, &[seen(1, "m")]), &[]);
    expect(&posted().end("1.1", values, &[]), &[P37]);
    expect(&posted().end("1.1", values, &[seen(1, "other")]), &[P37]);
    let between = posted().overlap().read("1", FIRST);
    expect(&between.end("1.1", values, &[seen(1, "m")]), &[P37]);
    let body = json!({"set": {"receipt/w/0": 1}, "message": {"message": "m"}});
    let only_message = base(Counter).send_once(body, Outcome::Info);
    expect(&only_message.end("1", FIRST, &[seen(1, "m")]), &[P37]);
}

#[test]
fn a_listener_may_miss_only_replaced_writes() {
    let replay = |first: Value| {
        [
            change("0.1", first, &[]),
            change("0.2", json!({"a": 2}), &[]),
        ]
    };
    let ended = |sketch: Sketch| sketch.end("0.2", SECOND, &[]);
    expect(
        &ended(second().listen(Start::Empty, replay(json!({"b": 1})))),
        &[],
    );
    for wrong in [json!({"a": 1}), json!({"a": 7, "b": 1})] {
        expect(&ended(second().listen(Start::Empty, replay(wrong))), &[P38]);
    }
    // The write that replaces `a` was requested only later.
    let [first, rest] = replay(json!({"b": 1}));
    let early = base(Register).listen(Start::Empty, [first]);
    let early = early.send(json!({"set": {"a": 2}}), ack("0.2"));
    expect(&ended(early.listen(Start::Resume, [rest])), &[P38]);
    let behind = second().listen(Start::Snapshot, [snapshot("0.1", "0.1", FIRST)]);
    expect(&ended(behind), &[P38]);
    let whole = replay(json!({"a": 1, "b": 1}));
    expect(
        &ended(second().listen(Start::Snapshot, whole.clone())),
        &[P38],
    );
    let repeated = second().listen(Start::Empty, whole.clone());
    expect(&ended(repeated.listen(Start::Resume, whole)), &[P38]);
}

#[test]
fn a_forgotten_deletion_needs_a_replacing_snapshot() {
    let last = "a=3@0.3";
    let resumed = |frames: &[Frame]| {
        base(Register)
            .listen(Start::Snapshot, [snapshot("0.1", "0.1", FIRST)])
            .send(json!({"delete": ["b"]}), ack("0.2"))
            .send(json!({"set": {"a": 3}}), ack("0.3"))
            .listen(Start::Resume, frames.to_vec())
            .end("0.3", last, &[])
    };
    let newest = || change("0.3", json!({"a": 3}), &[]);
    let replaced = resumed(&[snapshot("0.1", "0.3", last), newest()]);
    expect(&replaced, &[]);
    assert_eq!(
        check(&replaced).figures.operations["state_replacing_snapshot"].ok,
        1
    );
    expect(&resumed(&[newest()]), &[P38]);
    expect(
        &resumed(&[snapshot("0.1", "0.3", "a=3@0.3 b=1@0.1"), newest()]),
        &[P38],
    );
    expect(&resumed(&[snapshot("0.1", "0.2", last), newest()]), &[P38]);
}

#[test]
fn a_snapshot_replaces_no_message() {
    let values = "a=2@1.1 b=1@0.1";
    let heard = |message: Option<&str>| {
        let message = message.map(|text| frame("1", Content::Message(text.to_owned())));
        let frames = [snapshot("0.1", "1.1", values)].into_iter().chain(message);
        let frames = frames.chain([change("1.1", json!({"a": 2}), &[])]);
        let sketch = posted().listen(Start::Snapshot, frames);
        sketch.end("1.1", values, &[seen(1, "m")])
    };
    expect(&heard(Some("m")), &[]);
    expect(&heard(Some("other")), &[P38]);
    expect(&heard(None), &[P38]);
}

#[test]
fn only_a_replay_from_position_0_skips_trimmed_messages() {
    let values = "a=2@1.1 b=1@0.1";
    let heard = |kind, from| {
        let body = json!({"set": {"a": 2}, "message": {"message": "m"}});
        let sketch = base(kind).send(body, ack_with_message(1, "m"));
        let frames = [
            snapshot(from, "1.1", values),
            change("1.1", json!({"a": 2}), &[]),
        ];
        sketch
            .listen(Start::Empty, frames)
            .end("1.1", values, &[seen(1, "m")])
    };
    expect(&heard(Counter, "0"), &[]);
    expect(&heard(Counter, "0.1"), &[P38]);
    expect(&heard(Register, "0"), &[P38]);
}

#[test]
fn a_serial_agent_counts_its_replies_in_order() {
    let answered = |replies: &[(u64, u64)], guard: Value| {
        let (mut sketch, mut log) = (Sketch::new(Tally), Vec::new());
        for seq in 1..=2 {
            let body = json!({"set": {"guard": seq}, "message": {"message": "/tally"}});
            sketch = sketch.send(body, ack_with_message(seq, "/tally"));
            log.push(seen(seq, "/tally"));
        }
        let (mut pos, mut count) = (String::new(), 0);
        for (seq, reply) in (3..).zip(replies) {
            (pos, count) = (format!("{seq}.1"), reply.1);
            let body = json!({"if": {"guard": guard}, "set": {"_replies": count}});
            let reply = Some(Reply {
                agent: "tally".to_owned(),
                to: Some(reply.0.to_string()),
            });
            log.push(Seen {
                reply,
                ..seen(seq, &body.to_string())
            });
        }
        sketch.end(&pos, &format!("guard=2@2.1 _replies={count}@{pos}"), &log)
    };
    expect(&answered(&[(1, 1), (2, 2)], json!("2.1")), &[]);
    expect(&answered(&[(1, 1), (2, 2)], json!("1.1")), &[P32]);
    for wrong in [
        &[(1, 1), (2, 1)][..],
        &[(2, 1), (1, 2)],
        &[(1, 1)],
        &[(1, 1), (2, 2), (2, 3)],
    ] {
        expect(&answered(wrong, json!("2.1")), &[P39]);
    }
}

#[test]
fn a_restore_is_the_state_at_a_position_during_its_backup() {
    let values = "a=2@1.1 b=1@0.1";
    // The first transaction runs from 10 to 15, and the second from 20 to 25.
    let is_wrong = |(invoked, returned), pos: &str, restored: &str, texts: &[&str]| {
        let mut history = posted().end("1.1", values, &[seen(1, "m")]);
        let message = |text: &&str| Message {
            seq: 1,
            message: (*text).to_owned(),
            ..Message::default()
        };
        let channel = ChannelContents {
            state: Some(state(pos, restored)),
            messages: texts.iter().map(message).collect(),
            ..ChannelContents::default()
        };
        let attempt = backups::Attempt {
            invoked,
            returned,
            result: Ok(1),
        };
        history.backups = Some(Backups {
            attempts: vec![attempt],
            ..Backups::default()
        });
        history.restores.push(Restore {
            source: Source::Backup(1),
            gaps: backups::Gaps::default(),
            nodes: 1,
            result: Ok(Contents {
                channels: [("channel".to_owned(), channel)].into(),
                ..Contents::default()
            }),
        });
        check(&history).counts.contains_key(&P25)
    };
    assert!(!is_wrong((21, 22), "0.1", FIRST, &[]));
    assert!(!is_wrong((21, 22), "1.1", values, &["m"]));
    assert!(is_wrong((26, 27), "0.1", FIRST, &[]));
    assert!(is_wrong((16, 17), "1.1", values, &["m"]));
    assert!(is_wrong((21, 22), "1.1", FIRST, &["m"]));
    assert!(is_wrong((21, 22), "1.1", values, &[]));
    assert!(is_wrong((21, 22), "1", FIRST, &["m"]));
}

#[track_caller]
fn expect(history: &History, expected: &[Property]) {
    let report = check(history);
    let found: Vec<Property> = report.counts.keys().copied().collect();
    assert_eq!(found, expected, "{:#?}", report.anomalies);
    let unchecked = report.unchecked.iter().find(|(it, _)| *it >= P32);
    assert_eq!(unchecked, None);
}

fn base(kind: Kind) -> Sketch {
    Sketch::new(kind).send(json!({"set": {"a": 1, "b": 1}}), ack("0.1"))
}

fn second() -> Sketch {
    base(Register).send(json!({"if": {"a": "0.1"}, "set": {"a": 2}}), ack("0.2"))
}

fn posted() -> Sketch {
    let body = json!({"set": {"a": 2}, "message": {"message": "m"}});
    base(Register).send(body, ack_with_message(1, "m"))
}

/// A history in which each step begins 10 ns after the previous one, and takes 5 ns.
struct Sketch {
    kind: Kind,
    events: Vec<Event>,
    now: u64,
    transactions: u64,
    listeners: u32,
}

impl Sketch {
    fn new(kind: Kind) -> Self {
        Self {
            kind,
            events: Vec::new(),
            now: 0,
            transactions: 0,
            listeners: 0,
        }
    }

    /// Makes the next step concurrent with the previous one.
    fn overlap(mut self) -> Self {
        self.now -= 10;
        self
    }

    fn send(self, body: Value, outcome: Outcome) -> Self {
        self.transact(body, true, outcome)
    }

    fn send_once(self, body: Value, outcome: Outcome) -> Self {
        self.transact(body, false, outcome)
    }

    fn transact(mut self, body: Value, has_key: bool, outcome: Outcome) -> Self {
        let transaction = Transaction {
            id: self.transactions,
            has_key,
            invoked: self.now + 10,
            body: parse(body),
        };
        self.transactions += 1;
        let id = transaction.id;
        self.record(Event::Transaction(transaction))
            .repeat(id, outcome)
    }

    fn repeat(mut self, id: u64, outcome: Outcome) -> Self {
        self.now += 10;
        let attempt = Attempt {
            id,
            node: 1,
            via: Transport::Rest,
            returned: self.now + 5,
            outcome,
        };
        self.record(Event::Attempt(attempt))
    }

    fn read(mut self, pos: &str, values: &str) -> Self {
        let read = self.next_read(pos, values);
        self.record(Event::Read(read))
    }

    fn listen(mut self, start: Start, frames: impl IntoIterator<Item = Frame>) -> Self {
        self.now += 10;
        self.listeners = 1;
        let at = self.now;
        self.record(Event::Connection(Connection {
            listener: 0,
            node: 1,
            via: Transport::RichSocket,
            start,
            frames: frames.into_iter().map(|it| Frame { at, ..it }).collect(),
        }))
    }

    fn end(mut self, pos: &str, values: &str, messages: &[Seen]) -> History {
        let (read, messages) = (self.next_read(pos, values), messages.to_vec());
        let hash = Event::Hash {
            node: 1,
            index: 9,
            hash: "hash".to_owned(),
        };
        self.events.extend([
            Event::End(read.state.pos),
            Event::Final { read, messages },
            hash,
        ]);
        self.history()
    }

    fn history(self) -> History {
        let (id, listeners, workload) = ("channel".to_owned(), self.listeners, self.kind);
        let events = [Event::Created { id, listeners }]
            .into_iter()
            .chain(self.events);
        History {
            state: events.map(|event| Entry { workload, event }).collect(),
            ..History::default()
        }
    }

    fn record(mut self, event: Event) -> Self {
        self.events.push(event);
        self
    }

    fn next_read(&mut self, pos: &str, values: &str) -> Read {
        self.now += 10;
        Read {
            node: 1,
            invoked: self.now,
            returned: self.now + 5,
            prefix: String::new(),
            state: state(pos, values),
        }
    }
}

/// Parses words of the form `KEY=JSON@VERSION`.
fn state(pos: &str, values: &str) -> State {
    let mut state = json!({"pos": pos, "values": {}});
    for word in values.split(' ') {
        let (key, rest) = word.split_once('=').expect("a word has a key");
        let (value, version) = rest.split_once('@').expect("a word has a version");
        let value: Value = value.parse().expect("a value is JSON");
        state["values"][key] = json!({"value": value, "version": version});
    }
    parse(state)
}

fn ack(pos: &str) -> Outcome {
    committed(json!({"pos": pos, "sums": {}}))
}

fn ack_with_message(seq: u64, text: &str) -> Outcome {
    let message = json!({"seq": seq, "id": seq.to_string(), "message": text});
    committed(json!({"pos": format!("{seq}.1"), "sums": {}, "message": message}))
}

fn committed(ack: Value) -> Outcome {
    Outcome::Committed(parse(ack))
}

fn mismatch(versions: Value) -> Outcome {
    Outcome::Mismatch(parse(versions))
}

fn snapshot(pos: &str, updated: &str, values: &str) -> Frame {
    frame(pos, Content::Snapshot(state(updated, values)))
}

fn change(pos: &str, set: Value, deleted: &[&str]) -> Frame {
    let (set, deleted) = (parse(set), parse(json!(deleted)));
    frame(pos, Content::Change { set, deleted })
}

fn frame(pos: &str, content: Content) -> Frame {
    let pos: Pos = pos.parse().expect("a position");
    Frame {
        at: 0,
        pos,
        content,
    }
}

fn seen(seq: u64, text: &str) -> Seen {
    Seen {
        seq,
        id: seq.to_string(),
        user: "ann".to_owned(),
        body: text.to_owned(),
        timestamp: 0,
        reply: None,
    }
}

fn parse<T: DeserializeOwned>(value: Value) -> T {
    serde_json::from_value(value).expect("the JSON has this type")
}
