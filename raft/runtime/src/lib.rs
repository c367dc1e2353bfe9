//! Sockets, clocks, randomness, blocking threads and process exit. The simulation replaces these
//! (docs/adr/0013), so the crates above run the same code in production and in simulation.

pub mod beat;
pub mod clock;
#[cfg(not(feature = "sim"))]
mod exit;
pub mod lock;
mod pause;
#[cfg(feature = "planted-bugs")]
pub mod planted;
#[cfg(not(feature = "sim"))]
mod real;
#[cfg(feature = "sim")]
pub mod shaped;
#[cfg(feature = "sim")]
pub mod sim;
#[cfg(feature = "sim")]
mod simulated;
mod task;
mod time_slice;
pub mod vital;

pub use beat::Beat;
#[cfg(not(feature = "sim"))]
pub use exit::{allow_restart, before_exit, exit, restart};
pub use pause::pause;
pub use pause::pause_until;
#[cfg(not(feature = "sim"))]
pub use real::*;
#[cfg(feature = "sim")]
pub use simulated::*;
pub use task::{Blocking, Boxed, blocking, boxed, spawn};
pub use time_slice::TimeSlice;

/// The exit code of a node that stopped because it can no longer serve safely (`EX_SOFTWARE`).
pub const EXIT_CODE_FATAL: i32 = 70;
