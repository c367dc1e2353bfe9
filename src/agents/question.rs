//! The input to an agent: the command and its conversation. No I/O.

use std::collections::HashMap;
use std::collections::HashSet;

use uuid::Uuid;

use super::retry::Failure;
use super::retry::FailureKind;

/// The prefix of the message that reports a failed command.
pub const NO_ANSWER: &str = "No answer ";

/// Returns the message that is posted in the channel when a job fails permanently.
pub fn failure_notice(attempt: u32, failure: &Failure) -> String {
    let detail = &failure.detail;
    match (failure.kind, attempt) {
        (FailureKind::Changed, _) => format!("{NO_ANSWER}because {detail}."),
        (_, 1) => format!("{NO_ANSWER}after 1 attempt: {detail}."),
        _ => format!("{NO_ANSWER}after {attempt} attempts: {detail}."),
    }
}

/// Returns the notice that is posted in a channel whose commands are waiting for an unreachable agent.
pub fn away_notice(agent: &str) -> String {
    format!(
        "I cannot be reached at the moment. What you ask with /{agent} is kept, and answered when I can."
    )
}

/// A message in an agent's input.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Line {
    pub id: Uuid,
    pub seq: u64,
    pub timestamp_ms: u64,
    pub username: String,
    pub body: String,
    /// A JSON object.
    pub data: Option<String>,
    /// The seq of the thread's root.
    pub thread: Option<u64>,
    /// The agent that wrote the message, if any.
    pub agent: Option<String>,
    pub reply_to: Option<Uuid>,
    /// Whether the message calls an agent.
    pub is_command: bool,
    /// Whether it is the root of the command's thread, or the command replies to it. It is sent however old it is.
    pub is_pinned: bool,
    /// Whether a part of the text, or the data, is left out.
    pub is_shortened: bool,
    /// Whether it is marked as a failure notice.
    pub is_failed: bool,
}

/// The input to one attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AgentInput {
    /// The job id, which is the same for every attempt.
    pub job: Uuid,
    /// The attempt number, starting at 1.
    pub attempt: u32,
    /// `None` for a webhook job that began before the upgrade that added this field was finalized.
    pub server: Option<Uuid>,
    pub channel: Uuid,
    /// The name of the called agent.
    pub agent: String,
    pub command: Line,
    /// Changes with each edit of the command. `None` below feature level 12.
    pub command_revision: Option<u64>,
    /// The conversation, oldest first, without deleted messages. Only a serial agent's replies are newer than the command.
    /// An answer has one line for each piece between its questions.
    pub history: Vec<Line>,
}

impl Line {
    /// Estimates the token count of the text and the data.
    pub fn tokens(&self) -> usize {
        estimate_tokens(&self.body) + self.data.as_ref().map_or(0, |data| data.len().div_ceil(4))
    }
}

/// Estimates the token count of a message: one token per four bytes of UTF-8, rounded up, plus four for
/// message overhead. This is about right for English; the actual count depends on the language and the
/// tokenizer.
pub fn estimate_tokens(text: &str) -> usize {
    text.len().div_ceil(4) + 4
}

/// Prepares the history for a model. Removes messages without text, failure and outage notices, and other users'
/// unanswered commands, which a model would treat as part of the current prompt.
pub fn conversation(question: &AgentInput) -> Vec<&Line> {
    let (history, command) = (&question.history, &question.command);
    let is_failure_notice = |line: &Line| match line.agent {
        Some(_) => line.body.starts_with(NO_ANSWER),
        None => line.body == away_notice(&line.username),
    };
    let answers = history.iter().filter(|line| !is_failure_notice(line));
    let answers = answers.filter(|line| line.agent.is_some());
    let answered: HashSet<Uuid> = answers.filter_map(|line| line.reply_to).collect();
    let is_open = |line: &Line| {
        line.is_command && line.username != command.username && !answered.contains(&line.id)
    };
    let is_kept = |line: &&Line| {
        !line.body.is_empty() && (line.is_pinned || !(is_failure_notice(line) || is_open(line)))
    };
    let mut lines: Vec<(&Line, usize)> = history.iter().zip(1..).collect();
    // A serial agent's late replies move up to their commands, so that the turns alternate.
    let places: HashMap<Uuid, usize> = lines
        .iter()
        .map(|(line, place)| (line.id, *place))
        .collect();
    lines.retain(|(line, _)| is_kept(line));
    lines.sort_by_key(|(line, place)| match line.reply_to {
        Some(id) if line.seq > command.seq => places.get(&id).copied().unwrap_or(0),
        _ => *place,
    });
    lines.into_iter().map(|(line, _)| line).collect()
}

#[cfg(test)]
pub mod testing {
    use super::*;

    /// Returns a message with the given seq.
    pub fn line(seq: u64, username: &str, body: &str) -> Line {
        Line {
            id: Uuid::from_u128(seq.into()),
            seq,
            timestamp_ms: 1_700_000_000_000 + seq,
            username: username.to_owned(),
            body: body.to_owned(),
            data: None,
            thread: None,
            agent: None,
            reply_to: None,
            is_command: body.starts_with('/'),
            is_pinned: false,
            is_shortened: false,
            is_failed: false,
        }
    }

    /// Returns a reply from the agent "ask" to the command with seq `to`.
    pub fn answer(seq: u64, to: u64, body: &str) -> Line {
        Line {
            agent: Some("ask".to_owned()),
            reply_to: Some(Uuid::from_u128(to.into())),
            is_command: false,
            ..line(seq, "ask", body)
        }
    }

    pub fn question(body: &str, history: Vec<Line>) -> AgentInput {
        let command = line(history.len() as u64 + 1, "ann", body);
        AgentInput {
            command_revision: None,
            job: command.id,
            attempt: 1,
            server: None,
            channel: Uuid::from_u128(99),
            agent: "ask".to_owned(),
            command,
            history,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::testing::answer;
    use super::testing::line;
    use super::testing::question;
    use super::*;

    fn seqs(question: &AgentInput) -> Vec<u64> {
        conversation(question).iter().map(|line| line.seq).collect()
    }

    #[test]
    fn only_the_askers_unanswered_commands_stay() {
        let history = [
            line(1, "bea", "/ask one"),
            line(2, "bea", "/ask two"),
            line(3, "bea", "/shrug"),
            answer(4, 1, "1"),
            line(5, "bea", "/ask three"),
            answer(6, 5, "No answer after 8 attempts: it failed."),
            line(7, "bea", "No answer is needed."),
            line(8, "ask", &away_notice("ask")),
            line(9, "ann", "/ask four"),
        ];
        let history = history.map(|line| Line {
            is_command: line.body.starts_with("/ask"),
            ..line
        });
        let mut question = question("/ask five", history.into());
        assert_eq!(seqs(&question), [1, 3, 4, 7, 9]);
        question.history[1].is_pinned = true;
        assert_eq!(seqs(&question), [1, 2, 3, 4, 7, 9]);
    }

    #[test]
    fn replies_that_are_newer_than_the_command_follow_their_commands() {
        let asked = vec![line(1, "bea", "/ask one"), line(2, "cem", "/ask two")];
        let mut question = question("/ask three", asked);
        question
            .history
            .extend([answer(4, 1, "1"), answer(5, 2, "2")]);
        assert_eq!(seqs(&question), [1, 4, 2, 5]);
    }
}
