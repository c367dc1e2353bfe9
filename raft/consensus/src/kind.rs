//! The numbers of the requests between the replicas of a group. They are part of the protocol, so none is reused.
//! `raft/cluster/src/node/peers.rs` lists all requests.

use std::time::Duration;

use accord_transport::URGENT;

pub const APPEND: u8 = 1;
pub const VOTE: u8 = URGENT | 2;
pub const PRE_VOTE: u8 = URGENT | 3;
pub const TRANSFER_LEADER: u8 = 4;
pub const SNAPSHOT_BEGIN: u8 = 5;
pub const SNAPSHOT_CHUNK: u8 = 6;
pub const SNAPSHOT_END: u8 = 7;
/// A fast-path leader's entries, or what is committed.
pub const FAST_APPEND: u8 = 19;
/// Asks a follower for its vote without openraft: its leader does after a restart, or another follower when the
/// leader is dead.
pub const FAST_VOTE: u8 = URGENT | 21;

/// How long entries and snapshots may wait for their answer. A dead link ends the request sooner by itself, and on a
/// live one a retry would only queue the same bytes again.
pub const REPLICATION_DEADLINE: Duration = Duration::from_secs(120);
