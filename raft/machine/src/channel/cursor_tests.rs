//! The cursors of subscriptions, and the place at which one without a cursor begins.

use proptest::prelude::*;

use super::cursors::Cursor;
use super::*;
use crate::directory::subscriptions::{AcknowledgeRejection, EventTypes, Selection, Subscription};
use crate::testing::{Replicas, encode_part};
use crate::{CLOCK_ERROR_MS, Kind, OpResult, Pos, Response, SessionId, codec};

const ERAS: Eras = Eras {
    channel: 7,
    cluster: 7,
};
const GROUP: u64 = 1;
const EXPIRED: OpResult<Acknowledge> = Err(AcknowledgeRejection::Expired);

struct Channel {
    replicas: Replicas,
    commands: u64,
}

impl Channel {
    fn with_posts(count: u64) -> Channel {
        let mut channel = Channel {
            replicas: Replicas::new(Kind::Channel),
            commands: 0,
        };
        for _ in 0..count {
            channel.apply(1, &[post()]);
        }
        channel
    }

    fn apply(&mut self, now_ms: u64, commands: &[Command<'_>]) -> Applied {
        let session = SessionId {
            node: 1,
            sequence: 1,
        };
        let part = encode_part(session, self.commands + 1, commands).unwrap();
        self.commands += commands.len() as u64;
        self.replicas
            .apply(&Batch::concat(now_ms, &[part]).unwrap())
    }

    fn acknowledge(&mut self, operation: Acknowledge) -> OpResult<Acknowledge> {
        let applied = self.apply(1, &[Command::Acknowledge(operation)]);
        assert_eq!(applied.committed, None, "an acknowledgement is no event");
        match &applied.responses[0] {
            Response::Applied(result) => result.decode::<Acknowledge>().unwrap(),
            other => panic!("{other:?}"),
        }
    }

    fn unread(&self, subscription: &Subscription, eras: Eras) -> Unread {
        let rows = self.replicas.rows();
        Unread::of(rows, &head(rows).unwrap(), subscription, GROUP, eras).unwrap()
    }
}

fn post() -> Command<'static> {
    Command::Post(Post {
        id: [1; 16],
        username: "ada",
        body: "hi",
        key: None,
        expected_head: None,
        reply_to: None,
    })
}

/// Returns a subscription that is newer than the channel.
fn subscription(id: u8, has_history: bool) -> Subscription {
    Subscription {
        id: std::array::from_fn(|place| if place == 0 { id } else { 0 }),
        server: None,
        name: "w".to_owned(),
        slot: 3,
        revision: 1,
        created_ms: 0,
        first_group: GROUP + 1,
        has_history,
        selection: Selection {
            types: EventTypes::ALL,
            has_direct: false,
            endpoint: None,
        },
    }
}

fn through(subscription: &Subscription, seq: u64, lease: u32) -> Acknowledge {
    Acknowledge {
        slot: subscription.slot,
        subscription: subscription.id,
        era: ERAS.channel,
        replaces: None,
        pos: Pos::of(seq),
        lease,
        is_expired: false,
    }
}

#[test]
fn golden() {
    let (mut channel, first) = (Channel::with_posts(2), subscription(1, true));
    let command = Command::Acknowledge(through(&first, 2, 9));
    let expected = [&[35, 3][..], &first.id, &[7, 0, 2, 0, 9, 0]].concat();
    assert_eq!(codec::encode(&command), expected);
    channel.apply(1, &[command]);
    let row = [&[1][..], &first.id, &[7, 2, 0, 1, 9]].concat();
    assert_eq!(channel.replicas.rows().state[&vec![0x1e, 3]], row);
}

#[test]
fn a_pin_has_golden_bytes_and_replaces_only_the_one_that_it_has_seen() {
    let pin = |seq, replaces: Option<u64>| {
        let batch = PinnedBatch {
            subscription: [0xff; 16],
            era: 7,
            pos: Pos::of(seq),
        };
        Command::PinBatch(PinBatch {
            slot: 3,
            batch,
            replaces: replaces.map(Pos::of),
        })
    };
    let expected = [&[37, 3][..], &[0xff; 16], &[7, 2, 0, 1, 4, 0]].concat();
    assert_eq!(codec::encode(&pin(2, Some(4))), expected);
    let mut channel = Channel::with_posts(5);
    for (seq, replaces, stored) in [(4, None, 4), (5, None, 4), (2, Some(4), 2)] {
        assert_eq!(channel.apply(1, &[pin(seq, replaces)]).committed, None);
        let row = [&[1][..], &[0xff; 16], &[7, stored, 0]].concat();
        assert_eq!(channel.replicas.rows().state[&vec![0x24, 3]], row);
    }
}

#[test]
fn an_expired_lease_succeeds_only_as_a_repeat() {
    let (mut channel, own) = (Channel::with_posts(5), subscription(1, true));
    let late = |seq, lease| Acknowledge {
        is_expired: true,
        ..through(&own, seq, lease)
    };
    assert_eq!(channel.acknowledge(late(2, 1)), EXPIRED);
    assert!(channel.unread(&own, ERAS).has_creation);
    for (seq, lease) in [(2, 2), (4, 3), (3, 4)] {
        assert_eq!(channel.acknowledge(through(&own, seq, lease)), Ok(()));
    }
    assert_eq!(channel.acknowledge(late(2, 2)), Ok(()));
    assert_eq!(channel.acknowledge(late(2, 1)), EXPIRED);
    assert_eq!(channel.acknowledge(through(&own, 6, 5)), EXPIRED);
    let unread = channel.unread(&own, ERAS);
    assert_eq!((unread.after, unread.has_creation), (Pos::of(4), false));
}

#[test]
fn a_slot_passes_only_to_a_batch_that_has_seen_its_owner() {
    let (old, new) = (subscription(1, true), subscription(2, true));
    let mut channel = Channel::with_posts(5);
    channel.acknowledge(through(&old, 4, 1)).unwrap();
    let unread = channel.unread(&new, ERAS);
    assert_eq!(unread.after, Pos::default());
    let takeover = Acknowledge {
        replaces: unread.replaces,
        ..through(&new, 1, 2)
    };
    channel.acknowledge(takeover).unwrap();
    assert_eq!(channel.acknowledge(through(&old, 5, 3)), EXPIRED);
    let cursor = Cursor::of(channel.replicas.rows(), 3).unwrap().unwrap();
    assert_eq!((cursor.subscription, cursor.pos), (new.id, Pos::of(1)));
}

#[test]
fn a_new_era_starts_over_only_with_history() {
    let repaired = Eras { channel: 8, ..ERAS };
    for (has_history, after) in [(true, 0), (false, 2)] {
        let (mut channel, own) = (Channel::with_posts(2), subscription(1, has_history));
        channel.acknowledge(through(&own, 2, 1)).unwrap();
        assert!(channel.unread(&own, ERAS).is_empty(Pos::of(2)));
        let unread = channel.unread(&own, repaired);
        assert_eq!((unread.is_new_era, unread.after), (true, Pos::of(after)));
        // The repair has lost everything.
        let unread = Channel::with_posts(0).unread(&own, repaired);
        assert!(!unread.is_empty(Pos::default()));
    }
}

proptest! {
    #[test]
    fn without_history_exactly_the_recent_batches_are_unread(
        batches in proptest::collection::vec(proptest::collection::vec(any::<bool>(), 1..4), 1..40),
        since_ms in 0..45_u64,
    ) {
        let (mut channel, mut expected) = (Channel::with_posts(0), Pos::default());
        let mut is_on = false;
        for (now_ms, kinds) in (1..).zip(batches) {
            let mut command = |is_post| match is_post {
                true => post(),
                false => {
                    is_on = !is_on;
                    Command::React(React { seq: 1, username: "ada", reaction: "up", is_on, key: None })
                }
            };
            let commands: Vec<_> = kinds.into_iter().map(&mut command).collect();
            let committed = channel.apply(now_ms, &commands).committed;
            if let Some(committed) = committed.filter(|_| now_ms < since_ms) {
                expected = committed.through;
            }
        }
        let own = Subscription { created_ms: since_ms + CLOCK_ERROR_MS, ..subscription(1, false) };
        prop_assert_eq!(channel.unread(&own, ERAS).after, expected);
    }
}
