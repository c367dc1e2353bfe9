//! Where everything above touches the world: sockets, clocks, randomness, threads that may block, the end of
//! the process. All of it is here so that a simulation can put its own in their place (docs/adr/0013); the code
//! above is the same in both.

pub mod beat;
pub mod clock;
pub mod lock;
mod pause;
#[cfg(not(feature = "sim"))]
mod real;
#[cfg(feature = "sim")]
pub mod shaped;
#[cfg(feature = "sim")]
pub mod sim;
#[cfg(feature = "sim")]
mod simulated;

pub use beat::Beat;
pub use pause::pause;
pub use pause::pause_until;
#[cfg(not(feature = "sim"))]
pub use real::*;
#[cfg(feature = "sim")]
pub use simulated::*;
