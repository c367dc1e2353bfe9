//! Binary encoding of values for disk and peers. State machines have their own encoding.
//!
//! Decoding always has a size limit. Without one, nine hostile bytes make bincode allocate until the process
//! dies.

use bincode::Decode;
use bincode::Encode;
use bincode::config;

const CONFIG: config::Configuration = config::standard();

/// A decoding error.
#[derive(Debug, thiserror::Error)]
#[error("malformed record: {0}")]
pub struct Malformed(String);

pub fn encode<T: Encode>(value: &T) -> Vec<u8> {
    bincode::encode_to_vec(value, CONFIG).expect("encoding into memory cannot fail")
}

/// Decodes a value that must span all of `bytes`. Allocates at most `LIMIT` bytes.
pub fn decode<T: Decode<()>, const LIMIT: usize>(bytes: &[u8]) -> Result<T, Malformed> {
    let (value, used) = decode_partial::<T, LIMIT>(bytes)?;
    if used != bytes.len() {
        return Err(Malformed(format!("{} trailing bytes", bytes.len() - used)));
    }
    Ok(value)
}

/// Like [`decode`], but ignores trailing bytes, so that later versions can append fields.
pub fn decode_extensible<T: Decode<()>, const LIMIT: usize>(bytes: &[u8]) -> Result<T, Malformed> {
    decode_partial::<T, LIMIT>(bytes).map(|(value, _)| value)
}

fn decode_partial<T: Decode<()>, const LIMIT: usize>(
    bytes: &[u8],
) -> Result<(T, usize), Malformed> {
    bincode::decode_from_slice(bytes, CONFIG.with_limit::<LIMIT>())
        .map_err(|error| Malformed(error.to_string()))
}
