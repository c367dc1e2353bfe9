//! The final steps of the `workers` workload: it waits for all jobs to end, and reads the channels from every node.
//!
//! A step that does not finish in time leaves its record out, or records what it last saw. The checker judges that.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use serde_json::json;
use tokio::time::timeout;

use super::changes::{eventually, unix_ms};
use super::patience::Patience;
use crate::client::wire::ChannelRef;
use crate::history::Ending;
use crate::history::changes::Message;
use crate::history::workers::{Entry, Final, InterventionKind, Job};
use crate::wait::{moment, wait_until};
use crate::workload::context::{Context, NodeAddress};
use crate::workload::rest::PAGE_MAX;
use crate::workload::workers::{Session, cancel_request, keeper, retention_request};

const ATTEMPT_PAUSE: Duration = Duration::from_millis(200);
/// Longer than any lease, sleep or backoff of the workload. Only a wrong clock sets a deadline that far ahead.
const STRANDED_MS: u64 = 35_000;

/// Call this before the last erasure, because a job that ends leaves text to erase.
pub async fn finish(context: &Arc<Context>, ending: &Ending, seed: u64) {
    let within = Patience::after_healing(ending).replies;
    let channels = context.workers.channels();
    let waits = channels.iter().map(|channel| async move {
        let session = &mut Session::new(context, seed);
        let _ = timeout(within, Box::pin(await_jobs(session, channel))).await;
        let request = retention_request(channel, json!({}));
        let _ = timeout(within, Box::pin(session.expect(&request, &[]))).await;
    });
    join_all(waits).await;
}

/// Reads every channel from every node, once its follower has received everything.
pub async fn look(context: &Arc<Context>, ending: &Ending, seed: u64) {
    let patience = Patience::after_healing(ending);
    let channels = context.workers.channels();
    let looks = channels.iter().map(|channel| async move {
        let session = &mut Session::new(context, seed);
        // A replay may skip a change, but never a message. So the follower must reach this one.
        let posting = Box::pin(session.post(channel, json!({"message": "the end"})));
        let head = timeout(patience.caught_up, posting).await.ok()??["seq"].as_u64()?;
        let has_arrived = || async {
            context
                .workers
                .cursor(channel)
                .is_some_and(|it| it.seq >= head)
        };
        eventually(patience.streams, has_arrived).await;
        for node in context.nodes() {
            let read = || Box::pin(read_final(context, node, channel, head));
            let found = wait_until("the final read", patience.caught_up, read).await;
            session.record(Entry::Final(found.ok()?));
        }
        Some(())
    });
    join_all(looks).await;
}

async fn await_jobs(session: &mut Session, channel: &ChannelRef) {
    loop {
        let node = session.context.pick_node(&mut session.rng);
        if let Ok(mut jobs) = jobs(&session.context, node, channel).await {
            jobs.retain(|job| !job.state.has_ended());
            if jobs.is_empty() {
                return;
            }
            for job in jobs.iter().filter(|job| is_stranded(job)) {
                let request = cancel_request(channel, &job.id);
                let kind = InterventionKind::CancelStranded;
                session.intervene(&job.id, kind, &request).await;
            }
        }
        moment(ATTEMPT_PAUSE).await;
    }
}

fn is_stranded(job: &Job) -> bool {
    let next_attempt_at = match job.waits_for.as_deref() {
        Some("reply") => None,
        _ => job.next_attempt_at,
    };
    let deadline = next_attempt_at.max(job.lease_expires_at);
    deadline.unwrap_or(job.created_at) > unix_ms() + STRANDED_MS
}

async fn jobs(
    context: &Context,
    node: NodeAddress,
    channel: &ChannelRef,
) -> Result<Vec<Job>, String> {
    let first = format!("{}/jobs?limit={PAGE_MAX}", channel.path());
    let listed = context.api(node).all_pages::<Job>(&first).await;
    let mut jobs = listed.map_err(|error| error.to_string())?;
    jobs.retain(|job| job.agent != keeper::AGENT);
    Ok(jobs)
}

/// Reads the messages up to `head` from the node's own state. A late answer to a question may follow them.
async fn read_final(
    context: &Context,
    node: NodeAddress,
    channel: &ChannelRef,
    head: u64,
) -> Result<Final, String> {
    let (api, path) = (context.api(node), channel.messages());
    let (mut messages, mut before) = (Vec::<Message>::new(), head + 1);
    loop {
        let target = format!("{path}?before={before}&limit={PAGE_MAX}&consistency=stale");
        let page = api
            .get(&target)
            .await
            .and_then(|it| it.json::<Vec<Message>>());
        let page = page.map_err(|error| error.to_string())?;
        match page.iter().map(|message| message.seq).min() {
            Some(oldest) if oldest < before => before = oldest,
            _ => break,
        }
        messages.extend(page);
    }
    messages.sort_by_key(|message| message.seq);
    if messages.last().is_none_or(|last| last.seq < head) {
        return Err(format!("node {} lacks message {head}", node.id));
    }
    Ok(Final {
        channel: channel.channel.clone(),
        node: node.id,
        messages,
        jobs: jobs(context, node, channel).await?,
    })
}
