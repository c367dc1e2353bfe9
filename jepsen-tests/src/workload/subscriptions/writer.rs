//! Writers of every kind of event. Each is alone in its channels, so every write that it sends changes something.

use std::time::Duration;

use serde_json::{Value, json};

use super::server_after;
use crate::client::wire::ChannelRef;
use crate::history::Nanos;
use crate::history::changes::Pos;
use crate::history::subscriptions::{Entry, Write, WriteKind};
use crate::workload::changes::requests::Request;
use crate::workload::changes::{lock, pace};
use crate::workload::workers::{Session, retention_request};

const USER: &str = "ann";
/// So few that a batch that fails twice is often followed by a gap.
const MAX_MESSAGES: u64 = 3;
/// Every channel prolongs the moves and restores of a run.
const CHANNELS_MAX: usize = 12;
const STATE_KEYS: u64 = 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    /// Stays in one channel.
    Permanent,
    /// Stays in one channel that has `max_messages`.
    Trimmed,
    /// Creates and deletes channels. It seldom returns to one, so nothing but a subscription wakes most of them.
    Roaming,
}

struct Writer {
    session: Session,
    role: Role,
    channel: ChannelRef,
    /// The channels that it has left.
    others: Vec<ChannelRef>,
    /// The `seq` of its newest message in this channel, unless that is deleted.
    newest: Option<u64>,
    /// Makes texts and keys unique in the run.
    texts: u64,
}

pub(super) async fn run(session: Session, role: Role, per_second: f64) {
    let Some(server) = server_after(&session, Duration::ZERO).await else {
        return;
    };
    let mut writer = Writer {
        session,
        role,
        channel: ChannelRef {
            server,
            channel: String::new(),
        },
        others: Vec::new(),
        newest: None,
        texts: 0,
    };
    Box::pin(writer.write(per_second)).await;
}

impl Writer {
    async fn write(&mut self, per_second: f64) -> Option<()> {
        self.create_channel().await?;
        if self.role == Role::Trimmed {
            let request = retention_request(&self.channel, json!({"max_messages": MAX_MESSAGES}));
            self.session.expect(&request, &[]).await;
        }
        let mut pace = pace(per_second, &mut self.session.rng);
        let mut phase = self.session.context.phase.clone();
        while pace.wait(&mut phase).await {
            Box::pin(self.act()).await;
            if self.role == Role::Roaming && self.session.rng.below(2) == 0 {
                Box::pin(self.move_on()).await?;
            }
        }
        Some(())
    }

    async fn act(&mut self) -> Option<()> {
        let text = self.text();
        match (self.session.rng.below(12), self.newest) {
            (0 | 1, Some(seq)) => {
                let body = Some(json!({"message": text}));
                self.change("PATCH", seq, "", body).await
            }
            (2, Some(seq)) => {
                let suffix = format!("/reactions/{text}");
                self.change("PUT", seq, &suffix, None).await
            }
            (3 | 4, Some(seq)) => {
                self.newest = None;
                self.change("DELETE", seq, "", None).await
            }
            (5, _) => self.stream(&text).await,
            (6, _) => self.transact(&text).await,
            _ => self.post(json!({"message": text})).await.map(drop),
        }
    }

    async fn post(&mut self, mut body: Value) -> Option<u64> {
        body["username"] = json!(USER);
        let (invoked, posted) = self
            .send(Request::post(self.channel.messages(), body))
            .await?;
        let seq = posted["seq"].as_u64()?;
        self.record(WriteKind::At(Pos::of_message(seq)), invoked);
        self.newest = Some(seq);
        Some(seq)
    }

    async fn stream(&mut self, text: &str) -> Option<()> {
        let seq = self.post(json!({"streaming": true})).await?;
        for index in 0..3 {
            let body =
                json!({"index": index, "text": format!("{text}.{index} "), "end": index == 2});
            self.change("POST", seq, "/append", Some(body)).await?;
        }
        Some(())
    }

    async fn change(
        &mut self,
        method: &'static str,
        seq: u64,
        suffix: &str,
        body: Option<Value>,
    ) -> Option<()> {
        let target = format!("{}/{seq}{suffix}?username={USER}", self.channel.messages());
        let request = Request {
            method,
            target,
            key: Some(self.text()),
            body,
        };
        let invoked = self.session.context.clock.now();
        // A clock that jumps can interrupt a stream.
        let allowed: &[u16] = if suffix == "/append" { &[409] } else { &[] };
        let response = self.session.expect(&request, allowed).await.result.ok()?;
        let pos = response.header("accord-pos")?.parse().ok()?;
        match method {
            "DELETE" => self.record(WriteKind::Delete { seq, pos }, invoked),
            _ => self.record(WriteKind::At(pos), invoked),
        }
        Some(())
    }

    async fn transact(&mut self, text: &str) -> Option<()> {
        let first = self.session.rng.below(STATE_KEYS);
        let [set, deleted] = [first, (first + 1) % STATE_KEYS].map(|key| key.to_string());
        let body = json!({"username": USER, "set": {set: text}, "delete": [deleted]});
        let request = Request::post(format!("{}/state", self.channel.path()), body);
        let (invoked, committed) = self.send(request).await?;
        self.record(
            WriteKind::At(committed["pos"].as_str()?.parse().ok()?),
            invoked,
        );
        Some(())
    }

    async fn move_on(&mut self) -> Option<()> {
        self.others.push(self.channel.clone());
        self.newest = None;
        let (rng, count) = (&mut self.session.rng, self.others.len());
        let (place, draw) = (rng.below(count as u64) as usize, rng.below(8));
        if draw < 2 || count >= CHANNELS_MAX {
            self.channel = self.others.swap_remove(place);
            if draw == 0 {
                return Some(());
            }
            self.delete_channel().await;
        }
        self.create_channel().await
    }

    async fn create_channel(&mut self) -> Option<()> {
        let path = format!("/api/servers/{}/channels", self.channel.server);
        let request = Request::post(path, json!({"name": self.text()}));
        let (invoked, created) = self.send(request).await?;
        self.channel.channel = created["id"].as_str()?.to_owned();
        self.record(WriteKind::CreateChannel, invoked);
        Some(())
    }

    async fn delete_channel(&mut self) {
        let request = Request {
            method: "DELETE",
            ..Request::get(self.channel.path())
        };
        let invoked = self.session.context.clock.now();
        // The retry of a deletion that took effect may find no channel.
        let result = self.session.expect(&request, &[404]).await.result;
        if result.err().is_none_or(|it| it.status() == Some(404)) {
            self.record(WriteKind::DeleteChannel, invoked);
        }
    }

    /// Sends a request with a new idempotency key. Returns the time at which it began, and the response.
    async fn send(&mut self, mut request: Request) -> Option<(Nanos, Value)> {
        request.key = Some(self.text());
        let invoked = self.session.context.clock.now();
        Some((invoked, self.session.expect(&request, &[]).await.json()?))
    }

    fn record(&self, kind: WriteKind, invoked: Nanos) {
        let context = &self.session.context;
        let write = Write {
            channel: self.channel.channel.clone(),
            kind,
            invoked,
            returned: context.clock.now(),
        };
        lock(&context.subscriptions.writes).push(write.clone());
        context.recorder.subscription(Entry::Write(write));
    }

    fn text(&mut self) -> String {
        self.texts += 1;
        format!("{:?}-{}", self.role, self.texts)
    }
}
