//! P53 to P55, and P28 and P29 for removals from a server and for blocks: a correct history of the `members` workload
//! in a server for members only, and one change to it for each anomaly.

use accord_jepsen::checker::Property::{P28, P29, P53, P54, P55};
use accord_jepsen::checker::{Property, check};
use accord_jepsen::history::members::Action::{Leave, Visit};
use accord_jepsen::history::members::Outcome::{Fail, Info};
use accord_jepsen::history::members::{Action, Entry, InboxItem, Match, Overview, Overviews, Post};
use accord_jepsen::history::{History, jsonl};
use accord_jepsen::workload::members::{MANAGER, SEARCHED};

use super::members::{
    self, CHANNEL, FORMER, MEMBER, OUTSIDER, add, channels, ended, hidden, ok, read, refused,
    unchecked,
};

/// Has two uses, of which `GUEST` takes one at 3 s.
const INVITATION: &str = "i";
const GUEST: &str = "guest";
const CONVERSATION: &str = "d";
/// Is blocked at 10 s.
const BLOCKED: &str = "blocked";

#[test]
fn a_correct_history_passes_and_can_be_saved() {
    let history = correct();
    let report = check(&history);
    assert_eq!(report.anomalies, []);
    assert_eq!(unchecked(&report), []);
    let mut bytes = Vec::new();
    jsonl::write(&history, &mut bytes).unwrap();
    assert_eq!(jsonl::read(&bytes[..]).unwrap(), history);
}

#[test]
fn a_history_without_invitations_or_external_ids_is_unchecked() {
    let mut history = correct();
    history.members.retain(|it| it.user != MANAGER);
    assert_eq!(unchecked(&check(&history)), [P53, P54]);
}

#[test]
fn a_removal_from_the_server_ends_its_channels_and_joining_revives_none() {
    let (left, back) = (|| ok(MEMBER, 20, Leave), || ok(MEMBER, 22, join()));
    let served = |second| ok(MEMBER, second, read(None));
    expect([left(), served(25)], &[]);
    expect([left(), served(27)], &[P28]);
    expect([left(), back(), served(27)], &[P28]);
    expect(
        [left(), back(), ok(MEMBER, 23, channels(false, true))],
        &[P29],
    );
    expect([left(), back(), hidden(MEMBER, 27, read(None))], &[]);
    expect([left(), back(), ok(MEMBER, 23, add()), served(27)], &[]);
    expect(
        [
            ended(Info, left()),
            served(27),
            hidden(MEMBER, 28, read(None)),
        ],
        &[],
    );
    expect(
        [ended(Fail, left()), hidden(MEMBER, 28, read(None))],
        &[P29],
    );
}

#[test]
fn the_server_admits_exactly_its_members() {
    let left = || ok(FORMER, 20, Leave);
    let forbidden = |user, action| refused(user, 21, action, 403, "forbidden");
    let not_added = |user| refused(user, 21, add(), 409, "not-a-member");
    expect([ok(FORMER, 21, Visit), forbidden(OUTSIDER, Visit)], &[]);
    expect([ok(OUTSIDER, 21, Visit)], &[P53]);
    expect([left(), ok(FORMER, 21, Visit)], &[P53]);
    expect([forbidden(MEMBER, Visit)], &[P53]);
    expect([left(), forbidden(FORMER, channels(false, false))], &[]);
    expect([forbidden(FORMER, channels(false, false))], &[P29]);
    expect([left(), not_added(FORMER)], &[]);
    expect([not_added(FORMER)], &[P29]);
    expect([left(), ok(FORMER, 21, add())], &[P53]);
}

#[test]
fn the_list_of_server_members_shows_the_acknowledged_changes() {
    expect([listed(&[GUEST])], &[]);
    expect([listed(&[])], &[P53]);
    expect([ok(GUEST, 20, Leave), listed(&[GUEST])], &[P53]);
    expect(
        [
            used_up("late"),
            ok("second", 5, accept()),
            listed(&[GUEST, "second", "late"]),
        ],
        &[P53],
    );
}

#[test]
fn an_invitation_admits_as_many_users_as_its_limit() {
    let (second, third) = (|| ok("second", 5, accept()), || ok("third", 5, accept()));
    expect([second(), ok(GUEST, 6, accept()), used_up("third")], &[]);
    expect([second(), third()], &[P53]);
    expect(
        [second(), ended(Info, third()), listed(&[GUEST, "second"])],
        &[],
    );
    expect(
        [
            second(),
            ended(Info, third()),
            listed(&[GUEST, "second", "third"]),
        ],
        &[P53],
    );
    expect([used_up("second")], &[P53]);
    expect([ended(Info, second()), used_up("third")], &[]);
    expect([ended(Info, second()), used_up("second")], &[P53]);
    expect([second(), ended(Info, third()), used_up(GUEST)], &[P53]);
}

#[test]
fn an_invitation_counts_each_user_once() {
    let listed = |count| ok(MANAGER, 30, uses(count));
    let unknown = |guest| ended(Info, ok(guest, 5, accept()));
    for wrong in [None, Some(0), Some(2)] {
        expect([ok(GUEST, 5, accept()), listed(wrong)], &[P53]);
    }
    expect([unknown("second"), listed(Some(1)), listed(Some(2))], &[]);
    expect(
        [unknown("second"), unknown("third"), listed(Some(3))],
        &[P53],
    );
}

#[test]
fn a_block_ends_the_conversation_until_it_is_lifted() {
    let channel = || CONVERSATION.to_owned();
    let post = || Action::Post { channel: channel() };
    let lifted = || ok(BLOCKED, 20, Action::Unblock { channel: channel() });
    let banned = || refused(BLOCKED, 21, post(), 403, "banned");
    let listed = |second, is_blocked| {
        ok(
            BLOCKED,
            second,
            Action::ListBlocks {
                channel: channel(),
                is_blocked,
            },
        )
    };
    expect([ok(BLOCKED, 15, post()), banned(), listed(11, true)], &[]);
    expect([ok(BLOCKED, 17, post())], &[P28]);
    expect([lifted(), ok(BLOCKED, 21, post()), listed(21, false)], &[]);
    expect([lifted(), banned()], &[P29]);
    expect([listed(11, false)], &[P29]);
    expect([lifted(), listed(21, true)], &[P29]);
}

#[test]
fn an_external_id_names_one_object() {
    let asked = |action| [ok(MANAGER, 30, action)];
    expect(asked(create("x", "1")), &[]);
    expect(asked(create("y", "2")), &[]);
    expect([ok(MANAGER, 2, find(&[]))], &[]);
    for action in [
        create("x", "2"),
        create("y", "1"),
        find(&[]),
        find(&["2"]),
        find(&["1", "2"]),
    ] {
        expect(asked(action), &[P54]);
    }
    expect(
        [refused(
            MANAGER,
            30,
            create("x", ""),
            409,
            "external-id-taken",
        )],
        &[P54],
    );
}

#[test]
fn the_inbox_and_a_search_equal_fresh_reads() {
    let changes: [fn(&mut Overviews); 13] = [
        |it| it.views[0].inbox.clear(),
        |it| it.views[0].inbox.reverse(),
        |it| it.views[0].inbox[0].mentions = Some(2),
        |it| it.views[0].inbox[0].mentions = None,
        |it| it.views[0].inbox[0].last_message = None,
        |it| it.views[0].inbox[0].last_message = Some(message(3, FORMER, "deleted text")),
        |it| it.views[0].blocks.clear(),
        |it| it.views[1].inbox = it.views[0].inbox.clone(),
        |it| _ = it.views[0].matches.pop(),
        |it| it.views[0].matches.reverse(),
        |it| it.views[0].matches.extend_from_within(1..),
        |it| it.views[0].matches[0].post.message.push('!'),
        |it| it.views[1].matches = it.views[0].matches.clone(),
    ];
    let broken = |overviews| {
        let mut history = correct();
        let snapshot = history.members_snapshot.as_mut().unwrap();
        // A second channel, so that the inbox has an order.
        for node in &mut snapshot.nodes {
            node.members
                .insert("b".to_owned(), [MEMBER.to_owned()].into());
        }
        snapshot.overviews = Some(overviews);
        check(&history).counts.contains_key(&P55)
    };
    assert!(!broken(Ok(overviews())));
    assert!(broken(Err("503".to_owned())));
    for (number, change) in changes.into_iter().enumerate() {
        let mut changed = overviews();
        change(&mut changed);
        assert!(broken(Ok(changed)), "change {number}");
    }
}

/// Adds entries to the correct history, and compares the broken properties.
#[track_caller]
fn expect<const N: usize>(entries: [Entry; N], expected: &[Property]) {
    let mut history = correct();
    history.members.extend(entries.clone());
    let report = check(&history);
    let broken: Vec<Property> = report.counts.into_keys().collect();
    assert_eq!(broken, expected, "{entries:?}: {:?}", report.anomalies);
}

fn correct() -> History {
    let mut history = members::correct();
    let (invitation, channel) = (INVITATION.to_owned(), || CONVERSATION.to_owned());
    history
        .members
        .extend([MEMBER, FORMER, BLOCKED].map(|user| ok(user, 0, join())));
    history.members.extend([
        ok(BLOCKED, 1, Action::Add { channel: channel() }),
        ok(
            MANAGER,
            2,
            Action::Invite {
                invitation,
                uses_max: 2,
            },
        ),
        ok(MANAGER, 2, create("x", "1")),
        ok(GUEST, 3, accept()),
        ok(MANAGER, 4, uses(Some(1))),
        ok(MANAGER, 4, find(&["1"])),
        ok(BLOCKED, 10, Action::Block { channel: channel() }),
    ]);
    history
}

/// Four messages mention `MEMBER`. Of those, one is read, one is their own, and one is from a blocked user.
fn overviews() -> Overviews {
    let mentioning = |seq, user, text| Post {
        mentions: vec![MEMBER.to_owned()],
        ..message(seq, user, text)
    };
    let deleted = Post {
        deleted: true,
        ..message(5, FORMER, "")
    };
    let posts = vec![
        deleted.clone(),
        mentioning(4, FORMER, SEARCHED),
        mentioning(3, BLOCKED, "1"),
        mentioning(2, MEMBER, "2"),
        mentioning(1, FORMER, SEARCHED),
    ];
    let item = |id: &str, read_seq, mentions, last_message| InboxItem {
        id: id.to_owned(),
        read_seq,
        mentions: Some(mentions),
        last_message,
    };
    let found = |post: &Post| Match {
        channel: CHANNEL.to_owned(),
        post: post.clone(),
    };
    let member = Overview {
        node: 1,
        user: MEMBER.to_owned(),
        blocks: [BLOCKED.to_owned()].into(),
        inbox: vec![item(CHANNEL, 1, 1, Some(deleted)), item("b", 0, 0, None)],
        matches: vec![found(&posts[1]), found(&posts[4])],
    };
    let former = Overview {
        user: FORMER.to_owned(),
        ..Overview::default()
    };
    Overviews {
        views: vec![member, former],
        messages: [(CHANNEL.to_owned(), posts), ("b".to_owned(), Vec::new())].into(),
    }
}

fn message(seq: u64, user: &str, text: &str) -> Post {
    Post {
        seq,
        timestamp: seq,
        username: user.to_owned(),
        message: text.to_owned(),
        deleted: false,
        mentions: Vec::new(),
    }
}

fn join() -> Action {
    Action::Join { invitation: None }
}

fn accept() -> Action {
    let invitation = Some(INVITATION.to_owned());
    Action::Join { invitation }
}

fn used_up(guest: &str) -> Entry {
    refused(guest, 6, accept(), 410, "invite-used-up")
}

fn uses(uses: Option<u64>) -> Action {
    let invitation = INVITATION.to_owned();
    Action::ListUses { invitation, uses }
}

/// Lists the first members and these guests.
fn listed(guests: &[&str]) -> Entry {
    let users = [MEMBER, FORMER, BLOCKED].iter().chain(guests);
    let users = users.map(|it| (*it).to_owned()).collect();
    ok(MANAGER, 30, Action::ListServerMembers { users })
}

fn create(external_id: &str, id: &str) -> Action {
    let (external_id, id) = (external_id.to_owned(), id.to_owned());
    Action::Create { external_id, id }
}

fn find(ids: &[&str]) -> Action {
    let (external_id, ids) = (
        "x".to_owned(),
        ids.iter().map(|it| (*it).to_owned()).collect(),
    );
    Action::Find { external_id, ids }
}
