//! The Raft groups of a node and their background tasks.
//!
//! A message passes through [`Node::submit`], the group's lane (numbered parts, batched into one log entry),
//! `accord_consensus` (log, replication, commit), `accord_machine` (rows and responses), and [`Delivery`] on
//! every replica. Nodes without a replica receive it through `feed`.
//!
//! ```text
//! node          the facade for this process's clients, and the tables of peer requests and controllers
//! offline       commands on a stopped node's data: restore, rejoin, recover
//! controllers   background work
//! ```
//! A folder uses only those below it, and the modules of `accord_raft_groups`.

mod controllers;
#[cfg(any(test, feature = "fuzzing"))]
#[doc(hidden)]
pub mod fuzzing;
mod node;
mod offline;
#[cfg(feature = "sim")]
pub mod sim;

#[cfg(feature = "sim")]
use accord_raft_groups::planted_membership;
use accord_raft_groups::{api, budget, context, fair, groups, health, roster, rpc, witness};

pub use accord_machine as machine;
pub use accord_machine::names;
#[cfg(feature = "planted-bugs")]
pub use accord_raft_groups::planted;
pub use accord_runtime::Beat;
pub use accord_runtime::lock::lock;
pub use accord_runtime::pause;
pub use accord_runtime::vital;
#[cfg(not(feature = "sim"))]
pub use accord_runtime::{EXIT_CODE_FATAL, allow_restart, before_exit, exit, restart};
pub use accord_runtime::{blocking, boxed, spawn};
pub use accord_storage::GroupId;
pub use accord_storage::MemoryPool;
pub use accord_storage::MemoryReservation;
pub use accord_storage::OpenError;
pub use accord_storage::check_data_dir;
pub use accord_storage::check_store;
pub use accord_storage::list_set_aside;
pub use accord_transport::NodeId;
pub use accord_transport::{Encryption, Stream};
pub use api::format::nodes as nodes_named;
pub use api::format::utc;
pub use api::memory::Memory;
pub use api::*;
pub use budget::Budget;
pub use budget::Reservation;
pub use budget::memory_of;
pub use controllers::backup;
pub use controllers::erasure::ErasureStatus;
pub use controllers::profiles::Profile;
pub use controllers::recovery::plan::LostChannel;
pub use controllers::retention::preview::RetentionPreview;
pub use controllers::runner::{Controller, Next, changed};
pub use controllers::safety::{Redundancy, Undecided};
pub use controllers::scrub::ScrubStatus;
pub use fair::{Ledger, Permit, Pool, PoolUsage, Share, Ticket, capacity_for_one_user};
pub use groups::heads::Activity;
pub use groups::heads::ChannelHead;
pub use groups::heads::Heads;
pub use groups::history::ReadMemory;
pub use groups::previews::{PREVIEWS_MAX, Preview, Previews};
pub use groups::search::SEARCH_CHANNELS_MAX;
pub use groups::user_data::UserPage;
pub use health::rejoin_marker::RejoinStep;
pub use node::MarkCursor;
pub use node::Node;
pub use node::NotReady;
pub use node::RepairError;
pub use node::change::ChangeReceipt;
pub use node::change::ChangeResult;
pub use node::change::PendingChange;
pub use node::post::PendingPost;
pub use node::post::PostResult;
pub use node::state::{TransactResult, TransactionDraft};
pub use node::users::{DeletionProgress, DeletionState};
pub use node::write::Pending;
pub use offline::holdings::StoredChannel;
pub use offline::holdings::holdings;
pub use offline::recover::Inventory;
pub use offline::recover::RecoverError;
pub use offline::recover::RecoverOptions;
pub use offline::recover::Recoverable;
pub use offline::rejoin::OldData;
pub use offline::rejoin::RejoinOptions;
pub use offline::rejoin::Rejoined;
pub use offline::rejoin::finish_rejoin;
pub use offline::rejoin::is_empty_store;
pub use offline::rejoin::rejoin;
pub use offline::rejoin::rejoin_if_requested;
pub use offline::restore;
pub use witness::ChannelEra;
pub use witness::EmptyDisk;
