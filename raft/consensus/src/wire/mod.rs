//! Requests and answers of replicas, inside the transport's frames.
//!
//! Every body begins with what it is about in bincode; the bytes of log entries follow unchanged,
//! so that a batch travels from the lane that made it to the followers' disks without another copy
//! or decoding.

pub(crate) mod fast_path;

use accord_storage as storage;
use accord_transport::codec;
use bincode::Decode;
use bincode::Encode;
use bytes::Buf;
use bytes::Bytes;

/// Headers are small: the largest lists the entries of one append request.
const HEADER_BYTES_MAX: usize = 1024 * 1024;

/// From this size on a payload shares the link's read buffer (64 KiB, or the frame itself if larger).
const SHARED_BYTES_MIN: usize = 32 * 1024;

/// A body that is not what its kind promises. The request is refused; the link stays.
#[derive(Debug, thiserror::Error)]
#[error("malformed peer message: {0}")]
pub struct Malformed(String);

impl Malformed {
    pub(crate) fn new(what: &str) -> Self {
        Malformed(what.into())
    }
}

impl From<codec::Malformed> for Malformed {
    fn from(error: codec::Malformed) -> Self {
        Malformed(error.to_string())
    }
}

impl From<std::io::Error> for Malformed {
    fn from(error: std::io::Error) -> Self {
        Malformed(error.to_string())
    }
}

#[derive(Encode, Decode, Clone, Copy)]
pub struct WireVote {
    pub(crate) term: u64,
    pub(crate) node: u64,
    pub(crate) committed: bool,
}

#[derive(Encode, Decode, Clone, Copy)]
pub struct WireLogId {
    pub(crate) term: u64,
    pub(crate) index: u64,
}

impl From<storage::LogId> for WireLogId {
    fn from(id: storage::LogId) -> Self {
        WireLogId {
            term: id.term,
            index: id.index,
        }
    }
}

impl From<WireLogId> for storage::LogId {
    fn from(id: WireLogId) -> Self {
        storage::LogId {
            term: id.term,
            index: id.index,
        }
    }
}

/// Asks the receiver to take over as leader.
#[derive(Encode, Decode)]
pub struct Transfer {
    pub group: u64,
    pub from: WireVote,
    pub to: u64,
    pub last: Option<WireLogId>,
}

/// Announces a snapshot; answered by [`SnapshotHave`].
#[derive(Encode, Decode)]
pub struct SnapshotBegin {
    pub group: u64,
    pub vote: WireVote,
}

/// What the follower has of the group already, so that only the rest is sent.
#[derive(Encode, Decode)]
pub struct SnapshotHave {
    pub transfer: u64,
    pub applied_index: Option<u64>,
    pub index_after: Option<Vec<u8>>,
}

/// Precedes the bytes of one chunk.
#[derive(Encode, Decode)]
pub struct SnapshotChunk {
    pub group: u64,
    pub transfer: u64,
    /// 0, 1, 2 …
    pub number: u64,
}

/// Asks for the snapshot to be installed; answered by the receiver's vote.
#[derive(Encode, Decode)]
pub struct SnapshotEnd {
    pub group: u64,
    pub transfer: u64,
    pub chunks: u64,
    pub vote: WireVote,
    pub last: Option<WireLogId>,
    pub membership: Vec<u8>,
}

pub fn encode_parts<T: Encode>(header: &T, rest: Bytes) -> Vec<Bytes> {
    vec![with_length(&codec::encode(header)), rest]
}

pub fn decode_parts<T: Decode<()>>(mut body: Bytes) -> Result<(T, Bytes), Malformed> {
    let header = split_header(&mut body)?;
    Ok((header, body))
}

pub fn encode<T: Encode>(value: &T) -> Bytes {
    codec::encode(value).into()
}

pub fn decode<T: Decode<()>>(body: &[u8]) -> Result<T, Malformed> {
    Ok(codec::decode::<T, HEADER_BYTES_MAX>(body)?)
}

pub(crate) fn with_length(header: &[u8]) -> Bytes {
    let length = u32::try_from(header.len()).expect("a header is bounded far below 4 GiB");
    let mut bytes = Vec::with_capacity(4 + header.len());
    bytes.extend_from_slice(&length.to_le_bytes());
    bytes.extend_from_slice(header);
    bytes.into()
}

pub(crate) fn split_header<T: Decode<()>>(body: &mut Bytes) -> Result<T, Malformed> {
    if body.len() < 4 {
        return Err(Malformed("a header is cut off".into()));
    }
    let length = body.get_u32_le() as usize;
    if length > body.len() {
        return Err(Malformed("a header is cut off".into()));
    }
    let header = body.split_to(length);
    Ok(codec::decode::<T, HEADER_BYTES_MAX>(&header)?)
}

/// Small payloads are copied out of the link's read buffer, which they would keep in memory for as
/// long as the log's tail holds them.
pub(crate) fn own(payload: Bytes) -> Bytes {
    if payload.len() < SHARED_BYTES_MIN {
        Bytes::copy_from_slice(&payload)
    } else {
        payload
    }
}
