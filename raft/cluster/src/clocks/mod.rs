//! What time it is, by the clocks of all nodes: one that is wrong stamps no message.
//!
//! ```text
//! run ─ asks the other nodes ─▶ reading ─▶ survey ─▶ judge ─▶ Clocks ─▶ timestamps and timers
//! ```
//!
//! What a channel remembers and what it has yet to do goes by its timestamps, which never go back. A leader whose
//! clock is a day ahead for a second would have all keys forgotten, and its channels in the future for a day. So the
//! other nodes' clocks are known by this node's *monotonic* clock, which nobody sets: if its wall clock is set, it is
//! alone with what it shows at the next stamp already, not when others are asked next.

mod judge;
mod reading;
pub(crate) mod run;
mod survey;

use std::collections::BTreeMap;
use std::sync::Mutex;

use accord_runtime::clock;
use accord_runtime::lock::lock;
use accord_transport::NodeId;
use tokio::sync::Notify;

use judge::Accuracy;
use judge::usable;

const MICROS_PER_SECOND: f64 = 1_000_000.0;

/// What this node knows of the time.
pub(crate) struct Clocks {
    node: NodeId,
    known: Mutex<Known>,
    /// This node's clock is not what it was when others were asked.
    strayed: Notify,
}

/// As of the last answers.
#[derive(Default)]
struct Known {
    /// The offset of the median clock.
    agreed: Option<i64>,
    /// How much more the other nodes' clocks show than this node's monotonic one, in microseconds.
    others: BTreeMap<NodeId, i64>,
    /// This node's as well.
    accuracies: BTreeMap<NodeId, Accuracy>,
}

impl Known {
    fn accuracy(&self, node: NodeId) -> Accuracy {
        self.accuracies.get(&node).copied().unwrap_or_default()
    }
}

impl Clocks {
    pub(crate) fn new(node: NodeId) -> Clocks {
        Clocks {
            node,
            known: Mutex::default(),
            strayed: Notify::new(),
        }
    }

    /// Unix time in milliseconds: by this node's clock, unless that is wrong.
    pub(crate) fn now_ms(&self) -> u64 {
        let wall_us = clock::wall_us();
        let now_us = wall_us.saturating_add(self.missing_us(wall_us));
        u64::try_from(now_us / 1_000).unwrap_or(0)
    }

    /// How far each node's clock is ahead of the median, in seconds, with this node's own; nothing as long as
    /// no other is known.
    pub(crate) fn ahead(&self) -> Vec<(NodeId, f64)> {
        let own = offset_us(clock::wall_us());
        let known = lock(&self.known);
        if known.others.is_empty() {
            return Vec::new();
        }
        let median = known.agreed.unwrap_or(own);
        let mut all = known.others.clone();
        all.insert(self.node, own);
        let ahead = |(node, offset): (NodeId, i64)| (node, seconds(offset.saturating_sub(median)));
        all.into_iter().map(ahead).collect()
    }

    /// Whether a node's clock is too wrong for it to lead.
    pub(crate) fn is_wrong(&self, node: NodeId) -> bool {
        self.accuracy(node) == Accuracy::Wrong
    }

    fn accuracy(&self, node: NodeId) -> Accuracy {
        lock(&self.known).accuracy(node)
    }

    /// What has to be added to this node's clock: nothing, unless it is wrong.
    fn missing_us(&self, wall_us: i64) -> i64 {
        let own = offset_us(wall_us);
        let known = lock(&self.known);
        let missing_us = usable(own, known.agreed).saturating_sub(own);
        if missing_us != 0 && known.accuracy(self.node) != Accuracy::Wrong {
            self.strayed.notify_one();
        }
        missing_us
    }
}

/// How much more a clock shows than this node's monotonic one, in microseconds.
fn offset_us(wall_us: i64) -> i64 {
    wall_us.saturating_sub(clock::monotonic_us())
}

#[expect(clippy::cast_precision_loss, reason = "a difference that people read")]
fn seconds(micros: i64) -> f64 {
    micros as f64 / MICROS_PER_SECOND
}
