//! Limits the `typing` frames of a large channel, each of which is written to every subscriber. No I/O; time is an argument.
//!
//! Excess frames are dropped, not delayed. A late frame could follow the user's message, and show the user as typing
//! again.

use std::collections::VecDeque;
use std::hash::BuildHasher as _;
use std::hash::BuildHasherDefault;
use std::hash::DefaultHasher;
use std::time::Duration;

use tokio::time::Instant;

/// A channel with at most this many subscribers on a node gets every frame. This limit is part of the protocol.
const SMALL_CHANNEL_MAX: usize = 32;
/// The number of frames that may follow each other without a pause. Clients name only a few typists.
const BURST_MAX: u32 = 4;
/// The time for which a user's further frames are dropped, so that one user cannot take every turn. The client
/// libraries for pages send a frame every two seconds.
const REPEAT_AFTER: Duration = Duration::from_millis(1_500);

pub(super) fn is_typing(frame: &[u8]) -> bool {
    frame.starts_with(br#"{"type":"typing","#)
}

#[derive(Debug, Default)]
pub(super) struct TypingLimit {
    /// The time by which the forwarded frames have been paid for.
    paid_at: Option<Instant>,
    /// The hashes of the frames that were forwarded within [`REPEAT_AFTER`], oldest first.
    recent: VecDeque<(u64, Instant)>,
}

impl TypingLimit {
    /// Returns whether to forward a frame.
    pub(super) fn admit(&mut self, frame: &[u8], subscribers: usize, now: Instant) -> bool {
        if subscribers <= SMALL_CHANNEL_MAX {
            return true;
        }
        // A channel gets 1,000 writes a second, and at least one frame.
        let cost = Duration::from_millis(subscribers.min(1_000) as u64);
        let paid_at = self.paid_at.map_or(now, |at| at.max(now)) + cost;
        if paid_at > now + cost * BURST_MAX {
            return false;
        }
        self.recent.retain(|(_, at)| now < *at + REPEAT_AFTER);
        let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(frame);
        if self.recent.iter().any(|(known, _)| *known == hash) {
            return false;
        }
        self.recent.push_back((hash, now));
        self.paid_at = Some(paid_at);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the typists whose frames are forwarded, when a frame arrives every 10 ms for ten seconds.
    fn forwarded(subscribers: usize, typist: impl Fn(u32) -> u32) -> Vec<u32> {
        let (mut limit, start) = (TypingLimit::default(), Instant::now());
        let admitted = (0..1_000).filter(|step| {
            let now = start + Duration::from_millis(10) * *step;
            limit.admit(&typist(*step).to_be_bytes(), subscribers, now)
        });
        admitted.map(&typist).collect()
    }

    #[test]
    fn the_wakeups_do_not_grow_with_the_number_of_typists() {
        let counts = [32, 100, 500, 20_000].map(|size| forwarded(size, |step| step).len());
        assert_eq!(counts, [1_000, 103, 23, 13]);
    }

    #[test]
    fn one_busy_typist_does_not_hide_another() {
        let typists = forwarded(500, |step| u32::from(step % 200 == 77));
        assert_eq!(typists.iter().filter(|typist| **typist == 1).count(), 5);
    }
}
