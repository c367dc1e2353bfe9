//! Reads groups for a backup, without waking those that hibernate (docs/adr/0042).
//!
//! ```text
//! `accord backup create` ── HTTP ──▶ any node: `stream` ── BACKUP_SURVEY ──▶ every voter: `holder`
//!                                    `plan`: choose a source
//!                        ◀─ frames ─ `stream` ◀──────────── BACKUP_READ ──── the source: `holder`, `reader`
//! ```
//!
//! Invariants:
//! - A group's segment holds every entry that was acknowledged before the request, and only committed entries.
//! - A segment comes from one storage snapshot.
//! - A segment's entries are as they were committed, so a restore may apply them.

pub mod frame;
pub(crate) mod holder;
mod plan;
mod reader;
pub(crate) mod stream;
pub(crate) mod wire;

use sha2::Digest as _;
use sha2::Sha256;

pub use frame::Position;
pub use stream::BackupStream;

/// The maximum number of groups in one request.
pub const GROUPS_MAX: usize = 512;

/// A group that a backup asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Wanted {
    pub group: u64,
    /// The group's position in the previous backup. Its length is 0 if no backup has the group.
    pub after: Position,
}

/// One request of a backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    /// The cluster in which the backup has begun. Any other one refuses the request.
    pub cluster_id: Option<String>,
    pub groups: Vec<Wanted>,
    /// Whether to send the entries since the previous backup. A group that no longer has them gets a base instead.
    pub entries: bool,
    /// Whether to send a base, even of a group that has not changed.
    pub base: bool,
    /// Whether the response names a group that cannot be read and continues. Otherwise it fails.
    pub skip_unreadable: bool,
}

/// The state of the cluster at the start of a backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Begun {
    pub cluster_id: String,
    /// The directory's era. A recovery changes it, and may bring back deleted groups or reuse their numbers.
    pub era: String,
    pub time_ms: u64,
    /// The number of groups ever created, including the directory.
    pub groups: u64,
}

pub(crate) fn id_text(cluster_id: u64) -> String {
    format!("{cluster_id:016x}")
}

/// Returns the first 8 bytes of the SHA-256 hash, read as a little-endian number.
pub(crate) fn hash64(bytes: impl AsRef<[u8]>) -> u64 {
    let hash = Sha256::digest(bytes);
    let first = hash.first_chunk();
    u64::from_le_bytes(*first.expect("a SHA-256 hash has at least 8 bytes"))
}
