//! Transactions: their rules, their stored results, and the convergence of clients that replay them.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;
use crate::channel::{
    Blanker, ChangeKind, Command, Committed, Event, Extended, Extras, History, KEY_AGE_MS_MAX,
    PageLimit, Post, PostRejection, Transact, TransactRejection, Transacted, TransactionMessage,
    Trim, leaves_text,
};
use crate::testing::{Replicas, encode_part};
use crate::{Applied, Batch, Kind, OpResult, Response, SessionId, Text};

type Values = BTreeMap<Text, (Text, Pos)>;
type Outcome = OpResult<Transact<'static>>;

struct Channel {
    replicas: Replicas,
    commands: u64,
    clock_ms: u64,
}

impl Channel {
    fn new() -> Channel {
        Channel {
            replicas: Replicas::new(Kind::Channel),
            commands: 0,
            clock_ms: 1_000,
        }
    }

    fn apply(&mut self, commands: &[Command<'_>]) -> Applied {
        let (node, sequence) = (1, 1);
        let part = encode_part(SessionId { node, sequence }, self.commands + 1, commands).unwrap();
        self.commands += commands.len() as u64;
        self.replicas
            .apply(&Batch::concat(self.clock_ms, &[part]).unwrap())
    }

    fn run(&mut self, operation: Transact<'_>) -> Outcome {
        match &self.apply(&[Command::Transact(operation)]).responses[0] {
            Response::Applied(result) => result.decode::<Transact<'_>>().unwrap(),
            other => panic!("{other:?}"),
        }
    }

    /// Runs a transaction with a new key.
    fn transact(&mut self, transaction: Transaction) -> Result<Transacted, StateRejection> {
        let key = self.commands.to_string();
        self.run(keyed(&key, transaction, None))
            .map_err(|rejection| match rejection {
                TransactRejection::State(rejection) => rejection,
                other => panic!("{other:?}"),
            })
    }

    fn rows_with(&self, tag: u8) -> usize {
        let keys = self.replicas.rows().state.keys();
        keys.filter(|key| key[0] == tag).count()
    }

    fn history(&self) -> History<'_> {
        History::new(self.replicas.rows()).unwrap()
    }

    fn values(&self, prefix: &str) -> Values {
        let mut client = Client::default();
        client.apply(&Committed {
            changes: vec![self.history().state(prefix, Pos::default()).unwrap()],
            ..Committed::default()
        });
        client.values
    }
}

/// A subscriber's copy of the state.
#[derive(Clone, Default)]
struct Client {
    values: Values,
    cursor: Pos,
    snapshot_at: Pos,
    snapshots: usize,
    /// The copy after each change that claimed to complete it.
    complete: Vec<(Pos, Values)>,
}

impl Client {
    fn apply(&mut self, page: &Committed) {
        for event in page.events() {
            match event {
                Event::Change(change) => self.change(change.pos, &change.kind),
                Event::Message(_) => {}
            }
            assert!(event.pos() >= self.cursor);
            self.cursor = event.pos();
        }
    }

    fn change(&mut self, pos: Pos, kind: &ChangeKind) {
        match kind {
            ChangeKind::Snapshot(snapshot) => {
                let entries = snapshot.entries.iter().cloned();
                self.values = entries.map(|it| (it.key, (it.value, it.version))).collect();
                (self.snapshot_at, self.snapshots) = (snapshot.pos, self.snapshots + 1);
            }
            ChangeKind::State { writes, is_partial } if pos > self.snapshot_at => {
                for (key, value) in writes.iter().cloned() {
                    match value {
                        Some(value) => self.values.insert(key, (value, pos)),
                        None => self.values.remove(&key),
                    };
                }
                if !is_partial {
                    self.complete.push((pos, self.values.clone()));
                }
            }
            _ => {}
        }
    }

    /// Reads up to `pages` pages on a new connection.
    fn resume(&mut self, channel: &Channel, pages: usize, items: usize) {
        let (history, bytes) = (channel.history(), usize::MAX);
        if history.head().extent().has_gap_after(self.cursor) {
            *self = Client::default();
        }
        let (mut after, mut state_at) = (self.cursor, self.cursor);
        for _ in 0..pages {
            if after == history.head().pos() {
                break;
            }
            let page = history.replay_with(after, None, state_at, PageLimit { items, bytes });
            let (page, snapshots) = (page.unwrap(), self.snapshots);
            self.apply(&page);
            if self.snapshots > snapshots {
                state_at = self.snapshot_at;
            }
            (after, state_at) = (page.through, state_at.max(page.through));
            assert!(!history.head().extent().has_gap_after(self.cursor));
        }
    }
}

fn keyed<'a>(key: &'a str, transaction: Transaction, text: Option<&'a str>) -> Transact<'a> {
    let message = text.map(|body| {
        let base = Post {
            id: [1; 16],
            username: "ada",
            body,
            key: Some(key),
            expected_head: None,
            reply_to: None,
        };
        let extras = Extras::default();
        Box::new(TransactionMessage {
            post: Extended { base, extras },
            call: None,
        })
    });
    Transact {
        transaction,
        username: "ada",
        key,
        message,
        is_recall: false,
    }
}

fn writing<K: Into<Text>>(writes: impl IntoIterator<Item = (K, StateWrite)>) -> Transaction {
    let sorted: BTreeMap<_, _> = writes
        .into_iter()
        .map(|(key, it)| (key.into(), it))
        .collect();
    Transaction {
        conditions: Vec::new(),
        writes: sorted.into_iter().collect(),
    }
}

fn set(value: &str) -> StateWrite {
    StateWrite::Set(value.into())
}

fn at(text: &str) -> Pos {
    text.parse().unwrap()
}

fn only_if(key: &str, version: Option<&str>, mut transaction: Transaction) -> Transaction {
    transaction.conditions.push((key.into(), version.map(at)));
    transaction
}

#[test]
fn golden() {
    let writes = [
        ("a", set("1")),
        ("b", StateWrite::Add(-2)),
        ("c", StateWrite::Delete),
    ];
    let operation = keyed("k", only_if("a", Some("3.4"), writing(writes)), None);
    assert_eq!(
        codec::encode(&Command::Transact(operation)),
        b"\x1a\x01\x01a\x01\x03\x04\x03\x01a\x00\x011\x01b\x01\x03\x01c\x02\x03ada\x01k\x00\x00"
    );
    let mut channel = Channel::new();
    let large = "1".repeat(257);
    channel
        .transact(writing([("a", set("[]")), ("b", set(&large))]))
        .unwrap();
    let rows = channel.replicas.rows();
    assert_eq!(rows.state[&b"\x10a"[..]], b"\x01\x00\x01\x01\x02[]");
    assert_eq!(rows.state[&b"\x10b"[..]], [1, 0, 1, 2, 251, 1, 1]);
    assert_eq!(
        rows.state[&b"\x11b"[..]],
        [&[1, 251, 1, 1], large.as_bytes()].concat()
    );
    let totals = [0, 1, 0, 0, 2, 251, 5, 1, 0];
    assert!(
        rows.state[&[1][..]].ends_with(&[&totals[..], &[0, 0, 1]].concat())
            && rows.index.is_empty()
    );
}

#[test]
fn results_expire_by_batch_and_a_reused_key_keeps_its_newer_result() {
    let mut channel = Channel::new();
    let add = |key| keyed(key, writing([("n", StateWrite::Add(1))]), None);
    let rejected = |key| {
        keyed(
            key,
            only_if("none", Some("1"), Transaction::default()),
            None,
        )
    };
    channel.apply(&[add("a"), rejected("b"), rejected("c"), add("c")].map(Command::Transact));
    channel.clock_ms += KEY_AGE_MS_MAX - 1;
    let newer = channel.run(add("b"));
    assert_eq!((channel.rows_with(0x12), channel.rows_with(0x13)), (3, 2));
    channel.clock_ms += 1;
    assert_eq!(channel.run(add("a")).unwrap().sums, [4]);
    assert_eq!((channel.rows_with(0x12), channel.rows_with(0x13)), (2, 2));
    assert_eq!(channel.run(add("b")), newer);
}

#[test]
fn a_rejected_transaction_changes_nothing() {
    let mut channel = Channel::new();
    let values = [
        ("max", i64::MAX.to_string()),
        ("half", "1.5".into()),
        ("text", "\"1\"".into()),
    ];
    channel
        .transact(writing(values.map(|(key, value)| (key, set(&value)))))
        .unwrap();
    let before = channel.values("");
    let with = |key, write| writing([("a", set("1")), (key, write)]);
    let mismatch = |version: Option<&str>| StateRejection::Mismatch(vec![version.map(at)]);
    for (transaction, rejection) in [
        (
            only_if("max", None, with("b", set("1"))),
            mismatch(Some("0.1")),
        ),
        (
            only_if("max", Some("0.2"), with("b", set("1"))),
            mismatch(Some("0.1")),
        ),
        (
            only_if("b", Some("0.1"), with("b", set("1"))),
            mismatch(None),
        ),
        (
            with("max", StateWrite::Add(1)),
            StateRejection::Overflow { write: 1 },
        ),
        (
            with("half", StateWrite::Add(1)),
            StateRejection::NotAnInteger { write: 1 },
        ),
        (
            with("text", StateWrite::Add(0)),
            StateRejection::NotAnInteger { write: 1 },
        ),
        (
            with("", set("1")),
            StateRejection::Invalid(InvalidTransaction::KeySize),
        ),
    ] {
        let key = channel.commands.to_string();
        let result = channel.run(keyed(&key, transaction, Some("hello")));
        assert_eq!(result, Err(TransactRejection::State(rejection)));
        assert_eq!(
            (channel.values(""), channel.history().head().pos()),
            (before.clone(), at("0.1"))
        );
    }
    let mut orphan = keyed("k", with("b", set("1")), Some("hello"));
    orphan.message.as_mut().unwrap().post.extras.thread = Some(7);
    assert!(matches!(
        channel.run(orphan),
        Err(TransactRejection::Post(PostRejection::Extras(_)))
    ));
    assert_eq!(channel.values(""), before);
}

#[test]
fn a_repeat_gets_the_first_result_and_a_recall_never_applies() {
    let mut channel = Channel::new();
    let add = || writing([("n", StateWrite::Add(2))]);
    let recall = |operation| Transact {
        is_recall: true,
        ..operation
    };
    assert_eq!(
        channel.run(recall(keyed("k", add(), None))),
        Err(TransactRejection::Forgotten)
    );
    let first = channel.run(keyed("k", add(), Some("hi"))).unwrap();
    assert_eq!(
        (first.pos, &first.sums[..], first.posted.unwrap().seq),
        (at("1.1"), &[2][..], 1)
    );
    channel.transact(add()).unwrap();
    assert_eq!(
        channel.run(keyed("k", add(), Some("hi"))),
        Ok(first.clone())
    );
    assert_eq!(
        channel.run(recall(keyed("k", add(), Some("hi")))),
        Ok(first)
    );
    let reused = Err(TransactRejection::Post(PostRejection::KeyReused));
    assert_eq!(channel.run(keyed("k", add(), Some("other"))), reused);
    assert_eq!(channel.run(keyed("k", add(), None)), reused);
    assert_eq!(
        channel.run(keyed("k", writing([("n", set("0"))]), Some("hi"))),
        reused
    );

    let create = || keyed("c", only_if("n", None, add()), None);
    let rejected = channel.run(create());
    channel
        .transact(writing([("n", StateWrite::Delete)]))
        .unwrap();
    assert!(rejected.is_err() && channel.run(create()) == rejected);
    assert_eq!(channel.run(keyed("c", add(), None)).unwrap().sums, [2]);
    channel.clock_ms += KEY_AGE_MS_MAX;
    assert_eq!(
        channel.run(recall(keyed("c", add(), None))),
        Err(TransactRejection::Forgotten)
    );
    assert_eq!(channel.values("n")[&Text::from("n")].0, "2");
}

#[test]
fn a_full_state_accepts_overwrites_and_deletions() {
    let mut channel = Channel::new();
    for first in (0..STATE_KEYS_MAX).step_by(125) {
        let writes = (first..first + 125).map(|key| (format!("{key:04}"), set("1")));
        channel.transact(writing(writes)).unwrap();
    }
    assert_eq!(
        channel.transact(writing([("new", set("1"))])),
        Err(StateRejection::Full)
    );
    channel
        .transact(writing([("0000", StateWrite::Delete), ("new", set("1"))]))
        .unwrap();
    assert_eq!(
        (channel.values("").len(), channel.values("99").len()),
        (10_000, 100)
    );
    let mut left = (STATE_BYTES_MAX - channel.history().head().state.bytes) as usize;
    for key in 1..=16 {
        let bytes = left.min(TRANSACTION_BYTES_MAX - 1);
        let value = set(&"1".repeat(bytes + 1));
        channel
            .transact(writing([(format!("{key:04}"), value)]))
            .unwrap();
        left -= bytes;
    }
    assert_eq!(
        channel.transact(writing([("new", set("11"))])),
        Err(StateRejection::Full)
    );
    channel.transact(writing([("new", set("2"))])).unwrap();
}

#[test]
fn only_a_cursor_before_the_forgotten_deletions_gets_a_snapshot() {
    let (mut channel, mut clients) = (Channel::new(), vec![Client::default()]);
    for round in 0..17 {
        let keys = || (0..128).map(move |key| format!("{round}/{key}"));
        channel
            .transact(writing(keys().map(|key| (key, set("1")))))
            .unwrap();
        let mut client = clients.last().unwrap().clone();
        client.resume(&channel, usize::MAX, 10);
        clients.push(client);
        channel
            .transact(writing(keys().map(|key| (key, StateWrite::Delete))))
            .unwrap();
    }
    assert_eq!(
        channel.history().head().state.tombstones,
        TOMBSTONES_KEPT + 128
    );
    for (index, mut client) in clients.into_iter().enumerate() {
        client.resume(&channel, usize::MAX, 10);
        assert_eq!(
            (client.snapshots, client.cursor),
            (usize::from(index <= 8), at("0.34"))
        );
        assert!(client.values.is_empty());
    }
}

#[test]
fn erasure_blanks_every_value_and_keeps_the_message() {
    let mut channel = Channel::new();
    for (key, text) in [("a", Some("kept")), ("b", None)] {
        let command = Command::Transact(keyed(key, writing([("name", set("\"secret\""))]), text));
        let applied = channel.apply(&[command]);
        assert!(leaves_text(&[], &applied));
    }
    let (rows, mut blanker) = (channel.replicas.rows(), Blanker::new(None));
    let blank =
        |(index, payload): (&u64, &bytes::Bytes)| blanker.blank(rows, *index, payload).unwrap();
    let log: Vec<_> = rows.log.iter().filter_map(blank).collect();
    let stored = String::from_utf8_lossy(&log.concat()).into_owned();
    assert!(log.len() == 2 && stored.contains("kept"));
    assert!(!stored.contains("secret") && !stored.contains("name"));
}

#[derive(Debug, Clone)]
enum Step {
    /// Each transaction has its writes, and whether it has a message.
    Batch(Vec<(Vec<(u8, u8)>, bool)>),
    Trim,
    Resume {
        pages: usize,
        items: usize,
    },
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let transaction = (
        prop::collection::vec((0..5_u8, 0..4_u8), 0..4),
        prop::bool::weighted(0.3),
    );
    let step = prop_oneof![
        6 => prop::collection::vec(transaction, 1..4).prop_map(Step::Batch),
        1 => Just(Step::Trim),
        3 => (1..3_usize, 1..4_usize).prop_map(|(pages, items)| Step::Resume { pages, items }),
    ];
    prop::collection::vec(step, 1..30)
}

proptest! {
    #[test]
    fn live_and_resuming_clients_end_with_a_fresh_read(steps in steps()) {
        let (mut channel, mut live, mut resuming) = (Channel::new(), Client::default(), Client::default());
        for (number, step) in steps.into_iter().enumerate() {
            let keys: Vec<String> = (0..4).map(|slot| format!("{number}/{slot}")).collect();
            let write = |(key, kind): (u8, u8)| (key.to_string(), match kind {
                0 => StateWrite::Delete,
                1 => StateWrite::Add(1),
                2 => set(&format!("{number:1<300}")),
                _ => set(&number.to_string()),
            });
            let commands: Vec<_> = match step {
                Step::Batch(batch) => batch.into_iter().zip(&keys).map(|((writes, posts), key)| {
                    Command::Transact(keyed(key, writing(writes.into_iter().map(write)), posts.then_some("hi")))
                }).collect(),
                Step::Trim => vec![Command::Trim(Trim { through: channel.history().head().seq })],
                Step::Resume { pages, items } => {
                    resuming.resume(&channel, pages, items);
                    continue;
                }
            };
            live.apply(&channel.apply(&commands).committed.unwrap_or_default());
            prop_assert_eq!(&live.values, &channel.values(""));
        }
        let mut late = Client::default();
        for client in [&mut resuming, &mut late] {
            client.resume(&channel, usize::MAX, 2);
            prop_assert_eq!((&client.values, client.cursor), (&live.values, channel.history().head().pos()));
            prop_assert!(client.complete.iter().all(|copy| live.complete.contains(copy)));
        }
        let large = live.values.values().filter(|(value, _)| value.len() > INLINE_BYTES_MAX);
        prop_assert_eq!(channel.rows_with(0x11), large.count());
        let totals = channel.history().head().state;
        let bytes: usize = live.values.iter().map(|(key, (value, _))| key.len() + value.len()).sum();
        prop_assert_eq!((totals.keys as usize, totals.bytes as usize), (live.values.len(), bytes));
    }
}
