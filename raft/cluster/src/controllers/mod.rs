//! The background work of a node. Each controller compares a desired state with the actual one, and acts on the
//! difference.

pub(crate) mod agenda;
pub mod backup;
pub(crate) mod clocks;
pub(crate) mod deletion;
pub(crate) mod disk_space;
pub(crate) mod erasure;
pub(crate) mod hibernation;
pub(crate) mod leadership;
pub(crate) mod moves;
pub(crate) mod one_way;
pub(crate) mod recovery;
pub(crate) mod repairs;
pub(crate) mod retention;
pub(crate) mod roster;
pub(crate) mod vitals;
pub(crate) mod voters;
pub(crate) mod witness;
