//! Finds the channels in which durable subscriptions are behind, and reads their batches (docs/adr/0054).
//!
//! `leading` queues the channels that this node has begun to lead, and `sweep` those that sleep. After that, each commit
//! queues its channel. `take` turns queued channels into leased batches.

mod compare;
pub(crate) mod control;
pub(crate) mod lag;
pub(crate) mod leading;
pub(crate) mod sweep;
pub(crate) mod take;
mod targets;

pub(crate) use compare::eras;
