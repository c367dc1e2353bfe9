//! Chooses which replica should lead each group (docs/adr/0035).
//!
//! `policy` ranks the replicas, and `standings` gathers its input. Only `controllers/leadership.rs` transfers
//! leadership by the ranking. Elections use it to order their candidates.

pub mod policy;
pub mod standings;
