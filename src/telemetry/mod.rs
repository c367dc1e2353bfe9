//! Logging and counters.

pub mod counters;
pub mod logging;
pub mod proxy;
