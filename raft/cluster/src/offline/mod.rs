//! The commands that work on the data directory of a stopped node.

pub(crate) mod holdings;
pub(crate) mod recover;
pub(crate) mod rejoin;
pub mod restore;
