//! Recovery of a node that rejoins with an empty disk: `accord rejoin` (docs/adr/0012).
//!
//! Raft assumes that a voter's state is durable. A replica that lost its disk may have cast votes and
//! acknowledged entries that it no longer knows about. It must not contradict them, so it recovers in three
//! steps:
//!
//! 1. **Inquiring.** The replica stays inactive until every other voter has reported its term or its own disk
//!    loss. If any reports a disk loss, a majority must be intact. The highest reported term, M, bounds every
//!    term in which one of the replica's lost votes or acknowledgements still matters. The replica saves a
//!    vote for itself in M. That vote rejects every candidate of M and every leader below M, but still admits
//!    the leader of M, if there is one.
//! 2. **Catching up.** The replica follows leaders, and its new acknowledgements count. It neither votes nor
//!    campaigns until it has reached a leader-confirmed read index twice in succession. It then holds every
//!    entry that its lost acknowledgements could have helped to commit.
//! 3. **Recovered.** A durable mark makes the replica an ordinary voter.
//!
//! `promise` performs the first step, and `controllers/recovery/` performs the others for all groups.
//! `health/recovery.rs` persists the progress. `rules` holds the decisions, and `model` checks them. `survivors`
//! chooses the copies that continue after `accord recover`.

#[cfg(test)]
mod model;
pub mod promise;
pub mod rules;
pub mod survivors;
