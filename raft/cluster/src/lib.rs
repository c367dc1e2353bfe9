//! The Raft groups of a node and their background tasks.
//!
//! A message passes through [`Node::submit`], the group's lane (numbered parts, batched into one log entry),
//! `accord_consensus` (log, replication, commit), `accord_machine` (rows and responses), and [`Delivery`] on
//! every replica. Nodes without a replica receive it through `feed`.
//!
//! ```text
//! node, peer ──▶ background tasks: witness, recovery, hibernation, agenda, vitals, leadership, moves
//!                    │
//!                    ▼
//!                  groups ──▶ elections ──▶ group: lane, replica, reads ──▶ accord_consensus
//!                                             ╰──▶ context: options, store, links, clocks
//! ```
//! `node` serves this process's clients, and `peer` serves other nodes. A group does not depend on other
//! groups, elections or hibernation; it reaches them only through the trait in `group/host.rs`.

mod agenda;
mod api;
pub mod backup;
mod budget;
mod clocks;
mod context;
mod deletion;
mod disk_space;
mod elections;
mod erasure;
mod feed;
mod format;
#[cfg(any(test, feature = "fuzzing"))]
#[doc(hidden)]
pub mod fuzzing;
mod group;
mod groups;
mod heads;
mod hibernation;
mod history;
mod kind;
mod leadership;
mod members;
mod memory;
mod messages;
mod moves;
mod node;
mod peer;
#[cfg(feature = "planted-bugs")]
pub mod planted;
#[cfg(feature = "sim")]
mod planted_membership;
mod query;
mod readmission;
mod recovery;
pub mod restore;
mod retention;
mod sequence;
mod services;
#[cfg(feature = "sim")]
pub mod sim;
mod status;
mod vitals;
mod witness;

pub use accord_machine as machine;
pub use accord_machine::names;
pub use accord_runtime::Beat;
pub use accord_runtime::lock::lock;
pub use accord_runtime::pause;
pub use accord_runtime::vital;
#[cfg(not(feature = "sim"))]
pub use accord_runtime::{before_exit, exit};
pub use accord_storage::GroupId;
pub use accord_storage::MemoryPool;
pub use accord_storage::MemoryReservation;
pub use accord_storage::OpenError;
pub use accord_storage::check_data_dir;
pub use accord_transport::NodeId;
pub use accord_transport::{Encryption, Stream};
pub use api::*;
pub use budget::Budget;
pub use budget::Reservation;
pub use budget::memory_of;
pub use erasure::ErasureStatus;
pub use format::nodes as nodes_named;
pub use heads::ChannelHead;
pub use heads::Heads;
pub use memory::Memory;
pub use node::Node;
pub use node::NotReady;
pub use node::RepairError;
pub use node::change::ChangeReceipt;
pub use node::change::ChangeResult;
pub use node::change::PendingChange;
pub use node::pending::Pending;
pub use node::pending::PostResult;
pub use node::state::{TransactResult, TransactionDraft};
pub use recovery::command::OldData;
pub use recovery::command::RejoinOptions;
pub use recovery::command::Rejoined;
pub use recovery::command::rejoin;
pub use recovery::holdings::StoredChannel;
pub use recovery::holdings::holdings;
pub use recovery::plan::LostChannel;
pub use recovery::recover::Inventory;
pub use recovery::recover::RecoverError;
pub use recovery::recover::RecoverOptions;
pub use recovery::recover::Recoverable;
pub use retention::preview::RetentionPreview;
pub use witness::ChannelEra;
