//! Feeds: a node without a replica of a channel receives its messages by long-polling a node that has one.
//!
//! The polling node owns the cursor, so it can fail over to another replica without gaps or duplicates.

pub(crate) mod heads;

use std::sync::Arc;
use std::time::Duration;

use accord_machine::Committed;
use accord_machine::Pos;
use accord_machine::channel;
use accord_machine::directory::moves;
use accord_machine::directory::moves::Placement;
use accord_runtime::pause;
use accord_storage::GroupId;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::api::Channel;
use crate::context::Context;
use crate::groups::disk_space;
use crate::rpc;
use crate::rpc::Request;
use crate::rpc::feed::Feed;
use crate::rpc::feed::FeedRequest;
use crate::rpc::feed::Follow;
use crate::rpc::feed::FollowRequest;
use crate::rpc::feed::Update;
use crate::rpc::feed::WAIT_MAX;

/// The initial backoff before trying another replica after a failure. It doubles with each consecutive
/// failure.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
const RETRY_PAUSE_MAX: Duration = Duration::from_millis(800);

/// The interval at which a feed that receives events reads the channel's placement again.
const PLACEMENT_INTERVAL: Duration = Duration::from_secs(1);

/// Delivers all events after `after`, until the sender of `hold` is dropped, a replica has moved to this node, or the
/// node stops.
pub(crate) async fn run(
    ctx: Arc<Context>,
    channel: Arc<Channel>,
    mut after: Pos,
    hold: oneshot::Receiver<()>,
) {
    let mut stopping = ctx.stopping.subscribe();
    let follow = async {
        let (mut turn, mut retry_pause) = (0, RETRY_PAUSE);
        let (mut placement, mut read_at) = (Placement::initial(&channel), None::<Instant>);
        let mut was_elsewhere = false;
        loop {
            if read_at.is_none_or(|at| at.elapsed() >= PLACEMENT_INTERVAL) {
                placement = moves::placement(&ctx.directory_rows(), &channel).unwrap_or(placement);
                read_at = Some(Instant::now());
                let is_here = placement.voters.contains(&ctx.node());
                was_elsewhere |= !is_here;
                if was_elsewhere && is_here && has_delivered_locally(&ctx, &channel, after) {
                    return;
                }
            }
            let answer = long_poll(&ctx, &channel, &placement, after, turn).await;
            match answer {
                Some(_) => retry_pause = RETRY_PAUSE,
                None => read_at = None,
            }
            match answer {
                Some(Update::Events(batch)) if batch.through > after => {
                    after = batch.through;
                    ctx.deliver(GroupId(channel.group), batch);
                }
                Some(Update::Skipped(head)) if head > after => {
                    after = head;
                    ctx.delivery.skipped(GroupId(channel.group), head);
                }
                // The long poll returned nothing. Try another replica, which may be further ahead.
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

/// Whether the local replica has delivered the events up to `pos`, and can deliver the next ones.
fn has_delivered_locally(ctx: &Context, record: &Channel, pos: Pos) -> bool {
    let row = ctx
        .store
        .state_row(GroupId(record.group), &channel::head_key())
        .ok();
    let head = row.and_then(|row| channel::decode_head(row.as_deref()).ok());
    head.is_some_and(|head| head.pos() >= pos) && !disk_space::is_full(ctx, ctx.node())
}

async fn long_poll(
    ctx: &Context,
    channel: &Channel,
    placement: &Placement,
    after: Pos,
    turn: usize,
) -> Option<Update> {
    let up = ctx.readable(GroupId(channel.group), &placement.voters);
    // Start with the last replica: the first is the preferred leader, which has the most load.
    let node = up.get((up.len().saturating_sub(1) + turn) % up.len().max(1))?;
    let peer = ctx.peer(*node)?;
    let (group, deadline) = (channel.group, WAIT_MAX + Duration::from_secs(5));
    let wait_ms = u32::try_from(WAIT_MAX.as_millis()).unwrap_or(u32::MAX);
    let request = FollowRequest {
        group,
        after,
        wait_ms,
    };
    match Follow::call(&peer, &request, deadline).await {
        Ok(update) => update.ok(),
        Err(rpc::Error::Unsupported(_)) => {
            let request = FeedRequest {
                group,
                after: after.seq,
                wait_ms,
            };
            let found = Feed::call(&peer, &request, deadline).await.ok()?.ok()?;
            Some(Update::Events(Committed::of_messages(
                after,
                found.messages,
            )))
        }
        Err(_) => None,
    }
}
