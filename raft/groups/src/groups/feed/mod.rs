//! Feeds: a node without a replica of a channel receives its messages by long-polling a node that has one.
//!
//! The polling node owns the cursor, so it can fail over to another replica without gaps or duplicates. While the
//! channel is idle, the feed stops polling and waits for a watch to fire ([`idle`]).

mod heads;
mod idle;
mod watches;
pub mod wire;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering;
use std::time::Duration;

use accord_machine::Committed;
use accord_machine::Pos;
use accord_machine::directory::moves;
use accord_machine::directory::moves::Placement;
use accord_runtime::pause;
use accord_storage::GroupId;
use accord_transport::NodeId;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::api::Channel;
use crate::context::Context;
use crate::groups::disk_space;
use crate::groups::stored;
use crate::rpc;
use crate::rpc::Request;
use crate::rpc::feed::Feed;
use crate::rpc::feed::FeedRequest;
use crate::rpc::feed::Follow;
use crate::rpc::feed::FollowRequest;
use crate::rpc::feed::Update;
use crate::rpc::feed::WAIT_MAX;
use crate::witness::Witness;
use heads::FeedHeads;
use idle::IdleFeeds;
use watches::WatchLists;
use wire::WATCH_LEVEL;
use wire::Watch;

/// The initial backoff before trying another replica after a failure. It doubles with each consecutive
/// failure.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
const RETRY_PAUSE_MAX: Duration = Duration::from_millis(800);

/// The interval at which a feed that receives events reads the channel's placement again.
const PLACEMENT_INTERVAL: Duration = Duration::from_secs(1);

/// The state of this node's feeds, and of the peers' feeds that it serves.
#[derive(Default)]
pub struct Feeds {
    pub heads: FeedHeads,
    pub(crate) watches: WatchLists,
    idle: Arc<IdleFeeds>,
    /// The number of long polls that this node has sent for single channels.
    polls: AtomicU64,
}

impl Feeds {
    /// Makes the idle feeds of a group read its placement again.
    pub fn placement_changed(&self, group: GroupId) {
        self.idle.wake(group);
    }

    pub fn polls(&self) -> u64 {
        self.polls.load(Ordering::Relaxed)
    }

    /// Removes the state of the peers' feeds that have ended.
    pub fn prune(&self) {
        let now = Instant::now();
        self.watches.prune(now);
        self.heads.prune(now);
    }
}

/// Delivers all events after `after`, until the sender of `hold` is dropped, a replica has moved to this node, or the
/// node stops.
pub async fn run(
    ctx: Arc<Context>,
    feeds: Arc<Feeds>,
    witness: Arc<Witness>,
    channel: Arc<Channel>,
    after: Pos,
    hold: oneshot::Receiver<()>,
) {
    let mut stopping = ctx.stopping.subscribe();
    let mut follower = Follower {
        ctx: &ctx,
        feeds: &feeds,
        witness: &witness,
        channel: &channel,
        after,
        placement: Placement::initial(&channel),
        was_elsewhere: false,
    };
    tokio::select! {
        () = follower.run() => {}
        _ = hold => {}
        _ = stopping.wait_for(|stopping| *stopping) => {}
    }
}

struct Follower<'a> {
    ctx: &'a Arc<Context>,
    feeds: &'a Feeds,
    witness: &'a Witness,
    channel: &'a Channel,
    after: Pos,
    placement: Placement,
    /// Whether the feed has seen a placement without this node.
    was_elsewhere: bool,
}

impl Follower<'_> {
    async fn run(&mut self) {
        let (ctx, idle) = (self.ctx, &self.feeds.idle);
        let (group, mut turn) = (self.channel.group, 0);
        loop {
            let wait = idle.begin(GroupId(group));
            self.read_placement();
            if self.has_moved_here() {
                return;
            }
            let mut source = None;
            if self.witness.level() >= WATCH_LEVEL {
                let after = self.after;
                for node in self.placement.voters.iter().filter(|it| **it != ctx.node()) {
                    idle.watch(ctx, *node, &wait, Watch { group, after });
                }
                source = wait.woken().await;
                if source.is_none() {
                    continue;
                }
            }
            // The box keeps an idle feed small.
            Box::pin(self.poll_until_idle(source, &mut turn)).await;
        }
    }

    /// Polls until a poll returns nothing, or a replica has moved to this node. It polls `source` while that is healthy,
    /// and then the replicas in turn.
    async fn poll_until_idle(&mut self, mut source: Option<NodeId>, turn: &mut usize) {
        let (ctx, id) = (self.ctx, GroupId(self.channel.group));
        let (mut retry_pause, mut read_at) = (RETRY_PAUSE, Instant::now());
        loop {
            self.feeds.polls.fetch_add(1, Ordering::Relaxed);
            // A node that has resigned or filled its disk still responds, but late.
            source = source.filter(|node| ctx.readable(id, &self.placement.voters).contains(node));
            let node = source.or_else(|| self.replica(*turn));
            let sent_at = Instant::now();
            let answer = long_poll(ctx, node, id.0, self.after).await;
            let has_failed = answer.is_none();
            match answer {
                Some(Update::Events(batch)) if batch.through > self.after => {
                    (self.after, retry_pause) = (batch.through, RETRY_PAUSE);
                    ctx.deliver(id, batch);
                }
                Some(Update::Skipped(head)) if head > self.after => {
                    (self.after, retry_pause) = (head, RETRY_PAUSE);
                    ctx.delivery.skipped(id, head);
                }
                Some(_) => {
                    // Another replica may be further ahead.
                    *turn += 1;
                    // A replica that responds at once without events must not cause a busy loop.
                    return pause(RETRY_PAUSE.saturating_sub(sent_at.elapsed())).await;
                }
                None => {
                    (source, *turn) = (None, *turn + 1);
                    pause(retry_pause).await;
                    retry_pause = RETRY_PAUSE_MAX.min(retry_pause * 2);
                }
            }
            if has_failed || read_at.elapsed() >= PLACEMENT_INTERVAL {
                read_at = Instant::now();
                self.read_placement();
                if self.has_moved_here() {
                    return;
                }
            }
        }
    }

    fn replica(&self, turn: usize) -> Option<NodeId> {
        let id = GroupId(self.channel.group);
        let up = self.ctx.readable(id, &self.placement.voters);
        // Start with the last replica: the first is the preferred leader, which has the most load.
        up.get((up.len().saturating_sub(1) + turn) % up.len().max(1))
            .copied()
    }

    fn read_placement(&mut self) {
        let ctx = self.ctx;
        if let Ok(placement) = moves::placement(&ctx.directory_rows(), self.channel) {
            self.placement = placement;
        }
        self.was_elsewhere |= !self.placement.voters.contains(&ctx.node());
    }

    /// Whether a replica has moved to this node and replaces the feed.
    fn has_moved_here(&self) -> bool {
        let ctx = self.ctx;
        self.was_elsewhere
            && self.placement.voters.contains(&ctx.node())
            && has_delivered_locally(ctx, self.channel, self.after)
    }
}

/// Whether the local replica has delivered the events up to `pos`, and can deliver the next ones.
fn has_delivered_locally(ctx: &Context, record: &Channel, pos: Pos) -> bool {
    let head = stored::least_head(&ctx.store, GroupId(record.group));
    head.is_ok_and(|head| head.pos() >= pos) && !disk_space::is_full(ctx, ctx.node())
}

async fn long_poll(ctx: &Context, node: Option<NodeId>, group: u64, after: Pos) -> Option<Update> {
    let peer = ctx.peer(node?)?;
    let deadline = WAIT_MAX + Duration::from_secs(5);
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
