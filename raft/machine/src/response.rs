//! The state machine's response to one command, as it travels to the node that proposed the command.
//!
//! Consensus and forwarding treat an operation's result as opaque bytes. Only the caller, which knows the
//! operation, decodes them.
//!
//! On the wire a response is a tag followed by fields. The tags below [`tag::RESULT`] are frozen, because
//! released programs exchange them. Every newer operation uses [`tag::RESULT`], followed by a length and its
//! `Result`.

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::enc::write::Writer;
use bincode::error::{DecodeError as BincodeError, EncodeError};
use bincode::{Decode, Encode};
use bytes::Bytes;

use super::codec::{self, DecodeError};
use super::{OpResult, Operation};

/// Version 2 added the newest session to `SessionUnknown`.
const RESPONSES_VERSION: u8 = 2;

/// The size of the largest result of a post, which therefore needs no allocation.
const INLINE_BYTES: usize = 36;

/// The first byte of an encoded response.
pub(crate) mod tag {
    pub const POSTED: u8 = 0;
    pub const HEAD_MISMATCH: u8 = 1;
    pub const KEY_REUSED: u8 = 2;
    pub const SERVER_CREATED: u8 = 3;
    pub const CHANNEL_CREATED: u8 = 4;
    pub const NO_SUCH_SERVER: u8 = 5;
    pub const NO_NODES: u8 = 6;
    pub const DONE: u8 = 7;
    pub const REPEATED: u8 = 8;
    pub const OUT_OF_TURN: u8 = 9;
    pub const SESSION_UNKNOWN: u8 = 10;
    pub const MALFORMED: u8 = 11;
    pub const SCHEDULED: u8 = 12;
    pub const NOT_FOUND: u8 = 13;
    pub const SUPERSEDED: u8 = 14;
    pub const NOT_DUE: u8 = 15;
    pub const TOO_MANY_JOBS: u8 = 16;
    pub const TOO_MANY_SCHEDULED: u8 = 17;
    pub const BANNED: u8 = 18;
    pub const TOO_MANY_RULES: u8 = 19;
    pub const RESULT: u8 = 20;
}

/// The state machine's response to one command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Response {
    /// The operation ran, now or in an earlier entry, and was accepted or rejected.
    Applied(EncodedResult),
    /// An earlier entry already applied this command, and its result is not stored.
    Repeated,
    /// Not applied: earlier commands of the session are missing.
    OutOfTurn {
        /// The counter of the command that the session must send next.
        next: u64,
    },
    /// Not applied: the session is not open, or a newer session of the same node has permanently replaced it.
    /// The node must open a session above `newest` and count from 1.
    SessionUnknown {
        /// The sequence number of the node's newest session, or 0 if it has none.
        newest: u128,
    },
    /// Not applied: the command's part cannot be decoded, or the command exceeds a limit. The command still
    /// consumes its counter, so that one bad part cannot block the session. A part is also rejected, without
    /// opening its session, if `NODES_MAX` other nodes already have sessions.
    Malformed,
}

/// The encoded output or rejection of an operation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EncodedResult(Stored);

/// The bytes of a result. Every replica builds one for every post, so a small one is written and copied as a fixed
/// array. Equal bytes have equal forms: a result that fits is always inline, and is padded with zeros.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Stored {
    Inline { bytes: [u8; INLINE_BYTES], len: u8 },
    Boxed(Box<[u8]>),
}

impl EncodedResult {
    /// Encodes a result of the operation `O`.
    #[must_use]
    pub fn new<O: Operation>(result: &OpResult<O>) -> Self {
        let released = Self::with_released_tag(O::RELEASED_TAGS, result);
        released.unwrap_or_else(|| Self::tagged(tag::RESULT, &codec::encode(result)))
    }

    /// Returns `None` for an operation or a rejection that is newer than the frozen tags.
    fn with_released_tag(tags: &[u8], result: &Result<impl Encode, impl Encode>) -> Option<Self> {
        let (output_tag, rejection_tags) = tags.split_first()?;
        match result {
            Ok(output) => Some(Self::tagged(*output_tag, output)),
            Err(rejection) => {
                // bincode starts an enum with the variant's index. The tag replaces that byte.
                let mut encoded = Self::of(rejection);
                let first = encoded.first_mut();
                *first = *rejection_tags.get(usize::from(*first))?;
                Some(encoded)
            }
        }
    }

    /// Decodes a result of the operation `O`.
    ///
    /// # Errors
    /// If the bytes are not a result of that operation.
    pub fn decode<O: Operation>(&self) -> Result<OpResult<O>, DecodeError> {
        let (found, fields) = self.bytes().split_first().ok_or(DecodeError)?;
        match O::RELEASED_TAGS.iter().position(|tag| tag == found) {
            Some(0) => codec::decode(fields).map(Ok),
            Some(position) => {
                let mut rejection = self.clone();
                *rejection.first_mut() = u8::try_from(position - 1).map_err(|_| DecodeError)?;
                codec::decode(rejection.bytes()).map(Err)
            }
            None if *found == tag::RESULT => codec::decode(codec::decode_first::<&[u8]>(fields)?.0),
            None => Err(DecodeError),
        }
    }

    pub(crate) fn tagged(tag: u8, fields: &impl Encode) -> Self {
        Self::of(&(tag, fields))
    }

    fn of(value: &impl Encode) -> Self {
        let mut bytes = [0; INLINE_BYTES];
        let len = codec::encode_within(value, &mut bytes).and_then(|len| len.try_into().ok());
        Self(match len {
            Some(len) => Stored::Inline { bytes, len },
            None => Stored::Boxed(codec::encode(value).into()),
        })
    }

    fn bytes(&self) -> &[u8] {
        match &self.0 {
            Stored::Inline { bytes, len } => &bytes[..usize::from(*len)],
            Stored::Boxed(bytes) => bytes,
        }
    }

    fn first_mut(&mut self) -> &mut u8 {
        match &mut self.0 {
            Stored::Inline { bytes, .. } => &mut bytes[0],
            Stored::Boxed(bytes) => &mut bytes[0],
        }
    }
}

impl Response {
    /// Returns the response to an operation `O` that ran with this result.
    #[must_use]
    pub fn of<O: Operation>(result: &OpResult<O>) -> Self {
        Self::Applied(EncodedResult::new::<O>(result))
    }

    /// Returns whether the response is at most as large as the result of a post.
    pub(crate) fn is_small(&self) -> bool {
        !matches!(self, Self::Applied(EncodedResult(Stored::Boxed(_))))
    }
}

impl Encode for Response {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        match self {
            Self::Applied(result) => encoder.writer().write(result.bytes()),
            Self::Repeated => tag::REPEATED.encode(encoder),
            Self::OutOfTurn { next } => (tag::OUT_OF_TURN, next).encode(encoder),
            Self::SessionUnknown { newest } => (tag::SESSION_UNKNOWN, newest).encode(encoder),
            Self::Malformed => tag::MALFORMED.encode(encoder),
        }
    }
}

impl<Context> Decode<Context> for Response {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, BincodeError> {
        /// Reads the fields after a tag. A frozen tag has no length, so only the field types show where the
        /// response ends.
        fn applied<Fields, D>(tag: u8, decoder: &mut D) -> Result<Response, BincodeError>
        where
            Fields: Encode + Decode<D::Context>,
            D: Decoder,
        {
            let fields = Fields::decode(decoder)?;
            Ok(Response::Applied(EncodedResult::tagged(tag, &fields)))
        }

        let tag = u8::decode(decoder)?;
        match tag {
            tag::REPEATED => Ok(Self::Repeated),
            tag::OUT_OF_TURN => u64::decode(decoder).map(|next| Self::OutOfTurn { next }),
            tag::SESSION_UNKNOWN => {
                u128::decode(decoder).map(|newest| Self::SessionUnknown { newest })
            }
            tag::MALFORMED => Ok(Self::Malformed),
            tag::POSTED => applied::<(u64, u64, [u8; 16], bool), D>(tag, decoder),
            tag::HEAD_MISMATCH => applied::<u64, D>(tag, decoder),
            tag::SERVER_CREATED => applied::<([u8; 16], String), D>(tag, decoder),
            tag::CHANNEL_CREATED => {
                applied::<([u8; 16], [u8; 16], String, u64, Vec<u64>, u64), D>(tag, decoder)
            }
            tag::SCHEDULED => applied::<([u8; 16], u64, bool), D>(tag, decoder),
            tag::KEY_REUSED
            | tag::NO_SUCH_SERVER..=tag::DONE
            | tag::NOT_FOUND..=tag::TOO_MANY_RULES => applied::<(), D>(tag, decoder),
            tag::RESULT => applied::<Vec<u8>, D>(tag, decoder),
            _ => Err(BincodeError::Other("unknown response tag")),
        }
    }
}

bincode::impl_borrow_decode!(Response);

/// Encodes the responses to one part, at most [`COMMANDS_PER_PART_MAX`](super::COMMANDS_PER_PART_MAX), for
/// another node.
#[must_use]
pub fn encode_responses(responses: &[Response]) -> Bytes {
    codec::encode_record(RESPONSES_VERSION, &responses).into()
}

/// Decodes the output of [`encode_responses`].
///
/// # Errors
/// If the bytes are anything else.
pub fn decode_responses(bytes: &[u8]) -> Result<Vec<Response>, DecodeError> {
    codec::decode_record(RESPONSES_VERSION, bytes)
}

#[cfg(test)]
mod tests {
    use std::fmt::Debug;

    use proptest::prelude::*;

    use super::*;
    use crate::channel::{
        Ban, Cancel, CancelRejection, Claim, Deliver, DeliverRejection, Fail, JobRejection, Post,
        PostCall, PostRejection, Posted, Reply, Retry, Schedule, ScheduleRejection, Scheduled,
        Unschedule, UnscheduleRejection,
    };
    use crate::directory::{
        ChangeRule, Channel, CreateChannel, CreateChannelAvoiding, CreateChannelRejection,
        CreateServer, NAME_BYTES_MAX, REPLICATION_MAX, RaiseLevel, RuleRejection, Server, SetNodes,
    };
    use crate::{COMMANDS_PER_PART_MAX, EncodedCommand, ToCommand};

    const ID: [u8; 16] = [7; 16];
    const POSTED: Posted = Posted {
        seq: 1,
        timestamp_ms: 300,
        id: ID,
        repeated: true,
    };

    /// An operation without released tags, as every new one is.
    #[derive(Encode)]
    struct Newer;

    impl ToCommand for Newer {
        fn to_command(&self) -> EncodedCommand {
            EncodedCommand::new(&())
        }
    }

    impl Operation for Newer {
        const LEVEL: u32 = u32::MAX;
        type Output = String;
        type Rejection = PostRejection;
    }

    #[track_caller]
    fn check_bytes(response: &Response, expected: &[u8]) {
        let responses = std::slice::from_ref(response);
        let encoded = encode_responses(responses);
        assert_eq!(encoded, [&[2, 1][..], expected].concat());
        assert_eq!(decode_responses(&encoded).unwrap(), responses);
    }

    #[track_caller]
    fn check<O: Operation>(result: OpResult<O>, expected: &[u8])
    where
        OpResult<O>: PartialEq + Debug,
    {
        let encoded = EncodedResult::new::<O>(&result);
        assert_eq!(encoded.decode::<O>().unwrap(), result);
        check_bytes(&Response::Applied(encoded), expected);
    }

    #[test]
    fn golden_session_responses() {
        check_bytes(&Response::Repeated, &[8]);
        check_bytes(&Response::OutOfTurn { next: 2 }, &[9, 2]);
        check_bytes(&Response::SessionUnknown { newest: 300 }, &[10, 251, 44, 1]);
        check_bytes(&Response::Malformed, &[11]);
    }

    #[test]
    fn golden_channel_results() {
        let posted = [&[0, 1, 251, 44, 1][..], &ID, &[1]].concat();
        check::<Post<'_>>(Ok(POSTED), &posted);
        check::<Post<'_>>(Err(PostRejection::HeadMismatch { head: 5 }), &[1, 5]);
        check::<Post<'_>>(Err(PostRejection::KeyReused), &[2]);
        check::<Post<'_>>(Err(PostRejection::Banned), &[18]);
        check::<PostCall<'_>>(Ok(POSTED), &posted);
        check::<PostCall<'_>>(Err(PostRejection::TooManyJobs), &[16]);

        let scheduled = Scheduled {
            id: ID,
            due_ms: 300,
            repeated: true,
        };
        check::<Schedule<'_>>(Ok(scheduled), &[&[12][..], &ID, &[251, 44, 1, 1]].concat());
        check::<Schedule<'_>>(Err(ScheduleRejection::KeyReused), &[2]);
        check::<Schedule<'_>>(Err(ScheduleRejection::TooManyScheduled), &[17]);
        check::<Schedule<'_>>(Err(ScheduleRejection::Banned), &[18]);
        check::<Deliver<'_>>(Ok(POSTED), &posted);
        check::<Deliver<'_>>(Err(DeliverRejection::NotFound), &[13]);
        check::<Deliver<'_>>(Err(DeliverRejection::NotDue), &[15]);
        check::<Deliver<'_>>(Err(DeliverRejection::TooManyJobs), &[16]);
        check::<Unschedule>(Ok(()), &[7]);
        check::<Unschedule>(Err(UnscheduleRejection::NotFound), &[13]);

        check::<Claim>(Ok(()), &[7]);
        check::<Retry<'_>>(Ok(()), &[7]);
        check::<Reply<'_>>(Ok(POSTED), &posted);
        check::<Fail<'_>>(Ok(POSTED), &posted);
        for (rejection, tag) in [(JobRejection::NotFound, 13), (JobRejection::Superseded, 14)] {
            check::<Claim>(Err(rejection), &[tag]);
            check::<Retry<'_>>(Err(rejection), &[tag]);
            check::<Reply<'_>>(Err(rejection), &[tag]);
            check::<Fail<'_>>(Err(rejection), &[tag]);
        }
        check::<Cancel>(Ok(()), &[7]);
        check::<Cancel>(Err(CancelRejection::NotFound), &[13]);
        check::<Cancel>(Err(CancelRejection::Ended), &[14]);
        check::<Ban<'_>>(Ok(()), &[7]);
    }

    #[test]
    fn golden_directory_results() {
        let server = Server {
            id: ID,
            name: "ab".to_owned(),
        };
        check::<CreateServer<'_>>(Ok(server), &[&[3][..], &ID, b"\x02ab"].concat());
        let channel = Channel {
            id: ID,
            server: [8; 16],
            name: "c".to_owned(),
            group: 4,
            replicas: vec![1, 2],
            created_ms: 5,
        };
        let created = [&[4][..], &ID, &[8; 16], b"\x01c", &[4, 2, 1, 2, 5]].concat();
        check::<CreateChannel<'_>>(Ok(channel.clone()), &created);
        check::<CreateChannelAvoiding<'_>>(Ok(channel), &created);
        check::<CreateChannel<'_>>(Err(CreateChannelRejection::NoSuchServer), &[5]);
        check::<CreateChannel<'_>>(Err(CreateChannelRejection::NoNodes), &[6]);
        check::<SetNodes<'_>>(Ok(()), &[7]);
        check::<RaiseLevel>(Ok(()), &[7]);
        check::<ChangeRule<'_>>(Ok(()), &[7]);
        check::<ChangeRule<'_>>(Err(RuleRejection::TooManyRules), &[19]);
    }

    #[test]
    fn golden_results_of_newer_operations() {
        check::<Newer>(Ok("ab".to_owned()), b"\x14\x04\x00\x02ab");
        check::<Newer>(
            Err(PostRejection::HeadMismatch { head: 5 }),
            &[20, 3, 1, 0, 5],
        );
    }

    #[test]
    fn a_rejection_added_to_a_released_operation_has_no_released_tag() {
        let result: OpResult<Post<'_>> = Err(PostRejection::Banned);
        let older_tags = &Post::RELEASED_TAGS[..4];
        assert_eq!(EncodedResult::with_released_tag(older_tags, &result), None);
        let encoded = EncodedResult::tagged(tag::RESULT, &codec::encode(&result));
        assert_eq!(encoded.decode::<Post<'_>>().unwrap(), result);
    }

    #[test]
    fn the_result_of_another_operation_does_not_decode() {
        let posted = EncodedResult::new::<Post<'_>>(&Ok(POSTED));
        assert!(posted.decode::<Cancel>().is_err());
        assert!(posted.decode::<Newer>().is_err());
    }

    #[test]
    fn the_result_of_a_post_is_stored_inline() {
        let largest = Posted {
            seq: u64::MAX,
            timestamp_ms: u64::MAX,
            ..POSTED
        };
        let result = EncodedResult::new::<Post<'_>>(&Ok(largest));
        assert!(matches!(result.0, Stored::Inline { .. }));
    }

    #[test]
    fn the_largest_responses_to_a_part_fit() {
        let channel = Channel {
            id: ID,
            server: ID,
            name: "x".repeat(NAME_BYTES_MAX),
            group: u64::MAX,
            replicas: vec![u64::MAX; REPLICATION_MAX as usize],
            created_ms: u64::MAX,
        };
        let responses =
            vec![Response::of::<CreateChannel<'_>>(&Ok(channel)); COMMANDS_PER_PART_MAX];
        assert_eq!(
            decode_responses(&encode_responses(&responses)).unwrap(),
            responses
        );
    }

    fn response() -> impl Strategy<Value = Response> {
        prop_oneof![
            any::<(u64, u64, [u8; 16], bool)>().prop_map(|(seq, timestamp_ms, id, repeated)| {
                Response::of::<Post<'_>>(&Ok(Posted {
                    seq,
                    timestamp_ms,
                    id,
                    repeated,
                }))
            }),
            any::<u64>().prop_map(|head| Response::of::<Post<'_>>(&Err(
                PostRejection::HeadMismatch { head }
            ))),
            ".{0,20}"
                .prop_map(|name| Response::of::<CreateServer<'_>>(&Ok(Server { id: ID, name }))),
            ".{0,300}".prop_map(|text| Response::of::<Newer>(&Ok(text))),
            Just(Response::of::<Ban<'_>>(&Ok(()))),
            Just(Response::Repeated),
            any::<u64>().prop_map(|next| Response::OutOfTurn { next }),
            any::<u128>().prop_map(|newest| Response::SessionUnknown { newest }),
            Just(Response::Malformed),
        ]
    }

    proptest! {
        #[test]
        fn round_trip(responses in proptest::collection::vec(response(), 0..20)) {
            let encoded = encode_responses(&responses);
            prop_assert_eq!(&decode_responses(&encoded).unwrap(), &responses);
            let longer = [&encoded[..], &[0]].concat();
            prop_assert!(decode_responses(&longer).is_err());
            prop_assert!(decode_responses(&encoded[..encoded.len() - 1]).is_err());
        }

        #[test]
        fn any_bytes_decode_or_fail(tag in 0..22_u8, bytes in proptest::collection::vec(any::<u8>(), 0..60)) {
            let _ = decode_responses(&bytes);
            let _ = decode_responses(&[&[RESPONSES_VERSION][..], &bytes].concat());
            let result = EncodedResult(Stored::Boxed([&[tag][..], &bytes].concat().into()));
            let _ = result.decode::<Post<'_>>();
            let _ = result.decode::<Newer>();
        }
    }
}
