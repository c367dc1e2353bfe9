//! The store's uses of the operating system besides the database: the directory lock, threads, blocking and
//! randomness. The simulation replaces this module (docs/adr/0013), and runs the rest of the crate unchanged.

#[cfg(not(feature = "sim"))]
mod real;
#[cfg(feature = "sim")]
mod simulated;

#[cfg(not(feature = "sim"))]
pub use real::*;
#[cfg(feature = "sim")]
pub use simulated::*;

/// The name of the lock file in the data directory.
pub const LOCK: &str = "lock";
