//! The client that creates channels, sets their retention and deletes them, and the one that requests erasure.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use serde_json::{Value, json};

use super::requests::{Request, Requests};
use super::{Sender, Slot, Target, between_ms, enabled, pace, pause};
use crate::client::wire::ChannelRef;
use crate::history::changes::{Event, Op};
use crate::rng::Rng;
use crate::workload::{Client, Phase, load_ended, pause_over};
use crate::world::PROBE_SERVER;

/// Small enough that a follower that is away for a second sometimes falls behind the oldest message.
const MAX_MESSAGES: u64 = 6;
/// The time from a channel's creation to its deletion.
const LIFETIME_MS: (u64, u64) = (2_000, 7_000);
const ERASURES_PER_SECOND: f64 = 0.25;

struct Manager {
    client: Client,
    requests: Requests,
    slot: Slot,
}

pub(super) async fn run(client: Client, slot: Slot) {
    let requests = Requests::new(&client.context);
    // A rejection has been reported, and ends this client.
    Box::pin(
        Manager {
            client,
            requests,
            slot,
        }
        .manage(),
    )
    .await;
}

/// Requests erasure every few seconds, so that it runs during faults, replays and snapshots.
pub(super) async fn erase(mut client: Client) {
    let context = Arc::clone(&client.context);
    if !enabled(&context).await {
        return;
    }
    let requests = Requests::new(&context);
    let request = Request::erase();
    let mut phase = context.phase.clone();
    let mut pace = pace(ERASURES_PER_SECOND, &mut client.rng);
    while pace.wait(&mut phase).await {
        let node = context.pick_node(&mut client.rng);
        if let Err(failure) = requests.send(node, &request).await
            && failure.status().is_some()
        {
            return context.odd(format!("node {}: {}: {failure:?}", node.id, request.target));
        }
    }
}

impl Manager {
    async fn manage(&mut self) -> Option<()> {
        let context = Arc::clone(&self.client.context);
        let mut phase = context.phase.clone();
        let mut target = self.create().await?;
        if !enabled(&context).await {
            return None;
        }
        if let Some(max) = target.max_messages {
            let request = Request {
                method: "PATCH",
                target: self.channel_or_server(&target),
                key: Some("retention".to_owned()),
                body: Some(json!({"retention": {"max_messages": max}})),
            };
            self.requests
                .persist(&request, &mut self.client.rng)
                .await?;
        }
        while self.slot == Slot::Recreated {
            tokio::select! {
                () = pause(between_ms(LIFETIME_MS, &mut self.client.rng)) => {}
                () = load_ended(&mut phase) => {}
            }
            pause_over(&mut phase).await;
            self.delete(&target).await?;
            if !matches!(*phase.borrow(), Phase::Running | Phase::Paused) {
                break;
            }
            target = self.create().await?;
        }
        Some(())
    }

    /// Always uses the same names and keys, as released clients do. A deletion must release those keys.
    async fn create(&mut self) -> Option<Arc<Target>> {
        // The `listing` workload ignores servers of this name.
        let server = self
            .create_at("/api/servers".to_owned(), PROBE_SERVER)
            .await?;
        let channel = self
            .create_at(format!("/api/servers/{server}/channels"), "changes")
            .await?;
        let max_messages = (self.slot == Slot::Trimmed).then_some(MAX_MESSAGES);
        let created = Event::Created {
            id: channel.clone(),
            max_messages,
        };
        let context = &self.client.context;
        let target = context
            .changes
            .add(self.slot, ChannelRef { server, channel }, max_messages);
        context.recorder.change(target.entry(created));
        Some(target)
    }

    async fn create_at(&mut self, target: String, name: &str) -> Option<String> {
        let request = Request {
            method: "POST",
            target,
            key: Some(format!("changes-{:?}", self.slot)),
            body: Some(json!({"name": name})),
        };
        let created: Value = self
            .requests
            .persist(&request, &mut self.client.rng)
            .await?
            .json()
            .ok()?;
        created["id"].as_str().map(str::to_owned)
    }

    /// Deletes the channel or its server, and then tries to post to the channel.
    async fn delete(&mut self, target: &Arc<Target>) -> Option<()> {
        let context = Arc::clone(&self.client.context);
        let request = Request {
            method: "DELETE",
            target: self.channel_or_server(target),
            key: Some(format!("delete-{}", target.number)),
            body: None,
        };
        target.doomed.store(true, Ordering::SeqCst);
        let place = context
            .recorder
            .change(target.entry(Event::Deletion { acknowledged: None }));
        self.requests
            .persist(&request, &mut self.client.rng)
            .await?;
        context.recorder.amend_change(
            place,
            Event::Deletion {
                acknowledged: Some(context.clock.now()),
            },
        );

        let rng = Rng::new(self.client.rng.next_u64());
        let mut sender = Sender::new(&context, Arc::clone(target), "manager", rng);
        for number in 0..context.nodes.len() {
            let text = format!("too late {number}");
            sender
                .send(vec![Op::Post {
                    text,
                    data: None,
                    thread: None,
                    streaming: false,
                }])
                .await;
        }
        Some(())
    }

    fn channel_or_server(&mut self, target: &Target) -> String {
        match self.client.rng.below(3) {
            0 => format!("/api/servers/{}", target.channel.server),
            _ => target.channel.path(),
        }
    }
}
