//! A worker that claims jobs through random nodes and streams their answers. During the load it also waits, fails,
//! vanishes, and uses leases that it has lost. Afterward it completes every job that it gets.

use std::sync::atomic::Ordering;
use std::time::Duration;

use serde::Deserialize;
use serde_json::{Value, json};

use super::{AGENT, Session, cancel_request, claim_request, is_lease_lost, job_path};
use crate::client::wire::{ChannelRef, Message};
use crate::history::workers::{
    Action, Command, Entry, InterventionKind, Lease, Outcome, PIECE_MARKS, REPLACEMENT_PREFIX,
    Step, answer_to,
};
use crate::run::ending::changes::{eventually, unix_ms};
use crate::workload::changes::link::violation;
use crate::workload::changes::requests::{Failure, Request};
use crate::workload::changes::{RETRY_PAUSE, between_ms, lock, pause};
use crate::workload::{Phase, pause_over};

/// An agent of its own, so that no other worker takes the job of [`take_over`].
pub(super) const TAKEOVER_AGENT: &str = "takeover";
/// The claims after which a takeover is abandoned. Only a fault delays a job that long.
const TAKEOVER_CLAIMS_MAX: u32 = 20;
const WAIT_MS: u64 = 1_000;
/// A worker stalls or vanishes only with a short lease. A long one outlasts most failovers.
const SHORT_LEASE_MS: u64 = 1_000;
const LONG_LEASE_MS: u64 = 8_000;
const LONG_LEASE_ONE_IN: u64 = 3;
const APPENDS_MAX: u64 = 5;
const APPEND_PAUSE_MS: (u64, u64) = (10, 100);
const CHECKPOINT_ONE_IN: u64 = 4;
const SLEEP_MS_MAX: u64 = 1_500;
/// The time that the asker takes to answer. A question with an `until` may time out first.
const ANSWER_PAUSE_MS: (u64, u64) = (0, 700);
/// The longest wait for another worker to take a job over.
const STALL: Duration = Duration::from_secs(3);
/// The backoff after later attempts would outlast the run.
const FAILING_ATTEMPTS_MAX: u32 = 3;
/// One worker in this many goes on after it has ended its lease with `wait` or `fail`.
const RETURN_ONE_IN: u64 = 5;
/// The end of a job's id is random.
const JOB_NAME_BYTES: usize = 6;

/// The response to a claim.
#[derive(Debug, Deserialize)]
pub(super) struct Claim {
    pub job: String,
    pub lease: String,
    server: String,
    channel: String,
    attempt: u32,
    lease_ms: u64,
    command: Message,
    checkpoint: Option<String>,
    input: Option<Message>,
}

/// A job's channel, the lease's secret, and its record.
type Claimed = (ChannelRef, String, Lease);

/// The work on one lease.
struct Holder<'a> {
    session: &'a mut Session,
    channel: ChannelRef,
    secret: String,
    record: Lease,
    appends: u64,
}

pub(super) async fn run(mut session: Session) {
    let Some(channels) = session.channels().await else {
        return;
    };
    let mut phase = session.context.phase.clone();
    while *phase.borrow() != Phase::Done {
        let is_running = *phase.borrow() == Phase::Running;
        let lease_ms = match is_running && !session.one_in(LONG_LEASE_ONE_IN) {
            true => SHORT_LEASE_MS,
            false => LONG_LEASE_MS,
        };
        match claim(&mut session, (&channels[0].server, AGENT), lease_ms).await {
            Ok(Some(claimed)) => {
                let mut holder = Holder::new(&mut session, claimed);
                Box::pin(holder.work()).await;
                holder.session.record(Entry::Lease(holder.record));
            }
            Ok(None) => {}
            Err(Failure::Transient { .. }) => pause(RETRY_PAUSE).await,
            Err(failure) => return session.context.odd(format!("a claim: {failure:?}")),
        }
        pause_over(&mut phase).await;
    }
}

/// Lets a lease expire, claims its job again, and appends under both leases. The other workers do this only by chance,
/// which a short or slow run may not give them.
pub(super) async fn take_over(session: &mut Session, channel: &ChannelRef) -> Option<()> {
    let text = format!("/{TAKEOVER_AGENT} once");
    let posted = session.post(channel, json!({"message": text})).await?;
    let job = posted["id"].as_str()?.to_owned();
    session.record(Entry::Command(Command {
        channel: channel.channel.clone(),
        job: job.clone(),
        seq: posted["seq"].as_u64()?,
        text,
    }));
    let mut is_complete = false;
    if let Some(first) = claim_takeover(session, channel, SHORT_LEASE_MS).await {
        let mut other = Session::new(&session.context, session.rng.next_u64());
        let mut old = Holder::new(&mut other, first);
        if let Some(second) = claim_takeover(session, channel, LONG_LEASE_MS).await {
            let mut new = Holder::new(session, second);
            if new.append().await.is_some() {
                old.append().await;
                is_complete = new.send(Action::Complete { message: None }).await.is_some();
            }
            new.session.record(Entry::Lease(new.record));
        }
        session.record(Entry::Lease(old.record));
    }
    if !is_complete {
        let (kind, request) = (InterventionKind::Cancel, cancel_request(channel, &job));
        session.intervene(&job, kind, &request).await;
    }
    Some(())
}

async fn claim_takeover(
    session: &mut Session,
    channel: &ChannelRef,
    lease_ms: u64,
) -> Option<Claimed> {
    for _ in 0..TAKEOVER_CLAIMS_MAX {
        match claim(session, (&channel.server, TAKEOVER_AGENT), lease_ms).await {
            Ok(Some(claimed)) => return Some(claimed),
            Ok(None) | Err(_) => pause(RETRY_PAUSE).await,
        }
    }
    None
}

async fn claim(
    session: &mut Session,
    (server, agent): (&str, &str),
    lease_ms: u64,
) -> Result<Option<Claimed>, Failure> {
    let request = claim_request(server, agent, WAIT_MS, lease_ms);
    let context = &session.context;
    let (node, invoked) = (context.pick_node(&mut session.rng), context.clock.now());
    let response = session.requests.send(node, &request).await?;
    if response.status == 204 {
        return Ok(None);
    }
    let claim: Claim = response
        .json()
        .map_err(|error| violation(error.to_string()))?;
    let number = context.workers.claims.fetch_add(1, Ordering::SeqCst);
    lock(&context.workers.holders).insert(claim.job.clone(), number);
    let record = Lease {
        number,
        job: claim.job,
        attempt: claim.attempt,
        length_ms: claim.lease_ms,
        invoked,
        returned: context.clock.now(),
        command: claim.command.message,
        checkpoint: claim.checkpoint,
        input: claim.input.map(|input| input.message),
        steps: Vec::new(),
    };
    let channel = ChannelRef {
        server: claim.server,
        channel: claim.channel,
    };
    Ok(Some((channel, claim.lease, record)))
}

impl<'a> Holder<'a> {
    fn new(session: &'a mut Session, (channel, secret, record): Claimed) -> Self {
        Holder {
            session,
            channel,
            secret,
            record,
            appends: 0,
        }
    }

    /// Returns none as soon as an action does not succeed.
    async fn work(&mut self) -> Option<()> {
        self.stream().await?;
        if *self.session.context.phase.borrow() != Phase::Running {
            return self.complete().await;
        }
        let is_short = self.record.length_ms == SHORT_LEASE_MS;
        match self.session.rng.below(20) {
            0..3 if is_short => return self.stall().await,
            3 if is_short => return None,
            4..7 => self.sleep().await?,
            7..10 => self.ask().await?,
            10..12 if self.record.attempt <= FAILING_ATTEMPTS_MAX => {
                let retry = !self.session.one_in(3);
                self.send(Action::Fail { retry }).await?;
            }
            _ => return self.complete().await,
        }
        match self.session.one_in(RETURN_ONE_IN) {
            true => self.stall().await,
            false => None,
        }
    }

    async fn stream(&mut self) -> Option<()> {
        for _ in 0..self.session.rng.below(APPENDS_MAX + 1) {
            self.append().await?;
            if self.session.one_in(CHECKPOINT_ONE_IN) {
                self.heartbeat().await?;
            }
            pause(between_ms(APPEND_PAUSE_MS, &mut self.session.rng)).await;
        }
        Some(())
    }

    /// Waits until another worker has the job, and then goes on as if nothing had happened.
    async fn stall(&mut self) -> Option<()> {
        let holders = &self.session.context.workers.holders;
        let is_replaced = || async { lock(holders)[&self.record.job] != self.record.number };
        eventually(STALL, is_replaced).await;
        match self.session.rng.below(6) {
            0 => self.heartbeat().await?,
            1 => {}
            _ => self.append().await?,
        }
        self.complete().await
    }

    async fn append(&mut self) -> Option<()> {
        let (index, (begin, end)) = (self.appends, PIECE_MARKS);
        self.appends += 1;
        let text = format!("{begin}{} index {index}{end}", self.name());
        self.send(Action::Append { index, text }).await.map(drop)
    }

    async fn heartbeat(&mut self) -> Option<()> {
        let checkpoint = self.checkpoint();
        self.send(Action::Heartbeat { checkpoint }).await.map(drop)
    }

    async fn sleep(&mut self) -> Option<()> {
        let until = Some(self.soon());
        self.wait(until, None).await.map(drop)
    }

    /// Asks a question, and answers it as the asker.
    async fn ask(&mut self) -> Option<()> {
        let until = self.session.one_in(3).then(|| self.soon());
        let text = format!("the question of {}", self.name());
        let mut answer = json!({"message": answer_to(&text)});
        let question = &self.wait(until, Some(text)).await?["question"];
        match self.session.one_in(2) {
            true => answer["reply_to"] = question["id"].clone(),
            false => answer["thread"] = question["seq"].clone(),
        }
        pause(between_ms(ANSWER_PAUSE_MS, &mut self.session.rng)).await;
        self.session.post(&self.channel, answer).await.map(drop)
    }

    async fn wait(&mut self, until: Option<u64>, question: Option<String>) -> Option<Value> {
        let checkpoint = self.session.one_in(2).then(|| self.checkpoint());
        self.send(Action::Wait {
            checkpoint,
            until,
            question,
        })
        .await
    }

    async fn complete(&mut self) -> Option<()> {
        let is_replacing = self.appends == 0 || self.session.one_in(5);
        let message = is_replacing.then(|| format!("{REPLACEMENT_PREFIX}{}", self.name()));
        self.send(Action::Complete { message }).await.map(drop)
    }

    /// Sends and records an action. Returns the response if it has succeeded.
    async fn send(&mut self, action: Action) -> Option<Value> {
        let path = job_path(&self.channel, &self.record.job);
        let request = request(&path, &action, self.record.steps.len() + 1);
        let invoked = self.session.context.clock.now();
        let settled = self.session.settle(&request, Some(&self.secret)).await;
        let mut outcome = settled.outcome();
        match &settled.result {
            // The repeat of a successful `complete` would have succeeded too.
            Err(failure) if is_lease_lost(failure) => {
                if matches!(action, Action::Complete { .. }) {
                    outcome = Outcome::Fail;
                }
            }
            Err(failure @ Failure::Rejected { .. }) => {
                let what = format!("{request:?}: {failure:?}");
                self.session.context.odd(what);
            }
            Ok(_) | Err(Failure::Transient { .. }) => {}
        }
        self.record.steps.push(Step {
            action,
            invoked,
            returned: self.session.context.clock.now(),
            outcome,
        });
        settled.json()
    }

    fn name(&self) -> String {
        let Lease { job, attempt, .. } = &self.record;
        let job = job.get(job.len().saturating_sub(JOB_NAME_BYTES)..);
        let (job, number) = (job.unwrap_or_default(), self.record.number);
        format!("job {job} attempt {attempt} lease {number}")
    }

    fn checkpoint(&self) -> String {
        format!("{} step {}", self.name(), self.record.steps.len())
    }

    fn soon(&mut self) -> u64 {
        unix_ms() + self.session.rng.below(SLEEP_MS_MAX)
    }
}

/// The revision keeps a delayed heartbeat from restoring an older checkpoint.
fn request(job_path: &str, action: &Action, revision: usize) -> Request {
    let (name, mut body) = match action {
        Action::Append { index, text } => ("append", json!({"index": index, "text": text})),
        Action::Heartbeat { checkpoint } => (
            "heartbeat",
            json!({"checkpoint": checkpoint, "revision": revision}),
        ),
        Action::Wait {
            checkpoint,
            until,
            question,
        } => (
            "wait",
            json!({"checkpoint": checkpoint, "until": until, "message": question}),
        ),
        Action::Complete { message } => ("complete", json!({"message": message})),
        Action::Fail { retry } => ("fail", json!({"error": "on purpose", "retry": retry})),
    };
    if let Some(fields) = body.as_object_mut() {
        fields.retain(|_, value| !value.is_null());
    }
    Request::post(format!("{job_path}/{name}"), body)
}
