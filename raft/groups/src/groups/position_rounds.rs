//! Batches the requests for a peer's log position in single groups. When many sockets subscribe at once, each peer
//! gets one request at a time, for all of their channels.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::Mutex;
use std::time::Duration;

use accord_runtime::lock::lock;
use accord_runtime::vital;
use accord_storage::GroupId;
use accord_transport::NodeId;
use accord_transport::Peer;
use tokio::sync::oneshot;

use crate::rpc::positions::POSITIONS_MAX;
use crate::rpc::positions::PositionReport;
use crate::rpc::positions::fetch;

/// The timeout for one round, close to the failure detection timeout.
const DEADLINE: Duration = Duration::from_secs(1);

type Waiting = BTreeMap<GroupId, Vec<oneshot::Sender<PositionReport>>>;

/// The callers that wait for each peer's next round. A peer has an entry while a task runs its rounds.
#[derive(Default)]
pub(crate) struct PositionRounds(Mutex<BTreeMap<NodeId, Waiting>>);

impl PositionRounds {
    /// Returns a position that the peer reads after this call. Returns `None` if the request fails, or if the next
    /// round is full.
    pub async fn fetch(self: &Arc<Self>, peer: &Peer, group: GroupId) -> Option<PositionReport> {
        let (sender, receiver) = oneshot::channel();
        {
            let mut peers = lock(&self.0);
            let waiting = peers.entry(peer.node()).or_insert_with(|| {
                tokio::spawn(vital::task("positions", Arc::clone(self).run(peer.clone())));
                Waiting::new()
            });
            if waiting.len() >= POSITIONS_MAX {
                return None;
            }
            waiting.entry(group).or_default().push(sender);
        }
        receiver.await.ok()
    }

    async fn run(self: Arc<Self>, peer: Peer) {
        while let Some(waiting) = self.next_round(peer.node()) {
            let groups: Vec<_> = waiting.keys().copied().collect();
            let reports = fetch(&peer, &groups, DEADLINE).await.unwrap_or_default();
            for (senders, report) in waiting.into_values().zip(reports) {
                for sender in senders {
                    // The caller may have a majority already.
                    let _ = sender.send(report);
                }
            }
        }
    }

    fn next_round(&self, node: NodeId) -> Option<Waiting> {
        let mut peers = lock(&self.0);
        let waiting = std::mem::take(peers.get_mut(&node)?);
        if waiting.is_empty() {
            peers.remove(&node);
            return None;
        }
        Some(waiting)
    }
}
