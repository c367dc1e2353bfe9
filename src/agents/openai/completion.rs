//! Parses a chat completion, or one chunk of a streamed completion. No I/O.
//!
//! Servers differ in most fields, so the parser reads only those that it needs and ignores missing or unknown
//! ones.

use accord_raft::machine::channel::Usage;
use serde::Deserialize;
use serde_json::Value;

use super::finish::FinishReason;
use super::text::Text;
use crate::agents::refusal::Refusal;
use crate::agents::retry::Failure;
use crate::agents::retry::FailureKind;

/// The content of one stream chunk, or of a complete response.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Chunk {
    pub text: Text,
    /// The finish reason. More text may still follow, because some servers set it in every chunk.
    pub end: Option<FinishReason>,
    pub usage: Option<Usage>,
}

#[derive(Debug, Deserialize)]
struct Completion {
    /// Is `error` if the fields of an error are at the top level.
    object: Option<Value>,
    choices: Option<Vec<Choice>>,
    error: Option<Value>,
    usage: Option<Value>,
    /// Has an `error` if Groq stops a stream early.
    #[serde(default)]
    x_groq: Value,
}

#[derive(Debug, Deserialize)]
struct Choice {
    #[serde(default)]
    index: u32,
    message: Option<Content>,
    delta: Option<Content>,
    finish_reason: Option<String>,
    /// A gateway may report its provider's error here.
    error: Option<Value>,
}

#[derive(Debug, Deserialize)]
struct Content {
    content: Option<Text>,
    /// The user-facing text that the model returns when it declines to answer.
    refusal: Option<Text>,
}

/// Parses a response or a stream chunk. A chunk without choices is valid, because some servers send chunks
/// with only usage statistics.
pub fn parse_chunk(json: &[u8]) -> Result<Chunk, Failure> {
    let response: Completion = serde_json::from_slice(json)
        .map_err(|_| garbage("the model's response is not a chat completion"))?;
    if response.error.is_some() || response.object.is_some_and(|it| it == "error") {
        return Err(reported_error(json));
    }
    if let Some(error) = response.x_groq.get("error").filter(|it| !it.is_null()) {
        return Err(reported_error(error.to_string().as_bytes()));
    }
    let usage = response.usage.as_ref().and_then(usage);
    let mut choices = response.choices.into_iter().flatten();
    let Some(choice) = choices.find(|choice| choice.index == 0) else {
        return Ok(Chunk {
            usage,
            ..Chunk::default()
        });
    };
    if let Some(error) = choice.error {
        return Err(reported_error(error.to_string().as_bytes()));
    }
    let choice_content = choice.delta.or(choice.message);
    let text = choice_content.and_then(|choice_content| {
        choice_content
            .content
            .filter(|text| !text.is_empty())
            .or(choice_content.refusal)
    });
    Ok(Chunk {
        text: text.unwrap_or_default(),
        end: FinishReason::parse(&choice.finish_reason.unwrap_or_default())?,
        usage,
    })
}

fn usage(fields: &Value) -> Option<Usage> {
    Some(Usage {
        input_tokens: fields["prompt_tokens"].as_u64()?,
        output_tokens: fields["completion_tokens"].as_u64()?,
    })
}

/// Reads an error in a response whose status is a success.
fn reported_error(json: &[u8]) -> Failure {
    let refusal = Refusal::read("application/json", json);
    Failure {
        is_transient: !refusal.is_out_of_credit,
        reason: refusal.reason,
        ..garbage("the model returned an error")
    }
}

fn garbage(detail: &str) -> Failure {
    Failure::new(FailureKind::Garbage, detail)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[track_caller]
    fn check(json: &str, text: &str, end: Option<FinishReason>) {
        let text = serde_json::from_str(&format!("{text:?}")).unwrap();
        assert_eq!(
            parse_chunk(json.as_bytes()),
            Ok(Chunk {
                text,
                end,
                usage: None
            }),
            "{json}"
        );
    }

    #[test]
    fn pieces_and_whole_answers() {
        check(
            r#"{"id":"x","choices":[{"index":0,"delta":{"content":"a"}}]}"#,
            "a",
            None,
        );
        check(
            r#"{"choices":[{"delta":{"role":"assistant","content":null},"finish_reason":null}]}"#,
            "",
            None,
        );
        check(
            r#"{"choices":[{"delta":{"content":"a"},"finish_reason":""}]}"#,
            "a",
            None,
        );
        check(
            r#"{"choices":[{"message":{"content":[{"type":"text","text":"a"}]},"finish_reason":"stop"}]}"#,
            "a",
            Some(FinishReason::Stop),
        );
        check(
            r#"{"choices":[{"message":{"content":null,"refusal":"No."},"finish_reason":"stop"}]}"#,
            "No.",
            Some(FinishReason::Stop),
        );
        check(
            r#"{"choices":[{"delta":{"content":"","refusal":"No."}}]}"#,
            "No.",
            None,
        );
        let ended = |reason: &str| format!(r#"{{"choices":[{{"finish_reason":"{reason}"}}]}}"#);
        check(&ended("length"), "", Some(FinishReason::Length));
        check(
            &ended("content_filter"),
            "",
            Some(FinishReason::ContentFilter),
        );
        for nothing in [
            "{}",
            r#"{"choices":null,"error":null}"#,
            r#"{"choices":[],"usage":{"x":1}}"#,
            r#"{"choices":[{"index":1}]}"#,
        ] {
            check(nothing, "", None);
        }
    }

    #[test]
    fn errors_and_noise() {
        for bad in [
            "",
            "{",
            "hello",
            "[]",
            r#"{"choices":[{"delta":{"content":7}}]}"#,
        ] {
            let failure = parse_chunk(bad.as_bytes()).unwrap_err();
            assert!(
                failure.kind == FailureKind::Garbage && failure.is_transient,
                "{bad}"
            );
        }
        let error = parse_chunk(br#"{"error":{"message":"overloaded","code":503}}"#).unwrap_err();
        assert_eq!(
            error.full_message(),
            "the model returned an error: overloaded"
        );
        assert!(error.is_transient);
        let broke = parse_chunk(br#"{"error":{"code":"insufficient_quota"}}"#).unwrap_err();
        assert!(!broke.is_transient);
    }

    proptest! {
        #[test]
        fn no_bytes_panic(bytes in prop::collection::vec(any::<u8>(), 0..100)) {
            let _ = parse_chunk(&bytes);
        }
    }
}
