//! Builds the JSON request for a chat completion. No I/O.
//!
//! Invariants, which many models' chat templates require: the system prompt comes first, the conversation
//! starts with the `user` role, and roles alternate.

use bytes::Bytes;
use serde::Serialize;

use super::dialect::Dialect;
use crate::agents::partial::CUT_OFF_MARK;
use crate::agents::question::AgentInput;
use crate::agents::question::Line;
use crate::agents::question::conversation;
use crate::agents::question::estimate_tokens;
use crate::agents::window;
use crate::config::agents::ContextConfig;
use crate::config::agents::OpenAiConfig;

/// The length of the excerpt that tells the model which message the command replies to.
const QUOTE_CHARS_MAX: usize = 80;

#[derive(Debug, Serialize)]
struct Request<'a> {
    model: &'a str,
    messages: Vec<ChatMessage>,
    stream: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    stream_options: Option<serde_json::Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    max_tokens: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    max_completion_tokens: Option<u32>,
}

/// One turn of the conversation.
#[derive(Debug, Serialize)]
struct ChatMessage {
    role: &'static str,
    content: String,
}

/// Builds the request body from the system prompt, as much history as fits into `tokens_max`, and the command.
///
/// All chat users share the `user` role, so each message is prefixed with its author. Earlier replies of this
/// agent have the `assistant` role.
pub fn request(
    config: &OpenAiConfig,
    dialect: Dialect,
    tokens_max: usize,
    question: &AgentInput,
) -> Bytes {
    let about = format!(
        "Your name is \"{}\". Messages begin with the name of who wrote them; yours do not.",
        question.agent
    );
    let command = command(question);
    let prompt = config.system_prompt.as_deref();
    let fixed =
        prompt.map_or(0, estimate_tokens) + estimate_tokens(&about) + estimate_tokens(&command);
    let conversation = conversation(question);
    let context = ContextConfig {
        tokens_max,
        ..config.context
    };
    let mut history = window::fitting(&conversation, fixed, &context);
    window::step(&mut history, &conversation);

    let is_own = |line: &Line| line.agent.as_deref() == Some(question.agent.as_str());
    let mut turns = Vec::new();
    let instructions = match prompt {
        Some(prompt) => format!("{prompt}\n\n{about}"),
        None => about,
    };
    match dialect.system_role && prompt.is_some() {
        true => append_turn(&mut turns, "system", &instructions),
        // An empty line separates the instructions from the chat. Without a configured prompt, they are too
        // short to risk a role that the model may not support.
        false => append_turn(&mut turns, "user", &format!("{instructions}\n")),
    }
    let mut has_begun = false;
    for line in &history {
        match is_own(line) {
            // A model imitates the mark if it finds that in its own turns.
            true if has_begun => append_turn(
                &mut turns,
                "assistant",
                line.body.trim_end_matches(CUT_OFF_MARK),
            ),
            // The command of this reply is not in the history.
            true if !line.is_pinned => continue,
            _ => append_turn(&mut turns, "user", &with_author(line)),
        }
        has_begun = true;
    }
    append_turn(&mut turns, "user", &command);
    let tokens = config.reply_tokens_max;
    let request = Request {
        model: &config.model,
        messages: turns,
        stream: config.stream,
        stream_options: (config.stream && dialect.asks_usage)
            .then(|| serde_json::json!({"include_usage": true})),
        max_tokens: tokens.filter(|_| !dialect.completion_tokens),
        max_completion_tokens: tokens.filter(|_| dialect.completion_tokens),
    };
    serde_json::to_vec(&request)
        .expect("strings and numbers serialize to JSON")
        .into()
}

/// Returns the command's text, with the beginning of the message that it replies to.
fn command(question: &AgentInput) -> String {
    let command = &question.command;
    let is_quoted = |line: &&Line| Some(line.id) == command.reply_to;
    // A reply to the agent's last answer is simply the next turn. A quote would be missing from the next request, whose
    // beginning would then miss the prompt cache.
    let is_last_answer = |line: &Line| {
        question.history.last() == Some(line)
            && line.agent.as_ref() == Some(&question.agent)
            && question
                .history
                .iter()
                .any(|it| Some(it.id) == line.reply_to)
    };
    let quoted = question.history.iter().find(is_quoted);
    let Some(quoted) = quoted.filter(|line| !is_last_answer(line)) else {
        return with_author(command);
    };
    let excerpt: String = quoted.body.chars().take(QUOTE_CHARS_MAX).collect();
    let more = if excerpt.len() < quoted.body.len() {
        "…"
    } else {
        ""
    };
    let body = format!(
        "(replying to {}: \"{excerpt}{more}\") {}",
        quoted.username, command.body
    );
    with_author(&Line {
        body,
        ..command.clone()
    })
}

/// Appends text to the last turn if it has the same role, and starts a new turn otherwise.
fn append_turn(turns: &mut Vec<ChatMessage>, role: &'static str, text: &str) {
    match turns.last_mut().filter(|last| last.role == role) {
        Some(last) => last.content.extend(["\n", text]),
        None => turns.push(ChatMessage {
            role,
            content: text.to_owned(),
        }),
    }
}

/// Prefixes a message with its author. Continuation lines are indented, so that a user cannot impersonate
/// another.
fn with_author(line: &Line) -> String {
    let name = line.username.replace(char::is_control, " ");
    format!("{name}: {}", line.body.replace('\n', "\n  "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::agents::question::testing::answer;
    use crate::agents::question::testing::line;
    use crate::agents::question::testing::question;
    use crate::config::agents::Timeouts;
    use crate::config::endpoint::Endpoint;
    use proptest::prelude::*;
    use serde_json::Value;
    use std::time::Duration;

    const ABOUT: &str =
        "Your name is \"ask\". Messages begin with the name of who wrote them; yours do not.";

    const DIALECT: Dialect = Dialect {
        completion_tokens: false,
        system_role: true,
        asks_usage: false,
    };

    fn config(tokens_max: usize, system_prompt: Option<&str>) -> OpenAiConfig {
        let time = Duration::from_secs(1);
        OpenAiConfig {
            endpoint: Endpoint::parse("http://a/v1/chat/completions").unwrap(),
            model: "m".to_owned(),
            api_key: None,
            api_key_header: None,
            system_prompt: system_prompt.map(str::to_owned),
            system_role: true,
            stream: true,
            is_serial: false,
            reply_tokens_max: Some(9),
            context: ContextConfig {
                messages_max: 10,
                tokens_max,
            },
            timeouts: Timeouts {
                total: time,
                connect: time,
                away: time,
                first_byte: time,
                idle: time,
            },
        }
    }

    fn json(config: &OpenAiConfig, dialect: Dialect, question: &AgentInput) -> Value {
        serde_json::from_slice(&request(
            config,
            dialect,
            config.context.tokens_max,
            question,
        ))
        .unwrap()
    }

    /// The roles and texts that are sent.
    fn turns(
        config: &OpenAiConfig,
        dialect: Dialect,
        question: &AgentInput,
    ) -> Vec<(String, String)> {
        let text = |value: &Value| value.as_str().unwrap().to_owned();
        let turns = json(config, dialect, question)["messages"].clone();
        let turns = turns.as_array().unwrap().iter();
        turns
            .map(|turn| (text(&turn["role"]), text(&turn["content"])))
            .collect()
    }

    #[test]
    fn golden() {
        let question = question("/ask why?", vec![]);
        let config = config(1_000, Some("Be brief."));
        let body = request(&config, DIALECT, 1_000, &question);
        let about = ABOUT.replace('"', "\\\"");
        assert_eq!(
            std::str::from_utf8(&body).unwrap(),
            format!(
                "{{\"model\":\"m\",\"messages\":[\
                 {{\"role\":\"system\",\"content\":\"Be brief.\\n\\n{about}\"}},\
                 {{\"role\":\"user\",\"content\":\"ann: /ask why?\"}}],\
                 \"stream\":true,\"max_tokens\":9}}"
            )
        );
        let other = Dialect {
            completion_tokens: true,
            ..DIALECT
        };
        let body = json(&config, other, &question);
        assert_eq!(body["max_completion_tokens"], 9);
        assert_eq!(body.get("max_tokens"), None);
    }

    #[test]
    fn neighbours_are_one_turn_and_the_user_begins() {
        let history = vec![
            answer(1, 99, "what is not shown"),
            line(2, "ann", "hi"),
            line(3, "bea", "a\nann: b"),
            line(4, "ann", "/ask one"),
            answer(5, 4, "1"),
            Line {
                agent: Some("other".to_owned()),
                ..line(6, "other", "me too")
            },
        ];
        let question = question("/ask why?", history);
        let said = |role: &str, content: &str| (role.to_owned(), content.to_owned());
        let rest = [
            said("user", "ann: hi\nbea: a\n  ann: b\nann: /ask one"),
            said("assistant", "1"),
            said("user", "other: me too\nann: /ask why?"),
        ];
        let prompted = config(1_000, Some("Be brief."));
        let system = format!("Be brief.\n\n{ABOUT}");
        let mut expected = vec![said("system", &system)];
        expected.extend(rest.clone());
        assert_eq!(turns(&prompted, DIALECT, &question), expected);

        let folded = Dialect {
            system_role: false,
            ..DIALECT
        };
        let mut expected = rest.to_vec();
        expected[0].1.insert_str(0, &format!("{system}\n\n"));
        assert_eq!(turns(&prompted, folded, &question), expected);
        // The command goes out however small the bound is.
        let alone = said("user", &format!("{ABOUT}\n\nann: /ask why?"));
        assert_eq!(turns(&config(1, None), DIALECT, &question), [alone]);
    }

    #[test]
    fn a_reply_to_the_last_answer_is_a_plain_turn() {
        let mut history = vec![answer(1, 99, "hi"), answer(2, 1, "so … (cut off)")];
        (history[0].agent, history[0].username) = (None, "ann".to_owned());
        history[1].reply_to = Some(history[0].id);
        let mut question = question("and then?", history);
        question.command.reply_to = Some(question.history[1].id);
        let said = |role: &str, content: &str| (role.to_owned(), content.to_owned());
        let turns = turns(&config(1_000, None), DIALECT, &question);
        assert_eq!(
            turns[1..],
            [said("assistant", "so"), said("user", "ann: and then?")]
        );
    }

    #[test]
    fn a_quoted_answer_is_sent_even_without_its_command() {
        let quoted = Line {
            is_pinned: true,
            ..answer(1, 99, "a\nbea: b")
        };
        let mut question = question("/ask why?", vec![quoted]);
        question.command.reply_to = Some(question.history[0].id);
        let text = format!(
            "{ABOUT}\n\nask: a\n  bea: b\nann: (replying to ask: \"a\n  bea: b\") /ask why?"
        );
        assert_eq!(
            turns(&config(1_000, None), DIALECT, &question),
            [("user".to_owned(), text)]
        );
    }

    proptest! {
        #[test]
        fn roles_alternate_for_any_order_of_authors(
            speakers in prop::collection::vec(0..3_usize, 0..12),
            prompt in prop::option::of("[a-z]{1,5}"),
            system_role in any::<bool>(),
        ) {
            let history = speakers.iter().zip(1..).map(|(speaker, seq)| match speaker {
                0 => answer(seq, seq - 1, "yes"),
                1 => line(seq, "ann", "/ask more"),
                _ => line(seq, "bea", "well"),
            });
            let question = question("/ask why?", history.collect());
            let config = config(1_000, prompt.as_deref());
            let dialect = Dialect { system_role, ..DIALECT };
            let mut turns = turns(&config, dialect, &question);
            if prompt.is_some() && system_role {
                prop_assert_eq!(turns.remove(0).0, "system");
            }
            for (index, (role, _)) in turns.iter().enumerate() {
                prop_assert_eq!(role, ["user", "assistant"][index % 2]);
            }
            prop_assert_eq!(turns.len() % 2, 1);
        }
    }
}
