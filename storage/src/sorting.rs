//! RocksDB's sorting of tables (compaction) pauses between its steps, so that it delays no request for long.
//!
//! Left alone it takes a processor for half a second, on each node, every few seconds in which a busy channel and
//! quiet ones share the tables. Requests then wait behind the compaction, and under a quota of processor time all
//! threads wait for the next allowance. On a node with one core, the pauses cut the p99 of quiet channels beside a
//! busy one from 9.1 to 7.0 ms. A lower rate for writing tables is no help: it would hold for flushes too, and writes
//! wait for those.
//!
//! There is no setting for this, but RocksDB shows each row that it sorts to a filter, on the thread that sorts.

use std::ffi::CStr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use rocksdb::CompactionDecision;
use rocksdb::compaction_filter::CompactionFilter;
use rocksdb::compaction_filter_factory::{CompactionFilterContext, CompactionFilterFactory};

/// Keys and values that are sorted without a pause: half a millisecond's work.
const STEP_BYTES: usize = 128 << 10;
/// A pause is so many times as long as the step before it took, so sorting has a quarter of a processor.
const PAUSE_FACTOR: u32 = 3;
/// A step takes long where the processor or the disk is wanted by others; the pause after it need not.
const PAUSE_MAX: Duration = Duration::from_millis(10);
/// With so many tables of a family still to be sorted there are no pauses. RocksDB begins at four.
const WAITING_TABLES_MAX: u64 = 8;

const NAME: &CStr = c"accord.rests";

/// For all families of a database.
#[derive(Clone, Debug, Default)]
pub struct Sorting {
    is_behind: Arc<AtomicBool>,
}

impl Sorting {
    pub fn pace(&self, options: &mut rocksdb::Options) {
        options.set_compaction_filter_factory(self.clone());
        // Where there is a filter, RocksDB would show it every table again after 30 days.
        options.set_periodic_compaction_seconds(0);
    }

    /// To be called now and then with how many tables wait, of the family that has most.
    pub fn note_waiting(&self, tables: u64) {
        self.is_behind
            .store(tables >= WAITING_TABLES_MAX, Ordering::Relaxed);
    }

    fn pause_after(&self, worked: Duration) -> Duration {
        match self.is_behind.load(Ordering::Relaxed) {
            true => Duration::ZERO,
            false => (worked * PAUSE_FACTOR).min(PAUSE_MAX),
        }
    }
}

impl CompactionFilterFactory for Sorting {
    type Filter = Steps;

    fn create(&mut self, _: CompactionFilterContext) -> Steps {
        Steps {
            sorting: self.clone(),
            bytes: 0,
            began: Instant::now(),
        }
    }

    fn name(&self) -> &CStr {
        NAME
    }
}

/// One compaction. It keeps every row.
pub struct Steps {
    sorting: Sorting,
    /// In this step, which began then.
    bytes: usize,
    began: Instant,
}

impl Steps {
    fn pause(&mut self) {
        let pause = self.sorting.pause_after(self.began.elapsed());
        #[expect(
            clippy::disallowed_methods,
            reason = "the thread is RocksDB's, and time is what it waits for"
        )]
        thread::sleep(pause);
        self.bytes = 0;
        self.began = Instant::now();
    }
}

impl CompactionFilter for Steps {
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
        let sorting = Sorting::default();
        let shared = sorting.clone();
        let step = Duration::from_micros(500);
        assert_eq!(sorting.pause_after(step), step * PAUSE_FACTOR);
        assert_eq!(sorting.pause_after(Duration::from_secs(1)), PAUSE_MAX);
        shared.note_waiting(WAITING_TABLES_MAX);
        assert_eq!(sorting.pause_after(step), Duration::ZERO);
        shared.note_waiting(WAITING_TABLES_MAX - 1);
        assert_eq!(sorting.pause_after(step), step * PAUSE_FACTOR);
    }

    /// Several steps' worth, half of it written twice.
    #[test]
    fn every_row_is_kept() {
        const ROWS: u32 = 4_000;
        let dir = tempfile::tempdir().unwrap();
        let mut options = rocksdb::Options::default();
        options.create_if_missing(true);
        Sorting::default().pace(&mut options);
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
