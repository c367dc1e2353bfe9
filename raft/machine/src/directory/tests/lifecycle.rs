//! Updates, deletions, and the keys that they release.

use std::collections::BTreeSet;

use super::*;
use crate::directory::deletion::{Deletion, PURGE_ROWS_MAX};
use crate::directory::rules::{Change, List};
use crate::directory::settings::{Description, Retention};
use crate::{OpResult, Operation};

const SERVER: Object = Object::Server([1; 16]);
const CHANNEL: Object = Object::Channel([1; 16], [2; 16]);
const TEN_MESSAGES: Retention = Retention {
    max_age_ms: None,
    max_messages: Some(10),
};

impl Directory {
    /// Returns a directory with [`SERVER`] and [`CHANNEL`].
    fn with_channel() -> Self {
        let mut directory = Directory::with_nodes(2, &[1, 2, 3]);
        directory.ask(&[create_server(1, "team"), create_channel(2, 1, "general")]);
        directory
    }

    fn run<O: Operation>(&mut self, command: Command<'_>) -> OpResult<O> {
        match &self.ask(&[command])[0] {
            Response::Applied(result) => result.decode::<O>().unwrap(),
            other => panic!("{other:?}"),
        }
    }

    fn update(
        &mut self,
        object: Object,
        key: Option<&str>,
        patch: Patch<'_>,
    ) -> OpResult<Update<'static>> {
        self.run::<Update<'_>>(Command::Update(Update { object, key, patch }))
    }

    fn delete(&mut self, object: Object, key: Option<&str>) -> Result<(), DeleteRejection> {
        self.run::<Delete<'_>>(Command::Delete(Delete { object, key }))
    }

    /// Repeats the creation of [`CHANNEL`].
    fn create_general(&mut self) -> Channel {
        let created = self.run::<CreateChannel<'_>>(create_channel(2, 1, "general"));
        created.unwrap()
    }

    fn log(&self) -> Vec<Deletion> {
        let numbers = 1..=deletion::count(self.rows()).unwrap();
        numbers
            .map(|number| deletion::at(self.rows(), number).unwrap())
            .collect()
    }

    fn replica_counts(&self) -> (u64, u64) {
        let nodes = nodes(self.rows()).unwrap();
        let sum = |count: fn(&Node) -> u64| nodes.iter().map(count).sum();
        (sum(|node| node.preferred), sum(|node| node.channels))
    }
}

fn named(name: &str) -> Patch<'_> {
    Patch {
        name: Some(name),
        ..Patch::default()
    }
}

fn keeping(retention: Option<Retention>) -> Patch<'static> {
    Patch {
        retention: Some(retention),
        ..Patch::default()
    }
}

fn rule(user: &str, object: Object, change: Change) -> Command<'_> {
    let scope = object.scope();
    Command::ChangeRule(ChangeRule {
        user,
        scope,
        change,
    })
}

#[test]
fn golden_commands() {
    let check = |command: Command<'_>, expected: &[&[u8]]| {
        assert_eq!(codec::encode(&command), expected.concat());
    };
    let patch = Patch {
        name: Some("abc"),
        topic: Some(None),
        data: None,
        retention: Some(Some(TEN_MESSAGES)),
    };
    let (object, key) = (SERVER, Some("k"));
    check(
        Command::Update(Update { object, key, patch }),
        &[
            &[6, 0],
            &[1; 16],
            b"\x01\x01k\x01\x03abc",
            &[1, 0, 0, 1, 1, 0, 1, 10],
        ],
    );
    let (object, key) = (CHANNEL, None);
    check(
        Command::Delete(Delete { object, key }),
        &[&[7, 1], &[1; 16], &[2; 16], &[0]],
    );
    check(
        Command::Purge(Purge { object: SERVER }),
        &[&[8, 0], &[1; 16]],
    );
}

#[test]
fn golden_rows() {
    let mut directory = Directory::with_channel();
    let patch = Patch {
        topic: Some(Some("t")),
        ..keeping(Some(TEN_MESSAGES))
    };
    directory.update(SERVER, None, patch).unwrap();
    directory.delete(CHANNEL, None).unwrap();
    let of_server = |tag: u8| [&[tag, 1][..], &[1; 16]].concat();
    let of_channel = |tag: u8| [&[tag, 2][..], &[1; 16], &[2; 16]].concat();
    let first = |tag: u8| [&[tag][..], &1_u64.to_be_bytes()].concat();
    let expected = [
        (of_server(0x1c), vec![1, 1, 1, b't', 0]),
        (of_server(0x1d), vec![1, 0, 1, 10]),
        (of_channel(0x1f), vec![1, 1]),
        (of_channel(0x21), vec![1, 0, 2, 1, 2, 1, 2]),
        (vec![0x23], vec![1, 1]),
        (first(0x24), vec![1, 1, 1]),
        (vec![0x25], vec![1, 1]),
        (first(0x26), [&[1, 0][..], &[1; 16]].concat()),
    ];
    let rows = directory.rows().state.clone().split_off(&vec![0x1c]);
    assert_eq!(Vec::from_iter(rows), expected);
    let id = uuid::Uuid::from_bytes(directory.create_general().id);
    assert_eq!(id.to_string(), "99884497-269a-84b1-bd48-e6dc4c5817cd");
}

#[test]
fn a_patch_keeps_absent_fields_and_clears_null_ones() {
    let mut directory = Directory::with_channel();
    let both = Patch {
        topic: Some(Some("news")),
        data: Some(Some("{}")),
        ..named("lobby")
    };
    directory.update(CHANNEL, None, both).unwrap();
    let no_topic = Patch {
        topic: Some(None),
        ..Patch::default()
    };
    directory.update(CHANNEL, None, no_topic).unwrap();
    let expected = Description {
        topic: None,
        data: Some("{}".into()),
    };
    assert_eq!(
        settings::of(directory.rows(), CHANNEL).unwrap().description,
        expected
    );
    assert_eq!(
        channel(directory.rows(), &[2; 16]).unwrap().unwrap().name,
        "lobby"
    );
    let elsewhere = Object::Channel([9; 16], [2; 16]);
    assert_eq!(
        directory.update(elsewhere, None, named("x")),
        Err(UpdateRejection::NotFound)
    );
}

#[test]
fn a_repeated_update_does_not_undo_a_later_one() {
    let mut directory = Directory::with_channel();
    for (key, name) in [("a", "first"), ("b", "second"), ("a", "first")] {
        directory.update(SERVER, Some(key), named(name)).unwrap();
    }
    let reused = directory.update(SERVER, Some("a"), named("third"));
    assert_eq!(reused, Err(UpdateRejection::KeyReused));
    assert_eq!(
        server(directory.rows(), &[1; 16]).unwrap().unwrap().name,
        "second"
    );
}

#[test]
fn a_channel_inherits_the_policy_unless_it_has_its_own() {
    let mut directory = Directory::with_channel();
    let mut check = |object, own, expected| {
        directory.update(object, None, keeping(own)).unwrap();
        let rows = directory.rows();
        assert_eq!(
            settings::effective_retention(rows, CHANNEL).unwrap(),
            expected
        );
        let revision = settings::retention_revision(rows).unwrap();
        assert_eq!(
            settings::retention_changed(rows, revision).unwrap(),
            Some(object)
        );
    };
    let a_second = Retention {
        max_age_ms: Some(1_000),
        max_messages: None,
    };
    check(SERVER, Some(TEN_MESSAGES), Some(TEN_MESSAGES));
    check(CHANNEL, Some(a_second), Some(a_second));
    check(CHANNEL, Some(Retention::default()), None);
    check(CHANNEL, None, Some(TEN_MESSAGES));
    check(SERVER, Some(Retention::default()), None);
    assert_eq!(settings::policies(directory.rows(), None, 9).unwrap(), []);
}

#[test]
fn only_the_object_that_holds_a_key_releases_it() {
    let mut directory = Directory::with_channel();
    directory.update(CHANNEL, None, named("general")).unwrap();
    assert_eq!(
        directory.create_general().object(),
        CHANNEL,
        "the name is the same"
    );

    directory.update(CHANNEL, None, named("archive")).unwrap();
    let second = directory.create_general();
    assert_ne!(second.object(), CHANNEL);
    directory.update(CHANNEL, None, named("attic")).unwrap();
    directory.delete(CHANNEL, None).unwrap();
    assert_eq!(directory.create_general(), second);

    directory.delete(second.object(), None).unwrap();
    let third = directory.create_general();
    assert!(![CHANNEL, second.object()].contains(&third.object()));
    assert!(third.group > second.group);
    assert_eq!(directory.create_general(), third);
}

#[test]
fn a_deleted_channel_is_gone_with_its_rules() {
    let mut directory = Directory::with_channel();
    directory.ask(&[
        rule("ann", CHANNEL, Change::Grant(3)),
        rule("ann", SERVER, Change::Grant(1)),
        rule("bob", CHANNEL, Change::Ban(true)),
    ]);
    assert!(!deletion::is_group_deleted(directory.rows(), 1).unwrap());
    directory.delete(CHANNEL, Some("k")).unwrap();
    directory.ask(&[rule("late", CHANNEL, Change::Grant(1))]);

    let rows = directory.rows();
    assert_eq!(channel(rows, &[2; 16]).unwrap(), None);
    assert_eq!(channels(rows, &[1; 16], None, 9).unwrap(), []);
    let deleted = [0, 1, 2].map(|group| deletion::is_group_deleted(rows, group).unwrap());
    assert_eq!(deleted, [false, true, false]);
    let counts = ["ann", "bob", "late"].map(|user| rules::of_user(rows, user).unwrap().len());
    assert_eq!(counts, [1, 0, 0]);
    assert_eq!(deletion::unpurged(rows).unwrap(), None);
    assert_eq!(directory.replica_counts(), (0, 0));

    assert_eq!(directory.delete(CHANNEL, Some("k")), Ok(()));
    for key in [None, Some("other")] {
        assert_eq!(
            directory.delete(CHANNEL, key),
            Err(DeleteRejection::NotFound)
        );
    }
    assert_eq!(directory.log(), [Deletion::Group(1)]);
}

#[test]
fn a_large_server_vanishes_at_once_and_is_purged_in_steps() {
    const CHANNELS: u64 = 300;
    // Ids of 0xff bytes test the ends of the key ranges.
    let (doomed, object) = ([0xff; 16], Object::Server([0xff; 16]));
    let mut directory = Directory::with_channel();
    directory.ask(&[
        create_server(0xff, "large"),
        rule("ann", CHANNEL, Change::Grant(1)),
    ]);
    let id = |number: u64| (u128::MAX - u128::from(number)).to_be_bytes();
    let commands = (0..CHANNELS).flat_map(|number| {
        let (id, server, name) = (id(number), doomed, "abc");
        let object = Object::Channel(server, id);
        let (key, patch) = (Some("k"), keeping(Some(TEN_MESSAGES)));
        [
            Command::CreateChannel(CreateChannel { id, server, name }),
            Command::Update(Update { object, key, patch }),
            rule("ann", object, Change::Ban(true)),
        ]
    });
    directory.ask(&Vec::from_iter(commands));
    directory.ask(&[rule("ann", object, Change::Grant(1))]);

    directory.delete(object, None).unwrap();
    assert_eq!(directory.log().len(), 1 + PURGE_ROWS_MAX);
    let rows = directory.rows();
    assert_eq!(channel(rows, &id(CHANNELS - 1)).unwrap(), None);
    assert!(deletion::is_group_deleted(rows, CHANNELS + 1).unwrap());
    let holders = deletion::holders(rows, object).unwrap();
    assert_eq!(holders.nodes, BTreeSet::from([1, 2, 3]));
    assert_eq!(holders.replicas_min, Some(2));
    assert_eq!(
        directory.ask(&[create_channel(7, 0xff, "late")]),
        [expect::no_such_server()]
    );

    directory.replicas.join();
    while let Some(object) = deletion::unpurged(directory.rows()).unwrap() {
        directory.ask(&[Command::Purge(Purge { object })]);
    }
    directory.ask(&[Command::Purge(Purge { object })]);
    let groups = (2..=CHANNELS + 1).map(Deletion::Group);
    let expected = [Deletion::Server(doomed)].into_iter().chain(groups);
    assert_eq!(directory.log(), Vec::from_iter(expected));
    assert_eq!(directory.replica_counts(), (1, 2));
    let rows = directory.rows();
    assert_eq!(deletion::holders(rows, object).unwrap(), holders);
    assert_eq!(rules::of_user(rows, "ann").unwrap().len(), 1);
    assert_eq!(
        rules::listed(rows, List::Grants, CHANNEL.scope(), "", 9)
            .unwrap()
            .len(),
        1
    );
    let is_its = |key: &&Vec<u8>| key.windows(16).any(|id| id == doomed);
    let tags: Vec<u8> = rows.state.keys().filter(is_its).map(|key| key[0]).collect();
    assert_eq!(
        tags,
        [0x1f, 0x21],
        "only the key's generation and the tombstone remain"
    );

    let again = directory.run::<CreateServer<'_>>(create_server(0xff, "large"));
    assert_ne!(again.unwrap().id, doomed);
}

#[test]
fn a_quota_has_golden_bytes_and_ends_with_its_server() {
    let mut directory = Directory::with_channel();
    let set = |object, channels| {
        let update = Update {
            object,
            key: Some("k"),
            patch: Patch::default(),
        };
        let quota = quotas::Quota {
            stored_bytes: Some(200),
            channels,
            write_bytes_per_second: Some(9),
        };
        Command::UpdateWithQuota(UpdateWithQuota { update, quota })
    };
    let golden: [&[u8]; 4] = [&[19, 0], &[1; 16], b"\x01\x01k\0\0\0\0", &[1, 200, 0, 1, 9]];
    assert_eq!(codec::encode(&set(SERVER, None)), golden.concat());
    assert_eq!(directory.ask(&[set(CHANNEL, None)]), [Response::Malformed]);
    for _ in 0..2 {
        assert_eq!(directory.run::<Update<'_>>(set(SERVER, None)), Ok(()));
    }
    let reused = directory.run::<Update<'_>>(set(SERVER, Some(1)));
    assert_eq!(reused, Err(UpdateRejection::KeyReused));
    let rows = directory.rows().state.range(vec![0x3a]..vec![0x3d]);
    let rows: Vec<_> = rows
        .map(|(key, value)| [&key[..], value].concat())
        .collect();
    let expected = [
        [&[0x3a, 1][..], &[1; 16], &[1, 1, 200, 0, 1, 9]].concat(),
        vec![0x3b, 1, 1],
        [&[0x3c, 0, 0, 0, 0, 0, 0, 0, 1, 1, 1][..], &[1; 16]].concat(),
    ];
    assert_eq!(rows, expected);
    assert_eq!(quotas::servers(directory.rows()).unwrap(), [[1; 16]]);

    directory.delete(SERVER, None).unwrap();
    assert!(quotas::servers(directory.rows()).unwrap().is_empty());
    assert_eq!(quotas::changed(directory.rows(), 2).unwrap(), Some([1; 16]));
}
