//! The position in a user's export, and its form in a link.

use std::fmt;

use accord_raft::machine::ScanCursor;
use accord_raft::machine::ScanPlace;
use accord_raft::machine::directory::invites::InviteIds;
use accord_raft::machine::directory::members::ChannelIds;
use data_encoding::BASE64URL_NOPAD;
use uuid::Uuid;

use crate::parse::parse_id;

/// The maximum number of postponed channels. It bounds the length of a link, and the attempts of one request.
pub(super) const POSTPONED_MAX: usize = 8;

/// The sections that follow the profile, in order. The first three hold the last row that was read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Cursor {
    Relations(Option<ChannelIds>),
    Blocks(String),
    Invites(Option<InviteIds>),
    Channels(Scan),
}

/// The channels that an export has yet to read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Scan {
    /// `None` after the last channel.
    pub(super) next: Option<ScanCursor>,
    /// The channels that could not be read in their turn. They come last.
    pub(super) postponed: Vec<ScanCursor>,
}

impl Cursor {
    pub(super) fn parse(text: &str) -> Option<Cursor> {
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
            ["c", parts @ ..] if !parts.is_empty() => {
                let mut cursors = parts.split(|part| *part == "p");
                let next = match cursors.next()? {
                    [] => None,
                    parts => Some(parse_place(parts)?),
                };
                let postponed: Vec<_> = cursors.map(parse_place).collect::<Option<_>>()?;
                (postponed.len() <= POSTPONED_MAX)
                    .then_some(Cursor::Channels(Scan { next, postponed }))?
            }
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
            Cursor::Channels(Scan { next, postponed }) => {
                let next = next.iter().map(|it| format!(".{}", place_text(it)));
                let postponed = postponed.iter().map(|it| format!(".p.{}", place_text(it)));
                write!(out, "c{}", next.chain(postponed).collect::<String>())
            }
        }
    }
}

fn id(text: &str) -> Option<[u8; 16]> {
    parse_id(text).map(Uuid::into_bytes)
}

fn parse_place(parts: &[&str]) -> Option<ScanCursor> {
    let (group, place) = parts.split_first()?;
    Some(ScanCursor {
        group: group.parse().ok()?,
        place: match place {
            [] => ScanPlace::Start,
            [seq] => ScanPlace::Message(seq.parse().ok()?),
            [due_ms, last] => ScanPlace::AfterScheduled(due_ms.parse().ok()?, id(last)?),
            _ => return None,
        },
    })
}

fn place_text(ScanCursor { group, place }: &ScanCursor) -> String {
    match place {
        ScanPlace::Start => group.to_string(),
        ScanPlace::Message(seq) => format!("{group}.{seq}"),
        ScanPlace::AfterScheduled(due_ms, last) => {
            format!("{group}.{due_ms}.{}", Uuid::from_bytes(*last))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_survives_its_link() {
        let ids = Some(([1; 16], [2; 16]));
        let at = |place| ScanCursor { group: 7, place };
        let scan = |next, postponed| Cursor::Channels(Scan { next, postponed });
        let in_channel = |place| scan(Some(at(place)), Vec::new());
        assert_eq!(in_channel(ScanPlace::Message(5)).to_string(), "c.7.5");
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
            scan(Some(ScanCursor::FIRST), vec![at(ScanPlace::Message(5))]),
            scan(None, vec![at(ScanPlace::Start); POSTPONED_MAX]),
        ] {
            assert_eq!(Cursor::parse(&cursor.to_string()), Some(cursor));
        }
        for bad in ["", "x", "r.1", "b", "b._w", "c", "c.-1", "c.1.2.3", "c.p"] {
            assert_eq!(Cursor::parse(bad), None, "{bad}");
        }
    }
}
