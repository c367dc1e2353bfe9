//! Fuzz entry points for the peer protocol. Each accepts arbitrary bytes and checks invariants as well as the
//! absence of panics. Compiled with the feature `fuzzing`, and for tests, which replay the saved corpus.

use bytes::Bytes;
use bytes::BytesMut;
use tokio::time::Instant;

use super::credit::Credit;
use super::disk::Disk;
use super::fragments::Fragments;
use super::frame::{self, Frame, FrameError, FrameType};
use super::hello::{self, Hello, Message, PREFIX_BYTES, Refusal};
use super::liveness;

/// Asserts that a decoded value survives an encode and decode round trip. The input may differ from its
/// re-encoding, since integers can have overlong encodings.
pub fn assert_round_trip<T, E: std::fmt::Debug>(
    bytes: &[u8],
    decode: impl Fn(&[u8]) -> Result<T, E>,
    encode: impl Fn(T) -> Bytes,
) {
    let Ok(value) = decode(bytes) else {
        return;
    };
    let canonical = encode(value);
    let again = decode(&canonical).expect("an encoded value decodes");
    assert_eq!(encode(again), canonical);
}

/// Fuzzes the frame decoder. The first byte selects where the input is split into two reads.
pub fn peer_frame(bytes: &[u8]) {
    let Some((cut, bytes)) = bytes.split_first() else {
        return;
    };
    let (first, second) = bytes.split_at(usize::from(*cut).min(bytes.len()));
    let whole = frames(&[bytes]);
    assert_eq!(frames(&[first, second]), whole, "splits do not matter");
    let Ok(whole) = whole else {
        return;
    };
    let (mut written, mut fragments, mut credit) =
        (Vec::new(), Fragments::default(), Credit::new());
    credit.sent(1 << 20, Instant::now());
    for frame in &whole {
        // An error only closes the connection; a panic is a bug.
        let _ = match frame.header.frame_type {
            FrameType::Fragment => fragments.add(frame.header.id, &frame.body),
            FrameType::Credit => credit.granted(frame.header.id, Instant::now()),
            _ => fragments
                .complete(frame.header.id, frame.body.clone())
                .map(drop),
        };
        written.extend_from_slice(&frame.header.encode(frame.body.len()));
        written.extend_from_slice(&frame.body);
        if frame.header.frame_type == FrameType::Ping
            && let Some(nodes) = liveness::decode_nodes(&frame.body)
        {
            let again = liveness::encode_nodes(nodes.iter().copied());
            assert_eq!(again, frame.body);
        }
    }
    assert!(
        bytes.starts_with(&written),
        "re-encoded frames match the input"
    );
}

fn frames(pieces: &[&[u8]]) -> Result<Vec<Frame>, FrameError> {
    let (mut buffer, mut frames) = (BytesMut::new(), Vec::new());
    for piece in pieces {
        buffer.extend_from_slice(piece);
        while let Some(frame) = frame::decode(&mut buffer)? {
            frames.push(frame);
        }
        assert!(frame::missing_bytes(&buffer) <= frame::FRAME_BYTES_MAX + 4);
    }
    Ok(frames)
}

/// Fuzzes the decoding of a handshake message and its validation on both ends.
pub fn peer_hello(bytes: &[u8]) {
    let Ok(message) = read(bytes) else {
        return;
    };
    let canonical = hello::encode(&message);
    assert!(canonical.len() <= PREFIX_BYTES + hello::BODY_BYTES_MAX);
    assert_eq!(read(&canonical), Ok(message.clone()));
    if let Message::Hello(said) | Message::Welcome(said) = message {
        let own = own();
        let settings = hello::validate_settings(&own, &said);
        if hello::validate_dialler(&own, &said).is_ok() && settings.is_ok() {
            assert_eq!(said.cluster, own.cluster);
            assert_eq!(said.target, own.node);
        }
        if let Err(refusal) = hello::validate_acceptor(&own, &said).and(settings) {
            assert!(!refusal.text.chars().any(char::is_control));
        }
    }
}

fn read(bytes: &[u8]) -> Result<Message, Refusal> {
    let (prefix, body) = bytes
        .split_first_chunk::<PREFIX_BYTES>()
        .ok_or_else(hello::bad_magic)?;
    let prefix = hello::decode_prefix(prefix)?;
    // The socket code reads only as many bytes as the prefix announces.
    let body = body.get(..prefix.body_bytes).unwrap_or(body);
    hello::decode_body(prefix, body)
}

fn own() -> Hello {
    Hello {
        cluster: "accord".into(),
        node: 1,
        target: 2,
        disk: Disk {
            identity: [7; 16],
            incarnation: 0,
        },
        fingerprint: "replication=3".into(),
    }
}

#[cfg(test)]
#[path = "../../../fuzz/corpus.rs"]
mod corpus;

#[test]
fn the_corpus_passes() {
    corpus::feed("peer_frame", peer_frame);
    corpus::feed("peer_hello", peer_hello);
}

#[test]
#[ignore = "writes fuzz/corpus: cargo test -p accord-transport write_seeds -- --ignored"]
fn write_seeds() {
    use super::frame::Header;

    let framed = |frame_type, body: &[u8]| {
        let header = Header {
            frame_type,
            id: 9,
            tag: 1,
        };
        [&header.encode(body.len())[..], body].concat()
    };
    let request = framed(FrameType::Request, b"body");
    let answer = framed(FrameType::Answer, b"");
    let ping = framed(FrameType::Ping, &[1, 0, 0, 0, 0, 0, 0, 0]);
    let seed = |bytes: &[&[u8]]| [&[9][..], &bytes.concat()].concat();
    corpus::keep(
        "peer_frame",
        &[
            ("request", seed(&[&request])),
            ("several", seed(&[&request, &ping, &answer, &request[..7]])),
        ],
    );
    let dialler = Hello {
        node: 2,
        target: 1,
        ..own()
    };
    let refusal = Refusal::new(hello::Reason::OtherCluster, "another cluster");
    corpus::keep(
        "peer_hello",
        &[
            ("hello", hello::encode(&Message::Hello(dialler.clone()))),
            ("welcome", hello::encode(&Message::Welcome(dialler))),
            ("ready", hello::encode(&Message::Ready)),
            ("refused", hello::encode(&Message::Refused(refusal))),
        ],
    );
}
