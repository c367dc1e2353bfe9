//! Entries for the fuzz targets: what the replicas of a group say to each other, as any bytes. Compiled for tests,
//! which feed them the kept corpus, and with the feature `fuzzing`.

use std::io;

use accord_transport::fuzzing::assert_round_trip;
use bytes::Bytes;

use crate::FastVoteRequest;
use crate::decode_fast_append;
use crate::openraft::types;
use crate::openraft::wire as full_raft;
use crate::wire;
use crate::wire::fast_path;

/// The node whose frames they are taken for.
pub(crate) const SENDER: u64 = 2;

/// The body of a request or of an answer; the first byte says of which kind. Those that are missing here are
/// `accord_raft`'s.
pub fn peer_body(bytes: &[u8]) {
    let Some((kind, body)) = bytes.split_first() else {
        return;
    };
    match kind % 32 {
        0 => assert_round_trip(
            body,
            |bytes| full_raft::decode_append(Bytes::copy_from_slice(bytes)),
            |(group, request)| full_raft::encode_append(group, request).concat().into(),
        ),
        1 => assert_round_trip(body, full_raft::decode_appended, |answer| {
            full_raft::encode_appended(&answer)
        }),
        2 => assert_round_trip(body, full_raft::decode_vote_request, |(group, request)| {
            full_raft::encode_vote_request(group, &request)
        }),
        3 => assert_round_trip(body, full_raft::decode_vote_response, |answer| {
            full_raft::encode_vote_response(&answer)
        }),
        4 => assert_round_trip(body, wire::decode::<wire::Transfer>, |value| {
            wire::encode(&value)
        }),
        5 => assert_round_trip(body, wire::decode::<wire::SnapshotBegin>, |value| {
            wire::encode(&value)
        }),
        6 => assert_round_trip(body, wire::decode::<wire::SnapshotHave>, |value| {
            wire::encode(&value)
        }),
        7 => assert_round_trip(
            body,
            |bytes| wire::decode_parts::<wire::SnapshotChunk>(Bytes::copy_from_slice(bytes)),
            |(header, rest)| wire::encode_parts(&header, rest).concat().into(),
        ),
        8 => assert_round_trip(body, wire::decode::<wire::SnapshotEnd>, |value| {
            wire::encode(&value)
        }),
        14 => assert_round_trip(body, types::decode_stored_membership, |membership| {
            types::encode_stored_membership(&membership).into()
        }),
        15 => assert_round_trip(body, entry, |entry| types::stored_entry(entry).payload),
        16 => assert_round_trip(
            body,
            |bytes| decode_fast_append(SENDER, Bytes::copy_from_slice(bytes)),
            |(group, request)| fast_path::encode(group, &request).concat().into(),
        ),
        17 => assert_round_trip(
            body,
            |bytes| FastVoteRequest::decode(SENDER, bytes),
            |(group, vote_request)| vote_request.encode(group),
        ),
        _ => {}
    }
}

fn entry(payload: &[u8]) -> io::Result<types::Entry> {
    types::entry(accord_storage::Entry {
        log_id: accord_storage::LogId { term: 1, index: 1 },
        payload: Bytes::copy_from_slice(payload),
    })
}

#[cfg(test)]
#[path = "../../../fuzz/corpus.rs"]
pub(crate) mod corpus;

#[test]
fn the_corpus_passes() {
    corpus::feed("peer_body", peer_body);
}
