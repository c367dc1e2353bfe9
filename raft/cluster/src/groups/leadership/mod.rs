//! Chooses which replica should lead each group (docs/adr/0035).
//!
//! `policy` ranks the replicas, `standings` gathers its input, and `transfer` is the only task that acts on
//! the ranking. Elections use the same ranking to order their candidates.

pub(crate) mod policy;
pub(crate) mod standings;
