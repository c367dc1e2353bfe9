//! The only module of this crate that calls bincode's encoders and decoders, always with a size limit.
//!
//! A byte-compatible library can therefore replace bincode here. Integers are little-endian varints, and
//! strings and lists have a length prefix.
//!
//! Invariants: a decoder never allocates more than its limit for a length prefix, never panics, and rejects
//! trailing bytes. A record (a row, or a list of responses) starts with a version byte.

use bincode::config::{Configuration, Limit, LittleEndian, Varint};
use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::enc::write::Writer;
use bincode::error::EncodeError;
use bincode::{Decode as _, Encode as _};
use thiserror::Error;

/// The maximum size of a part, including its header. A part is one frame on a peer link, and a leader must be
/// able to buffer one from every node at once.
pub const PART_BYTES_MAX: usize = 1 << 20;

/// The decoder's size limit. It exceeds the size of a part, so any data from a command can be stored and read
/// back. The factor of 8 fits the largest list of responses to a part: 4,096 channels with long names, at
/// about 1 KiB each.
const DECODE_BYTES_MAX: usize = 8 * PART_BYTES_MAX;

const CONFIG: Configuration<LittleEndian, Varint, Limit<DECODE_BYTES_MAX>> =
    bincode::config::standard().with_limit::<DECODE_BYTES_MAX>();

/// The initial capacity of a record's buffer. The rows that change with every entry fit without reallocation.
const RECORD_CAPACITY_BYTES: usize = 64;

/// The tag that follows the two of an `Option`.
const ADDED_TAG: u8 = 2;

/// The first byte of an optional field. No varint starts with it, and no UTF-8 text contains it.
pub(super) const FIELD_MARKER: u8 = 0xff;

/// The first byte of a varint that continues with a `u16`. Smaller bytes are the value itself.
const VARINT_U16: u8 = 251;

/// The error for bytes that are not a valid encoding of the expected type.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("invalid encoding")]
pub struct DecodeError;

/// Encodes a value without a version byte.
pub(super) fn encode(value: &impl bincode::Encode) -> Vec<u8> {
    bincode::encode_to_vec(value, CONFIG).expect("our types always encode into memory")
}

/// Encodes a value at the start of `bytes`, and returns its length. Returns `None` if it does not fit.
pub(super) fn encode_within(value: &impl bincode::Encode, bytes: &mut [u8]) -> Option<usize> {
    bincode::encode_into_slice(value, bytes, CONFIG).ok()
}

/// Returns the highest feature level of the optional fields that are set anywhere in `value`, or 0. It copies nothing.
pub(super) fn fields_level(value: &impl bincode::Encode) -> u32 {
    let mut level = FieldsLevel(0);
    bincode::encode_into_writer(value, &mut level, CONFIG).expect("this writer never fails");
    level.0.into()
}

/// A writer that keeps only the level in the headers of optional fields.
///
/// A header is a write of three bytes that starts with the marker. No integer, id or text is. A string of three
/// arbitrary bytes could be, so commands have none. It could only raise the level, which refuses the command.
struct FieldsLevel(u8);

impl Writer for FieldsLevel {
    #[inline]
    fn write(&mut self, bytes: &[u8]) -> Result<(), EncodeError> {
        if let [FIELD_MARKER, level, _tag] = *bytes {
            self.0 = self.0.max(level);
        }
        Ok(())
    }
}

/// Decodes a value that must fill `bytes` exactly.
pub(super) fn decode<T: bincode::Decode<()>>(bytes: &[u8]) -> Result<T, DecodeError> {
    let (decoded, used) = bincode::decode_from_slice(bytes, CONFIG).map_err(|_| DecodeError)?;
    if used != bytes.len() {
        return Err(DecodeError);
    }
    Ok(decoded)
}

/// Decodes the value at the start of `bytes`, borrowing from them. Also returns the number of bytes consumed.
pub(super) fn decode_first<'a, T: bincode::BorrowDecode<'a, ()>>(
    bytes: &'a [u8],
) -> Result<(T, usize), DecodeError> {
    bincode::borrow_decode_from_slice(bytes, CONFIG).map_err(|_| DecodeError)
}

/// Splits off an encoded string, faster than [`decode_first`]. Returns `None` if it is invalid or has 64 KiB or more.
pub(super) fn split_str(bytes: &[u8]) -> Option<(&str, &[u8])> {
    let (len, rest) = match bytes {
        [len @ ..VARINT_U16, rest @ ..] => (u16::from(*len), rest),
        [VARINT_U16, low, high, rest @ ..] => (u16::from_le_bytes([*low, *high]), rest),
        _ => return None,
    };
    let (text, rest) = rest.split_at_checked(len.into())?;
    Some((simdutf8::basic::from_utf8(text).ok()?, rest))
}

/// Encodes `added` and then `first`, in a type whose released form starts with the optional field `first`. Without
/// `added`, the bytes are the released ones. Only level 11 uses this format; later fields use [`crate::fields`].
pub(super) fn encode_added<T: bincode::Encode>(
    added: Option<&T>,
    first: Option<&T>,
    encoder: &mut impl Encoder,
) -> Result<(), EncodeError> {
    if let Some(added) = added {
        (ADDED_TAG, added).encode(encoder)?;
    }
    first.encode(encoder)
}

/// Decodes the two fields of [`encode_added`] with `field`.
pub(super) fn decode_added<T, D: Decoder>(
    decoder: &mut D,
    field: impl Fn(&mut D) -> Result<T, bincode::error::DecodeError>,
) -> Result<(Option<T>, Option<T>), bincode::error::DecodeError> {
    let (mut tag, mut added) = (u8::decode(decoder)?, None);
    if tag == ADDED_TAG {
        (added, tag) = (Some(field(decoder)?), u8::decode(decoder)?);
    }
    match tag {
        0 => Ok((added, None)),
        1 => Ok((added, Some(field(decoder)?))),
        _ => Err(bincode::error::DecodeError::Other("invalid option")),
    }
}

/// Encodes a record: the version byte, then the value.
pub(super) fn encode_record(version: u8, value: &impl bincode::Encode) -> Vec<u8> {
    encode_long_record(version, value, 0)
}

/// Like [`encode_record`], and allocates `extra_bytes` more in advance.
pub(super) fn encode_long_record(
    version: u8,
    value: &impl bincode::Encode,
    extra_bytes: usize,
) -> Vec<u8> {
    let mut record = Vec::with_capacity(RECORD_CAPACITY_BYTES + extra_bytes);
    record.push(version);
    bincode::encode_into_std_write(value, &mut record, CONFIG)
        .expect("our types always encode into memory");
    record
}

/// Decodes a record that must have this version and nothing after the value.
pub(super) fn decode_record<T: bincode::Decode<()>>(
    version: u8,
    record: &[u8],
) -> Result<T, DecodeError> {
    let (found, value) = record.split_first().ok_or(DecodeError)?;
    if *found != version {
        return Err(DecodeError);
    }
    decode(value)
}
