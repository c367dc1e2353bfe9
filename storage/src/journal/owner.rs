//! The identity of the store, with which the first record of each segment ends.
//!
//! Another store's records may continue this one's numbers, and would then be replayed. The identity is encoded as the
//! log data of a RocksDB write batch, which changes no row, so every release can replay it. Any other batch ends with a
//! sequence number's row, and so cannot resemble it.

/// RocksDB's tag for log data, the length of the data, and the start of the data.
const PREFIX: &[u8] = b"\x03\x15store";

pub fn encode(payload: &[u8], identity: &[u8; 16]) -> Vec<u8> {
    [payload, PREFIX, identity].concat()
}

/// Returns `None` for a segment of a release that stores no identity.
pub fn decode(payload: &[u8]) -> Option<[u8; 16]> {
    let (rest, identity) = payload.split_last_chunk()?;
    rest.ends_with(PREFIX).then_some(*identity)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_format_is_that_of_log_data() {
        let mut batch = rocksdb::WriteBatch::default();
        batch.put(b"journal", [1; 30]);
        let payload = encode(batch.data(), &[7; 16]);
        assert_eq!(
            (decode(batch.data()), decode(&payload)),
            (None, Some([7; 16]))
        );
        batch.put_log_data([&b"store"[..], &[7; 16]].concat());
        assert_eq!(payload, batch.data());
    }
}
