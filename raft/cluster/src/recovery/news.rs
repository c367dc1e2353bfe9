//! Notifies the other nodes whether to count on this one. As long as it recovers, they go on in all channels as if it
//! were gone: what it would refuse holds up nobody.

use std::sync::Arc;
use std::time::Duration;

use accord_runtime::pause;
use accord_storage::vital;
use accord_transport::NodeId;
use bytes::Bytes;

use super::state::Recovery;
use crate::kind;
use crate::witness::Witness;

/// How long another node may take to answer, and the pause before the next attempt.
const REPORT_DEADLINE: Duration = Duration::from_secs(2);
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Sends the request to one node, until that node has answered or cannot be reached.
pub(crate) fn report(recovery: &Arc<Recovery>, witness: &Arc<Witness>, node: NodeId) {
    if recovery.incarnation() == 0 {
        return;
    }
    let (recovery, witness) = (Arc::clone(recovery), Arc::clone(witness));
    let reporting = async move {
        let ctx = &witness.ctx;
        while let Some(peer) = ctx.peer(node).filter(|peer| peer.is_up()) {
            // Its only source cannot go on without it.
            let is_needed = witness.sole_source().is_some();
            let is_out = !is_needed && recovery.is_out();
            let body = Bytes::copy_from_slice(&[u8::from(is_out)]);
            let reported = peer.call(kind::RECOVERS, body, REPORT_DEADLINE);
            let is_delivered = reported.await.is_ok() && (is_needed || is_out == recovery.is_out());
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
