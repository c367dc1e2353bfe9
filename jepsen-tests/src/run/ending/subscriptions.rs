//! The final steps of the `subscriptions` workload: it waits for the lag to end, and then reads every channel.
//!
//! A read wakes its channel, which could make up for a forgotten delivery. So the reads come last.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use serde::Deserialize;
use tokio::time::Instant;

use super::changes::eventually;
use super::patience::Patience;
use crate::client::api::{Api, ApiError};
use crate::client::wire::ChannelRef;
use crate::history::Ending;
use crate::history::changes::Message;
use crate::history::subscriptions::{Entry, Lag, Snapshot, Subscription, Versioned};
use crate::rng::Rng;
use crate::wait::moment;
use crate::workload::context::Context;
use crate::workload::rest::PAGE_MAX;
use crate::workload::subscriptions::path;

const ATTEMPT_PAUSE: Duration = Duration::from_millis(200);
const READ_ATTEMPTS_MAX: u32 = 3;

#[derive(Deserialize)]
struct State {
    values: BTreeMap<String, Versioned>,
}

/// Call this after the last write of all workloads.
pub async fn look(context: &Arc<Context>, ending: &Ending, seed: u64) {
    let patience = Patience::after_healing(ending);
    let subscriptions = context.subscriptions.subscriptions();
    if subscriptions.is_empty() {
        return;
    }
    let drains = subscriptions
        .iter()
        .map(|it| Box::pin(drain(context, it, patience)));
    let is_drained = join_all(drains).await.into_iter().all(|it| it);
    // Retention or a late answer can still change a channel between its read and the comparison.
    let until = Instant::now() + patience.caught_up;
    let rng = &mut Rng::new(seed);
    loop {
        let read = Box::pin(read_all(&context.api(context.pick_node(rng)))).await;
        let is_late = Instant::now() > until;
        match read {
            Ok(fresh)
                if is_late || !is_drained || context.subscriptions.are_mirrors_equal_to(&fresh) =>
            {
                return context.recorder.subscription(Entry::Final(fresh));
            }
            Err(_) if is_late => return,
            _ => moment(ATTEMPT_PAUSE).await,
        }
    }
}

/// Returns whether every node reported no lag, and the mirror has all of the workload's writes.
async fn drain(context: &Context, subscription: &Subscription, patience: Patience) -> bool {
    let (until, mut lag) = (Instant::now() + patience.drained, None);
    for node in context.nodes() {
        let api = context.api(node);
        loop {
            let response = api.get(&path(subscription)).await;
            lag = response.and_then(|it| it.json()).ok();
            if lag == Some(Lag::NONE) || Instant::now() > until {
                break;
            }
            moment(ATTEMPT_PAUSE).await;
        }
        if lag != Some(Lag::NONE) {
            break;
        }
    }
    let has_all = || async { context.subscriptions.has_all_writes(subscription) };
    let has_all = eventually(patience.mirrored, has_all).await;
    let subscription = subscription.name.clone();
    context
        .recorder
        .subscription(Entry::Drained { subscription, lag });
    has_all && lag == Some(Lag::NONE)
}

/// Reads the messages and the state of every channel.
pub(crate) async fn read_all(api: &Api) -> Result<Vec<Snapshot>, ApiError> {
    let mut snapshots = Vec::new();
    for server in api.servers().await? {
        for channel in api.channels(&server.id).await? {
            let channel = ChannelRef {
                server: server.id.clone(),
                channel: channel.id,
            };
            // One failure must not cost the reads of thousands of channels.
            let mut attempts = 1;
            let snapshot = loop {
                match read(api, channel.clone()).await {
                    Err(_) if attempts < READ_ATTEMPTS_MAX => moment(ATTEMPT_PAUSE).await,
                    read => break read?,
                }
                attempts += 1;
            };
            snapshots.push(snapshot);
        }
    }
    Ok(snapshots)
}

async fn read(api: &Api, channel: ChannelRef) -> Result<Snapshot, ApiError> {
    let mut messages = Vec::<Message>::new();
    loop {
        let after = messages.last().map_or(0, |last| last.seq);
        let target = format!("{}?after={after}&limit={PAGE_MAX}", channel.messages());
        messages.extend(api.get(&target).await?.json::<Vec<Message>>()?);
        if messages.last().is_none_or(|last| last.seq <= after) {
            break;
        }
    }
    for reaction in messages.iter_mut().flat_map(|it| &mut it.reactions) {
        reaction.me = false;
    }
    let state = api.get(&format!("{}/state", channel.path())).await?;
    Ok(Snapshot {
        server: channel.server,
        channel: channel.channel,
        messages,
        state: state.json::<State>()?.values,
    })
}
