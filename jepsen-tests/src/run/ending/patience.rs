//! How long the last look waits for what should come about by itself.

use std::time::Duration;

use crate::history::Ending;

/// For each stage of the look. One whose end did not come leaves the later ones only a short wait: the history shows
/// by then that the cluster did not heal, and what else is broken shows at once.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Patience {
    /// For agents to answer what they were asked.
    pub replies: Duration,
    /// For every node to show what every other node shows.
    pub caught_up: Duration,
    /// For subscribers to get what is in the channels.
    pub streams: Duration,
    /// For all replicas of a channel to have applied the same entries.
    pub hashes: Duration,
    /// For the next page of a log.
    pub page: Duration,
    /// For retention to take effect. The contract allows a minute.
    pub trimmed: Duration,
    /// For a requested erasure to finish on all nodes.
    pub erased: Duration,
    /// For a subscription's lag to end. A batch that has failed often waits a minute.
    pub drained: Duration,
    /// For a mirror to have every write, once its subscription has no lag.
    pub mirrored: Duration,
}

impl Patience {
    pub const WHOLE: Self = Self {
        replies: Duration::from_secs(60),
        caught_up: Duration::from_secs(30),
        streams: Duration::from_secs(30),
        hashes: Duration::from_secs(15),
        page: super::logs::LOG_WITHIN,
        trimmed: Duration::from_secs(60),
        erased: Duration::from_secs(60),
        drained: Duration::from_secs(90),
        mirrored: Duration::from_secs(5),
    };
    pub const SHORT_WAIT: Self = {
        let short_wait = Duration::from_secs(5);
        Self {
            replies: short_wait,
            caught_up: short_wait,
            streams: short_wait,
            hashes: short_wait,
            page: short_wait,
            trimmed: short_wait,
            erased: short_wait,
            drained: short_wait,
            mirrored: short_wait,
        }
    };

    /// The patience for the workloads' final reads: whole if all nodes became ready and all channels writable.
    pub fn after_healing(ending: &Ending) -> Self {
        let is_ready = ending.ready.iter().all(|(_, at)| at.is_some());
        Self::WHOLE.after(is_ready && ending.writable.iter().all(|(_, at)| at.is_some()))
    }

    /// What is left after a stage that came about, or did not.
    pub fn after(self, came_about: bool) -> Self {
        if came_about { self } else { Self::SHORT_WAIT }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn once_lost_patience_does_not_come_back() {
        let lost = Patience::WHOLE.after(true).after(false);
        assert_eq!(lost, Patience::SHORT_WAIT);
        assert_eq!(lost.after(true), Patience::SHORT_WAIT);
        assert_eq!(Patience::WHOLE.after(true), Patience::WHOLE);
    }
}
