//! Resent parts get their original responses, from both state machines.

use bytes::Bytes;
use proptest::prelude::*;

use super::*;
use crate::channel::{
    self, Blanker, Delete, Edit, Extended, Extras, LogicalHash, Post, React, StateWrite, Transact,
    Transaction,
};
use crate::directory::{self, CreateChannel, CreateServer, CreateWithMembers, SetNodes};
use crate::testing::{Replicas, Rows, encode_part_keeping};
use crate::{Batch, Kind, Part, SessionId};

const CHANNEL_TAG: u8 = 0x18;
const DIRECTORY_TAG: u8 = 0x37;

/// A group, and a session that writes to it.
struct Group {
    replicas: Replicas,
    session: SessionId,
    next: u64,
    now_ms: u64,
}

impl Group {
    fn new(kind: Kind) -> Group {
        Group {
            replicas: Replicas::new(kind),
            session: SessionId {
                node: 7,
                sequence: 1,
            },
            next: 1,
            now_ms: 5,
        }
    }

    /// Applies the session's next part, and returns it with its responses.
    fn send(&mut self, kept_parts: u8, commands: &[impl Encode]) -> (Bytes, Vec<Response>) {
        let part = encode_part_keeping(self.session, self.next, kept_parts, commands).unwrap();
        self.next += commands.len() as u64;
        let responses = self.apply(&part);
        (part, responses)
    }

    fn apply(&mut self, part: &Bytes) -> Vec<Response> {
        let payload = Batch::concat(self.now_ms, std::slice::from_ref(part)).unwrap();
        self.replicas.apply(&payload).responses
    }

    fn rows_with(&self, tag: u8) -> Vec<(Vec<u8>, Vec<u8>)> {
        let rows = self.replicas.rows().state.clone().into_iter();
        rows.filter(|(key, _)| key[0] == tag).collect()
    }
}

fn plain_post(id: u8) -> Post<'static> {
    Post {
        id: [id; 16],
        username: "ada",
        body: "text",
        key: None,
        expected_head: None,
        reply_to: None,
    }
}

fn post(id: u8) -> channel::Command<'static> {
    channel::Command::Post(plain_post(id))
}

fn rejected_post() -> channel::Command<'static> {
    channel::Command::Post(Post {
        expected_head: Some(999),
        ..plain_post(0)
    })
}

/// Returns a command of the given kind, which may be accepted or rejected.
fn command((kind, number): (u8, u8)) -> channel::Command<'static> {
    use channel::Command;
    let seq = u64::from(number);
    match kind {
        0..4 => post(number),
        4 => rejected_post(),
        5 => Command::ExtendedPost(Extended {
            base: Post {
                key: Some("key"),
                ..plain_post(number)
            },
            extras: Extras::default(),
        }),
        6 => Command::Edit(Edit {
            seq,
            author: "ada",
            text: Some("edited"),
            data: None,
            key: None,
            bytes_max: 100,
        }),
        7 => Command::Delete(Delete { seq, author: None }),
        8 => Command::React(React {
            seq,
            username: "ada",
            reaction: "wave",
            is_on: true,
            key: None,
        }),
        _ => Command::Transact(Transact {
            transaction: Transaction {
                conditions: Vec::new(),
                writes: (0..number)
                    .map(|key| (key.to_string().into(), StateWrite::Add(1 << 40)))
                    .collect(),
            },
            username: "ada",
            key: ["a", "b", "c"][usize::from(number % 3)],
            message: None,
            is_recall: false,
        }),
    }
}

#[test]
fn golden_rows() {
    let mut group = Group::new(Kind::Channel);
    group.send(1, &[post(1), post(2), post(3)]);
    group.send(2, &[post(4), rejected_post(), rejected_post()]);
    let progress = [3, 1, 6];
    let (inline, in_row) = ([1, 0, 3, 1, 1, 5], [4, 1, 0]);
    let session = [&progress[..], &[2], &inline, &in_row].concat();
    assert_eq!(
        group.rows_with(2),
        [(vec![2, 0, 0, 0, 0, 0, 0, 0, 7], session)]
    );
    let runs = [&[1, 2][..], &[1, 1, 4, 5], &[2, 0, 1, 4]].concat();
    let key = vec![CHANNEL_TAG, 0, 0, 0, 0, 0, 0, 0, 7, 0];
    assert_eq!(group.rows_with(CHANNEL_TAG), [(key, runs)]);

    let mut group = Group::new(Kind::Directory);
    let (id, name) = ([9; 16], "abc");
    let create = directory::Command::CreateServer(CreateServer { id, name });
    group.send(1, &[create]);
    let session = [&[3, 1, 1, 1][..], &[1, 0, 1, 2, 3], &id, &[0]].concat();
    assert_eq!(group.rows_with(2)[0].1, session);
}

#[test]
fn a_part_that_keeps_no_results_has_the_released_rows_and_responses() {
    let mut group = Group::new(Kind::Channel);
    let (part, _) = group.send(0, &[post(1), rejected_post()]);
    assert_eq!(group.apply(&part), vec![Response::Repeated; 2]);
    assert_eq!(group.rows_with(2)[0].1, [2, 1, 2]);
    assert_eq!(group.rows_with(CHANNEL_TAG), []);
}

#[test]
fn a_later_part_or_a_new_session_deletes_results_but_time_does_not() {
    let mixed = [post(1), rejected_post()];
    let mut group = Group::new(Kind::Channel);
    let (confirmed, _) = group.send(1, &mixed);
    group.send(1, &[post(2)]);
    assert_eq!(group.apply(&confirmed), vec![Response::Repeated; 2]);
    assert_eq!(group.rows_with(CHANNEL_TAG), []);

    group.send(2, &mixed);
    (group.session.sequence, group.next) = (2, 1);
    let (part, responses) = group.send(KEPT_PARTS_MAX, &[rejected_post(), post(3)]);
    assert_eq!(group.apply(&part), responses);
    assert_eq!(group.rows_with(CHANNEL_TAG).len(), 1);

    (group.session.node, group.next) = (8, 1);
    group.now_ms += 1_000 * 86_400_000;
    group.send(1, &[post(4)]);
    assert_eq!(group.apply(&part), responses);
}

#[test]
fn a_creation_gets_its_record_again_although_no_name_is_stored() {
    use directory::Command;
    let mut group = Group::new(Kind::Directory);
    let (server, name) = ([1; 16], "secret");
    let channel = |id| CreateChannel {
        id: [id; 16],
        server,
        name,
    };
    let nodes = SetNodes {
        replication: 1,
        nodes: vec![(1, None)],
    };
    let with_members = CreateWithMembers {
        channel: channel(3),
        avoided: directory::Avoided::default(),
        visibility: directory::visibility::Visibility::Private,
        members: vec![("ada", 0)],
    };
    let (part, responses) = group.send(
        1,
        &[
            Command::SetNodes(nodes),
            Command::CreateServer(CreateServer { id: server, name }),
            Command::CreateChannel(channel(2)),
            Command::CreateChannelAvoiding(directory::CreateChannelAvoiding {
                channel: channel(4),
                avoided: directory::Avoided::default(),
            }),
            Command::CreateWithMembers(with_members),
        ],
    );
    let names = |bytes: &[u8]| bytes.windows(6).filter(|it| *it == b"secret").count();
    assert_eq!(names(&crate::encode_responses(&responses)), 4);
    assert_eq!(group.apply(&part), responses);

    let reused = CreateServer {
        id: server,
        name: "other",
    };
    let (part, _) = group.send(2, &[Command::CreateServer(reused)]);
    let unnamed = directory::Server {
        id: server,
        name: String::new(),
    };
    let unnamed = Response::of::<CreateServer<'_>>(&Ok(unnamed));
    assert_eq!(group.apply(&part), [unnamed]);

    let rows = [group.rows_with(2), group.rows_with(DIRECTORY_TAG)].concat();
    assert_eq!(rows.len(), 2);
    assert!(rows.iter().all(|(_, value)| names(value) == 0));
}

#[test]
fn results_change_neither_the_logical_hash_nor_a_restored_channel() {
    let [without, with] = [0, 1].map(|kept_parts| {
        let mut group = Group::new(Kind::Channel);
        group.send(kept_parts, &[post(1), rejected_post()]);
        group.replicas.rows().clone()
    });
    assert_ne!(without, with);
    let hash = |rows: &Rows| {
        let mut hash = LogicalHash::default();
        for (key, value) in &rows.state {
            hash.add_row(key, value).unwrap();
        }
        hash.finish()
    };
    assert_eq!(hash(&without), hash(&with));
    let restored = |rows: &Rows| {
        let (mut overlay, mut restored) = (Overlay::new(rows), rows.clone());
        channel::adapt_restored(&mut overlay, &[]).unwrap();
        restored.apply(overlay.into_writes());
        restored
    };
    assert_eq!(restored(&without), restored(&with));
}

#[test]
fn erasure_keeps_the_header_of_a_part() {
    let mut group = Group::new(Kind::Channel);
    let (part, _) = group.send(3, &[rejected_post()]);
    let (rows, index) = (group.replicas.rows(), group.replicas.applied());
    let blanked = Blanker::new(None).blank(rows, index, &rows.log[&index]);
    let blanked = blanked.unwrap().unwrap();
    let header = Batch::read(&blanked).unwrap().parts()[0].header();
    assert_eq!(header, Part::peek(&part).ok());
}

proptest! {
    /// The replicas also restart and start from snapshots, so this checks that the rows survive a round trip.
    #[test]
    fn every_unconfirmed_part_gets_its_original_responses(
        parts in proptest::collection::vec(
            (0..2 * KEPT_PARTS_MAX, proptest::collection::vec((0..10_u8, 1..8_u8), 1..6)), 1..12),
    ) {
        let mut group = Group::new(Kind::Channel);
        let mut unconfirmed = VecDeque::new();
        for (wanted, commands) in parts {
            let earlier = usize::from(wanted.min(KEPT_PARTS_MAX - 1)).min(unconfirmed.len());
            unconfirmed.drain(..unconfirmed.len() - earlier);
            let commands: Vec<_> = commands.into_iter().map(command).collect();
            unconfirmed.push_back(group.send(earlier as u8 + 1, &commands));
            prop_assert!(group.rows_with(CHANNEL_TAG).len() <= unconfirmed.len());
        }
        group.replicas.join();
        let rows = group.replicas.rows().clone();
        for (part, responses) in &unconfirmed {
            prop_assert_eq!(&group.apply(part), responses);
        }
        prop_assert_eq!(group.replicas.rows(), &rows);
    }
}
