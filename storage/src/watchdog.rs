//! Ends the store when a write hangs.
//!
//! A disk that fails says so; one that hangs says nothing, and the node that waits for it goes on signalling to its
//! peers that it is alive. As a leader it would keep its groups from being led by anybody who can write. So a write
//! that takes too long is as bad as one that failed.
//!
//! It is counted in ticks, not read from a clock: while the whole process is stopped there are none,
//! and the pause is no fault of the disk.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use crate::core::Core;

pub const TICK: Duration = Duration::from_secs(1);
/// So many ticks a batch may be under way, ten seconds. Disks that are merely busy, and volumes on a
/// network, come back within a few seconds; clients give up after about five, and until another node
/// leads they do so in vain.
pub const TICKS_MAX: u32 = 10;
/// The same for its way into memory, a minute: with too much to write it waits for tables, which took five
/// seconds (docs/adr/0021). Where it takes for ever, so does the disk that they are written to.
pub const TABLES_TICKS_MAX: u32 = 60;

/// Which batch the writer is at. Only the writer changes it.
#[derive(Debug, Default)]
pub struct Work {
    /// Rises by one when a step of a batch begins and when it ends: odd while one is under way.
    turns: AtomicU64,
    /// How many ticks this one may take.
    ticks_max: AtomicU32,
}

impl Work {
    /// Does a step of a batch that may hang with the disk.
    pub fn watched<T>(&self, ticks_max: u32, step: impl FnOnce() -> T) -> T {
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

    /// Names the batch that is under way.
    fn under_way(&self) -> Option<u64> {
        let turn = self.turns.load(Ordering::Relaxed);
        (!turn.is_multiple_of(2)).then_some(turn)
    }
}

/// Looks at the writer until the store is stopped, or a write hangs.
pub fn run(core: &Core, tick: Duration) {
    let mut watch = Watch::default();
    while !core.stop.wait(tick) {
        let ticks_max = core.work.ticks_max.load(Ordering::Relaxed);
        if watch.tick(core.work.under_way(), ticks_max) {
            core.fail(format!(
                "a write has not come back from the disk for {ticks_max} seconds"
            ));
            return;
        }
    }
}

/// For how long the same batch has been under way.
#[derive(Default)]
struct Watch {
    batch: Option<u64>,
    ticks: u32,
}

impl Watch {
    /// Whether the batch has been under way for too long.
    fn tick(&mut self, under_way: Option<u64>, ticks_max: u32) -> bool {
        match under_way == self.batch {
            true => self.ticks += 1,
            false => (self.batch, self.ticks) = (under_way, 0),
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
        let work = Work::default();
        let mut watch = Watch::default();
        let mut ticks = |count: u32| (0..count).any(|_| watch.tick(work.under_way(), TICKS_MAX));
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
        let work = Work::default();
        let mut watch = Watch::default();
        work.begin(TABLES_TICKS_MAX);
        let mut ticks = |count: u32| {
            let ticks_max = work.ticks_max.load(Ordering::Relaxed);
            (0..count).any(|_| watch.tick(work.under_way(), ticks_max))
        };
        assert!(!ticks(TABLES_TICKS_MAX));
        assert!(ticks(1), "but not for ever");
    }

    type Reasons = Arc<Mutex<Vec<String>>>;

    /// A store, and for what reasons it has ended.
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
        while store.core().work.under_way().is_none() {
            std::thread::yield_now();
        }
        append(1);
        run(store.core(), Duration::from_millis(1));
        let reasons = reported.lock().unwrap().clone();
        assert!(
            matches!(&reasons[..], [reason] if reason.contains("has not come back")),
            "{reasons:?}"
        );
        // What waited behind it is refused at once, and nothing more is taken.
        assert!(matches!(receiver.recv().unwrap(), Err(Error::Failed(_))));
        append(2);
        assert!(matches!(receiver.recv().unwrap(), Err(Error::Failed(_))));
        drop(hang);
        // The batch itself did reach the disk in the end.
        assert_eq!(receiver.recv().unwrap(), Ok(()));
    }

    /// A snapshot is switched in when nobody reads the rows before it, and a read may hang, too.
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
        from.apply(entry(0).log_id, Vec::new(), done());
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
