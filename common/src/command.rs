//! Recognises slash commands and resolves the agent that they call. No I/O.
//!
//! A message is a command if it starts with a slash followed by the name of an agent on this node. If a
//! built-in agent is configured, its [`BUILTIN_COMMANDS`] are commands too. Any other message that starts with a slash,
//! such as `/etc/hosts` or `/shrug`, is an ordinary message.

use crate::config::agents::AgentConfig;
use crate::config::agents::AgentKind;
use crate::config::agents::BUILTIN_COMMANDS;
use crate::config::agents::NAME_CHARS_MAX;

/// A slash command, split into its name and arguments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlashCommand<'a> {
    /// The command name, without the slash and in its original case.
    pub word: &'a str,
    /// The arguments, with surrounding white space trimmed.
    pub rest: &'a str,
}

/// Parses a message as a slash command. Does not check that the command exists.
pub fn parse_command(body: &str) -> Option<SlashCommand<'_>> {
    let after = body.strip_prefix('/')?;
    let end = after.find(char::is_whitespace).unwrap_or(after.len());
    let (word, rest) = after.split_at(end);
    let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_');
    if word.is_empty() || !word.chars().all(plain) {
        return None;
    }
    Some(SlashCommand {
        word,
        rest: rest.trim(),
    })
}

/// Returns the agent that a message calls. Command names are case-insensitive.
pub fn find_agent<'a>(agents: &'a [AgentConfig], body: &str) -> Option<&'a AgentConfig> {
    let word = parse_command(body)?.word;
    let named = |agent: &&AgentConfig| agent.name.eq_ignore_ascii_case(word);
    agents.iter().find(named).or_else(|| {
        let known = BUILTIN_COMMANDS
            .iter()
            .any(|known| known.eq_ignore_ascii_case(word));
        let builtin = |agent: &&AgentConfig| agent.kind == AgentKind::Builtin;
        agents.iter().filter(|_| known).find(builtin)
    })
}

/// Returns a hint for the author of an unknown command. The hint suggests a similar command, or `/help` if
/// available.
pub fn hint(agents: &[AgentConfig], body: &str) -> Option<String> {
    let after = body.strip_prefix('/')?;
    let written = after.split(char::is_whitespace).next()?;
    let word = written.trim_end_matches(|c: char| c.is_ascii_punctuation());
    // Give no hint for file paths, or for words too long to be a name.
    let is_name = word.len() <= NAME_CHARS_MAX && parse_command(&body[..=word.len()]).is_some();
    if !is_name || agents.is_empty() || find_agent(agents, body).is_some() {
        return None;
    }
    let has_builtin = agents.iter().any(|agent| agent.kind == AgentKind::Builtin);
    let words = BUILTIN_COMMANDS.into_iter().filter(|_| has_builtin);
    let names = agents.iter().map(|agent| agent.name.as_str());
    let typed = word.to_ascii_lowercase();
    // Prefer a name that matches exactly apart from trailing punctuation.
    let meant = names
        .chain(words)
        .filter(|name| is_within_one_edit(&typed, name))
        .min_by_key(|name| *name != typed);
    Some(match (meant, has_builtin) {
        (Some(name), _) => format!("Nobody answers to /{written}. Did you mean /{name}?"),
        (None, true) => format!("Nobody answers to /{written}. /help says who is here."),
        (None, false) => format!("Nobody answers to /{written}."),
    })
}

/// Returns true if two ASCII words differ by at most one insertion, deletion, substitution or transposition.
fn is_within_one_edit(one: &str, other: &str) -> bool {
    let (mut one, mut other) = (one.as_bytes(), other.as_bytes());
    while let ([a, one_rest @ ..], [b, other_rest @ ..]) = (one, other)
        && a == b
    {
        (one, other) = (one_rest, other_rest);
    }
    while let ([one_rest @ .., a], [other_rest @ .., b]) = (one, other)
        && a == b
    {
        (one, other) = (one_rest, other_rest);
    }
    match (one, other) {
        ([] | [_], [] | [_]) => true,
        ([a, b], [c, d]) => (a, b) == (d, c),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::agents::RetryPolicy;
    use proptest::prelude::*;
    use std::time::Duration;

    fn agent(name: &str) -> AgentConfig {
        AgentConfig {
            name: name.to_owned(),
            description: String::new(),
            kind: AgentKind::Builtin,
            retry: RetryPolicy {
                attempts_max: 1,
                backoff: Duration::ZERO,
                backoff_max: Duration::ZERO,
            },
            ..AgentConfig::default_worker()
        }
    }

    #[track_caller]
    fn calls(body: &str, expected: Option<&str>) {
        let agents = [agent("accord")];
        let found = find_agent(&agents, body).map(|agent| agent.name.as_str());
        assert_eq!(found, expected, "{body:?}");
    }

    #[test]
    fn commands_begin_with_a_slash_and_a_known_word() {
        calls("/accord", Some("accord"));
        calls("/accord help", Some("accord"));
        calls("/HELP", Some("accord"));
        calls("/roll\t2d6", Some("accord"));
        calls("/summary\n20", Some("accord"));
        calls("/cancel", Some("accord"));
        for other in [
            "help",
            " /help",
            "/",
            "//help",
            "/ help",
            "/helpme",
            "/etc/hosts",
            "/roll!",
            "/é",
            "/accordé",
        ] {
            calls(other, None);
        }
        assert_eq!(find_agent(&[], "/help"), None);
    }

    #[test]
    fn what_follows_is_trimmed() {
        let parse_command = parse_command("/ask   why \n").unwrap();
        assert_eq!((parse_command.word, parse_command.rest), ("ask", "why"));
    }

    #[track_caller]
    fn hints(body: &str, part: Option<&str>) {
        let found = hint(&[agent("accord"), agent("ask")], body);
        match (found, part) {
            (Some(text), Some(part)) => assert!(text.ends_with(part), "{body:?}: {text}"),
            (found, part) => assert_eq!(found.as_deref(), part, "{body:?}"),
        }
    }

    #[test]
    fn who_is_near_is_named() {
        for slip in [
            "/aks why?",
            "/ask: why?",
            "/ASK, why?",
            "/as",
            "/aask",
            "/ast",
        ] {
            hints(slip, Some("Did you mean /ask?"));
        }
        hints("/halp", Some("Did you mean /help?"));
        hints(
            "/shrug",
            Some("Nobody answers to /shrug. /help says who is here."),
        );
        for other in [
            "/ask why?",
            "/help",
            "ask",
            "/",
            "/:",
            "/ ask",
            "//ask",
            "/etc/hosts",
            "/é",
            "/aské",
            &format!("/{}", "a".repeat(33)),
        ] {
            hints(other, None);
        }
        assert_eq!(hint(&[], "/aks"), None);
    }

    proptest! {
        #[test]
        fn no_text_panics(text in any::<String>()) {
            let _ = parse_command(&text);
            let _ = parse_command(&format!("/{text}"));
            let _ = hint(&[agent("ask")], &format!("/{text}"));
        }

        #[test]
        fn one_slip_is_near_and_two_letters_more_are_not(word in "[a-z]{3,9}", at in 0..3_usize) {
            let (head, tail) = word.split_at(at);
            for near in [
                word.clone(),
                format!("{head}-{tail}"),
                format!("{head}{}", &tail[1..]),
                format!("{head}-{}", &tail[1..]),
            ] {
                prop_assert!(is_within_one_edit(&word, &near), "{}", near);
            }
            let far = format!("{head}--{tail}");
            prop_assert!(!is_within_one_edit(&word, &far), "{}", far);
        }
    }
}
