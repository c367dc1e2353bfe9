//! Throttles RocksDB compactions with short pauses, to limit their effect on request latency.
//!
//! When a busy channel and quiet channels share SST files, an unthrottled compaction occupies a CPU for half
//! a second every few seconds on each node. Requests queue behind it, and under a CPU quota all threads stall
//! until the next period. On a single-core node, the pauses cut the p99 latency of quiet channels next to a
//! busy one from 9.1 to 7.0 ms. A lower I/O rate limit would not help: it also throttles flushes, which
//! writes wait for.
//!
//! RocksDB has no option for this. The pauses happen in a compaction filter, which RocksDB calls for every
//! row on the compaction thread.

use std::ffi::CStr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use rocksdb::CompactionDecision;
use rocksdb::compaction_filter::CompactionFilter;
use rocksdb::compaction_filter_factory::{CompactionFilterContext, CompactionFilterFactory};

/// The bytes of keys and values compacted between two pauses: about half a millisecond of work.
const STEP_BYTES: usize = 128 << 10;
/// The ratio of pause time to work time, which limits a compaction to a quarter of one CPU.
const PAUSE_FACTOR: u32 = 3;
/// The maximum pause. Contention for the CPU or the disk lengthens the work time, but should not lengthen the
/// pause.
const PAUSE_MAX: Duration = Duration::from_millis(10);
/// The number of level-0 files in a column family at which throttling is suspended. RocksDB starts compacting
/// at four.
const LEVEL0_FILES_MAX: u64 = 8;

const NAME: &CStr = c"accord.rests";

/// The compaction throttle, shared by all column families of a database.
#[derive(Clone, Debug, Default)]
pub struct CompactionThrottle {
    is_behind: Arc<AtomicBool>,
}

impl CompactionThrottle {
    pub fn install(&self, options: &mut rocksdb::Options) {
        options.set_compaction_filter_factory(self.clone());
        // With a compaction filter set, RocksDB would by default recompact every SST file after 30 days.
        options.set_periodic_compaction_seconds(0);
    }

    /// Updates the compaction backlog. Call this periodically with the highest number of level-0 files in any
    /// column family.
    pub fn set_level0_files(&self, tables: u64) {
        self.is_behind
            .store(tables >= LEVEL0_FILES_MAX, Ordering::Relaxed);
    }

    fn pause_after(&self, worked: Duration) -> Duration {
        match self.is_behind.load(Ordering::Relaxed) {
            true => Duration::ZERO,
            false => (worked * PAUSE_FACTOR).min(PAUSE_MAX),
        }
    }
}

impl CompactionFilterFactory for CompactionThrottle {
    type Filter = ThrottleFilter;

    fn create(&mut self, _: CompactionFilterContext) -> ThrottleFilter {
        ThrottleFilter {
            compaction: self.clone(),
            bytes: 0,
            began: Instant::now(),
        }
    }

    fn name(&self) -> &CStr {
        NAME
    }
}

/// The filter that throttles one compaction. It keeps every row.
pub struct ThrottleFilter {
    compaction: CompactionThrottle,
    /// The bytes compacted since the last pause.
    bytes: usize,
    began: Instant,
}

impl ThrottleFilter {
    fn pause(&mut self) {
        let pause = self.compaction.pause_after(self.began.elapsed());
        #[expect(
            clippy::disallowed_methods,
            reason = "sleeping on RocksDB's compaction thread is the throttle"
        )]
        thread::sleep(pause);
        self.bytes = 0;
        self.began = Instant::now();
    }
}

impl CompactionFilter for ThrottleFilter {
    fn filter(&mut self, _level: u32, key: &[u8], value: &[u8]) -> CompactionDecision {
        self.bytes += key.len() + value.len();
        if self.bytes >= STEP_BYTES {
            self.pause();
        }
        CompactionDecision::Keep
    }

    fn name(&self) -> &CStr {
        NAME
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_pauses_in_proportion_unless_it_is_behind() {
        let compaction = CompactionThrottle::default();
        let shared = compaction.clone();
        let step = Duration::from_micros(500);
        assert_eq!(compaction.pause_after(step), step * PAUSE_FACTOR);
        assert_eq!(compaction.pause_after(Duration::from_secs(1)), PAUSE_MAX);
        shared.set_level0_files(LEVEL0_FILES_MAX);
        assert_eq!(compaction.pause_after(step), Duration::ZERO);
        shared.set_level0_files(LEVEL0_FILES_MAX - 1);
        assert_eq!(compaction.pause_after(step), step * PAUSE_FACTOR);
    }

    /// Writes enough data for several pauses, and overwrites half of it.
    #[test]
    fn every_row_is_kept() {
        const ROWS: u32 = 4_000;
        let dir = tempfile::tempdir().unwrap();
        let mut options = rocksdb::Options::default();
        options.create_if_missing(true);
        CompactionThrottle::default().install(&mut options);
        let db = rocksdb::DB::open(&options, dir.path()).unwrap();
        for (round, rows) in [(1u8, 0..ROWS), (2, ROWS / 2..ROWS)] {
            for row in rows {
                db.put(row.to_be_bytes(), [round; 200]).unwrap();
            }
            db.flush().unwrap();
        }
        db.compact_range(None::<&[u8]>, None::<&[u8]>);
        let found: Vec<_> = db
            .iterator(rocksdb::IteratorMode::Start)
            .map(Result::unwrap)
            .collect();
        assert_eq!(found.len(), ROWS as usize);
        for (row, (key, value)) in (0..ROWS).zip(found) {
            assert_eq!(*key, row.to_be_bytes());
            let round = if row < ROWS / 2 { 1 } else { 2 };
            assert_eq!(*value, [round; 200]);
        }
    }
}
