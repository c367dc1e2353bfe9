//! Tracks whether this node's copy of the directory may lack any number of entries.
//!
//! A replica cannot tell that from its own log. So the node assumes it at startup and after each sign of trouble,
//! until a linearizable read that began later has completed.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering;

use tokio::sync::watch;

pub struct DirectoryLag {
    /// The number of times that the copy may have fallen behind. Startup is the first.
    suspicions: watch::Sender<u64>,
    /// The number of suspicions that preceded the last completed read.
    cleared: AtomicU64,
}

impl Default for DirectoryLag {
    fn default() -> Self {
        DirectoryLag {
            suspicions: watch::Sender::new(1),
            cleared: AtomicU64::new(0),
        }
    }
}

impl DirectoryLag {
    pub fn suspect(&self) {
        self.suspicions.send_modify(|count| *count += 1);
    }

    pub fn is_suspected(&self) -> bool {
        *self.suspicions.borrow() > self.cleared.load(Ordering::Acquire)
    }

    /// Returns a receiver of the number of suspicions.
    pub fn suspicions(&self) -> watch::Receiver<u64> {
        self.suspicions.subscribe()
    }

    /// Records a linearizable read that began after this number of suspicions.
    pub fn clear(&self, suspicions: u64) {
        self.cleared.fetch_max(suspicions, Ordering::AcqRel);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_clears_only_the_suspicions_that_preceded_it() {
        let lag = DirectoryLag::default();
        let suspicions = lag.suspicions();
        assert!(lag.is_suspected());
        let at_start = *suspicions.borrow();
        lag.suspect();
        lag.clear(at_start);
        assert!(lag.is_suspected());
        lag.clear(*suspicions.borrow());
        assert!(!lag.is_suspected());
    }
}
