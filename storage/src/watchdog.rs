//! Fails the store when a write hangs.
//!
//! A hung disk returns no error, and the node keeps sending heartbeats to its peers. As a leader, it would
//! prevent a healthy node from taking over its groups. A write that times out is therefore treated as a
//! failed write.
//!
//! The timeout counts ticks instead of reading a clock. No ticks occur while the whole process is suspended,
//! so such a pause is not blamed on the disk.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use crate::core::Core;

pub const TICK: Duration = Duration::from_secs(1);
/// The timeout for a journal write, in ticks: ten seconds. Busy disks and network volumes respond within a
/// few seconds. Clients time out after about five, and keep failing until another node becomes leader.
pub const TICKS_MAX: u32 = 10;
/// The timeout for a memtable insert, in ticks: one minute. Under overload the insert waits in a write stall,
/// which was measured at five seconds (docs/adr/0021). A stall that never ends means that the disk has hung.
pub const WRITE_STALL_TICKS_MAX: u32 = 60;

/// The writer's current blocking operation. Only the writer thread updates it.
#[derive(Debug, Default)]
pub struct WriterActivity {
    /// A counter that increases when an operation starts and when it ends, so it is odd while one is in
    /// progress.
    turns: AtomicU64,
    /// The timeout of the current operation, in ticks.
    ticks_max: AtomicU32,
}

impl WriterActivity {
    /// Runs `step`, which may block on the disk, with a watchdog timeout of `ticks_max`.
    pub fn with_timeout<T>(&self, ticks_max: u32, step: impl FnOnce() -> T) -> T {
        self.begin(ticks_max);
        let done = step();
        self.end();
        done
    }

    fn begin(&self, ticks_max: u32) {
        self.ticks_max.store(ticks_max, Ordering::Relaxed);
        self.turns.fetch_add(1, Ordering::Relaxed);
    }

    fn end(&self) {
        self.turns.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns an id for the operation in progress, if any.
    fn in_progress(&self) -> Option<u64> {
        let turn = self.turns.load(Ordering::Relaxed);
        (!turn.is_multiple_of(2)).then_some(turn)
    }
}

/// Monitors the writer until the store is closed or a write times out.
pub fn run(core: &Core, tick: Duration) {
    let mut watch = HangTimer::default();
    while !core.stop.wait(tick) {
        let ticks_max = core.work.ticks_max.load(Ordering::Relaxed);
        if watch.tick(core.work.in_progress(), ticks_max) {
            core.fail(format!("a disk write timed out after {ticks_max} seconds"));
            return;
        }
    }
}

/// Counts the ticks for which the same operation has been in progress.
#[derive(Default)]
struct HangTimer {
    batch: Option<u64>,
    ticks: u32,
}

impl HangTimer {
    /// Counts one tick and returns whether the operation has timed out.
    fn tick(&mut self, in_progress: Option<u64>, ticks_max: u32) -> bool {
        match in_progress == self.batch {
            true => self.ticks += 1,
            false => (self.batch, self.ticks) = (in_progress, 0),
        }
        self.batch.is_some() && self.ticks >= ticks_max
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::mpsc;
    use std::sync::{Arc, Mutex};

    use super::*;
    use crate::error::Error;
    use crate::options::Options;
    use crate::store::Store;
    use crate::types::{Done, Entry, GroupId, LogId};

    #[test]
    fn only_one_and_the_same_batch_hangs() {
        let work = WriterActivity::default();
        let mut watch = HangTimer::default();
        let mut ticks = |count: u32| (0..count).any(|_| watch.tick(work.in_progress(), TICKS_MAX));
        assert!(!ticks(10 * TICKS_MAX), "nothing is under way");
        for _ in 0..10 {
            work.begin(TICKS_MAX);
            assert!(!ticks(TICKS_MAX), "slow, but it ends");
            work.end();
        }
        work.begin(TICKS_MAX);
        assert!(!ticks(TICKS_MAX));
        assert!(ticks(1));
    }

    #[test]
    fn a_write_that_waits_for_tables_has_more_time() {
        let work = WriterActivity::default();
        let mut watch = HangTimer::default();
        work.begin(WRITE_STALL_TICKS_MAX);
        let mut ticks = |count: u32| {
            let ticks_max = work.ticks_max.load(Ordering::Relaxed);
            (0..count).any(|_| watch.tick(work.in_progress(), ticks_max))
        };
        assert!(!ticks(WRITE_STALL_TICKS_MAX));
        assert!(ticks(1), "but not for ever");
    }

    type Reasons = Arc<Mutex<Vec<String>>>;

    /// Opens a store and collects the reasons passed to its `on_fatal` handler.
    fn store(dir: &Path) -> (Store, Reasons) {
        let mut options = Options::new(dir, "test", 1);
        let reported = Reasons::default();
        let reasons = reported.clone();
        options.on_fatal = Arc::new(move |reason| reasons.lock().unwrap().push(reason.to_owned()));
        (Store::open(options).unwrap(), reported)
    }

    fn entry(index: u64) -> Entry {
        Entry {
            log_id: LogId { term: 1, index },
            payload: vec![0; 100].into(),
        }
    }

    #[test]
    fn a_write_that_hangs_ends_the_store() {
        let dir = tempfile::tempdir().unwrap();
        let (store, reported) = store(dir.path());
        let group = store.group(GroupId(1)).unwrap();
        let (sender, receiver) = mpsc::sync_channel(2);
        let append = |index| {
            let sender = sender.clone();
            let done = Box::new(move |result| sender.send(result).unwrap());
            group.append(vec![entry(index)], done);
        };
        let hang = store.core().hang.lock().unwrap();
        append(0);
        while store.core().work.in_progress().is_none() {
            std::thread::yield_now();
        }
        append(1);
        run(store.core(), Duration::from_millis(1));
        let reasons = reported.lock().unwrap().clone();
        assert!(
            matches!(&reasons[..], [reason] if reason.contains("timed out")),
            "{reasons:?}"
        );
        // Queued writes fail immediately, and new writes are rejected.
        assert!(matches!(receiver.recv().unwrap(), Err(Error::Failed(_))));
        append(2);
        assert!(matches!(receiver.recv().unwrap(), Err(Error::Failed(_))));
        drop(hang);
        // The hung batch eventually reached the disk.
        assert_eq!(receiver.recv().unwrap(), Ok(()));
    }

    /// A snapshot install waits for readers of the old rows, and a read can hang too.
    #[test]
    fn a_read_that_holds_up_the_writer_for_ever_ends_the_store() {
        let dir = tempfile::tempdir().unwrap();
        let (store, reported) = store(dir.path());
        let (from, to) = (store.group(GroupId(1)), store.group(GroupId(2)));
        let (from, to) = (from.unwrap(), to.unwrap());
        let (sender, receiver) = mpsc::sync_channel(4);
        let done = || -> Done {
            let sender = sender.clone();
            Box::new(move |result| sender.send(result).unwrap())
        };
        from.append(vec![entry(0)], done());
        from.apply(entry(0).log_id, Vec::new(), Default::default(), done());
        assert_eq!([receiver.recv(), receiver.recv()], [Ok(Ok(())), Ok(Ok(()))]);
        let mut install = to.install().unwrap();
        let view = from.snapshot().unwrap();
        for chunk in view.chunks(to.have().unwrap(), 1 << 20) {
            install.chunk(&chunk.unwrap(), done());
            receiver.recv().unwrap().unwrap();
        }
        let read = to.shared().layout.read().unwrap();
        install.finish(entry(0).log_id, None, done());
        run(store.core(), Duration::from_millis(1));
        assert_eq!(reported.lock().unwrap().len(), 1);
        drop(read);
        receiver.recv().unwrap().unwrap();
    }
}
