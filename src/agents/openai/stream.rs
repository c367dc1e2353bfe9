//! Assembles a streamed completion. No I/O.
//!
//! A stream ends at `[DONE]` or at the end of the body. A finish reason does not end it: some servers put an
//! empty one in every chunk, and some proxies a real one.

use super::completion::parse_chunk;
use super::finish::FinishReason;
use super::parts::PartReader;
use super::text::SurrogateJoiner;
use crate::agents::partial::Partial;
use crate::agents::retry::Failure;
use crate::agents::retry::FailureKind;
use crate::agents::sse::Parser;

/// The maximum size of a stream. Each word takes a few hundred bytes.
const STREAM_BYTES_MAX: usize = 16 << 20;

/// The state of a partly received stream.
#[derive(Debug, Default)]
pub struct StreamReader {
    parser: Parser,
    events: Vec<String>,
    bytes: usize,
    joiner: SurrogateJoiner,
    parts: PartReader,
    end: Option<FinishReason>,
    /// Whether text arrived after a finish reason, in which case finish reasons do not mark the end.
    has_text_after_finish: bool,
}

impl StreamReader {
    /// Parses the next bytes. Returns `true` if no more are needed.
    pub fn take(&mut self, chunk: &[u8], partial: &Partial) -> Result<bool, Failure> {
        self.bytes += chunk.len();
        if self.bytes > STREAM_BYTES_MAX {
            let detail = format!("the response exceeds {STREAM_BYTES_MAX} bytes");
            return Err(Failure::new(FailureKind::TooLarge, detail));
        }
        let fed = self.parser.feed(chunk, &mut self.events);
        for data in std::mem::take(&mut self.events) {
            if data.trim() == "[DONE]" {
                self.end.get_or_insert(FinishReason::Stop);
                return Ok(true);
            }
            self.add(data.as_bytes(), partial)?;
            // Further text would exceed the message size limit and be discarded.
            if partial.is_full() {
                return Ok(true);
            }
        }
        fed.map_err(|error| Failure::new(FailureKind::Garbage, error.to_string()))?;
        Ok(false)
    }

    /// Reads a response that is not streamed.
    pub fn read_whole(mut self, json: &[u8], partial: &Partial) -> Result<(), Failure> {
        self.add(json, partial)?;
        self.end.get_or_insert(FinishReason::Stop);
        self.finish(true, partial)
    }

    fn add(&mut self, json: &[u8], partial: &Partial) -> Result<(), Failure> {
        let piece = parse_chunk(json)?;
        self.has_text_after_finish |= self.end.is_some() && !piece.text.is_empty();
        let text = self.joiner.next(&piece.text);
        match partial.takes_parts() {
            true => self.parts.add(json, &text, partial),
            false => partial.push(&text),
        }
        // A proxy may add its own `stop` after the model's reason.
        self.end = piece.end.max(self.end);
        if let Some(usage) = piece.usage {
            partial.set_usage(usage);
        }
        Ok(())
    }

    /// Checks that the received text is a complete reply. `ended_cleanly` is false if the connection failed
    /// or timed out.
    pub fn finish(&self, ended_cleanly: bool, partial: &Partial) -> Result<(), Failure> {
        let is_complete = partial.is_full()
            || self.end.is_some() && (ended_cleanly || !self.has_text_after_finish);
        if !is_complete {
            let detail = "the response was incomplete";
            return Err(Failure::new(FailureKind::Cut, detail));
        }
        partial.change_parts(|parts| self.parts.finish(parts));
        self.end.map_or(Ok(()), |reason| reason.apply(partial))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What comes of a stream of these texts, each with its reason for the end.
    fn read(pieces: &[(&str, &str)], last: &str, ended_cleanly: bool) -> Result<String, Failure> {
        let partial = Partial::new(1_000);
        let mut reader = StreamReader::default();
        let mut stream = String::new();
        for (text, reason) in pieces {
            let delta = format!(r#"{{"content":{text:?}}}"#);
            stream += &format!(
                "data: {{\"choices\":[{{\"delta\":{delta},\"finish_reason\":{reason}}}]}}\n\n"
            );
        }
        stream += last;
        let done = reader.take(stream.as_bytes(), &partial)?;
        reader.finish(ended_cleanly || done, &partial)?;
        Ok(partial.into_text())
    }

    #[test]
    fn it_goes_on_until_it_is_done() {
        const DONE: &str = "data: [DONE]\n\n";
        let whole = |text: &str| Ok(text.to_owned());
        for reason in ["null", "\"\"", "\"stop\""] {
            let pieces = [("one ", reason), ("two", reason)];
            assert_eq!(read(&pieces, DONE, false), whole("one two"), "{reason}");
        }
        let marked = [("one ", "\"stop\""), ("two", "\"stop\"")];
        assert_eq!(read(&marked, "", true), whole("one two"));
        assert_eq!(read(&marked, "", false).unwrap_err().kind, FailureKind::Cut);
        let last = [("one", "null"), ("", "\"stop\"")];
        assert_eq!(read(&last, "", false), whole("one"));
        let open = [("one", "null")];
        assert_eq!(read(&open, "", true).unwrap_err().kind, FailureKind::Cut);
    }

    #[test]
    fn a_later_stop_hides_no_early_end() {
        let ended = |reason: &str| {
            let reason = format!("{reason:?}");
            let pieces = [("Do not", reason.as_str()), ("", "\"stop\"")];
            read(&pieces, "data: [DONE]\n\n", true)
        };
        for reason in ["STOP", "eos_token", "tool_calls"] {
            assert_eq!(ended(reason).unwrap(), "Do not", "{reason}");
        }
        for reason in [
            "model_length",
            "repetition",
            "SAFETY",
            "guardrail_intervened",
            "pause_turn",
            "content_filter: RECITATION",
        ] {
            assert_eq!(ended(reason).unwrap(), "Do not … (cut off)", "{reason}");
        }
        for reason in ["error", "abort", "insufficient_system_resource"] {
            assert!(ended(reason).unwrap_err().is_transient, "{reason}");
        }
    }

    #[test]
    fn an_error_in_any_form_fails_the_attempt() {
        for event in [
            r#"data: {"error":{"message":"busy"}}"#,
            r#"data: {"object":"error","message":"busy"}"#,
            r#"data: {"choices":[{"delta":{},"error":{"message":"busy"}}]}"#,
            r#"data: {"choices":[],"x_groq":{"error":"busy"}}"#,
            "event: error\ndata: {\"message\":\"busy\"}",
            r#"error: {"code":500,"message":"busy"}"#,
        ] {
            let last = format!("{event}\n\ndata: [DONE]\n\n");
            let failure = read(&[("Do not", "null")], &last, true).unwrap_err();
            assert_eq!(failure.reason.as_deref(), Some("busy"), "{event}");
            assert!(failure.is_transient);
        }
    }

    #[test]
    fn an_answer_that_was_cut_off_says_so_and_none_is_not_asked_for_again() {
        for reason in ["\"length\"", "\"content_filter\""] {
            let cut = read(&[("Do not", "null"), ("", reason)], "", true).unwrap();
            assert_eq!(cut, "Do not … (cut off)");
            let none = read(&[(" ", "null"), ("", reason)], "", true).unwrap_err();
            assert!(!none.is_transient);
        }
    }
}
