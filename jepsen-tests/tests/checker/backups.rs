//! P25 to P27: one correct history with three restores, and many ways to break it.

// Tests may unwrap: a panic is how they fail.
#![allow(clippy::unwrap_used)]

use accord_jepsen::checker::{Property, Property::*, check};
use accord_jepsen::history::backups::{
    Attempt, Backups, ChannelContents, Contents, GapChannel, Gaps, Replica, Restore, Source,
    Survey, Time,
};
use accord_jepsen::history::changes::{Event, Message};
use accord_jepsen::history::{Action, History, Nanos, Value, jsonl};
use serde_json::json;

use crate::changes::{self, original, permanent_messages, plain, pos, secret};
use crate::sketch::{Sketch, fault, holding, m, ok};

const APPENDED: &str = "channel";
const PERMANENT: &str = "channel 0";
const TRIMMED: &str = "channel 1";
const DELETED: &str = "channel 2";
/// The places of the restores. Backup 2 ran from 16 to 26, the time is 200, and the last backup ran after everything.
const EARLY: usize = 0;
const AT: usize = 1;
const LAST: usize = 2;
const SECOND: Nanos = 1_000_000_000;

/// A name, a change, the property that it breaks, and a part of the anomaly's text.
type Case = (&'static str, fn(&mut History), Property, &'static str);

const CASES: &[Case] = &[
    (
        "an acknowledged append is lost",
        |it| hold(it, EARLY, 0),
        P25,
        "had seen message 1",
    ),
    (
        "an append before the time is lost",
        |it| hold(it, AT, 2),
        P25,
        "had seen message 3",
    ),
    (
        "a backup has an append that was sent after it ended",
        |it| hold(it, EARLY, 3),
        P25,
        "sent later",
    ),
    (
        "an append after the time is restored",
        |it| hold(it, AT, 4),
        P25,
        "sent later",
    ),
    (
        "a message is stamped after the time",
        |it| it.restores[AT].source = time(200, m(2).timestamp),
        P25,
        "later timestamp",
    ),
    (
        "an append-only channel has a gap",
        |it| drop(channel(it, AT, APPENDED).messages.remove(1)),
        P25,
        "where F has",
    ),
    (
        "an append-only channel lacks its last message",
        |it| drop(channel(it, EARLY, APPENDED).messages.pop()),
        P25,
        "1 messages at position 2",
    ),
    (
        "a text is altered",
        |it| channel(it, AT, APPENDED).messages[0].message.push('!'),
        P25,
        "where F has",
    ),
    (
        "an append-only channel is missing",
        |it| drop(contents(it, AT).channels.remove(APPENDED)),
        P25,
        "channel 0 is missing",
    ),
    (
        "a server is missing",
        |it| drop(contents(it, AT).objects.remove("new server")),
        P25,
        "created before",
    ),
    (
        "a later server exists",
        |it| name(it, EARLY, "new server", "new"),
        P25,
        "created later",
    ),
    (
        "an acknowledged change is lost with all later ones",
        |it| *channel(it, AT, PERMANENT) = restored("1", vec![original()]),
        P25,
        "after a client had seen 4",
    ),
    (
        "an edit is undone",
        |it| channel(it, AT, PERMANENT).messages[0].message = "first".into(),
        P25,
        "or a later version",
    ),
    (
        "a reaction is lost",
        |it| channel(it, AT, PERMANENT).messages[0].reactions.clear(),
        P25,
        "reaction \"yes\"",
    ),
    (
        "a deleted message is revived",
        |it| channel(it, AT, PERMANENT).messages[1] = secret(),
        P25,
        "the deleted message 2",
    ),
    (
        "a changing channel has a gap",
        |it| drop(channel(it, AT, PERMANENT).messages.remove(1)),
        P25,
        "the messages [1, 3, 4]",
    ),
    (
        "a changing channel lacks its first message",
        |it| drop(channel(it, AT, PERMANENT).messages.remove(0)),
        P25,
        "lacks messages",
    ),
    (
        "a message has a new id",
        |it| channel(it, AT, PERMANENT).messages[0].id.push('!'),
        P25,
        "id and timestamp",
    ),
    (
        "a change after the channel's position is restored",
        |it| channel(it, EARLY, PERMANENT).messages = vec![edited()],
        P25,
        "shows the later",
    ),
    (
        "a post after the backup is restored",
        |it| *channel(it, EARLY, PERMANENT) = restored("2", vec![edited(), secret()]),
        P25,
        "shows message 2",
    ),
    (
        "a trimmed message returns",
        |it| channel(it, AT, TRIMMED).messages.insert(0, plain(1)),
        P25,
        "trimmed by 3.1",
    ),
    (
        "a changing channel is missing",
        |it| drop(contents(it, EARLY).channels.remove(TRIMMED)),
        P25,
        "changes channel 1 is missing",
    ),
    (
        "a deleted channel is revived",
        |it| {
            let channels = &mut contents(it, AT).channels;
            channels.insert(DELETED.into(), restored("0", Vec::new()));
        },
        P25,
        "deleted before",
    ),
    (
        "a channel that outlived the next backup lacks messages",
        |it| lose_deleted_later(it, 400),
        P25,
        "after a client had seen 4",
    ),
    (
        "a rename is lost",
        |it| name(it, AT, "renamed", "first"),
        P25,
        "after its rename",
    ),
    (
        "replicas differ",
        |it| channel(it, AT, PERMANENT).replicas[1].logical_hash = Some("other".into()),
        P26,
        "has the replicas",
    ),
    (
        "a replica has no hash",
        |it| channel(it, AT, PERMANENT).replicas[1].logical_hash = None,
        P26,
        "has the replicas",
    ),
    (
        "a channel has too few replicas",
        |it| drop(channel(it, AT, PERMANENT).replicas.pop()),
        P26,
        "has the replicas",
    ),
    (
        "the last backup has another hash",
        |it| channel(it, LAST, PERMANENT).replicas = replicas("other"),
        P26,
        "hash and position",
    ),
    (
        "the last backup lacks a setting",
        |it| contents(it, LAST).objects.get_mut("renamed").unwrap()["topic"] = json!(null),
        P26,
        "is listed as",
    ),
    (
        "the era stays",
        |it| channel(it, AT, PERMANENT).era = "old".into(),
        P27,
        "keeps the era",
    ),
    (
        "a post reuses a seq",
        |it| channel(it, AT, PERMANENT).posted = Some(4),
        P27,
        "a post got 4",
    ),
    (
        "a restore fails",
        |it| it.restores[AT].result = Err("no space".into()),
        P27,
        "no space",
    ),
    (
        "a file is damaged",
        |it| backups(it).errors.push("verify: damaged".into()),
        P27,
        "damaged",
    ),
    (
        "a backup vanishes",
        |it| backups(it).listed.retain(|number| *number != 2),
        P27,
        "not listed",
    ),
    (
        "a backup replaces another",
        |it| backups(it).attempts[3].result = Ok(2),
        P27,
        "follows backup 2",
    ),
];

type Change = fn(&mut History);

const ALLOWED: &[(&str, Change)] = &[
    ("nothing is wrong", |_| {}),
    ("an append during the backup is missing", |it| {
        hold(it, EARLY, 1)
    }),
    ("an edit during the backup is restored", |it| {
        *channel(it, EARLY, PERMANENT) = restored("1.1", vec![edited()]);
    }),
    (
        "a channel that was deleted before the next backup lacks messages",
        |it| {
            lose_deleted_later(it, 250);
        },
    ),
    ("a wrong clock moves the time", |it| {
        it.faults.push(fault("clock_jump", 0, 1));
        hold(it, AT, 1);
    }),
];

#[test]
fn each_anomaly_breaks_its_property_and_no_other() {
    let mut wrong = Vec::new();
    for (name, change, property, text) in CASES {
        let mut history = correct();
        change(&mut history);
        let found = anomalies(&history);
        let is_described = found.iter().any(|(_, what)| what.contains(text));
        if !is_described || found.iter().any(|(other, _)| other != property) {
            wrong.push(format!("{name}: found {found:?}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn a_correct_restore_may_end_anywhere_within_its_backup() {
    for (name, change) in ALLOWED {
        let mut history = correct();
        change(&mut history);
        assert_eq!(anomalies(&history), [], "{name}");
    }
}

#[test]
fn a_gap_excuses_only_its_own_part_and_only_back_to_the_previous_backup() {
    let gaps: [Change; 4] = [
        |it| add_gap(it, APPENDED),
        |it| add_gap(it, PERMANENT),
        |it| it.restores[AT].gaps.except_directory = true,
        |it| it.restores[AT].gaps.except_unnamed = 1,
    ];
    // Each loss, with the places of the gaps that excuse it.
    let losses: [(Change, &[usize]); 7] = [
        (|it| hold(it, AT, 1), &[0]),
        (|it| hold(it, AT, 0), &[]),
        (|it| hold(it, AT, 4), &[]),
        (
            |it| *channel(it, AT, PERMANENT) = restored("1", vec![original()]),
            &[1],
        ),
        (
            |it| drop(contents(it, AT).objects.remove("new server")),
            &[2],
        ),
        (|it| drop(contents(it, AT).channels.remove(PERMANENT)), &[]),
        (|it| lose_deleted_later(it, 400), &[1, 3]),
    ];
    for (number, (lose, excuses)) in losses.iter().enumerate() {
        for (place, gap) in gaps.iter().enumerate() {
            let mut history = correct();
            lose(&mut history);
            gap(&mut history);
            let (found, is_excused) = (anomalies(&history), excuses.contains(&place));
            assert_eq!(found.is_empty(), is_excused, "{number}, {place}: {found:?}");
        }
    }
}

#[test]
fn a_run_that_achieved_too_little_proves_nothing() {
    assert_eq!(unchecked(&correct()), 0);
    let figures = check(&correct()).figures.backups;
    assert_eq!((figures.taken, figures.failed), (3, 1));
    assert_eq!((figures.trims, figures.erasures, figures.moves), (1, 2, 1));
    let changes: [Change; 6] = [
        |it| add_gap(it, APPENDED),
        |it| backups(it).attempts[0].result = Err("no majority".into()),
        |it| drop(it.restores.remove(EARLY)),
        |it| drop(it.restores.remove(AT)),
        |it| backups(it).surveys.truncate(1),
        |it| {
            let is_follower = |event: &Event| matches!(event, Event::Connection(_));
            it.changes
                .retain(|it| it.channel != 1 || !is_follower(&it.event));
        },
    ];
    for (number, change) in changes.iter().enumerate() {
        let mut history = correct();
        change(&mut history);
        assert_eq!(unchecked(&history), 1, "change {number}");
    }
}

#[test]
fn a_saved_history_keeps_its_backups() {
    let history = correct();
    let mut file = Vec::new();
    jsonl::write(&history, &mut file).unwrap();
    assert_eq!(jsonl::read(&file[..]).unwrap(), history);
}

/// The anomalies of P25 to P27. Some cases also alter the original history.
fn anomalies(history: &History) -> Vec<(Property, String)> {
    let all = check(history).anomalies.into_iter();
    let own = all.filter(|it| it.property >= P25);
    own.map(|it| (it.property, it.what)).collect()
}

fn unchecked(history: &History) -> usize {
    let all = check(history).unchecked;
    all.iter().filter(|(property, _)| *property == P25).count()
}

/// The history of `changes.rs`, whose writes begin at multiples of 10 and take 5, with four appends and a new server.
fn correct() -> History {
    let mut history = History {
        changes: changes::correct().changes,
        ..holding(&[m(1), m(2), m(3), m(4)])
    };
    // The expiring channel is trimmed without a position, so it has no state to restore.
    history.changes.retain(|entry| entry.channel != 3);
    for (seq, invoked) in [(1, 10), (2, 20), (3, 30)] {
        history.appended((invoked, invoked + 5), &m(seq));
    }
    let creation = Action::CreateServer { name: "new".into() };
    history.operation((40, 45), creation, ok(Value::Created("new server".into())));
    history.appended((SECOND, SECOND + 5), &m(4));

    let early = [
        (APPENDED, appended(2)),
        (PERMANENT, restored("1", vec![original()])),
        (TRIMMED, restored("1", vec![plain(1)])),
        (DELETED, restored("0", Vec::new())),
    ];
    let early = Contents {
        objects: [("renamed".into(), json!({"name": "first"}))].into(),
        channels: early.map(|(id, it)| (id.into(), it)).into(),
        old_lease: None,
    };
    let sources = [
        (Source::Backup(2), early),
        (time(200, m(3).timestamp), late(3)),
        (Source::Backup(4), late(4)),
    ];
    let restore = |(source, contents)| Restore {
        source,
        gaps: Gaps::default(),
        nodes: 2,
        result: Ok(contents),
    };
    history.restores = sources.map(restore).into();
    history.backups = Some(taken());
    history
}

fn taken() -> Backups {
    let attempt = |invoked, returned, result| Attempt {
        invoked,
        returned,
        result,
    };
    let survey = |erasures, replica| Survey {
        erasures,
        placements: [(APPENDED.into(), vec![1, 2, replica])].into(),
    };
    let mut original = late(4);
    for channel in original.channels.values_mut() {
        channel.era = "old".into();
    }
    Backups {
        attempts: vec![
            attempt(0, 5, Ok(1)),
            attempt(16, 26, Ok(2)),
            attempt(50, 60, Err("killed".into())),
            attempt(2 * SECOND, 3 * SECOND, Ok(3)),
        ],
        surveys: vec![survey(1, 3), survey(1, 4), survey(3, 3)],
        last: Some(attempt(5 * SECOND, 6 * SECOND, Ok(4))),
        original: Some(original),
        listed: vec![1, 2, 3, 4],
        errors: Vec::new(),
    }
}

/// The state after all changes, with this many appends.
fn late(appends: u64) -> Contents {
    let channels = [
        (APPENDED, appended(appends)),
        (PERMANENT, restored("4", permanent_messages())),
        (TRIMMED, restored("4", (2..=4).map(plain).collect())),
    ];
    let objects = [
        ("renamed", json!({"name": "second", "topic": "tea"})),
        ("new server", json!({"name": "new"})),
    ];
    Contents {
        objects: objects.map(|(id, it)| (id.into(), it)).into(),
        channels: channels.map(|(id, it)| (id.into(), it)).into(),
        old_lease: None,
    }
}

fn appended(count: u64) -> ChannelContents {
    let message = |seq| Message {
        id: m(seq).id,
        timestamp: m(seq).timestamp,
        ..plain(seq)
    };
    restored(&count.to_string(), (1..=count).map(message).collect())
}

fn restored(at: &str, messages: Vec<Message>) -> ChannelContents {
    let pos = pos(at);
    ChannelContents {
        reader: "ann".into(),
        era: "new".into(),
        pos,
        messages,
        state: None,
        replicas: replicas("cafe"),
        posted: Some(pos.seq + 1),
    }
}

fn replicas(hash: &str) -> Vec<Replica> {
    let replica = |node| Replica {
        node,
        logical_hash: Some(hash.into()),
    };
    vec![replica(1), replica(2)]
}

/// Message 1 of the permanent channel at position 1.1.
fn edited() -> Message {
    Message {
        message: "second".into(),
        data: Some(json!({"n": 1})),
        edited_at: Some(7),
        updated: pos("1.1"),
        ..original()
    }
}

fn time(at: Nanos, unix_ms: u64) -> Source {
    Source::Time(Time {
        before: at,
        unix_ms,
        after: at,
    })
}

/// Deletes the permanent channel at this many hundredths of a second. The restore of the time has it as of backup 2.
fn lose_deleted_later(history: &mut History, hundredths: u64) {
    let deletion = Event::Deletion {
        invoked: hundredths * SECOND / 100,
        acknowledged: None,
    };
    changes::add(history, 0, deletion);
    *channel(history, AT, PERMANENT) = restored("1", vec![original()]);
}

fn add_gap(history: &mut History, id: &str) {
    history.restores[AT].gaps.except_channels = vec![GapChannel { id: id.into() }];
}

/// Makes a restore hold this many appends.
fn hold(history: &mut History, restore: usize, count: u64) {
    *channel(history, restore, APPENDED) = appended(count);
}

fn name(history: &mut History, restore: usize, id: &str, name: &str) {
    let objects = &mut contents(history, restore).objects;
    objects.insert(id.into(), json!({"name": name}));
}

fn backups(history: &mut History) -> &mut Backups {
    history.backups.as_mut().unwrap()
}

fn contents(history: &mut History, restore: usize) -> &mut Contents {
    history.restores[restore].result.as_mut().unwrap()
}

fn channel<'h>(history: &'h mut History, restore: usize, id: &str) -> &'h mut ChannelContents {
    contents(history, restore).channels.get_mut(id).unwrap()
}
