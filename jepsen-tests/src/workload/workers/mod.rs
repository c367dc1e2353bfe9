//! Askers, workers and followers of a streaming worker agent, in a server of its own.
//!
//! Every text, checkpoint and question is unique in the run, so the checker knows which lease wrote it. Every request
//! is repeated on random nodes until it has a result, also after the load has ended.

mod asker;
mod follower;
pub(crate) mod keeper;
mod worker;

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, OnceLock};

use serde_json::{Value, json};
use tokio::sync::watch;

use super::changes::requests::{Failure, Request, Requests};
use super::changes::{RETRY_PAUSE, enabled, lock, pause};
use super::context::Context;
use super::{Client, Clients, Phase, load_ended};
use crate::client::http::Response;
use crate::client::wire::ChannelRef;
use crate::history::changes::Pos;
use crate::history::workers::{Entry, Intervention, InterventionKind, Outcome};
use crate::rng::Rng;
use crate::world::PROBE_SERVER;

pub const AGENT: &str = "work";
/// Each channel has one asker and one follower. The last channel has retention.
const CHANNELS: u32 = 3;
/// So few that retention removes the commands of some waiting jobs.
const MAX_MESSAGES: u64 = 8;
/// Enough to keep up with the askers while a third of the workers stall.
const WORKERS: u32 = 8;
/// One asker's actions per second, as a share of the run's rate, and their limits.
const RATE_SHARE: f64 = 1.0 / 60.0;
const PER_SECOND: (f64, f64) = (0.7, 4.0);
const USER: &str = "ann";

/// The state that these clients share.
#[derive(Debug, Default)]
pub struct Board {
    /// Empty until the server has its agents and channels.
    channels: watch::Sender<Vec<ChannelRef>>,
    /// The number of successful claims.
    claims: AtomicU64,
    /// The number of each job's newest lease.
    holders: Mutex<BTreeMap<String, u64>>,
    /// The position of each channel's follower.
    cursors: Mutex<BTreeMap<String, Pos>>,
    kept: OnceLock<keeper::KeptLease>,
}

/// One client's requests.
pub(crate) struct Session {
    pub context: Arc<Context>,
    pub requests: Requests,
    pub rng: Rng,
}

/// The result of a request and its retries.
pub(crate) struct Settled {
    /// The error is transient only if the run ended first.
    pub result: Result<Response, Failure>,
    /// Whether an attempt had an unknown outcome.
    has_lost_request: bool,
}

pub(super) fn start(mut founder: Client, rate: f64, clients: &mut Clients) {
    let per_second = (rate * RATE_SHARE).clamp(PER_SECOND.0, PER_SECOND.1);
    let mut session = || Session::new(&founder.context, founder.rng.next_u64());
    for index in 0..CHANNELS as usize {
        let asking = asker::run(session(), index, per_second);
        clients.finishers.spawn(asking);
        clients.subscribers.spawn(follower::run(session(), index));
    }
    for _ in 0..WORKERS {
        clients.subscribers.spawn(worker::run(session()));
    }
    let mut session = session();
    clients.finishers.spawn(async move {
        if enabled(&session.context).await
            && let Some(channels) = Box::pin(create(&mut session)).await
        {
            let first = channels[0].clone();
            session.context.workers.channels.send_replace(channels);
            Box::pin(keeper::acquire(&mut session, &first)).await;
            Box::pin(worker::take_over(&mut session, &first)).await;
        }
    });
}

impl Board {
    pub fn channels(&self) -> Vec<ChannelRef> {
        self.channels.borrow().clone()
    }

    pub fn cursor(&self, channel: &ChannelRef) -> Option<Pos> {
        lock(&self.cursors).get(&channel.channel).copied()
    }
}

impl Session {
    pub fn new(context: &Arc<Context>, seed: u64) -> Self {
        Self {
            context: Arc::clone(context),
            requests: Requests::new(context),
            rng: Rng::new(seed),
        }
    }

    /// Repeats a request on random nodes until it succeeds or is rejected, or the run is done.
    pub async fn settle(&mut self, request: &Request, lease: Option<&str>) -> Settled {
        let header = lease.map(|lease| ("accord-lease", lease));
        let mut has_lost_request = false;
        loop {
            let node = self.context.pick_node(&mut self.rng);
            let sending = self.requests.send_with(node, request, header.as_slice());
            let result = sending.await;
            if let Err(Failure::Transient { may_have_applied }) = result {
                has_lost_request |= may_have_applied;
                if *self.context.phase.borrow() != Phase::Done {
                    pause(RETRY_PAUSE).await;
                    continue;
                }
            }
            return Settled {
                result,
                has_lost_request,
            };
        }
    }

    /// Like `settle`, but only the statuses in `allowed` may reject the request.
    pub async fn expect(&mut self, request: &Request, allowed: &[u16]) -> Settled {
        let settled = self.settle(request, None).await;
        if let Err(failure) = &settled.result
            && failure.status().is_some_and(|it| !allowed.contains(&it))
        {
            self.context.odd(format!("{request:?}: {failure:?}"));
        }
        settled
    }

    /// Posts as the asker, with the text as the idempotency key. Returns the message.
    pub async fn post(&mut self, channel: &ChannelRef, mut body: Value) -> Option<Value> {
        // Retention may have removed the root of a thread.
        let allowed: &[u16] = if body["thread"].is_null() {
            &[]
        } else {
            &[410]
        };
        body["username"] = json!(USER);
        let request = Request {
            key: body["message"].as_str().map(str::to_owned),
            ..Request::post(channel.messages(), body)
        };
        self.expect(&request, allowed).await.json()
    }

    /// Sends and records a request that concerns a job.
    pub async fn intervene(&mut self, job: &str, kind: InterventionKind, request: &Request) {
        let allowed: &[u16] = match kind {
            InterventionKind::Edit(_) | InterventionKind::Delete => &[410],
            InterventionKind::Cancel | InterventionKind::CancelStranded => &[409],
            InterventionKind::Stop => &[409, 410],
        };
        let invoked = self.context.clock.now();
        let outcome = self.expect(request, allowed).await.outcome();
        self.record(Entry::Intervention(Intervention {
            job: job.to_owned(),
            kind,
            invoked,
            returned: self.context.clock.now(),
            outcome,
        }));
    }

    pub fn record(&self, entry: Entry) {
        self.context.recorder.worker(entry);
    }

    /// Waits until the channels exist. Returns none if the load ends first.
    async fn channels(&self) -> Option<Vec<ChannelRef>> {
        let mut created = self.context.workers.channels.subscribe();
        let mut phase = self.context.phase.clone();
        tokio::select! {
            biased;
            _ = created.wait_for(|it| !it.is_empty()) => {}
            () = load_ended(&mut phase) => return None,
        }
        Some(self.context.workers.channels())
    }

    fn one_in(&mut self, count: u64) -> bool {
        self.rng.below(count) == 0
    }
}

impl Settled {
    pub fn json(&self) -> Option<Value> {
        self.result.as_ref().ok()?.json().ok()
    }

    fn outcome(&self) -> Outcome {
        match &self.result {
            Ok(_) => {
                let body = self.json().unwrap_or_default();
                let question = body["question"]["seq"].as_u64();
                Outcome::Ok(question.or(body["reply_seq"].as_u64()))
            }
            Err(_) if self.has_lost_request => Outcome::Info,
            Err(_) => Outcome::Fail,
        }
    }
}

pub(crate) fn job_path(channel: &ChannelRef, job: &str) -> String {
    format!("{}/jobs/{job}", channel.path())
}

pub(crate) fn cancel_request(channel: &ChannelRef, job: &str) -> Request {
    Request {
        method: "DELETE",
        ..Request::get(job_path(channel, job))
    }
}

pub(crate) fn retention_request(channel: &ChannelRef, retention: Value) -> Request {
    Request {
        method: "PATCH",
        target: channel.path(),
        key: Some(format!("retention {retention}")),
        body: Some(json!({"retention": retention})),
    }
}

fn claim_request(server: &str, agent: &str, wait_ms: u64, lease_ms: u64) -> Request {
    let body = json!({"wait_ms": wait_ms, "lease_ms": lease_ms});
    Request::post(format!("/api/servers/{server}/agents/{agent}/claim"), body)
}

fn is_lease_lost(failure: &Failure) -> bool {
    matches!(failure, Failure::Rejected { status: 409, problem, .. } if problem == "lease-lost")
}

/// Returns none if the program has no workers.
async fn create(session: &mut Session) -> Option<Vec<ChannelRef>> {
    // The `listing` workload ignores servers whose names begin like this.
    let body = json!({"name": format!("{PROBE_SERVER} workers")});
    let (requests, rng) = (&session.requests, &mut session.rng);
    let server = requests.create("/api/servers", body, rng).await?;
    // The agents come first, so that a node that knows a channel also knows them.
    for agent in [AGENT, keeper::AGENT, worker::TAKEOVER_AGENT] {
        let request = Request {
            method: "PUT",
            body: Some(json!({"kind": "worker", "reply": "stream"})),
            ..Request::get(format!("/api/servers/{server}/agents/{agent}"))
        };
        session.expect(&request, &[404]).await.result.ok()?;
    }
    let (path, mut channels) = (format!("/api/servers/{server}/channels"), Vec::new());
    for number in 0..CHANNELS {
        let body = json!({"name": format!("jobs {number}")});
        let (requests, rng) = (&session.requests, &mut session.rng);
        let channel = requests.create(&path, body, rng).await?;
        let server = server.clone();
        channels.push(ChannelRef { server, channel });
    }
    let request = retention_request(channels.last()?, json!({"max_messages": MAX_MESSAGES}));
    session.expect(&request, &[]).await.result.ok()?;
    Some(channels)
}
