//! Relations against a model, and their removal with a channel.

use std::ops::Bound;

use super::*;
use crate::directory::departures::{self, DEPARTURES_KEPT};
use crate::directory::members::{Change, Member, Relation};
use crate::directory::rules::{self, List, MANAGE, READ, WRITE};
use crate::directory::visibility::Visibility;

const SERVER: [u8; 16] = [1; 16];
/// One name is a prefix of the next.
const USERS: [&str; 3] = ["a", "ab", "ü"];
const RAISE: Command<'static> = Command::RaiseLevel(RaiseLevel {
    level: MEMBERS_LEVEL,
});

fn ids(visibility: Visibility) -> members::ChannelIds {
    (SERVER, [2 + visibility as u8; 16])
}

fn scope(visibility: Visibility) -> Scope {
    Scope::Channel(SERVER, ids(visibility).1)
}

fn create(visibility: Visibility, members: Vec<(&str, u8)>) -> Command<'_> {
    Command::CreateWithMembers(CreateWithMembers {
        channel: CreateChannel {
            id: ids(visibility).1,
            server: SERVER,
            name: "abc",
        },
        avoided: Avoided::default(),
        visibility,
        members,
    })
}

fn change(user: &str, visibility: Visibility, change: Change) -> Command<'_> {
    Command::ChangeMember(ChangeMember {
        user,
        channel: ids(visibility),
        change,
    })
}

/// Returns a directory with one channel of each visibility, whose only member is the first user.
fn with_channels() -> Directory {
    let mut directory = Directory::with_nodes(1, &[1]);
    directory.ask(&[RAISE, create_server(1, "team")]);
    directory.ask(&Visibility::ALL.map(|visibility| create(visibility, vec![(USERS[0], 0)])));
    directory
}

fn names(directory: &Directory, list: List, scope: Scope) -> Vec<String> {
    let listed = rules::listed(directory.rows(), list, scope, "", usize::MAX).unwrap();
    listed.into_iter().map(|(user, _)| user).collect()
}

/// Returns the rows whose tag is in a range.
fn rows_of(directory: &Directory, first: u8, last: u8) -> Vec<crate::Row> {
    let (from, to) = (
        Bound::Included(&[first][..]),
        Bound::Excluded(&[last + 1][..]),
    );
    directory
        .rows()
        .scan(Table::State, from, to, Order::Ascending, 10_000)
        .unwrap()
}

#[test]
fn golden_commands_and_rows() {
    let (server, id) = ids(Visibility::Private);
    let commands = [
        RAISE,
        create_server(1, "team"),
        create(Visibility::Private, vec![("a", MANAGE)]),
        change("a", Visibility::Private, Change::Read { seq: 9 }),
        Command::SetDisplayName(SetDisplayName {
            user: "a",
            display_name: "A",
            issued_ms: 7,
        }),
    ];
    let avoided = codec::encode(&Avoided::default());
    assert_eq!(
        codec::encode(&commands[2]),
        [
            &[12][..],
            &id,
            &server,
            b"\x03abc",
            &avoided,
            b"\x01\x01\x01a\x04"
        ]
        .concat()
    );
    assert_eq!(
        codec::encode(&commands[3]),
        [&b"\x0d\x01a"[..], &server, &id, &[4, 9]].concat()
    );
    assert_eq!(codec::encode(&commands[4]), b"\x0e\x01a\x01A\x07");

    let mut directory = Directory::with_nodes(1, &[1]);
    directory.ask(&commands);
    let around = |before: &[u8], after: &[u8]| [before, &server, &id, after].concat();
    let slot = |number| vec![0x32, 0, 0, 0, 0, 0, 0, 0, number];
    let expected = [
        (around(b"\x2e\x00\x01a", b""), vec![1, 7, 0, 1, 9, 0]),
        (around(&[0x2f, 2], b"a"), vec![1, 1]),
        (b"\x30a".to_vec(), vec![1, 1]),
        (vec![0x31], vec![1, 2]),
        (slot(1), around(b"\x01\x01\x01a", b"")),
        (slot(2), around(b"\x01\x02\x01a", b"")),
        (vec![0x33], vec![1]),
        (b"\x34a".to_vec(), b"\x01\x01A\x07".to_vec()),
    ];
    assert_eq!(rows_of(&directory, 0x2e, 0x34), expected);
    let key = [&[0x12][..], &server, &[0x40, 0, 0, 0, 0, 0, 0, 2]].concat();
    assert_eq!(rows_of(&directory, 0x12, 0x12)[0].0, key);
}

#[test]
fn a_rule_from_an_earlier_level_moves_to_its_relation_when_it_changes() {
    let mut directory = Directory::with_nodes(1, &[1]);
    let scope = scope(Visibility::Public);
    let rule = |change| {
        Command::ChangeRule(ChangeRule {
            user: "a",
            scope,
            change,
        })
    };
    let setup = [
        create_server(1, "team"),
        create_channel(2, 1, "abc"),
        rule(rules::Change::Grant(WRITE)),
        RAISE,
    ];
    directory.ask(&setup);
    let rule_now = |directory: &Directory| {
        let found = rules::in_scope(directory.rows(), "a", scope).unwrap();
        found
            .iter()
            .map(|rule| (rule.rights, rule.is_banned))
            .collect::<Vec<_>>()
    };
    assert_eq!(rule_now(&directory), [(WRITE, false)]);
    directory.ask(&[rule(rules::Change::Ban(true))]);
    assert_eq!(rule_now(&directory), [(WRITE, true)]);
    assert_eq!(rules::of_user(directory.rows(), "a").unwrap(), []);
    directory.ask(&[
        rule(rules::Change::Grant(0)),
        rule(rules::Change::Ban(false)),
    ]);
    assert_eq!(rows_of(&directory, 0x17, 0x19), []);
    assert_eq!(rows_of(&directory, 0x2e, 0x30), []);
}

#[test]
fn a_purge_leaves_no_relation() {
    let users: Vec<_> = (0..deletion::PURGE_ROWS_MAX)
        .map(|number| number.to_string())
        .collect();
    let mut directory = with_channels();
    for visibility in Visibility::ALL {
        let joins = users
            .iter()
            .map(|user| change(user, visibility, Change::Join { head: 0 }));
        directory.ask(
            &joins
                .chain([change("banned", visibility, Change::Ban(true))])
                .collect::<Vec<_>>(),
        );
    }
    for object in [
        Object::Channel(SERVER, ids(Visibility::Private).1),
        Object::Server(SERVER),
    ] {
        directory.ask(&[Command::Delete(Delete { object, key: None })]);
        directory.ask(&[change(
            "late",
            Visibility::Private,
            Change::Join { head: 0 },
        )]);
        while deletion::unpurged(directory.rows()).unwrap().is_some() {
            directory.ask(&[Command::Purge(Purge { object })]);
        }
        assert!(names(&directory, List::Members, scope(Visibility::Private)).is_empty());
    }
    assert_eq!(rows_of(&directory, 0x17, 0x19), []);
    assert_eq!(rows_of(&directory, 0x2e, 0x30), []);
}

fn mark_read<'a>(marks: &[(Visibility, &'a str, u64)]) -> Command<'a> {
    let mut operation = MarkRead::default();
    for &(visibility, user, seq) in marks {
        operation.push(ids(visibility), user, seq);
    }
    Command::MarkRead(operation)
}

#[test]
fn golden_batch_of_marks() {
    let command = mark_read(&[(Visibility::Public, "a", 9), (Visibility::Public, "ab", 7)]);
    let (server, id) = ids(Visibility::Public);
    assert_eq!(
        codec::encode(&command),
        [&[18, 1][..], &server, &id, b"\x02\x01a\x09\x02ab\x07"].concat()
    );
    let mut directory = with_channels();
    directory.ask(&[command]);
    assert_eq!(rows_of(&directory, 0x3d, 0x3d), [(vec![0x3d], vec![1, 2])]);
}

#[test]
fn a_batch_of_marks_only_advances_the_marks_of_members() {
    use Visibility::{Direct, Private, Public};
    let mut directory = with_channels();
    let others = |directory: &Directory| rows_of(directory, 0x2f, 0x36);
    let before = others(&directory);
    directory.ask(&[mark_read(&[
        (Public, "a", 9),
        (Public, "a", 4),
        (Public, "ab", 5),
        (Direct, "a", 2),
    ])]);
    let too_many = [(Private, "a", 1); MARKS_PER_COMMAND_MAX + 1];
    directory.ask(&[mark_read(&too_many)]);
    let mark = |user, visibility| {
        let relation = members::relation(directory.rows(), user, ids(visibility)).unwrap();
        relation.map(|it| it.member.unwrap().read_seq)
    };
    assert_eq!(Visibility::ALL.map(|it| mark("a", it)), [9, 0, 2].map(Some));
    assert_eq!(mark("ab", Public), None);
    assert_eq!(others(&directory), before, "no change log has an entry");
}

#[test]
fn read_marks_overwrite_a_bounded_number_of_rows() {
    let mut directory = with_channels();
    let marks = |from: u64| {
        (from..from + 2_048).map(|seq| change("a", Visibility::Public, Change::Read { seq }))
    };
    let mut sizes = Vec::new();
    for round in 0..4 {
        directory.ask(&marks(1 + round * 2_048).collect::<Vec<_>>());
        sizes.push(rows_of(&directory, 0x10, 0x34).len());
    }
    assert_eq!(sizes[1], sizes[3]);
    let revision = members::revision(directory.rows()).unwrap();
    let changed = |age| members::changed(directory.rows(), revision - age).unwrap();
    assert_eq!(
        changed(members::CHANGES_KEPT - 1),
        Some(("a".to_owned(), ids(Visibility::Public)))
    );
    assert_eq!(changed(members::CHANGES_KEPT), None);
}

const RAISE_TO_DEPARTURES: Command<'static> = Command::RaiseLevel(RaiseLevel {
    level: DEPARTURES_LEVEL,
});

#[test]
fn departures_are_the_changes_that_take_a_channel_off_a_list() {
    use Visibility::{Direct, Private, Public};
    let (join, leave) = (Change::Join { head: 1 }, |head| Change::Leave { head });
    let grant = |rights| Change::Grant { rights, head: 1 };
    let mut directory = with_channels();
    directory.ask(&[change("a", Public, leave(1))]);
    assert_eq!(rows_of(&directory, 0x35, 0x36), [], "below the level");
    directory.ask(&[RAISE_TO_DEPARTURES]);
    let mut count = 0;
    for (visibility, it, is_departure) in [
        (Public, join, false),
        (Public, Change::Read { seq: 2 }, false),
        (Public, Change::Ban(true), true),
        (Public, leave(1), false),
        (Public, Change::Ban(false), false),
        (Public, grant(READ), false),
        (Public, grant(0), true),
        (Private, leave(1), true),
        (Private, Change::Ban(true), false),
        (Direct, leave(1), true),
        (Direct, leave(2), true),
        (Direct, Change::Ban(true), false),
        (Direct, Change::Ban(false), false),
        (Direct, join, false),
        (Direct, Change::Ban(true), true),
    ] {
        directory.ask(&[change("a", visibility, it)]);
        let found = departures::after(directory.rows(), count).unwrap();
        let kept = found.kept.iter().map(|it| (it.user.as_str(), it.channel));
        let expected = is_departure.then_some(("a", ids(visibility)));
        assert!(kept.eq(expected), "{visibility:?} {it:?}");
        count = found.last;
    }
}

#[test]
fn departures_overwrite_a_bounded_number_of_rows() {
    let mut directory = with_channels();
    directory.ask(&[RAISE_TO_DEPARTURES]);
    for head in 0..=DEPARTURES_KEPT {
        directory.ask(&[change("a", Visibility::Direct, Change::Leave { head })]);
    }
    for (seen, last_lost) in [(0, Some(1)), (1, None)] {
        let found = departures::after(directory.rows(), seen).unwrap();
        assert_eq!(found.last_lost, last_lost);
        assert!(
            found
                .kept
                .iter()
                .map(|it| it.number)
                .eq(2..=DEPARTURES_KEPT + 1)
        );
    }
    assert_eq!(
        rows_of(&directory, 0x36, 0x36).len() as u64,
        DEPARTURES_KEPT
    );
}

#[test]
fn golden_departure_rows() {
    let mut directory = with_channels();
    let leave = change("a", Visibility::Public, Change::Leave { head: 0 });
    directory.ask(&[RAISE_TO_DEPARTURES, leave]);
    let departure = [&[1, 1, 1, b'a'][..], &SERVER, &[2; 16]].concat();
    assert_eq!(
        rows_of(&directory, 0x35, 0x36),
        [
            (vec![0x35], vec![1, 1]),
            (vec![0x36, 0, 0, 0, 0, 0, 0, 0, 1], departure)
        ]
    );
}

fn any_change() -> impl Strategy<Value = Change> {
    prop_oneof![
        (0..8_u8, 0..9_u64).prop_map(|(rights, head)| Change::Grant { rights, head }),
        any::<bool>().prop_map(Change::Ban),
        (0..9_u64).prop_map(|head| Change::Join { head }),
        (0..9_u64).prop_map(|head| Change::Leave { head }),
        (0..9_u64).prop_map(|seq| Change::Read { seq }),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: proptest::test_runner::RngSeed::Fixed(48), ..ProptestConfig::default() })]

    #[test]
    fn lists_agree_with_relations_and_marks_never_move_back(
        steps in prop::collection::vec((0..3_usize, 0..3_usize, any_change()), 0..30),
    ) {
        let mut directory = with_channels();
        let relation = |directory: &Directory, user, visibility| {
            members::relation(directory.rows(), user, ids(visibility)).unwrap().unwrap_or_default()
        };
        for (user, visibility, step) in steps {
            let (user, visibility) = (USERS[user], Visibility::ALL[visibility]);
            let before = relation(&directory, user, visibility);
            directory.ask(&[change(user, visibility, step)]);
            let after = relation(&directory, user, visibility);
            if let (Some(Member { read_seq: old, .. }), Some(new)) = (before.member, after.member) {
                prop_assert!(new.read_seq >= old);
            }
            match visibility {
                Visibility::Public if !matches!(step, Change::Grant { .. }) => prop_assert_eq!(after.rights, before.rights),
                Visibility::Public => {}
                Visibility::Private => prop_assert_eq!(after.member.is_some(), rules::allows_reading(after.rights)),
                Visibility::Direct => {
                    let expected = if user == USERS[0] { READ | WRITE } else { 0 };
                    prop_assert_eq!((after.rights, after.member.is_some()), (expected, expected != 0));
                }
            }
        }
        for visibility in Visibility::ALL {
            let users = |has: fn(Relation) -> bool| USERS.into_iter().filter(|user| has(relation(&directory, user, visibility))).collect::<Vec<_>>();
            prop_assert_eq!(names(&directory, List::Members, scope(visibility)), users(|it| it.member.is_some()));
            prop_assert_eq!(names(&directory, List::Grants, scope(visibility)), users(|it| it.rights != 0));
            prop_assert_eq!(names(&directory, List::Bans, scope(visibility)), users(|it| it.is_banned));
        }
        for user in USERS {
            let all = Visibility::ALL.map(|visibility| (ids(visibility), relation(&directory, user, visibility)));
            let stored: Vec<_> = all.into_iter().filter(|(_, it)| *it != Relation::default()).collect();
            prop_assert_eq!(members::of_user(directory.rows(), user, Some(SERVER), None, 9).unwrap(), stored);
        }
    }
}
