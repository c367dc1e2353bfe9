//! Holds one lease for the whole run, so that every backup has a lease that a restore must end.
//!
//! The workers' own leases would expire before a restored cluster has started, which would prove nothing.

use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use tokio::time::timeout;

use super::worker::Claim;
use super::{Session, claim_request, is_lease_lost, job_path};
use crate::client::wire::ChannelRef;
use crate::workload::changes::requests::Request;
use crate::workload::context::Context;

/// An agent of its own, so that no worker takes the job.
pub(crate) const AGENT: &str = "keep";
/// The longest lease.
const LEASE_MS: u64 = 3_600_000;
const WAIT_MS: u64 = 2_000;
/// A claim whose response is lost keeps its job for an hour, so each claim needs a new one.
const CLAIMS_MAX: u32 = 10;
const PROBE_WITHIN: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub(super) struct KeptLease {
    channel: ChannelRef,
    job: String,
    secret: String,
}

pub(super) async fn acquire(session: &mut Session, channel: &ChannelRef) {
    for number in 0..CLAIMS_MAX {
        let body = json!({"message": format!("/{AGENT} {number}")});
        session.post(channel, body).await;
        let request = claim_request(&channel.server, AGENT, WAIT_MS, LEASE_MS);
        let response = session.expect(&request, &[]).await.result.ok();
        if let Some(claim) = response.and_then(|it| it.json::<Claim>().ok()) {
            session.context.workers.kept.get_or_init(|| KeptLease {
                channel: channel.clone(),
                job: claim.job,
                secret: claim.lease,
            });
            return;
        }
    }
}

/// Returns whether a restored cluster accepts the original's lease, or none if it does not have the job.
pub async fn probe(original: &Context, restored: &Arc<Context>) -> Result<Option<bool>, String> {
    let Some(kept) = original.workers.kept.get() else {
        return Ok(None);
    };
    let session = &mut Session::new(restored, 0);
    let path = job_path(&kept.channel, &kept.job);
    let probing = async {
        let job = Request::get(path.clone());
        if let Err(failure) = session.settle(&job, None).await.result {
            let is_absent = failure.status() == Some(404);
            return is_absent.then_some(None).ok_or(failure);
        }
        let append = Request::post(format!("{path}/append"), json!({"index": 0, "text": "old"}));
        match session.settle(&append, Some(&kept.secret)).await.result {
            Err(failure) if !is_lease_lost(&failure) => Err(failure),
            result => Ok(Some(result.is_ok())),
        }
    };
    match timeout(PROBE_WITHIN, Box::pin(probing)).await {
        Ok(Ok(is_accepted)) => Ok(is_accepted),
        failure => Err(format!("trying an old lease of {path}: {failure:?}")),
    }
}
