//! Constants that are the same in every cluster.

use accord_types::GroupId;

/// The id of the directory's group. Every other group is a channel.
pub const DIRECTORY: GroupId = GroupId(0);

/// The maximum number of nodes in the directory. Removed nodes count, because node ids are never reused. The
/// limit exceeds any expected cluster, and is low enough to scan all nodes for each new channel.
pub const NODES_MAX: usize = 1024;

/// The most that two nodes' times can differ. Each is within 10 s of the median (docs/adr/0029).
pub const CLOCK_ERROR_MS: u64 = 20_000;
