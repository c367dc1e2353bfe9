//! The memory of many small caches, bounded for all of them together.
//!
//! A node keeps what is newest of each group that is open: little of one, and of a thousand busy ones more than there
//! is memory. While all of them together keep less than they may, each has its own bound. Beyond that, each one that
//! grows gives away its oldest, down to a minimum that it cannot do without.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// See the module.
#[derive(Debug)]
pub struct Pool {
    bytes_max: usize,
    bytes: AtomicUsize,
}

/// What one cache keeps. Given back when dropped.
#[derive(Debug)]
pub struct Kept {
    pool: Arc<Pool>,
    bytes: usize,
}

impl Pool {
    #[must_use]
    pub fn new(bytes_max: usize) -> Arc<Self> {
        Arc::new(Self {
            bytes_max,
            bytes: AtomicUsize::new(0),
        })
    }

    /// What all of them keep.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Whether that is more than they may.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.bytes() > self.bytes_max
    }
}

impl Kept {
    /// Of a cache that is empty.
    #[must_use]
    pub fn of(pool: &Arc<Pool>) -> Self {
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

    /// Whether the oldest has to go, where this cache alone may keep `bytes_max`, and `bytes_min` however
    /// much the others keep.
    #[must_use]
    pub fn is_too_much(&self, bytes_max: usize, bytes_min: usize) -> bool {
        self.bytes > bytes_max || self.bytes > bytes_min && self.pool.is_full()
    }
}

/// Of a cache that is alone.
impl Default for Kept {
    fn default() -> Self {
        Self::of(&Pool::new(usize::MAX))
    }
}

impl Drop for Kept {
    fn drop(&mut self) {
        self.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_grows_gives_way_once_all_keep_too_much() {
        let pool = Pool::new(40);
        let (mut idle, mut busy) = (Kept::of(&pool), Kept::of(&pool));
        idle.add(30);
        busy.add(10);
        assert!(!busy.is_too_much(20, 5));
        assert!(busy.is_too_much(9, 5));
        busy.add(1);
        assert!(busy.is_too_much(20, 5));
        assert!(!busy.is_too_much(20, 11), "it has no more than its minimum");
        drop(idle);
        assert!(!busy.is_too_much(20, 5));
        drop(busy);
        assert_eq!(pool.bytes(), 0);
    }
}
