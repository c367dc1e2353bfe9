//! The writes of an attempt that has a lease: its streamed reply, and its end.

use std::time::Duration;

use accord_common::part::ValidPart;
use accord_raft::ActError;
use accord_raft::AttemptResult;
use accord_raft::Consistency;
use accord_raft::ExecuteError;
use accord_raft::HeldJob;
use accord_raft::JobAction;
use accord_raft::JobError;
use accord_raft::Node;
use accord_raft::Range;
use accord_raft::machine::channel::ActFields;
use accord_raft::machine::channel::ActRejection;
use accord_raft::machine::channel::JobRejection;
use accord_raft::machine::channel::Usage;
use accord_raft::machine::directory::STEPS_LEVEL;
use tokio::sync::Notify;

use super::WriteKind;
use super::retry_write;
use crate::agents::partial::Append;
use crate::agents::partial::Partial;
use crate::agents::partial::fields::prefix;
use crate::agents::retry::Failure;
use crate::agents::retry::FailureKind;
use crate::agents::state::ProposedTransaction;
use crate::agents::state::failure_of;

/// The minimum interval between the appends of a reply. Each is a commit, and readers find this rate smooth.
const APPEND_INTERVAL: Duration = Duration::from_millis(50);
/// The maximum size of an answer that replaces retracted text. It must fit one command.
const REPLACEMENT_BYTES_MAX: usize = 512 << 10;

/// An agent's complete answer.
pub(super) struct Answer {
    pub(super) text: String,
    pub(super) data: Option<String>,
    pub(super) transaction: Option<ProposedTransaction>,
    pub(super) usage: Option<Usage>,
    pub(super) is_truncated: bool,
}

/// The reason why an attempt did not end its job with a reply.
pub(super) enum Unfinished {
    /// The executor must settle this failure.
    Failed(Failure),
    /// The attempt can write nothing more.
    Lost(JobError),
}

pub(super) struct Writer<'a> {
    node: &'a Node,
    held: &'a HeldJob,
    append_bytes_max: usize,
    appends: u64,
    /// The number of the answer's bytes that were stored when the agent finished.
    bytes: usize,
    /// Whether the agent has retracted some of those bytes.
    is_retracted: bool,
}

impl<'a> Writer<'a> {
    pub(super) fn new(node: &'a Node, held: &'a HeldJob, message_bytes_max: usize) -> Writer<'a> {
        Writer {
            node,
            held,
            // Every character must fit.
            append_bytes_max: message_bytes_max.max(4),
            appends: 0,
            bytes: 0,
            is_retracted: false,
        }
    }

    pub(super) fn is_streamed(&self) -> bool {
        self.held.detail.work.terms.is_streamed
    }

    /// Runs `asking`, and appends its output meanwhile. No append is in flight when this returns the agent's result.
    pub(super) async fn stream<T>(
        &mut self,
        partial: &Partial,
        asking: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Unfinished> {
        Box::pin(self.read_earlier(partial)).await?;
        let done = Notify::new();
        let ask = async {
            let result = asking.await;
            done.notify_one();
            Ok(result)
        };
        let write = async {
            loop {
                tokio::select! {
                    biased;
                    () = done.notified() => return Ok::<_, Unfinished>(()),
                    () = partial.changed() => {}
                }
                let next = tokio::time::Instant::now() + APPEND_INTERVAL;
                self.flush(partial).await?;
                if tokio::time::timeout_at(next, done.notified()).await.is_ok() {
                    return Ok(());
                }
            }
        };
        let (result, ()) = tokio::try_join!(ask, write)?;
        if result.is_ok() && partial.end_parts() {
            self.flush(partial).await?;
        }
        self.bytes = partial.sent_bytes();
        self.is_retracted = partial.is_sent_text_retracted();
        result.map_err(Unfinished::Failed)
    }

    /// Ends the job. An answer that arrived at once and fits one message is posted whole.
    pub(super) async fn complete(&mut self, answer: &Answer) -> Result<(), Unfinished> {
        if self.is_retracted && answer.text.len() > REPLACEMENT_BYTES_MAX {
            let detail = "the corrected answer is too long";
            return Err(Failure::new(FailureKind::Cut, detail).into());
        }
        let is_whole = self.is_retracted
            || self.appends == 0 && self.bytes == 0 && answer.text.len() <= self.append_bytes_max;
        if !is_whole {
            let text = answer.text[self.bytes..].to_owned();
            self.append(Append {
                text,
                ..Append::default()
            })
            .await?;
        }
        let proposed = answer.transaction.as_ref();
        let action = JobAction::Complete {
            text: is_whole.then_some(answer.text.as_str()),
            data: answer.data.as_deref(),
            transaction: proposed.map(|it| &it.transaction),
            usage: answer.usage,
        };
        let fields = ActFields {
            is_truncated: answer.is_truncated && self.node.feature_level() >= STEPS_LEVEL,
            ..ActFields::default()
        };
        match (self.act_with(action, fields).await, proposed) {
            (Err(ExecuteError::Rejected(ActRejection::State(rejection))), Some(proposed)) => Err(
                Unfinished::Failed(failure_of(&rejection, proposed.state_at)),
            ),
            (result, _) => result.map_err(Unfinished::from),
        }
    }

    /// Leaves the job to the service that has accepted it, by starting the lease's time.
    pub(super) async fn hand_over(&self) -> Result<(), JobError> {
        let held = HeldJob {
            is_runner: false,
            ..self.held.clone()
        };
        let heartbeat = || {
            self.node.act(
                &held,
                JobAction::Heartbeat {
                    checkpoint: None,
                    revision: 0,
                },
            )
        };
        match retry_write(WriteKind::AttemptResult, heartbeat).await {
            Err(ExecuteError::Write(error)) => Err(error.into()),
            // The service may have finished already.
            Ok(_) | Err(ExecuteError::Rejected(_)) => Ok(()),
        }
    }

    pub(super) async fn settle(&self, settlement: &AttemptResult) -> Result<(), JobError> {
        let action = match settlement {
            AttemptResult::Reply(reply) => JobAction::Complete {
                text: Some(reply.body.as_str()),
                data: reply.data.as_deref(),
                transaction: None,
                usage: None,
            },
            AttemptResult::Retry { after, reason } => JobAction::Retry {
                after: *after,
                reason,
            },
            AttemptResult::Fail { body, reason } => JobAction::Fail {
                notice: body.as_str(),
                reason,
            },
        };
        self.act(action).await.map_err(job_error)
    }

    /// Gives `partial` the reply that the attempt wrote before a wait.
    async fn read_earlier(&self, partial: &Partial) -> Result<(), Failure> {
        let HeldJob {
            channel, detail, ..
        } = self.held;
        let Some(seq) = detail.work.answer.filter(|_| detail.work.waits > 0) else {
            return Ok(());
        };
        let range = Range::Before {
            seq: seq + 1,
            limit: 1,
        };
        let page = self
            .node
            .messages(channel, range, Consistency::Linearizable)
            .await;
        let page = page.map_err(|_| Failure::internal("this node could not read the channel"))?;
        if let Some(reply) = page.messages.iter().find(|it| it.seq == seq) {
            partial.set_earlier(reply.body.to_string(), reply.parts().to_vec());
        }
        Ok(())
    }

    async fn flush(&mut self, partial: &Partial) -> Result<(), Unfinished> {
        for append in partial.take_appends() {
            self.append(append).await?;
        }
        Ok(())
    }

    /// Splits long text into several commands, of which the first has the restart and the last the part.
    async fn append(&mut self, mut append: Append) -> Result<(), Unfinished> {
        let mut rest = append.text.as_str();
        while append.restarts || append.part.is_some() || !rest.is_empty() {
            let (index, text) = (self.appends, prefix(rest, self.append_bytes_max));
            rest = &rest[text.len()..];
            let part = append.part.take_if(|_| rest.is_empty());
            let fields = ActFields {
                restarts: std::mem::take(&mut append.restarts),
                part: part.as_ref().map(ValidPart::borrowed),
                ..ActFields::default()
            };
            self.act_with(JobAction::Append { index, text }, fields)
                .await?;
            self.appends += 1;
        }
        Ok(())
    }

    async fn act(&self, action: JobAction<'_>) -> Result<(), ActError> {
        self.act_with(action, ActFields::default()).await
    }

    async fn act_with(&self, action: JobAction<'_>, fields: ActFields<'_>) -> Result<(), ActError> {
        let act = || Box::pin(self.node.act_with(self.held, action, fields.clone()));
        retry_write(WriteKind::AttemptResult, act).await.map(drop)
    }
}

impl From<Failure> for Unfinished {
    fn from(failure: Failure) -> Unfinished {
        Unfinished::Failed(failure)
    }
}

impl From<ActError> for Unfinished {
    fn from(error: ActError) -> Unfinished {
        match error {
            ExecuteError::Write(_) | ExecuteError::Rejected(ActRejection::LeaseLost) => {
                Unfinished::Lost(job_error(error))
            }
            ExecuteError::Rejected(ActRejection::TooLarge) => {
                Failure::new(FailureKind::TooLarge, "the answer is too long").into()
            }
            ExecuteError::Rejected(rejection) => {
                Failure::new(FailureKind::Garbage, rejection.to_string()).into()
            }
        }
    }
}

fn job_error(error: ActError) -> JobError {
    match error {
        ExecuteError::Write(error) => error.into(),
        ExecuteError::Rejected(_) => ExecuteError::Rejected(JobRejection::Superseded),
    }
}
