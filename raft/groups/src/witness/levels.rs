//! Feature levels: the features that all nodes of a cluster support. Pure.
//!
//! A replica skips a command that it does not know, and its state then diverges. So every command, row and
//! request added since level 1 has a minimum level. The directory stores the active level, and only
//! the proposing node checks it. The level rises when all nodes support a higher one, and never falls. A node
//! that does not support the active level is rejected.

use accord_transport::Rejection;
use bincode::Decode;
use bincode::Encode;

/// The range of feature levels that a node's version supports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Levels {
    pub lowest: u32,
    pub highest: u32,
}

/// The levels assumed for versions that predate feature levels and do not report any.
pub(crate) const FIRST: Levels = Levels {
    lowest: 1,
    highest: 1,
};

/// The levels that this version supports.
///
/// - Level 2: nodes exchange the high-water marks of their disks, and the directory stores a level.
/// - Level 3: grants and bans.
/// - Level 4: placement avoids nodes that are down, slow or distant.
/// - Level 5: messages, channels and servers can be changed and deleted.
/// - Level 6: the directory owns the nodes, and replicas move.
/// - Level 7: backups.
/// - Level 8: private channels, members, read marks, display names and long user names.
/// - Level 9: channel state and signals.
/// - Level 10: the directory logs departures from channels.
/// - Level 11: corrections to appends, retention, imports and the erasure of names. Sessions store results, the
///   directory tracks the copies of bans, and busy channels return to the fast path.
/// - Level 12: jobs and scheduled messages record the directory's position, and leases their era.
///
/// Some level-3 versions do not check the stored level at startup. So a higher level also raises the disk
/// format version, which they do check (`raft/consensus/src/applier.rs`).
pub const SUPPORTED_LEVELS: Levels = Levels {
    lowest: 1,
    highest: 12,
};

impl Levels {
    fn offers(self, level: u32) -> bool {
        (self.lowest..=self.highest).contains(&level)
    }
}

/// Checks that a node supports the active `level`.
///
/// # Errors
/// A message for the operators of both nodes, if it does not.
pub fn admit(node: u64, offered: Levels, level: u32) -> Result<(), Rejection> {
    if offered.offers(level) {
        return Ok(());
    }
    Err(format!(
        "node {node}'s program offers the feature levels {} to {}, and the cluster is at {level}: \
         run the version that the other nodes run",
        offered.lowest, offered.highest
    )
    .into())
}

/// Returns the highest level that all nodes support.
pub(crate) fn common(offered: impl IntoIterator<Item = Levels>) -> Option<u32> {
    offered.into_iter().map(|levels| levels.highest).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_program_limits_the_level() {
        assert_eq!(
            common([SUPPORTED_LEVELS, SUPPORTED_LEVELS]),
            Some(SUPPORTED_LEVELS.highest)
        );
        assert_eq!(common([SUPPORTED_LEVELS, FIRST]), Some(1));
    }

    #[test]
    fn a_node_below_the_level_in_force_is_refused() {
        assert_eq!(admit(3, FIRST, 1), Ok(()));
        let refused = admit(3, FIRST, 2).unwrap_err().to_string();
        assert!(
            refused.contains("levels 1 to 1") && refused.contains("at 2"),
            "{refused}"
        );
        let later = Levels {
            lowest: 3,
            highest: 4,
        };
        assert!(admit(3, later, 2).is_err());
    }
}
