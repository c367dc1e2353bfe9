//! What holds in every cluster.

use accord_types::GroupId;

/// The group of servers, channels and nodes. Every other one is a channel's.
pub const DIRECTORY: GroupId = GroupId(0);

/// Most nodes that the directory ever takes in, with those that are gone, for a
/// number is not used twice: more than any cluster of ours sees, few enough to
/// be looked through for each new channel.
pub const NODES_MAX: usize = 1024;
