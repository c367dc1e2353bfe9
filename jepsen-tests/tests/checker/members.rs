//! P28 to P31: a correct history of the `members` workload, and one change to it for each anomaly.

use std::collections::BTreeMap;

use accord_jepsen::checker::Property::{P28, P29, P30, P31};
use accord_jepsen::checker::{Property, Report, check};
use accord_jepsen::history::members::Outcome::{Fail, Info};
use accord_jepsen::history::members::{
    Action, Entry, Item, Items, NodeState, Outcome, Refusal, Snapshot,
};
use accord_jepsen::history::{History, jsonl};
use accord_jepsen::workload::members::{MANAGER, USERS};

const SECOND: u64 = 1_000_000_000;
pub(super) const CHANNEL: &str = "a";
pub(super) const MEMBER: &str = USERS[0];
/// Is removed at 10 s.
pub(super) const FORMER: &str = USERS[1];
pub(super) const OUTSIDER: &str = USERS[3];

#[test]
fn a_correct_history_passes_and_can_be_saved() {
    let history = correct();
    let report = check(&history);
    assert_eq!(report.anomalies, []);
    assert_eq!(unchecked(&report), []);
    assert_eq!(report.figures.operations["members_refuse_former"].ok, 1);
    let mut bytes = Vec::new();
    jsonl::write(&history, &mut bytes).unwrap();
    assert_eq!(jsonl::read(&bytes[..]).unwrap(), history);
}

#[test]
fn a_history_without_evidence_is_unchecked() {
    let mut history = correct();
    history.members.truncate(2);
    history.members_snapshot = None;
    assert_eq!(unchecked(&check(&history)), [P28, P29, P30, P31]);
}

#[test]
fn an_outsider_gets_only_the_refusal_of_an_unknown_channel() {
    for action in [
        read(None),
        post(),
        mark(1),
        connect(),
        receive(Some(2)),
        channels(true, true),
    ] {
        expect([ok(OUTSIDER, 3, action)], &[P28]);
    }
    expect([ok(MANAGER, 30, members(&[MEMBER, OUTSIDER]))], &[P28]);
    for (status, problem) in [
        (403, "forbidden"),
        (404, "unknown-message"),
        (500, "internal"),
    ] {
        expect([refused(OUTSIDER, 3, read(None), status, problem)], &[P28]);
    }
    expect([refused(OUTSIDER, 3, read(None), 503, "no-leader")], &[]);
}

#[test]
fn a_former_member_is_served_only_briefly() {
    for action in [
        read(Some(2)),
        post(),
        connect(),
        channels(true, true),
        own(true, 0),
    ] {
        expect([ok(FORMER, 15, action.clone())], &[]);
        expect([ok(FORMER, 17, action)], &[P28]);
    }
}

#[test]
fn an_old_request_or_socket_gets_no_late_message() {
    let late = |action| Entry {
        returned: 40 * SECOND,
        ..ok(FORMER, 5, action)
    };
    for action in [read, receive] {
        expect([late(action(Some(15)))], &[]);
        expect([late(action(Some(17)))], &[P28]);
    }
}

#[test]
fn only_a_possible_addition_excuses_an_admission() {
    let served = || ok(FORMER, 30, read(None));
    expect([ok(FORMER, 29, add()), served()], &[]);
    expect([ok(FORMER, 31, add()), served()], &[P28]);
    expect([ended(Fail, ok(FORMER, 29, add())), served()], &[P28]);
    expect([ended(Info, ok(FORMER, 8, add())), served()], &[]);
}

#[test]
fn a_member_is_not_refused() {
    expect([hidden(MEMBER, 30, post())], &[P29]);
    expect([hidden(MEMBER, 30, receive(None))], &[P29]);
    expect([refused(MEMBER, 30, post(), 403, "forbidden")], &[P29]);
    expect(
        [refused(MEMBER, 30, remove(), 404, "unknown-channel")],
        &[P29],
    );
    expect([refused(MEMBER, 30, post(), 503, "no-leader")], &[]);
    expect(
        [
            ended(Info, ok(MEMBER, 20, remove())),
            hidden(MEMBER, 30, post()),
        ],
        &[],
    );
    let added_again = || ok(FORMER, 30, add());
    expect([added_again(), hidden(FORMER, 31, connect())], &[P29]);
    expect([added_again(), hidden(FORMER, 31, receive(None))], &[]);
}

#[test]
fn a_linearizable_list_shows_the_acknowledged_changes() {
    let empty = Action::ListOwn {
        is_stale: false,
        items: Items::new(),
    };
    expect([ok(MEMBER, 30, empty)], &[P29]);
    expect([ok(MEMBER, 30, channels(false, false))], &[P29]);
    expect([ok(MEMBER, 30, channels(true, false))], &[]);
    expect([ok(MANAGER, 30, members(&[]))], &[P29]);
    expect([ok(MANAGER, 11, members(&[MEMBER, FORMER]))], &[P29]);
    expect([ok(FORMER, 11, own(false, 0))], &[P29]);
}

#[test]
fn a_mark_is_not_lost_moved_back_or_invented() {
    let listed = |second, seq| ok(MEMBER, second, own(false, seq));
    let sent = |outcome| ended(outcome, ok(MEMBER, 30, mark(3)));
    expect([sent(Outcome::Ok), listed(31, 2)], &[P30]);
    expect([sent(Outcome::Ok), ok(MEMBER, 31, own(true, 2))], &[]);
    expect([sent(Info), listed(31, 2), listed(32, 3)], &[]);
    expect([sent(Info), listed(31, 3), listed(32, 2)], &[P30]);
    expect([sent(Fail), listed(31, 3)], &[P30]);
    expect([listed(29, 3), sent(Info)], &[P30]);
    let items = Items::from([(
        CHANNEL.to_owned(),
        Item {
            unread: 3,
            ..item(2)
        },
    )]);
    expect(
        [ok(
            MEMBER,
            30,
            Action::ListOwn {
                is_stale: false,
                items,
            },
        )],
        &[P30],
    );
}

#[test]
fn a_confirmed_frame_is_a_durable_mark() {
    let listed = |second, seq| ok(MEMBER, second, own(false, seq));
    let confirmed = |seq, confirmed| ok(MEMBER, 30, socket_mark(seq, Some(confirmed)));
    let unknown = |action| ended(Info, ok(MEMBER, 29, action));
    expect([confirmed(3, 3), listed(31, 3)], &[]);
    expect([confirmed(3, 3), listed(31, 2)], &[P30]);
    expect(
        [unknown(socket_mark(3, None)), listed(31, 2), listed(32, 3)],
        &[],
    );
    // The confirmation of another device's mark is a promise too.
    expect([unknown(mark(3)), confirmed(1, 3), listed(31, 3)], &[]);
    expect([unknown(mark(3)), confirmed(1, 3), listed(31, 2)], &[P30]);
    expect([confirmed(1, 3)], &[P30]);
    expect([confirmed(3, 2)], &[P30]);
    expect([ok(FORMER, 11, socket_mark(3, Some(0)))], &[]);
    expect([ok(FORMER, 17, socket_mark(3, Some(3)))], &[P28]);
    expect([hidden(MEMBER, 30, socket_mark(3, None))], &[P29]);
}

#[test]
fn a_new_membership_starts_at_most_at_the_head() {
    let rejoined = |seq| {
        [
            ok(FORMER, 6, mark(2)),
            ok(FORMER, 30, add()),
            ok(FORMER, 31, own(false, seq)),
        ]
    };
    expect(rejoined(1), &[]);
    expect(rejoined(3), &[]);
    expect(rejoined(4), &[P30]);
}

#[test]
fn nodes_and_sockets_agree_after_healing() {
    let changes: [fn(&mut Snapshot); 8] = [
        |it| it.nodes[1].members.get_mut(CHANNEL).unwrap().clear(),
        |it| _ = it.nodes[1].lists.insert(MEMBER.to_owned(), items(1)),
        |it| _ = it.nodes[1].lists.remove(OUTSIDER),
        |it| _ = it.sockets.insert(MEMBER.to_owned(), items(1)),
        |it| _ = it.sockets.insert(FORMER.to_owned(), items(0)),
        |it| _ = it.sockets.remove(OUTSIDER),
        |it| _ = it.heads.insert(CHANNEL.to_owned(), 4),
        |it| it.heads.clear(),
    ];
    for (number, change) in changes.into_iter().enumerate() {
        let mut history = correct();
        change(history.members_snapshot.as_mut().unwrap());
        let broken: Vec<Property> = check(&history).counts.into_keys().collect();
        assert_eq!(broken, [P31], "change {number}");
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

pub(super) fn unchecked(report: &Report) -> Vec<Property> {
    let all = report.unchecked.iter().map(|(property, _)| *property);
    let mut found: Vec<Property> = all.filter(|it| *it >= P28).collect();
    found.sort_unstable();
    found
}

pub(super) fn correct() -> History {
    let members = vec![
        ok(MEMBER, 1, add()),
        ok(FORMER, 1, add()),
        ok(MEMBER, 2, post()),
        ok(FORMER, 3, post()),
        ok(MEMBER, 4, post()),
        ok(FORMER, 4, receive(Some(4))),
        ok(MEMBER, 5, mark(2)),
        ok(MEMBER, 6, mark(1)),
        ok(MEMBER, 7, own(false, 2)),
        hidden(OUTSIDER, 8, read(None)),
        ok(FORMER, 10, remove()),
        ok(MANAGER, 11, members(&[MEMBER])),
        hidden(FORMER, 20, read(None)),
    ];
    let heads = [(CHANNEL, 3), ("b", 0), ("c", 0)].map(|(id, head)| (id.to_owned(), head));
    let mut lists = BTreeMap::from(USERS.map(|user| (user.to_owned(), Items::new())));
    lists.insert(MEMBER.to_owned(), items(2));
    let mut users = BTreeMap::from(heads.clone().map(|(id, _)| (id, [].into())));
    users.insert(CHANNEL.to_owned(), [MEMBER.to_owned()].into());
    let node = |node| NodeState {
        node,
        members: users.clone(),
        lists: lists.clone(),
    };
    let snapshot = Snapshot {
        heads: heads.into(),
        nodes: vec![node(1), node(2)],
        sockets: lists.clone(),
        overviews: None,
    };
    History {
        members,
        members_snapshot: Some(snapshot),
        ..History::default()
    }
}

pub(super) fn ok(user: &str, second: u64, action: Action) -> Entry {
    Entry {
        user: user.to_owned(),
        node: 1,
        invoked: second * SECOND,
        returned: second * SECOND + SECOND / 10,
        action,
        outcome: Outcome::Ok,
        refusal: None,
    }
}

pub(super) fn ended(outcome: Outcome, entry: Entry) -> Entry {
    Entry { outcome, ..entry }
}

pub(super) fn refused(
    user: &str,
    second: u64,
    action: Action,
    status: u16,
    problem: &str,
) -> Entry {
    let (problem, detail) = (problem.to_owned(), String::new());
    Entry {
        refusal: Some(Refusal {
            status,
            problem,
            detail,
        }),
        ..ended(Fail, ok(user, second, action))
    }
}

pub(super) fn hidden(user: &str, second: u64, action: Action) -> Entry {
    refused(user, second, action, 404, "unknown-channel")
}

pub(super) fn add() -> Action {
    let channel = CHANNEL.to_owned();
    Action::Add { channel }
}

fn remove() -> Action {
    let channel = CHANNEL.to_owned();
    Action::Remove { channel }
}

pub(super) fn post() -> Action {
    let channel = CHANNEL.to_owned();
    Action::Post { channel }
}

fn connect() -> Action {
    let channel = CHANNEL.to_owned();
    Action::Connect { channel }
}

fn mark(seq: u64) -> Action {
    let channel = CHANNEL.to_owned();
    Action::Mark { channel, seq }
}

fn socket_mark(seq: u64, confirmed: Option<u64>) -> Action {
    let channel = CHANNEL.to_owned();
    Action::SocketMark {
        channel,
        seq,
        confirmed,
    }
}

pub(super) fn read(second: Option<u64>) -> Action {
    let (channel, posted) = (CHANNEL.to_owned(), second.map(|it| it * SECOND));
    Action::Read { channel, posted }
}

fn receive(second: Option<u64>) -> Action {
    let (channel, posted) = (CHANNEL.to_owned(), second.map(|it| it * SECOND));
    Action::Receive { channel, posted }
}

fn members(users: &[&str]) -> Action {
    let (channel, users) = (
        CHANNEL.to_owned(),
        users.iter().map(|it| (*it).to_owned()).collect(),
    );
    Action::ListMembers { channel, users }
}

pub(super) fn channels(is_stale: bool, is_listed: bool) -> Action {
    let channels = is_listed.then(|| CHANNEL.to_owned()).into_iter().collect();
    Action::ListChannels { is_stale, channels }
}

fn own(is_stale: bool, mark: u64) -> Action {
    let items = items(mark);
    Action::ListOwn { is_stale, items }
}

fn items(mark: u64) -> Items {
    Items::from([(CHANNEL.to_owned(), item(mark))])
}

fn item(read_seq: u64) -> Item {
    Item {
        head: 3,
        read_seq,
        unread: 3_u64.saturating_sub(read_seq),
    }
}
