//! Reads a command and its conversation in their current form.
//!
//! The conversation of a command in a thread is that thread. That of any other command is the channel without the
//! replies in its threads.

use std::collections::BTreeSet;

use accord_raft::Consistency;
use accord_raft::HeldJob;
use accord_raft::Query;
use accord_raft::Range;
use accord_raft::ReadError;
use accord_raft::machine::Message;
use accord_raft::machine::Pos;
use uuid::Uuid;

use super::chronology;
use super::defined::party_of;
use super::question::Line;
use super::retry::Failure;
use super::retry::FailureKind;
use super::runner::AttemptContext;
use super::superseded::Superseded;
use accord_common::command::find_agent;

/// The number of a channel's messages that one scan looks at, and the size of its later pages.
const SCANNED_MAX: u64 = 1_000;
const PAGE: usize = 200;
/// A scan ends once it has kept this much text.
const BYTES_MAX: usize = 4 << 20;
/// The number of answers that are read because only their questions are among the newest messages.
const INTERRUPTED_MAX: usize = 4;

/// A command that is not deleted, and its conversation.
pub struct Excerpt {
    command: Message,
    /// Oldest first, including deleted messages.
    others: Vec<Message>,
    superseded: Superseded,
    /// The position at which the command was read.
    pub pos: Pos,
    /// The seq of the oldest message that the channel retains.
    pub oldest: u64,
}

impl Excerpt {
    /// Reads the command `seq` and up to `earlier_max` messages before it. Unless that is 0, adds the thread's root and
    /// the message that the command replies to. Fails permanently if the command was deleted.
    pub async fn read(
        context: &AttemptContext<'_>,
        seq: u64,
        earlier_max: usize,
    ) -> Result<Excerpt, Failure> {
        let page = read_one(context, seq).await?;
        let command = page.messages.into_iter().find(|it| it.seq == seq);
        let command =
            command.ok_or_else(|| Failure::internal("this node does not have the command"))?;
        if command.is_deleted() {
            return Err(Failure::new(
                FailureKind::Changed,
                "the command was deleted",
            ));
        }
        let mut superseded = Superseded::new(party_of(context.channel));
        superseded.observe(&command);
        let mut excerpt = Excerpt {
            command,
            others: Vec::new(),
            superseded,
            pos: page.extent.pos,
            oldest: page.extent.oldest,
        };
        if earlier_max > 0 {
            excerpt.add_earlier(context, earlier_max).await?;
            excerpt.add_interrupted(context).await?;
            excerpt.add_quoted(context).await?;
        }
        Ok(excerpt)
    }

    async fn add_earlier(
        &mut self,
        context: &AttemptContext<'_>,
        limit: usize,
    ) -> Result<(), Failure> {
        let before = self.command.seq;
        let Some(root) = self.command.thread() else {
            return self
                .add_newest(context, 1..before, limit, |it| it.thread().is_none())
                .await;
        };
        if party_of(context.channel).is_some() {
            // A post outside the thread may have superseded its replies.
            self.add_newest(context, root..before, PAGE, |_| false)
                .await?;
        }
        let replies = Query::RepliesBefore {
            root,
            before,
            limit,
        };
        let mut replies = query(context, replies).await?.messages;
        replies.retain(|it| self.superseded.contains(it) == Some(false));
        self.add(replies);
        self.add(query(context, below(root + 1, 1)).await?.messages);
        Ok(())
    }

    /// Adds the older answers that continue after a question. Otherwise an approval would look unhandled.
    async fn add_interrupted(&mut self, context: &AttemptContext<'_>) -> Result<(), Failure> {
        let in_thread = self
            .others
            .iter()
            .filter(|it| it.thread() == self.command.thread());
        let answers = in_thread.filter_map(|it| Some(it.turn().question?.answer.seq));
        let is_missing =
            |seq: &u64| *seq >= self.oldest.max(1) && self.others.iter().all(|it| it.seq != *seq);
        let missing: BTreeSet<u64> = answers.filter(is_missing).collect();
        for seq in missing.into_iter().rev().take(INTERRUPTED_MAX) {
            self.add(find(context, Some(seq)).await?);
        }
        Ok(())
    }

    async fn add_quoted(&mut self, context: &AttemptContext<'_>) -> Result<(), Failure> {
        // With the nil id, a message in a direct conversation says that it answers no question.
        let is_missing =
            |id: &[u8; 16]| *id != [0; 16] && self.others.iter().all(|it| it.id != *id);
        if let Some(id) = self.command.reply_to.filter(is_missing) {
            let (node, id) = (context.node, Uuid::from_bytes(id));
            let found = node.find_message(context.channel, id, self.command.seq);
            self.add(found.await.map_err(unreadable)?);
        }
        Ok(())
    }

    /// Adds the newest `limit` replies that a serial agent wrote while this command waited, up to the message `last`.
    pub async fn add_replies_by(
        &mut self,
        context: &AttemptContext<'_>,
        agent: &str,
        last: u64,
        limit: usize,
    ) -> Result<(), Failure> {
        let (thread, id) = (self.command.thread(), self.command.id);
        let is_reply = |message: &Message| {
            let author = message.agent.as_ref();
            author.is_some_and(|it| it.as_bytes() == agent.as_bytes())
                && message.thread() == thread
                && message.reply_to != Some(id)
        };
        self.add_newest(context, self.command.seq + 1..last + 1, limit, is_reply)
            .await
    }

    /// Reads the question of a job's last wait, unless it is deleted, and the reply, which then has no text.
    pub async fn read_exchange(
        context: &AttemptContext<'_>,
        held: &HeldJob,
    ) -> Result<(Option<Line>, Option<Line>), Failure> {
        let (asked, input) = (held.detail.work.fields.asked, held.detail.work.input);
        if asked.or(input).is_none() {
            return Ok((None, None));
        }
        let excerpt = Excerpt::read(context, held.lease.seq(), 0).await?;
        let input = find(context, input).await?;
        let question = match (asked, &input) {
            (None, Some(reply)) if held.detail.work.fields.era.is_some() => {
                excerpt.find_question(context, reply).await?
            }
            _ => find(context, asked).await?,
        };
        let line = |message: Message| excerpt.line(&message, &message.body, context);
        Ok((
            question.filter(|it| !it.is_deleted()).map(line),
            input.map(line),
        ))
    }

    /// Finds the question that a reply names. Below feature level 12, a job did not record it.
    async fn find_question(
        &self,
        context: &AttemptContext<'_>,
        reply: &Message,
    ) -> Result<Option<Message>, Failure> {
        match (reply.reply_to, reply.thread() == self.command.thread()) {
            (Some(id), true) => {
                let (node, id) = (context.node, Uuid::from_bytes(id));
                let found = node.find_message(context.channel, id, reply.seq);
                found.await.map_err(unreadable)
            }
            (None, false) => find(context, reply.thread()).await,
            _ => Ok(None),
        }
    }

    /// Adds up to `limit` of the newest messages in `seqs` that are wanted and not superseded.
    async fn add_newest(
        &mut self,
        context: &AttemptContext<'_>,
        seqs: std::ops::Range<u64>,
        limit: usize,
        is_wanted: impl Fn(&Message) -> bool,
    ) -> Result<(), Failure> {
        let first = seqs.start.max(seqs.end.saturating_sub(SCANNED_MAX));
        let (mut found, mut before, mut size) = (Vec::<Message>::new(), seqs.end, limit);
        let superseded = &mut self.superseded;
        while before > first {
            let decided = found.iter().map_while(|it| superseded.contains(it)).count();
            if decided >= limit || found.iter().map(Message::text_bytes).sum::<usize>() >= BYTES_MAX
            {
                break;
            }
            let count = size.min((before - first) as usize);
            let page = query(context, below(before, count)).await?.messages;
            (before, size) = (page.last().map_or(first, |last| last.seq), PAGE);
            for message in &page {
                superseded.observe(message);
            }
            found.extend(page.into_iter().filter(&is_wanted));
            found.retain(|it| superseded.contains(it) != Some(true));
        }
        found.retain(|it| superseded.contains(it) == Some(false));
        found.truncate(limit);
        self.add(found);
        Ok(())
    }

    fn add(&mut self, messages: impl IntoIterator<Item = Message>) {
        self.others.extend(messages);
        self.others.sort_by_key(|message| message.seq);
    }

    pub fn command(&self, context: &AttemptContext<'_>) -> Line {
        self.line(&self.command, &self.command.body, context)
    }

    /// Returns the position of the command's last edit as a number that JavaScript reads exactly, or 0.
    pub fn command_revision(&self) -> u64 {
        let edited = self.command.details.as_ref().and_then(|it| it.text_updated);
        edited.map_or(0, |pos| {
            (pos.seq << 24).wrapping_add(pos.change) % (1 << 53)
        })
    }

    /// Returns the other messages that are not deleted, in the order in which they were written.
    pub fn history(&self, context: &AttemptContext<'_>) -> Vec<Line> {
        let pieces = chronology::arrange(&self.others, &self.superseded);
        let lines = pieces.into_iter().map(|piece| {
            let mut line = self.line(piece.message, piece.text, context);
            line.data.take_if(|_| !piece.is_last);
            line
        });
        lines.collect()
    }

    fn line(&self, message: &Message, text: &str, context: &AttemptContext<'_>) -> Line {
        let agents = [
            &context.agents.configs,
            std::slice::from_ref(context.config),
        ];
        Line {
            id: Uuid::from_bytes(message.id),
            seq: message.seq,
            timestamp_ms: message.timestamp_ms,
            username: message.username.to_string(),
            body: text.to_owned(),
            data: message.data().map(ToString::to_string),
            thread: message.thread(),
            agent: message.agent.as_ref().map(ToString::to_string),
            reply_to: message.reply_to.map(Uuid::from_bytes),
            is_command: message.agent.is_none()
                && agents
                    .into_iter()
                    .any(|it| find_agent(it, &message.body).is_some()),
            is_pinned: self.command.thread() == Some(message.seq)
                || self.command.reply_to == Some(message.id),
            is_shortened: false,
            is_failed: message
                .details
                .as_ref()
                .is_some_and(|it| it.marks.is_failed),
        }
    }
}

async fn find(context: &AttemptContext<'_>, seq: Option<u64>) -> Result<Option<Message>, Failure> {
    let Some(seq) = seq else {
        return Ok(None);
    };
    let page = read_one(context, seq).await?;
    Ok(page.messages.into_iter().find(|it| it.seq == seq))
}

/// Reads a committed message. The leader has applied it, but a node that claims a job for a worker may lag.
async fn read_one(
    context: &AttemptContext<'_>,
    seq: u64,
) -> Result<accord_raft::Messages, Failure> {
    let page = query(context, below(seq + 1, 1)).await?;
    if page.extent.pos.seq >= seq {
        return Ok(page);
    }
    let found = (context.node).query(
        context.channel,
        below(seq + 1, 1),
        None,
        Consistency::Linearizable,
    );
    found.await.map_err(unreadable)
}

fn below(seq: u64, limit: usize) -> Query {
    Query::Range(Range::Before { seq, limit })
}

async fn query(
    context: &AttemptContext<'_>,
    query: Query,
) -> Result<accord_raft::Messages, Failure> {
    let found = context
        .node
        .query(context.channel, query, None, Consistency::Stale);
    let mut page = found.await.map_err(unreadable)?;
    page.messages.iter_mut().for_each(chronology::strip_parts);
    Ok(page)
}

fn unreadable(_: ReadError) -> Failure {
    Failure::internal("this node could not read the channel")
}
