//! Handshake messages: their encoding and validation.
//!
//! The dialler sends [`Message::Hello`]. The acceptor validates it and sends [`Message::Welcome`]. The
//! dialler validates that and sends [`Message::Ready`]. Either side may send [`Message::Refused`] instead.
//!
//! Each message is `[magic 8][lowest version u16][highest version u16][type u8][len u16][body]`,
//! little-endian. This layout and the body of a refusal (`[reason u8][text]`) are the same in every version,
//! so incompatible versions can still report the mismatch.
//!
//! Pure: this module does no I/O.

use bincode::{Decode, Encode};

use super::{Disk, NodeId};
use crate::codec;

pub(super) const CLUSTER_BYTES_MAX: usize = 255;
pub(super) const FINGERPRINT_BYTES_MAX: usize = 4_096;
/// The maximum size of a message body. It fits the longest names and bounds the memory of an unverified
/// connection.
pub(super) const BODY_BYTES_MAX: usize = 8_192;
/// The maximum length of a refusal's text, which may quote two fingerprints.
const TEXT_BYTES_MAX: usize = 2_048;

pub(super) const PREFIX_BYTES: usize = 15;
/// A signature that cannot be mistaken for text, HTTP, TLS or a frame.
const MAGIC: [u8; 8] = *b"\x89ACCORD\n";

/// The protocol versions that this build supports.
///
/// - 2: the hello carries the disk's incarnation.
/// - 3: election requests are urgent.
/// - 4: a leader on the fast path reports how much of its log is on disk.
/// - 5: credit and fragments.
pub(super) const VERSIONS: Versions = Versions {
    lowest: 4,
    highest: 5,
};
const FLOW_CONTROL_VERSION: u16 = 5;

const HELLO: u8 = 1;
const WELCOME: u8 = 2;
const READY: u8 = 3;
const REFUSED: u8 = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Versions {
    pub(super) lowest: u16,
    pub(super) highest: u16,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Message {
    Hello(Hello),
    Welcome(Hello),
    Ready,
    Refused(Refusal),
}

/// The sender's identity and settings, and the node that it expects to reach.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(super) struct Hello {
    pub(super) cluster: String,
    pub(super) node: NodeId,
    pub(super) target: NodeId,
    pub(super) disk: Disk,
    pub(super) fingerprint: String,
}

/// The reason that a connection was rejected, or closed for a protocol violation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reason {
    /// The other end does not use this protocol.
    BadMagic,
    /// The nodes have no protocol version in common.
    Version,
    OtherCluster,
    /// The dialler reached a different node than it intended.
    OtherNode,
    /// The node is not in the configuration.
    UnknownNode,
    OtherSettings,
    /// [`Service::admit`](super::Service::admit) refused the storage identity.
    OtherIdentity,
    /// A handshake message was out of order or could not be decoded.
    Malformed,
    TimedOut,
    /// Too many handshakes were in progress.
    TooMany,
    /// An established connection announced a frame larger than [`FRAME_BYTES_MAX`](super::FRAME_BYTES_MAX).
    OversizeFrame,
    /// An established connection carried an otherwise invalid frame.
    BadFrame,
    /// The other end presented no valid certificate for this cluster. This reason is never sent to it.
    Certificate,
    /// The node was removed from the cluster.
    Removed,
}

impl Reason {
    pub const ALL: [Self; 14] = [
        Self::BadMagic,
        Self::Version,
        Self::OtherCluster,
        Self::OtherNode,
        Self::UnknownNode,
        Self::OtherSettings,
        Self::OtherIdentity,
        Self::Malformed,
        Self::TimedOut,
        Self::TooMany,
        Self::OversizeFrame,
        Self::BadFrame,
        Self::Certificate,
        Self::Removed,
    ];

    /// Returns the label used in logs and metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::BadMagic => "bad_magic",
            Self::Version => "version",
            Self::OtherCluster => "other_cluster",
            Self::OtherNode => "other_node",
            Self::UnknownNode => "unknown_node",
            Self::OtherSettings => "other_settings",
            Self::OtherIdentity => "other_identity",
            Self::Malformed => "malformed",
            Self::TimedOut => "timed_out",
            Self::TooMany => "too_many",
            Self::OversizeFrame => "oversize_frame",
            Self::BadFrame => "bad_frame",
            Self::Certificate => "certificate",
            Self::Removed => "removed",
        }
    }

    /// Returns the wire code, which is also the index in [`Reason::ALL`]. Part of the protocol.
    pub(super) fn code(self) -> u8 {
        match self {
            Self::BadMagic => 0,
            Self::Version => 1,
            Self::OtherCluster => 2,
            Self::OtherNode => 3,
            Self::UnknownNode => 4,
            Self::OtherSettings => 5,
            Self::OtherIdentity => 6,
            Self::Malformed => 7,
            Self::TimedOut => 8,
            Self::TooMany => 9,
            Self::OversizeFrame => 10,
            Self::BadFrame => 11,
            Self::Certificate => 12,
            Self::Removed => 13,
        }
    }
}

/// The rejection of a connection.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct Refusal {
    pub reason: Reason,
    pub(super) text: String,
}

impl Refusal {
    pub fn new(reason: Reason, text: impl Into<String>) -> Self {
        Self {
            reason,
            text: text.into(),
        }
    }
}

/// The fixed-size header of a message, after its magic bytes have been checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Prefix {
    versions: Versions,
    message_type: u8,
    pub(super) body_bytes: usize,
}

impl Prefix {
    /// Returns whether both ends support credit and fragments.
    pub(super) fn has_flow_control(self) -> bool {
        negotiate_version(VERSIONS, self.versions)
            .is_ok_and(|version| version >= FLOW_CONTROL_VERSION)
    }
}

pub(super) fn encode(message: &Message) -> Vec<u8> {
    let (message_type, body) = match message {
        Message::Hello(hello) => (HELLO, encode_hello(hello)),
        Message::Welcome(hello) => (WELCOME, encode_hello(hello)),
        Message::Ready => (READY, Vec::new()),
        Message::Refused(refusal) => {
            let mut body = vec![refusal.reason.code()];
            body.extend_from_slice(truncate_utf8(&refusal.text, TEXT_BYTES_MAX).as_bytes());
            (REFUSED, body)
        }
    };
    let len = u16::try_from(body.len()).expect("names and texts are bounded far below 64 KiB");
    let mut bytes = Vec::with_capacity(PREFIX_BYTES + body.len());
    bytes.extend_from_slice(&MAGIC);
    bytes.extend_from_slice(&VERSIONS.lowest.to_le_bytes());
    bytes.extend_from_slice(&VERSIONS.highest.to_le_bytes());
    bytes.push(message_type);
    bytes.extend_from_slice(&len.to_le_bytes());
    bytes.extend_from_slice(&body);
    bytes
}

/// Returns whether `bytes` match the start of the magic. This detects garbage before a full prefix arrives.
pub(super) fn matches_magic(bytes: &[u8]) -> bool {
    bytes
        .iter()
        .zip(&MAGIC)
        .all(|(byte, expected)| byte == expected)
}

pub(super) fn bad_magic() -> Refusal {
    Refusal::new(
        Reason::BadMagic,
        "the other end does not use Accord's peer protocol",
    )
}

pub(super) fn decode_prefix(bytes: &[u8; PREFIX_BYTES]) -> Result<Prefix, Refusal> {
    if !matches_magic(bytes) {
        return Err(bad_magic());
    }
    let number = |at: usize| u16::from_le_bytes([bytes[at], bytes[at + 1]]);
    let versions = Versions {
        lowest: number(8),
        highest: number(10),
    };
    let body_bytes = usize::from(number(13));
    if body_bytes > BODY_BYTES_MAX {
        return Err(malformed());
    }
    Ok(Prefix {
        versions,
        message_type: bytes[12],
        body_bytes,
    })
}

/// Decodes a message body. An unsupported version is an error, unless the message is a refusal.
pub(super) fn decode_body(prefix: Prefix, body: &[u8]) -> Result<Message, Refusal> {
    if prefix.message_type == REFUSED {
        let (&code, text) = body.split_first().ok_or_else(malformed)?;
        let reason = Reason::ALL
            .get(usize::from(code))
            .copied()
            .unwrap_or(Reason::Malformed);
        let text = truncate_utf8(
            &escape_control_chars(&String::from_utf8_lossy(text)),
            TEXT_BYTES_MAX,
        )
        .to_owned();
        return Ok(Message::Refused(Refusal { reason, text }));
    }
    negotiate_version(VERSIONS, prefix.versions)?;
    match prefix.message_type {
        HELLO => decode_hello(body).map(Message::Hello),
        WELCOME => decode_hello(body).map(Message::Welcome),
        READY if body.is_empty() => Ok(Message::Ready),
        _ => Err(malformed()),
    }
}

/// Returns the highest version that both ends support.
fn negotiate_version(ours: Versions, theirs: Versions) -> Result<u16, Refusal> {
    let common = ours.highest.min(theirs.highest);
    if common >= ours.lowest.max(theirs.lowest) {
        return Ok(common);
    }
    let text = format!(
        "incompatible nodes: one supports protocol versions {} to {}, the other {} to {}",
        ours.lowest, ours.highest, theirs.lowest, theirs.highest
    );
    Err(Refusal::new(Reason::Version, text))
}

/// Validates the cluster and the node ids in a dialler's hello. Error texts name nodes by id, because both ends
/// log them.
pub(super) fn validate_dialler(own: &Hello, dialler: &Hello) -> Result<(), Refusal> {
    validate_cluster(own, dialler)?;
    if dialler.target != own.node {
        let (wanted, reached) = (dialler.target, own.node);
        let text = format!(
            "node {} dialled node {wanted} but reached node {reached}: check the address of node {wanted}",
            dialler.node
        );
        return Err(Refusal::new(Reason::OtherNode, text));
    }
    if dialler.node == own.node {
        let text = format!("both ends of the connection claim to be node {}", own.node);
        return Err(Refusal::new(Reason::UnknownNode, text));
    }
    Ok(())
}

pub(super) fn unknown_node(own: &Hello, other: &Hello) -> Refusal {
    let text = format!(
        "node {} is not in the configuration of node {}",
        other.node, own.node
    );
    Refusal::new(Reason::UnknownNode, text)
}

/// Validates an acceptor's hello. This repeats most of the acceptor's checks, because neither end assumes
/// that the other is correct.
pub(super) fn validate_acceptor(own: &Hello, acceptor: &Hello) -> Result<(), Refusal> {
    validate_cluster(own, acceptor)?;
    if acceptor.node != own.target || acceptor.target != own.node {
        let text = format!(
            "node {} dialled node {} but got a response from node {} addressed to node {}",
            own.node, own.target, acceptor.node, acceptor.target
        );
        return Err(Refusal::new(Reason::OtherNode, text));
    }
    Ok(())
}

fn validate_cluster(own: &Hello, other: &Hello) -> Result<(), Refusal> {
    if own.cluster == other.cluster {
        return Ok(());
    }
    let text = format!(
        "the cluster is '{}' on node {} but '{}' on node {}",
        own.cluster,
        own.node,
        escape_control_chars(&other.cluster),
        other.node
    );
    Err(Refusal::new(Reason::OtherCluster, text))
}

pub(super) fn validate_settings(own: &Hello, other: &Hello) -> Result<(), Refusal> {
    if own.fingerprint == other.fingerprint {
        return Ok(());
    }
    let text = format!(
        "settings differ: node {} has {}, node {} has {}",
        own.node,
        own.fingerprint,
        other.node,
        escape_control_chars(&other.fingerprint)
    );
    Err(Refusal::new(Reason::OtherSettings, text))
}

/// Escapes control characters, so that remote input cannot forge log lines.
pub(super) fn escape_control_chars(text: &str) -> String {
    let escaped = |c: char| match c.is_control() {
        true => c.escape_default().to_string(),
        false => c.to_string(),
    };
    text.chars().map(escaped).collect()
}

/// Truncates `text` to at most `bytes_max` bytes, on a character boundary.
pub(super) fn truncate_utf8(text: &str, bytes_max: usize) -> &str {
    let mut end = text.len().min(bytes_max);
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    &text[..end]
}

fn encode_hello(hello: &Hello) -> Vec<u8> {
    codec::encode(hello)
}

fn decode_hello(body: &[u8]) -> Result<Hello, Refusal> {
    let hello: Hello = codec::decode::<_, BODY_BYTES_MAX>(body).map_err(|_| malformed())?;
    let bounded = hello.cluster.len() <= CLUSTER_BYTES_MAX
        && hello.fingerprint.len() <= FINGERPRINT_BYTES_MAX;
    if bounded { Ok(hello) } else { Err(malformed()) }
}

fn malformed() -> Refusal {
    Refusal::new(Reason::Malformed, "malformed handshake message")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn decode(bytes: &[u8]) -> Result<Message, Refusal> {
        let (prefix, body) = bytes.split_first_chunk().ok_or_else(malformed)?;
        decode_body(decode_prefix(prefix)?, body)
    }

    fn hello() -> Hello {
        Hello {
            cluster: "accord".into(),
            node: 1,
            target: 2,
            disk: Disk {
                identity: [7; 16],
                incarnation: 9,
            },
            fingerprint: "replication=3".into(),
        }
    }

    fn welcome() -> Hello {
        Hello {
            node: 2,
            target: 1,
            ..hello()
        }
    }

    fn any_hello() -> impl Strategy<Value = Hello> {
        (
            ".{0,60}",
            any::<u64>(),
            any::<u64>(),
            any::<[u8; 16]>(),
            any::<u64>(),
            ".{0,600}",
        )
            .prop_map(
                |(cluster, node, target, identity, incarnation, fingerprint)| Hello {
                    cluster,
                    node,
                    target,
                    disk: Disk {
                        identity,
                        incarnation,
                    },
                    fingerprint,
                },
            )
    }

    fn any_message() -> impl Strategy<Value = Message> {
        prop_oneof![
            any_hello().prop_map(Message::Hello),
            any_hello().prop_map(Message::Welcome),
            Just(Message::Ready),
            (prop::sample::select(&Reason::ALL[..]), "[ -~]{0,80}")
                .prop_map(|(reason, text)| Message::Refused(Refusal { reason, text })),
        ]
    }

    #[test]
    fn golden_bytes() {
        let mut expected = b"\x89ACCORD\n\x04\x00\x05\x00\x01\x28\x00\x06accord\x01\x02".to_vec();
        expected.extend_from_slice(&[7; 16]);
        expected.push(9);
        expected.extend_from_slice(b"\x0dreplication=3");
        assert_eq!(encode(&Message::Hello(hello())), expected);
        let refusal = Message::Refused(Refusal::new(Reason::OtherCluster, "no"));
        assert_eq!(
            encode(&refusal),
            b"\x89ACCORD\n\x04\x00\x05\x00\x04\x03\x00\x02no"
        );
    }

    #[test]
    fn reasons_have_their_own_codes() {
        for (place, reason) in Reason::ALL.into_iter().enumerate() {
            assert_eq!(usize::from(reason.code()), place);
        }
    }

    #[test]
    fn dialler_is_judged() {
        let check = |dialler: Hello, expected: Option<(Reason, &str)>| {
            let validated =
                validate_dialler(&welcome(), &dialler).and_then(|()| match dialler.node <= 3 {
                    true => validate_settings(&welcome(), &dialler),
                    false => Err(unknown_node(&welcome(), &dialler)),
                });
            let validated = validated
                .err()
                .map(|refusal| (refusal.reason, refusal.text));
            assert_eq!(
                validated,
                expected.map(|(reason, text)| (reason, text.to_owned()))
            );
        };
        check(hello(), None);
        check(
            Hello {
                cluster: "o\nther".into(),
                ..hello()
            },
            Some((
                Reason::OtherCluster,
                "the cluster is 'accord' on node 2 but 'o\\nther' on node 1",
            )),
        );
        check(
            Hello {
                target: 3,
                ..hello()
            },
            Some((
                Reason::OtherNode,
                "node 1 dialled node 3 but reached node 2: check the address of node 3",
            )),
        );
        check(
            Hello { node: 2, ..hello() },
            Some((
                Reason::UnknownNode,
                "both ends of the connection claim to be node 2",
            )),
        );
        check(
            Hello { node: 4, ..hello() },
            Some((
                Reason::UnknownNode,
                "node 4 is not in the configuration of node 2",
            )),
        );
        check(
            Hello {
                fingerprint: "replication=1".into(),
                ..hello()
            },
            Some((
                Reason::OtherSettings,
                "settings differ: node 2 has replication=3, node 1 has replication=1",
            )),
        );
    }

    #[test]
    fn acceptor_is_judged() {
        let check = |acceptor: Hello, expected: Option<Reason>| {
            assert_eq!(
                validate_acceptor(&hello(), &acceptor)
                    .and_then(|()| validate_settings(&hello(), &acceptor))
                    .err()
                    .map(|refusal| refusal.reason),
                expected
            );
        };
        check(welcome(), None);
        check(
            Hello {
                cluster: "other".into(),
                ..welcome()
            },
            Some(Reason::OtherCluster),
        );
        check(
            Hello {
                node: 3,
                ..welcome()
            },
            Some(Reason::OtherNode),
        );
        check(
            Hello {
                target: 3,
                ..welcome()
            },
            Some(Reason::OtherNode),
        );
        check(
            Hello {
                fingerprint: String::new(),
                ..welcome()
            },
            Some(Reason::OtherSettings),
        );
        // Its own hello, come back to it, is not an answer.
        check(hello(), Some(Reason::OtherNode));
    }

    #[test]
    fn texts_are_cut_between_characters() {
        assert_eq!(truncate_utf8("xéé", 4), "xé");
        assert_eq!(truncate_utf8("xéé", 5), "xéé");
        assert_eq!(truncate_utf8("é", 1), "");
    }

    #[test]
    fn other_versions_can_be_refused_with_a_reason() {
        let mut bytes = encode(&Message::Hello(hello()));
        bytes[8..12].copy_from_slice(&[6, 0, 7, 0]);
        let refusal = decode(&bytes).unwrap_err();
        assert_eq!(refusal.reason, Reason::Version);
        assert!(
            refusal.text.contains("versions 4 to 5, the other 6 to 7"),
            "{refusal}"
        );
        let mut bytes = encode(&Message::Refused(refusal.clone()));
        bytes[8..12].copy_from_slice(&[6, 0, 7, 0]);
        assert_eq!(decode(&bytes), Ok(Message::Refused(refusal)));
    }

    proptest! {
        #[test]
        fn round_trip(message in any_message()) {
            prop_assert_eq!(decode(&encode(&message)), Ok(message));
        }

        #[test]
        fn any_bytes_end_well(
            message in any_message(),
            noise in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..6),
            cut in any::<prop::sample::Index>(),
            tail in prop::collection::vec(any::<u8>(), 0..300),
        ) {
            let mut bytes = encode(&message);
            for (at, byte) in noise {
                let at = at.index(bytes.len());
                bytes[at] = byte;
            }
            bytes.truncate(cut.index(bytes.len() + 1));
            bytes.extend_from_slice(&tail);
            let _ = decode(&bytes);
            let _ = decode(&tail);
        }

        #[test]
        fn versions_agree_the_same_from_both_ends(a in 0_u16..5, b in 0_u16..5, c in 0_u16..5, d in 0_u16..5) {
            let (x, y) = (Versions { lowest: a.min(b), highest: a.max(b) }, Versions { lowest: c.min(d), highest: c.max(d) });
            prop_assert_eq!(negotiate_version(x, y).ok(), negotiate_version(y, x).ok());
            if let Ok(version) = negotiate_version(x, y) {
                prop_assert!((x.lowest..=x.highest).contains(&version) && (y.lowest..=y.highest).contains(&version));
            }
        }
    }
}
