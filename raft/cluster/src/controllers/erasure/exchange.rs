//! Exchanges reports and lists of changed groups with the peers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use accord_runtime::lock::lock;
use accord_transport::NodeId;
use accord_transport::Peer;
use accord_transport::Rejection;
use bincode::Decode;
use bytes::Bytes;
use futures_util::future::join_all;

use super::CHECK_INTERVAL;
use super::Erasure;
use super::wire;
use super::wire::AskErasure;
use super::wire::Changes;
use super::wire::Cursor;
use super::wire::Question;
use super::wire::Report;
use crate::api::ReadError;
use crate::api::storage_error;
use crate::controllers::runner::Controller;
use crate::controllers::runner::Next;
use crate::rpc::Request;

/// The timeout for a peer's response.
const DEADLINE: Duration = Duration::from_secs(3);

/// Sends this node's report to each peer whenever it has changed. A peer that restarts gets it in response to
/// its own first report.
pub(crate) struct SendReports {
    erasure: Arc<Erasure>,
    sent: BTreeMap<NodeId, Report>,
}

impl SendReports {
    pub(crate) async fn start(erasure: Arc<Erasure>) -> Self {
        erasure.wait_for_level().await;
        SendReports {
            erasure,
            sent: BTreeMap::new(),
        }
    }
}

impl Controller for SendReports {
    const NAME: &'static str = "erasure-reports";

    async fn step(&mut self) -> Result<Next, ReadError> {
        let SendReports { erasure, sent } = self;
        let report = erasure.report();
        let mut peers = erasure.ctx.peers();
        peers.retain(|peer| {
            sent.get(&peer.node())
                .is_none_or(|it| !it.has_same_content(&report))
        });
        sent.retain(|node, _| peers.iter().all(|peer| peer.node() != *node));
        sent.extend(erasure.send_reports(&peers).await);
        Ok(Next::Beat(CHECK_INTERVAL))
    }
}

impl Erasure {
    pub(crate) async fn serve(
        self: Arc<Self>,
        from: NodeId,
        question: Question,
    ) -> Result<Bytes, Rejection> {
        let response = match question {
            Question::Report(report) => {
                self.receive_report(from, report);
                wire::encode(&self.report())
            }
            Question::Changes(cursor) => {
                wire::encode(&self.changes(cursor).await.map_err(Rejection::of)?)
            }
        };
        Ok(response.into())
    }

    /// Exchanges reports with those of `peers` that are up. Returns the report that each one has received.
    pub(super) async fn send_reports(&self, peers: &[Peer]) -> Vec<(NodeId, Report)> {
        let exchanges = peers.iter().map(|peer| async move {
            let report = self.report();
            let response = ask(peer, &Question::Report(report.clone())).await?;
            self.receive_report(peer.node(), response);
            Some((peer.node(), report))
        });
        join_all(exchanges).await.into_iter().flatten().collect()
    }

    /// Returns the groups that have changed on a node since `cursor`, or `None` if the node does not respond.
    pub(super) async fn changes_on(&self, node: NodeId, cursor: Option<Cursor>) -> Option<Changes> {
        match self.ctx.peer(node) {
            Some(peer) => ask(&peer, &Question::Changes(cursor)).await,
            None => self.changes(cursor).await.ok(),
        }
    }

    async fn changes(&self, cursor: Option<Cursor>) -> Result<Changes, ReadError> {
        // A review is queued before its entry is acknowledged, but listed only once it is written.
        self.ctx
            .store
            .erasure_cutoff()
            .await
            .map_err(storage_error)?;
        let process = self.process;
        let place = cursor.filter(|it| it.process == process).map(|it| it.place);
        let (groups, next) = self.ctx.store.changed_groups(place.unwrap_or(u64::MAX));
        Ok(Changes {
            groups: place
                .and(groups)
                .map(|groups| groups.iter().map(|group| group.0).collect()),
            next: Cursor {
                process,
                place: next,
            },
        })
    }

    fn receive_report(&self, from: NodeId, report: Report) {
        self.learn_requests(&report.requested);
        let mut state = lock(&self.state);
        // A response can arrive after a later request of the same peer.
        if state
            .reports
            .get(&from)
            .is_none_or(|known| !report.is_older_than(known))
        {
            state.reports.insert(from, report);
        }
    }
}

async fn ask<T: Decode<()>>(peer: &Peer, request: &Question) -> Option<T> {
    if !peer.is_up() {
        return None;
    }
    let response = AskErasure::call(peer, request, DEADLINE);
    wire::decode(&response.await.ok()?).ok()
}
