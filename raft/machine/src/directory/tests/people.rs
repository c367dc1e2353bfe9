//! Server members, removals, invitations, blocks, external ids and user deletions.

use std::collections::BTreeSet;
use std::ops::Bound;

use super::*;
use crate::directory::invites::{AcceptRejection, CodeHash, INVITES_MAX, Invite};
use crate::directory::members::Change;
use crate::directory::rules::{List, READ, WRITE};
use crate::directory::server_members::{REMOVAL_ROWS_MAX, Removals};
use crate::directory::tasks::{Fence, Subject, Task};
use crate::directory::user_deletions::{
    Removed, Stage, USER_DELETIONS_MAX, UserDeletion, UserDeletionRejection,
};
use crate::directory::visibility::Visibility;
use crate::{OpResult, Operation, ScanCursor};

const SERVER: [u8; 16] = [1; 16];
const HASH: CodeHash = CodeHash([9; 32]);
/// More than one command of a removal rewrites.
const CHANNELS: u16 = REMOVAL_ROWS_MAX as u16 + 3;
const ADD: Command<'static> = Command::AddToServer(AddToServer {
    server: SERVER,
    user: "cy",
});
const REMOVE: Command<'static> = Command::RemoveFromServer(RemoveFromServer {
    server: SERVER,
    user: "cy",
});
const CONTINUE: Command<'static> = Command::ContinueRemoval(ContinueRemoval);

fn ids(number: u16) -> members::ChannelIds {
    (SERVER, (u128::from(number) + 1).to_be_bytes())
}

fn team(is_members_only: bool) -> Directory {
    let mut directory = Directory::with_nodes(1, &[1]);
    let level = PEOPLE_LEVEL;
    directory.ask(&[
        Command::RaiseLevel(RaiseLevel { level }),
        Command::CreateServerWith(CreateServerWith {
            server: CreateServer {
                id: SERVER,
                name: "team",
            },
            external_id: Some("acme"),
            is_members_only,
            member: Some("ada"),
        }),
    ]);
    directory
}

/// Creates a channel on behalf of the first user.
fn create<'a>(number: u16, visibility: Visibility, users: &[&'a str]) -> Command<'a> {
    Command::CreateAdmitting(CreateAdmitting {
        creation: Box::new(CreateWithMembers {
            channel: CreateChannel {
                id: ids(number).1,
                server: SERVER,
                name: "abc",
            },
            avoided: Avoided::default(),
            visibility,
            members: users.iter().map(|user| (*user, 0)).collect(),
        }),
        admission: Some(Admission {
            sponsor: users.first().copied(),
            manager: None,
        }),
        external_id: Some("doc"),
        former_users: Vec::new(),
    })
}

fn change(number: u16, change: Change) -> Command<'static> {
    Command::AdmitMember(AdmitMember {
        change: ChangeMember {
            user: "cy",
            channel: ids(number),
            change,
        },
        admission: Admission::default(),
    })
}

fn invite(hash: CodeHash, expires_ms: Option<u64>, uses_max: Option<u32>) -> Command<'static> {
    let invite = Invite {
        hash,
        created_ms: 1,
        created_by: Some("cy".to_owned()),
        expires_ms,
        uses_max,
        uses: 0,
    };
    let server = SERVER;
    Command::CreateInvite(CreateInvite { server, invite })
}

fn accept(hash: CodeHash, user: &str) -> Command<'_> {
    let server = SERVER;
    Command::AcceptInvite(AcceptInvite { server, hash, user })
}

fn block<'a>(blocker: &'a str, blocked: &'a str, is_on: bool) -> Command<'a> {
    Command::SetBlock(SetBlock {
        blocker,
        blocked,
        is_on,
    })
}

#[track_caller]
fn assert_result<O: Operation>(
    directory: &mut Directory,
    command: Command<'_>,
    result: OpResult<O>,
) {
    assert_eq!(directory.ask(&[command]), [Response::of::<O>(&result)]);
}

fn rights(directory: &Directory, user: &str, number: u16) -> u8 {
    let relation = members::relation(directory.rows(), user, ids(number)).unwrap();
    relation.map_or(0, |it| it.rights)
}

/// Returns the rows of this file's features.
fn own_rows(directory: &Directory) -> Vec<crate::Row> {
    let (from, to) = (Bound::Included(&[0x48][..]), Bound::Excluded(&[0x50][..]));
    let rows = directory.rows();
    rows.scan(Table::State, from, to, Order::Ascending, 100)
        .unwrap()
}

#[test]
fn golden_commands_and_rows() {
    // The position of the first of these commands.
    let first = codec::encode(&ADD)[0];
    assert_eq!(first, 27);
    let check = |command: Command<'_>, offset: u8, expected: &[&[u8]]| {
        let expected = [&[first + offset][..], &expected.concat()].concat();
        assert_eq!(codec::encode(&command), expected);
    };
    check(ADD, 0, &[&SERVER, b"\x02cy"]);
    check(REMOVE, 1, &[&SERVER, b"\x02cy"]);
    check(CONTINUE, 2, &[]);
    let stored_invite = [&HASH.0[..], b"\x01\x01\x02cy\x01\x07\x00\x00"].concat();
    check(invite(HASH, Some(7), None), 3, &[&SERVER, &stored_invite]);
    check(accept(HASH, "a"), 5, &[&SERVER, &HASH.0, b"\x01a"]);
    check(block("a", "b", true), 6, &[b"\x01a\x01b\x01"]);
    let join = change(0, Change::Join { head: 7 });
    check(join, 9, &[b"\x02cy", &SERVER, &ids(0).1, &[2, 7, 0, 0]]);

    let mut directory = team(true);
    directory.ask(&[invite(HASH, Some(7), None), block("a", "b", true)]);
    let of_server = |tag: u8, rest: &[u8]| [&[tag, 1][..], &SERVER, rest].concat();
    let expected = [
        (of_server(0x48, &[]), vec![1]),
        (vec![0x49], vec![1]),
        (
            of_server(0x4c, &HASH.id()),
            [&[1][..], &stored_invite].concat(),
        ),
        (of_server(0x4d, &[]), b"\x01\x04acme".to_vec()),
        (b"\x4e\x00\x01ab".to_vec(), vec![1]),
        (b"\x4fa".to_vec(), vec![1, 1, 0, 2]),
        (b"\x4fb".to_vec(), vec![1, 0, 1, 3]),
    ];
    assert_eq!(own_rows(&directory), expected);

    let (object, key) = (Object::Server(SERVER), None);
    directory.ask(&[
        create(0, Visibility::Public, &[]),
        Command::Delete(Delete { object, key }),
        block("a", "b", false),
    ]);
    assert_eq!(own_rows(&directory), [(vec![0x49], vec![1])]);
}

#[test]
fn only_members_who_have_not_blocked_the_sponsor_are_added() {
    use AdmissionRejection::{Blocked, NotAMember};
    let mut directory = team(true);
    let with_cy = || create(1, Visibility::Private, &["ada", "cy"]);
    directory.ask(&[create(0, Visibility::Private, &["ada"])]);
    assert_result::<CreateAdmitting<'_>>(&mut directory, with_cy(), Err(NotAMember));
    let join = change(0, Change::Join { head: 0 });
    assert_result::<AdmitMember<'_>>(&mut directory, join.clone(), Err(NotAMember));
    directory.ask(&[ADD, block("cy", "ada", true)]);
    assert_result::<CreateAdmitting<'_>>(&mut directory, with_cy(), Err(Blocked));
    assert_eq!(channel(directory.rows(), &ids(1).1).unwrap(), None);
    directory.ask(&[join, block("cy", "ada", false), with_cy()]);
    assert_eq!(
        [0, 1].map(|it| rights(&directory, "cy", it)),
        [READ | WRITE; 2]
    );
}

/// Applies each step, and checks the users who are in the conversation afterwards.
#[track_caller]
fn check_conversation(users: &[&str], steps: &[(&[Command<'_>], &[&str])]) {
    let mut directory = team(false);
    directory.ask(&[ADD, create(0, Visibility::Direct, users)]);
    for (commands, expected) in steps {
        directory.ask(commands);
        let inside = users
            .iter()
            .filter(|it| rights(&directory, it, 0) == READ | WRITE);
        assert_eq!(&Vec::from_iter(inside.copied()), expected, "{commands:?}");
        let scope = Scope::Channel(SERVER, ids(0).1);
        let listed = rules::listed(directory.rows(), List::Members, scope, "", 9);
        assert_eq!(listed.unwrap().len(), users.len());
    }
}

#[test]
fn only_a_user_who_has_stayed_readmits_a_former_one() {
    for users in [&["ada", "cy"][..], &["ada", "bo", "cy"]] {
        let reversed: Vec<_> = users.iter().rev().copied().collect();
        let by_ada = || create(0, Visibility::Direct, users);
        let by_cy = || create(0, Visibility::Direct, &reversed);
        let (join, others) = (
            change(0, Change::Join { head: 0 }),
            &users[..users.len() - 1],
        );
        check_conversation(
            users,
            &[
                (&[REMOVE, by_ada(), join], others),
                (&[ADD], others),
                (&[by_ada()], users),
                (&[REMOVE, ADD, by_cy(), by_cy()], others),
                // A further removal withdraws the request to return.
                (&[REMOVE, by_ada()], others),
                (&[by_cy(), by_ada()], users),
            ],
        );
    }
}

#[test]
fn if_nobody_has_stayed_all_return_once_all_have_asked() {
    let open = |users| create(0, Visibility::Direct, users);
    let (server, user) = (SERVER, "ada");
    let remove_ada = Command::RemoveFromServer(RemoveFromServer { server, user });
    let add_ada = Command::AddToServer(AddToServer { server, user });
    check_conversation(
        &["ada", "cy"],
        &[
            (
                &[REMOVE, remove_ada, ADD, add_ada, open(&["cy", "ada"])],
                &[],
            ),
            (&[open(&["ada", "cy"])], &["ada", "cy"]),
        ],
    );
    check_conversation(&["cy"], &[(&[REMOVE], &[]), (&[open(&["cy"])], &["cy"])]);
}

fn is_cancelled(rows: &dyn View, user: &str, fence: Fence, created_ms: u64) -> bool {
    let task = Task::unfinished(rows, SERVER, Subject::AgendaOf(user)).unwrap();
    task.is_some_and(|it| it.covers(fence, created_ms))
}

#[test]
fn a_removal_covers_only_earlier_fences_whatever_the_clocks_say() {
    let (mut directory, level) = (team(false), FENCES_LEVEL);
    // The first removal is that of a released version.
    for command in [ADD, Command::RaiseLevel(RaiseLevel { level }), ADD] {
        let before = Fence::of(directory.rows()).unwrap();
        directory.ask(&[command, REMOVE]);
        let after = Fence::of(directory.rows()).unwrap();
        assert!(is_cancelled(directory.rows(), "cy", before, u64::MAX));
        assert!(!is_cancelled(directory.rows(), "cy", after, 0));
    }
}

#[test]
fn a_task_covers_the_fences_of_a_directory_that_a_recovery_has_lost() {
    let (mut directory, level) = (team(false), FENCES_LEVEL);
    directory.ask(&[Command::RaiseLevel(RaiseLevel { level })]);
    let [mut lost, mut kept] = [(); 2].map(|()| Overlay::new(directory.rows()));
    tasks::begin(&mut lost, SERVER, Subject::AgendaOf("ada"), 10).unwrap();
    tasks::begin(&mut kept, SERVER, Subject::AgendaOf("cy"), 11).unwrap();
    assert!(is_cancelled(&kept, "cy", Fence::of(&lost).unwrap(), 10));
}

#[test]
fn a_cancellation_lasts_until_a_pass_that_began_after_its_removal() {
    let mut directory = team(false);
    let finish = |directory: &Directory| {
        let servers = tasks::servers(directory.rows(), None, 9).unwrap();
        Vec::from_iter(
            servers
                .into_iter()
                .map(|it| Command::FinishTasks(FinishTasks(it))),
        )
    };
    // The directory's clock is at 5.
    let included = |directory: &Directory| {
        [("cy", 0), ("cy", 20_005), ("cy", 20_006), ("ada", 0)]
            .map(|(user, at_ms)| is_cancelled(directory.rows(), user, Fence::NONE, at_ms))
    };
    directory.ask(&[REMOVE, ADD]);
    let outdated = finish(&directory);
    let rows = &directory.rows().state;
    assert_eq!(
        rows[&[&[0x46, 1][..], &SERVER].concat()],
        [&[1][..], &SERVER, &[1]].concat()
    );
    let hash = fingerprint(&"cy");
    assert_eq!(rows[&[&[0x47, 1][..], &SERVER, &hash].concat()], [1, 1, 5]);
    directory.ask(&[REMOVE]);
    directory.ask(&outdated);
    assert_eq!(included(&directory), [true, true, false, false]);
    directory.ask(&finish(&directory));
    assert_eq!(
        (included(&directory), finish(&directory)),
        ([false; 4], Vec::new())
    );
    let key = [&[0x51, 1][..], &SERVER, &5_u64.to_be_bytes(), &hash].concat();
    assert_eq!(directory.rows().state[&key], [1, 2, 5]);
}

#[test]
fn a_restore_repeats_the_cancellations_that_finished_during_its_backup() {
    const MINUTE_MS: u64 = 60_000;
    let (directory, server) = (team(false), SERVER);
    let mut rows = Overlay::new(directory.rows());
    let remove = |rows: &mut Overlay<'_>, user: &str, at_ms, is_finished| {
        let through = tasks::begin(rows, server, Subject::AgendaOf(user), at_ms).unwrap();
        let removals = tasks::Unfinished { server, through };
        if is_finished {
            tasks::finish(rows, removals, at_ms + 1).unwrap();
        }
    };
    // Returns the last unfinished removal, and for each user the last minute that is cancelled.
    let restored = |rows: &Overlay<'_>, began_ms| {
        let mut rows = Overlay::new(rows);
        let mut relocation = restore::Relocation::new(&[(1, None)], 1, began_ms);
        assert!(relocation.step(&mut rows).unwrap());
        let minutes = ["ada", "bea", "cy"]
            .map(|user| (0..9).rfind(|it| is_cancelled(&rows, user, Fence::NONE, it * MINUTE_MS)));
        let last = tasks::servers(&rows, None, 9).unwrap().pop();
        (last.map(|it| it.through), minutes)
    };
    for (user, minute) in [("ada", 1), ("bea", 2), ("cy", 3), ("bea", 4)] {
        remove(&mut rows, user, minute * MINUTE_MS, true);
    }
    assert_eq!(restored(&rows, 5 * MINUTE_MS), (None, [None; 3]));
    let began_ms = 2 * MINUTE_MS + crate::CLOCK_ERROR_MS;
    assert_eq!(
        restored(&rows, began_ms),
        (Some(4), [None, Some(4), Some(3)])
    );
    remove(&mut rows, "cy", 5 * MINUTE_MS, false);
    assert_eq!(restored(&rows, 0), (Some(5), [Some(1), Some(4), Some(5)]));
    // The next cancellation after a week deletes the old ones.
    remove(&mut rows, "dan", 8 * 24 * 60 * MINUTE_MS, true);
    assert_eq!(restored(&rows, 0), (Some(6), [None, None, Some(5)]));
}

#[test]
fn a_removal_ends_channel_grants_from_before_relations() {
    let mut directory = Directory::with_nodes(1, &[1]);
    let rule = |scope, change| {
        Command::ChangeRule(ChangeRule {
            user: "cy",
            scope,
            change,
        })
    };
    let (own, other) = (Scope::Channel(SERVER, [2; 16]), Scope::Server([3; 16]));
    directory.ask(&[
        create_server(1, "team"),
        rule(own, rules::Change::Grant(READ)),
        rule(own, rules::Change::Ban(true)),
        rule(other, rules::Change::Grant(READ)),
        REMOVE,
    ]);
    let left = rules::of_user(directory.rows(), "cy").unwrap();
    let left: Vec<_> = left
        .iter()
        .map(|it| (it.scope, it.rights, it.is_banned))
        .collect();
    assert_eq!(left, [(own, 0, true), (other, READ, false)]);
    assert_eq!(
        rules::listed(directory.rows(), List::Grants, own, "", 9).unwrap(),
        []
    );
}

#[test]
fn an_invitation_admits_as_many_users_as_it_says() {
    use AcceptRejection::{Banned, Expired, Unknown, UsedUp};
    let (mut directory, expired) = (team(true), CodeHash([8; 32]));
    let mut same_id = HASH;
    same_id.0[31] = 0;
    directory.ask(&[
        invite(HASH, Some(6), Some(2)),
        // The directory's clock is at 5.
        invite(expired, Some(5), None),
        Command::ChangeRule(ChangeRule {
            user: "eve",
            scope: Scope::Server(SERVER),
            change: rules::Change::Ban(true),
        }),
    ]);
    for (hash, user, result) in [
        (same_id, "bea", Err(Unknown)),
        (expired, "bea", Err(Expired)),
        (HASH, "eve", Err(Banned)),
        (HASH, "ada", Ok(())),
        (HASH, "bea", Ok(())),
        (HASH, "dan", Ok(())),
        (HASH, "dan", Ok(())),
        (HASH, "fay", Err(UsedUp)),
    ] {
        assert_result::<AcceptInvite<'_>>(&mut directory, accept(hash, user), result);
        let is_member = server_members::is_member(directory.rows(), user, SERVER);
        assert_eq!(is_member.unwrap(), result.is_ok());
    }
    directory.ask(&[REMOVE]);
    assert_eq!(invites::list(directory.rows(), SERVER).unwrap(), []);
}

#[test]
fn a_full_list_drops_only_invitations_that_have_ended() {
    let rows = Rows::default();
    let (mut rows, mut head) = (Overlay::new(&rows), Head::default());
    let mut state = State {
        rows: &mut rows,
        head: &mut head,
    };
    create_server(1, "team").apply(&mut state).unwrap();
    let numbered = |number: usize, uses_max| {
        let mut hash = HASH;
        hash.0[..4].copy_from_slice(&(number as u32).to_be_bytes());
        let Command::CreateInvite(operation) = invite(hash, None, uses_max) else {
            unreachable!()
        };
        operation
    };
    for number in 0..INVITES_MAX {
        let invite = numbered(number, (number == 7).then_some(0)).invite;
        invites::store(state.rows, SERVER, &invite);
    }
    let results = [0, 1].map(|it| numbered(INVITES_MAX + it, None).apply(&mut state).unwrap());
    assert_eq!(
        results,
        [Ok(()), Err(ServerMemberRejection::TooManyInvites)]
    );
}

#[derive(Debug, Clone)]
enum Step {
    Remove,
    Continue,
    Change(u16, Change),
    Mark(u16),
}

fn step() -> impl Strategy<Value = Step> {
    // These lie on both sides of the first command's last row.
    let channel = || prop::sample::select(vec![0, CHANNELS - 2, CHANNELS - 1]);
    let changes = vec![
        Change::Join { head: 0 },
        Change::Leave { head: 0 },
        Change::Ban(true),
    ];
    prop_oneof![
        1 => Just(Step::Remove),
        1 => Just(Step::Continue),
        1 => channel().prop_map(Step::Mark),
        3 => (channel(), prop::sample::select(changes)).prop_map(|(it, change)| Step::Change(it, change)),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(12))]

    #[test]
    fn a_removal_ends_all_relations_at_once_and_none_that_begin_later(steps in prop::collection::vec(step(), 1..8)) {
        let mut directory = team(false);
        let creations = (0..CHANNELS).map(|it| create(it, Visibility::Private, &["cy"]));
        directory.ask(&creations.chain([REMOVE, ADD]).collect::<Vec<_>>());
        prop_assert_eq!(Removals::of(directory.rows()).unwrap().unfinished, 1);
        let (mut joined, mut banned) = (BTreeSet::new(), BTreeSet::new());
        for step in steps.into_iter().chain([Step::Continue]) {
            let mut marks = MarkRead::default();
            directory.ask(&[match step {
                Step::Remove => {
                    joined.clear();
                    REMOVE
                }
                Step::Continue => CONTINUE,
                Step::Mark(number) => {
                    marks.push(ids(number), "cy", 7);
                    Command::MarkRead(marks)
                }
                Step::Change(number, to) => {
                    match to {
                        Change::Join { .. } => joined.insert(number),
                        Change::Leave { .. } => joined.remove(&number),
                        _ => banned.insert(number),
                    };
                    change(number, to)
                }
            }]);
            let all = members::of_user(directory.rows(), "cy", None, None, usize::MAX).unwrap();
            let with = |has: fn(&members::Relation) -> bool| -> Vec<_> {
                all.iter().filter(|it| has(&it.1)).map(|it| it.0).collect()
            };
            let expected = |numbers: &BTreeSet<u16>| -> Vec<_> { numbers.iter().map(|it| ids(*it)).collect() };
            prop_assert_eq!(with(|it| it.rights != 0), expected(&joined));
            prop_assert_eq!(with(|it| it.member.is_some()), expected(&joined));
            prop_assert_eq!(with(|it| it.is_banned), expected(&banned));
        }
        prop_assert_eq!(Removals::of(directory.rows()).unwrap().unfinished, 0);
        for number in 0..CHANNELS {
            let scope = Scope::Channel(SERVER, ids(number).1);
            for list in [List::Members, List::Grants] {
                let users = rules::listed(directory.rows(), list, scope, "", 9).unwrap();
                prop_assert_eq!(users.len(), usize::from(joined.contains(&number)));
            }
        }
    }
}

const DELETE_USER: Command<'static> = Command::DeleteUser(DeleteUser { user: "cy" });
const REMOVE_ROWS: Command<'static> =
    Command::ContinueUserDeletion(ContinueUserDeletion::RemoveRows);

fn scanned(number: u64, from: u64, to: Option<u64>) -> Command<'static> {
    Command::ContinueUserDeletion(ContinueUserDeletion::Scanned(Box::new(Scanned {
        number,
        from: ScanCursor::start_of(from),
        to: to.map(ScanCursor::start_of),
        removed: Removed {
            messages: 3,
            ..Removed::default()
        },
    })))
}

fn finish_deletion(directory: &mut Directory) {
    let number = UserDeletion::current(directory.rows())
        .unwrap()
        .unwrap()
        .number;
    directory.ask(&[scanned(number, 1, None)]);
    while UserDeletion::at(directory.rows(), number)
        .unwrap()
        .is_some()
    {
        directory.ask(&[REMOVE_ROWS]);
    }
}

fn name_cy(issued_ms: u64) -> Command<'static> {
    Command::SetDisplayName(SetDisplayName {
        user: "cy",
        display_name: "Cy",
        issued_ms,
    })
}

#[test]
fn golden_user_deletions() {
    assert_eq!(codec::encode(&DELETE_USER), b"\x27\x02cy");
    assert_eq!(codec::encode(&REMOVE_ROWS), [40, 1]);
    assert_eq!(
        codec::encode(&scanned(1, 1, Some(9))),
        [40, 0, 1, 1, 0, 1, 9, 0, 3, 0, 0, 0]
    );
    let mut directory = team(false);
    // Only the second command continues at the stored cursor of the running deletion.
    directory.ask(&[
        DELETE_USER,
        scanned(1, 1, Some(9)),
        scanned(1, 1, None),
        scanned(2, 9, None),
        REMOVE_ROWS,
        DELETE_USER,
    ]);
    let (from, rows) = (Bound::Included(&[0x50][..]), directory.rows());
    let rows = rows.scan(
        Table::State,
        from,
        Bound::Excluded(&[0x51]),
        Order::Ascending,
        9,
    );
    let expected = [
        (vec![0x50], vec![1, 1, 0, 0]),
        (
            vec![0x50, 1, 0, 0, 0, 0, 0, 0, 0, 1],
            b"\x01\x01\x02cy\x00\x09\x00".to_vec(),
        ),
        (
            [&[0x50, 2][..], &fingerprint(&"cy")].concat(),
            vec![1, 1, 5, 0, 3, 0, 0, 0],
        ),
    ];
    assert_eq!(rows.unwrap(), expected);

    let mut restored = Overlay::new(directory.rows());
    let mut relocation = restore::Relocation::new(&[(1, None)], 1, 0);
    assert!(relocation.step(&mut restored).unwrap());
    let stage = UserDeletion::current(&restored).unwrap().unwrap().stage;
    assert_eq!(stage, Stage::Channels(ScanCursor::FIRST));
}

#[test]
fn a_restore_forgets_the_deletions_that_finished_during_its_backup() {
    let mut directory = team(false);
    let users = Vec::from_iter((0..300).map(|number| format!("user {number}")));
    for user in &users {
        directory.ask(&[Command::DeleteUser(DeleteUser { user })]);
        finish_deletion(&mut directory);
    }
    let record = |rows: &dyn View, user: &str| user_deletions::Record::of(rows, user).unwrap();
    let finished_ms = |user| record(directory.rows(), user).unwrap().finished_ms.unwrap();
    let margin_ms = crate::CLOCK_ERROR_MS;
    let (first_ms, last_ms) = (finished_ms(&users[0]), finished_ms(&users[299]));
    for (began_ms, known) in [(first_ms + margin_ms, 0), (last_ms + margin_ms + 1, 300)] {
        let mut restored = Overlay::new(directory.rows());
        let mut relocation = restore::Relocation::new(&[(1, None)], 1, began_ms);
        assert!(relocation.step(&mut restored).unwrap());
        let kept = users.iter().filter_map(|user| record(&restored, user));
        assert_eq!(kept.count(), known);
    }
}

#[test]
fn a_deleted_user_leaves_no_row_with_the_name_however_many_there_were() {
    let mut directory = team(false);
    directory.ask(&[ADD, name_cy(1)]);
    for number in 0..CHANNELS {
        let mut hash = HASH;
        hash.0[..2].copy_from_slice(&number.to_be_bytes());
        directory.ask(&[
            create(number, Visibility::Private, &["cy", "ada"]),
            invite(hash, None, None),
            block("cy", &number.to_string(), true),
        ]);
    }
    directory.ask(&[DELETE_USER, name_cy(9)]);
    finish_deletion(&mut directory);
    directory.ask(&[name_cy(5)]);
    let forget = ForgetNames::find(directory.rows()).unwrap().unwrap();
    directory.ask(&[Command::ForgetNames(forget)]);
    let all = (directory.rows()).scan(
        Table::State,
        Bound::Unbounded,
        Bound::Unbounded,
        Order::Ascending,
        usize::MAX,
    );
    let has_name =
        |bytes: &[u8]| bytes.ends_with(b"cy") || bytes.windows(3).any(|it| it == b"\x02cy");
    let mut rows = all.unwrap();
    rows.retain(|(key, value)| has_name(key) || has_name(value));
    assert_eq!(rows, []);
    assert_eq!(rights(&directory, "ada", CHANNELS - 1), READ | WRITE);
    directory.ask(&[name_cy(6)]);
    assert!(Profile::of(directory.rows(), "cy").unwrap().is_some());
}

#[test]
fn a_deletion_takes_along_the_conversations_without_another_user() {
    let mut directory = team(false);
    directory.ask(&[
        ADD,
        create(0, Visibility::Direct, &["cy", "ada"]),
        create(1, Visibility::Private, &["cy"]),
        create(2, Visibility::Direct, &["ada"]),
    ]);
    for number in 3..CHANNELS {
        directory.ask(&[create(number, Visibility::Direct, &["cy"])]);
    }
    directory.ask(&[REMOVE, DELETE_USER]);
    finish_deletion(&mut directory);
    for number in 0..CHANNELS {
        let object = Object::Channel(SERVER, ids(number).1);
        let is_deleted = deletion::is_deleted(directory.rows(), object).unwrap();
        assert_eq!(is_deleted, number >= 3, "channel {number}");
    }
    let left = members::of_user(directory.rows(), "cy", None, None, 9).unwrap();
    assert_eq!(Vec::from_iter(left.iter().map(|it| it.0)), [ids(0)]);
}

#[test]
fn a_deletion_bans_its_user_until_it_ends_and_keeps_the_bans_of_managers() {
    let ban = |scope, is_banned| {
        let (user, change) = ("cy", rules::Change::Ban(is_banned));
        Command::ChangeRule(ChangeRule {
            user,
            scope,
            change,
        })
    };
    let bans = |directory: &Directory| {
        let rules = rules::of_user(directory.rows(), "cy").unwrap();
        Vec::from_iter(rules.iter().filter(|it| it.is_banned).map(|it| it.scope))
    };
    let server = Scope::Server(SERVER);
    for (before, during) in [
        (false, None),
        (true, None),
        (false, Some(true)),
        (true, Some(false)),
    ] {
        let mut directory = team(false);
        directory.ask(&[ban(server, true), ban(Scope::All, before), DELETE_USER]);
        if let Some(is_banned) = during {
            directory.ask(&[ban(Scope::All, is_banned)]);
        }
        assert_eq!(bans(&directory), [server, Scope::All]);
        finish_deletion(&mut directory);
        let kept = usize::from(during.unwrap_or(before));
        assert_eq!(bans(&directory), [server, Scope::All][..=kept]);
        let listed = rules::listed(directory.rows(), List::Bans, Scope::All, "", 9);
        assert_eq!(listed.unwrap().len(), kept);
    }
}

#[test]
fn the_queue_of_deletions_is_bounded() {
    let directory = team(false);
    let mut rows = Overlay::new(directory.rows());
    let mut request = |user: u64| user_deletions::request(&mut rows, &user.to_string(), 5).unwrap();
    assert!((0..USER_DELETIONS_MAX).all(|user| request(user).is_ok()));
    assert_eq!(
        request(USER_DELETIONS_MAX),
        Err(UserDeletionRejection::QueueFull)
    );
    assert_eq!(request(0), Ok(()));
}
