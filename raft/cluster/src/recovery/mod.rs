//! A node that comes back with an empty disk: `accord rejoin` (docs/adr/0012).
//!
//! Raft counts on a voter's memory. A replica that has lost it may have acknowledged entries and
//! given votes that it knows nothing of, so it must do nothing that could contradict them:
//!
//! 1. **Inquiring.** It takes part in nothing until every other voter has reported its term or its own disk loss. In
//!    the second case a majority must be intact. The highest term, M, is at least every term in which a vote that it
//!    gave still counts, or entries that it acknowledged were made. It saves a vote for itself in M, which refuses
//!    every candidate of M and every leader below M, and which the leader of M, if there is one, outranks.
//! 2. **Catching up.** It follows leaders, and its acknowledgements count, since it holds what it
//!    acknowledges. It neither votes nor campaigns until it has twice, one after the other, reached
//!    the index up to which a leader confirmed the log: then it holds whatever could have been
//!    committed with its forgotten acknowledgements.
//! 3. **Recovered**, by a durable mark: an ordinary voter.
//!
//! `state` is what the disk says of it, `promise` the first step, `run` carries out the others for all groups, `news`
//! notifies the other nodes; `rules` holds the decisions, and `model` checks them. `plan` finds the channels that lost
//! their majority.

pub(crate) mod command;
pub(crate) mod holdings;
#[cfg(test)]
mod model;
pub(crate) mod news;
pub(crate) mod plan;
pub(crate) mod promise;
pub(crate) mod recover;
mod rules;
pub(crate) mod run;
pub(crate) mod state;
