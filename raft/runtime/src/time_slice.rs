//! Lets long work on a blocking thread give way to other threads.

use std::time::Duration;
use std::time::Instant;

/// Linux lets a busy thread run for about 3 ms before another gets its core. That is longer than a commit.
const SLICE: Duration = Duration::from_micros(100);

/// Unlike a low thread priority, this holds no lock while other threads run, and needs no thread of its own.
pub struct TimeSlice {
    began_at: Instant,
}

impl TimeSlice {
    pub fn begin() -> TimeSlice {
        TimeSlice {
            began_at: Instant::now(),
        }
    }

    /// Yields the core if the slice is used up. It returns at once if no other thread is waiting.
    pub fn yield_if_spent(&mut self) {
        if self.began_at.elapsed() >= SLICE {
            std::thread::yield_now();
            self.began_at = Instant::now();
        }
    }
}
