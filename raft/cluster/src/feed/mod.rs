//! How a node that holds no replica of a channel receives its messages: it asks a node that does for what comes after
//! the last one it had, and is answered as soon as there is something.
//!
//! The cursor lives here, so another replica can go on where one failed, and nothing is missed or
//! seen twice.

pub(crate) mod heads;
pub(crate) mod wire;

use std::sync::Arc;
use std::time::Duration;

use accord_machine::Committed;
use accord_machine::Message;
use accord_runtime::pause;
use accord_storage::GroupId;
use tokio::sync::oneshot;
use uuid::Uuid;

use crate::api::Channel;
use crate::context::Context;
use crate::kind;
use crate::messages;
use wire::FeedRequest;
use wire::WAIT_MAX;

/// Pause before another replica is asked after one has failed. It doubles with each failure in a row.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
const RETRY_PAUSE_MAX: Duration = Duration::from_millis(800);

/// Delivers everything after `after` until `hold` is dropped or the node stops.
pub(crate) async fn run(
    ctx: Arc<Context>,
    channel: Arc<Channel>,
    mut after: u64,
    hold: oneshot::Receiver<()>,
) {
    let mut stopping = ctx.stopping.subscribe();
    let follow = async {
        let (mut turn, mut retry_pause) = (0, RETRY_PAUSE);
        loop {
            let answer = ask(&ctx, &channel, after, turn).await;
            if answer.is_some() {
                retry_pause = RETRY_PAUSE;
            }
            match answer {
                Some(messages) if !messages.is_empty() => {
                    match deliver(&ctx, &channel, after, messages) {
                        Some(last) => after = last,
                        None => pause(RETRY_PAUSE).await,
                    }
                }
                // Nothing new there for a while: another replica may know more.
                Some(_) => turn += 1,
                None => {
                    turn += 1;
                    pause(retry_pause).await;
                    retry_pause = RETRY_PAUSE_MAX.min(retry_pause * 2);
                }
            }
        }
    };
    tokio::select! {
        () = follow => {}
        _ = hold => {}
        _ = stopping.wait_for(|stopping| *stopping) => {}
    }
}

async fn ask(ctx: &Context, channel: &Channel, after: u64, turn: usize) -> Option<Vec<Message>> {
    let up = ctx.readable(GroupId(channel.group), &channel.replicas);
    // Not the preferred leader first: it has enough to do.
    let node = up.get((up.len().saturating_sub(1) + turn) % up.len().max(1))?;
    let request = FeedRequest {
        group: channel.group,
        after,
        wait_ms: u32::try_from(WAIT_MAX.as_millis()).unwrap_or(u32::MAX),
    };
    let deadline = WAIT_MAX + Duration::from_secs(5);
    let call = ctx
        .peer(*node)?
        .call(kind::FEED, request.encode(), deadline);
    let answer = call.await.ok()?;
    messages::decode_answer(&answer)
        .ok()
        .map(|found| found.messages)
}

/// Answers the new cursor. What is not the next in order is not delivered, but asked for again.
fn deliver(ctx: &Context, channel: &Channel, after: u64, messages: Vec<Message>) -> Option<u64> {
    let first = messages.first()?;
    let gapless = messages
        .iter()
        .zip(after + 1..)
        .all(|(message, seq)| message.seq == seq);
    if !gapless {
        tracing::error!(channel = %Uuid::from_bytes(channel.id), after, "a feed had a gap");
        return None;
    }
    let last = after + messages.len() as u64;
    let batch = Committed {
        first_seq: first.seq,
        timestamp_ms: first.timestamp_ms,
        messages,
    };
    let group = GroupId(channel.group);
    ctx.deliver(group, batch);
    Some(last)
}
