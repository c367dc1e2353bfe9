//! The position of a scan of all channels for one user's data.

use bincode::{Decode, Encode};

/// The next thing that a scan reads. Channels are in the order of their groups.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct ScanCursor {
    pub group: u64,
    pub place: ScanPlace,
}

/// A position in one channel. A scan reads the jobs, then the scheduled messages, and then the history.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub enum ScanPlace {
    Start,
    /// After the scheduled message with this due time and id.
    AfterScheduled(u64, [u8; 16]),
    /// At the message with this `seq`.
    Message(u64),
}

impl ScanCursor {
    pub const FIRST: ScanCursor = ScanCursor::start_of(1);

    #[must_use]
    pub const fn start_of(group: u64) -> ScanCursor {
        let place = ScanPlace::Start;
        ScanCursor { group, place }
    }
}
