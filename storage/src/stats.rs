//! The store's atomic counters, and [`Stats`], a snapshot of them.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::{CACHED_GROUP, GroupId};

/// The number of latency buckets. Bounds double from 16 µs, so the highest finite bound is about 262 ms.
pub const LATENCY_BUCKETS: usize = 16;
const FIRST_BUCKET_MICROS: u64 = 16;

/// A snapshot of the store's metrics. Counters start at zero when the store is opened.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Stats {
    /// Batches written to RocksDB.
    pub batches: u64,
    /// Batches that were fsynced.
    pub fsyncs: u64,
    /// Log entries written.
    pub entries: u64,
    /// Lookups and scans in the rows of [`CACHED_GROUP`], including those that its cache serves.
    pub cached_group_reads: u64,
    /// The total size of the written batches.
    pub bytes_written: u64,
    /// Writes that are queued or in progress.
    pub queue_length: usize,
    /// The total size of the writes that are queued or in progress.
    pub queue_bytes: usize,
    /// The time to write and fsync a batch.
    pub fsync_latency: LatencyHistogram,
    /// The size of the journal, measured every ten seconds.
    pub wal_bytes: u64,
    /// The size of the database and the journal, measured every ten seconds.
    pub disk_bytes: u64,
    /// The free space of the file system, measured every second.
    pub free_bytes: u64,
    /// The number of open groups.
    pub groups_open: usize,
    /// The memory usage of the block cache. It may slightly exceed the configured size.
    pub cache_bytes: u64,
    /// The memory usage of the memtables.
    pub memtable_bytes: u64,
}

/// The counters from which a node estimates its disk latency.
#[derive(Debug, Clone, Copy, Default)]
pub struct WriteProgress {
    /// Batches written.
    pub batches: u64,
    /// Batches that were fsynced.
    pub syncs: u64,
    /// The total time to write and fsync those batches, in microseconds.
    pub sync_us: u64,
    /// Whether any write is queued or in progress.
    pub is_busy: bool,
}

/// A latency histogram with exponential buckets.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LatencyHistogram {
    /// The number of samples per bucket, not cumulative. Bucket `i` has the exclusive upper bound
    /// [`upper_micros`](Self::upper_micros) of `i`. The last bucket is unbounded.
    pub counts: [u64; LATENCY_BUCKETS],
    /// Sum of all latencies in microseconds.
    pub sum_micros: u64,
}

impl LatencyHistogram {
    /// Returns a bucket's upper bound in microseconds, or `None` for the last bucket.
    pub fn upper_micros(bucket: usize) -> Option<u64> {
        (bucket + 1 < LATENCY_BUCKETS).then(|| FIRST_BUCKET_MICROS << bucket)
    }
}

/// The live counters behind [`Stats`].
#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub batches: AtomicU64,
    pub fsyncs: AtomicU64,
    pub entries: AtomicU64,
    cached_group_reads: AtomicU64,
    pub bytes_written: AtomicU64,
    pub wal_bytes: AtomicU64,
    pub disk_bytes: AtomicU64,
    pub free_bytes: AtomicU64,
    latency_counts: [AtomicU64; LATENCY_BUCKETS],
    latency_sum_micros: AtomicU64,
}

impl Counters {
    pub fn record_fsync(&self, took: Duration) {
        let micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        self.fsyncs.fetch_add(1, Ordering::Relaxed);
        self.latency_counts[bucket_of(micros)].fetch_add(1, Ordering::Relaxed);
        self.latency_sum_micros.fetch_add(micros, Ordering::Relaxed);
    }

    pub fn record_read(&self, group: GroupId) {
        if group == CACHED_GROUP {
            self.cached_group_reads.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Adds the simulated latency of the next recorded fsync.
    #[cfg(feature = "sim")]
    pub fn add_sync_time(&self, took: Duration) {
        let micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        self.latency_sum_micros.fetch_add(micros, Ordering::Relaxed);
    }

    /// Reads the counters. The caller fills in the gauges of the queue, the registry and the engine.
    pub fn read(&self) -> Stats {
        let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        Stats {
            batches: load(&self.batches),
            fsyncs: load(&self.fsyncs),
            entries: load(&self.entries),
            cached_group_reads: load(&self.cached_group_reads),
            bytes_written: load(&self.bytes_written),
            fsync_latency: LatencyHistogram {
                counts: std::array::from_fn(|i| load(&self.latency_counts[i])),
                sum_micros: load(&self.latency_sum_micros),
            },
            wal_bytes: load(&self.wal_bytes),
            disk_bytes: load(&self.disk_bytes),
            free_bytes: load(&self.free_bytes),
            ..Stats::default()
        }
    }
}

fn bucket_of(micros: u64) -> usize {
    (0..LATENCY_BUCKETS)
        .find(|bucket| LatencyHistogram::upper_micros(*bucket).is_none_or(|upper| micros < upper))
        .unwrap_or(LATENCY_BUCKETS - 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_latency_falls_into_the_bucket_that_bounds_it() {
        assert_eq!(bucket_of(0), 0);
        assert_eq!(bucket_of(15), 0);
        assert_eq!(bucket_of(16), 1);
        assert_eq!(bucket_of(31), 1);
        assert_eq!(bucket_of(u64::MAX), LATENCY_BUCKETS - 1);
        for bucket in 0..LATENCY_BUCKETS - 1 {
            let upper = LatencyHistogram::upper_micros(bucket).expect("not the last");
            assert_eq!(bucket_of(upper - 1), bucket);
            assert_eq!(bucket_of(upper), bucket + 1);
        }
    }

    #[test]
    fn a_reading_holds_what_was_counted() {
        let counters = Counters::default();
        counters.record_fsync(Duration::from_micros(20));
        counters.record_fsync(Duration::from_secs(5));
        let stats = counters.read();
        assert_eq!(stats.fsyncs, 2);
        assert_eq!(stats.fsync_latency.counts[1], 1);
        assert_eq!(stats.fsync_latency.counts[LATENCY_BUCKETS - 1], 1);
        assert_eq!(stats.fsync_latency.sum_micros, 5_000_020);
    }
}
