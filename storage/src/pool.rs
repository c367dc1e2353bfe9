//! A memory budget shared by many small caches.
//!
//! A node caches the recent data of each open group. One cache is small, but a thousand busy ones could
//! exhaust memory. While the total is within the budget, only each cache's own limit applies. Above the
//! budget, a cache that grows evicts its oldest items, down to a guaranteed minimum size.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The limit on, and the current total of, the memory used by a set of caches.
#[derive(Debug)]
pub struct MemoryPool {
    bytes_max: usize,
    bytes: AtomicUsize,
}

/// The memory that one cache has charged to the shared budget. Dropping it releases the charge.
#[derive(Debug)]
pub struct MemoryReservation {
    pool: Arc<MemoryPool>,
    bytes: usize,
}

/// The memory of a cache that is kept whole or not at all. It counts against two budgets: a limit of its own, and the
/// budget of the caches that evict in its favor.
#[derive(Debug)]
pub struct CacheReservation {
    own: MemoryReservation,
    shared: MemoryReservation,
}

impl CacheReservation {
    pub(crate) fn of(own: &Arc<MemoryPool>, shared: &Arc<MemoryPool>) -> Self {
        Self {
            own: MemoryReservation::of(own),
            shared: MemoryReservation::of(shared),
        }
    }

    /// Sets the size of the cache. If it does not fit, reserves nothing and returns false.
    #[must_use]
    pub fn resize(&mut self, bytes: usize) -> bool {
        if bytes == self.own.bytes {
            return true;
        }
        self.own.clear();
        self.shared.clear();
        self.own.add(bytes);
        let fits = !self.own.pool.is_full();
        match fits {
            true => self.shared.add(bytes),
            false => self.own.clear(),
        }
        fits
    }
}

impl MemoryPool {
    #[must_use]
    pub fn new(bytes_max: usize) -> Arc<Self> {
        Arc::new(Self {
            bytes_max,
            bytes: AtomicUsize::new(0),
        })
    }

    /// Returns the total memory used by all caches.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Returns whether the total exceeds the budget.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.bytes() > self.bytes_max
    }
}

impl MemoryReservation {
    /// Creates an empty reservation in `pool`.
    #[must_use]
    pub fn of(pool: &Arc<MemoryPool>) -> Self {
        Self {
            pool: Arc::clone(pool),
            bytes: 0,
        }
    }

    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn add(&mut self, bytes: usize) {
        self.bytes += bytes;
        self.pool.bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    pub fn remove(&mut self, bytes: usize) {
        self.bytes -= bytes;
        self.pool.bytes.fetch_sub(bytes, Ordering::Relaxed);
    }

    pub fn clear(&mut self) {
        self.remove(self.bytes);
    }

    /// Returns whether the cache must evict: it exceeds `bytes_max`, or it exceeds `bytes_min` while the
    /// shared budget is exceeded.
    #[must_use]
    pub fn must_evict(&self, bytes_max: usize, bytes_min: usize) -> bool {
        self.bytes > bytes_max || self.bytes > bytes_min && self.pool.is_full()
    }
}

/// Creates a reservation in a private, unlimited budget.
impl Default for MemoryReservation {
    fn default() -> Self {
        Self::of(&MemoryPool::new(usize::MAX))
    }
}

impl Drop for MemoryReservation {
    fn drop(&mut self) {
        self.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_whole_cache_is_reserved_only_if_it_fits() {
        let (own, shared) = (MemoryPool::new(40), MemoryPool::new(10));
        let [mut first, mut second] = [(); 2].map(|()| CacheReservation::of(&own, &shared));
        assert!(first.resize(30) && second.resize(10));
        assert!(!second.resize(11));
        assert_eq!((own.bytes(), shared.bytes()), (30, 30));
        drop(first);
        assert!(second.resize(40));
        assert_eq!((own.bytes(), shared.bytes()), (40, 40));
    }

    #[test]
    fn who_grows_gives_way_once_all_keep_too_much() {
        let pool = MemoryPool::new(40);
        let (mut idle, mut busy) = (MemoryReservation::of(&pool), MemoryReservation::of(&pool));
        idle.add(30);
        busy.add(10);
        assert!(!busy.must_evict(20, 5));
        assert!(busy.must_evict(9, 5));
        busy.add(1);
        assert!(busy.must_evict(20, 5));
        assert!(!busy.must_evict(20, 11), "it has no more than its minimum");
        drop(idle);
        assert!(!busy.must_evict(20, 5));
        drop(busy);
        assert_eq!(pool.bytes(), 0);
    }
}
