//! Decides what a replica that lost its disk may conclude from the other voters' responses. Pure.

use accord_consensus::quorum;
use accord_storage::LogId;
use accord_transport::NodeId;

/// The number of successive confirmed read indexes that a recovering replica must reach.
///
/// One is not enough: the leader may still count an acknowledgement from before the disk loss, and use it to
/// commit an entry above the first index. By the time this replica has applied the first index, the leader
/// has learned the true length of its log. So the second index covers every entry that was committed with a
/// lost acknowledgement.
pub const CONFIRMATIONS: usize = 2;

/// Whether a damaged replica that has kept its vote may vote for a candidate before it has caught up. If it knows
/// where its lost log ended, it can vote exactly as it would have with that log.
pub(crate) fn may_vote(
    remembered_last: Option<Option<LogId>>,
    candidate_last: Option<LogId>,
) -> bool {
    remembered_last.is_some_and(|last| candidate_last >= last)
}

/// A voter's response to an inquiry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Report {
    Term(u64),
    /// The voter also lost its disk, and has not recovered the group.
    DiskLost,
}

/// The reason why a round of inquiry yields no term.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum NoTerm {
    /// These voters did not respond.
    Silent(Vec<NodeId>),
    /// These voters lost their disks. A second round is needed, because only terms reported after a loss are
    /// safe.
    NeedsSecondRound(Vec<NodeId>),
    /// Too few voters are intact. Only an operator can accept the possible loss of data.
    MajorityLost,
}

/// One round of term requests to the other voters.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Inquiry<'a> {
    pub others: &'a [NodeId],
    /// The voters that reported a lost disk before this round began.
    pub(crate) known_lost: &'a [NodeId],
    /// The replica that an operator chose as the source for repairing the group. Its term substitutes for
    /// those of a majority.
    pub source: Option<NodeId>,
}

impl Inquiry<'_> {
    /// Returns the highest term M in which the replica must assume that it has voted.
    ///
    /// Every other voter must respond, because a lost vote may be known only to its candidate, and a lost
    /// acknowledgement only to its leader. A voter that lost its disk is no longer a candidate or leader. If
    /// it won a term earlier, then a voter of the intact majority voted for it, and reports at least that
    /// term in a round that starts after the loss.
    pub(crate) fn promised_term(
        self,
        reported: impl Fn(NodeId) -> Option<Report>,
    ) -> Result<u64, NoTerm> {
        let (mut silent, mut lost, mut intact, mut highest) =
            (Vec::new(), Vec::new(), Vec::new(), 0);
        for node in self.others.iter().copied() {
            match reported(node) {
                None => silent.push(node),
                Some(Report::DiskLost) => lost.push(node),
                Some(Report::Term(term)) => {
                    intact.push(node);
                    highest = highest.max(term);
                }
            }
        }
        if !silent.is_empty() {
            return Err(NoTerm::Silent(silent));
        }
        let is_enough = (lost.is_empty() && !intact.is_empty())
            || intact.len() >= quorum(self.others.len() + 1)
            || self.source.is_some_and(|source| intact.contains(&source));
        if !is_enough {
            return Err(NoTerm::MajorityLost);
        }
        match lost.iter().all(|node| self.known_lost.contains(node)) {
            true => Ok(highest),
            false => Err(NoTerm::NeedsSecondRound(lost)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOST: Option<Report> = Some(Report::DiskLost);
    const SILENT: Option<Report> = None;

    fn term(term: u64) -> Option<Report> {
        Some(Report::Term(term))
    }

    /// The other voters are numbered from 0.
    fn decide(
        reports: &[Option<Report>],
        known_lost: &[NodeId],
        source: Option<NodeId>,
    ) -> Result<u64, NoTerm> {
        let others: Vec<NodeId> = (0..reports.len() as u64).collect();
        let inquiry = Inquiry {
            others: &others,
            known_lost,
            source,
        };
        inquiry.promised_term(|node| reports[usize::try_from(node).unwrap()])
    }

    #[test]
    fn the_highest_term_counts_once_all_have_answered() {
        assert_eq!(decide(&[term(4), term(9)], &[], None), Ok(9));
        assert_eq!(decide(&[term(4)], &[], None), Ok(4));
        assert_eq!(
            decide(&[term(4), term(9), term(9), SILENT], &[], None),
            Err(NoTerm::Silent(vec![3]))
        );
        assert_eq!(decide(&[], &[], None), Err(NoTerm::MajorityLost));
    }

    #[test]
    fn another_lost_disk_needs_an_intact_majority_that_is_asked_afterwards() {
        let five = [LOST, term(4), term(9), term(5)];
        assert_eq!(
            decide(&five, &[], None),
            Err(NoTerm::NeedsSecondRound(vec![0]))
        );
        assert_eq!(decide(&five, &[0], None), Ok(9));
        for too_few in [&five[..2], &five[..3]] {
            assert_eq!(decide(too_few, &[0], None), Err(NoTerm::MajorityLost));
        }
    }

    #[test]
    fn a_repair_needs_its_source_and_still_awaits_silent_voters() {
        let three = [LOST, term(4)];
        assert_eq!(decide(&three, &[0], Some(1)), Ok(4));
        assert_eq!(decide(&three, &[0], Some(0)), Err(NoTerm::MajorityLost));
        assert_eq!(
            decide(&[SILENT, term(4)], &[], Some(1)),
            Err(NoTerm::Silent(vec![0]))
        );
    }
}
