//! The disk space that each node last reported.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use accord_runtime::lock::lock;
use accord_storage::Space;
use accord_transport::NodeId;
use tokio::sync::watch;
use tokio::time::Instant;

/// The lifetime of a report: three report intervals.
const REPORT_LIFETIME: Duration = Duration::from_secs(2);

/// The last reported disk space of each node.
#[derive(Default)]
pub struct SpaceReports {
    /// This node's disk space, as last reported to its peers.
    pub own: watch::Sender<Space>,
    /// The peers that are low on disk space, with the time of each report.
    reports: Mutex<BTreeMap<NodeId, (Space, Instant)>>,
}

impl SpaceReports {
    pub(crate) fn record_report(&self, node: NodeId, space: Space, now: Instant) {
        let mut reports = lock(&self.reports);
        match space {
            Space::Ample => reports.remove(&node),
            _ => reports.insert(node, (space, now)),
        };
    }

    /// Whether no peer has reported low disk space. This is the common case.
    pub fn is_empty(&self) -> bool {
        lock(&self.reports).is_empty()
    }

    pub fn of(&self, node: NodeId, now: Instant) -> Space {
        let reports = lock(&self.reports);
        let report = reports.get(&node);
        let counts = |at: Instant| now.saturating_duration_since(at) < REPORT_LIFETIME;
        report
            .filter(|(_, at)| counts(*at))
            .map_or(Space::Ample, |(space, _)| *space)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_expires() {
        let (known, now) = (SpaceReports::default(), Instant::now());
        assert_eq!(known.of(2, now), Space::Ample);
        known.record_report(2, Space::Short, now);
        assert_eq!(known.of(2, now), Space::Short);
        assert_eq!(known.of(3, now), Space::Ample);
        assert_eq!(known.of(2, now + REPORT_LIFETIME), Space::Ample);
        known.record_report(2, Space::Scarce, now + REPORT_LIFETIME);
        assert_eq!(known.of(2, now + REPORT_LIFETIME), Space::Scarce);
        known.record_report(2, Space::Ample, now + REPORT_LIFETIME);
        assert!(known.is_empty());
    }
}
