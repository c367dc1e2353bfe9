//! Runs jobs on the channel's leader. Each job acquires a slot, connects to the agent, claims an attempt,
//! runs it, and settles it (commits its result).
//!
//! An attempt starts only once the agent is reachable. Until then, the job waits without a slot and retries
//! the connection. This consumes no attempt and writes nothing to the log.
//!
//! The store reports which jobs are due and which this node no longer owns. The scheduler decides which jobs
//! run. Each attempt runs in its own task, and its slot is freed however the task ends.
//!
//! A claim or settlement with an unknown outcome is retried a bounded number of times. Claims get fewer
//! retries, because a failing claim occupies a slot and the store offers the job again anyway.
//!
//! An attempt that cannot be settled is abandoned. The store later offers the job as running on this node.
//! Since no task owns it, the executor settles it as a retry. That settlement carries the attempt number, so
//! a stale offer has no effect.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::MutexGuard;
use std::sync::OnceLock;
use std::sync::Weak;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use accord_raft::AttemptResult;
use accord_raft::Channel;
use accord_raft::ExecuteError;
use accord_raft::HeldJob;
use accord_raft::Job;
use accord_raft::JobError;
use accord_raft::JobState;
use accord_raft::JobTicket;
use accord_raft::Node;
use accord_raft::Route;
use accord_raft::WriteError;
use accord_raft::machine::channel::STREAM_BYTES_MAX;
use accord_raft::machine::directory::STEPS_LEVEL;
use accord_raft::machine::directory::WORK_LEVEL;
use accord_raft::names::MessageBody;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::sync::watch;
use tokio::time::Instant;
use uuid::Uuid;

use super::Agent;
use super::Agents;
use super::Defined;
use super::away::Away;
use super::delta::Delta;
use super::delta::Ended;
use super::http::Connection;
use super::partial::Partial;
use super::question::failure_notice;
use super::retry::Failure;
use super::retry::FailureKind;
use super::retry::RetryDecision;
use super::runner::AttemptContext;
use super::runner::AttemptId;
use super::slots::JobOrigin;
use super::slots::Slots;
use crate::agents::retry;
use crate::config::agents::RetryPolicy;
use leased::Answer;
use leased::Unfinished;
use leased::Writer;
use reach::ConnectOutcome;
use verdict::Verdict;

mod leased;
mod reach;
mod stop;
mod unleased;
mod verdict;

/// The minimum interval between a job's deltas. It looks smooth to users and bounds the traffic between
/// nodes.
const DELTA_INTERVAL: Duration = Duration::from_millis(30);
/// The maximum number of tries for a settlement. The backoff starts at `INITIAL_WRITE_BACKOFF` and doubles, for a total
/// of about 25 s, which is longer than an election.
const SETTLE_TRIES_MAX: u32 = 8;
const INITIAL_WRITE_BACKOFF: Duration = Duration::from_millis(200);
/// The maximum number of tries for a claim. It is low because no work is lost if a claim fails.
const CLAIM_TRIES_MAX: u32 = 3;
/// The retry delay for a job whose agent is not configured here. The leader or the configuration may change
/// in the meantime.
const UNKNOWN_AGENT_BACKOFF: Duration = Duration::from_secs(5);
/// The maximum number of concurrent attempts for agents that are not configured on this node.
const UNKNOWN_AGENT_CONCURRENCY: usize = 8;

/// A cheaply cloneable handle to the job executor.
#[derive(Clone)]
pub struct Executor {
    shared: Arc<Shared>,
}

struct Shared {
    agents: Arc<Agents>,
    this_node: u64,
    message_bytes_max: usize,
    /// Set once the node has started. No job runs before then.
    node: OnceLock<Node>,
    runtime: Handle,
    state: Mutex<Jobs>,
    stopping: watch::Sender<bool>,
    /// The PRNG state for jitter.
    random: AtomicU64,
}

struct Jobs {
    slots: Slots<QueuedJob>,
    away: Away<QueuedJob>,
    tasks: HashMap<Uuid, Task>,
    /// Whether a thread is spawning runnable jobs. That thread rechecks the queue before it returns.
    is_starting: bool,
}

type QueuedJob = (Arc<Channel>, JobTask);

/// A queued job. It omits the command's text, which may be large and can be read from the channel.
#[derive(Clone, Debug, PartialEq, Eq)]
struct JobTask {
    job: Uuid,
    seq: u64,
    user: Arc<str>,
    /// The time at which this attempt became due, in Unix milliseconds. `None` if the previous attempt was
    /// still marked as running.
    since_ms: Option<u64>,
    /// The number of failed connection attempts.
    missed: u32,
    name: Arc<str>,
    /// The index of the configured agent whose slot the job needs, or the number of agents if there is none.
    agent: usize,
    /// The number of the attempt to run, or of the abandoned attempt to settle.
    attempt: u32,
    attempts_max: u32,
    /// Whether this node claimed the attempt and then abandoned it.
    is_abandoned: bool,
    /// The number of the job's leases so far.
    claims: u32,
    /// The number of its waits and releases.
    reruns: u32,
    verdict: Verdict,
}

impl JobTask {
    /// Determines this node's next action for a due job.
    fn of(job: &Job, agent: usize, this_node: u64, verdict: Verdict) -> JobTask {
        let is_running = matches!(job.state, JobState::Running { .. });
        let is_abandoned = matches!(job.state, JobState::Running { node, .. } if node == this_node);
        JobTask {
            job: job.id,
            seq: job.seq,
            user: job.username.as_str().into(),
            since_ms: (!is_running).then_some(job.due_ms),
            missed: 0,
            agent,
            attempt: if is_abandoned {
                job.attempt
            } else {
                job.next_attempt()
            },
            attempts_max: job.attempts_max,
            is_abandoned,
            name: job.agent.as_str().into(),
            claims: job.claims(),
            reruns: job
                .work
                .as_ref()
                .map_or(0, |it| it.waits + it.fields.releases),
            verdict,
        }
    }

    fn id(&self) -> AttemptId {
        AttemptId {
            job: self.job,
            seq: self.seq,
            attempt: self.attempt,
        }
    }

    fn origin(&self, channel: &Channel) -> JobOrigin {
        JobOrigin {
            server: Uuid::from_bytes(channel.server),
            channel: Uuid::from_bytes(channel.id),
            user: Arc::clone(&self.user),
            agent: self.agent,
        }
    }
}

/// The handle for cancelling a running attempt.
struct Task {
    stop: Arc<Notify>,
    /// Whether the attempt is being settled. It is then not cancelled, for two reasons: the store rejects a
    /// stale settlement anyway, and may report the job as ended before the settlement that ended it returns.
    is_settling: bool,
}

/// A guard that frees an attempt's slot on drop.
struct Running {
    shared: Weak<Shared>,
    channel: Arc<Channel>,
    job: Uuid,
    ran: RunResult,
}

impl Drop for Running {
    fn drop(&mut self) {
        if let Some(shared) = self.shared.upgrade() {
            shared.release_slot(
                &self.channel,
                self.job,
                std::mem::replace(&mut self.ran, RunResult::Abandoned),
            );
        }
    }
}

/// The way in which an attempt has ended.
enum End {
    Replied,
    /// The service has accepted the job, and holds its lease.
    Accepted,
    Failed(FailureKind, AttemptResult),
    /// A write has failed, so the result is not stored.
    Lost,
}

/// The result of running a job, which determines how it is rescheduled.
#[derive(Debug, PartialEq, Eq)]
enum RunResult {
    /// The store does not need to offer the job again soon.
    Done,
    /// The job was abandoned, and the store must offer it again.
    Abandoned,
    /// The agent was unreachable. The executor keeps the job and retries the connection.
    Away(JobTask),
}

impl Executor {
    /// Creates the executor for node `this_node`. Must be called within a Tokio runtime, which then runs the
    /// attempts.
    pub fn new(agents: Arc<Agents>, this_node: u64, message_bytes_max: usize) -> Executor {
        let mut bounds: Vec<(usize, bool)> = agents
            .all
            .iter()
            .map(|agent| (agent.config.concurrency, agent.config.kind.is_external()))
            .collect();
        // The last queue is for agents that are not configured on this node.
        bounds.push((UNKNOWN_AGENT_CONCURRENCY, true));
        let away = Away::new(bounds.len());
        Executor {
            shared: Arc::new(Shared {
                agents,
                this_node,
                message_bytes_max,
                node: OnceLock::new(),
                runtime: Handle::current(),
                state: Mutex::new(Jobs {
                    slots: Slots::new(bounds),
                    away,
                    tasks: HashMap::new(),
                    is_starting: false,
                }),
                stopping: watch::Sender::new(false),
                random: AtomicU64::new(Uuid::now_v7().as_u128() as u64),
            }),
        }
    }

    /// Starts running queued jobs. Call this once the node has started.
    pub fn started(&self, node: Node) {
        // A second call would be a bug. Keep the first node.
        let _ = self.shared.node.set(node);
        self.shared.start_waiting();
    }

    /// Returns the number of running and waiting jobs.
    pub fn load(&self) -> Load {
        let state = self.shared.state();
        let all = 0..self.shared.agents.all.len();
        Load {
            running: all.clone().map(|it| state.slots.running_of(it)).collect(),
            away: all.map(|it| state.away.waiting_for(it)).collect(),
            waiting: state.slots.waiting(),
        }
    }
}

/// The job counts returned by [`Executor::load`]. The vectors are indexed by agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Load {
    /// Running attempts.
    pub running: Vec<usize>,
    /// Jobs waiting for an unreachable agent.
    pub away: Vec<usize>,
    /// Jobs waiting for a slot.
    pub waiting: usize,
}

impl accord_raft::Executor for Executor {
    fn due(&self, channel: &Arc<Channel>, job: Job) -> bool {
        let Some((defined, verdict)) = self.shared.judge(channel, &job) else {
            return false;
        };
        let host = defined.and_then(|agent| agent.host);
        let agent = host.unwrap_or(self.shared.agents.all.len());
        let job_task = JobTask::of(&job, agent, self.shared.this_node, verdict);
        // A job that waits for an unreachable agent already has a retry scheduled.
        let is_away = self.shared.state().away.has(job.id);
        is_away || self.shared.enter(channel, job_task)
    }

    fn route(&self, channel: &Arc<Channel>, job: &Job) -> Route {
        match self.shared.judge(channel, job) {
            Some((Some(agent), Verdict::Run)) => {
                agent.topic().map_or(Route::Executor, Route::Workers)
            }
            _ => Route::Executor,
        }
    }

    fn is_serial(&self, channel: &Channel, agent: &str) -> Option<bool> {
        let (agents, node) = (&self.shared.agents, self.shared.node.get()?);
        let found = agents.find_in(node, channel.server, agent).ok()?;
        Some(found.is_some_and(|agent| agent.config.kind.is_serial()))
    }

    fn ended(&self, _channel: Uuid, job: Uuid) {
        let mut state = self.shared.state();
        state.slots.forget(job);
        state.away.take(job);
        // The task frees its slot when it exits.
        if state.tasks.get(&job).is_some_and(|task| !task.is_settling)
            && let Some(task) = state.tasks.remove(&job)
        {
            task.stop.notify_one();
        }
    }
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, Jobs> {
        // Ignore poisoning: no lock holder panics, and a panic would leave the slots consistent.
        self.state.lock().unwrap_or_else(|error| error.into_inner())
    }

    /// Finds a job's agent, and decides whether to call it. Returns `None` if the directory cannot be read yet.
    fn judge(&self, channel: &Channel, job: &Job) -> Option<(Option<Defined<'_>>, Verdict)> {
        let node = self.node.get()?;
        let agent = (self
            .agents
            .find_in(node, channel.server, job.agent.as_str()))
        .ok()?;
        let verdict = verdict::of(node, channel, job, agent.as_ref()).ok()?;
        Some((agent, verdict))
    }

    /// Enqueues a job and starts it if a slot is free. Returns false if the queue is full.
    fn enter(self: &Arc<Self>, channel: &Arc<Channel>, job_task: JobTask) -> bool {
        // An attempt runs again after each wait or release.
        let turn = job_task.attempt + job_task.reruns;
        let (job, origin) = (job_task.job, job_task.origin(channel));
        let kept = (Arc::clone(channel), job_task);
        let has_place = self.state().slots.due(job, origin, turn, kept);
        self.start_waiting();
        has_place
    }

    /// Spawns a task for each runnable job.
    ///
    /// The lock is released before spawning, because a runtime that is shutting down drops the task
    /// immediately, which takes the lock to free its slot. A concurrent or reentrant call returns at once and
    /// leaves the work to the first caller.
    fn start_waiting(self: &Arc<Self>) {
        let Some(node) = self.node.get().filter(|_| !*self.stopping.borrow()) else {
            return;
        };
        if std::mem::replace(&mut self.state().is_starting, true) {
            return;
        }
        loop {
            let mut state = self.state();
            let Some((job, (channel, job_task))) = state.slots.next(Instant::now()) else {
                state.is_starting = false;
                return;
            };
            let stop = Arc::new(Notify::new());
            let task = Task {
                stop: Arc::clone(&stop),
                is_settling: false,
            };
            state.tasks.insert(job, task);
            drop(state);
            let running = Running {
                shared: Arc::downgrade(self),
                channel: Arc::clone(&channel),
                job,
                ran: RunResult::Abandoned,
            };
            let (shared, node) = (Arc::clone(self), node.clone());
            self.runtime.spawn(accord_raft::boxed(async move {
                // Capture the whole guard, not just one field, so that it drops with the task.
                let mut running = running;
                let run = Box::pin(shared.run(&node, &channel, &job_task));
                tokio::select! {
                    biased;
                    () = stop.notified() => {}
                    ran = run => running.ran = ran,
                }
            }));
        }
    }

    fn release_slot(self: &Arc<Self>, channel: &Arc<Channel>, job: Uuid, ran: RunResult) {
        let is_abandoned = {
            let mut state = self.state();
            state.slots.ended(job);
            let was_stopped = state.tasks.remove(&job).is_none();
            match ran {
                _ if was_stopped => false,
                RunResult::Done => false,
                RunResult::Abandoned => true,
                RunResult::Away(job_task) => {
                    let (agent, missed) = (job_task.agent, job_task.missed);
                    let waits = state.away.wait(job, agent, (Arc::clone(channel), job_task));
                    if waits {
                        self.requeue_after_backoff(job, agent, missed);
                    }
                    !waits
                }
            }
        };
        if is_abandoned && let Some(node) = self.node.get() {
            node.left(channel);
        }
        self.start_waiting();
    }

    /// Runs one attempt, from connecting to settling.
    async fn run(&self, node: &Node, channel: &Arc<Channel>, job_task: &JobTask) -> RunResult {
        if job_task.is_abandoned {
            return self.settle_abandoned(node, channel, job_task).await;
        }
        if job_task.verdict == Verdict::Cancel {
            let cancelled = node.cancel_job(channel, job_task.job).await;
            return abandoned_if(cancelled.is_err_and(|error| may_be_offered(&error)));
        }
        let Ok(defined) = self.agents.find_in(node, channel.server, &job_task.name) else {
            return RunResult::Abandoned;
        };
        let host = defined
            .as_ref()
            .and_then(|it| self.agents.all.get(it.host?));
        let agent = host.zip(defined.as_ref());
        let link = match self.reach(agent, node, channel, job_task).await {
            Ok(link) => Ok(link),
            Err(ConnectOutcome::Over(failure)) => Err(failure),
            Err(ConnectOutcome::Waits { since_ms }) => {
                return RunResult::Away(JobTask {
                    since_ms: Some(since_ms),
                    missed: job_task.missed.saturating_add(1),
                    ..job_task.clone()
                });
            }
        };
        let mut stopping = self.watch_stop(node, job_task);
        if *self.stopping.borrow() {
            return RunResult::Abandoned;
        }
        let held = match self
            .claim(node, channel, job_task, agent, defined.as_ref())
            .await
        {
            Ok(held) => held,
            Err(ran) => return ran,
        };
        if let Some(held) = &held
            && Box::pin(stop::release_if_outdated(node, job_task, held)).await
        {
            return RunResult::Abandoned;
        }
        let log = AttemptLog::begin(channel, job_task);
        let mut stream = DeltaStream::new(node, channel, job_task);
        let counting = host.map(|agent| AttemptMetrics::begin(agent, log.began));
        let mut writer =
            (held.as_ref()).map(|held| Writer::new(node, held, self.message_bytes_max));
        let result = match (&job_task.verdict, agent, link) {
            (Verdict::Fail(failure), ..) => Err(failure.clone().into()),
            (_, None, _) => {
                let detail = format!("node {} has no agent of this name", node.id());
                Err(Failure::internal(&detail).into())
            }
            (_, _, Err(failure)) => Err(failure.into()),
            (_, Some((agent, defined)), Ok(link)) => {
                let context = self.context(node, channel, defined, held.as_ref());
                let asking = self.attempt(
                    agent,
                    &context,
                    job_task,
                    link,
                    writer.as_mut(),
                    &mut stream,
                );
                let releasing = self.release_on_stop(node, held.as_ref(), &mut stopping);
                tokio::select! {
                    result = Box::pin(asking) => result,
                    Some(()) = Box::pin(releasing) => Err(Unfinished::Lost(WriteError::Stopping.into())),
                }
            }
        };
        let (end, settled) = match result {
            Ok(end) => (end, Ok(())),
            Err(Unfinished::Lost(error)) => (End::Lost, Err(error)),
            Err(Unfinished::Failed(failure)) => {
                let retry = defined.as_ref().map_or(UNKNOWN_AGENT, |it| it.config.retry);
                let settlement = self.settlement(retry, job_task, &failure);
                self.begin_settling(job_task.job);
                let settled = match &writer {
                    Some(writer) => writer.settle(&settlement).await,
                    None => self.settle(node, channel, job_task, &settlement).await,
                };
                (End::Failed(failure.kind, settlement), settled)
            }
        };
        if let Some(counting) = counting {
            counting.end(&end, settled.is_ok());
        }
        log.end(&end, &settled);
        stream.end(match (&settled, &end) {
            (Err(_), _) | (_, End::Accepted | End::Lost) => Ended::Stopped,
            (_, End::Failed(_, AttemptResult::Retry { .. })) => Ended::Retry,
            (_, End::Replied | End::Failed(..)) => Ended::Done,
        });
        abandoned_if(settled.is_err_and(|error| may_be_offered(&error)))
    }

    /// Starts the attempt. It gets a lease once the cluster's feature level allows that.
    async fn claim(
        &self,
        node: &Node,
        channel: &Arc<Channel>,
        job_task: &JobTask,
        agent: Option<(&Agent, &Defined<'_>)>,
        defined: Option<&Defined<'_>>,
    ) -> Result<Option<HeldJob>, RunResult> {
        let (job, attempt) = (job_task.job, job_task.attempt);
        let input = match agent.filter(|_| job_task.verdict == Verdict::Run) {
            Some((agent, defined)) => {
                let context = self.context(node, channel, defined, None);
                agent.first_input(&context, job_task.id()).await
            }
            None => Ok(None),
        };
        let input = match input {
            Ok(input) => input,
            Err(failure) if failure.is_transient => return Err(RunResult::Abandoned),
            // The command was deleted, which the attempt reports.
            Err(_) => None,
        };
        let claimed = if job_task.claims > 0 || node.feature_level() >= WORK_LEVEL {
            let ticket = JobTicket::new(channel, job, job_task.seq, job_task.claims);
            let terms = defined.map(|it| it.terms(self.message_bytes_max));
            let claim = || node.claim_as_runner(&ticket, terms.unwrap_or_default(), input);
            retry_write(WriteKind::Claim, claim).await.map(Some)
        } else {
            let claim = || node.claim_with(channel, job, attempt, input);
            retry_write(WriteKind::Claim, claim).await.map(|()| None)
        };
        claimed.map_err(|error| {
            tracing::debug!(%job, attempt, %error, "failed to claim agent attempt");
            abandoned_if(may_be_offered(&error))
        })
    }

    /// Settles an abandoned attempt as a retry. An attempt is abandoned if its result could not be committed,
    /// or if its claim was committed after this node stopped waiting for it.
    async fn settle_abandoned(
        &self,
        node: &Node,
        channel: &Arc<Channel>,
        job_task: &JobTask,
    ) -> RunResult {
        let settlement = AttemptResult::Retry {
            after: Duration::ZERO,
            reason: "the result of the attempt could not be committed".to_owned(),
        };
        let (job, attempt) = (job_task.job, job_task.attempt);
        match self.settle(node, channel, job_task, &settlement).await {
            Ok(_) => {
                tracing::info!(%job, attempt, "abandoned agent attempt will be retried");
                RunResult::Done
            }
            Err(error) => {
                tracing::debug!(%job, attempt, %error, "failed to settle abandoned agent attempt");
                abandoned_if(may_be_offered(&error))
            }
        }
    }

    async fn settle(
        &self,
        node: &Node,
        channel: &Arc<Channel>,
        job_task: &JobTask,
        settlement: &AttemptResult,
    ) -> Result<(), JobError> {
        self.begin_settling(job_task.job);
        let settle = || node.settle(channel, job_task.job, job_task.attempt, settlement.clone());
        retry_write(WriteKind::AttemptResult, settle)
            .await
            .map(|_| ())
    }

    fn begin_settling(&self, job: Uuid) {
        if let Some(task) = self.state().tasks.get_mut(&job) {
            task.is_settling = true;
        }
    }

    /// Calls the agent, shows its output to readers, and commits its reply.
    async fn attempt(
        &self,
        agent: &Agent,
        context: &AttemptContext<'_>,
        job_task: &JobTask,
        link: Option<Connection>,
        mut writer: Option<&mut Writer<'_>>,
        stream: &mut DeltaStream<'_>,
    ) -> Result<End, Unfinished> {
        let streaming = writer.as_deref_mut().filter(|writer| writer.is_streamed());
        let is_streamed = streaming.is_some();
        let has_parts = context.config.has_parts && context.node.feature_level() >= STEPS_LEVEL;
        let partial = match (is_streamed, has_parts) {
            (true, true) => Partial::with_parts(STREAM_BYTES_MAX as usize),
            (true, false) => Partial::new(STREAM_BYTES_MAX as usize),
            (false, _) => Partial::new(self.message_bytes_max),
        };
        let asking = agent.attempt(context, job_task.id(), link, &partial);
        let attachments = match streaming {
            Some(writer) => Box::pin(writer.stream(&partial, asking)).await?,
            None => tokio::select! {
                result = asking => result?,
                never = stream.forward_deltas(&partial) => match never {},
            },
        };
        if let Some(writer) = writer.as_ref().filter(|_| attachments.is_accepted) {
            writer.hand_over().await.map_err(Unfinished::Lost)?;
            return Ok(End::Accepted);
        }
        let has_only_parts = partial.is_blank() && partial.has_result_part();
        let answer = Answer {
            usage: partial.usage(),
            is_truncated: partial.is_full(),
            text: partial.into_text(),
            data: attachments.data,
            transaction: attachments.transaction,
        };
        let empty = || Failure::new(FailureKind::Garbage, "the answer was empty");
        let body = MessageBody::parse(answer.text.as_str(), usize::MAX).ok();
        if body.is_none() && !has_only_parts {
            return Err(empty().into());
        }
        let text_bytes = if is_streamed { 0 } else { answer.text.len() };
        if text_bytes + answer.data.as_ref().map_or(0, String::len) > self.message_bytes_max {
            let detail = format!(
                "the reply's text and data exceed {} bytes",
                self.message_bytes_max
            );
            return Err(Failure::new(FailureKind::TooLarge, detail).into());
        }
        self.begin_settling(job_task.job);
        match writer {
            Some(writer) => writer.complete(&answer).await?,
            None => {
                self.reply_without_lease(context, job_task, body.ok_or_else(empty)?, answer)
                    .await?
            }
        }
        Ok(End::Replied)
    }

    fn context<'a>(
        &'a self,
        node: &'a Node,
        channel: &'a Arc<Channel>,
        agent: &'a Defined<'_>,
        held: Option<&'a HeldJob>,
    ) -> AttemptContext<'a> {
        AttemptContext {
            agents: &self.agents,
            node,
            channel,
            config: &agent.config,
            held,
            // A server's managers write its agents' prompts, but may not read its direct conversations.
            is_outsider: agent.of_server.is_some() && agent.is_outsider_in(node, channel),
        }
    }

    fn settlement(
        &self,
        retry: RetryPolicy,
        job_task: &JobTask,
        failure: &Failure,
    ) -> AttemptResult {
        let policy = RetryPolicy {
            attempts_max: job_task.attempts_max,
            ..retry
        };
        let reason = failure.full_message();
        if let RetryDecision::RetryAfter(after) =
            retry::decide(&policy, job_task.attempt, failure, self.random())
        {
            return AttemptResult::Retry { after, reason };
        }
        // If the last attempt was abandoned, an extra one reports the failure. Do not count it.
        let notice = failure_notice(job_task.attempt.min(job_task.attempts_max), failure);
        let body = MessageBody::parse(notice, self.message_bytes_max)
            // The message size limit may be too small for the text.
            .or_else(|_| MessageBody::parse("!", self.message_bytes_max))
            .expect("the message size limit is at least one byte");
        AttemptResult::Fail { body, reason }
    }

    /// Returns a non-cryptographic pseudorandom number (SplitMix64).
    fn random(&self) -> u64 {
        const STEP: u64 = 0x9e37_79b9_7f4a_7c15;
        let mut mixed = self.random.fetch_add(STEP, Relaxed);
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }
}

const UNKNOWN_AGENT: RetryPolicy = RetryPolicy {
    attempts_max: 1,
    backoff: UNKNOWN_AGENT_BACKOFF,
    backoff_max: UNKNOWN_AGENT_BACKOFF,
};

fn abandoned_if(is_abandoned: bool) -> RunResult {
    if is_abandoned {
        RunResult::Abandoned
    } else {
        RunResult::Done
    }
}

/// Returns true if the store may offer the job again after a claim or settlement failed with `error`.
fn may_be_offered<R>(error: &ExecuteError<R>) -> bool {
    match error {
        ExecuteError::Rejected(_) => false,
        ExecuteError::Write(_) => true,
    }
}

/// Logs the start and end of an attempt.
struct AttemptLog<'a> {
    channel: Uuid,
    job_task: &'a JobTask,
    agent: &'a str,
    began: Instant,
}

impl<'a> AttemptLog<'a> {
    fn begin(channel: &Channel, job_task: &'a JobTask) -> AttemptLog<'a> {
        let log = AttemptLog {
            channel: Uuid::from_bytes(channel.id),
            job_task,
            agent: &job_task.name,
            began: Instant::now(),
        };
        let (channel, job, attempt) = (log.channel, job_task.job, job_task.attempt);
        tracing::info!(%channel, %job, agent = log.agent, attempt, "agent attempt started");
        log
    }

    fn end(&self, end: &End, settled: &Result<(), JobError>) {
        let took_ms = self.began.elapsed().as_millis() as u64;
        let (channel, agent) = (self.channel, self.agent);
        let (job, attempt) = (self.job_task.job, self.job_task.attempt);
        match (settled, end) {
            (Err(error), _) => {
                tracing::info!(%channel, %job, agent, attempt, took_ms, %error, "agent attempt abandoned");
            }
            (Ok(()), End::Accepted) => {
                tracing::info!(%channel, %job, agent, attempt, took_ms, "agent accepted the job");
            }
            (Ok(()), End::Lost) => {}
            (Ok(()), End::Replied | End::Failed(_, AttemptResult::Reply(_))) => {
                tracing::info!(%channel, %job, agent, attempt, took_ms, "agent replied");
            }
            (Ok(()), End::Failed(_, AttemptResult::Retry { reason, after })) => {
                tracing::info!(%channel, %job, agent, attempt, took_ms, %reason, ?after, "agent attempt failed; will retry");
            }
            (Ok(()), End::Failed(_, AttemptResult::Fail { reason, .. })) => {
                tracing::warn!(%channel, %job, agent, attempt, took_ms, %reason, "agent job failed permanently");
            }
        }
    }
}

/// Broadcasts the deltas of one attempt to all nodes.
struct DeltaStream<'a> {
    node: &'a Node,
    channel: &'a Arc<Channel>,
    job: Uuid,
    agent: &'a str,
    attempt: u32,
    /// Whether a delta was sent, in which case an end marker must follow.
    is_begun: bool,
    is_ended: bool,
}

impl<'a> DeltaStream<'a> {
    fn new(node: &'a Node, channel: &'a Arc<Channel>, job_task: &'a JobTask) -> DeltaStream<'a> {
        DeltaStream {
            node,
            channel,
            job: job_task.job,
            agent: &job_task.name,
            attempt: job_task.attempt,
            is_begun: false,
            is_ended: false,
        }
    }

    /// Broadcasts new output until the future is dropped.
    async fn forward_deltas(&mut self, partial: &Partial) -> std::convert::Infallible {
        loop {
            partial.changed().await;
            while let Some(piece) = partial.take() {
                let delta = Delta::of(self.job, self.agent, self.attempt, piece);
                self.is_begun = true;
                self.node.broadcast(self.channel, delta.frame());
                #[expect(
                    clippy::disallowed_methods,
                    reason = "this sleep limits the delta rate"
                )]
                tokio::time::sleep(DELTA_INTERVAL).await;
            }
        }
    }

    fn end(&mut self, ended: Ended) {
        if self.is_begun && !std::mem::replace(&mut self.is_ended, true) {
            let delta = Delta::end(self.job, self.agent, self.attempt, 0, ended);
            self.node.broadcast(self.channel, delta.frame());
        }
    }
}

impl Drop for DeltaStream<'_> {
    /// Sends the end marker if the attempt was aborted.
    fn drop(&mut self) {
        self.end(Ended::Stopped);
    }
}

/// Records an attempt in the agent's counters. Dropping it early counts the attempt as stopped.
struct AttemptMetrics<'a> {
    agent: &'a Agent,
    began: Instant,
    is_ended: bool,
}

impl<'a> AttemptMetrics<'a> {
    fn begin(agent: &'a Agent, began: Instant) -> AttemptMetrics<'a> {
        agent.counters.attempts.one();
        AttemptMetrics {
            agent,
            began,
            is_ended: false,
        }
    }

    fn end(mut self, end: &End, settled: bool) {
        self.is_ended = true;
        let counters = &self.agent.counters;
        counters.record_duration(self.began.elapsed());
        if let End::Failed(kind, _) = end {
            counters.failed(*kind);
        }
        match end {
            _ if !settled => counters.stopped.one(),
            End::Replied => counters.replies.one(),
            End::Failed(_, AttemptResult::Fail { .. }) => counters.given_up.one(),
            End::Failed(..) | End::Accepted | End::Lost => {}
        }
    }
}

impl Drop for AttemptMetrics<'_> {
    fn drop(&mut self) {
        if !self.is_ended {
            self.agent.counters.stopped.one();
        }
    }
}

/// The kind of write that is retried.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum WriteKind {
    Claim,
    AttemptResult,
}

impl WriteKind {
    /// Returns the maximum number of tries for `error`.
    ///
    /// A claim that definitely failed is not retried, because the store offers the job again. A settlement is
    /// retried for longer, because it may carry the agent's reply.
    fn tries_max<R>(self, error: &ExecuteError<R>) -> u32 {
        let ExecuteError::Write(error) = error else {
            return 1;
        };
        match (self, error) {
            (WriteKind::Claim, WriteError::OutcomeUnknown | WriteError::Busy) => CLAIM_TRIES_MAX,
            (WriteKind::Claim, WriteError::NoLeader | WriteError::NoDiskSpace(_)) => 1,
            (
                WriteKind::AttemptResult,
                WriteError::OutcomeUnknown
                | WriteError::Busy
                | WriteError::NoLeader
                | WriteError::NoDiskSpace(_),
            ) => SETTLE_TRIES_MAX,
            // After `Stopping`, another node takes over. The other errors do not apply to these writes.
            (
                WriteKind::Claim | WriteKind::AttemptResult,
                WriteError::Stopping
                | WriteError::LevelTooLow { .. }
                | WriteError::Deleted
                | WriteError::Quota(_),
            ) => 1,
        }
    }
}

/// Retries a write with exponential backoff until it succeeds, fails permanently, or runs out of tries.
async fn retry_write<T, R, F>(asked: WriteKind, ask: impl Fn() -> F) -> Result<T, ExecuteError<R>>
where
    F: Future<Output = Result<T, ExecuteError<R>>>,
{
    let mut pause = INITIAL_WRITE_BACKOFF;
    let mut tries = 1;
    loop {
        match ask().await {
            Err(error) if tries < asked.tries_max(&error) => {}
            answer => return answer,
        }
        #[expect(
            clippy::disallowed_methods,
            reason = "a rejected write has no event to wait for"
        )]
        tokio::time::sleep(pause).await;
        pause *= 2;
        tries += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use accord_raft::names::AgentName;
    use std::cell::RefCell;

    fn job(state: JobState, attempt: u32) -> Job {
        Job {
            id: Uuid::from_u128(1),
            seq: 7,
            agent: AgentName::parse("ask").unwrap(),
            username: "ann".to_owned(),
            command: "/ask why".to_owned(),
            state,
            attempt,
            attempts_max: 8,
            due_ms: 0,
            created_ms: 0,
            last_error: None,
            work: None,
        }
    }

    #[test]
    fn an_attempt_of_this_node_that_nobody_makes_is_given_up_and_others_are_followed() {
        let job_task = |state, attempt| {
            let job_task = JobTask::of(&job(state, attempt), 0, 2, Verdict::Run);
            (job_task.attempt, job_task.is_abandoned, job_task.since_ms)
        };
        assert_eq!(job_task(JobState::Pending, 0), (1, false, Some(0)));
        let waiting = JobState::Waiting { until_ms: 0 };
        assert_eq!(job_task(waiting, 3), (4, false, Some(0)));
        let running = |node| JobState::Running { term: 9, node };
        assert_eq!(
            job_task(running(1), 3),
            (4, false, None),
            "its node led before"
        );
        assert_eq!(job_task(running(2), 3), (3, true, None));
    }

    /// How often it is asked for if the answers are these, and what comes of it.
    async fn asked(
        asked: WriteKind,
        answers: &[Result<(), WriteError>],
    ) -> (usize, Result<(), JobError>) {
        let left = RefCell::new(answers.iter().cloned());
        let answer = retry_write(asked, || {
            let next = left.borrow_mut().next().expect("it is asked for too often");
            std::future::ready(next.map_err(JobError::from))
        });
        let answer = answer.await;
        (answers.len() - left.borrow().len(), answer)
    }

    #[tokio::test(start_paused = true)]
    async fn a_settlement_is_asked_for_until_there_is_a_leader_and_disk_space() {
        let no = [
            WriteError::NoDiskSpace(vec![2, 3]),
            WriteError::NoLeader,
            WriteError::OutcomeUnknown,
            WriteError::Busy,
        ];
        let answers: Vec<_> = no.into_iter().map(Err).chain([Ok(())]).collect();
        assert_eq!(asked(WriteKind::AttemptResult, &answers).await, (5, Ok(())));
        let never = vec![Err(WriteError::NoDiskSpace(vec![2, 3])); 20];
        let (times, answer) = asked(WriteKind::AttemptResult, &never).await;
        assert_eq!(times, SETTLE_TRIES_MAX as usize);
        assert!(may_be_offered(&answer.unwrap_err()));
        let stopping = [Err(WriteError::Stopping)];
        assert_eq!(asked(WriteKind::AttemptResult, &stopping).await.0, 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_claim_that_cannot_succeed_frees_its_slot() {
        for not_taken in [
            WriteError::NoLeader,
            WriteError::NoDiskSpace(vec![2, 3]),
            WriteError::Stopping,
        ] {
            let answers = [Err(not_taken)];
            assert_eq!(asked(WriteKind::Claim, &answers).await.0, 1);
        }
        let unknown = vec![Err(WriteError::OutcomeUnknown); 20];
        let (times, _) = asked(WriteKind::Claim, &unknown).await;
        assert_eq!(times, CLAIM_TRIES_MAX as usize);
        let superseded = retry_write(WriteKind::Claim, || {
            std::future::ready(Err::<(), _>(JobError::Rejected(
                accord_raft::machine::channel::JobRejection::Superseded,
            )))
        });
        assert!(!may_be_offered(&superseded.await.unwrap_err()));
    }
}
