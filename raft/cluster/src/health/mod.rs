//! The state of this node and its peers: clocks, disk space, vitals, links and recovery. Controllers update it.

pub(crate) mod clocks;
pub(crate) mod directory_lag;
pub(crate) mod disk_space;
pub(crate) mod half_linked;
pub(crate) mod halted;
pub(crate) mod recovery;
pub(crate) mod rejoin_marker;
pub(crate) mod restore_marker;
pub(crate) mod vitals;
