//! Entry points for the fuzz targets. Each takes arbitrary bytes, as from a peer or the log, and checks
//! invariants. They are compiled for tests, which replay the stored corpus, and with the feature `fuzzing`.

use bytes::Bytes;

#[cfg(feature = "fuzzing")]
pub use accord_transport::fuzzing::peer_frame;
#[cfg(feature = "fuzzing")]
pub use accord_transport::fuzzing::peer_hello;

use accord_machine::Batch;
use accord_machine::COMMANDS_PER_BATCH_MAX;
use accord_machine::Kind;
use accord_machine::Message;
use accord_machine::Response;
use accord_machine::Text;
use accord_machine::encode_part;
use accord_machine::testing::Replicas;
use accord_transport::fuzzing::assert_round_trip;

use crate::api::*;
use crate::controllers::backup;
use crate::controllers::erasure;
use crate::controllers::moves;
use crate::controllers::retention::preview;
use crate::groups::group::submit::Submitted;
use crate::groups::heads;
use crate::groups::recovery::survivors;
use crate::health::vitals::report::Report;
use crate::roster;
use crate::rpc::agenda;
use crate::rpc::feed::FeedRequest;
use crate::rpc::feed::FollowRequest;
use crate::rpc::feed::Update;
use crate::rpc::hibernation;
use crate::rpc::messages::ReadRequest;
use crate::rpc::messages::decode_response;
use crate::rpc::messages::encode_response;
use crate::rpc::query;
use crate::rpc::query::QueryRequest;
use crate::rpc::status::StatusResponse;

/// The number of times that a batch is applied. The second round exercises deduplication.
const ROUNDS: usize = 2;

/// Applies the payload of a log entry. The first byte selects the kind of group.
pub fn machine_batch(bytes: &[u8]) {
    let Some((kind, payload)) = bytes.split_first() else {
        return;
    };
    let kind = match kind % 2 {
        0 => Kind::Channel,
        _ => Kind::Directory,
    };
    let payload = Bytes::copy_from_slice(payload);
    let slots = Batch::read(&payload).ok().map(|batch| {
        let slots = batch.parts().iter().map(|part| part.slots()).sum();
        assert_eq!(batch.slots(), slots);
        assert!(slots <= COMMANDS_PER_BATCH_MAX);
        check_commands_round_trip(&batch);
        slots
    });
    // Replicas with different restart histories must agree on every row and response.
    let mut replicas = Replicas::new(kind);
    for _ in 0..ROUNDS {
        let applied = replicas.apply(&payload);
        // A payload that is not a batch gets one response: `Malformed`.
        assert_eq!(applied.responses.len(), slots.unwrap_or(1));
        replicas.join();
    }
    replicas.catch_up();
}

/// Checks that decoded commands survive another encoding and decoding.
fn check_commands_round_trip(batch: &Batch<'_>) {
    use accord_machine::channel;
    for part in batch.parts() {
        let Some(header) = part.header() else {
            continue;
        };
        let Some(commands) = part.commands::<channel::Command<'_>>() else {
            continue;
        };
        let again = encode_part(header.session, header.first, &commands);
        let again = again.expect("a part that was read is within the bounds");
        let whole = Batch::concat(batch.timestamp_ms(), &[again]).expect("it fits alone");
        let again = Batch::read(&whole).expect("it was just written");
        assert_eq!(again.parts()[0].commands(), Some(commands));
    }
}

fn move_body<T: bincode::Encode + bincode::Decode<()>>(body: &[u8]) {
    assert_round_trip(body, moves::wire::decode::<T>, |it| {
        moves::wire::encode(&it)
    });
}

fn survivors_body<T: bincode::Encode + bincode::Decode<()>>(body: &[u8]) {
    assert_round_trip(body, survivors::wire::decode::<T>, |it| {
        accord_transport::codec::encode(&it).into()
    });
}

fn backup_body<T: bincode::Encode + bincode::Decode<()>>(body: &[u8]) {
    assert_round_trip(body, backup::wire::decode::<T>, |it| {
        backup::wire::encode(&it)
    });
}

/// Decodes the body of a peer request or response. The first byte selects its kind.
pub fn peer_body(bytes: &[u8]) {
    accord_consensus::fuzzing::peer_body(bytes);
    let Some((kind, body)) = bytes.split_first() else {
        return;
    };
    match kind {
        32 => move_body::<moves::wire::Admit>(body),
        33 => move_body::<moves::wire::Advance>(body),
        34 => move_body::<moves::wire::Step>(body),
        35 => move_body::<moves::wire::Report>(body),
        36 => roster::fuzz_fingerprint(body),
        37 => backup_body::<backup::wire::Reports>(body),
        38 => backup_body::<backup::wire::Read>(body),
        39 => backup_body::<backup::wire::Piece>(body),
        40 => backup::frame::fuzz(body),
        41 => assert_round_trip(body, heads::decode::<heads::Request>, |it| {
            heads::encode(&it)
        }),
        42 => assert_round_trip(body, heads::decode::<heads::Heads>, |it| heads::encode(&it)),
        43 => assert_round_trip(body, heads::decode::<preview::Request>, |it| {
            heads::encode(&it)
        }),
        44 => assert_round_trip(body, heads::decode::<preview::Counts>, |it| {
            heads::encode(&it)
        }),
        45 => survivors_body::<survivors::wire::Question>(body),
        46 => survivors_body::<survivors::wire::Survey>(body),
        47 => survivors_body::<survivors::wire::Offer>(body),
        _ => {}
    }
    match kind % 32 {
        9 => assert_round_trip(
            body,
            |bytes| Submitted::decode(bytes).ok_or(()),
            |answer| answer.encode(),
        ),
        10 => assert_round_trip(body, ReadRequest::decode, |request| request.encode()),
        11 => assert_round_trip(body, FeedRequest::decode, |request| request.encode()),
        12 => assert_round_trip(
            body,
            |bytes| Ok::<_, ()>(decode_response(bytes)),
            encode_response,
        ),
        13 => assert_round_trip(body, StatusResponse::decode, |answer| answer.encode()),
        18 => hibernation::fuzzing::idle(body),
        19 => hibernation::fuzzing::caught_up(body),
        20 => hibernation::fuzzing::groups(body),
        21 => hibernation::fuzzing::positions(body),
        22 => assert_round_trip(body, agenda::Request::decode, |request| request.encode()),
        23 => assert_round_trip(
            body,
            |bytes| Ok::<_, ()>(agenda::decode_response(bytes)),
            agenda::encode_response,
        ),
        24 => assert_round_trip(body, QueryRequest::decode, |request| request.encode()),
        25 => assert_round_trip(body, FollowRequest::decode, |request| request.encode()),
        26 => drop(query::decode_response::<crate::Messages>(body)),
        27 => drop(query::decode_response::<Update>(body)),
        28 => erasure_body::<erasure::wire::Request>(body),
        29 => erasure_body::<erasure::wire::Report>(body),
        30 => assert_round_trip(body, Report::decode, |report| report.encode()),
        31 => erasure_body::<erasure::wire::Changes>(body),
        _ => {}
    }
}

fn erasure_body<T: bincode::Encode + bincode::Decode<()>>(body: &[u8]) {
    assert_round_trip(body, erasure::wire::decode::<T>, |value| {
        erasure::wire::encode(&value).into()
    });
}

#[cfg(test)]
#[path = "../../../fuzz/corpus.rs"]
mod corpus;

#[cfg(test)]
mod tests {
    use accord_machine::channel;
    use accord_machine::directory;

    use super::*;

    #[test]
    fn the_corpus_passes() {
        corpus::feed("machine_batch", machine_batch);
        corpus::feed("peer_body", peer_body);
    }

    #[test]
    #[ignore = "writes fuzz/corpus: cargo test -p accord-raft write_seeds -- --ignored"]
    fn write_seeds() {
        write_bodies();
        let post = |body, key| {
            channel::Command::Post(channel::Post {
                id: [7; 16],
                username: "ada",
                body,
                key,
                expected_head: None,
                reply_to: Some([1; 16]),
            })
        };
        let posts = [
            post("hello", Some("k")),
            post("again", Some("k")),
            post("", None),
        ];
        // As a node names its sessions: a time, a waking and a random number.
        let session = |node| accord_machine::SessionId {
            node,
            sequence: 1_700_000_000_000 << 64 | 7 << 32 | 0x0102_0304,
        };
        let part = encode_part(session(3), 1, &posts).unwrap();
        let batch = Batch::concat(1_700_000_000_000, &[part.clone(), part]).unwrap();
        let directory = [
            directory::Command::SetNodes(directory::SetNodes {
                replication: 3,
                nodes: vec![(1, None), (2, Some("a")), (3, Some("b"))],
            }),
            directory::Command::CreateServer(directory::CreateServer {
                id: [2; 16],
                name: "server",
            }),
            directory::Command::CreateChannel(directory::CreateChannel {
                id: [3; 16],
                server: [2; 16],
                name: "channel",
            }),
        ];
        let part = encode_part(session(4), 1, &directory).unwrap();
        let nodes = Batch::concat(1_700_000_000_000, &[part]).unwrap();
        let of_kind = |kind: u8, batch: &[u8]| [&[kind][..], batch].concat();
        corpus::keep(
            "machine_batch",
            &[
                ("channel", of_kind(0, &batch)),
                ("directory", of_kind(1, &nodes)),
            ],
        );
    }

    fn write_bodies() {
        let group = 7;
        let message = Message {
            seq: 7,
            id: [7; 16],
            timestamp_ms: 1_700_000_000_000,
            username: Text::from_utf8("ada".into()).unwrap(),
            body: Text::from_utf8("hello".into()).unwrap(),
            reply_to: Some([1; 16]),
            agent: None,
            details: None,
        };
        let posted = channel::Posted {
            seq: 7,
            timestamp_ms: 300,
            id: [7; 16],
            repeated: false,
        };
        let responses = [Ok(posted), Err(channel::PostRejection::KeyReused)]
            .map(|result| Response::of::<channel::Post<'_>>(&result));
        let [idle, caught_up, groups, positions] = hibernation::fuzzing::seeds();
        let bodies: [(u8, &str, Bytes); 12] = [
            (
                9,
                "submitted",
                Submitted::Responses(responses.to_vec()).encode(),
            ),
            (
                10,
                "read",
                ReadRequest::messages(
                    group,
                    Range::After { seq: 9, limit: 50 },
                    Consistency::Stale,
                )
                .encode(),
            ),
            (
                11,
                "feed",
                FeedRequest {
                    group,
                    after: 300,
                    wait_ms: 1_000,
                }
                .encode(),
            ),
            (
                12,
                "messages",
                encode_response(Ok(Messages::of_posts(vec![message], 7))),
            ),
            (
                13,
                "status",
                StatusResponse::new(&GroupStatus::default(), 7, true).encode(),
            ),
            (18, "idle", idle),
            (19, "levels", caught_up),
            (20, "groups", groups),
            (21, "positions", positions),
            (
                22,
                "agenda",
                agenda::Request::new(
                    group,
                    Consistency::Stale,
                    agenda::AgendaQuery::Job { id: [7; 16] },
                )
                .encode(),
            ),
            (
                23,
                "no_agenda",
                agenda::encode_response(Err(ReadError::NoLeader)),
            ),
            (
                28,
                "erasure",
                erasure::wire::encode(&erasure::wire::Request::Report(Default::default())).into(),
            ),
        ];
        for (kind, label, body) in bodies {
            corpus::keep("peer_body", &[(label, [&[kind][..], &body].concat())]);
        }
    }
}
