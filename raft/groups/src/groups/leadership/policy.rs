//! Ranks the replicas of a group as leaders: first by handicap, then by round-trip time to a quorum. Pure.
//!
//! Leadership moves only to a replica with a milder handicap, or with the same handicap and a much shorter
//! round trip. It never moves between equals, which preserves the balance that placement and elections have
//! produced.

use std::fmt;
use std::time::Duration;

use accord_transport::NodeId;

/// A leader is *far* if its round trip exceeds one and a half times the shortest, plus this.
pub const FAR_MARGIN: Duration = Duration::from_millis(20);
/// A successor is *near* if its round trip is within one and a quarter times the shortest, plus this. The gap to
/// [`FAR_MARGIN`] is the hysteresis.
const NEAR_MARGIN: Duration = Duration::from_millis(5);

/// A reason why a node should not lead, ordered from mildest to most severe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Penalty {
    None,
    WrongClock,
    OneWayLink,
    Slow,
    LowDiskSpace,
    Draining,
}

#[derive(Clone, Copy, Debug)]
pub struct Candidate {
    pub node: NodeId,
    pub handicap: Penalty,
    /// The round-trip time to the farthest node of the candidate's nearest quorum, if measured.
    pub round_trip: Option<Duration>,
}

/// Returns the equally ranked replicas that should replace `leader`. The list is empty if the leader should
/// stay.
pub fn successors(leader: Candidate, others: &[Candidate]) -> Vec<NodeId> {
    let Some(mildest) = others.iter().map(|it| it.handicap).min() else {
        return Vec::new();
    };
    let best = || others.iter().filter(|it| it.handicap == mildest);
    let nearest = best().filter_map(|it| it.round_trip).min();
    let moves = mildest < leader.handicap || mildest == leader.handicap && is_far(leader, nearest);
    let is_near = |it: &&Candidate| {
        nearest.is_none_or(|nearest| {
            it.round_trip
                .is_some_and(|own| own <= nearest * 5 / 4 + NEAR_MARGIN)
        })
    };
    let chosen = best().filter(|it| moves && is_near(it));
    chosen.map(|it| it.node).collect()
}

/// Sorts candidates by rank, so that those that would have to transfer leadership again come last. The sort
/// is stable.
pub fn sort(candidates: &mut [Candidate]) {
    let nearest = candidates.iter().filter_map(|it| it.round_trip).min();
    candidates.sort_by_key(|it| (it.handicap, is_far(*it, nearest)));
}

/// Returns the candidates that rank as high as the best.
pub fn preferred(candidates: &[Candidate]) -> Vec<NodeId> {
    let stays = |it: &&Candidate| successors(**it, candidates).is_empty();
    candidates.iter().filter(stays).map(|it| it.node).collect()
}

fn is_far(candidate: Candidate, nearest: Option<Duration>) -> bool {
    let both = candidate.round_trip.zip(nearest);
    both.is_some_and(|(own, nearest)| own > nearest * 3 / 2 + FAR_MARGIN)
}

impl fmt::Display for Penalty {
    /// Formats the handicap as the reason for a transfer, for the log.
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Penalty::None => "it is far from a majority",
            Penalty::WrongClock => "its clock is wrong",
            Penalty::OneWayLink => "one of its links works in only one direction",
            Penalty::Slow => "it is much slower than its peers",
            Penalty::LowDiskSpace => "it is low on disk space",
            Penalty::Draining => "it is draining",
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::Penalty::*;
    use super::*;

    fn candidates(all: &[(Penalty, u64)]) -> Vec<Candidate> {
        let candidate = |(node, (handicap, ms)): (NodeId, &(Penalty, u64))| Candidate {
            node,
            handicap: *handicap,
            round_trip: (*ms > 0).then(|| Duration::from_millis(*ms)),
        };
        (1..).zip(all).map(candidate).collect()
    }

    /// Node 1 leads; a round trip of 0 is unknown.
    #[track_caller]
    fn check(all: &[(Penalty, u64)], expected: &[NodeId]) {
        let all = candidates(all);
        assert_eq!(successors(all[0], &all[1..]), expected);
    }

    #[test]
    fn leadership_moves_only_to_a_clearly_better_replica() {
        check(&[(None, 150), (None, 2), (None, 2)], &[2, 3]);
        check(&[(None, 150), (None, 150), (None, 150)], &[]);
        check(&[(None, 20), (None, 1), (None, 1)], &[]);
        check(&[(None, 0), (None, 1), (None, 1)], &[]);
        check(&[(None, 150), (None, 0), (None, 0)], &[]);
        check(&[(None, 150), (Slow, 2), (WrongClock, 2)], &[]);
        check(&[(Slow, 2), (None, 2), (None, 150)], &[2]);
        check(&[(Slow, 2), (Slow, 2), (Slow, 2)], &[]);
        check(&[(LowDiskSpace, 0), (WrongClock, 0), (Slow, 0)], &[2]);
        check(&[(Draining, 0)], &[]);
    }

    proptest! {
        /// Also where the next measurement differs by a millisecond or a twentieth.
        #[test]
        fn a_successor_stays(all in prop::collection::vec((0..3_usize, 1..300_u64, any::<bool>()), 2..6)) {
            let handicap = |place: usize| [None, WrongClock, Slow][place];
            let measured: Vec<_> = all.iter().map(|(it, ms, _)| (handicap(*it), *ms)).collect();
            let again = all.iter().map(|(it, ms, rises)| (handicap(*it), ms + u64::from(*rises) * (1 + ms / 20)));
            let (measured, again) = (candidates(&measured), candidates(&again.collect::<Vec<_>>()));
            for node in successors(measured[0], &measured[1..]) {
                prop_assert!(preferred(&again).contains(&node));
            }
        }
    }
}
