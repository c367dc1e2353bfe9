//! The parameters with which a client subscribes to a channel.

use accord_raft::machine::Pos;

use crate::parse::query::Query;
use crate::parse::query::QueryError;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Resume {
    /// The last position that the client has. Without it, the subscription starts at the head.
    pub after: Option<Pos>,
    /// The era that `after` belongs to.
    pub era: Option<String>,
    /// Whether the client gets changes and positions.
    pub has_changes: bool,
    /// Whether the client first gets a snapshot of the state. It then gets changes too.
    pub wants_state: bool,
}

impl Resume {
    /// Parses `after`, `era`, `changes` and `state`.
    pub fn of_query(query: &Query) -> Result<Resume, QueryError> {
        let wants_state = query.flag("state", false)?;
        let has_changes = query.flag("changes", false)? || wants_state;
        let invalid = |expected: &str| QueryError::Invalid {
            name: "after",
            expected: expected.to_owned(),
        };
        let after = match query.text("after")?.map(str::parse::<Pos>) {
            Some(after) if has_changes => {
                Some(after.map_err(|_| invalid("a position such as 7 or 7.3"))?)
            }
            Some(Ok(after)) if after.change > 0 => {
                return Err(invalid("a whole number, unless changes=true"));
            }
            _ => query.seq("after")?.map(Pos::of),
        };
        Ok(Resume {
            after,
            era: query.text("era")?.map(str::to_owned),
            has_changes,
            wants_state,
        })
    }
}
