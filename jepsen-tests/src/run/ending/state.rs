//! The final steps for the channels of the state workloads, after their writers have ended.
//!
//! A step that does not finish in time leaves its record out. The checker judges that.

use std::sync::Arc;

use futures_util::future::join_all;
use serde_json::json;
use tokio::time::timeout;

use super::changes::eventually;
use super::logs;
use super::patience::Patience;
use crate::client::wire::Message;
use crate::history::state::{Body, Event, Kind, Outcome, REPLY_COUNT};
use crate::history::{Ending, Seen};
use crate::rng::Rng;
use crate::workload::context::{Context, NodeAddress};
use crate::workload::rest::{PAGE_MAX, seen};
use crate::workload::state::{COMMAND_COUNT, MAX_MESSAGES, Session, Target};

/// Makes the last change in every channel, and waits until the listeners have received it.
pub async fn finish(context: &Arc<Context>, ending: &Ending, seed: u64) {
    let patience = Patience::after_healing(ending);
    let targets = context.state.channels();
    let finishes = targets.iter().map(|target| {
        let session = Session::new(context, target, "ending", Rng::new(seed));
        Box::pin(finish_channel(context, target, session, patience))
    });
    join_all(finishes).await;
}

/// Reads every finished channel from every node.
pub async fn look(context: &Arc<Context>, ending: &Ending, seed: u64) {
    let patience = Patience::after_healing(ending);
    let targets = context.state.channels();
    let looks = targets.iter().map(|target| {
        let session = Session::new(context, target, "ending", Rng::new(seed));
        Box::pin(look_at(context, target, session, patience))
    });
    join_all(looks).await;
}

async fn finish_channel(
    context: &Context,
    target: &Target,
    mut session: Session,
    patience: Patience,
) {
    wait_until_quiet(context, target, &session, patience).await;
    // A replay never skips the newest change, so every listener must reach this one.
    let last = session.transact_with_key(Body {
        set: [("end".to_owned(), json!(true))].into(),
        ..Body::default()
    });
    if let Ok(Outcome::Committed(ack)) = timeout(patience.caught_up, Box::pin(last)).await {
        let have_arrived = || async { target.have_listeners_reached(ack.pos) };
        eventually(patience.streams, have_arrived).await;
        target.record(context, Event::End(ack.pos));
    }
}

async fn look_at(context: &Context, target: &Target, session: Session, patience: Patience) {
    let session = &session;
    let reads = context.nodes().into_iter().map(|node| async move {
        let is_read = || async { read_final(context, target, session, node).await.is_some() };
        if !eventually(patience.caught_up, is_read).await {
            let (node, kind) = (node.id, target.kind);
            context.odd(format!("node {node} does not serve {kind} after healing"));
        }
    });
    join_all(reads).await;
    let (_, views) = logs::views(context, &target.channel.channel, patience.hashes).await;
    for (node, view) in views {
        if let Some(hash) = view.logical_hash {
            let index = view.applied;
            target.record(context, Event::Hash { node, index, hash });
        }
    }
}

/// Waits for retention and for the agent, which change a channel by themselves.
async fn wait_until_quiet(
    context: &Context,
    target: &Target,
    session: &Session,
    patience: Patience,
) {
    let node = context.nodes()[0];
    if target.kind.has_retention() {
        let is_trimmed = || async {
            let messages = read_messages(context, target, node).await;
            messages.is_some_and(|it| it.len() as u64 <= MAX_MESSAGES)
        };
        eventually(patience.trimmed, is_trimmed).await;
    }
    if target.kind == Kind::Tally {
        let is_answered = || async {
            session.fetch(node, "").await.is_some_and(|read| {
                let count = |key| read.state.values.get(key).and_then(|it| it.value.as_u64());
                count(REPLY_COUNT) >= count(COMMAND_COUNT)
            })
        };
        eventually(patience.replies, is_answered).await;
    }
}

async fn read_final(
    context: &Context,
    target: &Target,
    session: &Session,
    node: NodeAddress,
) -> Option<()> {
    let read = session.fetch(node, "").await?;
    let messages = read_messages(context, target, node).await?;
    target.record(context, Event::Final { read, messages });
    Some(())
}

async fn read_messages(context: &Context, target: &Target, node: NodeAddress) -> Option<Vec<Seen>> {
    let (api, mut messages) = (context.api(node), Vec::<Message>::new());
    loop {
        let after = messages.last().map_or(0, |last| last.seq);
        let query = format!("after={after}&limit={PAGE_MAX}");
        messages.extend(Box::pin(api.messages(&target.channel, &query)).await.ok()?);
        if messages.last().is_none_or(|last| last.seq <= after) {
            return Some(messages.into_iter().map(seen).collect());
        }
    }
}
