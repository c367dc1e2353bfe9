//! The input to an agent: the command, and as much preceding history as fits. No I/O.

use std::collections::HashSet;

use uuid::Uuid;

use crate::config::agents::ContextConfig;

/// The prefix of the message that reports a failed command.
pub const NO_ANSWER: &str = "No answer ";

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
    /// The messages before the command, oldest first, without deleted ones.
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

/// Filters the history for a model. Removes messages without text, failure and outage notices, and unanswered
/// commands, which a model would treat as part of the current prompt.
pub fn conversation(history: &[Line]) -> Vec<&Line> {
    let is_failure_notice = |line: &Line| match line.agent {
        Some(_) => line.body.starts_with(NO_ANSWER),
        None => line.body == away_notice(&line.username),
    };
    let answers = history.iter().filter(|line| !is_failure_notice(line));
    let answers = answers.filter(|line| line.agent.is_some());
    let answered: HashSet<Uuid> = answers.filter_map(|line| line.reply_to).collect();
    let is_open = |line: &Line| line.is_command && !answered.contains(&line.id);
    let lines = history.iter();
    lines
        .filter(|line| !line.body.is_empty() && !is_failure_notice(line) && !is_open(line))
        .collect()
}

/// Returns the newest messages that fit the context limits. `fixed_tokens` is reserved for the input that is
/// always sent.
pub fn fitting<'a, 'b>(
    history: &'b [&'a Line],
    fixed_tokens: usize,
    config: &ContextConfig,
) -> &'b [&'a Line] {
    let mut left = config.tokens_max.saturating_sub(fixed_tokens);
    let mut first = history.len();
    for line in history.iter().rev().take(config.messages_max) {
        let tokens = line.tokens() + line.username.len().div_ceil(4);
        // Stop at the first message that does not fit, because gaps would mislead the model.
        let Some(rest) = left.checked_sub(tokens) else {
            break;
        };
        left = rest;
        first -= 1;
    }
    &history[first..]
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
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn commands_without_an_answer_are_left_out() {
        let history = [
            line(1, "ann", "/ask one"),
            line(2, "ann", "/ask two"),
            line(3, "bea", "/shrug"),
            answer(4, 1, "1"),
            line(5, "ann", "/ask three"),
            answer(6, 5, "No answer after 8 attempts: it failed."),
            line(7, "bea", "No answer is needed."),
            line(8, "ask", &away_notice("ask")),
        ];
        let history = history.map(|line| Line {
            is_command: line.body.starts_with("/ask"),
            ..line
        });
        let left: Vec<u64> = conversation(&history).iter().map(|line| line.seq).collect();
        assert_eq!(left, [1, 3, 4, 7]);
    }

    proptest! {
        #[test]
        fn the_newest_that_fit_are_taken(
            sizes in prop::collection::vec(0..200_usize, 0..20),
            messages_max in 0..20_usize,
            tokens_max in 0..600_usize,
            fixed in 0..100_usize,
        ) {
            let lines: Vec<Line> = sizes
                .iter()
                .enumerate()
                .map(|(seq, size)| line(seq as u64 + 1, "ann", &"x".repeat(*size)))
                .collect();
            let lines: Vec<&Line> = lines.iter().collect();
            let config = ContextConfig { messages_max, tokens_max };
            let taken = fitting(&lines, fixed, &config);
            let tokens = |line: &&Line| estimate_tokens(&line.body) + 1;
            let sum: usize = taken.iter().map(tokens).sum();
            prop_assert!(taken.is_empty() || sum + fixed <= tokens_max);
            prop_assert!(taken.len() <= messages_max);
            prop_assert!(lines.ends_with(taken));
            let left = lines.len() - taken.len();
            if left > 0 && taken.len() < messages_max {
                prop_assert!(sum + tokens(&lines[left - 1]) + fixed > tokens_max);
            }
        }
    }
}
