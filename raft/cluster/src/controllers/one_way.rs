//! Detects nodes with a one-way link. Such nodes should not lead.
//!
//! Two nodes are linked by one connection in each direction. A wrong address or a firewall can break one
//! direction for a long time, while both nodes stay healthy and serve clients. One node then receives no
//! entries from the groups that the other leads, and the other cannot forward its clients' writes.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use accord_transport::NodeId;
use accord_transport::PING_EVERY;
use accord_transport::View;
use tokio::time::Instant;

use super::runner::Controller;
use super::runner::Next;
use crate::api::ReadError;
use crate::context::Context;

const CHECK_INTERVAL: Duration = PING_EVERY.saturating_mul(5);
/// The time allowed for a link to come up in both directions. Each node redials when it sees the other, and
/// reports the new connection a little later.
const ONE_WAY_GRACE: Duration = Duration::from_secs(3);

pub(crate) struct OneWayLinks {
    ctx: Arc<Context>,
    /// The time since which each node has had a one-way link.
    since: BTreeMap<NodeId, Instant>,
}

impl OneWayLinks {
    pub(crate) fn new(ctx: Arc<Context>) -> Self {
        OneWayLinks {
            ctx,
            since: BTreeMap::new(),
        }
    }
}

impl Controller for OneWayLinks {
    const NAME: &'static str = "one-way-links";

    async fn step(&mut self) -> Result<Next, ReadError> {
        let (now, found) = (Instant::now(), half_linked(&self.ctx));
        self.since.retain(|node, _| found.contains(node));
        for node in found {
            self.since.entry(node).or_insert(now);
        }
        let lasts = |since: Instant| now.saturating_duration_since(since) >= ONE_WAY_GRACE;
        let lasting = self.since.iter().filter(|(_, since)| lasts(**since));
        self.ctx
            .half_linked
            .set(lasting.map(|(node, _)| *node).collect());
        Ok(Next::Beat(CHECK_INTERVAL))
    }
}

/// Returns both ends of every asymmetric link, which works in only one direction.
fn half_linked(ctx: &Context) -> BTreeSet<NodeId> {
    let Some(links) = ctx.transport() else {
        return BTreeSet::new();
    };
    let (nodes, view) = (ctx.nodes(), links.alive());
    let calls = |node| links.has_incoming_link(node);
    let mut found = BTreeSet::new();
    for (place, one) in nodes.iter().enumerate() {
        for other in nodes.iter().skip(place + 1) {
            let there = sees(&view, *one, *other, calls);
            let back = sees(&view, *other, *one, calls);
            if there.is_some() && back.is_some() && there != back {
                found.extend([*one, *other]);
            }
        }
    }
    found
}

/// Whether `from` can reach `to`, or `None` if this node does not know. `calls` returns whether a node has an
/// inbound connection to this node.
fn sees(view: &View, from: NodeId, to: NodeId, calls: impl Fn(NodeId) -> bool) -> Option<bool> {
    if from == view.node {
        return Some(view.sees(to));
    }
    let mut sightings = view.sightings.iter();
    match sightings.find(|sighting| sighting.node == from) {
        Some(sighting) => Some(sighting.sees.as_ref()?.contains(&to)),
        None if to == view.node => Some(calls(from)),
        None => None,
    }
}

#[cfg(test)]
mod tests {
    use accord_transport::Sighting;

    use super::*;

    #[test]
    fn what_each_node_knows_of_who_reaches_whom() {
        let sighting = |node, sees: &[NodeId]| Sighting {
            node,
            sees: Some(sees.into()),
        };
        // Node 1 does not reach node 3, which reaches it.
        let view = View {
            node: 1,
            sightings: vec![sighting(2, &[1, 3])],
        };
        let check = |view: &View, from, to, expected| {
            assert_eq!(
                sees(view, from, to, |node| node == 3),
                expected,
                "{from} {to}"
            );
        };
        check(&view, 1, 2, Some(true));
        check(&view, 2, 1, Some(true));
        check(&view, 1, 3, Some(false));
        check(&view, 3, 1, Some(true));
        check(&view, 2, 3, Some(true));
        check(&view, 3, 2, None);
        let view = View {
            node: 3,
            sightings: vec![sighting(1, &[2]), sighting(2, &[1, 3])],
        };
        check(&view, 3, 1, Some(true));
        check(&view, 1, 3, Some(false));
    }
}
