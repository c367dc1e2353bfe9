//! Packed and single keys together, against a map of all keys.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;
use crate::channel::{ChannelMachine, Delete, Extended, ExtrasRejection, LogicalHash};
use crate::channel::{ScheduleRejection, Trim};
use crate::directory::tasks::Fence;
use crate::testing::{Rows, encode_part_keeping};
use crate::{OpResult, Operation, SessionId};

const SINGLE_TAGS: [u8; 2] = [0x03, 0x04];
const BLOCK_TAG: u8 = 0x1b;
const BUCKET_TAG: u8 = 0x1c;
const DUE_MS: u64 = u64::MAX / 2;

/// Two replicas of a channel. One keeps its caches, and the other restarts before each batch.
struct Channel {
    machine: ChannelMachine,
    rows: Rows,
    sent: u64,
    clock_ms: u64,
    /// Whether the parts are those of feature level 11.
    packs_keys: bool,
}

impl Channel {
    fn new(packs_keys: bool) -> Channel {
        let rows = Rows::default();
        Channel {
            machine: ChannelMachine::load(&rows).unwrap(),
            rows,
            sent: 0,
            clock_ms: 0x0102,
            packs_keys,
        }
    }

    fn apply(&mut self, commands: &[Command<'_>]) -> Vec<Response> {
        let session = SessionId {
            node: 1,
            sequence: 1,
        };
        let part = encode_part_keeping(session, self.sent + 1, self.packs_keys.into(), commands);
        let payload = Batch::concat(self.clock_ms, &[part.unwrap()]).unwrap();
        self.sent += commands.len() as u64;
        self.rows.log.insert(self.sent, payload.clone());
        let mut restarted = ChannelMachine::load(&self.rows).unwrap();
        let [kept, fresh] = [&mut self.machine, &mut restarted].map(|machine| {
            let mut overlay = Overlay::new(&self.rows);
            let applied = machine.apply(&mut overlay, self.sent, &payload).unwrap();
            (applied.responses, overlay.into_writes())
        });
        assert_eq!(kept, fresh);
        self.rows.apply(kept.1);
        kept.0
    }

    fn run<O: Operation>(&mut self, command: Command<'_>) -> OpResult<O> {
        match &self.apply(&[command])[0] {
            Response::Applied(result) => result.decode::<O>().unwrap(),
            other => panic!("{other:?}"),
        }
    }

    /// Returns the post's `seq`, and whether it is a repeat.
    fn post(&mut self, key: &str, body: &str) -> Result<(u64, bool), PostRejection> {
        let posted = self.run::<Post<'_>>(Command::Post(post(1, key, body)))?;
        Ok((posted.seq, posted.repeated))
    }

    /// Advances the head as posts without keys would, in no time.
    fn skip(&mut self, messages: u64) {
        self.machine.head.seq += messages;
        let head = self.machine.head.encode();
        self.rows.state.insert(keys::head(), head);
    }

    /// Applies a batch without an effect of its own.
    fn tick(&mut self) {
        self.apply(&[Command::Trim(Trim { through: 0 })]);
    }

    fn count(&self, tags: &[u8]) -> usize {
        let keys = self.rows.state.keys();
        keys.filter(|key| tags.contains(&key[0])).count()
    }

    fn has_keys(&self) -> bool {
        self.count(&SINGLE_TAGS) + self.count(&[BLOCK_TAG, BUCKET_TAG]) > 0
            || self.rows.state.contains_key(&keys::KEY_RANGE[..])
    }

    fn has_hash_of(&self, body: &str) -> bool {
        let hash = fingerprint(&post(1, "", body), None);
        let mut rows = self.rows.state.values();
        rows.any(|row| row.windows(hash.len()).any(|bytes| bytes == hash))
    }
}

fn post<'a>(id: u128, key: &'a str, body: &'a str) -> Post<'a> {
    Post {
        id: id.to_be_bytes(),
        username: "ada",
        body,
        key: Some(key),
        expected_head: None,
        reply_to: None,
    }
}

fn delete(seq: u64) -> Command<'static> {
    Command::Delete(Delete { seq, author: None })
}

#[test]
fn golden() {
    let mut channel = Channel::new(true);
    channel.skip(32_768 + 0x122);
    channel.post("k", "hello").unwrap();
    channel.skip(1_024);
    channel.post("next span", "hello").unwrap();
    let hex = |key: &[u8]| -> String {
        let row = channel.rows.state[key].iter();
        row.map(|byte| format!("{byte:02x}"))
            .collect::<Vec<_>>()
            .concat()
    };
    assert_eq!(hex(&[0x01, 0x1b]), "01fb2381fb0201fb2485");
    let block = [
        "01",
        "967a5f8146ca523b819d244f91e5cc73",
        "8a2a5c9b768827de5a9552c38a044c66",
        "00000000000000000000000000000001",
        "0000000000000102",
        "03",
    ];
    assert_eq!(hex(&[0x1b, 0, 0, 0, 0, 0, 0, 0x08, 0x12]), block.concat());
    // The bucket is the hash's first 5 bits. The entry has its next 37 bits, and the block 0x12.
    assert_eq!(hex(&[0x1c, 0, 0, 0, 0, 0, 0, 0, 1, 0x12]), "01cf4bf028d812");
    assert_eq!(channel.count(&SINGLE_TAGS), 0);
}

#[test]
fn a_key_lasts_exactly_a_day_or_100_000_messages() {
    let mut channel = Channel::new(true);
    assert_eq!(channel.post("k", "one"), Ok((1, false)));
    channel.skip(KEY_MESSAGES_MAX - 2);
    channel.post("merges", "two").unwrap();
    assert_eq!(channel.post("k", "one"), Ok((1, true)));
    assert_eq!(channel.post("k", "other"), Err(PostRejection::KeyReused));
    channel.skip(1);
    let seq = KEY_MESSAGES_MAX + 2;
    assert_eq!(channel.post("k", "other"), Ok((seq, false)));

    channel.clock_ms += KEY_AGE_MS_MAX - 1;
    assert_eq!(channel.post("k", "other"), Ok((seq, true)));
    channel.clock_ms += 1;
    assert_eq!(channel.post("k", "one"), Ok((seq + 1, false)));
    assert_eq!(channel.post("k", "one"), Ok((seq + 1, true)));
}

#[test]
fn single_keys_last_through_the_upgrade_and_then_go() {
    let mut channel = Channel::new(false);
    channel.post("old", "one").unwrap();
    assert_eq!(channel.count(&[BLOCK_TAG]), 0);
    channel.packs_keys = true;
    channel.clock_ms += 1;
    assert_eq!(channel.post("new", "two"), Ok((2, false)));
    assert_eq!(channel.post("old", "one"), Ok((1, true)));
    assert_eq!(channel.post("old", "two"), Err(PostRejection::KeyReused));
    assert_eq!(channel.count(&SINGLE_TAGS), 2);
    channel.clock_ms += KEY_AGE_MS_MAX - 1;
    assert_eq!(channel.post("new", "two"), Ok((2, true)));
    assert_eq!(channel.count(&SINGLE_TAGS), 0);
}

#[test]
fn a_fingerprint_goes_with_its_text_or_after_a_day() {
    let mut channel = Channel::new(true);
    let bodies = ["expires", "deleted", "kept"];
    for body in bodies {
        channel.post(body, body).unwrap();
        channel.clock_ms += 10;
    }
    channel.apply(&[delete(2)]);
    assert_eq!(
        bodies.map(|it| channel.has_hash_of(it)),
        [true, false, true]
    );
    assert_eq!(channel.post("deleted", "anything"), Ok((2, true)));
    channel.clock_ms += KEY_AGE_MS_MAX - 30;
    channel.tick();
    assert_eq!(
        bodies.map(|it| channel.has_hash_of(it)),
        [false, false, true]
    );
}

#[test]
fn only_a_busy_channel_keeps_a_cache() {
    let mut channel = Channel::new(true);
    channel.post("first", "one").unwrap();
    channel.skip(1_024);
    channel.post("merges", "two").unwrap();
    assert!(channel.machine.cached_bytes() > 0);
    channel.clock_ms += 60_000;
    assert_eq!(channel.post("first", "one"), Ok((1, true)));
    assert_eq!(channel.machine.cached_bytes(), 0);
}

#[test]
fn batch_boundaries_change_no_key_row_and_no_logical_hash() {
    let keys: Vec<_> = (0..1_100).map(|key| key.to_string()).collect();
    let posts = keys.iter().map(|key| Command::Post(post(1, key, "text")));
    let posts: Vec<_> = posts.collect();
    let [one, other] = [1_100, 37].map(|size| {
        let mut channel = Channel::new(true);
        for batch in posts.chunks(size) {
            channel.apply(batch);
        }
        let mut hash = LogicalHash::default();
        for (key, value) in &channel.rows.state {
            hash.add_row(key, value).unwrap();
        }
        assert_eq!(channel.count(&[BUCKET_TAG]), 32);
        (
            channel.rows.state.split_off(&[BLOCK_TAG][..]),
            hash.finish(),
        )
    });
    assert_eq!(one, other);
}

#[test]
fn damaged_rows_are_errors() {
    let mut channel = Channel::new(true);
    channel.post("k", "one").unwrap();
    channel.skip(1_024);
    channel.post("merges", "two").unwrap();
    let keyed = KeyedRequest::of(&Command::Post(post(1, "k", "one"))).unwrap();
    let packed = channel.rows.state.range(vec![BLOCK_TAG]..);
    for key in packed
        .map(|(key, _)| &key[..])
        .chain([&keys::KEY_RANGE[..]])
    {
        for damage in [&[][..], &[1, 2], &[9; 58], &[9; 7]] {
            let mut rows = channel.rows.clone();
            rows.state.insert(key.to_vec(), damage.to_vec());
            assert!(find_stored_response(&rows, keyed).is_err(), "{key:?}");
        }
    }
}

#[derive(Debug, Clone)]
enum Step {
    Batch {
        packs_keys: bool,
        requests: Vec<Request>,
    },
    Skip(u64),
    Wait(u64),
    /// Deletes one of the messages.
    Delete(prop::sample::Index),
}

#[derive(Debug, Clone)]
struct Request {
    key: String,
    body: &'static str,
    follows: Option<String>,
    is_scheduled: bool,
}

impl Request {
    fn command(&self, id: u128) -> Command<'_> {
        let post = post(id, &self.key, self.body);
        if self.is_scheduled {
            return Command::Schedule(Schedule {
                post,
                due_ms: DUE_MS,
                call: None,
                fence: Fence::NONE,
            });
        }
        let extras = Extras {
            follows: self.follows.as_deref(),
            ..Extras::default()
        };
        Command::ExtendedPost(Extended { base: post, extras })
    }
}

/// Every key that was ever stored, with its request and result. The request is `None` after a deletion.
#[derive(Default)]
struct Model {
    keys: BTreeMap<String, (Option<Request>, Posted)>,
    messages: Vec<u64>,
    head: u64,
}

impl Model {
    fn live(&self, key: &str, now_ms: u64) -> Option<&(Option<Request>, Posted)> {
        self.keys.get(key).filter(|(_, first)| {
            now_ms - first.timestamp_ms < KEY_AGE_MS_MAX && self.head - first.seq < KEY_MESSAGES_MAX
        })
    }

    fn repeat(&self, request: &Request, now_ms: u64) -> Option<Response> {
        let (stored, first) = self.live(&request.key, now_ms)?;
        let is_same = stored.as_ref().map_or(!request.is_scheduled, |stored| {
            (stored.body, stored.is_scheduled) == (request.body, request.is_scheduled)
        });
        let repeated = true;
        Some(match is_same {
            true => accepted(request, Posted { repeated, ..*first }),
            false => Response::of::<Schedule<'_>>(&Err(ScheduleRejection::KeyReused)),
        })
    }

    fn apply(&mut self, request: &Request, id: u128, now_ms: u64) -> Response {
        if let Some(response) = self.repeat(request, now_ms) {
            return response;
        }
        if !request.is_scheduled {
            let follows = request.follows.as_ref();
            if follows.is_some_and(|key| self.live(key, now_ms).is_none()) {
                let rejection = PostRejection::Extras(ExtrasRejection::NotStored);
                return Response::of::<Post<'_>>(&Err(rejection));
            }
            self.head += 1;
            self.messages.push(self.head);
        }
        let posted = Posted {
            seq: self.head,
            timestamp_ms: now_ms,
            id: id.to_be_bytes(),
            repeated: false,
        };
        let stored = (Some(request.clone()), posted);
        self.keys.insert(request.key.clone(), stored);
        accepted(request, posted)
    }

    fn delete(&mut self, seq: u64) {
        for (stored, _) in self.keys.values_mut().filter(|(_, first)| first.seq == seq) {
            stored.take_if(|stored| !stored.is_scheduled);
        }
    }
}

fn accepted(request: &Request, posted: Posted) -> Response {
    match request.is_scheduled {
        true => Response::of::<Schedule<'_>>(&Ok(Scheduled {
            id: posted.id,
            due_ms: DUE_MS,
            repeated: posted.repeated,
        })),
        false => Response::of::<Post<'_>>(&Ok(posted)),
    }
}

/// The distances lead to the edges of blocks, spans, generations and the window.
fn step() -> impl Strategy<Value = Step> {
    let key = || (0..120_u8).prop_map(|key| key.to_string());
    let body = prop::sample::select(&["one", "one", "one", "two"][..]);
    let (follows, is_scheduled) = (
        prop::option::weighted(0.2, key()),
        prop::bool::weighted(0.03),
    );
    let request = (key(), body, follows, is_scheduled);
    let request = request.prop_map(|(key, body, follows, is_scheduled)| Request {
        key,
        body,
        follows,
        is_scheduled,
    });
    let batch = (
        prop::bool::weighted(0.85),
        prop::collection::vec(request, 1..25),
    );
    let near = |messages: u64| (messages - 40..messages + 5).prop_map(Step::Skip);
    prop_oneof![
        24 => batch.prop_map(|(packs_keys, requests)| Step::Batch { packs_keys, requests }),
        6 => prop_oneof![near(40), near(1_024)],
        4 => near(32_768),
        1 => near(KEY_MESSAGES_MAX),
        5 => prop::sample::select(&[1, 60_000, KEY_AGE_MS_MAX / 2, KEY_AGE_MS_MAX / 2 - 1][..]).prop_map(Step::Wait),
        3 => any::<prop::sample::Index>().prop_map(Step::Delete),
    ]
}

fn check_batch(channel: &mut Channel, model: &mut Model, requests: &[Request]) {
    let numbered = || requests.iter().zip(u128::from(channel.sent)..);
    let now_ms = channel.clock_ms;
    let commands: Vec<_> = numbered().map(|(it, id)| it.command(id)).collect();
    let expected = numbered().map(|(it, id)| model.apply(it, id, now_ms));
    let expected: Vec<_> = expected.collect();
    assert_eq!(channel.apply(&commands), expected);
    if let Some(request) = requests.iter().find(|it| !it.is_scheduled) {
        let keyed = KeyedRequest::of(&request.command(0)).unwrap();
        let found = find_stored_response(&channel.rows, keyed).unwrap();
        assert_eq!(found, model.repeat(request, now_ms));
    }
}

proptest! {
    #[test]
    fn keys_behave_like_a_map_and_leave_no_rows(steps in prop::collection::vec(step(), 1..50)) {
        let (mut channel, mut model) = (Channel::new(true), Model::default());
        for step in steps {
            match step {
                Step::Batch { packs_keys, requests } => {
                    channel.packs_keys = packs_keys;
                    check_batch(&mut channel, &mut model, &requests);
                }
                Step::Skip(messages) => {
                    channel.skip(messages);
                    model.head += messages;
                }
                Step::Wait(ms) => channel.clock_ms += ms,
                Step::Delete(_) if model.messages.is_empty() => {}
                Step::Delete(index) => {
                    let seq = *index.get(&model.messages);
                    channel.apply(&[delete(seq)]);
                    model.delete(seq);
                }
            }
        }
        channel.clock_ms += KEY_AGE_MS_MAX;
        (0..4).for_each(|_| channel.tick());
        prop_assert!(!channel.has_keys());
    }
}
