//! Feeds: a node without a replica of a channel receives its messages by long-polling a node that has one.
//!
//! The polling node owns the cursor, so it can fail over to another replica without gaps or duplicates.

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

/// The initial backoff before trying another replica after a failure. It doubles with each consecutive
/// failure.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
const RETRY_PAUSE_MAX: Duration = Duration::from_millis(800);

/// Delivers all messages after `after`, until the sender of `hold` is dropped or the node stops.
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
            let answer = long_poll(&ctx, &channel, after, turn).await;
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
                // The long poll returned no messages. Try another replica, which may be further ahead.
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

async fn long_poll(
    ctx: &Context,
    channel: &Channel,
    after: u64,
    turn: usize,
) -> Option<Vec<Message>> {
    let up = ctx.readable(GroupId(channel.group), &channel.replicas);
    // Start with the last replica: the first is the preferred leader, which has the most load.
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
    messages::decode_response(&answer)
        .ok()
        .map(|found| found.messages)
}

/// Delivers the messages and returns the new cursor. Returns `None` and delivers nothing if they have a gap;
/// the caller then requests them again.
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
