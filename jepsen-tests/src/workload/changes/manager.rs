//! The client that creates channels, sets their retention, renames and deletes them, and the one that requests erasure.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use serde_json::{Value, json};

use super::requests::{Request, Requests};
use super::{Sender, Slot, Target, between_ms, enabled, names, pace, pause};
use crate::client::wire::ChannelRef;
use crate::history::changes::{Event, Op, Rename};
use crate::rng::Rng;
use crate::workload::{Client, Phase, load_ended, pause_over};
use crate::world::PROBE_SERVER;

const CHANNEL_NAME: &str = "changes";
const RENAME_PAUSE_MS: (u64, u64) = (1_000, 5_000);
/// The time from a channel's creation to its deletion.
const LIFETIME_MS: (u64, u64) = (2_000, 7_000);
const ERASE_EVERY: Duration = Duration::from_secs(4);

struct Manager {
    client: Client,
    requests: Requests,
    slot: Slot,
    renames: u64,
}

/// A server or channel that is renamed, and the objects that take over its original name.
struct Lineage {
    /// The path to which the creation is posted.
    collection: String,
    original_name: &'static str,
    /// The id of the object that the other clients use.
    used: String,
    /// The id of the object that has the original name now.
    successor: Option<String>,
}

pub(super) async fn run(client: Client, slot: Slot) {
    let requests = Requests::new(&client.context);
    // A rejection has been reported, and ends this client.
    Box::pin(
        Manager {
            client,
            requests,
            slot,
            renames: 0,
        }
        .manage(),
    )
    .await;
}

/// Requests erasure every few seconds, so that it runs during faults, replays and snapshots.
pub async fn erase(mut client: Client) {
    let context = Arc::clone(&client.context);
    if !enabled(&context).await {
        return;
    }
    let requests = Requests::new(&context);
    let request = Request::erase();
    let mut phase = context.phase.clone();
    let per_second = ERASE_EVERY.max(context.rest).as_secs_f64().recip();
    let mut pace = pace(per_second, &mut client.rng);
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
        if target.has_retention() {
            let retention =
                json!({"max_messages": target.max_messages, "max_age_ms": target.max_age_ms});
            let request = Request {
                method: "PATCH",
                target: self.channel_or_server(&target),
                key: Some("retention".to_owned()),
                body: Some(json!({"retention": retention})),
            };
            self.requests
                .persist(&request, &mut self.client.rng)
                .await?;
        }
        if self.slot == Slot::Permanent {
            return self.keep_renaming(&target).await;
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
        // The `listing` workload ignores servers whose names begin like this.
        let server = self
            .create_at("/api/servers".to_owned(), PROBE_SERVER)
            .await?;
        let channel = self
            .create_at(format!("/api/servers/{server}/channels"), CHANNEL_NAME)
            .await?;
        let context = &self.client.context;
        let target = context
            .changes
            .add(self.slot, ChannelRef { server, channel });
        let created = Event::Created {
            id: target.channel.channel.clone(),
            max_messages: target.max_messages,
            max_age_ms: target.max_age_ms,
        };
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

    async fn keep_renaming(&mut self, target: &Target) -> Option<()> {
        let mut phase = self.client.context.phase.clone();
        let mut lineages = [
            Lineage {
                collection: format!("{}/channels", target.server_path()),
                original_name: CHANNEL_NAME,
                used: target.channel.channel.clone(),
                successor: None,
            },
            Lineage {
                collection: "/api/servers".to_owned(),
                original_name: PROBE_SERVER,
                used: target.channel.server.clone(),
                successor: None,
            },
        ];
        loop {
            for lineage in &mut lineages {
                self.rename_and_reuse(target, lineage).await?;
            }
            tokio::select! {
                () = pause(between_ms(RENAME_PAUSE_MS, &mut self.client.rng)) => {}
                () = load_ended(&mut phase) => {}
            }
            pause_over(&mut phase).await;
            if !matches!(*phase.borrow(), Phase::Running | Phase::Paused) {
                return Some(());
            }
        }
    }

    /// Renames an object, reads it on every node, and repeats the creation with the original name and key.
    ///
    /// Only an object's first rename releases the key, so half of the renames go to the successor.
    async fn rename_and_reuse(&mut self, target: &Target, lineage: &mut Lineage) -> Option<()> {
        let context = Arc::clone(&self.client.context);
        let successor = lineage.successor.take_if(|_| self.client.rng.below(2) == 0);
        let id = successor.as_ref().unwrap_or(&lineage.used);
        let path = format!("{}/{id}", lineage.collection);
        self.rename(target, id, &path, lineage.original_name)
            .await?;
        let read = |node: &_| names::read(&context, &self.requests, target, *node, &path);
        join_all(context.nodes().iter().map(read)).await;

        let invoked = context.clock.now();
        let id = self
            .create_at(lineage.collection.clone(), lineage.original_name)
            .await?;
        lineage.successor = Some(id.clone());
        context
            .recorder
            .change(target.entry(Event::NameReused { id, invoked }));
        if successor.is_some() {
            let request = Request {
                method: "DELETE",
                target: path,
                key: Some(format!("delete-renamed-{}", self.renames)),
                body: None,
            };
            self.requests
                .persist(&request, &mut self.client.rng)
                .await?;
        }
        Some(())
    }

    async fn rename(&mut self, target: &Target, id: &str, path: &str, prefix: &str) -> Option<()> {
        let context = &self.client.context;
        self.renames += 1;
        let mut rename = Rename {
            id: id.to_owned(),
            name: format!("{prefix}-{}", self.renames),
            invoked: context.clock.now(),
            acknowledged: None,
        };
        let request = Request {
            method: "PATCH",
            target: path.to_owned(),
            key: Some(rename.name.clone()),
            body: Some(json!({"name": rename.name})),
        };
        let place = context
            .recorder
            .change(target.entry(Event::Rename(rename.clone())));
        self.requests
            .persist(&request, &mut self.client.rng)
            .await?;
        rename.acknowledged = Some(context.clock.now());
        context.recorder.amend_change(place, Event::Rename(rename));
        Some(())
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
        let invoked = context.clock.now();
        let deletion = |acknowledged| Event::Deletion {
            invoked,
            acknowledged,
        };
        let place = context.recorder.change(target.entry(deletion(None)));
        self.requests
            .persist(&request, &mut self.client.rng)
            .await?;
        let acknowledged = deletion(Some(context.clock.now()));
        context.recorder.amend_change(place, acknowledged);

        let rng = Rng::new(self.client.rng.next_u64());
        let mut sender = Sender::new(&context, Arc::clone(target), "manager", rng);
        for number in 0..context.nodes().len() {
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
            0 => target.server_path(),
            _ => target.channel.path(),
        }
    }
}
