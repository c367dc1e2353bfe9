//! The JSON bodies of the backup routes, which the node and `accord backup` share.

use accord_raft::backup::Position;
use accord_raft::backup::Wanted;
use serde::Deserialize;
use serde::Serialize;

/// The response to `POST /api/cluster/backups/begin`.
#[derive(Debug, Deserialize, Serialize)]
pub struct Begun {
    pub cluster: String,
    pub cluster_id: String,
    pub era: String,
    pub feature_level: u32,
    pub timestamp: u64,
    /// The groups are numbered from 0 to this number minus one.
    pub groups: u64,
}

#[derive(Debug, Deserialize, Serialize)]
pub struct ReadRequest {
    pub cluster_id: Option<String>,
    pub groups: Vec<Group>,
    #[serde(default)]
    pub entries: bool,
    #[serde(default)]
    pub base: bool,
    #[serde(default)]
    pub skip_unreadable: bool,
}

/// A group with its position in the previous backup.
#[derive(Debug, Deserialize, Serialize)]
pub struct Group {
    group: u64,
    /// The history, the term and the length.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    after: Option<[u64; 3]>,
}

#[derive(Debug, Deserialize, Serialize)]
pub struct FinishRequest {
    /// The `timestamp` with which the backup began.
    pub began: u64,
}

impl Group {
    pub fn new(group: u64, after: Option<&Position>) -> Group {
        let after = after.map(|it| [it.history, it.term, it.length]);
        Group { group, after }
    }

    pub fn wanted(&self) -> Wanted {
        let [history, term, length] = self.after.unwrap_or_default();
        Wanted {
            group: self.group,
            after: Position {
                history,
                term,
                length,
            },
        }
    }
}
