//! The state of this node and its peers: clocks, disk space, vitals, links and recovery. Controllers update it.

pub mod clocks;
pub mod directory_lag;
pub mod disk_space;
pub mod half_linked;
pub mod halted;
pub mod recovery;
pub mod rejoin_marker;
pub mod restore_marker;
pub mod status;
pub mod vitals;
