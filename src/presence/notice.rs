//! The presence frames sent to clients.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::Serialize;

use super::DisplayNames;

/// The changes in a channel since its last report.
#[derive(Debug, Default)]
pub struct Report {
    /// The joins and leaves, in order. A crowd has none.
    pub changes: Vec<Notice>,
    /// The resulting state, if the channel is or was a crowd, or the changes are many.
    pub occupancy: Option<Notice>,
}

impl Report {
    /// Returns the notices for multiplexed sockets. Other connections know only `changes`.
    pub fn for_multiplexed(&self) -> &[Notice] {
        self.occupancy
            .as_ref()
            .map_or(&self.changes, std::slice::from_ref)
    }
}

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

/// A value with the display names of the users that it mentions.
#[derive(Debug, Serialize)]
pub struct Named<'a, T> {
    #[serde(flatten)]
    value: &'a T,
    #[serde(skip_serializing_if = "Option::is_none")]
    display_name: Option<String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    display_names: BTreeMap<&'a str, String>,
}

impl Occupancy {
    pub fn named(&self, names: &DisplayNames) -> Named<'_, Occupancy> {
        Named {
            value: self,
            display_name: None,
            display_names: self.display_names(names),
        }
    }

    fn display_names(&self, names: &DisplayNames) -> BTreeMap<&str, String> {
        names.of_listed(self.users.iter().flatten().map(String::as_str))
    }
}

impl Notice {
    pub fn frame(&self, names: &DisplayNames) -> Bytes {
        let (display_name, display_names) = match self {
            Notice::Presence { username, .. } => (names.of(username), BTreeMap::new()),
            Notice::Occupancy(occupancy) => (None, occupancy.display_names(names)),
        };
        let named = Named {
            value: self,
            display_name,
            display_names,
        };
        serde_json::to_vec(&named)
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
            join.frame(&DisplayNames::default()),
            r#"{"type":"presence","username":"ann","event":"join"}"#
        );
        let crowd = Notice::Occupancy(Occupancy {
            count: 101,
            users: None,
        });
        assert_eq!(
            crowd.frame(&DisplayNames::default()),
            r#"{"type":"occupancy","count":101}"#
        );
    }
}
