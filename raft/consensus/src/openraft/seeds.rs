//! Writes one valid body of each kind, as seeds for the fuzzer.

use accord_storage as storage;
use bytes::Bytes;
use openraft::EntryPayload;
use openraft::raft::AppendEntriesRequest;
use openraft::raft::VoteRequest;
use openraft::raft::VoteResponse;

use super::types;
use super::types::TypeConfig;
use super::wire as full_raft;
use crate::FastAppend;
use crate::FastVoteRequest;
use crate::fuzzing::SENDER;
use crate::fuzzing::corpus;
use crate::wire;
use crate::wire::fast_path;

#[test]
#[ignore = "writes fuzz/corpus: cargo test -p accord-consensus write_seeds -- --ignored"]
fn write_seeds() {
    let id = |term, index| types::log_id(storage::LogId { term, index });
    let vote = types::vote(storage::Vote {
        term: 3,
        node: 2,
        committed: true,
    });
    let nodes = (1..4).map(|node| (node, openraft::EmptyNode {}));
    let membership = openraft::Membership::<_, _>::new(
        vec![(1..4).collect()],
        nodes.collect::<std::collections::BTreeMap<_, _>>(),
    )
    .unwrap();
    let entry = |index, payload| types::Entry {
        log_id: id(3, index),
        payload,
    };
    let batch = types::BatchBytes(Bytes::from_static(b"\x01abc"));
    let request = AppendEntriesRequest::<TypeConfig> {
        vote,
        prev_log_id: Some(id(2, 9)),
        leader_commit: Some(id(2, 8)),
        entries: vec![
            entry(10, EntryPayload::Blank),
            entry(11, EntryPayload::Normal(batch)),
            entry(12, EntryPayload::Membership(membership.clone())),
        ],
    };
    let membership_entry = entry(12, EntryPayload::Membership(membership.clone()));
    let stored = types::StoredMembership::new(Some(id(1, 0)), membership);
    let mut vote_request = VoteRequest::<TypeConfig>::new(vote, Some(id(2, 9)));
    vote_request.leadership_transfer_from = Some(vote);
    let last = Some((&id(2, 9)).into());
    let group = 7;
    let fast_append = FastAppend {
        leader: SENDER,
        term: 3,
        prev: storage::LogId { term: 2, index: 9 },
        commit: storage::LogId { term: 2, index: 8 },
        durable: 9,
        payloads: vec![Bytes::from_static(b"\x01abc"), Bytes::from_static(b"\x01")],
    };
    let fast_vote = FastVoteRequest {
        candidate: SENDER,
        term: 4,
        last: storage::LogId { term: 2, index: 9 },
        commit: storage::LogId { term: 2, index: 8 },
    };
    let bodies: [(u8, &str, Bytes); 13] = [
        (
            0,
            "append",
            full_raft::encode_append(group, request).concat().into(),
        ),
        (
            1,
            "appended",
            full_raft::encode_appended(&full_raft::Appended::Partial(Some((&id(3, 10)).into()))),
        ),
        (
            2,
            "vote",
            full_raft::encode_vote_request(group, &vote_request.into()),
        ),
        (
            3,
            "voted",
            full_raft::encode_vote_response(&VoteResponse::new(vote, Some(id(2, 9)), true)),
        ),
        (
            4,
            "transfer",
            wire::encode(&wire::Transfer {
                group,
                from: (&vote).into(),
                to: 3,
                last,
            }),
        ),
        (
            5,
            "snapshot_begin",
            wire::encode(&wire::SnapshotBegin {
                group,
                vote: (&vote).into(),
            }),
        ),
        (
            6,
            "snapshot_have",
            wire::encode(&wire::SnapshotHave {
                transfer: 1,
                applied_index: Some(300),
                index_after: Some(vec![0, 9]),
            }),
        ),
        (
            7,
            "snapshot_chunk",
            wire::encode_parts(
                &wire::SnapshotChunk {
                    group,
                    transfer: 1,
                    number: 0,
                },
                Bytes::from_static(b"chunk"),
            )
            .concat()
            .into(),
        ),
        (
            8,
            "snapshot_end",
            wire::encode(&wire::SnapshotEnd {
                group,
                transfer: 1,
                chunks: 2,
                vote: (&vote).into(),
                last,
                membership: types::encode_stored_membership(&stored),
            }),
        ),
        (
            14,
            "membership",
            types::encode_stored_membership(&stored).into(),
        ),
        (15, "entry", types::stored_entry(membership_entry).payload),
        (
            16,
            "fast_append",
            fast_path::encode(group, &fast_append).concat().into(),
        ),
        (17, "fast_vote", fast_vote.encode(group)),
    ];
    for (kind, label, body) in bodies {
        corpus::keep("peer_body", &[(label, [&[kind][..], &body].concat())]);
    }
}
