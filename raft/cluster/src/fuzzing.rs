//! Entry points for the fuzz targets. Each takes arbitrary bytes, as from a peer or the log, and checks
//! invariants. They are compiled for tests, which replay the stored corpus, and with the feature `fuzzing`.

use std::sync::LazyLock;

use accord_machine::Batch;
use accord_machine::COMMANDS_PER_BATCH_MAX;
use accord_machine::Kind;
use accord_machine::encode_part;
use accord_machine::testing::Replicas;
use accord_transport::fuzzing::assert_round_trip;
use bytes::Bytes;

use crate::controllers::backup;
use crate::controllers::backup::wire::ReadBackup;
use crate::controllers::erasure;
use crate::controllers::erasure::wire::AskErasure;
use crate::groups::group::submit::Submit;
use crate::groups::group::submit::Submitted;
use crate::node::peers;
use crate::node::services::Services;
use crate::roster;
use crate::rpc::Request;
use crate::rpc::handlers::Handlers;
use crate::witness::wire::Introduce;

#[cfg(feature = "fuzzing")]
pub use accord_transport::fuzzing::peer_frame;
#[cfg(feature = "fuzzing")]
pub use accord_transport::fuzzing::peer_hello;

/// The number of times that a batch is applied. The second round exercises deduplication.
const ROUNDS: usize = 2;

/// Applies the payload of a log entry. The first byte selects the kind of group.
pub fn machine_batch(bytes: &[u8]) {
    let Some((kind, payload)) = bytes.split_first() else {
        return;
    };
    accord_machine::fields::testing::check_round_trip(payload);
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

/// Decodes the body of a peer request and of its response. The first byte is the request's number. It also selects
/// among the values that requests carry as raw bytes.
pub fn peer_body(bytes: &[u8]) {
    static HANDLERS: LazyLock<Handlers<Services>> = LazyLock::new(peers::handlers);
    accord_consensus::fuzzing::peer_body(bytes);
    let Some((&number, body)) = bytes.split_first() else {
        return;
    };
    HANDLERS.fuzz(number, body);
    match number {
        Submit::KIND => assert_round_trip(
            body,
            |bytes| Submitted::decode(bytes).ok_or(()),
            |answer| answer.encode(),
        ),
        AskErasure::KIND => {
            erasure_body::<erasure::wire::Report>(body);
            erasure_body::<erasure::wire::Changes>(body);
        }
        ReadBackup::KIND => backup::frame::fuzz(body),
        Introduce::KIND => roster::fuzz_fingerprint(body),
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
    use accord_consensus::LeaderPosition;
    use accord_machine::Message;
    use accord_machine::Response;
    use accord_machine::Text;
    use accord_machine::channel;
    use accord_machine::directory;
    use accord_storage::LogId;
    use accord_storage::ReplicaPosition;
    use accord_transport::URGENT;

    use super::*;
    use crate::api::Consistency;
    use crate::api::GroupStatus;
    use crate::api::Messages;
    use crate::api::Range;
    use crate::api::ReadError;
    use crate::controllers::erasure::wire::Question;
    use crate::controllers::hibernation::wire::CaughtUp;
    use crate::controllers::hibernation::wire::IdleGroup;
    use crate::controllers::hibernation::wire::PollIdle;
    use crate::rpc;
    use crate::rpc::agenda::AgendaQuery;
    use crate::rpc::agenda::AgendaRequest;
    use crate::rpc::agenda::ReadAgenda;
    use crate::rpc::feed::Feed;
    use crate::rpc::feed::FeedRequest;
    use crate::rpc::format::Format;
    use crate::rpc::messages::ReadMessages;
    use crate::rpc::messages::ReadRequest;
    use crate::rpc::positions::PositionReport;
    use crate::rpc::positions::Positions;
    use crate::rpc::replica::Status;
    use crate::rpc::replica::StatusResponse;

    #[test]
    fn the_corpus_passes() {
        corpus::feed("machine_batch", machine_batch);
        corpus::feed("peer_body", peer_body);
    }

    #[test]
    fn requests_keep_their_bytes() {
        let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/../../fuzz/corpus/peer_body");
        for (label, bytes) in bodies() {
            let stored = std::fs::read(format!("{folder}/{label}")).unwrap();
            assert_eq!(bytes, stored, "{label}");
        }
    }

    #[test]
    #[ignore = "writes fuzz/corpus: cargo test -p accord-raft write_seeds -- --ignored"]
    fn write_seeds() {
        corpus::keep("peer_body", &bodies());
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

    fn bodies() -> Vec<(&'static str, Vec<u8>)> {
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
        let id = LogId { term: 3, index: 9 };
        let place = LeaderPosition {
            term: 3,
            leader: 2,
            last: id,
        };
        let caught_up = CaughtUp {
            has_caught_up: true,
            unused_ms: 300,
        };
        let position = ReplicaPosition {
            last: Some(id),
            applied: None,
        };
        let reported = PositionReport {
            position,
            is_recovering: true,
        };
        let read = ReadRequest::messages(
            group,
            Range::After { seq: 9, limit: 50 },
            Consistency::Stale,
        );
        let feed = FeedRequest {
            group,
            after: 300,
            wait_ms: 1_000,
        };
        let status = StatusResponse::new(&GroupStatus::default(), 7, true);
        let job = AgendaRequest::new(group, Consistency::Stale, AgendaQuery::Job { id: [7; 16] });
        vec![
            (
                "submitted",
                response::<Submit>(Submitted::Responses(responses.to_vec()).encode()),
            ),
            ("read", body::<ReadMessages>(read)),
            ("feed", body::<Feed>(feed)),
            (
                "messages",
                response::<ReadMessages>(Ok(Messages::of_posts(vec![message], 7))),
            ),
            ("status", response::<Status>(status)),
            ("idle", body::<PollIdle>(vec![IdleGroup::new(7, place)])),
            ("levels", response::<PollIdle>(vec![caught_up])),
            ("groups", body::<Positions>(vec![7, 300])),
            (
                "positions",
                response::<Positions>(vec![reported, PositionReport::default()]),
            ),
            ("agenda", body::<ReadAgenda>(job)),
            (
                "no_agenda",
                response::<ReadAgenda>(Err(ReadError::NoLeader)),
            ),
            (
                "erasure",
                body::<AskErasure>(Question::Report(Default::default())),
            ),
        ]
    }

    fn body<R: Request>(value: rpc::Body<R>) -> Vec<u8> {
        [&[R::KIND & !URGENT], &R::Body::encode(&value)[..]].concat()
    }

    fn response<R: Request>(value: rpc::Response<R>) -> Vec<u8> {
        [&[R::KIND & !URGENT], &R::Response::encode(&value)[..]].concat()
    }
}
