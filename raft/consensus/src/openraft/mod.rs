//! Full Raft: openraft behind our own types. Its interface moves between releases, and goes no further than this
//! folder (docs/adr/0001).

mod config;
#[cfg(test)]
mod forgetful;
mod full_raft;
mod incoming;
mod log_store;
pub(crate) mod membership;
mod network;
mod pipeline;
pub(crate) mod reconfiguration;
mod runtime;
#[cfg(test)]
mod seeds;
mod snapshot;
mod state_machine;
#[cfg(test)]
mod suite;
mod term_ends;
pub(crate) mod types;
pub(crate) mod wire;

pub(crate) use full_raft::FullRaft;
pub(crate) use full_raft::Reports;
pub(crate) use incoming::IncomingSnapshot;
