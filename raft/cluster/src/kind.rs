//! The kinds of request that nodes make of each other: bytes in a frame's header. What a node does when one comes
//! stands in `peer/`, in a file for each.
//!
//! Numbers are part of the protocol: add, never reuse. The missing ones are in `accord_consensus::kind`.

use accord_transport::URGENT;

use std::time::Duration;

pub(crate) use accord_consensus::kind::*;

/// A part of a session's commands, for the group's leader.
pub(crate) const SUBMIT: u8 = 8;
/// Up to where a linearizable read must see the log.
pub(crate) const READ_INDEX: u8 = 9;
/// A read of messages.
pub(crate) const READ: u8 = 10;
/// What is committed after a message, as soon as there is any.
pub(crate) const FEED: u8 = 11;
/// An event for a channel's clients that nobody keeps.
pub(crate) const EPHEMERAL: u8 = 12;
/// How a replica stands, which a candidate asks before it campaigns.
pub(crate) const STATUS: u8 = URGENT | 13;
/// Asks a voter for the highest term that it knows: for one that has lost its memory, or for a
/// leader that wants to know whether it still is.
pub(crate) const TERM: u8 = URGENT | 14;
/// How short of disk space the sender is: a byte, 0 if it is not.
pub(crate) const DISK_SPACE: u8 = 15;
/// Asks a follower in which of a leader's idle groups it has caught up, and when they were used there.
pub(crate) const CAUGHT_UP: u8 = 16;
/// Notifies it which of them the leader has closed.
pub(crate) const HIBERNATE: u8 = 17;
/// Asks how far the replicas of some groups are, without opening those that hibernate.
pub(crate) const POSITIONS: u8 = 18;
/// Notifies a leader that the sender lacks entries that should be on their way.
pub(crate) const FALL_BACK: u8 = 20;
/// A read of jobs or scheduled messages.
pub(crate) const AGENDA: u8 = 22;
/// Whether the sender recovers from the loss of its disk: a byte, 1 or 0.
pub(crate) const RECOVERS: u8 = 23;
/// What the sender and its disk are, which it says before anything else; answered alike.
pub(crate) const INTRODUCE: u8 = 24;
/// How far all disks are that the sender knows of.
pub(crate) const DISKS_SEEN: u8 = 25;
/// Asks what the wall clock shows, in microseconds. Urgent, so that the answer is not old.
pub(crate) const CLOCK: u8 = URGENT | 26;
/// Whether the receiver holds other entries at some positions of groups.
pub(crate) const DIFFERS: u8 = 27;
/// Which users have come to the sender's sockets, and which have gone.
pub(crate) const PRESENCE: u8 = 28;
/// The record of a channel repair. Sent only to nodes whose introduction lists such records.
pub(crate) const REPAIR: u8 = 29;
/// The sender's measurements of itself. Urgent, so that its round trip is that of the link.
pub(crate) const VITALS: u8 = URGENT | 30;
/// Padding that measures the capacity of a link.
pub(crate) const PROBE: u8 = 31;

/// How long a request that a client waits for may take.
pub(crate) const CLIENT_DEADLINE: Duration = Duration::from_secs(5);

/// An answer that is one number, such as a log index or a term.
pub(crate) fn number(answer: &[u8]) -> Option<u64> {
    answer.try_into().ok().map(u64::from_le_bytes)
}
