//! Chooses the request format that a server accepts. No I/O.
//!
//! Three features have two variants each, and no variant works on all servers. Reasoning models use a different
//! name for the token limit, some models' chat templates have no system role, and some servers refuse
//! the option that asks for token counts. The first request uses the
//! most widely supported variants. If an error response mentions one of them, the request is retried with the
//! other.

use crate::agents::retry::Failure;
use crate::agents::retry::FailureKind;

/// Phrases in the errors of servers that reject a system prompt: "System role not supported", "Conversation
/// roles must alternate", "Developer instruction is not enabled".
const SYSTEM_ROLE_ERRORS: [&str; 4] = [
    "role",
    "system message",
    "system prompt",
    "developer instruction",
];

/// The variants that a request uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Dialect {
    /// Whether the token limit is sent as `max_completion_tokens` instead of `max_tokens`.
    pub completion_tokens: bool,
    /// Whether the system prompt is a separate message instead of a prefix of the first user message.
    pub system_role: bool,
    /// Whether a streaming request asks for token counts.
    pub asks_usage: bool,
}

impl Dialect {
    /// Returns the dialect to try after this error, or `None` if the request format did not cause it.
    pub fn after(self, refusal: &Failure) -> Option<Dialect> {
        // Some servers report a template error as a 500.
        if !matches!(refusal.kind, FailureKind::Status(400 | 422 | 500)) {
            return None;
        }
        let reason = refusal.reason.as_deref()?.to_lowercase();
        // A server that validates with Pydantic may report the field's name apart from its message.
        if self.asks_usage
            && ["stream_options", "extra inputs"]
                .iter()
                .any(|it| reason.contains(it))
        {
            return Some(Dialect {
                asks_usage: false,
                ..self
            });
        }
        let tokens = match self.completion_tokens {
            true => "max_completion_tokens",
            false => "max_tokens",
        };
        if reason.contains(tokens) {
            let completion_tokens = !self.completion_tokens;
            return Some(Dialect {
                completion_tokens,
                ..self
            });
        }
        let names_system = SYSTEM_ROLE_ERRORS.iter().any(|name| reason.contains(name));
        (self.system_role && names_system).then_some(Dialect {
            system_role: false,
            ..self
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: Dialect = Dialect {
        completion_tokens: false,
        system_role: true,
        asks_usage: false,
    };

    fn refusal(status: u16, reason: &str) -> Failure {
        Failure {
            reason: Some(reason.to_owned()),
            ..Failure::new(FailureKind::Status(status), "no")
        }
    }

    #[test]
    fn what_was_refused_by_name_is_said_otherwise() {
        let tokens = "Unsupported parameter: 'max_tokens' is not supported with this model. Use \
                      'max_completion_tokens' instead.";
        let other = FIRST.after(&refusal(400, tokens)).unwrap();
        assert!(other.completion_tokens && other.system_role);
        let back = other.after(&refusal(422, "max_completion_tokens: extra field"));
        assert_eq!(back, Some(FIRST));
        for (status, reason) in [
            (400, "System role not supported"),
            (
                400,
                "Developer instruction is not enabled for models/gemma-3-27b-it",
            ),
            (
                500,
                "Conversation roles must alternate user/assistant/user/assistant/...",
            ),
        ] {
            let folded = FIRST.after(&refusal(status, reason)).unwrap();
            assert!(!folded.system_role && !folded.completion_tokens);
            assert_eq!(folded.after(&refusal(status, reason)), None);
        }
    }

    #[test]
    fn other_refusals_are_final() {
        assert_eq!(FIRST.after(&refusal(400, "no such model")), None);
        assert_eq!(FIRST.after(&refusal(404, "no such role")), None);
        assert_eq!(FIRST.after(&refusal(500, "the system is busy")), None);
        let silent = Failure::new(FailureKind::Status(500), "no");
        assert_eq!(FIRST.after(&silent), None);
    }
}
