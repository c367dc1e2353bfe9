//! Mints the ids of agents' messages so that a node can recognize them without reading the channel.
//!
//! A post must know at once whether its `reply_to` names an agent's answer, because a socket submits its posts in order
//! without waiting. Such an id is a version 7 UUID whose last four bytes are a hash of the others. Anyone can forge one,
//! which gains no more than replying to a real answer.

use sha2::Digest as _;
use sha2::Sha256;
use uuid::Builder;

const PREFIX_BYTES: usize = 12;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    Answer,
    Question,
}

#[must_use]
pub fn mint(now_ms: u64, random: u64, channel: &[u8; 16], agent: &str, role: Role) -> [u8; 16] {
    let mut bytes = [0; 10];
    bytes[..8].copy_from_slice(&random.to_le_bytes());
    let id = Builder::from_unix_timestamp_millis(now_ms, &bytes).into_uuid();
    marked(id.into_bytes(), channel, agent, role)
}

/// Returns whether this agent has minted the id in this channel.
#[must_use]
pub fn is_of(id: &[u8; 16], channel: &[u8; 16], agent: &str, role: Role) -> bool {
    marked(*id, channel, agent, role) == *id
}

/// Returns false for most ids that no agent has minted. It spares their replies a search among the agents.
#[must_use]
pub fn may_be_of_agent(id: &[u8; 16]) -> bool {
    id[PREFIX_BYTES] == Sha256::digest(&id[..PREFIX_BYTES])[0]
}

fn marked(mut id: [u8; 16], channel: &[u8; 16], agent: &str, role: Role) -> [u8; 16] {
    let prefix = Sha256::new_with_prefix(&id[..PREFIX_BYTES]);
    id[PREFIX_BYTES] = prefix.clone().finalize()[0];
    let hash = prefix.chain_update(channel).chain_update([role as u8]);
    id[PREFIX_BYTES + 1..].copy_from_slice(&hash.chain_update(agent).finalize()[..3]);
    id
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;

    #[test]
    fn an_id_names_its_channel_agent_and_role() {
        let id = mint(1_700_000_000_000, 7, &[1; 16], "ask", Role::Answer);
        assert_eq!(Uuid::from_bytes(id).get_version_num(), 7);
        assert!(may_be_of_agent(&id) && is_of(&id, &[1; 16], "ask", Role::Answer));
        assert!(!is_of(&id, &[2; 16], "ask", Role::Answer));
        assert!(!is_of(&id, &[1; 16], "other", Role::Answer));
        assert!(!is_of(&id, &[1; 16], "ask", Role::Question));
        assert_ne!(
            id,
            mint(1_700_000_000_000, 8, &[1; 16], "ask", Role::Answer)
        );
    }
}
