//! Confirms the end of a group's log from its replicas' reports, and chooses the replica to read. Pure.
//!
//! Every acknowledged entry is in the logs of a majority. Suppose that a replica has applied an entry, and that no
//! log of some majority ends after it. Then that replica has applied every acknowledged entry. The majority is that
//! of its own membership, because any later membership has to commit there first.

use accord_consensus::quorum;
use accord_transport::NodeId;

use super::wire::Report;

/// A replica that lacks more entries is probably stuck, as on a full disk. Its linearizable read would time out.
const LAG_ENTRIES_MAX: u64 = 500;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Source {
    pub(super) node: NodeId,
    /// Whether the node has applied every acknowledged entry. Otherwise the group must do a linearizable read.
    pub(super) is_confirmed: bool,
    pub(super) applied: Option<(u64, u64)>,
}

/// Chooses among the replicas that have reported. `first_voters` are those of a group that has never moved, and
/// `after` is the number of entries in the previous backup.
pub(super) fn choose(
    reports: &[(NodeId, &Report)],
    first_voters: Option<&[NodeId]>,
    after: u64,
    own: NodeId,
) -> Option<Source> {
    let is_confirmed = |report: &Report| {
        let voters = match report.applied {
            Some(_) => &report.voters[..],
            None => first_voters.unwrap_or_default(),
        };
        let agrees = |(node, other): &&(NodeId, &Report)| {
            voters.contains(node) && other.last <= report.applied
        };
        !voters.is_empty() && reports.iter().filter(agrees).count() >= quorum(voters.len())
    };
    let index = |id: Option<(u64, u64)>| id.map_or(0, |(_, index)| index);
    let committed = reports
        .iter()
        .map(|(_, report)| index(report.applied))
        .max()?;
    let rank = |(node, report): &&(NodeId, &Report)| {
        let lags = committed.saturating_sub(index(report.last)) > LAG_ENTRIES_MAX;
        (
            !is_confirmed(report),
            lags,
            report.intact_from > after,
            *node != own,
        )
    };
    let (node, report) = reports.iter().min_by_key(rank)?;
    Some(Source {
        node: *node,
        is_confirmed: is_confirmed(report),
        applied: report.applied,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the chosen node and whether it is confirmed. Each replica is its last and applied index, and the
    /// index from which it is intact. Node 1 chooses, and the previous backup has five entries.
    fn chosen(replicas: &[(NodeId, u64, u64, u64)]) -> (NodeId, bool) {
        let report = |&(_, last, applied, intact_from)| Report {
            last: Some((1, last)),
            applied: Some((1, applied)),
            voters: vec![1, 2, 3],
            intact_from,
        };
        let reports: Vec<Report> = replicas.iter().map(report).collect();
        let reports: Vec<_> = replicas.iter().map(|it| it.0).zip(&reports).collect();
        let source = choose(&reports, None, 5, 1).unwrap();
        (source.node, source.is_confirmed)
    }

    #[test]
    fn a_source_has_applied_the_logs_of_a_majority() {
        assert_eq!(chosen(&[(1, 9, 9, 0), (2, 9, 9, 0)]), (1, true));
        // A follower may hibernate before it learns of the last commit, or may have missed entries.
        assert_eq!(chosen(&[(1, 9, 8, 0), (2, 9, 9, 0)]), (2, true));
        assert_eq!(chosen(&[(1, 4, 4, 0), (2, 9, 9, 0)]), (2, true));
        // Nodes 2 and 3 may have committed entry 10.
        assert_eq!(chosen(&[(1, 9, 9, 0), (2, 10, 9, 0)]), (1, false));
        assert_eq!(chosen(&[(1, 9, 9, 0)]), (1, false));
        assert_eq!(chosen(&[(1, 9, 9, 0), (4, 9, 9, 0)]), (1, false));
    }

    #[test]
    fn a_replica_that_can_continue_the_backup_is_preferred() {
        assert_eq!(chosen(&[(1, 9, 9, 6), (2, 9, 9, 5)]), (2, true));
    }

    #[test]
    fn a_stuck_replica_is_not_asked_to_catch_up() {
        assert_eq!(chosen(&[(1, 9, 9, 0), (2, 900, 899, 6)]), (2, false));
    }

    #[test]
    fn an_empty_group_is_confirmed_only_if_it_has_never_moved() {
        let empty = Report::default();
        let is_confirmed = |voters| {
            choose(&[(1, &empty), (2, &empty)], voters, 0, 1)
                .unwrap()
                .is_confirmed
        };
        assert!(is_confirmed(Some(&[1, 2, 3])));
        assert!(!is_confirmed(None));
    }
}
