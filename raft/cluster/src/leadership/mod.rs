//! Which replica of a group should lead it (docs/adr/0035).
//!
//! `policy` ranks the replicas, `standings` gathers its input, and `transfer` is the one task that acts on it.
//! Elections use the same ranking for the order of candidates.

pub(crate) mod half_linked;
pub(crate) mod one_way;
pub(crate) mod policy;
pub(crate) mod standings;
pub(crate) mod transfer;
