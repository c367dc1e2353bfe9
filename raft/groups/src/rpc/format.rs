//! The common encodings of requests and responses.

use std::marker::PhantomData;

use accord_storage::GroupId;
use accord_transport::Rejection;
use accord_transport::codec;
use bincode::Decode;
use bincode::Encode;
use bytes::Bytes;

pub trait Format {
    type Value: Send + 'static;

    fn encode(value: &Self::Value) -> Bytes;

    /// # Errors
    /// If the bytes are malformed.
    fn decode(bytes: Bytes) -> Result<Self::Value, Rejection>;
}

/// A value in the transport's codec. Decoding it allocates at most `BYTES_MAX`.
pub struct Bincode<T, const BYTES_MAX: usize>(PhantomData<T>);

impl<T: Encode + Decode<()> + Send + 'static, const BYTES_MAX: usize> Format
    for Bincode<T, BYTES_MAX>
{
    type Value = T;

    fn encode(value: &T) -> Bytes {
        codec::encode(value).into()
    }

    fn decode(bytes: Bytes) -> Result<T, Rejection> {
        codec::decode::<T, BYTES_MAX>(&bytes).map_err(Rejection::of)
    }
}

/// No content. The receiver ignores any bytes, so a later version may add some.
pub struct Empty;

impl Format for Empty {
    type Value = ();

    fn encode((): &()) -> Bytes {
        Bytes::new()
    }

    fn decode(_: Bytes) -> Result<(), Rejection> {
        Ok(())
    }
}

/// Bytes that another layer encodes.
pub struct Raw;

impl Format for Raw {
    type Value = Bytes;

    fn encode(bytes: &Bytes) -> Bytes {
        bytes.clone()
    }

    fn decode(bytes: Bytes) -> Result<Bytes, Rejection> {
        Ok(bytes)
    }
}

/// An integer in eight bytes, little-endian.
pub struct Number;

impl Format for Number {
    type Value = u64;

    fn encode(number: &u64) -> Bytes {
        Bytes::copy_from_slice(&number.to_le_bytes())
    }

    fn decode(bytes: Bytes) -> Result<u64, Rejection> {
        let bytes = bytes.as_ref().try_into();
        Ok(u64::from_le_bytes(bytes.map_err(|_| "expected a number")?))
    }
}

/// A group's id as a [`Number`].
pub struct OneGroup;

impl Format for OneGroup {
    type Value = GroupId;

    fn encode(group: &GroupId) -> Bytes {
        Number::encode(&group.0)
    }

    fn decode(bytes: Bytes) -> Result<GroupId, Rejection> {
        let number = Number::decode(bytes).map_err(|_| "a request without a group")?;
        Ok(GroupId(number))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_number_has_exactly_eight_bytes() {
        let bytes = OneGroup::encode(&GroupId(0x0102));
        assert_eq!(bytes[..], [2, 1, 0, 0, 0, 0, 0, 0]);
        assert_eq!(Number::decode(bytes.clone()), Ok(0x0102));
        assert!(Number::decode(bytes.slice(1..)).is_err());
        assert!(OneGroup::decode(Bytes::from(vec![0; 9])).is_err());
    }
}
