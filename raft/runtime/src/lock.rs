//! Locking that ignores poisoning. Every critical section must keep its data valid at each step, so that a
//! panic cannot corrupt it.

use std::sync::Mutex;
use std::sync::MutexGuard;
use std::sync::PoisonError;

pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
