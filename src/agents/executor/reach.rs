//! Connects to an agent before an attempt starts. A job whose agent is unreachable waits without using an
//! attempt or a slot. The only write is a notice to the channel.

use std::sync::Arc;
use std::time::Duration;

use accord_raft::Channel;
use accord_raft::Draft;
use accord_raft::Node;
use accord_raft::names::IdempotencyKey;
use accord_raft::names::MessageBody;
use accord_raft::names::Username;
use tokio::time::Instant;
use uuid::Uuid;

use super::JobTask;
use super::Shared;
use super::UNKNOWN_AGENT;
use super::verdict::Verdict;
use crate::agents::Agent;
use crate::agents::Defined;
use crate::agents::away::Audience;
use crate::agents::excerpt::Excerpt;
use crate::agents::http::Connection;
use crate::agents::question::away_notice;
use crate::agents::retry;
use crate::agents::retry::Failure;

/// The maximum delay between connection attempts. It is short because an operator who has just started the
/// agent is waiting for its first reply.
const BACKOFF_MAX: Duration = Duration::from_secs(10);
/// The channel is notified after this fraction of the maximum wait: one minute if the wait is an hour.
const NOTIFY_AFTER_DIVISOR: u32 = 60;

/// The outcome of a failed connection attempt.
pub(super) enum ConnectOutcome {
    /// The job waits and retries. It has been waiting since `since_ms`, in Unix milliseconds.
    Waits { since_ms: u64 },
    /// The maximum wait has expired, waiting is disabled, or the command was deleted.
    Over(Failure),
}

impl Shared {
    /// Connects to the agent's external service. Returns `None` if no connection is needed.
    pub(super) async fn reach(
        &self,
        agent: Option<(&Agent, &Defined<'_>)>,
        node: &Node,
        channel: &Arc<Channel>,
        job_task: &JobTask,
    ) -> Result<Option<Connection>, ConnectOutcome> {
        let Some((agent, defined)) = agent.filter(|_| job_task.verdict == Verdict::Run) else {
            return Ok(None);
        };
        match agent.connect(&self.agents).await {
            Ok(link) => {
                if self.state().away.record_success(job_task.agent) {
                    tracing::info!(agent = agent.config.name, "an agent can be reached again");
                }
                Ok(link)
            }
            Err(failure) => {
                let context = self.context(node, channel, defined, None);
                if let Err(deleted) = Excerpt::read(&context, job_task.seq, 0).await
                    && !deleted.is_transient
                {
                    return Err(ConnectOutcome::Over(deleted));
                }
                let max_wait = agent.config.kind.away_max();
                let now_ms = node.now_ms();
                let since_ms = job_task.since_ms.unwrap_or(now_ms);
                if Duration::from_millis(now_ms.saturating_sub(since_ms)) >= max_wait {
                    return Err(ConnectOutcome::Over(give_up(failure, max_wait)));
                }
                agent.counters.failed(failure.kind);
                let id = Uuid::from_bytes(channel.id);
                let (now, notify_after) = (Instant::now(), max_wait / NOTIFY_AFTER_DIVISOR);
                let audience =
                    self.state()
                        .away
                        .record_failure(job_task.agent, id, notify_after, now);
                let name = agent.config.name.as_str();
                match audience {
                    Audience::Operators => {
                        let cause = failure.reason.as_deref();
                        tracing::warn!(agent = name, reason = %failure, cause, "an agent cannot be reached");
                    }
                    Audience::Channel => {
                        self.notify_channel(node, channel, job_task.job, &job_task.name)
                            .await
                    }
                    Audience::Nobody => {}
                }
                Err(ConnectOutcome::Waits { since_ms })
            }
        }
    }

    /// Posts a notice that the agent is unreachable. The notice is not a reply, because a reply would
    /// complete the job.
    async fn notify_channel(&self, node: &Node, channel: &Arc<Channel>, job: Uuid, agent: &str) {
        // A new leader posts the same text with the same idempotency key, so the notice appears once.
        let (Ok(username), Ok(body), Ok(key)) = (
            Username::parse(agent),
            MessageBody::parse(away_notice(agent), self.message_bytes_max),
            IdempotencyKey::parse(format!("away-{job}")),
        ) else {
            return;
        };
        let draft = Draft {
            id: Uuid::now_v7(),
            username,
            body,
            key: Some(key),
            expected_head: None,
            reply_to: None,
            call: None,
            extras: None,
        };
        if let Err(error) = node.post(channel, draft).await {
            tracing::debug!(%job, agent, %error, "the channel was not notified that an agent is unreachable");
        }
    }

    /// Requeues a waiting job after a backoff, unless it has been removed by then.
    pub(super) fn requeue_after_backoff(self: &Arc<Self>, job: Uuid, agent: usize, missed: u32) {
        let agent = self.agents.all.get(agent);
        let policy = agent.map_or(UNKNOWN_AGENT, |agent| agent.config.retry);
        let pause = retry::backoff(&policy, missed, self.random()).min(BACKOFF_MAX);
        let shared = Arc::downgrade(self);
        self.runtime.spawn(accord_raft::boxed(async move {
            #[expect(
                clippy::disallowed_methods,
                reason = "no event signals that the agent is back"
            )]
            tokio::time::sleep(pause).await;
            let Some(shared) = shared.upgrade() else {
                return;
            };
            let kept = shared.state().away.take(job);
            if let Some((channel, job_task)) = kept
                && !shared.enter(&channel, job_task)
                && let Some(node) = shared.node.get()
            {
                node.left(&channel);
            }
        }));
    }
}

/// Makes the failure permanent after the job has waited for `max_wait`. If waiting is disabled, the failure
/// stays retryable.
pub(super) fn give_up(failure: Failure, max_wait: Duration) -> Failure {
    let time = match max_wait.as_secs() {
        0 => return failure,
        seconds @ ..120 => format!("{seconds} s"),
        seconds => format!("{} min", seconds / 60),
    };
    Failure {
        reason: failure.reason,
        ..Failure::permanent(failure.kind, format!("{}, for {time}", failure.detail))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::agents::retry::FailureKind;

    #[test]
    fn how_long_it_was_waited_for_is_said() {
        let after = |seconds| {
            let refused = Failure::new(FailureKind::Connect, "no connection");
            give_up(refused, Duration::from_secs(seconds))
        };
        let check = |seconds, detail: &str, is_transient| {
            let failure = after(seconds);
            assert_eq!(
                (failure.detail.as_str(), failure.is_transient),
                (detail, is_transient)
            );
        };
        check(0, "no connection", true);
        check(90, "no connection, for 90 s", false);
        check(3_600, "no connection, for 60 min", false);
    }
}
