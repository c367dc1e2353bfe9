//! Reads a command and the messages before it in their current form, and detects changes between attempts.

use accord_raft::Consistency;
use accord_raft::Range;
use accord_raft::machine::Message;
use accord_raft::machine::Pos;
use accord_raft::machine::channel::JobInput;
use uuid::Uuid;

use super::command::find_agent;
use super::question::Line;
use super::retry::Failure;
use super::retry::FailureKind;
use super::runner::AttemptContext;
use crate::config::agents::AgentConfig;

/// A command that is not deleted, and the messages before it.
pub struct Excerpt {
    command: Message,
    /// Oldest first, including deleted messages.
    earlier: Vec<Message>,
    /// The position at which the channel was read.
    pub pos: Pos,
    /// The seq of the oldest message that the channel retains.
    oldest: u64,
}

impl Excerpt {
    /// Reads the command `seq` and up to `earlier_max` messages before it. Fails permanently if the command was
    /// deleted.
    pub async fn read(
        context: &AttemptContext<'_>,
        seq: u64,
        earlier_max: usize,
    ) -> Result<Excerpt, Failure> {
        // The range includes the command. This node is the leader, so it has applied the command.
        let range = Range::Before {
            seq: seq + 1,
            limit: earlier_max + 1,
        };
        let page = context
            .node
            .messages(context.channel, range, Consistency::Stale);
        let page = page
            .await
            .map_err(|_| Failure::internal("this node could not read the channel"))?;
        let mut earlier = page.messages;
        earlier.reverse();
        let command = earlier.pop().filter(|message| message.seq == seq);
        let command =
            command.ok_or_else(|| Failure::internal("this node does not have the command"))?;
        if command.is_deleted() {
            return Err(Failure::new(
                FailureKind::Changed,
                "the command was deleted",
            ));
        }
        Ok(Excerpt {
            command,
            earlier,
            pos: page.extent.pos,
            oldest: page.extent.oldest,
        })
    }

    /// Drops the messages that the job's first attempt did not send.
    pub fn restrict_to(&mut self, input: JobInput) {
        self.earlier
            .retain(|message| message.seq >= input.first_seq);
    }

    /// Returns whether text or data has been edited, appended, deleted or trimmed since `input` was read.
    /// Reactions and thread replies do not count.
    pub fn has_changed_since(&self, input: JobInput) -> bool {
        let mut messages = self.earlier.iter().chain([&self.command]);
        self.oldest > input.first_seq
            || messages.any(|message| {
                let updated = message
                    .details
                    .as_ref()
                    .and_then(|details| details.text_updated);
                message.seq >= input.first_seq && updated > Some(input.pos)
            })
    }

    pub fn command(&self, agents: &[AgentConfig]) -> Line {
        line(&self.command, agents)
    }

    /// Returns the earlier messages that are not deleted, oldest first.
    pub fn history(&self, agents: &[AgentConfig]) -> Vec<Line> {
        let kept = self.earlier.iter().filter(|message| !message.is_deleted());
        kept.map(|message| line(message, agents)).collect()
    }
}

fn line(message: &Message, agents: &[AgentConfig]) -> Line {
    Line {
        id: Uuid::from_bytes(message.id),
        seq: message.seq,
        timestamp_ms: message.timestamp_ms,
        username: message.username.to_string(),
        body: message.body.to_string(),
        data: message.data().map(ToString::to_string),
        thread: message.thread(),
        agent: message.agent.as_ref().map(ToString::to_string),
        reply_to: message.reply_to.map(Uuid::from_bytes),
        is_command: message.agent.is_none() && find_agent(agents, &message.body).is_some(),
    }
}
