//! Fixed prefixes of a schedule. They lead to states that are too deep for a search from the bootstrap.
//!
//! A script's steps cost nothing, but each must be a step that the search could take.

use accord_types::NodeId;

use super::configuration::Configuration;
use super::node::Step;
use super::node_set::NodeSet;

pub type Script = Vec<(NodeId, Step)>;

/// Commits the new nodes of `target` as learners. Node 1 then appends the joint configuration, and no other node has
/// it yet.
pub fn joint(voters: NodeSet, target: NodeSet) -> Script {
    let change = |next| (1, Step::ChangeMembership(next));
    let next = |before: Configuration| before.next(target).expect("`joint` needs a `target`");
    let first = next(Configuration::single(voters));
    let mut script = vec![change(first)];
    if first.learners != NodeSet::EMPTY {
        let followers = first.members().without(1).iter();
        // Index 1 is the blank entry that node 1 appended when it fell back.
        script.extend(followers.map(|to| (1, Step::FullRaftReplicate { to, upto: 2 })));
        script.push(change(next(first)));
    }
    script
}

/// Moves all three replicas to full Raft. Node 1 still leads term 1, and has committed its blank entry. Only node 3
/// knows of that commit.
pub fn fallen_back() -> Script {
    let replicate = |to| (1, Step::FullRaftReplicate { to, upto: 1 });
    vec![(1, Step::FallBack), replicate(2), replicate(3)]
}

/// Reaches (c) in figure 8 of the Raft paper, with terms one lower.
///
/// ```text
/// node 1     1 3   leads term 3
/// nodes 2-4  1     follow on the fast path
/// node 5     2     can win term 4
/// ```
///
/// The entry of term 1 is on four of five disks, and node 5 can still overwrite it.
pub fn figure_8() -> Script {
    let campaign = |voters: [NodeId; 2]| Step::FullRaftCampaign {
        voters: NodeSet::of(voters),
    };
    let replicate = |to| Step::FullRaftReplicate { to, upto: 1 };
    let crash = Step::Crash {
        version: 0,
        down: None,
    };
    let hibernate = Step::Hibernate { down: None };
    vec![
        // (a) Node 1 falls back, which appends a blank entry. It replicates that to a minority.
        (1, Step::FallBack),
        (1, replicate(2)),
        // (b) Node 5 wins term 2, and appends its blank entry at the same index.
        (1, crash),
        (5, campaign([3, 4])),
        (5, crash),
        // (c) Node 1 loses term 2, wins term 3, and replicates only its old entry.
        (1, campaign([2, 3])),
        (1, campaign([2, 3])),
        (1, replicate(2)),
        (1, replicate(3)),
        (1, replicate(4)),
        // Node 5 loses term 3, so its next campaign is for term 4.
        (5, campaign([3, 4])),
        (2, hibernate),
        (3, hibernate),
        (4, hibernate),
    ]
}
