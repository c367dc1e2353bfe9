//! What comes before an attempt: a connection to the agent. An agent that cannot be reached is waited for, which
//! costs no attempt, holds no slot and writes nothing but a notice to people who wait with it.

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
use super::name_of;
use crate::agents::Agent;
use crate::agents::away::Audience;
use crate::agents::http::Link;
use crate::agents::question::away_notice;
use crate::agents::retry::Failure;

/// The longest pause between two tries: an operator who starts a server waits for its first answer.
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// People are notified when this part of the time is over for which an agent is waited for: a minute of an hour.
const NOTIFY_AFTER_PART: u32 = 60;

/// Nobody could be reached.
pub(super) enum Missed {
    /// The job is to wait and try again. It has waited since then, Unix milliseconds.
    Waits { since_ms: u64 },
    /// It has waited long enough, or is not to wait at all.
    Over(Failure),
}

impl Shared {
    /// A connection to the agent's external service, if it has one.
    pub(super) async fn reach(
        &self,
        agent: Option<&Agent>,
        node: &Node,
        channel: &Arc<Channel>,
        job_task: &JobTask,
    ) -> Result<Option<Link>, Missed> {
        // An attempt beyond the last one asks nobody.
        let Some(agent) = agent.filter(|_| job_task.attempt <= job_task.attempts_max) else {
            return Ok(None);
        };
        match agent.connect(&self.agents).await {
            Ok(link) => {
                if self.state().away.met(job_task.agent) {
                    tracing::info!(
                        agent = name_of(Some(agent)),
                        "an agent can be reached again"
                    );
                }
                Ok(link)
            }
            Err(failure) => {
                let patience = agent.away_max();
                let now_ms = node.now_ms();
                let since_ms = job_task.since_ms.unwrap_or(now_ms);
                if Duration::from_millis(now_ms.saturating_sub(since_ms)) >= patience {
                    return Err(Missed::Over(given_up(failure, patience)));
                }
                agent.counters.failed(failure.kind);
                let id = Uuid::from_bytes(channel.id);
                let (now, notify_after) = (Instant::now(), patience / NOTIFY_AFTER_PART);
                let audience = self
                    .state()
                    .away
                    .missed(job_task.agent, id, notify_after, now);
                let name = agent.config.name.as_str();
                match audience {
                    Audience::Operators => {
                        tracing::warn!(agent = name, reason = %failure, "an agent cannot be reached");
                    }
                    Audience::Channel => {
                        self.notify_channel(node, channel, job_task.job, name).await
                    }
                    Audience::Nobody => {}
                }
                Err(Missed::Waits { since_ms })
            }
        }
    }

    /// Says in a channel that an agent is away. It is an ordinary message: what replies to a command
    /// ends it.
    async fn notify_channel(&self, node: &Node, channel: &Arc<Channel>, job: Uuid, agent: &str) {
        // The next leader says it in the same words, under the same key: once.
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
        };
        if let Err(error) = node.submit(channel, draft).await {
            tracing::debug!(%job, agent, %error, "the channel was not notified that an agent is away");
        }
    }

    /// Lets a job that waits for an agent try again after a pause, if it still waits then.
    pub(super) fn wake_later(self: &Arc<Self>, job: Uuid, agent: usize, missed: u32) {
        let agent = self.agents.all.get(agent);
        let policy = agent.map_or(UNKNOWN_AGENT, |agent| agent.config.retry);
        let pause = policy.pause(missed, self.random()).min(PAUSE_MAX);
        let shared = Arc::downgrade(self);
        self.runtime.spawn(async move {
            #[expect(clippy::disallowed_methods, reason = "no server says when it is back")]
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
        });
    }
}

/// The failure of a job that has waited so long. One that was not to wait is tried again like others.
fn given_up(failure: Failure, patience: Duration) -> Failure {
    let time = match patience.as_secs() {
        0 => return failure,
        seconds @ ..120 => format!("{seconds} s"),
        seconds => format!("{} min", seconds / 60),
    };
    Failure::lasting(failure.kind, format!("{}, for {time}", failure.detail))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::agents::retry::FailureKind;

    #[test]
    fn how_long_it_was_waited_for_is_said() {
        let after = |seconds| {
            let refused = Failure::new(FailureKind::Connect, "no connection");
            given_up(refused, Duration::from_secs(seconds))
        };
        let check = |seconds, detail: &str, is_passing| {
            let failure = after(seconds);
            assert_eq!(
                (failure.detail.as_str(), failure.is_passing),
                (detail, is_passing)
            );
        };
        check(0, "no connection", true);
        check(90, "no connection, for 90 s", false);
        check(3_600, "no connection, for 60 min", false);
    }
}
