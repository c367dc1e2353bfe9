//! The built-in agent, which needs no network: `/help`, `/summary`, `/roll`, `/cancel`.
//!
//! Dice rolls and summaries depend only on the job and the messages before the command, so a retry on any
//! node produces the same reply unless those have changed. An invalid command gets a usage message.

mod roll;
mod summary;

use std::fmt::Write as _;

use super::question::AgentInput;
use super::question::Line;
use crate::config::agents::AgentConfig;
use accord_common::command;
use roll::Dice;

/// The default number of messages for `/summary`.
const SUMMARY_DEFAULT: usize = 50;
const SUMMARY_MAX: usize = crate::config::agents::CONTEXT_MESSAGES_MAX;
/// The maximum total size of the messages in a summary, which bounds its CPU time. Only a streamed message can
/// be larger, and it is cut to this size, so at least one always fits.
const SUMMARY_BYTES_MAX: usize = 256 << 10;

/// A parsed command for the built-in agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    Help,
    Summary {
        messages: usize,
    },
    Roll(Dice),
    Cancel,
    /// An invalid command, with the usage text to reply with.
    Usage(&'static str),
}

impl Request {
    /// Parses a command. Accepts both `/roll 2d6` and `/accord roll 2d6`, where `accord` is the agent's name.
    pub fn parse(body: &str, agent: &str) -> Request {
        let Some(mut parsed) = command::parse_command(body) else {
            return Request::Help;
        };
        if parsed.word.eq_ignore_ascii_case(agent) {
            let (word, rest) = parsed
                .rest
                .split_once(char::is_whitespace)
                .unwrap_or((parsed.rest, ""));
            parsed.word = word;
            parsed.rest = rest.trim();
        }
        match parsed.word.to_ascii_lowercase().as_str() {
            "" | "help" => Request::Help,
            "summary" => summary(parsed.rest),
            "roll" => Dice::parse(parsed.rest).map_or(Request::Usage(roll::USAGE), Request::Roll),
            "cancel" if parsed.rest.is_empty() => Request::Cancel,
            "cancel" => Request::Usage(
                "Usage: /cancel cancels all your pending commands in this channel; \
                 as a reply to a command, it cancels only that one.",
            ),
            _ => Request::Usage("I know /help, /summary, /roll and /cancel."),
        }
    }
}

fn summary(rest: &str) -> Request {
    if rest.is_empty() {
        return Request::Summary {
            messages: SUMMARY_DEFAULT,
        };
    }
    match rest.parse() {
        Ok(messages) if (1..=SUMMARY_MAX).contains(&messages) => Request::Summary { messages },
        _ => Request::Usage("Usage: /summary N, with N messages, 1 to 200; without N it is 50."),
    }
}

/// Returns the reply to `/help`: the built-in commands and the configured agents.
pub fn help(agents: &[AgentConfig]) -> String {
    let mut text = String::from(
        "Commands are messages that begin with a slash:\n\
         /help: this list\n\
         /summary N: the gist of the last N messages (50 if N is left out, 200 at most)\n\
         /roll 2d6: dice; /roll d20+3 adds 3\n\
         /cancel: cancels all your pending commands; as a reply to a command, only that one",
    );
    for agent in agents {
        if agent.kind == crate::config::agents::AgentKind::Builtin {
            continue;
        }
        write!(text, "\n/{} …: {}", agent.name, agent.description)
            .expect("writing to a String cannot fail");
    }
    text
}

/// Returns the reply to `/summary N`. It covers the newest messages before the command that fit in
/// [`SUMMARY_BYTES_MAX`].
pub fn summarize(mut question: AgentInput, messages: usize) -> String {
    question.history.retain(|line| !line.body.is_empty());
    for line in &mut question.history {
        let mut ends = (0..=SUMMARY_BYTES_MAX.min(line.body.len())).rev();
        let end = ends.find(|end| line.body.is_char_boundary(*end));
        line.body.truncate(end.unwrap_or(0));
    }
    let asked = question.history.len().min(messages);
    let mut left = SUMMARY_BYTES_MAX;
    let fits = |line: &&Line| match left.checked_sub(line.body.len()) {
        Some(rest) => {
            left = rest;
            true
        }
        None => false,
    };
    let newest = question.history.iter().rev().take(asked);
    let mut lines: Vec<&Line> = newest.take_while(fits).collect();
    lines.reverse();
    let mut text = summary::of(&lines);
    if lines.len() < asked {
        let kib = SUMMARY_BYTES_MAX >> 10;
        write!(
            text,
            "\n(Only the newest {} of {asked} messages were read: {kib} KiB of text at most.)",
            lines.len()
        )
        .expect("writing to a String cannot fail");
    }
    text
}

/// Returns the reply to `/roll`. The seed is the job id, which is unknown before the command is sent and is
/// the same for every attempt.
pub fn roll(question: &AgentInput, dice: &Dice) -> String {
    dice.roll(question.job.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::super::question::testing::line;
    use super::super::question::testing::question;
    use super::*;
    use proptest::prelude::*;

    #[track_caller]
    fn check(body: &str, expected: Request) {
        assert_eq!(Request::parse(body, "accord"), expected, "{body:?}");
    }

    #[test]
    fn words_are_understood_alone_and_behind_the_name() {
        check("/help", Request::Help);
        check("/accord", Request::Help);
        check("/accord HELP me", Request::Help);
        check("/summary", Request::Summary { messages: 50 });
        check("/accord summary 7", Request::Summary { messages: 7 });
        check("/Summary 200", Request::Summary { messages: 200 });
        check("/cancel", Request::Cancel);
        assert!(matches!(
            Request::parse("/roll 2d6", "accord"),
            Request::Roll(_)
        ));
        for bad in [
            "/summary 0",
            "/summary 201",
            "/summary all",
            "/summary -1",
            "/roll x",
            "/cancel it",
            "/accord dance",
        ] {
            let found = Request::parse(bad, "accord");
            assert!(matches!(found, Request::Usage(_)), "{bad}: {found:?}");
        }
    }

    #[test]
    fn an_attempt_made_again_rolls_the_same() {
        let mut question = question("/roll 10d100", vec![]);
        let Request::Roll(dice) = Request::parse("/roll 10d100", "accord") else {
            panic!("not understood");
        };
        let first = roll(&question, &dice);
        question.attempt = 2;
        assert_eq!(roll(&question, &dice), first);
        question.job = uuid::Uuid::from_u128(77);
        assert_ne!(roll(&question, &dice), first);
    }

    #[test]
    fn a_summary_takes_the_last_messages_only() {
        let history = vec![
            line(1, "ann", "Elephants are very large animals indeed."),
            line(2, "bea", "The release is planned for Friday afternoon."),
        ];
        let text = summarize(question("/summary 1", history), 1);
        assert!(
            text.contains("Friday") && !text.contains("Elephants"),
            "{text}"
        );
    }

    #[test]
    fn a_summary_reads_so_much_and_says_when_that_is_not_all() {
        let long = "Elephants are very large animals indeed. ".repeat(1_000);
        let mut history: Vec<Line> = (1..=10).map(|seq| line(seq, "ann", &long)).collect();
        history.push(line(
            11,
            "bea",
            "The release is planned for Friday afternoon.",
        ));
        let read = SUMMARY_BYTES_MAX / long.len() + 1;
        let question = question("/summary 200", history);
        let text = summarize(question.clone(), 200);
        let note = format!("(Only the newest {read} of 11 messages were read: 256 KiB of text");
        assert!(text.contains("Friday") && text.contains(&note), "{text}");
        assert!(
            text.starts_with(&format!("Summary of {read} messages")),
            "{text}"
        );
        let all = summarize(question, read);
        assert!(!all.contains("Only the newest"), "{all}");
    }

    proptest! {
        #[test]
        fn no_text_panics(text in any::<String>(), tail in any::<String>()) {
            let _ = Request::parse(&text, "accord");
            let _ = Request::parse(&format!("/accord {tail}"), "accord");
            let _ = Request::parse(&format!("/roll {tail}"), "accord");
        }
    }
}
