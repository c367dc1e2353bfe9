//! The final steps of the `quota` workload: it compares the usage with the content, and tries three limits.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::patience::Patience;
use crate::client::wire::ChannelRef;
use crate::history::Ending;
use crate::history::quota::{Action, Entry, Limit, Measurement, Message, Probe};
use crate::rng::Rng;
use crate::wait::moment;
use crate::workload::changes::requests::Request;
use crate::workload::context::{Context, NodeAddress};
use crate::workload::quota::Session;
use crate::workload::rest::PAGE_MAX;

/// So long that a node's own probes cannot fill the server, which would hide a wrong measurement.
const ATTEMPT_PAUSE: Duration = Duration::from_millis(500);
/// Enough for one probe through each node, and too little to hide a channel that is counted twice.
const ROOM_BYTES_PER_NODE: u64 = 64;

struct Ender<'a> {
    context: &'a Context,
    session: Session,
    channels: Vec<ChannelRef>,
    /// The time for each step.
    within: Duration,
}

/// Stops at the first step that fails. The checker reports that one.
pub async fn look(context: &Arc<Context>, ending: &Ending, seed: u64) -> Option<()> {
    let ender = Ender {
        context,
        session: Session::new(context),
        channels: context.quota.channels(),
        within: Patience::after_healing(ending).caught_up,
    };
    let (server, rng) = (&ender.channels.first()?.server, &mut Rng::new(seed));
    let bytes = ender.measure(rng).await?;
    let nodes = context.nodes();
    let room = ROOM_BYTES_PER_NODE * nodes.len() as u64;
    for (limit, quota) in [
        (Limit::Above, json!({"stored_bytes": bytes + room})),
        (Limit::Reached, json!({"stored_bytes": bytes})),
        (Limit::Lifted, Value::Null),
    ] {
        let setting = ender.session.set_quota(server, quota, rng);
        tokio::time::timeout(ender.within, setting).await.ok()??;
        let probes = join_all(nodes.iter().map(|node| ender.probe(*node, limit))).await;
        if !probes.into_iter().all(Probe::is_expected) {
            break;
        }
    }
    ender.measure(rng).await.map(drop)
}

impl Ender<'_> {
    /// Repeats the reads until usage and content agree, and records the last. Returns the bytes if they agree.
    async fn measure(&self, rng: &mut Rng) -> Option<u64> {
        let until = Instant::now() + self.within;
        let usage = Request::get(format!("/api/servers/{}/usage", self.channels[0].server));
        loop {
            let mut found = Measurement::default();
            for channel in &self.channels {
                let messages = tokio::time::timeout(self.within, self.read(channel, rng)).await;
                let id = channel.channel.clone();
                found.channels.insert(id, messages.ok()??);
            }
            for node in self.context.nodes() {
                let response = self.session.requests.send(node, &usage).await;
                let reported = response.ok().and_then(|it| it.json().ok());
                found.usage.push((node.id, reported));
            }
            let bytes = found.has_converged().then(|| found.content().stored_bytes);
            if bytes.is_some() || Instant::now() > until {
                self.context.recorder.quota(Entry::Measurement(found));
                return bytes;
            }
            moment(ATTEMPT_PAUSE).await;
        }
    }

    async fn read(&self, channel: &ChannelRef, rng: &mut Rng) -> Option<Vec<Message>> {
        let (path, mut messages) = (channel.messages(), Vec::<Message>::new());
        loop {
            let after = messages.last().map_or(0, |last| last.seq);
            let request = Request::get(format!("{path}?after={after}&limit={PAGE_MAX}"));
            let page = self.session.requests.persist(&request, rng).await?;
            messages.extend(page.json::<Vec<Message>>().ok()?);
            if messages.last().is_none_or(|last| last.seq <= after) {
                return Some(messages);
            }
        }
    }

    /// Posts through a node until it follows the limit. A full server then gets the retry of a stored post.
    async fn probe(&self, node: NodeAddress, limit: Limit) -> Probe {
        let until = Instant::now() + self.within;
        let post = |limit: Limit, number: u32| {
            let text = format!("{limit:?}-{}-{number}", node.id);
            let channel = &self.channels[node.id as usize % self.channels.len()];
            self.session.send(node, channel, Action::Post(text))
        };
        let mut number = 0;
        let probe = loop {
            let probe = Probe {
                node: node.id,
                limit,
                outcome: post(limit, number).await,
            };
            if probe.is_expected() || Instant::now() > until {
                break probe;
            }
            // Only a new post can be refused. The other limits repeat theirs, so that it uses its room once.
            number += u32::from(limit == Limit::Reached);
            moment(ATTEMPT_PAUSE).await;
        };
        if limit == Limit::Reached {
            post(Limit::Above, 0).await;
        }
        self.context.recorder.quota(Entry::Probe(probe));
        probe
    }
}
