//! The background work of a node. Each controller compares a desired state with the actual one, and acts on the
//! difference.
//!
//! A controller is a type that implements [`runner::Controller`], and one line in `node/controllers.rs`.

pub(crate) mod agenda;
pub mod backup;
pub(crate) mod bans;
pub(crate) mod clocks;
pub(crate) mod completeness;
pub(crate) mod deletion;
pub(crate) mod directory;
pub(crate) mod directory_lag;
pub(crate) mod disk_space;
pub(crate) mod erasure;
pub(crate) mod fast_path;
pub(crate) mod hibernation;
pub(crate) mod leadership;
pub(crate) mod level;
pub(crate) mod moves;
pub(crate) mod one_way;
pub(crate) mod profiles;
pub(crate) mod recovery;
pub(crate) mod removals;
pub(crate) mod repairs;
pub(crate) mod retention;
pub(crate) mod roster;
pub(crate) mod runner;
pub(crate) mod safety;
pub(crate) mod scrub;
pub(crate) mod subscriptions;
pub(crate) mod usage;
pub(crate) mod users;
pub(crate) mod vitals;
pub(crate) mod voters;
pub(crate) mod witness;
