//! Notifies peers whether this node is recovering. During its recovery, they treat it as down in all
//! channels, so that no group waits for requests that it would reject.

use std::sync::Arc;
use std::time::Duration;

use accord_machine::directory::FIRST_LEVEL;
use accord_runtime::pause;
use accord_runtime::vital;
use accord_transport::NodeId;

use crate::health::recovery::Recovery;
use crate::rpc::Request;
use crate::rpc::format::Bincode;
use crate::rpc::format::Empty;
use crate::witness::Witness;

/// The timeout for a report, and the delay before a retry.
const REPORT_DEADLINE: Duration = Duration::from_secs(2);
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Reports whether the sender is recovering from the loss of its disk.
pub(crate) struct ReportRecovery;

impl Request for ReportRecovery {
    const KIND: u8 = 23;
    const LEVEL: u32 = FIRST_LEVEL;
    type Body = Bincode<bool, 8>;
    type Response = Empty;
}

/// Spawns a task that sends this node's recovery status to a peer, retrying until the peer responds or
/// disconnects. A complete node sends it too, because the peer may remember a status from before its restart.
pub(crate) fn report(recovery: &Arc<Recovery>, witness: &Arc<Witness>, node: NodeId) {
    let (recovery, witness) = (Arc::clone(recovery), Arc::clone(witness));
    let reporting = async move {
        let ctx = &witness.ctx;
        while let Some(peer) = ctx.peer(node).filter(|peer| peer.is_up()) {
            // After `accord recover`, the source node needs this node to form a quorum.
            let is_needed = witness.sole_source().is_some();
            let is_excluded = !is_needed && recovery.is_excluded();
            let reported = ReportRecovery::call(&peer, &is_excluded, REPORT_DEADLINE);
            let is_delivered =
                reported.await.is_ok() && (is_needed || is_excluded == recovery.is_excluded());
            if is_delivered {
                return;
            }
            pause(RETRY_PAUSE).await;
            if ctx.is_stopping() {
                return;
            }
        }
    };
    tokio::spawn(vital::task("recovery-news", reporting));
}

/// Notifies the peers that this node participates in channels again.
pub(crate) fn resume_participation(recovery: &Arc<Recovery>, witness: &Arc<Witness>) {
    if recovery.resume_participation() {
        for node in witness.ctx.nodes() {
            report(recovery, witness, node);
        }
    }
}
