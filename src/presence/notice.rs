//! The presence frames sent to clients.

use bytes::Bytes;
use serde::Serialize;

/// A `presence` or `occupancy` frame.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "type", rename_all = "lowercase")]
pub enum Notice {
    Presence {
        username: String,
        event: PresenceEvent,
    },
    Occupancy(Occupancy),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum PresenceEvent {
    Join,
    Leave,
}

/// The number of users in a channel and, optionally, their names.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Occupancy {
    pub count: usize,
    /// The usernames, sorted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub users: Option<Vec<String>>,
}

impl Notice {
    pub fn frame(&self) -> Bytes {
        serde_json::to_vec(self)
            .expect("strings and numbers always serialize")
            .into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames() {
        let join = Notice::Presence {
            username: "ann".to_owned(),
            event: PresenceEvent::Join,
        };
        assert_eq!(
            join.frame(),
            r#"{"type":"presence","username":"ann","event":"join"}"#
        );
        let crowd = Notice::Occupancy(Occupancy {
            count: 101,
            users: None,
        });
        assert_eq!(crowd.frame(), r#"{"type":"occupancy","count":101}"#);
    }
}
