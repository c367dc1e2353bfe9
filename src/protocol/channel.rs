//! Memberships and direct conversations, as lists and frames show them.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::Serialize;
use uuid::Uuid;

use crate::presence::DisplayNames;

/// An item of `/api/me/channels`.
#[derive(Debug, Serialize)]
pub struct MembershipView {
    pub id: Uuid,
    pub server_id: Uuid,
    pub name: String,
    pub private: bool,
    pub head: u64,
    pub read_seq: u64,
    pub unread: u64,
    #[serde(flatten)]
    pub direct: Option<DirectUsers>,
}

/// The fields that only a direct conversation has.
#[derive(Debug, Serialize)]
pub struct DirectUsers {
    direct: bool,
    pub users: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    agent: Option<String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    display_names: BTreeMap<String, String>,
}

impl DirectUsers {
    pub fn new(users: Vec<String>, agent: Option<&str>, names: &DisplayNames) -> DirectUsers {
        let named = users
            .iter()
            .filter_map(|user| Some((user.clone(), names.of(user)?)));
        DirectUsers {
            direct: true,
            display_names: named.collect(),
            users,
            agent: agent.map(str::to_owned),
        }
    }

    /// Returns the conversation's name. The directory stores none, because operators can see stored names. The `@`
    /// keeps a user from posing as a channel to programs that find channels by name.
    pub fn title(&self) -> String {
        let names = self
            .users
            .iter()
            .map(|user| format!("@{}", self.display_names.get(user).unwrap_or(user)));
        let agent = self.agent.iter().map(|agent| format!("@{agent}"));
        names.chain(agent).collect::<Vec<_>>().join(", ")
    }
}

/// The frames that `me=true` adds to a multiplexed socket.
#[derive(Debug, Serialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum MeFrame {
    ChannelAdded(MembershipView),
    ChannelRemoved { channel: Uuid },
    Read { channel: Uuid, seq: u64 },
    Head { channel: Uuid, seq: u64 },
}

impl MeFrame {
    pub fn encode(&self) -> Bytes {
        super::frames::encode(self)
    }
}
