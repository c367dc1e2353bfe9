//! The kinds of peer request, each identified by a byte in the frame header. Their handlers are in `peer/`.
//!
//! The numbers are part of the protocol: add new ones, and never reuse one. The remaining numbers are defined
//! in `accord_consensus::kind`.

use accord_transport::URGENT;

use std::time::Duration;

pub(crate) use accord_consensus::kind::*;

/// Submits a part of a session's commands to the group's leader.
pub(crate) const SUBMIT: u8 = 8;
/// Requests the read index for a linearizable read.
pub(crate) const READ_INDEX: u8 = 9;
/// Reads messages.
pub(crate) const READ: u8 = 10;
/// Long-polls for the messages committed after a given seq.
pub(crate) const FEED: u8 = 11;
/// Forwards an ephemeral event to a channel's clients. The event is not stored.
pub(crate) const EPHEMERAL: u8 = 12;
/// Requests a replica's status. A candidate sends this before it campaigns.
pub(crate) const STATUS: u8 = URGENT | 13;
/// Requests a voter's highest known term. Sent by a replica that lost its disk, and by a leader that is
/// confirming its leadership.
pub(crate) const TERM: u8 = URGENT | 14;
/// Reports the sender's disk space level in one byte. Zero means that it has enough space.
pub(crate) const DISK_SPACE: u8 = 15;
/// Asks a follower which of the leader's idle groups it has caught up with, and when each was last used on
/// its node.
pub(crate) const CAUGHT_UP: u8 = 16;
/// Notifies a follower of the groups that their leader has closed.
pub(crate) const HIBERNATE: u8 = 17;
/// Requests the log positions of several groups, without waking those that are hibernating.
pub(crate) const POSITIONS: u8 = 18;
/// Notifies a leader that the sender is missing entries that it should have received.
pub(crate) const FALL_BACK: u8 = 20;
/// Reads jobs or scheduled messages.
pub(crate) const AGENDA: u8 = 22;
/// Reports whether the sender is recovering from a disk loss, in one byte: 1 or 0.
pub(crate) const RECOVERS: u8 = 23;
/// Introduces the sender and its disk. This is the first request on a link, and the response is the
/// receiver's introduction.
pub(crate) const INTRODUCE: u8 = 24;
/// Reports the high-water marks of all disks known to the sender.
pub(crate) const DISKS_SEEN: u8 = 25;
/// Requests the receiver's wall-clock time in microseconds. Urgent, so that queueing does not make the
/// response stale.
pub(crate) const CLOCK: u8 = URGENT | 26;
/// Checks whether the receiver has conflicting entries at the given log positions.
pub(crate) const DIFFERS: u8 = 27;
/// Reports the users who have joined or left through the sender's sockets.
pub(crate) const PRESENCE: u8 = 28;
/// Sends the record of a channel repair. Sent only to peers whose introduction shows that they support
/// repairs.
pub(crate) const REPAIR: u8 = 29;
/// Reports the sender's vitals. Urgent, so that its round-trip time excludes queueing.
pub(crate) const VITALS: u8 = URGENT | 30;
/// Sends padding to measure the capacity of a link.
pub(crate) const PROBE: u8 = 31;
/// Like [`READ`], with positions and the current form of messages.
pub(crate) const QUERY: u8 = 32;
/// Like [`FEED`], with positions and changes.
pub(crate) const FOLLOW: u8 = 33;
/// Exchanges the progress of erasure, or lists the groups that have text to erase.
pub(crate) const ERASURE: u8 = 34;
/// Waits until the receiver has caught up with the directory, and has stopped the groups of all deleted channels.
/// Sent from feature level 5.
pub(crate) const CONFIRM_DELETIONS: u8 = 35;
/// Asks a node to accept a new replica of a group. This and the next two are sent from feature level 6.
pub(crate) const ADMIT: u8 = 36;
/// Asks a group's leader to advance its move.
pub(crate) const MOVE: u8 = 37;
/// Requests the progress of all moves from the directory's leader.
pub(crate) const MOVES: u8 = 38;
/// Requests the state of several replicas for a backup. This and the next are sent from feature level 7.
pub(crate) const BACKUP_SURVEY: u8 = 39;
/// Requests the first or the next piece of some groups' backup.
pub(crate) const BACKUP_READ: u8 = 40;
/// Requests the heads of several channels, without waking them. Sent from feature level 8.
pub(crate) const HEADS: u8 = 41;
/// Counts the messages of several channels that have expired under a policy. Sent from feature level 11.
pub(crate) const EXPIRY: u8 = 42;
/// Asks the source of `accord recover` which copy of a group continues. Older versions refuse this and the next.
pub(crate) const RECOVERY_SOURCE: u8 = 43;
/// Requests the position of a rejoined node's old copy of a group.
pub(crate) const RECOVERY_OFFER: u8 = 44;

/// The timeout for a peer request made on behalf of a client.
pub(crate) const CLIENT_DEADLINE: Duration = Duration::from_secs(5);

/// Decodes a response that consists of one integer, such as a log index or a term.
pub(crate) fn number(answer: &[u8]) -> Option<u64> {
    answer.try_into().ok().map(u64::from_le_bytes)
}
