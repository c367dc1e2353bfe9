//! A chat completion as JSON, whole or a piece of a stream. No I/O.
//!
//! Of an answer only what we need is looked at; fields that are missing or unknown do not matter as
//! long as that much is there. Servers differ in everything else.

use serde::Deserialize;
use serde_json::Value;

use super::text::Text;
use crate::agents::refusal::Refusal;
use crate::agents::retry::Failure;
use crate::agents::retry::FailureKind;

/// What a piece of a stream brings, or all of an answer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Piece {
    pub text: Text,
    /// Why the model stopped. More text may follow all the same: some say so in every piece.
    pub end: Option<End>,
}

/// Why a model stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// It had said all.
    Said,
    /// It had used up its tokens.
    Tokens,
    /// Something watches over what it says.
    Filter,
}

#[derive(Debug, Deserialize)]
struct Completion {
    choices: Option<Vec<Choice>>,
    error: Option<Value>,
}

#[derive(Debug, Deserialize)]
struct Choice {
    #[serde(default)]
    index: u32,
    message: Option<Content>,
    delta: Option<Content>,
    finish_reason: Option<String>,
}

#[derive(Debug, Deserialize)]
struct Content {
    content: Option<Text>,
    /// What the model says instead if it will not answer, in words for the user who asked.
    refusal: Option<Text>,
}

/// Reads an answer or a piece of one. One that holds nothing of it is no error: some send pieces with
/// figures alone.
pub fn piece(json: &[u8]) -> Result<Piece, Failure> {
    let answer: Completion = serde_json::from_slice(json)
        .map_err(|_| garbage("the model's answer is not what the protocol says"))?;
    if answer.error.is_some() {
        // In the middle of a stream there is no other way to say so.
        let refusal = Refusal::read("application/json", json);
        return Err(Failure {
            is_passing: !refusal.is_broke,
            reason: refusal.reason,
            ..garbage("the model answered with an error")
        });
    }
    let mut choices = answer.choices.into_iter().flatten();
    let Some(choice) = choices.find(|choice| choice.index == 0) else {
        return Ok(Piece::default());
    };
    let said = choice.delta.or(choice.message);
    let text = said.and_then(|said| {
        said.content
            .filter(|text| !text.is_empty())
            .or(said.refusal)
    });
    Ok(Piece {
        text: text.unwrap_or_default(),
        end: choice.finish_reason.as_deref().and_then(end),
    })
}

fn end(reason: &str) -> Option<End> {
    match reason {
        "" => None,
        "length" | "model_length" | "max_tokens" => Some(End::Tokens),
        "content_filter" => Some(End::Filter),
        _ => Some(End::Said),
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
    fn check(json: &str, text: &str, end: Option<End>) {
        let text = serde_json::from_str(&format!("{text:?}")).unwrap();
        assert_eq!(piece(json.as_bytes()), Ok(Piece { text, end }), "{json}");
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
            Some(End::Said),
        );
        check(
            r#"{"choices":[{"message":{"content":null,"refusal":"No."},"finish_reason":"stop"}]}"#,
            "No.",
            Some(End::Said),
        );
        check(
            r#"{"choices":[{"delta":{"content":"","refusal":"No."}}]}"#,
            "No.",
            None,
        );
        let ended = |reason: &str| format!(r#"{{"choices":[{{"finish_reason":"{reason}"}}]}}"#);
        check(&ended("length"), "", Some(End::Tokens));
        check(&ended("content_filter"), "", Some(End::Filter));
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
            let failure = piece(bad.as_bytes()).unwrap_err();
            assert!(
                failure.kind == FailureKind::Garbage && failure.is_passing,
                "{bad}"
            );
        }
        let error = piece(br#"{"error":{"message":"overloaded","code":503}}"#).unwrap_err();
        assert_eq!(
            error.in_full(),
            "the model answered with an error: overloaded"
        );
        assert!(error.is_passing);
        let broke = piece(br#"{"error":{"code":"insufficient_quota"}}"#).unwrap_err();
        assert!(!broke.is_passing);
    }

    proptest! {
        #[test]
        fn no_bytes_panic(bytes in prop::collection::vec(any::<u8>(), 0..100)) {
            let _ = piece(&bytes);
        }
    }
}
