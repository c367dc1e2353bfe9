//! Copies of a released command and a released row with optional fields added, for tests and the fuzzer.

use bincode::{BorrowDecode, Decode, Encode};

use crate::{codec, optional_fields};

optional_fields! {
    pub(super) struct BanFields<'a> {
        [level 12, tag 1] expires_ms: Option<u64>,
        [level 12, tag 2] may_read: bool,
        /// A field of a later release.
        [level 13, tag 3] reason: Option<&'a str>,
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, BorrowDecode)]
pub(super) struct Ban<'a> {
    pub(super) user: &'a str,
    pub(super) fields: BanFields<'a>,
    pub(super) is_banned: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, BorrowDecode)]
pub(super) struct CopyBans<'a> {
    pub(super) through: u64,
    pub(super) bans: Vec<Ban<'a>>,
}

optional_fields! {
    pub(super) struct DescriptionFields {
        [level 12, tag 1] slow_ms: u64,
        [level 12, tag 2] files: Vec<[u8; 16]>,
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub(super) struct Description {
    pub(super) topic: Option<String>,
    pub(super) data: Option<String>,
    pub(super) fields: DescriptionFields,
}

/// Decodes any bytes as the command and as the row.
///
/// # Panics
/// If a decoded value does not survive another encoding and decoding.
pub fn check_round_trip(bytes: &[u8]) {
    if let Ok((command, _)) = codec::decode_first::<CopyBans<'_>>(bytes) {
        let again = codec::encode(&command);
        assert_eq!(codec::decode_first(&again), Ok((command, again.len())));
    }
    if let Ok(row) = codec::decode::<Description>(bytes) {
        assert_eq!(codec::decode(&codec::encode(&row)), Ok(row));
    }
}
