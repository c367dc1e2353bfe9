//! Limits the share of time that a scrub works. Waiting for the disk counts as work, so a busy disk slows it down.

use std::sync::Arc;
use std::time::Duration;
use std::time::Instant;

use accord_storage as storage;

use super::Scrub;

/// The work between two rests.
const SLICE: Duration = Duration::from_millis(1);
/// The ratio of rest to work in a periodic scrub. One that an operator or an erasure waits for rests as long as it works.
const PERIODIC_FACTOR: u32 = 19;
/// The longest rest, so that a stall of the whole process does not count as work.
const REST_MAX: Duration = Duration::from_millis(500);

/// The pace of one blocking thread.
pub(super) struct Pace {
    scrub: Arc<Scrub>,
    is_urgent: bool,
    since: Instant,
}

impl Pace {
    pub(super) fn new(scrub: &Arc<Scrub>, is_urgent: bool) -> Pace {
        Pace {
            scrub: Arc::clone(scrub),
            is_urgent,
            since: Instant::now(),
        }
    }

    /// Rests if the thread has worked for a slice.
    ///
    /// # Errors
    /// Fails if the node is stopping.
    pub(super) fn step(&mut self) -> Result<(), storage::Error> {
        let worked = self.since.elapsed();
        // Work takes no simulated time.
        if worked < SLICE || cfg!(feature = "sim") {
            return Ok(());
        }
        let delays_erasure = self.scrub.ctx.store.is_erasure_waiting();
        let factor = match self.is_urgent || delays_erasure || self.scrub.is_requested() {
            true => 1,
            false => PERIODIC_FACTOR,
        };
        self.scrub.ctx.store.rest(REST_MAX.min(worked * factor))?;
        self.since = Instant::now();
        Ok(())
    }
}
