//! Subscriptions, and the deletions that they report.

use std::collections::BTreeSet;

use super::*;
use crate::directory::subscriptions::{self, DeletedChannel, EventTypes, Selection};
use crate::directory::undelivered::Window;

fn subscribe(server: Option<u8>, name: &str, id: u8) -> Command<'_> {
    Command::Subscribe(Subscribe {
        server: server.map(|id| [id; 16]),
        name,
        id: [id; 16],
        now_ms: 9,
        has_history: None,
        selection: Selection {
            types: EventTypes::ALL,
            has_direct: false,
            endpoint: None,
        },
    })
}

fn unsubscribe(name: &str) -> Command<'_> {
    Command::Unsubscribe(Unsubscribe { server: None, name })
}

fn delete(object: Object) -> Command<'static> {
    Command::Delete(Delete { object, key: None })
}

/// Returns the subscription and the channel of each deletion that is not reported.
fn unreported(directory: &Directory, limit: usize) -> Vec<(u8, u8)> {
    let mut found = Vec::new();
    let mut add = |it: &DeletedChannel, _| found.push((it.subscription[0], it.channel[0]));
    (Window::default().update(directory.rows(), limit, &mut add)).unwrap();
    found
}

#[test]
fn golden() {
    let all_types = [252, 255, 255, 255, 255];
    let selection = [&all_types[..], &[0, 0]].concat();
    let command = [&[24, 0, 1, b'w'][..], &[7; 16], &[9, 0], &selection].concat();
    assert_eq!(codec::encode(&subscribe(None, "w", 7)), command);
    assert_eq!(codec::encode(&unsubscribe("w")), [25, 0, 1, b'w']);
    let mut directory = Directory::with_nodes(1, &[1]);
    directory.ask(&[create_server(1, "one"), create_channel(2, 1, "general")]);
    directory.ask(&[
        subscribe(None, "w", 7),
        delete(Object::Channel([1; 16], [2; 16])),
    ]);
    let rows = &directory.rows().state;
    let row = [
        &[1, 1][..],
        &[7; 16],
        &[0, 1, b'w', 0, 1, 9, 2, 0],
        &selection,
    ]
    .concat();
    assert_eq!(rows[&vec![0x41, 0]], row);
    let key = [&[0x42, 0][..], &[7; 16], &1_u64.to_be_bytes()].concat();
    assert_eq!(
        rows[&key],
        [&[1][..], &[7; 16], &[1; 16], &[2; 16], &[1, 5]].concat()
    );
}

#[test]
fn scopes_have_their_own_slots_and_a_repeat_changes_nothing() {
    let mut directory = Directory::with_nodes(1, &[1]);
    directory.ask(&[create_server(1, "one"), subscribe(Some(1), "a", 1)]);
    directory.ask(&[
        subscribe(None, "b", 2),
        subscribe(None, "c", 3),
        unsubscribe("b"),
    ]);
    directory.ask(&[subscribe(None, "d", 4), subscribe(None, "c", 5)]);
    let all = subscriptions::all(directory.rows()).unwrap();
    let found: Vec<_> = all.iter().map(|it| (it.id[0], it.slot)).collect();
    assert_eq!(found, [(3, 1), (4, 0), (1, 16)]);
    assert_eq!(subscriptions::revision(directory.rows()).unwrap(), 5);
}

#[test]
fn a_deletion_waits_for_each_subscription_and_ends_with_it() {
    let mut directory = Directory::with_nodes(1, &[1]);
    directory.ask(&[
        create_server(1, "one"),
        subscribe(None, "a", 7),
        subscribe(Some(1), "b", 8),
    ]);
    directory.ask(&[2, 3, 4].map(|id| create_channel(id, 1, "some")));
    directory.ask(&[2, 3].map(|id| delete(Object::Channel([1; 16], [id; 16]))));
    assert_eq!(unreported(&directory, 1), [(7, 2), (8, 2)]);
    let acknowledge = |group, is_expired| {
        Command::AcknowledgeDeletion(AcknowledgeDeletion {
            server: None,
            subscription: [7; 16],
            group,
            is_expired,
        })
    };
    directory.ask(&[acknowledge(1, false), acknowledge(2, true)]);
    assert_eq!(unreported(&directory, 9), [(7, 3), (8, 2), (8, 3)]);
    directory.ask(&[delete(Object::Server([1; 16]))]);
    assert_eq!(unreported(&directory, 9), [(7, 3), (7, 4)]);
    directory.ask(&[unsubscribe("a")]);
    assert_eq!(unreported(&directory, 9), []);
    assert_eq!(subscriptions::all(directory.rows()).unwrap(), []);
}

#[test]
fn a_window_reads_each_deletion_a_few_times_and_misses_none() {
    const CHANNELS: u8 = 60;
    const LIMIT: usize = 16;
    let mut directory = Directory::with_nodes(1, &[1]);
    directory.ask(&[create_server(1, "one"), subscribe(None, "a", 7)]);
    let (mut window, mut queued, mut reads) = (Window::default(), BTreeSet::new(), 0);
    let mut apply = |commands: &[Command<'_>]| {
        directory.ask(commands);
        let mut listener = |it: &DeletedChannel, is_queued| {
            reads += usize::from(is_queued);
            match is_queued {
                true => queued.insert(it.group),
                false => queued.remove(&it.group),
            };
        };
        window
            .update(directory.rows(), LIMIT, &mut listener)
            .unwrap();
        assert!(queued.len() <= LIMIT);
        queued.last().copied()
    };
    let mut next = None;
    for id in 2..2 + CHANNELS {
        next = apply(&[
            create_channel(id, 1, "some"),
            delete(Object::Channel([1; 16], [id; 16])),
        ]);
    }
    for _ in 0..CHANNELS {
        next = apply(&[Command::AcknowledgeDeletion(AcknowledgeDeletion {
            server: None,
            subscription: [7; 16],
            group: next.unwrap(),
            is_expired: false,
        })]);
    }
    assert_eq!((next, unreported(&directory, 9)), (None, Vec::new()));
    assert!(reads <= 2 * usize::from(CHANNELS), "{reads}");
}
