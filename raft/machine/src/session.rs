//! Applies each session's commands exactly once and in order.
//!
//! A session numbers one node's commands to one group, starting from 1. The node opens a new session when it
//! wakes the group or restarts. It resends each command until it gets a response, so the log can contain
//! duplicates and gaps.
//!
//! The state machine stores one row per node, with the node's newest session and the last counter processed
//! (Raft dissertation, section 6.3). It rejects commands that follow a gap, and responds to a duplicate with its
//! stored result (`results.rs`).
//!
//! Invariants:
//! - A command is applied at most once, and only after all earlier commands of its session. Session rows
//!   never expire, so this holds however late a part arrives and whatever other nodes do.
//! - Once a session has processed a command, all older sessions of that node are rejected. Opening a new
//!   session therefore fences off the old session's pending commands.
//! - Each node has at most one row, and at most [`NODES_MAX`] nodes have one. A part from a further node is
//!   rejected, because no cluster has that many nodes.
//! - After each batch, the sessions in memory match the rows.

mod results;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use accord_types::{Order, Table};
use bincode::BorrowDecode;

use super::batch::Batch;
use super::cluster::NODES_MAX;
use super::part::{KEPT_PARTS_MAX, PartHeader};
use super::{Applied, MachineError, Overlay, PartResponses, Response, View, codec};
use results::{Results, RowKeys, Runs};

pub(crate) use results::StoredResult;

/// The first byte of a session's key in `Table::State`, in both state machines.
pub(super) const SESSION_TAG: u8 = 0x02;
/// Version 2 has one row for each node.
const SESSION_VERSION: u8 = 2;
/// Version 3 adds results. A session without stored results has a row of version 2.
const SESSION_WITH_RESULTS_VERSION: u8 = 3;

/// A command of a group's state machine.
pub(crate) trait SessionCommand<'a>: BorrowDecode<'a, ()> {
    /// The first byte of the keys of the rows that hold results.
    const RESULTS_TAG: u8;

    /// Splits off a command that has a faster decoder than bincode's. Returns `None` for all other bytes.
    fn split_common(_bytes: &'a [u8]) -> Option<(Self, &'a [u8])> {
        None
    }

    /// Rebuilds this command's response from its stored form. Returns `None` if the two do not match.
    fn restore_response(&self, stored: StoredResult) -> Option<Response>;
}

/// The response to a command that ran, and its stored form unless the whole response is stored.
pub(crate) type Executed = (Response, Option<StoredResult>);

/// The progress of a node's newest session.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Session {
    /// The session's sequence number, at least 1.
    sequence: u128,
    /// The counter of the last processed command, at least 1.
    last: u64,
    results: Results,
}

impl Session {
    fn encode(&self) -> Vec<u8> {
        let progress = (self.sequence, self.last);
        match self.results.is_empty() {
            true => codec::encode_record(SESSION_VERSION, &progress),
            false => codec::encode_long_record(
                SESSION_WITH_RESULTS_VERSION,
                &(progress, &self.results),
                self.results.bytes_hint(),
            ),
        }
    }

    /// Returns `None` unless valid parts could have produced this row.
    fn decode(row: &[u8]) -> Option<Session> {
        let ((sequence, last), results) = match codec::decode_record(SESSION_VERSION, row) {
            Ok(progress) => (progress, Results::default()),
            Err(_) => codec::decode_record(SESSION_WITH_RESULTS_VERSION, row).ok()?,
        };
        // `last + 1` must not overflow.
        let is_valid = sequence > 0 && (1..u64::MAX).contains(&last) && results.is_valid();
        is_valid.then_some(Session {
            sequence,
            last,
            results,
        })
    }
}

/// The newest session of each node, keyed by node id.
#[derive(Debug, Default)]
pub(super) struct Sessions(BTreeMap<u64, Session>);

/// The result of checking a part's counters against its session.
enum Sequencing {
    /// The first `repeated` commands are duplicates, and the rest are applied now.
    Due {
        repeated: usize,
    },
    Early {
        next: u64,
    },
    /// The part's session is older than the node's newest, or is not open yet.
    Unknown {
        newest: u128,
    },
    /// The part is from a new node, and `NODES_MAX` nodes already have sessions.
    Refused,
}

/// Deletes the sessions of a restored group. The new cluster's nodes have not sent those commands.
pub(super) fn delete_all<'a, C: SessionCommand<'a>>(
    rows: &mut Overlay<'_>,
) -> Result<(), MachineError> {
    let rows_max = NODES_MAX * usize::from(KEPT_PARTS_MAX);
    for tag in [SESSION_TAG, C::RESULTS_TAG] {
        let (from, to) = ([tag], [tag + 1]);
        let (from, to) = (Bound::Included(&from[..]), Bound::Excluded(&to[..]));
        for (key, _) in rows.scan(Table::State, from, to, Order::Ascending, rows_max)? {
            rows.delete(Table::State, key);
        }
    }
    Ok(())
}

impl Sessions {
    /// Loads the sessions from the rows.
    pub(super) fn load(view: &dyn View) -> Result<Self, MachineError> {
        let from = [SESSION_TAG];
        let to = [SESSION_TAG + 1];
        // Read one extra row to detect a count above the limit.
        let rows = view.scan(
            Table::State,
            Bound::Included(&from),
            Bound::Excluded(&to),
            Order::Ascending,
            NODES_MAX + 1,
        )?;
        if rows.len() > NODES_MAX {
            return Err(MachineError::Row("session"));
        }
        let mut sessions = BTreeMap::new();
        for (key, value) in rows {
            let node = parse_key(&key).ok_or(MachineError::Row("session"))?;
            let session = Session::decode(&value).ok_or(MachineError::Row("session"))?;
            sessions.insert(node, session);
        }
        Ok(Self(sessions))
    }

    /// Processes the parts of a batch in order. Calls `act` with the slot of each command that is next in its
    /// session, and responds to the other commands itself.
    pub(super) fn apply_batch<'a, C: SessionCommand<'a>>(
        &mut self,
        overlay: &mut Overlay<'_>,
        batch: &Batch<'a>,
        mut act: impl FnMut(&mut Overlay<'_>, usize, &C) -> Result<Executed, MachineError>,
    ) -> Result<Applied, MachineError> {
        let mut responses = Vec::with_capacity(batch.slots());
        let mut parts = Vec::with_capacity(batch.parts().len());
        let mut moved = BTreeSet::new();
        for part in batch.parts() {
            let from = responses.len();
            let to = from + part.slots();
            let checked = part
                .header()
                .map(|header| (header, self.check_sequence(&mut moved, header)));
            match checked {
                None | Some((_, Sequencing::Refused)) => responses.resize(to, Response::Malformed),
                Some((_, Sequencing::Unknown { newest })) => {
                    responses.resize(to, Response::SessionUnknown { newest });
                }
                Some((_, Sequencing::Early { next })) => {
                    responses.resize(to, Response::OutOfTurn { next })
                }
                Some((header, Sequencing::Due { repeated })) => {
                    let node = header.session.node;
                    let session = self.0.get_mut(&node).expect("a due part has a session");
                    let (results, keys) = (&mut session.results, row_keys::<C>(node));
                    let (is_new, has_results) = (repeated < part.slots(), header.kept_parts > 0);
                    let commands =
                        (is_new || has_results).then(|| part.commands_with(C::split_common));
                    let commands = commands.flatten().unwrap_or_default();
                    if repeated > 0 && has_results {
                        let stored = results.of_part(overlay, keys, header.first)?;
                        responses.extend(commands.iter().take(repeated).zip(stored).map(restore));
                    }
                    responses.resize(from + repeated, Response::Repeated);
                    let mut runs = Runs::default();
                    // Borrow the commands. Each is as large as the largest operation, so a move is costly.
                    for command in commands.iter().skip(repeated) {
                        let (response, stored) = act(overlay, responses.len(), command)?;
                        // A node resends only whole parts, so it never asks for the results of a part's end.
                        if has_results && repeated == 0 {
                            runs.push(
                                stored.unwrap_or_else(|| StoredResult::Whole(response.clone())),
                            );
                        }
                        responses.push(response);
                    }
                    // This adds responses only if the part could not be decoded.
                    responses.resize(to, Response::Malformed);
                    if is_new {
                        results.add(overlay, keys, (header, runs));
                    }
                }
            }
            parts.push(PartResponses {
                header: part.header(),
                slots: from..to,
            });
        }
        self.write(overlay, &moved);
        Ok(Applied {
            responses,
            parts,
            committed: None,
            cancelled: Vec::new(),
            acknowledged: Vec::new(),
            transaction_bytes: 0,
        })
    }

    /// Checks a part against its session. If the session advances, adds its node to `moved`.
    fn check_sequence(&mut self, moved: &mut BTreeSet<u64>, part: PartHeader) -> Sequencing {
        let (node, sequence) = (part.session.node, part.session.sequence);
        let known = self.0.get(&node);
        // 0 is not a valid sequence number, so it means "no session".
        let newest = known.map_or(0, |known| known.sequence);
        if sequence < newest || (sequence > newest && part.first != 1) {
            return Sequencing::Unknown { newest };
        }
        if known.is_none() && self.0.len() == NODES_MAX {
            return Sequencing::Refused;
        }
        let done = match known {
            Some(known) if known.sequence == sequence => known.last,
            Some(_) | None => 0,
        };
        let next = done + 1;
        if part.first > next {
            return Sequencing::Early { next };
        }
        let last = done.max(part.last());
        if last > done {
            let session = self.0.entry(node).or_default();
            (session.sequence, session.last) = (sequence, last);
            moved.insert(node);
        }
        let repeated = (next - part.first).min(part.count.into());
        Sequencing::Due {
            repeated: usize::try_from(repeated).expect("at most the count of a part"),
        }
    }

    /// Writes the row of each session that the batch changed.
    fn write(&self, overlay: &mut Overlay<'_>, moved: &BTreeSet<u64>) {
        for node in moved {
            let session = self.0.get(node).expect("an advanced session is in the map");
            overlay.put(Table::State, key(*node), session.encode());
        }
    }
}

fn restore<'a, C: SessionCommand<'a>>((command, stored): (&C, StoredResult)) -> Response {
    command
        .restore_response(stored)
        .unwrap_or(Response::Repeated)
}

fn row_keys<'a, C: SessionCommand<'a>>(node: u64) -> RowKeys {
    let tag = C::RESULTS_TAG;
    RowKeys { tag, node }
}

fn key(node: u64) -> Vec<u8> {
    [&[SESSION_TAG][..], &node.to_be_bytes()].concat()
}

fn parse_key(key: &[u8]) -> Option<u64> {
    let (tag, node) = key.split_first()?;
    (*tag == SESSION_TAG).then_some(())?;
    Some(u64::from_be_bytes(node.try_into().ok()?))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::expect;
    use crate::testing::Rows;
    use crate::{SessionId, encode_part};

    impl SessionCommand<'_> for u64 {
        const RESULTS_TAG: u8 = 0x70;

        fn restore_response(&self, _: StoredResult) -> Option<Response> {
            None
        }
    }

    /// A machine whose commands are numbers and whose outcome repeats them.
    fn apply_batch(
        sessions: &mut Sessions,
        rows: &mut Rows,
        parts: &[bytes::Bytes],
    ) -> Vec<Response> {
        let payload = Batch::concat(0, parts).unwrap();
        let batch = Batch::read(&payload).unwrap();
        let below = rows.clone();
        let mut overlay = Overlay::new(&below);
        let applied = sessions
            .apply_batch(&mut overlay, &batch, |_, _, head: &u64| {
                Ok((expect::head_mismatch(*head), None))
            })
            .unwrap();
        rows.apply(overlay.into_writes());
        applied.responses
    }

    fn part(node: u64, sequence: u128, counters: std::ops::RangeInclusive<u64>) -> bytes::Bytes {
        let first = *counters.start();
        let session = SessionId { node, sequence };
        encode_part(session, first, &counters.collect::<Vec<u64>>()).unwrap()
    }

    fn acted(head: u64) -> Response {
        expect::head_mismatch(head)
    }

    const fn unknown(newest: u128) -> Response {
        Response::SessionUnknown { newest }
    }

    #[test]
    fn in_order_and_once() {
        let (mut sessions, mut rows) = (Sessions::default(), Rows::default());
        let mut check = |parts: &[bytes::Bytes], expected: &[Response]| {
            assert_eq!(apply_batch(&mut sessions, &mut rows, parts), expected);
            sessions = Sessions::load(&rows).unwrap();
        };
        use Response::{OutOfTurn, Repeated};
        check(&[part(7, 1, 2..=2)], &[unknown(0)]);
        check(&[part(7, 1, 1..=2)], &[acted(1), acted(2)]);
        check(&[part(7, 1, 2..=3)], &[Repeated, acted(3)]);
        check(&[part(7, 1, 1..=2)], &[Repeated, Repeated]);
        let early = OutOfTurn { next: 4 };
        check(&[part(7, 1, 5..=6)], &[early.clone(), early.clone()]);
        check(
            &[part(7, 1, 5..=5), part(8, 1, 1..=1), part(7, 1, 4..=5)],
            &[early, acted(1), acted(4), acted(5)],
        );
    }

    #[test]
    fn a_newer_session_of_the_node_takes_the_place_of_the_older() {
        let (mut sessions, mut rows) = (Sessions::default(), Rows::default());
        let mut check = |parts: &[bytes::Bytes], expected: &[Response]| {
            assert_eq!(apply_batch(&mut sessions, &mut rows, parts), expected);
            sessions = Sessions::load(&rows).unwrap();
        };
        check(
            &[part(7, 5, 1..=2), part(8, 1, 1..=1)],
            &[acted(1), acted(2), acted(1)],
        );
        // Only from its beginning.
        check(&[part(7, 6, 2..=2)], &[unknown(5)]);
        check(&[part(7, 5, 3..=3)], &[acted(3)]);
        check(
            &[part(7, 9, 1..=1), part(7, 5, 4..=4), part(7, 9, 2..=2)],
            &[acted(1), unknown(9), acted(2)],
        );
        // Nothing that an older one sends is of any effect, and the outcome names the newest.
        for sequence in 1..9 {
            check(
                &[part(7, sequence, 1..=2), part(7, sequence, 4..=4)],
                &[unknown(9), unknown(9), unknown(9)],
            );
        }
        check(&[part(8, 1, 1..=2)], &[Response::Repeated, acted(2)]);
        assert_eq!(rows.state.len(), 2, "one row for each node");
    }

    #[test]
    fn a_first_part_sent_again_after_any_number_of_wakings_elsewhere_acts_once() {
        let (mut sessions, mut rows) = (Sessions::default(), Rows::default());
        let first = [part(7, 5, 1..=2)];
        assert_eq!(
            apply_batch(&mut sessions, &mut rows, &first),
            [acted(1), acted(2)]
        );
        for waking in 0..1_000 {
            for other in [3, 9] {
                apply_batch(&mut sessions, &mut rows, &[part(other, 10 + waking, 1..=1)]);
            }
        }
        let again = apply_batch(&mut sessions, &mut rows, &first);
        assert_eq!(again, [Response::Repeated, Response::Repeated]);
        assert_eq!(rows.state.len(), 3, "wakings leave nothing behind");
    }

    #[test]
    fn golden_row() {
        let (mut sessions, mut rows) = (Sessions::default(), Rows::default());
        apply_batch(&mut sessions, &mut rows, &[part(0x0102, 300, 1..=3)]);
        let rows: Vec<_> = rows.state.into_iter().collect();
        assert_eq!(
            rows,
            [(vec![2, 0, 0, 0, 0, 0, 0, 1, 2], vec![2, 251, 44, 1, 3])]
        );
    }

    #[test]
    fn no_more_nodes_than_there_can_be() {
        let (mut sessions, mut rows) = (Sessions::default(), Rows::default());
        let most = NODES_MAX as u64;
        let parts: Vec<_> = (0..most).map(|node| part(node, 1, 1..=1)).collect();
        apply_batch(&mut sessions, &mut rows, &parts);
        let more = [
            part(most, 1, 1..=2),
            part(most, 1, 3..=3),
            part(most, 7, 1..=1),
        ];
        let (malformed, unknown) = (Response::Malformed, unknown(0));
        assert_eq!(
            apply_batch(&mut sessions, &mut rows, &more),
            [malformed.clone(), malformed.clone(), unknown, malformed]
        );
        assert_eq!(rows.state.len(), NODES_MAX);
        // The others go on, and open new sessions.
        let others = [part(0, 1, 2..=2), part(1, 2, 1..=1)];
        assert_eq!(
            apply_batch(&mut sessions, &mut rows, &others),
            [acted(2), acted(1)]
        );
        assert!(Sessions::load(&rows).is_ok());
        rows.state.insert(key(most), rows.state[&key(0)].clone());
        assert!(Sessions::load(&rows).is_err());
    }

    #[test]
    fn undecodable_commands_use_up_their_turn() {
        let (mut sessions, mut rows) = (Sessions::default(), Rows::default());
        let mut bad = part(7, 1, 1..=2).to_vec();
        bad.push(0);
        assert_eq!(
            apply_batch(&mut sessions, &mut rows, &[bad.into()]),
            [Response::Malformed, Response::Malformed]
        );
        assert_eq!(
            apply_batch(&mut sessions, &mut rows, &[part(7, 1, 3..=3)]),
            [acted(3)]
        );
    }

    #[test]
    fn the_last_numbers_that_there_are() {
        let (mut sessions, mut rows) = (Sessions::default(), Rows::default());
        let last = u64::MAX - 1;
        let row = codec::encode_record(SESSION_VERSION, &(u128::MAX, last));
        rows.state.insert(key(u64::MAX), row);
        sessions.0 = Sessions::load(&rows).unwrap().0;
        let again = [part(u64::MAX, u128::MAX, last..=last)];
        assert_eq!(
            apply_batch(&mut sessions, &mut rows, &again),
            [Response::Repeated]
        );
    }

    #[test]
    fn damaged_rows_are_errors() {
        let of =
            |sequence: u128, last: u64| codec::encode_record(SESSION_VERSION, &(sequence, last));
        for (key, value) in [
            (vec![SESSION_TAG, 1], of(1, 1)),
            (key(1), vec![]),
            (key(1), vec![1, 1, 1]),
            (key(1), vec![2, 1]),
            (key(1), vec![2, 1, 1, 1]),
            (key(1), vec![3, 1, 1]),
            (key(1), [&[3, 1, 1, 0, 9][..], &[1; 9 * 3]].concat()),
            (key(1), of(0, 1)),
            (key(1), of(1, 0)),
            (key(1), of(1, u64::MAX)),
        ] {
            let mut rows = Rows::default();
            rows.state.insert(key, value.clone());
            assert!(Sessions::load(&rows).is_err(), "{value:?}");
        }
    }

    proptest! {
        #[test]
        fn keys_round_trip(number: u64, bytes in proptest::collection::vec(any::<u8>(), 0..12)) {
            prop_assert_eq!(parse_key(&key(number)), Some(number));
            if let Some(number) = parse_key(&bytes) {
                prop_assert_eq!(key(number), bytes);
            }
        }

        #[test]
        fn rows_round_trip(sequence in 1..=u128::MAX, last in 1..u64::MAX) {
            let session = Session { sequence, last, results: Results::default() };
            prop_assert_eq!(Session::decode(&session.encode()), Some(session));
        }

        /// Whatever order the parts of several sessions of several nodes come in,
        /// and however often: no command acts twice, what acted of a session is a
        /// gapless run from its beginning, nothing acts after something of a newer
        /// session of the same node has, and forgetting the memory after each
        /// batch changes nothing.
        #[test]
        fn a_part_never_acts_twice(
            batches in proptest::collection::vec(
                proptest::collection::vec((0..3_u64, 1..4_u128, 1..12_u64, 0..4_u64), 1..4), 1..60),
        ) {
            let (mut kept, mut kept_rows) = (Sessions::default(), Rows::default());
            let mut rows = Rows::default();
            // What acted last, by node.
            let mut done: BTreeMap<u64, (u128, u64)> = BTreeMap::new();
            for parts in batches {
                let encoded: Vec<_> = parts
                    .iter()
                    .map(|(node, sequence, first, more)| part(*node, *sequence, *first..=first + more))
                    .collect();
                let responses = apply_batch(&mut kept, &mut kept_rows, &encoded);
                let mut loaded = Sessions::load(&rows).unwrap();
                prop_assert_eq!(&apply_batch(&mut loaded, &mut rows, &encoded), &responses);
                prop_assert_eq!(&rows, &kept_rows);
                let mut responses = responses.into_iter();
                for (node, sequence, first, more) in parts {
                    for counter in first..=first + more {
                        let outcome = responses.next().unwrap();
                        let before = done.get(&node).copied().unwrap_or((0, 0));
                        if outcome == acted(counter) {
                            // Rising in both, so never twice.
                            if before.0 == sequence {
                                prop_assert_eq!(counter, before.1 + 1);
                            } else {
                                prop_assert!(sequence > before.0 && counter == 1);
                            }
                            done.insert(node, (sequence, counter));
                            continue;
                        }
                        let expected = if sequence != before.0 {
                            // A newer one would have acted if this were its beginning.
                            prop_assert!(sequence < before.0 || first > 1);
                            unknown(before.0)
                        } else if first > before.1 + 1 {
                            Response::OutOfTurn { next: before.1 + 1 }
                        } else {
                            prop_assert!(counter <= before.1);
                            Response::Repeated
                        };
                        prop_assert_eq!(outcome, expected);
                    }
                }
                prop_assert_eq!(rows.state.len(), done.len());
            }
        }
    }
}
