//! P18 to P24: one correct history with every kind of change, and many ways to break it.

// Tests may unwrap: a panic is how they fail.
#![allow(clippy::unwrap_used)]

use accord_jepsen::checker::{Property, Property::*, check};
use accord_jepsen::history::changes::{
    Ack, Change, Connection, Entry, Event, Frame, Message, NameRead, Op, Outcome, Pos, Query, Read,
    Rename, Transport, Write,
};
use accord_jepsen::history::{History, Nanos, jsonl};
use serde_json::{Value, json};

use crate::sketch::{NODES, fault, holding};

const PERMANENT: u32 = 0;
const TRIMMED: u32 = 1;
const DELETED: u32 = 2;
const EXPIRING: u32 = 3;
const STREAMING: u32 = 4;
const HOUR_MS: i64 = 3_600_000;
const SECOND: Nanos = 1_000_000_000;
/// Writes begin at multiples of 10 and take 5. Everything that is read begins after them, at this time.
const LATER: Nanos = 500;

type Case = (&'static str, fn(&mut History), &'static [Property]);

const CASES: &[Case] = &[
    (
        "a resumed follower misses an edit",
        |it| drop_frame(it, "1.1"),
        &[P18],
    ),
    (
        "a resumed follower misses a reaction",
        |it| drop_frame(it, "2.1"),
        &[P18],
    ),
    (
        "a follower misses a message",
        |it| drop_frame(it, "2"),
        &[P18],
    ),
    ("a follower stops early", |it| drop_frame(it, "4"), &[P18]),
    (
        "a follower misses a trim",
        |it| {
            connection(it, TRIMMED)
                .frames
                .retain(|frame| frame.pos.change == 0)
        },
        &[P18],
    ),
    (
        "a follower misses an edit, and then reloads",
        |it| {
            drop_frame(it, "1.1");
            let page = Some(latest("4", permanent_messages(), false));
            add(
                it,
                PERMANENT,
                Event::Reload {
                    user: "ann".into(),
                    page,
                },
            );
        },
        &[P18],
    ),
    (
        "a frame is sent twice",
        |it| {
            let frames = &mut connection(it, PERMANENT).frames;
            frames.insert(1, frames[0].clone());
        },
        &[P19],
    ),
    (
        "two writes get one position",
        |it| ack(it, "3.3").pos = pos("3.2"),
        &[P19],
    ),
    (
        "a position is another change for a follower",
        |it| {
            let stray = frame("1.1", json!({"type": "deleted", "seq": 9}));
            let stray = Connection {
                user: "bea".into(),
                ..connected("4", vec![stray])
            };
            add(it, PERMANENT, Event::Connection(stray));
        },
        &[P19],
    ),
    (
        "the era changes",
        |it| connection(it, PERMANENT).era = "1-0".into(),
        &[P19],
    ),
    (
        "an edit is undone",
        |it| read_changed(it, |all| all[0].message = "first".into()),
        &[P20],
    ),
    (
        "an edit loses the data",
        |it| read_changed(it, |all| all[0].data = None),
        &[P20],
    ),
    (
        "a reaction is lost",
        |it| read_changed(it, |all| all[0].reactions.clear()),
        &[P20],
    ),
    (
        "a reaction counts twice",
        |it| read_changed(it, |all| all[0].reactions[0].count = 2),
        &[P20],
    ),
    (
        "a reaction is another user's",
        |it| read_changed(it, |all| all[0].reactions[0].me = false),
        &[P20],
    ),
    (
        "a reply is not counted",
        |it| read_changed(it, |all| all[0].replies.count = 0),
        &[P20],
    ),
    (
        "a page has a gap",
        |it| read_changed(it, |all| drop(all.remove(1))),
        &[P20],
    ),
    (
        "a linearizable read is behind",
        |it| {
            add(
                it,
                PERMANENT,
                Event::Read(latest("1", vec![original()], false)),
            );
        },
        &[P20],
    ),
    (
        "a rejected edit takes effect",
        |it| write(it, "1.1").outcome = Outcome::Fail,
        &[P18, P20],
    ),
    (
        "a node gives no final read",
        |it| {
            it.changes
                .retain(|entry| !matches!(&entry.event, Event::Read(read) if read.node == 2));
        },
        &[P20],
    ),
    (
        "replicas differ",
        |it| {
            for (node, hash) in [(1, "a"), (2, "b")] {
                add(
                    it,
                    PERMANENT,
                    Event::Hash {
                        node,
                        index: 9,
                        hash: hash.into(),
                    },
                );
            }
        },
        &[P20],
    ),
    (
        "a deleted message is revived",
        |it| read_changed(it, |all| all[1] = secret()),
        &[P21],
    ),
    (
        "a deleted message keeps its text",
        |it| read_changed(it, |all| all[1].message = "secret".into()),
        &[P21],
    ),
    (
        "deleted text is replayed",
        |it| replay_secret(it, "4"),
        &[P21],
    ),
    (
        "a search finds deleted text",
        |it| {
            let query = Query::Search {
                word: "secret".into(),
            };
            let found = vec![permanent_messages().remove(1)];
            add(
                it,
                PERMANENT,
                Event::Read(Read {
                    query,
                    ..latest("4", found, false)
                }),
            );
        },
        &[P21],
    ),
    (
        "an append is doubled",
        |it| read_changed(it, |all| all[2].message = "aab".into()),
        &[P22],
    ),
    (
        "appends are reordered",
        |it| read_changed(it, |all| all[2].message = "ba".into()),
        &[P22],
    ),
    (
        "an append has two positions",
        |it| {
            let again = frame(
                "3.4",
                json!({"type": "appended", "seq": 3, "index": 1, "text": "b"}),
            );
            let again = Connection {
                user: "bea".into(),
                ..connected("4", vec![again])
            };
            add(it, PERMANENT, Event::Connection(again));
        },
        &[P22],
    ),
    (
        "messages vanish without retention",
        |it| read_changed(it, |all| drop(all.remove(0))),
        &[P23],
    ),
    (
        "retention removes too much",
        |it| set_max_messages(it, 3),
        &[P23],
    ),
    (
        "retention removes too little",
        |it| set_max_messages(it, 1),
        &[P23],
    ),
    (
        "a trimmed message returns",
        |it| {
            add(
                it,
                TRIMMED,
                Event::Read(latest("4", (1..=4).map(plain).collect(), true)),
            );
        },
        &[P23],
    ),
    (
        "a young message expires",
        |it| read_expired(it, 2 * SECOND),
        &[P23],
    ),
    (
        "a follower is told that a young message has expired",
        |it| {
            let trim = frame("3.1", json!({"type": "trimmed", "oldest": 3}));
            add(it, EXPIRING, Event::Connection(connected("0", vec![trim])));
        },
        &[P23],
    ),
    (
        "a message expires earlier than a skewed clock explains",
        |it| {
            it.faults.push(fault("clock_skew", 0, 2 * SECOND));
            read_expired(it, 2 * SECOND);
        },
        &[P23],
    ),
    (
        "a stream is interrupted without a fault",
        |it| interrupt_stream(it, 20, &[]),
        &[P20, P22],
    ),
    (
        "a stream is interrupted just before its idle limit",
        |it| interrupt_stream_after(it, 299 * SECOND),
        &[P20, P22],
    ),
    (
        "an idle timeout undoes the edit that raced with it",
        |it| {
            interrupt_stream_after(it, 300 * SECOND);
            let edit = Op::Edit {
                seq: 1,
                text: Some("b".into()),
                data: None,
                keeps_data: true,
            };
            add(
                it,
                STREAMING,
                acknowledged(300 * SECOND + 8, edit, pos("1.1")),
            );
        },
        &[P20],
    ),
    (
        "one wrong clock interrupts a stream",
        |it| interrupt_stream(it, 20, &[HOUR_MS]),
        &[P20, P22],
    ),
    (
        "a jump of one minute interrupts a stream",
        |it| interrupt_stream(it, 20, &[60_000, 60_000]),
        &[P20, P22],
    ),
    (
        "a stream is interrupted before two clocks jump",
        |it| interrupt_stream(it, 58, &[HOUR_MS, HOUR_MS]),
        &[P20, P22],
    ),
    (
        "a young message expires before a clock jumps",
        |it| {
            it.faults.push(fault("clock_jump", 3 * SECOND, 4 * SECOND));
            read_expired(it, 2 * SECOND);
        },
        &[P23],
    ),
    (
        "an old message never expires",
        |it| add(it, EXPIRING, Event::Expiry { before_ms: 4 }),
        &[P23],
    ),
    (
        "an expired message returns",
        |it| {
            add(
                it,
                EXPIRING,
                Event::Read(latest("4", (1..=4).map(plain).collect(), true)),
            );
        },
        &[P23],
    ),
    (
        "a rename is lost",
        |it| read_name(it, 30, "original"),
        &[P24],
    ),
    (
        "an earlier rename returns",
        |it| read_name(it, LATER, "first"),
        &[P24],
    ),
    (
        "a name is read before its rename",
        |it| read_name(it, 30, "second"),
        &[P24],
    ),
    (
        "the old name returns the renamed object",
        |it| reuse_name(it, 30, "renamed"),
        &[P24],
    ),
    (
        "a deleted channel acknowledges a post",
        |it| add(it, DELETED, posted(200, 1)),
        &[P24],
    ),
    (
        "a deleted channel is read",
        |it| add(it, DELETED, Event::Read(latest("0", Vec::new(), false))),
        &[P24],
    ),
    (
        "a node keeps a deleted channel",
        |it| {
            it.changes
                .retain(|entry| entry.event != Event::Absent { node: 3 })
        },
        &[P24],
    ),
    (
        "a socket outlives its channel",
        |it| add(it, DELETED, Event::Connection(connected("0", Vec::new()))),
        &[P24],
    ),
    (
        "an id is used again",
        |it| it.changes[0].event = created(DELETED, None),
        &[P24],
    ),
];

/// What a correct cluster may also do.
const ALLOWED: &[Case] = &[
    ("nothing else", |_| {}, &[]),
    (
        "a stale read is behind",
        |it| {
            add(
                it,
                PERMANENT,
                Event::Read(latest("1", vec![original()], true)),
            )
        },
        &[],
    ),
    (
        "a node that has not learned of a deletion sends the text",
        |it| replay_secret(it, "2"),
        &[],
    ),
    (
        "an uncertain edit takes effect",
        |it| write(it, "1.1").outcome = Outcome::Info,
        &[],
    ),
    (
        "an uncertain post takes effect",
        |it| write(it, "4").outcome = Outcome::Info,
        &[],
    ),
    (
        "an uncertain delete has no effect",
        |it| {
            let write = Write {
                user: "ann".into(),
                op: Op::Delete { seq: 1 },
                invoked: 200,
                outcome: Outcome::Info,
            };
            add(it, PERMANENT, Event::Write(write));
        },
        &[],
    ),
    (
        "a retry is acknowledged with a later position",
        |it| {
            write(it, "3.3").invoked = 70;
            ack(it, "3.2").pos = pos("3.3");
        },
        &[],
    ),
    (
        "an old message expires",
        |it| read_expired(it, 3 * SECOND + 20),
        &[],
    ),
    (
        "a skewed clock expires a message a little early",
        |it| {
            it.faults.push(fault("clock_skew", 0, 2 * SECOND));
            read_expired(it, 27 * SECOND / 10);
        },
        &[],
    ),
    (
        "a clock jump expires a young message",
        |it| {
            it.faults.push(fault("clock_jump", SECOND, 2 * SECOND));
            read_expired(it, 2 * SECOND);
        },
        &[],
    ),
    (
        "two clocks that jump forward interrupt a stream, and its author then stops it",
        |it| {
            interrupt_stream(it, 20, &[HOUR_MS, HOUR_MS]);
            let stop = acknowledged(60, Op::Stop { seq: 1 }, pos("1.1"));
            add(it, STREAMING, stop);
        },
        &[],
    ),
    (
        "a stream is interrupted after five idle minutes",
        |it| interrupt_stream_after(it, 300 * SECOND),
        &[],
    ),
    (
        "two clocks that return from the past interrupt a stream",
        |it| interrupt_stream(it, 5, &[-HOUR_MS, -HOUR_MS]),
        &[],
    ),
    (
        "reads race with a rename",
        |it| {
            read_name(it, 101, "first");
            read_name(it, 101, "second");
        },
        &[],
    ),
    (
        "an uncertain rename may take effect",
        |it| {
            rename(it, 200, "third", None);
            read_name(it, LATER, "second");
            read_name(it, LATER + 10, "third");
        },
        &[],
    ),
    (
        "a post races with the channel's deletion",
        |it| add(it, DELETED, posted(98, 1)),
        &[],
    ),
];

#[test]
fn each_anomaly_breaks_its_property_and_no_other() {
    let mut wrong = Vec::new();
    for (name, change, expected) in CASES.iter().chain(ALLOWED) {
        let mut history = correct();
        change(&mut history);
        let report = check(&history);
        let found: Vec<Property> = report.counts.into_keys().collect();
        if found != *expected {
            wrong.push(format!(
                "{name}: expected {expected:?}, found {:?}",
                report.anomalies
            ));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    for property in Property::ALL
        .into_iter()
        .filter(|property| (P18..=P24).contains(property))
    {
        assert!(
            CASES.iter().any(|case| case.2.contains(&property)),
            "no case breaks {property}"
        );
    }
}

#[test]
fn a_workload_that_achieved_nothing_proves_nothing() {
    assert_eq!(check(&correct()).unchecked, []);
    let mut history = holding(&[]);
    add(&mut history, PERMANENT, created(PERMANENT, None));
    let mut unchecked: Vec<_> = check(&history)
        .unchecked
        .into_iter()
        .map(|(property, _)| property)
        .collect();
    unchecked.sort_unstable();
    unchecked.dedup();
    assert_eq!(unchecked, [P18, P20, P21, P22, P23, P24]);
}

#[test]
fn each_limit_of_retention_must_remove_a_message() {
    for channel in [TRIMMED, EXPIRING] {
        let mut history = correct();
        history.changes.retain(|entry| entry.channel != channel);
        assert!(matches!(check(&history).unchecked[..], [(P23, _)]));
    }
}

#[test]
fn a_saved_history_is_read_back_whole() {
    let history = correct();
    let mut file = Vec::new();
    jsonl::write(&history, &mut file).unwrap();
    assert_eq!(jsonl::read(&file[..]).unwrap(), history);
}

pub fn correct() -> History {
    let mut history = holding(&[]);
    add_permanent(&mut history);
    add_trimmed(&mut history);
    add_expiring(&mut history);
    rename(&mut history, 10, "first", Some(15));
    reuse_name(&mut history, 20, "successor");
    rename(&mut history, 100, "second", Some(105));
    read_name(&mut history, LATER, "second");
    add(&mut history, DELETED, created(DELETED, None));
    add(
        &mut history,
        DELETED,
        Event::Deletion {
            invoked: 95,
            acknowledged: Some(100),
        },
    );
    for node in NODES {
        add(&mut history, DELETED, Event::Absent { node });
    }
    history
}

/// Message 1 is edited and gets a reaction and a reply, 2 is deleted, and 3 is streamed.
fn add_permanent(history: &mut History) {
    add(history, PERMANENT, created(PERMANENT, None));
    let post = |text: &str, thread, streaming| Op::Post {
        text: text.into(),
        data: None,
        thread,
        streaming,
    };
    let append = |index, text: &str, end| Op::Append {
        seq: 3,
        index,
        text: text.into(),
        end,
    };
    let edit = Op::Edit {
        seq: 1,
        text: Some("second".into()),
        data: Some(json!({"n": 1})),
        keeps_data: false,
    };
    let writes = [
        ("1", post("first", None, false)),
        ("1.1", edit),
        ("2", post("secret", None, false)),
        (
            "2.1",
            Op::React {
                seq: 1,
                key: "yes".into(),
                on: true,
            },
        ),
        ("3", post("", None, true)),
        ("3.1", Op::Delete { seq: 2 }),
        ("3.2", append(0, "a", false)),
        ("3.3", append(1, "b", true)),
        ("4", post("reply", Some(1), false)),
    ];
    for (number, (at, op)) in (1..).zip(writes) {
        add(history, PERMANENT, acknowledged(number * 10, op, pos(at)));
    }
    let page = Some(latest("1", vec![original()], true));
    add(
        history,
        PERMANENT,
        Event::Reload {
            user: "ann".into(),
            page,
        },
    );
    // A replay: later messages come in their current form, without their changes.
    let all = permanent_messages();
    let frames = vec![
        frame(
            "1.1",
            json!({"type": "edited", "seq": 1, "message": "second", "data": {"n": 1}, "edited_at": 7}),
        ),
        message_frame(&all[1]),
        frame(
            "2.1",
            json!({"type": "reaction", "seq": 1, "key": "yes", "username": "ann", "on": true, "count": 1}),
        ),
        message_frame(&all[2]),
        // The message already includes this one.
        frame(
            "3.3",
            json!({"type": "appended", "seq": 3, "index": 1, "text": "b", "end": true}),
        ),
        message_frame(&all[3]),
    ];
    add(
        history,
        PERMANENT,
        Event::Connection(connected("4", frames)),
    );
    add_finals(history, PERMANENT, &all);
}

/// Of four messages, the first is trimmed under `max_messages = 2`.
fn add_trimmed(history: &mut History) {
    add(history, TRIMMED, created(TRIMMED, Some(2)));
    for seq in 1..=4 {
        add(history, TRIMMED, posted(seq * 10, seq));
    }
    add(
        history,
        TRIMMED,
        Event::Reload {
            user: "ann".into(),
            page: None,
        },
    );
    let mut frames: Vec<Frame> = (1..=4).map(|seq| message_frame(&plain(seq))).collect();
    frames.insert(3, frame("3.1", json!({"type": "trimmed", "oldest": 2})));
    add(history, TRIMMED, Event::Connection(connected("0", frames)));
    add_finals(history, TRIMMED, &[plain(2), plain(3), plain(4)]);
}

/// Of four messages, the first two have expired after 4 s under `max_age_ms = 3000`.
fn add_expiring(history: &mut History) {
    let created = Event::Created {
        id: "expiring".into(),
        max_messages: None,
        max_age_ms: Some(3_000),
    };
    add(history, EXPIRING, created);
    for seq in 1..=4 {
        add(history, EXPIRING, posted(seq * 10, seq));
    }
    add(history, EXPIRING, Event::Expiry { before_ms: 3 });
    for node in NODES {
        let read = Read {
            node,
            query: Query::Final,
            ..expired(4 * SECOND)
        };
        add(history, EXPIRING, Event::Read(read));
    }
}

/// A read of the expiring channel that lacks the first two messages.
fn expired(returned: Nanos) -> Read {
    Read {
        returned,
        ..latest("4", vec![plain(3), plain(4)], false)
    }
}

fn read_expired(history: &mut History, returned: Nanos) {
    add(history, EXPIRING, Event::Read(expired(returned)));
}

/// Adds a channel whose stream begins at time 10 and is interrupted by time 40. One clock jumps for each offset.
fn interrupt_stream(history: &mut History, jumped_at: Nanos, offsets_ms: &[i64]) {
    if !offsets_ms.is_empty() {
        let mut jump = fault("clock_jump", jumped_at, jumped_at + 10);
        jump.nodes = NODES[..offsets_ms.len()].to_vec();
        jump.clock_offsets_ms = offsets_ms.to_vec();
        history.faults.push(jump);
    }
    interrupt_stream_after(history, 0);
}

/// Like [`interrupt_stream`], but no clock jumps, and everything after the post happens `idle` later.
fn interrupt_stream_after(history: &mut History, idle: Nanos) {
    add(history, STREAMING, created(STREAMING, None));
    let post = Op::Post {
        text: "a".into(),
        data: None,
        thread: None,
        streaming: true,
    };
    add(history, STREAMING, acknowledged(10, post, pos("1")));
    let at = idle + 40;
    add(history, STREAMING, Event::AppendRejected { seq: 1, at });
    let first_read = history.changes.len();
    let fields = json!({"message": "a", "interrupted": true, "updated": "1.1"});
    let interrupted = [message(1, fields)];
    let mut read = latest("1.1", interrupted.to_vec(), false);
    (read.invoked, read.returned) = (50, 55);
    add(history, STREAMING, Event::Read(read));
    add_finals_at(history, STREAMING, "1.1", &interrupted);
    for entry in &mut history.changes[first_read..] {
        if let Event::Read(read) = &mut entry.event {
            read.invoked += idle;
            read.returned += idle;
        }
    }
}

fn rename(history: &mut History, invoked: Nanos, name: &str, acknowledged: Option<Nanos>) {
    let rename = Rename {
        id: "renamed".into(),
        name: name.into(),
        invoked,
        acknowledged,
    };
    add(history, PERMANENT, Event::Rename(rename));
}

fn read_name(history: &mut History, invoked: Nanos, name: &str) {
    let read = NameRead {
        node: 2,
        id: "renamed".into(),
        name: name.into(),
        invoked,
        returned: invoked + 5,
    };
    add(history, PERMANENT, Event::NameRead(read));
}

fn reuse_name(history: &mut History, invoked: Nanos, id: &str) {
    let id = id.into();
    add(history, PERMANENT, Event::NameReused { id, invoked });
}

fn add_finals(history: &mut History, channel: u32, messages: &[Message]) {
    add_finals_at(history, channel, "4", messages);
}

fn add_finals_at(history: &mut History, channel: u32, at: &str, messages: &[Message]) {
    for node in NODES {
        let read = Read {
            node,
            query: Query::Final,
            ..latest(at, messages.to_vec(), false)
        };
        add(history, channel, Event::Read(read));
    }
}

pub fn permanent_messages() -> Vec<Message> {
    let fields = [
        json!({"message": "second", "data": {"n": 1}, "edited_at": 7, "updated": "2.1",
               "reactions": [{"key": "yes", "count": 1, "me": true}], "replies": {"count": 1, "last_seq": 4}}),
        json!({"message": "", "deleted": true, "updated": "3.1"}),
        json!({"message": "ab", "updated": "3.3"}),
        json!({"message": "reply", "thread": 1}),
    ];
    (1..)
        .zip(fields)
        .map(|(seq, fields)| message(seq, fields))
        .collect()
}

pub fn original() -> Message {
    message(1, json!({"message": "first"}))
}

pub fn secret() -> Message {
    message(2, json!({"message": "secret"}))
}

pub fn plain(seq: u64) -> Message {
    message(seq, json!({"message": format!("m{seq}")}))
}

fn message(seq: u64, mut fields: Value) -> Message {
    fields["seq"] = json!(seq);
    fields["id"] = json!(format!("id {seq}"));
    fields["timestamp"] = json!(seq);
    fields["username"] = json!("ann");
    serde_json::from_value(fields).unwrap()
}

pub fn pos(text: &str) -> Pos {
    text.parse().unwrap()
}

pub fn add(history: &mut History, channel: u32, event: Event) {
    history.changes.push(Entry { channel, event });
}

fn created(channel: u32, max_messages: Option<u64>) -> Event {
    Event::Created {
        id: format!("channel {channel}"),
        max_messages,
        max_age_ms: None,
    }
}

fn posted(invoked: Nanos, seq: u64) -> Event {
    let op = Op::Post {
        text: plain(seq).message,
        data: None,
        thread: None,
        streaming: false,
    };
    acknowledged(invoked, op, Pos::of_message(seq))
}

fn acknowledged(invoked: Nanos, op: Op, pos: Pos) -> Event {
    let seq = op.target().unwrap_or(pos.seq);
    let ack = Ack {
        node: 1,
        via: Transport::Rest,
        sent: invoked,
        received: invoked + 5,
        seq,
        pos,
    };
    Event::Write(Write {
        user: "ann".into(),
        op,
        invoked,
        outcome: Outcome::Ok(ack),
    })
}

fn latest(at: &str, messages: Vec<Message>, is_stale: bool) -> Read {
    Read {
        node: 1,
        user: "ann".into(),
        invoked: LATER,
        returned: LATER + 5,
        query: Query::Latest {
            limit: 40,
            is_stale,
        },
        era: Some("0-0".into()),
        pos: Some(pos(at)),
        messages,
    }
}

fn connected(head: &str, frames: Vec<Frame>) -> Connection {
    Connection {
        user: "ann".into(),
        node: 2,
        via: Transport::RichSocket,
        era: "0-0".into(),
        head: pos(head),
        frames,
        ended: LATER + 20,
        stayed_open: true,
    }
}

fn frame(at: &str, change: Value) -> Frame {
    Frame {
        at: LATER + 10,
        pos: pos(at),
        change: serde_json::from_value(change).unwrap(),
    }
}

fn message_frame(message: &Message) -> Frame {
    Frame {
        at: LATER + 10,
        pos: Pos::of_message(message.seq),
        change: Change::Message(Box::new(message.clone())),
    }
}

fn connection(history: &mut History, channel: u32) -> &mut Connection {
    let found = history
        .changes
        .iter_mut()
        .find_map(|entry| match &mut entry.event {
            Event::Connection(connection) if entry.channel == channel => Some(connection),
            _ => None,
        });
    found.unwrap()
}

/// The write of the permanent channel that was acknowledged at this position.
fn write<'h>(history: &'h mut History, at: &str) -> &'h mut Write {
    let found = history
        .changes
        .iter_mut()
        .find_map(|entry| match &mut entry.event {
            Event::Write(write) if write.ack().is_some_and(|ack| ack.pos == pos(at)) => Some(write),
            _ => None,
        });
    found.unwrap()
}

fn ack<'h>(history: &'h mut History, at: &str) -> &'h mut Ack {
    match &mut write(history, at).outcome {
        Outcome::Ok(ack) => ack,
        other => panic!("{other:?} has no position"),
    }
}

fn drop_frame(history: &mut History, at: &str) {
    connection(history, PERMANENT)
        .frames
        .retain(|frame| frame.pos != pos(at));
}

/// Adds a read of the permanent channel's last state, with this difference.
fn read_changed(history: &mut History, change: fn(&mut Vec<Message>)) {
    let mut messages = permanent_messages();
    change(&mut messages);
    add(
        history,
        PERMANENT,
        Event::Read(latest("4", messages, false)),
    );
}

/// Adds a follower that gets the deleted text from a node whose greeting had this position.
fn replay_secret(history: &mut History, head: &str) {
    let edited = connection(history, PERMANENT).frames[0].clone();
    let frames = vec![message_frame(&original()), edited, message_frame(&secret())];
    add(
        history,
        PERMANENT,
        Event::Reload {
            user: "bea".into(),
            page: None,
        },
    );
    let replay = Connection {
        user: "bea".into(),
        ..connected(head, frames)
    };
    add(history, PERMANENT, Event::Connection(replay));
}

fn set_max_messages(history: &mut History, max: u64) {
    let first = history
        .changes
        .iter_mut()
        .find(|entry| entry.channel == TRIMMED);
    first.unwrap().event = created(TRIMMED, Some(max));
}
