//! Keeps a bounded number of store writes in flight, so that many groups share each fsync.

use std::sync::mpsc;

use accord_storage as storage;
use accord_storage::Store;

const IN_FLIGHT_MAX: usize = 1_024;

pub(super) struct Writes {
    store: Store,
    sender: mpsc::SyncSender<Result<(), storage::Error>>,
    results: mpsc::Receiver<Result<(), storage::Error>>,
    in_flight: usize,
    failure: Option<storage::Error>,
}

impl Writes {
    pub(super) fn new(store: Store) -> Writes {
        let (sender, results) = mpsc::sync_channel(IN_FLIGHT_MAX);
        Writes {
            store,
            sender,
            results,
            in_flight: 0,
            failure: None,
        }
    }

    /// Returns the callback for one more write, which the caller must then queue. Blocks while the store is behind.
    pub(super) fn done(&mut self) -> storage::Done {
        while self.in_flight == IN_FLIGHT_MAX
            || (self.in_flight > 0 && self.store.should_throttle())
        {
            self.wait_for_one();
        }
        self.in_flight += 1;
        let sender = self.sender.clone();
        // The receiver is gone only if the restore has failed.
        Box::new(move |result| drop(sender.send(result)))
    }

    /// Returns the first failure so far.
    pub(super) fn check(&mut self) -> Result<(), storage::Error> {
        self.failure.take().map_or(Ok(()), Err)
    }

    /// Waits for all writes.
    pub(super) fn wait(&mut self) -> Result<(), storage::Error> {
        while self.in_flight > 0 {
            self.wait_for_one();
        }
        self.check()
    }

    fn wait_for_one(&mut self) {
        #[cfg(feature = "sim")]
        self.store.write_queued();
        let result = self.results.recv().unwrap_or(Err(storage::Error::Closed));
        self.in_flight -= 1;
        self.failure = self.failure.take().or(result.err());
    }
}
