//! Posts the pending records concurrently while preserving their order.
//!
//! A WebSocket cannot do this: it has one author, and a rejected send does not stop the following ones.
//! Instead, a window of posts is sent with one connection per post. Each post has `If-Match` with the seq
//! that its predecessor will get. A post that overtakes its predecessor, or follows a rejected one, gets a
//! 412 and is retried in the next window. Its idempotency key makes the retry safe.
//!
//! Order is guaranteed only while the import is the sole writer: another client's message can take the seq of
//! a post and let that post's successors through. Once the import detects another writer, it posts one
//! message at a time.

use super::changes;
use super::plan::Plan;
use crate::channel::Channel;
use crate::error::Error;
use crate::http::CONNECTIONS_MAX;
use crate::http::Request;
use crate::message::Message;
use crate::output::note;
use crate::progress::Progress;

pub async fn write(channel: &Channel<'_>, mut plan: Plan<'_>) -> Result<(), Error> {
    let total = plan.pending.len();
    let written = async {
        post_pending(channel, &mut plan).await?;
        changes::react_and_delete(channel, &plan.unfinished).await
    };
    written.await.inspect_err(|_| {
        note(&format!(
            "stopped after {} of {total} messages; run the command again to continue",
            total - plan.pending.len()
        ));
    })
}

async fn post_pending(channel: &Channel<'_>, plan: &mut Plan<'_>) -> Result<(), Error> {
    end_streams(channel, plan).await?;
    let total = plan.pending.len();
    let mut progress = Progress::new("imported", total as u64);
    let mut retry = channel.nodes.retry();
    let mut window = 1;
    let mut highest_seq = 0;
    let mut was_limited = false;
    while !plan.pending.is_empty() {
        let (written, failure) = post(channel, &next_requests(channel, plan, window)).await;
        for message in &written {
            if message.seq < highest_seq {
                let location = plan.records[plan.pending[0]].location;
                note(&format!(
                    "{location} is out of order, as message {}",
                    message.seq
                ));
            }
            highest_seq = highest_seq.max(message.seq);
            plan.acknowledge(message);
        }
        end_streams(channel, plan).await?;
        if !written.is_empty() {
            retry = channel.nodes.retry();
        }
        let done = total - plan.pending.len();
        progress.update(done as u64);
        window = match &failure {
            None => window * 2,
            // A node's scheduler reorders a post in most windows of any size. Shrink the window for that
            // only if rejected posts use up a rate limit.
            Some(error) if error.status() == Some(412) && !was_limited => window * 2,
            Some(_) => window.midpoint(written.len()),
        }
        .clamp(1, CONNECTIONS_MAX);
        let Some(error) = failure else { continue };
        match error.status() {
            Some(412) if !written.is_empty() => continue,
            Some(412) if plan.exclusive_head.is_some() => {
                note("another client writes to the channel; continuing one message at a time");
                plan.exclusive_head = None;
                continue;
            }
            Some(400 | 410 | 501) if plan.forget_supersedes() => continue,
            Some(410) if error.is_trimmed() && plan.forget_root() => continue,
            Some(429) if !was_limited => {
                note(&format!(
                    "slowing down (an API key has no rate limit): {error}"
                ));
                was_limited = true;
            }
            _ => {}
        }
        if let Err(error) = retry.wait_after(error).await {
            return Err(error.context(plan.records[plan.pending[0]].location.to_string()));
        }
    }
    Ok(())
}

/// Completes the streamed messages at once, because the cluster interrupts a stream that is idle.
async fn end_streams(channel: &Channel<'_>, plan: &mut Plan<'_>) -> Result<(), Error> {
    for (record, seq) in std::mem::take(&mut plan.open_streams) {
        changes::append_text(channel, record, seq).await?;
    }
    Ok(())
}

/// Builds the next window of requests. It is never empty, because the parent of the first pending record is
/// never pending.
fn next_requests(channel: &Channel<'_>, plan: &Plan<'_>, window: usize) -> Vec<Request> {
    let requests = plan
        .pending
        .iter()
        .map_while(|index| plan.request(channel, *index));
    match plan.exclusive_head {
        Some(head) => requests
            .take(window)
            .zip(head..)
            .map(|(request, expected)| request.header("if-match", format!("\"{expected}\"")))
            .collect(),
        None => requests.take(1).collect(),
    }
}

/// Returns the messages written before the first failed post, and that post's error.
async fn post(channel: &Channel<'_>, requests: &[Request]) -> (Vec<Message>, Option<Error>) {
    let node = channel.nodes.current();
    let mut written = Vec::with_capacity(requests.len());
    for response in node.fetch_all(requests).await {
        match response {
            Ok(response) => written.push(response.into_body()),
            Err(error) => return (written, Some(error)),
        }
    }
    (written, None)
}
