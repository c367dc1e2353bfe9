//! Posts the pending records, many at a time and yet in order.
//!
//! A socket cannot do this: it has one author, and a refused send does not stop the ones behind it. So a window
//! of posts goes out on as many connections, each with `If-Match` on the seq that its predecessor will get. A
//! post that overtakes its predecessor, or follows a refused one, is answered 412 and goes out again with the
//! next window. Its idempotency key makes that safe whatever became of the first attempt.
//!
//! The proof of order needs the import to be the only writer: another client's message can take the seq of a
//! post, and so let its successors pass. From the first sign of that, posts go one at a time.

use super::plan::Plan;
use crate::cli::client::channel::Channel;
use crate::cli::client::channel::Message;
use crate::cli::client::error::Error;
use crate::cli::client::http::CONNECTIONS_MAX;
use crate::cli::client::http::Call;
use crate::cli::client::output::note;
use crate::cli::client::progress::Progress;

pub async fn write(channel: &Channel<'_>, mut plan: Plan<'_>) -> Result<(), Error> {
    let total = plan.pending.len();
    let mut progress = Progress::new("imported", total as u64);
    let mut retry = channel.nodes.retry();
    let mut window = 1;
    let mut highest_seq = 0;
    let mut was_limited = false;
    while !plan.pending.is_empty() {
        let (written, failure) = post(channel, &next_calls(channel, &plan, window)).await;
        for message in &written {
            if message.seq < highest_seq {
                let place = plan.records[plan.pending[0]].place;
                note(&format!(
                    "{place} is out of order, as message {}",
                    message.seq
                ));
            }
            highest_seq = highest_seq.max(message.seq);
            plan.acknowledge(message);
        }
        if !written.is_empty() {
            retry = channel.nodes.retry();
        }
        let done = total - plan.pending.len();
        progress.update(done as u64);
        window = match &failure {
            None => window * 2,
            // A node's scheduler reorders some post of most windows, whatever their size. That is a reason to
            // send fewer only where refused posts use up a rate limit.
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
            Some(429) if !was_limited => {
                note(&format!(
                    "slowing down (an API key has no rate limit): {error}"
                ));
                was_limited = true;
            }
            _ => {}
        }
        if let Err(error) = retry.after(error).await {
            note(&format!(
                "stopped after {done} of {total} messages; run the command again to continue"
            ));
            return Err(error.context(plan.records[plan.pending[0]].place.to_string()));
        }
    }
    Ok(())
}

/// At least one: the parent of the first pending record is never pending.
fn next_calls(channel: &Channel<'_>, plan: &Plan<'_>, window: usize) -> Vec<Call> {
    let calls = plan
        .pending
        .iter()
        .map_while(|index| plan.call(channel, *index));
    match plan.exclusive_head {
        Some(head) => calls
            .take(window)
            .zip(head..)
            .map(|(call, expected)| call.header("if-match", format!("\"{expected}\"")))
            .collect(),
        None => calls.take(1).collect(),
    }
}

/// The messages up to the first post that failed, and its error.
async fn post(channel: &Channel<'_>, calls: &[Call]) -> (Vec<Message>, Option<Error>) {
    let node = channel.nodes.current();
    let mut written = Vec::with_capacity(calls.len());
    for answer in node.fetch_all(calls).await {
        match answer {
            Ok(response) => written.push(response.into_body()),
            Err(error) => return (written, Some(error)),
        }
    }
    (written, None)
}
