//! Askers and workers of a streaming agent, in the same channels as the other features.
//!
//! A worker vanishes with its node. It also saves steps, sleeps, asks, fails, releases jobs, and uses leases that it
//! has lost. Once its node's clients are quiet, it completes every job that it gets.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use accord_raft::ActError;
use accord_raft::AgentCall;
use accord_raft::AgentText;
use accord_raft::Channel;
use accord_raft::Consistency;
use accord_raft::Draft;
use accord_raft::ExecuteError;
use accord_raft::HeldJob;
use accord_raft::Job;
use accord_raft::JobAction;
use accord_raft::Node;
use accord_raft::Range;
use accord_raft::Topic;
use accord_raft::machine::channel::ActFields;
use accord_raft::machine::channel::ActRejection;
use accord_raft::machine::channel::Edit;
use accord_raft::machine::channel::Terms;
use accord_raft::names::AgentName;
use accord_raft::names::MessageBody;
use accord_raft::sim::true_ms;
use accord_storage::sim::random;
use tokio::time::Instant;
use uuid::Uuid;

use super::CHANNELS;
use super::POLL_MS;
use super::Stage;
use super::channels;
use super::history::Action;
use super::history::Command;
use super::history::Lease;
use super::history::Outcome;
use super::history::Span;
use super::history::Step;
use super::is_active;
use super::note;
use crate::clients;
use crate::clients::below;
use crate::clients::pause;
use crate::world::Common;

pub const AGENT: &str = "work";
pub const TOPIC: Topic = Topic([1; 16]);
pub(super) const WORKERS_PER_NODE: usize = 2;
/// Ends the text of each append.
pub(super) const SEPARATOR: char = ';';
pub(super) const NOTICE: &str = "The agent has failed.";
/// The author of [`clients::draft`].
const ASKER: &str = "ann";
const ATTEMPTS_MAX: u32 = 5;
const CLAIM_WAIT: Duration = Duration::from_secs(30);
/// A worker stalls only with the short lease. The long one outlasts most elections.
const LEASES_MS: [u64; 2] = [1_000, 8_000];
/// The longest wait for another worker to take a job over.
const STALL_MS_MAX: u64 = 3_000;
const SLEEP_MS_MAX: u64 = 2_000;
const APPENDS_MAX: u64 = 4;
const APPEND_PAUSE_MS_MAX: u64 = 200;
/// The requests for one action, after which the worker abandons its lease.
const TRIES_MAX: usize = 3;
const JOBS_PAGE: usize = 1_000;
const TEXT_BYTES_MAX: u32 = 4_096;
/// The number of leases that each restored node tries.
const RESTORED_LEASES: usize = 8;

struct Holder<'a> {
    common: &'a Common,
    node: &'a Node,
    held: HeldJob,
    /// The index of the lease in the history.
    lease: usize,
    appends: u64,
}

/// Sends a command, answers the channel's open questions, and edits or cancels one of its unfinished jobs.
pub(super) async fn ask(common: &Common, node: &Node, channel: usize) -> Option<()> {
    let target = &channels::get(common, channel);
    let call = AgentCall {
        agent: AgentName::parse(AGENT).expect("letters are a name"),
        attempts_max: ATTEMPTS_MAX,
        is_external: true,
    };
    let draft = Draft {
        // Without a slash, the message would answer an open question of the agent.
        body: MessageBody::parse(format!("/{AGENT}"), usize::MAX).expect("it is not blank"),
        call: Some(call),
        ..clients::draft(None)
    };
    let job = draft.id;
    let seq = clients::send(common, node, target, draft).await.ok()?;
    let command = Command { channel, job, seq };
    common.features.history.borrow_mut().commands.push(command);
    let jobs = answer_questions(common, node, target).await?;
    let job = jobs.get(below(jobs.len().max(1)))?;
    match random() % 8 {
        0 => cancel(common, node, target, job.id).await,
        1..3 => {
            let edit = Edit {
                seq: job.seq,
                author: ASKER,
                text: Some(&random().to_string()),
                data: None,
                key: None,
                bytes_max: TEXT_BYTES_MAX.into(),
            };
            drop(node.change_checked(target, edit).await);
        }
        _ => {}
    }
    Some(())
}

/// Claims jobs until the node ends.
pub(super) async fn work(common: Rc<Common>, node: Node) {
    loop {
        let Some(ticket) = node.next_job(TOPIC, Instant::now() + CLAIM_WAIT).await else {
            continue;
        };
        let terms = Terms {
            lease_ms: LEASES_MS[usize::from(random().is_multiple_of(3))],
            is_streamed: true,
            draft_bytes_max: TEXT_BYTES_MAX,
            may_transact: false,
        };
        let _burst = Rc::clone(&common.features.bursts);
        let span = common.features.history.borrow_mut().begin();
        if let Ok(held) = node.claim_for_worker(&ticket, terms).await {
            let mut holder = Holder::new(&common, &node, held, span);
            Box::pin(holder.work()).await;
            holder.read().await;
        }
    }
}

/// Answers the remaining questions at the end of a run, and reports when all jobs have ended.
pub(super) async fn finish(common: Rc<Common>, node: Node) {
    while common.features.stage.get() != Stage::LastJobs {
        pause(POLL_MS).await;
    }
    for channel in 0..CHANNELS {
        let target = &channels::get(&common, channel);
        let _burst = Rc::clone(&common.features.bursts);
        while (answer_questions(&common, &node, target).await).is_none_or(|it| !it.is_empty()) {
            pause(SLEEP_MS_MAX).await;
        }
    }
    common.features.have_jobs_ended.set(true);
}

/// Returns for each of the newest leases that were issued before `backup` whether a restored node knows it.
pub(super) async fn try_old_leases(common: &Common, node: &Node, backup: Span) -> Vec<bool> {
    let leases = common.features.history.borrow().leases.clone();
    let earlier = leases.iter().rev().filter(|it| it.span.precedes(backup));
    let mut known = Vec::new();
    for lease in earlier.take(RESTORED_LEASES) {
        // A restore places the channel on other nodes.
        let id = Uuid::from_bytes(channels::get(common, lease.channel).id);
        known.push(loop {
            if let Ok(channel) = node.find_channel(id).await {
                match node.held_job(&channel, lease.job, lease.secret).await {
                    Err(ExecuteError::Write(_)) => {}
                    found => break found.is_ok(),
                }
            }
            pause(POLL_MS).await;
        });
    }
    known
}

/// Returns the agent's unfinished jobs.
async fn answer_questions(
    common: &Common,
    node: &Node,
    channel: &Arc<Channel>,
) -> Option<Vec<Job>> {
    let listed = node.jobs(channel, None, Consistency::Linearizable, None, JOBS_PAGE);
    let mut jobs = listed.await.ok()?.items;
    jobs.retain(|job| job.agent.as_str() == AGENT && !job.state.is_over());
    for question in jobs.iter().filter_map(|job| job.work.as_ref()?.question) {
        let draft = Draft {
            reply_to: Some(Uuid::from_bytes(question.id)),
            ..clients::draft(None)
        };
        clients::send(common, node, channel, draft).await.ok()?;
    }
    Some(jobs)
}

async fn cancel(common: &Common, node: &Node, channel: &Arc<Channel>, job: Uuid) {
    let history = &common.features.history;
    let span = history.borrow_mut().begin();
    history.borrow_mut().cancellations.push((job, span));
    if node.cancel_job(channel, job).await.is_ok() {
        let span = history.borrow_mut().end(span);
        history.borrow_mut().cancellations.push((job, span));
    }
}

impl<'a> Holder<'a> {
    fn new(common: &'a Common, node: &'a Node, held: HeldJob, span: Span) -> Self {
        let (detail, mut indexes) = (&held.detail, 0..CHANNELS);
        let channel = indexes.find(|it| channels::get(common, *it).id == held.channel.id);
        let history = &mut common.features.history.borrow_mut();
        let lease = Lease {
            channel: channel.expect("commands are in these channels"),
            job: Uuid::from_bytes(detail.id),
            secret: held.lease,
            number: detail.work.claims,
            attempt: detail.attempt,
            span: history.end(span),
            checkpoint: detail.checkpoint.clone(),
            saved: None,
            has_input: detail.work.input.is_some(),
            is_orphan: detail.work.is_orphan,
            steps: Vec::new(),
        };
        history.leases.push(lease);
        Holder {
            common,
            node,
            held,
            lease: history.leases.len() - 1,
            appends: 0,
        }
    }

    /// Returns `None` as soon as an action does not succeed.
    async fn work(&mut self) -> Option<()> {
        let detail = &self.held.detail;
        if detail.work.is_orphan || detail.attempt > detail.attempts_max {
            return self.send(Action::Fail).await;
        }
        if detail.work.claims > 1
            && let Ok(saved) = self.node.job_steps(&self.held).await
        {
            let history = &mut self.common.features.history.borrow_mut();
            history.leases[self.lease].saved = Some(saved.into_iter().collect());
        }
        if is_active(self.common, self.node) && random().is_multiple_of(8) {
            return self.send(Action::Release(None)).await;
        }
        for _ in 0..random() % (APPENDS_MAX + 1) {
            self.append().await?;
            if random().is_multiple_of(3) {
                let checkpoint = format!("\"{} {}\"", self.name(), self.appends);
                self.send(Action::Checkpoint(checkpoint)).await?;
            }
            pause(random() % APPEND_PAUSE_MS_MAX).await;
        }
        let is_short = self.held.detail.work.terms.lease_ms == LEASES_MS[0];
        match random() % 12 {
            _ if !is_active(self.common, self.node) => {}
            0..3 if is_short => self.stall().await?,
            3 => return self.send(Action::Sleep).await,
            4 | 5 => return self.send(Action::Ask).await,
            6 => {
                self.send(Action::Retry).await?;
                self.stall().await?;
            }
            7 => {
                let checkpoint = format!("\"{} released\"", self.name());
                return self.send(Action::Release(Some(checkpoint))).await;
            }
            _ => {}
        }
        let is_replacing = self.appends == 0 || random().is_multiple_of(4);
        let text = is_replacing.then(|| format!("the replacement of {}", self.name()));
        self.send(Action::Complete(text)).await
    }

    /// Waits until another worker has the job, and then goes on as if nothing had happened.
    async fn stall(&mut self) -> Option<()> {
        let (history, end_ms) = (&self.common.features.history, true_ms() + STALL_MS_MAX);
        let is_replaced = || {
            let later = &history.borrow().leases[self.lease + 1..];
            later.iter().any(|lease| lease.job == self.job())
        };
        while !is_replaced() && true_ms() < end_ms {
            pause(POLL_MS).await;
        }
        self.append().await
    }

    async fn append(&mut self) -> Option<()> {
        let text = format!("{} {}{SEPARATOR}", self.name(), self.appends);
        self.send(Action::Append(text)).await?;
        self.appends += 1;
        Some(())
    }

    /// Sends and records an action, with a few retries. Returns `None` unless it is acknowledged.
    async fn send(&self, action: Action) -> Option<()> {
        let history = &self.common.features.history;
        let mut step = Step {
            action,
            span: history.borrow_mut().begin(),
            outcome: Outcome::Unknown,
        };
        history.borrow_mut().leases[self.lease]
            .steps
            .push(step.clone());
        let (request, mut may_have_written) = (self.request(&step.action), false);
        let saved = step.action.checkpoint().map(String::as_str);
        for _ in 0..TRIES_MAX {
            step.outcome = Outcome::of(Box::pin(self.act(request, saved)).await);
            may_have_written |= step.outcome.may_have_written();
            match step.outcome {
                Outcome::Acknowledged(()) | Outcome::Rejected(_) => break,
                Outcome::Unknown | Outcome::Refused => pause(POLL_MS).await,
            }
        }
        let is_expected = match &step.outcome {
            Outcome::Rejected(rejection) => *rejection == ActRejection::LeaseLost,
            _ => true,
        };
        if may_have_written && !step.outcome.is_acknowledged() && is_expected {
            step.outcome = Outcome::Unknown;
        }
        note(self.common, format_args!("{} {step:?}", self.name()));
        let history = &mut history.borrow_mut();
        step.span = history.end_write(step.span, &step.outcome);
        let steps = &mut history.leases[self.lease].steps;
        let recorded = steps.last_mut().expect("the step was added above");
        *recorded = step;
        recorded.outcome.is_acknowledged().then_some(())
    }

    fn request<'r>(&self, action: &'r Action) -> JobAction<'r> {
        let (reason, delay_ms) = ("on purpose", random() % SLEEP_MS_MAX);
        match action {
            Action::Append(text) => JobAction::Append {
                index: self.appends,
                text,
            },
            Action::Checkpoint(checkpoint) => JobAction::Heartbeat {
                checkpoint: Some(checkpoint),
                revision: self.appends,
            },
            Action::Release(checkpoint) => JobAction::Release {
                checkpoint: checkpoint.as_deref(),
            },
            Action::Sleep => JobAction::Wait {
                checkpoint: None,
                until_ms: Some(true_ms() + delay_ms),
                for_ms: None,
                question: None,
            },
            Action::Ask => JobAction::Wait {
                checkpoint: None,
                until_ms: None,
                for_ms: None,
                question: Some(AgentText {
                    text: "May I?",
                    data: None,
                }),
            },
            Action::Complete(text) => JobAction::Complete {
                text: text.as_deref(),
                data: None,
                transaction: None,
                usage: None,
            },
            Action::Retry => JobAction::Retry {
                after: Duration::from_millis(delay_ms),
                reason,
            },
            Action::Fail => JobAction::Fail {
                notice: NOTICE,
                reason,
            },
        }
    }

    /// Does what a node does for a request with a lease. Half of the requests have passed the node's check of the
    /// lease long ago, so only the channel's state machine can refuse them.
    async fn act(&self, action: JobAction<'_>, saved: Option<&str>) -> Result<(), ActError> {
        let HeldJob { channel, lease, .. } = &self.held;
        let held = match random() % 2 {
            0 => self.node.held_job(channel, self.job(), *lease).await?,
            _ => self.held.clone(),
        };
        let fields = ActFields {
            steps: saved.zip(saved).into_iter().collect(),
            ..ActFields::default()
        };
        self.node.act_with(&held, action, fields).await.map(drop)
    }

    /// Reads the answer now, because retention may remove it before the end of the run.
    async fn read(&self) -> Option<()> {
        let (history, channel) = (&self.common.features.history, &self.held.channel);
        let span = history.borrow_mut().begin();
        let job = self
            .node
            .job(channel, self.job(), Consistency::Linearizable);
        let seq = job.await.ok()??.work?.answer?;
        let range = Range::Before {
            seq: seq + 1,
            limit: 1,
        };
        let found = self
            .node
            .messages(channel, range, Consistency::Linearizable);
        let message = found.await.ok()?.messages.pop()?;
        let read = (history.borrow_mut().end(span), message);
        history.borrow_mut().answer_reads.push(read);
        Some(())
    }

    fn job(&self) -> Uuid {
        Uuid::from_bytes(self.held.detail.id)
    }

    fn name(&self) -> String {
        let (seq, attempt) = (self.held.lease.seq(), self.held.detail.attempt);
        format!("job {seq} attempt {attempt} lease {}", self.lease)
    }
}
