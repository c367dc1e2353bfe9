//! One replica of a group: its log, its leader and its applied state.
//!
//! - `core/`: the fast path as a pure state machine, from events to actions (docs/adr/0017, 0033).
//! - `driver`: executes those actions.
//! - `openraft/`: full Raft, for every case that needs a decision.
//! - `engine`: runs one of the two, and hands over between them. `engine_state` is its state machine.
//!
//! Nothing here knows what is in a channel, or which other groups the node has.

mod applier;
mod bootstrap;
mod consensus;
mod copies;
mod core;
mod driver;
mod engine;
mod engine_state;
mod forced;
#[cfg(any(test, feature = "fuzzing"))]
#[doc(hidden)]
pub mod fuzzing;
pub mod kind;
mod leader_changes;
mod membership;
mod opening;
mod openraft;
mod parts;
mod payload;
mod proposal;
mod quorum;
mod restored;
mod rows;
#[cfg(feature = "sim")]
pub mod sim;
mod store;
pub mod wire;
pub mod write_trace;

pub use crate::applier::Commits;
pub use crate::applier::Progress;
pub use crate::consensus::Consensus;
pub use crate::consensus::OVERDUE_AFTER;
pub use crate::copies::ReplicaCopy;
pub use crate::copies::Throttle;
pub use crate::core::FastAppend;
pub use crate::core::FastVoteRequest;
pub use crate::core::Leadership;
pub use crate::forced::force_voters;
pub use crate::forced::import_replica;
pub use crate::leader_changes::LeaderChanges;
pub use crate::membership::Membership;
pub use crate::opening::ConsensusOptions;
pub use crate::opening::LeaderPosition;
pub use crate::opening::Opening;
pub use crate::openraft::membership::stored as stored_membership;
pub use crate::openraft::reconfiguration::Reconfiguration;
pub use crate::openraft::reconfiguration::ReconfigurationError;
pub use crate::openraft::wire::AppendRequest;
pub use crate::openraft::wire::decode_append;
pub use crate::openraft::wire::decode_vote_request;
pub use crate::openraft::wire::last_payload;
pub use crate::openraft::wire::last_payload_index;
pub use crate::proposal::Proposal;
pub use crate::proposal::ProposeError;
pub use crate::quorum::quorum;
pub use crate::restored::Replay;
pub use crate::restored::Takeover;
pub use crate::restored::entry_time_ms;
pub use crate::rows::GroupRows;
pub use crate::rows::SnapshotRows;
pub use crate::rows::UnopenedRows;
pub use crate::store::completion;
pub use crate::store::purge;
pub use crate::wire::fast_path::decode as decode_fast_append;
