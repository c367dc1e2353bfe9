//! Decides whether a finish reason means a complete reply, a truncated one, or a failed attempt. No I/O.
//!
//! Chat completions and the AI SDK's streams share one table, because gateways pass on their providers' reasons.

use crate::agents::partial::Partial;
use crate::agents::retry::Failure;
use crate::agents::retry::FailureKind;

/// The reason why the model stopped, in order of severity.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FinishReason {
    /// The model completed its reply.
    Stop,
    /// The model stopped early for another reason than those below.
    Other,
    /// The model reached its token limit.
    Length,
    /// A content filter stopped the reply.
    ContentFilter,
}

impl FinishReason {
    /// Returns `None` for an empty reason, and a transient failure if the provider has failed.
    pub fn parse(reason: &str) -> Result<Option<FinishReason>, Failure> {
        // Gemini uses upper case, and may add a detail after a colon.
        let name = reason.split_once(':').map_or(reason, |(name, _)| name);
        let name = name.to_ascii_lowercase().replace('-', "_");
        Ok(Some(match name.as_str() {
            "" => return Ok(None),
            "error"
            | "abort"
            | "aborted"
            | "cancelled"
            | "interrupted"
            | "timeout"
            | "network_error"
            | "insufficient_system_resource"
            | "function_call_filter"
            | "malformed_function_call"
            | "malformed_response"
            | "unexpected_tool_call" => {
                return Err(Failure {
                    reason: Some(name),
                    ..Failure::new(FailureKind::Cut, "the model did not finish its answer")
                });
            }
            "length" | "model_length" | "max_tokens" | "model_context_window_exceeded" => {
                FinishReason::Length
            }
            "content_filter"
            | "safety"
            | "recitation"
            | "language"
            | "blocklist"
            | "prohibited_content"
            | "spii"
            | "model_armor"
            | "refusal"
            | "sensitive"
            | "guardrail_intervened"
            | "content_filtered" => FinishReason::ContentFilter,
            // The AI SDK also reports `other` for a provider's stream that just ends.
            "other" | "repetition" | "pause_turn" => FinishReason::Other,
            // A normal end has many names, such as `eos`, `eos_token` and `end_turn`.
            _ => FinishReason::Stop,
        }))
    }

    /// Marks a reply that ended early as cut off, or fails if it has no text.
    pub fn apply(self, partial: &Partial) -> Result<(), Failure> {
        // A retry would reason for just as long and cost just as much.
        let permanent = |detail| Err(Failure::permanent(FailureKind::Garbage, detail));
        match self {
            FinishReason::Stop => Ok(()),
            _ if !partial.is_blank() => {
                partial.cut_off();
                Ok(())
            }
            FinishReason::Other => Err(Failure::new(
                FailureKind::Cut,
                "the model stopped before it produced any text",
            )),
            FinishReason::Length => {
                permanent("the model reached its token limit before it produced any text")
            }
            FinishReason::ContentFilter => permanent("a content filter blocked the model's reply"),
        }
    }
}
