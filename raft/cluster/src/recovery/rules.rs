//! What a replica without a memory may conclude from the other voters' answers. Pure.

use accord_consensus::quorum;
use accord_transport::NodeId;

/// How often in a row a recovering replica must reach a confirmed read index.
///
/// Once is not enough: the leader may still count an acknowledgement that was given before the loss,
/// and commit with it an entry above the first index. By the time that the first index is applied
/// here, a leader has found out how short this log is, and counts only what is here; so the second
/// index covers all that was ever committed with forgotten help.
pub(crate) const CONFIRMATIONS: usize = 2;

/// Another voter's answer to an inquiry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Report {
    Term(u64),
    /// It lost its disk too, and has not recovered the group.
    DiskLost,
}

/// Why a round of inquiry gives no term.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Undecided {
    /// These voters did not answer.
    Silent(Vec<NodeId>),
    /// These voters lost their disks. The terms must be requested again, now that this is known.
    AskAgain(Vec<NodeId>),
    /// Too few voters are intact. Only an operator can accept the possible loss of data.
    MajorityLost,
}

/// One round of asking the other voters.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Inquiry<'a> {
    pub(crate) others: &'a [NodeId],
    /// The voters that reported a lost disk before this round began.
    pub(crate) known_lost: &'a [NodeId],
    /// The replica from which an operator has chosen to repair the group. It stands in for a majority.
    pub(crate) source: Option<NodeId>,
}

impl Inquiry<'_> {
    /// Returns the term M up to which the replica must assume that it has voted.
    ///
    /// Every other voter must answer: only the candidate may know of a forgotten vote, and only the leader of a
    /// forgotten acknowledgement. A voter that lost its disk is no candidate or leader any more. If it won a term
    /// before, one of an intact majority voted for it, and reports that term when asked after the loss.
    pub(crate) fn promised_term(
        self,
        reported: impl Fn(NodeId) -> Option<Report>,
    ) -> Result<u64, Undecided> {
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
            return Err(Undecided::Silent(silent));
        }
        let is_enough = (lost.is_empty() && !intact.is_empty())
            || intact.len() >= quorum(self.others.len() + 1)
            || self.source.is_some_and(|source| intact.contains(&source));
        if !is_enough {
            return Err(Undecided::MajorityLost);
        }
        match lost.iter().all(|node| self.known_lost.contains(node)) {
            true => Ok(highest),
            false => Err(Undecided::AskAgain(lost)),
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
    ) -> Result<u64, Undecided> {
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
            Err(Undecided::Silent(vec![3]))
        );
        assert_eq!(decide(&[], &[], None), Err(Undecided::MajorityLost));
    }

    #[test]
    fn another_lost_disk_needs_an_intact_majority_that_is_asked_afterwards() {
        let five = [LOST, term(4), term(9), term(5)];
        assert_eq!(decide(&five, &[], None), Err(Undecided::AskAgain(vec![0])));
        assert_eq!(decide(&five, &[0], None), Ok(9));
        for too_few in [&five[..2], &five[..3]] {
            assert_eq!(decide(too_few, &[0], None), Err(Undecided::MajorityLost));
        }
    }

    #[test]
    fn a_repair_needs_its_source_and_still_awaits_silent_voters() {
        let three = [LOST, term(4)];
        assert_eq!(decide(&three, &[0], Some(1)), Ok(4));
        assert_eq!(decide(&three, &[0], Some(0)), Err(Undecided::MajorityLost));
        assert_eq!(
            decide(&[SILENT, term(4)], &[], Some(1)),
            Err(Undecided::Silent(vec![0]))
        );
    }
}
