//! The position in a user's export, and its form in a link.

use std::fmt;

use accord_raft::machine::ScanCursor;
use accord_raft::machine::ScanPlace;
use accord_raft::machine::directory::invites::InviteIds;
use accord_raft::machine::directory::members::ChannelIds;
use data_encoding::BASE64URL_NOPAD;
use uuid::Uuid;

use crate::parse::parse_id;

/// The sections that follow the profile, in order. The first three hold the last row that was read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Cursor {
    Relations(Option<ChannelIds>),
    Blocks(String),
    Invites(Option<InviteIds>),
    Channels(ScanCursor),
}

impl Cursor {
    pub(super) fn parse(text: &str) -> Option<Cursor> {
        let id = |text: &str| parse_id(text).map(Uuid::into_bytes);
        let pair = |parts: &[&str]| match parts {
            [] => Some(None),
            [server, other] => Some(Some((id(server)?, id(other)?))),
            _ => None,
        };
        Some(match &text.split('.').collect::<Vec<_>>()[..] {
            ["r", ids @ ..] => Cursor::Relations(pair(ids)?),
            ["i", ids @ ..] => Cursor::Invites(pair(ids)?),
            ["b", name] => {
                let name = BASE64URL_NOPAD.decode(name.as_bytes()).ok()?;
                Cursor::Blocks(String::from_utf8(name).ok()?)
            }
            ["c", group, place @ ..] => Cursor::Channels(ScanCursor {
                group: group.parse().ok()?,
                place: match place {
                    [] => ScanPlace::Start,
                    [seq] => ScanPlace::Message(seq.parse().ok()?),
                    [due_ms, last] => ScanPlace::AfterScheduled(due_ms.parse().ok()?, id(last)?),
                    _ => return None,
                },
            }),
            _ => return None,
        })
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let id = |id: &[u8; 16]| Uuid::from_bytes(*id);
        match self {
            Cursor::Relations(None) => write!(out, "r"),
            Cursor::Relations(Some((server, last))) => write!(out, "r.{}.{}", id(server), id(last)),
            Cursor::Blocks(last) => write!(out, "b.{}", BASE64URL_NOPAD.encode(last.as_bytes())),
            Cursor::Invites(None) => write!(out, "i"),
            Cursor::Invites(Some((server, last))) => write!(out, "i.{}.{}", id(server), id(last)),
            Cursor::Channels(ScanCursor { group, place }) => match place {
                ScanPlace::Start => write!(out, "c.{group}"),
                ScanPlace::Message(seq) => write!(out, "c.{group}.{seq}"),
                ScanPlace::AfterScheduled(due_ms, last) => {
                    write!(out, "c.{group}.{due_ms}.{}", id(last))
                }
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_survives_its_link() {
        let ids = Some(([1; 16], [2; 16]));
        let in_channel = |place| Cursor::Channels(ScanCursor { group: 7, place });
        for cursor in [
            Cursor::Relations(None),
            Cursor::Relations(ids),
            Cursor::Blocks(String::new()),
            Cursor::Blocks("a.b/ä".to_owned()),
            Cursor::Invites(None),
            Cursor::Invites(ids),
            in_channel(ScanPlace::Start),
            in_channel(ScanPlace::AfterScheduled(9, [3; 16])),
            in_channel(ScanPlace::Message(5)),
        ] {
            assert_eq!(Cursor::parse(&cursor.to_string()), Some(cursor));
        }
        for bad in ["", "x", "r.1", "b", "b._w", "c", "c.-1", "c.1.2.3"] {
            assert_eq!(Cursor::parse(bad), None, "{bad}");
        }
    }
}
