//! Writers that keep one server at its quota: they post faster than its rate, and delete when it is full.

use std::sync::Arc;

use serde_json::{Value, json};
use tokio::sync::watch;

use super::changes::requests::{Failure, Request, Requests, problem_of};
use super::changes::{RETRY_PAUSE, enabled, pace, pause};
use super::context::{Context, NodeAddress};
use super::{Client, Clients, load_ended};
use crate::client::http::Response;
use crate::client::wire::ChannelRef;
use crate::history::quota::{Action, Entry, Outcome, Write};
use crate::rng::Rng;
use crate::world::PROBE_SERVER;

/// With five nodes, these channels have different sets of voters.
const CHANNELS: usize = 3;
const WRITERS: u32 = 3;
/// The posts of one writer. Together they are about 800 bytes a second.
const PER_SECOND: f64 = 4.0;
const PADDING_BYTES_MAX: u64 = 40;
/// The server is full after about five seconds.
const STORED_BYTES: u64 = 2_000;
const WRITE_BYTES_PER_SECOND: u64 = 500;
/// One in this many posts repeats one of the writer's recent posts, whatever its outcome was.
const REPEAT_ONE_IN: u64 = 3;
const RECENT_POSTS: usize = 30;
/// One in this many refusals for size is followed by a deletion.
const DELETE_ONE_IN: u64 = 3;
const USER: &str = "quota";

/// The state that these clients share.
#[derive(Debug, Default)]
pub struct Board {
    /// Empty until the server has its channels and its quota.
    channels: watch::Sender<Vec<ChannelRef>>,
}

/// One client's requests. Each post or deletion is one attempt on one node, and enters the history.
pub(crate) struct Session {
    context: Arc<Context>,
    pub requests: Requests,
}

pub(super) fn start(mut founder: Client, clients: &mut Clients) {
    for index in 0..WRITERS {
        clients.askers.spawn(write(Client {
            context: Arc::clone(&founder.context),
            rng: Rng::new(founder.rng.next_u64()),
            name: format!("writer-{index}"),
            index,
            per_second: PER_SECOND,
        }));
    }
    clients.finishers.spawn(async move {
        let context = &founder.context;
        if enabled(context).await
            && let Some(channels) = Box::pin(create(context, &mut founder.rng)).await
        {
            context.quota.channels.send_replace(channels);
        }
    });
}

impl Board {
    pub fn channels(&self) -> Vec<ChannelRef> {
        self.channels.borrow().clone()
    }
}

impl Session {
    pub fn new(context: &Arc<Context>) -> Self {
        Self {
            context: Arc::clone(context),
            requests: Requests::new(context),
        }
    }

    /// Retries until the quota is set. The key keeps a late attempt from undoing a newer quota.
    pub async fn set_quota(&self, server: &str, quota: Value, rng: &mut Rng) -> Option<()> {
        let request = Request {
            method: "PATCH",
            target: format!("/api/servers/{server}"),
            key: Some(format!("quota-{}", rng.next_u64())),
            body: Some(json!({"quota": quota})),
        };
        self.requests.persist(&request, rng).await.map(drop)
    }

    pub async fn send(&self, node: NodeAddress, channel: &ChannelRef, action: Action) -> Outcome {
        let request = match &action {
            Action::Post(text) => Request {
                method: "POST",
                target: channel.messages(),
                key: Some(text.clone()),
                body: Some(json!({"username": USER, "message": text})),
            },
            Action::Delete(seq) => Request {
                method: "DELETE",
                ..Request::get(format!("{}/{seq}?username={USER}", channel.messages()))
            },
        };
        let invoked = self.context.clock.now();
        let response = self.requests.exchange(node, &request).await;
        let outcome = match response.and_then(|response| classify(&action, &response)) {
            Ok(outcome) => outcome,
            Err(Failure::Transient { may_have_applied }) if !may_have_applied => Outcome::Fail,
            Err(Failure::Transient { .. }) => Outcome::Info,
            Err(rejection) => {
                let what = format!("node {}: {request:?}: {rejection:?}", node.id);
                self.context.odd(what);
                Outcome::Info
            }
        };
        self.context.recorder.quota(Entry::Write(Write {
            node: node.id,
            invoked,
            returned: self.context.clock.now(),
            channel: channel.channel.clone(),
            action,
            outcome,
        }));
        outcome
    }
}

/// A quota never refuses a deletion, so a 413 for one is a rejection that breaks the contract.
fn classify(action: &Action, response: &Response) -> Result<Outcome, Failure> {
    let body: Value = response.json().unwrap_or_default();
    let failure = || Failure::of(response.status, &body);
    match (action, response.status, problem_of(&body).0.as_str()) {
        (Action::Delete(seq), ..300, _) => Ok(Outcome::Ok(*seq)),
        (Action::Post(_), ..300, _) => body["seq"].as_u64().map(Outcome::Ok).ok_or_else(failure),
        (Action::Post(_), 413, "quota-exceeded") => Ok(Outcome::Full),
        (Action::Post(_), 429, "too-fast") => Ok(Outcome::TooFast),
        _ => Err(failure()),
    }
}

/// Returns none if the program has no quotas.
async fn create(context: &Arc<Context>, rng: &mut Rng) -> Option<Vec<ChannelRef>> {
    let session = Session::new(context);
    // The `listing` workload ignores servers whose names begin like this.
    let body = json!({"name": format!("{PROBE_SERVER} quota")});
    let server = session.requests.create("/api/servers", body, rng).await?;
    // An older program would ignore `quota`.
    let usage = Request::get(format!("/api/servers/{server}/usage"));
    while let Err(failure) = session.requests.send(context.pick_node(rng), &usage).await {
        match failure.status() {
            Some(404) => return None,
            Some(_) => break,
            None => pause(RETRY_PAUSE).await,
        }
    }
    let (path, mut channels) = (format!("/api/servers/{server}/channels"), Vec::new());
    for number in 0..CHANNELS {
        let body = json!({"name": format!("limited {number}")});
        let channel = session.requests.create(&path, body, rng).await?;
        let server = server.clone();
        channels.push(ChannelRef { server, channel });
    }
    let quota =
        json!({"stored_bytes": STORED_BYTES, "write_bytes_per_second": WRITE_BYTES_PER_SECOND});
    session.set_quota(&server, quota, rng).await?;
    Some(channels)
}

async fn write(mut client: Client) {
    let (context, rng) = (&client.context, &mut client.rng);
    let (mut created, mut phase) = (context.quota.channels.subscribe(), context.phase.clone());
    tokio::select! {
        _ = created.wait_for(|it| !it.is_empty()) => {}
        () = load_ended(&mut phase) => return,
    }
    let (session, channels) = (Session::new(context), context.quota.channels());
    let mut pace = pace(client.per_second, rng);
    let (mut posts, mut stored) = (Vec::<(&ChannelRef, String)>::new(), Vec::new());
    let mut unknown = None;
    while pace.wait(&mut phase).await {
        let is_repeat = !posts.is_empty() && rng.below(REPEAT_ONE_IN) == 0;
        let (channel, text) = match unknown.take() {
            Some(post) => post,
            None if is_repeat => rng
                .pick(&posts[posts.len().saturating_sub(RECENT_POSTS)..])
                .clone(),
            None => {
                let padding = "x".repeat(rng.below(PADDING_BYTES_MAX) as usize);
                let text = format!("{}-{}-{padding}", client.name, posts.len());
                posts.push((rng.pick(&channels), text));
                posts[posts.len() - 1].clone()
            }
        };
        let node = context.pick_node(rng);
        match session
            .send(node, channel, Action::Post(text.clone()))
            .await
        {
            Outcome::Ok(seq) if !stored.contains(&(channel, seq)) => stored.push((channel, seq)),
            Outcome::Info => unknown = Some((channel, text)),
            Outcome::Full if !stored.is_empty() && rng.below(DELETE_ONE_IN) == 0 => {
                let (channel, seq) = stored.swap_remove(rng.below(stored.len() as u64) as usize);
                session.send(node, channel, Action::Delete(seq)).await;
            }
            _ => {}
        }
    }
}
