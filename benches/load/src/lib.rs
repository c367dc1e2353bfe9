//! The load programs. They measure a cluster from outside, through its sockets, and link none of the
//! crates that they measure.
//!
//! `bench` is `accord bench`. `agents`, `channels`, `community`, `gap`, `inbox`, `links`, `retention`, `scrub`,
//! `subscriptions`, `timers` and `users` are the scenarios of the program `accord-load`. The other modules serve both.

#[cfg(feature = "scenarios")]
pub mod agents;
pub mod bench;
#[cfg(feature = "scenarios")]
pub mod channels;
#[cfg(feature = "scenarios")]
pub mod community;
#[cfg(feature = "scenarios")]
pub mod gap;
pub mod host;
pub mod http;
#[cfg(feature = "scenarios")]
pub mod inbox;
#[cfg(feature = "scenarios")]
pub mod links;
pub mod percentiles;
#[cfg(feature = "scenarios")]
pub mod retention;
#[cfg(feature = "scenarios")]
pub mod scrub;
#[cfg(feature = "scenarios")]
mod sleeping;
#[cfg(feature = "scenarios")]
pub mod subscriptions;
#[cfg(feature = "scenarios")]
pub mod timers;
pub mod tls;
#[cfg(feature = "scenarios")]
pub mod users;
