//! Pushes the batches of subscriptions that have an endpoint. Each node pushes the channels that it leads.
//!
//! Invariant: a batch is acknowledged only after its endpoint has answered with a 2xx status.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::Mutex;
use std::time::Duration;

use accord_raft::BatchAction;
use accord_raft::EventBatch;
use accord_raft::Permit;
use accord_raft::Pull;
use accord_raft::Receipt;
use accord_raft::Share;
use accord_raft::Subscription;
use accord_raft::lock;
use accord_raft::pause;
use accord_raft::vital;
use futures_util::StreamExt as _;
use sha2::Digest as _;
use sha2::Sha256;
use tokio::task::AbortHandle;
use tokio::time::Instant;
use uuid::Uuid;

use super::app::App;
use super::app::Phase;
use crate::agents::retry;
use crate::agents::retry::FailureKind;
use crate::agents::webhook::push::PushEndpoint;
use crate::delivery::batches;

/// The part of a lease that is left for the acknowledgement after the request's timeout.
const ACKNOWLEDGE_TIME: Duration = Duration::from_secs(30);
/// The time for which a failed request keeps its slot. It limits the requests to an endpoint that is down, however many
/// channels are behind.
const FAILURE_PAUSE: Duration = Duration::from_millis(250);

/// The task of one subscription. Its requests in flight outlive it.
struct Pusher(AbortHandle);

impl Drop for Pusher {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// The time until which `Retry-After` pauses a subscription's pushes from this node.
struct Paused(Mutex<Instant>);

impl Paused {
    fn extend(&self, delay: Duration) {
        let mut until = lock(&self.0);
        *until = (*until).max(Instant::now() + delay.min(retry::RETRY_AFTER_MAX));
    }

    fn remaining(&self) -> Duration {
        lock(&self.0).saturating_duration_since(Instant::now())
    }
}

/// Keeps one task for each pushed subscription.
pub async fn push_subscriptions(app: Arc<App>) {
    app.node.wait_until_resumed().await;
    let mut changes = std::pin::pin!(app.node.watch_subscriptions());
    let mut running = BTreeMap::new();
    while let Some(all) = changes.next().await {
        let mut before = std::mem::take(&mut running);
        for subscription in all {
            let key = (subscription.id, subscription.revision);
            let pusher = before.remove(&key);
            running.insert(key, pusher.unwrap_or_else(|| start(&app, subscription)));
        }
    }
}

fn start(app: &Arc<App>, subscription: Subscription) -> Option<Pusher> {
    let name = subscription.selection.endpoint.as_ref()?;
    let Some(endpoint) = app.endpoints.find(name, subscription.server) else {
        tracing::warn!(
            subscription = subscription.name,
            endpoint = name,
            "this node has no such endpoint for the subscription's scope, so it pushes nothing"
        );
        return None;
    };
    let pushing = push_all(
        Arc::clone(app),
        Arc::clone(endpoint),
        Arc::new(subscription),
    );
    Some(Pusher(
        tokio::spawn(vital::task("push", pushing)).abort_handle(),
    ))
}

async fn push_all(app: Arc<App>, endpoint: Arc<PushEndpoint>, subscription: Arc<Subscription>) {
    let lease = endpoint.config.webhook.timeouts.total + ACKNOWLEDGE_TIME;
    let pull = Pull {
        lease_ms: u64::try_from(lease.as_millis()).unwrap_or(u64::MAX),
        events_max: endpoint.config.events_max,
        batches_max: 1,
    };
    let share = Share::of_server(subscription.server.as_ref()).with_user(subscription.id);
    let paused = Arc::new(Paused(Mutex::new(Instant::now())));
    loop {
        app.node.wait_for_own_batches(&subscription).await;
        let slot = endpoint.slots.take(share, 1).await;
        if app.phase() != Phase::Running {
            return;
        }
        if !paused.remaining().is_zero() {
            drop(slot);
            pause(paused.remaining()).await;
            continue;
        }
        let taken = app.node.take_own_batches(&subscription, pull);
        let (app, endpoint) = (Arc::clone(&app), Arc::clone(&endpoint));
        let (subscription, paused) = (Arc::clone(&subscription), Arc::clone(&paused));
        accord_raft::spawn(async move {
            if let Some(batch) = Box::pin(taken).await.pop() {
                Box::pin(push(&app, &endpoint, &subscription, &paused, batch, slot)).await;
            }
        });
    }
}

async fn push(
    app: &App,
    endpoint: &PushEndpoint,
    subscription: &Subscription,
    paused: &Paused,
    batch: EventBatch,
    slot: Permit,
) {
    let receipt = Receipt::parse(&subscription.id, &batch.receipt);
    let receipt = receipt.expect("this node has just issued the receipt");
    let (id, attempt) = (request_id(subscription, &batch), batch.attempt);
    let mut memory = (app.node.responses()).permit(Share::of_server(Some(&batch.server)));
    let body = batches::pushed(&subscription.name, &batch, &app.hub.names);
    drop(batch);
    memory.force_resize(body.len());
    let sent = endpoint.send(id, attempt, body.into()).await;
    drop(memory);
    let (delay, error) = match sent {
        Ok(()) => match app.node.acknowledge(subscription, receipt).await {
            Ok(()) => return,
            Err(_) => (None, "the acknowledgement could not be stored".to_owned()),
        },
        Err(failure) => {
            paused.extend(failure.retry_after.unwrap_or_default());
            if failure.kind == FailureKind::Status(413) {
                app.node
                    .act_on_batches(subscription, &[receipt], BatchAction::Halve)
                    .await;
            }
            let error = failure.full_message();
            tracing::debug!(
                subscription = subscription.name,
                attempt,
                error,
                "a push failed"
            );
            let random = Uuid::now_v7().as_u64_pair().1;
            let delay = retry::delay(&endpoint.config.retry, attempt, &failure, random);
            (u32::try_from(delay.as_millis()).ok(), failure.detail)
        }
    };
    (app.node
        .return_batches(subscription, &[receipt], delay, Some(&error)))
    .await;
    pause(FAILURE_PAUSE).await;
    drop(slot);
}

/// Identifies a range of events of one subscription, without revealing the subscription's id.
fn request_id(subscription: &Subscription, batch: &EventBatch) -> String {
    let (after, through) = (batch.events.after, batch.events.through);
    let notices = (batch.is_new_era, batch.created.is_some(), batch.deleted_ms);
    let range = format!("{} {after} {through} {notices:?}", batch.era);
    let hash: [u8; 32] =
        Sha256::digest([&subscription.id, &batch.channel, range.as_bytes()].concat()).into();
    let bytes = hash.first_chunk().expect("a SHA-256 hash has 32 bytes");
    Uuid::from_bytes(*bytes).to_string()
}
