//! The requests with which a node watches the heads of many idle channels on a peer.
//!
//! A node has one *watch list* on each peer. After any failure, it replaces the list and sends all its watches again.

use accord_machine::Pos;
use bincode::Decode;
use bincode::Encode;

use crate::rpc::Request;
use crate::rpc::format::Bincode;
use crate::rpc::format::Empty;
use crate::rpc::format::Number;

pub(crate) const WATCH_LEVEL: u32 = 11;
/// The maximum number of watches in a request or a response. A response then counts as small, so a congested link
/// does not drop it.
pub(crate) const BATCH_MAX: usize = 1_024;
/// The decoding limit, with room for the largest entries.
const BYTES_MAX: usize = BATCH_MAX * 64;

/// Adds watches to the sender's list and removes others. The peer refuses a list that it does not know.
pub struct UpdateWatches;

impl Request for UpdateWatches {
    const KIND: u8 = 47;
    const LEVEL: u32 = WATCH_LEVEL;
    type Body = Bincode<WatchUpdate, BYTES_MAX>;
    type Response = Empty;
}

/// Long-polls the list with this id for the watches that have fired, and removes them from it.
pub struct PollWatches;

impl Request for PollWatches {
    const KIND: u8 = 48;
    const LEVEL: u32 = WATCH_LEVEL;
    type Body = Number;
    type Response = Bincode<Vec<WatchId>, BYTES_MAX>;
}

pub(crate) type WatchId = u64;

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct WatchUpdate {
    /// The list's random id.
    pub list: u64,
    /// Whether this update replaces the sender's previous list.
    pub is_first: bool,
    /// `None` removes a watch.
    pub changes: Vec<(WatchId, Option<Watch>)>,
}

/// Fires once, when the peer's replica has events after `after` or has moved away.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Watch {
    pub group: u64,
    pub after: Pos,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rpc::format::Format;

    type Body = <UpdateWatches as Request>::Body;

    fn update(changes: Vec<(WatchId, Option<Watch>)>) -> WatchUpdate {
        WatchUpdate {
            list: 9,
            is_first: true,
            changes,
        }
    }

    #[test]
    fn an_update_on_the_wire() {
        let (group, after) = (7, Pos::of(3));
        let update = update(vec![(4, Some(Watch { group, after })), (5, None)]);
        assert_eq!(Body::encode(&update)[..], [9, 1, 2, 4, 1, 7, 3, 0, 5, 0]);
    }

    #[test]
    fn the_largest_update_fits_the_limit() {
        let (group, after) = (u64::MAX, Pos::of(u64::MAX));
        let update = update(vec![(u64::MAX, Some(Watch { group, after })); BATCH_MAX]);
        assert_eq!(Body::decode(Body::encode(&update)), Ok(update));
    }
}
