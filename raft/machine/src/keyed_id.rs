//! Derives the id of a server or channel from the idempotency key of the request that creates it.
//!
//! Creating an id that exists returns the existing record. A retry derives the same id, so it finds the
//! original through any node, after any failover, with no time limit. Renaming or deleting the object releases
//! the key, which then yields the id of its next generation (`directory/generations.rs`).
//!
//! Invariant: a key yields the same id in all versions of this program.

use std::collections::BTreeSet;

use sha2::Digest as _;
use sha2::Sha256;
use uuid::Builder;
use uuid::Uuid;

use crate::codec;
use crate::names::IdempotencyKey;

pub fn of_server(key: &IdempotencyKey) -> Uuid {
    id(&[b"accord server ", key.as_str().as_bytes()])
}

/// Derives a channel id. Keys are scoped to a server, so the same key yields different ids in different
/// servers.
pub fn of_channel(server: Uuid, key: &IdempotencyKey) -> Uuid {
    id(&[
        b"accord channel ",
        server.as_bytes(),
        key.as_str().as_bytes(),
    ])
}

/// Like [`of_channel`], for a key that is scoped to the caller too. One caller's key then cannot find the
/// channel of another.
pub fn of_own_channel(server: Uuid, caller: &str, key: &IdempotencyKey) -> Uuid {
    let names = codec::encode(&(caller, key.as_str()));
    id(&[b"accord own channel ", server.as_bytes(), &names])
}

/// Derives the id of a server from its external id, or with `server` that of one of its channels.
pub fn of_external(server: Option<Uuid>, external_id: &str) -> Uuid {
    let names = codec::encode(&(server.map(Uuid::into_bytes), external_id));
    id(&[b"accord external ", &names])
}

/// Derives the id of the direct conversation of these users.
pub fn of_direct(server: Uuid, users: &BTreeSet<&str>) -> Uuid {
    id(&[b"accord direct ", server.as_bytes(), &codec::encode(users)])
}

/// Derives the id of the direct conversation of these users and an agent. A later agent of the same name has another
/// `first_group`.
pub fn of_direct_with_agent(
    server: Uuid,
    users: &BTreeSet<&str>,
    agent: &str,
    first_group: u64,
) -> Uuid {
    let parties = codec::encode(&(users, agent, first_group));
    id(&[b"accord agent direct ", server.as_bytes(), &parties])
}

/// Derives the id that a key yields after it was released `generation` times. `first` is its original id.
pub fn of_generation(first: [u8; 16], generation: u64) -> Uuid {
    id(&[b"accord generation ", &first, &generation.to_be_bytes()])
}

/// Hashes `parts` into a version 8 (custom) UUID. Only the last part may vary in length, so that the
/// concatenation is unambiguous.
fn id(parts: &[&[u8]]) -> Uuid {
    let mut hash = Sha256::new();
    parts.iter().for_each(|part| hash.update(part));
    let hash: [u8; 32] = hash.finalize().into();
    let (bytes, _) = hash
        .split_first_chunk()
        .expect("a SHA-256 hash has at least 16 bytes");
    Builder::from_custom_bytes(*bytes).into_uuid()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden() {
        let key = |text: &str| IdempotencyKey::parse(text).unwrap();
        let server = of_server(&key("first"));
        assert_eq!(server.to_string(), "8a8afada-76a3-8fcb-aced-b18621d1dd7e");
        let channel = of_channel(server, &key("first"));
        assert_eq!(channel.to_string(), "9f5faa44-e658-848f-a36a-ea0822b264fb");
        assert_eq!(server.get_version_num(), 8);
        let others = [
            of_server(&key("second")),
            of_channel(server, &key("first")),
            of_channel(server, &key("second")),
            of_channel(Uuid::nil(), &key("first")),
        ];
        for (index, other) in others.iter().enumerate() {
            assert!(*other != server && !others[..index].contains(other));
        }
    }
}
