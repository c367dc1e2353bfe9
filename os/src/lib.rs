//! Linux interfaces shared by the node and the load programs. This crate depends on no other Accord crate.

pub mod process;
