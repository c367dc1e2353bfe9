//! Lets `accord recover` continue each group from its most advanced surviving copy (docs/adr/0028).
//!
//! `accord rejoin` moves a node's old store aside, and `old_stores` reads it. Before a rejoined node opens a replica or
//! votes, it asks the recovery's source which copy continues (`source`). The source surveys the voters and stores its
//! `choice`. The chosen node imports its copy, and the others vote only for that node until they have caught up.
//!
//! Invariants:
//! - A group elects no leader in the new era before its choice is durable.
//! - At most one old copy of a group is imported, and it contains every entry that the source has applied.

pub mod choice;
pub mod lineage;
pub mod old_stores;
pub mod source;
pub mod wire;
