//! The results of a run, as `--json` writes them.

use accord_jepsen::history::subscriptions::Lag;
use serde::Serialize;

use super::neighbor::Neighbor;
use super::tally::{Operation, Summary};

#[derive(Debug, Clone, Default, Serialize)]
pub struct Figures {
    pub seed: u64,
    /// The community on the program under test, for each size of the cluster.
    pub community: Vec<Period>,
    /// The visitors during each of those periods, if there are any.
    pub visitors: Vec<Summary>,
    pub base_community: Option<Period>,
    pub subscription: Option<Subscribed>,
    pub neighbors: Vec<Beside>,
    pub idle: Option<Idle>,
    pub storm: Option<Storm>,
    pub base_storm: Option<Storm>,
}

/// The experience of a group of users during a period, and the resources that were used meanwhile.
#[derive(Debug, Clone, Serialize)]
pub struct Period {
    pub seconds: f64,
    pub seen: Summary,
    pub nodes: Vec<NodeCost>,
    pub generator_cpu_seconds: f64,
    pub stolen_percent: f64,
}

#[derive(Debug, Clone, Copy, Serialize)]
pub struct NodeCost {
    pub cpu_seconds: f64,
    pub fsyncs: f64,
    /// At the end of the period.
    pub resident_bytes: u64,
}

/// The community beside a durable subscription, and after its deletion.
#[derive(Debug, Clone, Serialize)]
pub struct Subscribed {
    pub beside: Period,
    pub after: Period,
    /// The events that the workers acknowledged during `beside`, and the lag at its end.
    pub events: u64,
    pub lag: Lag,
}

/// The community before and beside a neighbor, and the neighbor itself.
#[derive(Debug, Clone, Serialize)]
pub struct Beside {
    pub kind: Neighbor,
    /// The neighbor's users.
    pub users: usize,
    pub before: Summary,
    pub beside: Summary,
    pub neighbor: Summary,
}

#[derive(Debug, Clone, Serialize)]
pub struct Idle {
    pub count: usize,
    /// The newcomers, before the browsers have connected.
    pub empty: Period,
    pub full: Period,
    pub browsers: Summary,
}

#[derive(Debug, Clone, Serialize)]
pub struct Storm {
    /// Ends when all users are ready.
    pub period: Period,
    pub afterwards: Summary,
}

impl Period {
    pub fn cpu_seconds(&self) -> f64 {
        self.nodes.iter().map(|node| node.cpu_seconds).sum()
    }

    /// Returns an amount of each node, divided by the number of acknowledged posts.
    pub fn per_message(&self, amount: fn(&NodeCost) -> f64) -> impl Iterator<Item = f64> {
        let messages = self.seen.of(Operation::Post).count as f64;
        self.nodes.iter().map(move |node| amount(node) / messages)
    }
}

impl Storm {
    /// Counts the frames whose type is wanted, including those that arrived afterwards.
    pub fn frames(&self, is_wanted: fn(&str) -> bool) -> u64 {
        let frames = self
            .period
            .seen
            .frames
            .iter()
            .chain(&self.afterwards.frames);
        frames
            .filter(|(kind, _)| is_wanted(kind))
            .map(|(_, count)| count)
            .sum()
    }
}
