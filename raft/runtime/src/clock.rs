//! The local clocks. Cluster time is derived from the clocks of all nodes (`raft/groups/src/health/clocks/`).

#[cfg(not(feature = "sim"))]
use std::time::SystemTime;
#[cfg(not(feature = "sim"))]
use std::time::UNIX_EPOCH;

/// Returns the wall-clock Unix time in milliseconds, or 0 before 1970.
pub fn now_ms() -> u64 {
    wall_us().unsigned_abs() / 1_000
}

/// Returns the wall-clock Unix time in microseconds, or 0 before 1970.
#[cfg(feature = "sim")]
pub fn wall_us() -> i64 {
    micros(u128::from(crate::sim::wall_ms()) * 1_000)
}

/// Returns the wall-clock Unix time in microseconds, or 0 before 1970.
#[cfg(not(feature = "sim"))]
#[expect(
    clippy::disallowed_methods,
    reason = "the one place where the wall clock is read"
)]
pub fn wall_us() -> i64 {
    let since = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    micros(since.as_micros())
}

/// Returns monotonic time in microseconds, from an arbitrary origin.
#[cfg(feature = "sim")]
pub fn monotonic_us() -> i64 {
    micros(u128::from(crate::sim::true_ms()) * 1_000)
}

/// Returns monotonic time in microseconds, from an arbitrary origin. The clock advances during suspend, as
/// the wall clock does, so resuming does not look like a clock jump.
#[cfg(not(feature = "sim"))]
pub fn monotonic_us() -> i64 {
    let since = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
    since.tv_sec.saturating_mul(1_000_000) + since.tv_nsec / 1_000
}

fn micros(micros: u128) -> i64 {
    i64::try_from(micros).unwrap_or(i64::MAX)
}
