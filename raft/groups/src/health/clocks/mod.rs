//! The cluster's time, derived from the clocks of all nodes, so that a wrong clock never timestamps a
//! message.
//!
//! ```text
//! controller ─ polls ─▶ reading ─▶ survey ─▶ judge ─▶ Clocks ─▶ timestamps and timers
//! ```
//!
//! A channel's timestamps never go back, and they drive both key expiry and its agenda. If a leader's clock
//! were a day ahead for one second, its channels would expire all idempotency keys and stay in the future for
//! a day. So peer clocks are stored relative to this node's *monotonic* clock, which cannot be set. A jump of
//! the local wall clock is then detected at the next timestamp, without waiting for the next poll.

pub mod judge;
pub mod reading;
pub mod survey;

use std::collections::BTreeMap;
use std::sync::Mutex;

use accord_runtime::clock;
use accord_runtime::lock::lock;
use accord_transport::NodeId;
use tokio::sync::Notify;

use judge::Accuracy;
use judge::effective_offset;

const MICROS_PER_SECOND: f64 = 1_000_000.0;

/// This node's view of the cluster's time.
pub struct Clocks {
    pub node: NodeId,
    pub known: Mutex<ClockState>,
    /// Notified when this node's clock has jumped since the last poll.
    pub jumped: Notify,
}

/// The results of the last poll.
#[derive(Default)]
pub struct ClockState {
    /// The offset of the median clock.
    pub agreed: Option<i64>,
    /// The offset that this node's clock is checked against. It is known before any peer's clock is.
    pub expected: Option<i64>,
    /// Each peer's clock minus this node's monotonic clock, in microseconds.
    pub others: BTreeMap<NodeId, i64>,
    /// The accuracy of each node's clock, including this node's.
    pub accuracies: BTreeMap<NodeId, Accuracy>,
}

impl ClockState {
    fn accuracy(&self, node: NodeId) -> Accuracy {
        self.accuracies.get(&node).copied().unwrap_or_default()
    }
}

impl Clocks {
    pub fn new(node: NodeId) -> Clocks {
        Clocks {
            node,
            known: Mutex::default(),
            jumped: Notify::new(),
        }
    }

    /// Returns Unix time in milliseconds, from this node's clock or, if that is wrong, from the median.
    pub fn now_ms(&self) -> u64 {
        let wall_us = clock::wall_us();
        let now_us = wall_us.saturating_add(self.correction_us(wall_us));
        u64::try_from(now_us / 1_000).unwrap_or(0)
    }

    /// Whether [`now_ms`](Self::now_ms) is checked against an agreed time. In a cluster, that needs a reading of
    /// a peer's clock.
    pub fn is_agreed(&self) -> bool {
        lock(&self.known).agreed.is_some()
    }

    /// Returns the skew of each node's clock from the median, in seconds, including this node's. The list is
    /// empty until a peer's clock is known.
    pub fn skews(&self) -> Vec<(NodeId, f64)> {
        let own = offset_us(clock::wall_us());
        let known = lock(&self.known);
        if known.others.is_empty() {
            return Vec::new();
        }
        let median = known.agreed.unwrap_or(own);
        let mut all = known.others.clone();
        all.insert(self.node, own);
        let skews = |(node, offset): (NodeId, i64)| (node, seconds(offset.saturating_sub(median)));
        all.into_iter().map(skews).collect()
    }

    /// Whether a node's clock is so far off that the node should not lead.
    pub fn is_wrong(&self, node: NodeId) -> bool {
        self.accuracy(node) == Accuracy::Wrong
    }

    pub fn accuracy(&self, node: NodeId) -> Accuracy {
        lock(&self.known).accuracy(node)
    }

    /// Returns the correction to add to this node's clock. It is zero unless the clock is wrong.
    fn correction_us(&self, wall_us: i64) -> i64 {
        let own = offset_us(wall_us);
        let known = lock(&self.known);
        let correction_us = effective_offset(own, known.expected).saturating_sub(own);
        if correction_us != 0 && known.accuracy(self.node) != Accuracy::Wrong {
            self.jumped.notify_one();
        }
        correction_us
    }
}

/// Returns a wall-clock reading minus this node's monotonic clock, in microseconds.
pub fn offset_us(wall_us: i64) -> i64 {
    wall_us.saturating_sub(clock::monotonic_us())
}

#[expect(clippy::cast_precision_loss, reason = "only for display")]
pub fn seconds(micros: i64) -> f64 {
    micros as f64 / MICROS_PER_SECOND
}
