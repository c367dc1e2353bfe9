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
use crate::history::workers::RestoredLease;
use crate::workload::changes::requests::Request;
use crate::workload::context::Context;

/// An agent of its own, so that no worker takes the job.
pub(crate) const AGENT: &str = "keep";
/// The longest lease.
const LEASE_MS: u64 = 3_600_000;
const WAIT_MS: u64 = 2_000;
/// A claim whose response is lost keeps its job for an hour, so each claim needs a new one.
const CLAIMS_MAX: u32 = 10;
/// The time for a restored cluster to refuse the lease, and then to offer its job.
const RESTORED_WITHIN: Duration = Duration::from_secs(60);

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
        if let Some(claim) = claim(session, channel).await {
            session.context.workers.kept.get_or_init(|| KeptLease {
                channel: channel.clone(),
                job: claim.job,
                secret: claim.lease,
            });
            return;
        }
    }
}

/// Tries the original's lease in a restored cluster, resumes that cluster, and claims the job again.
///
/// Returns none if the restored cluster does not have the job.
pub async fn probe(
    original: &Context,
    restored: &Arc<Context>,
) -> Result<Option<RestoredLease>, String> {
    let Some(kept) = original.workers.kept.get() else {
        return Ok(None);
    };
    let (session, path) = (
        &mut Session::new(restored, 0),
        job_path(&kept.channel, &kept.job),
    );
    let refusing = async {
        if let Err(failure) = session
            .settle(&Request::get(path.clone()), None)
            .await
            .result
        {
            let is_absent = failure.status() == Some(404);
            return is_absent.then_some(None).ok_or(failure);
        }
        let resume = Request {
            method: "POST",
            ..Request::get("/api/cluster/resume".to_owned())
        };
        session.settle(&resume, None).await.result?;
        let append = Request::post(format!("{path}/append"), json!({"index": 0, "text": "old"}));
        match session.settle(&append, Some(&kept.secret)).await.result {
            Err(failure) if !is_lease_lost(&failure) => Err(failure),
            result => Ok(Some(result.is_ok())),
        }
    };
    let is_accepted = match timeout(RESTORED_WITHIN, Box::pin(refusing)).await {
        Ok(Ok(Some(is_accepted))) => is_accepted,
        Ok(Ok(None)) => return Ok(None),
        failure => return Err(format!("trying an old lease of {path}: {failure:?}")),
    };
    let claiming = async {
        while (claim(session, &kept.channel).await).is_none_or(|claim| claim.job != kept.job) {}
    };
    Ok(Some(RestoredLease {
        is_accepted,
        is_job_claimed: timeout(RESTORED_WITHIN, Box::pin(claiming)).await.is_ok(),
    }))
}

async fn claim(session: &mut Session, channel: &ChannelRef) -> Option<Claim> {
    let request = claim_request(&channel.server, AGENT, WAIT_MS, LEASE_MS);
    session.expect(&request, &[]).await.result.ok()?.json().ok()
}
