//! Feature levels: what all nodes of a cluster can do. Pure.
//!
//! A replica that does not know a command skips it, and its state differs from then on. So a command, a
//! row or a request that came later has the level that it came with, and only a node that proposes looks at
//! the level in force, which the directory holds. It rises when all nodes offer a higher one, and never falls:
//! from then on a node that does not offer it is refused.

use accord_transport::Rejection;
use bincode::Decode;
use bincode::Encode;

/// What the program of a node can do, from the lowest level that it still speaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Levels {
    pub lowest: u32,
    pub highest: u32,
}

/// Programs from before there were levels; they do not say so.
pub(crate) const FIRST: Levels = Levels {
    lowest: 1,
    highest: 1,
};

/// This program.
///
/// 2: nodes report to each other how far their disks are, and the directory has a level. 3: grants and bans.
/// 4: placement avoids nodes that are down, slow or far.
///
/// Some programs of level 3 do not check the stored level at start. So a higher level also raises the disk format,
/// which they do check (`raft/consensus/src/applier.rs`).
pub(crate) const OURS: Levels = Levels {
    lowest: 1,
    highest: 4,
};

/// The level that grants and bans came with.
pub(crate) const RULES_LEVEL: u32 = 3;
/// The level that `CreateChannelAvoiding` came with.
pub(crate) const PLACEMENT_LEVEL: u32 = 4;

impl Levels {
    fn offers(self, level: u32) -> bool {
        (self.lowest..=self.highest).contains(&level)
    }
}

/// Whether a node may take part while `level` is in force.
///
/// # Errors
/// A sentence for the operators of both nodes.
pub(crate) fn admit(node: u64, offered: Levels, level: u32) -> Result<(), Rejection> {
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

/// Returns the highest level that all offer.
pub(crate) fn common(offered: impl IntoIterator<Item = Levels>) -> Option<u32> {
    offered.into_iter().map(|levels| levels.highest).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_program_limits_the_level() {
        assert_eq!(common([OURS, OURS]), Some(OURS.highest));
        assert_eq!(common([OURS, FIRST]), Some(1));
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
