//! Reads a webhook's reply while it arrives. Only [`read`] does I/O.
//!
//! Invariant: the result does not depend on how the body is split into chunks.

use std::time::Duration;

use tokio::time::Instant;

use super::clip::Clipper;
use super::paragraphs::Paragraphs;
use super::parts::PartReader;
use crate::agents::http::StreamingResponse;
use crate::agents::openai::finish::FinishReason;
use crate::agents::partial::Partial;
use crate::agents::partial::fields::{Fields, TRUNCATED};
use crate::agents::partial::parts::Parts;
#[cfg(any(test, feature = "fuzzing"))]
use crate::agents::partial::stored::Stored;
use crate::agents::retry::Failure;
use crate::agents::retry::FailureKind;
use crate::agents::sse::Parser;

/// The maximum size of a stream, including the events that are skipped, but not the bytes that are clipped.
const STREAM_BYTES_MAX: usize = 16 << 20;
/// How long a response may stay open after `finish`. A route that merges streams sends a `finish` for each, and may
/// still fail. The AI SDK ends the wait with `[DONE]`, but other services need not.
const AFTER_FINISH_MAX: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// The body is the text.
    Text,
    /// Server-sent events, in the AI SDK's protocol for UI messages.
    Events,
}

/// Reads a response into `partial`.
pub(super) async fn read(
    format: Format,
    response: &mut StreamingResponse,
    partial: &Partial,
) -> Result<(), Failure> {
    let mut reader = Reader::new(format, partial);
    let earlier_bytes = partial.bytes();
    let mut deadline = None;
    loop {
        let next = response.chunk();
        let chunk = match deadline {
            None => next.await?,
            Some(deadline) => match tokio::time::timeout_at(deadline, next).await {
                Ok(Ok(chunk)) => chunk,
                Ok(Err(_)) | Err(_) => None,
            },
        };
        let Some(chunk) = chunk else { break };
        if reader.take(&chunk, partial)? {
            break;
        }
        if partial.bytes() > earlier_bytes && !partial.is_blank() {
            response.mark_started();
        }
        deadline = (reader.stage == Stage::Finished)
            .then(|| deadline.unwrap_or_else(|| Instant::now() + AFTER_FINISH_MAX));
    }
    reader.finish(partial)
}

#[derive(Debug)]
struct Reader {
    format: Format,
    parser: Parser,
    clipper: Clipper,
    parts: PartReader,
    /// The beginning of a character that the next chunk completes.
    incomplete: Vec<u8>,
    bytes: usize,
    paragraphs: Paragraphs,
    /// The number of tool calls that wait for an approval.
    approvals: usize,
    approvals_before_step: usize,
    stage: Stage,
    reason: FinishReason,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Open,
    /// The reply is complete, unless another stream follows.
    Finished,
    /// `[DONE]` has arrived.
    Closed,
}

impl Reader {
    fn new(format: Format, partial: &Partial) -> Reader {
        if format == Format::Events {
            partial.continue_earlier();
        }
        Reader {
            format,
            parser: Parser::default(),
            clipper: Clipper::default(),
            parts: PartReader::default(),
            incomplete: Vec::new(),
            bytes: 0,
            paragraphs: Paragraphs::after(partial.bytes()),
            approvals: 0,
            approvals_before_step: 0,
            stage: Stage::Open,
            reason: FinishReason::Stop,
        }
    }

    /// Parses the next bytes. Returns `true` if no more are needed.
    fn take(&mut self, chunk: &[u8], partial: &Partial) -> Result<bool, Failure> {
        let clipped = (self.format == Format::Events).then(|| self.clipper.feed(chunk));
        let chunk = clipped.as_deref().unwrap_or(chunk);
        self.bytes += chunk.len();
        if self.bytes > STREAM_BYTES_MAX {
            let detail = format!("the response exceeds {STREAM_BYTES_MAX} bytes");
            return Err(Failure::new(FailureKind::TooLarge, detail));
        }
        match self.format {
            Format::Text => self.take_text(chunk, partial)?,
            Format::Events => self.take_events(chunk, partial)?,
        }
        Ok(self.stage == Stage::Closed || partial.is_full())
    }

    /// Checks that the received text is a complete reply.
    fn finish(&mut self, partial: &Partial) -> Result<(), Failure> {
        self.paragraphs.end_all(partial);
        // The job ends with the stream, so the announced tool will never run.
        if self.approvals > 0 {
            if self.stage != Stage::Open && partial.has_result_part() {
                partial.cut_off();
                return Ok(());
            }
            self.reason = self.reason.max(FinishReason::Other);
        }
        match self.format {
            _ if self.stage != Stage::Open || partial.is_full() => self.reason.apply(partial),
            Format::Text if self.incomplete.is_empty() => Ok(()),
            Format::Text => Err(not_utf8()),
            Format::Events => Err(Failure::new(
                FailureKind::Cut,
                "the response was incomplete",
            )),
        }
    }

    fn take_text(&mut self, chunk: &[u8], partial: &Partial) -> Result<(), Failure> {
        self.incomplete.extend_from_slice(chunk);
        let error = std::str::from_utf8(&self.incomplete).err();
        let valid = error.map_or(self.incomplete.len(), |error| error.valid_up_to());
        partial.push(&String::from_utf8_lossy(&self.incomplete[..valid]));
        self.incomplete.drain(..valid);
        match error.and_then(|error| error.error_len()) {
            Some(_) if !partial.is_full() => Err(not_utf8()),
            _ => Ok(()),
        }
    }

    fn take_events(&mut self, chunk: &[u8], partial: &Partial) -> Result<(), Failure> {
        let mut events = Vec::new();
        let fed = self.parser.feed(chunk, &mut events);
        for data in events {
            self.add(&data, partial)?;
            if self.stage == Stage::Closed || partial.is_full() {
                return Ok(());
            }
        }
        fed.map_err(|error| Failure::new(FailureKind::Garbage, error.to_string()))
    }

    fn add(&mut self, data: &str, partial: &Partial) -> Result<(), Failure> {
        match data.trim() {
            "[DONE]" => {
                if self.paragraphs.end_all(partial) && self.stage == Stage::Open {
                    self.reason = self.reason.max(FinishReason::Other);
                }
                self.stage = Stage::Closed;
            }
            "" => {}
            json => {
                let event = Fields::parse(json.as_bytes());
                self.add_event(&event, partial)?;
                partial.change_parts(|parts| self.parts.add(&event, parts));
            }
        }
        Ok(())
    }

    fn add_event(&mut self, event: &Fields, partial: &Partial) -> Result<(), Failure> {
        let garbage = || {
            Failure::new(
                FailureKind::Garbage,
                "an event is not a part of a UI message",
            )
        };
        let failed = || Failure::new(FailureKind::Cut, "the agent ended its answer with an error");
        let id = event.text("id");
        match event.get::<String>("type").ok_or_else(garbage)?.as_str() {
            "text-start" => self.paragraphs.start(&id, partial),
            "text-delta" => {
                let delta = event.get("delta").ok_or_else(garbage)?;
                self.paragraphs.add(&id, &delta, partial);
                self.stage = Stage::Open;
                if event.is_true(TRUNCATED) {
                    self.paragraphs.end_all(partial);
                    partial.cut_off();
                }
            }
            "text-end" => self.paragraphs.end(&id, partial),
            "start" => self.stage = Stage::Open,
            "start-step" => {
                self.stage = Stage::Open;
                self.approvals_before_step = self.approvals;
                self.paragraphs.start_step(partial);
                partial.change_parts(Parts::start_step);
            }
            "reset-step" => {
                self.paragraphs.reset_step(partial);
                (self.stage, self.reason) = (Stage::Open, FinishReason::Stop);
                self.approvals = self.approvals_before_step;
            }
            "tool-approval-request" => self.approvals += 1,
            "tool-approval-response" => self.approvals = self.approvals.saturating_sub(1),
            "finish" => {
                let reason = FinishReason::parse(&event.text("finishReason"))?;
                (self.stage, self.reason) = (Stage::Finished, reason.unwrap_or(self.reason));
            }
            "abort" => return Err(failed()),
            "error" => {
                let named: Option<Fields> = event.get("error");
                let text = named.as_ref().unwrap_or(event).text("errorText");
                let reason = crate::agents::refusal::shortened(&text);
                return Err(Failure { reason, ..failed() });
            }
            _ => {}
        }
        Ok(())
    }
}

fn not_utf8() -> Failure {
    Failure::new(FailureKind::Garbage, "the response is not valid UTF-8")
}

/// Reads `bytes` in chunks of `at_a_time` bytes, and returns the reply. For the fuzz targets.
#[cfg(any(test, feature = "fuzzing"))]
pub fn read_all(
    format: Format,
    bytes: &[u8],
    at_a_time: usize,
    partial: Partial,
) -> Result<Stored, Failure> {
    let (mut reader, mut stored) = (Reader::new(format, &partial), Stored::default());
    for chunk in bytes.chunks(at_a_time.max(1)) {
        if reader.take(chunk, &partial)? {
            break;
        }
        stored.follow(&partial);
    }
    reader.finish(&partial).map(|()| stored.finish(partial))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(format: Format, bytes: &[u8], expected: Result<&str, FailureKind>) {
        for at_a_time in [1, 2, 3, 7, bytes.len()] {
            for partial in [Partial::new(1_000), Partial::with_parts(1_000)] {
                let read = read_all(format, bytes, at_a_time, partial).map(|it| it.text);
                assert_eq!(read.as_deref().map_err(|it| it.kind), expected);
            }
        }
    }

    fn events(all: &[&str]) -> Vec<u8> {
        all.iter()
            .flat_map(|it| format!("data: {it}\n\n").into_bytes())
            .collect()
    }

    #[test]
    fn a_character_may_span_chunks() {
        check(Format::Text, "añb 🙂".as_bytes(), Ok("añb 🙂"));
        check(Format::Text, b"a\xffb", Err(FailureKind::Garbage));
        check(Format::Text, b"a\xf0\x9f", Err(FailureKind::Garbage));
    }

    /// Checks a stream of these words: a text in upper case, `finish:REASON`, or another part's type.
    #[track_caller]
    fn check_script(script: &str, expected: Result<&str, FailureKind>) {
        let parts = script.split(' ').map(|word| match word.split_once(':') {
            Some((_, reason)) => format!(r#"{{"type":"finish","finishReason":"{reason}"}}"#),
            None if word.starts_with(char::is_uppercase) => {
                format!(r#"{{"type":"text-delta","delta":"{word}"}}"#)
            }
            None => format!(r#"{{"type":"{word}"}}"#),
        });
        let bytes: Vec<u8> = parts.flat_map(|part| events(&[&part])).collect();
        check(Format::Events, &bytes, expected);
    }

    #[test]
    fn an_early_end_is_marked_or_fails() {
        for end in ["length", "content-filter", "other", "length finish"] {
            check_script(&format!("A finish:{end}"), Ok("A … (cut off)"));
        }
        for end in ["abort finish", "finish:error", "finish:interrupted"] {
            check_script(&format!("A {end}"), Err(FailureKind::Cut));
        }
        check_script("finish:length", Err(FailureKind::Garbage));
    }

    #[test]
    fn another_stream_or_an_error_may_follow_a_finish() {
        check_script("A text-end finish:length start B finish:stop", Ok("A\n\nB"));
        for rest in ["error", "start", "B", "reset-step"] {
            check_script(&format!("A finish {rest}"), Err(FailureKind::Cut));
        }
    }

    #[test]
    fn interleaved_blocks_stay_whole_and_an_open_one_is_marked() {
        let begun = events(&[
            r#"{"type":"text-start","id":"a"}"#,
            r#"{"type":"text-start","id":"b"}"#,
            r#"{"type":"text-delta","id":"a","delta":"A\ud83e"}"#,
            r#"{"type":"text-delta","id":"b","delta":"B"}"#,
            r#"{"type":"tool-output-available","output":"\ud83e"}"#,
            r#"{"type":"text-end","id":"b"}"#,
            r#"{"type":"text-delta","id":"a","delta":"\udd80"}"#,
        ]);
        for (last, expected) in [
            (r#"{"type":"text-end","id":"a"}"#, "A🦀\n\nB"),
            (r#"{"type":"finish"}"#, "A🦀\n\nB"),
            ("", "A🦀\n\nB … (cut off)"),
        ] {
            let bytes = [begun.clone(), events(&[last, "[DONE]"])].concat();
            check(Format::Events, &bytes, Ok(expected));
        }
    }

    #[test]
    fn an_open_approval_or_an_oversized_delta_marks_the_reply() {
        check_script(
            "A tool-approval-request tool-approval-response finish",
            Ok("A"),
        );
        let text = |delta: &str| format!(r#"{{"type":"text-delta","delta":"{delta}"}}"#);
        for last in [
            r#"{"type":"tool-approval-request"}"#,
            &text(&"\\u0041".repeat(400_000)),
        ] {
            let bytes = events(&[&text("A"), last, "[DONE]"]);
            let read = read_all(Format::Events, &bytes, 999, Partial::new(1 << 20));
            assert_eq!(read.unwrap().text.trim_start_matches('A'), " … (cut off)");
        }
    }

    #[test]
    fn an_open_approval_also_marks_a_reply_with_parts() {
        let asks = "tool-input-available tool-approval-request";
        for (rest, expected) in [
            ("finish:tool-calls", Ok("A … (cut off)")),
            ("start-step reset-step finish", Ok("A … (cut off)")),
            ("reset-step B finish", Ok("B")),
            ("finish-step", Err(FailureKind::Cut)),
        ] {
            check_script(&format!("A {asks} {rest}"), expected);
        }
        let bytes = events(&[
            r#"{"type":"tool-input-available"}"#,
            r#"{"type":"tool-approval-request"}"#,
            "[DONE]",
        ]);
        let read = read_all(Format::Events, &bytes, 7, Partial::with_parts(1_000));
        assert_eq!(read.unwrap().text, " … (cut off)");
    }

    #[test]
    fn a_reset_retracts_the_current_step() {
        check_script("A text-end B reset-step C finish", Ok("C"));
        check_script("A text-end start-step B reset-step finish", Ok("A"));
        let twice = "A text-end start-step É reset-step C finish-step reset-step D finish";
        check_script(twice, Ok("A\n\nD"));
    }

    #[test]
    fn only_text_parts_become_the_reply_and_the_stream_must_finish() {
        let parts = [
            r#"{"type":"reasoning-delta","id":"r","delta":"hm"}"#,
            r#"{"type":"text-delta","id":"1","delta":"Let me "}"#,
            r#"{"type":"text-delta","id":"1","delta":"look."}"#,
            r#"{"type":"text-end","id":"1"}"#,
            r#"{"type":"tool-output-available","output":{"delta":7}}"#,
            r#"{"type":"text-delta","id":"2","delta":"It rains."}"#,
        ];
        let whole = Ok("Let me look.\n\nIt rains.");
        for (last, expected) in [
            (r#"{"type":"finish","finishReason":"stop"}"#, whole),
            ("[DONE]", whole),
            (r#"{"type":"finish-step"}"#, Err(FailureKind::Cut)),
            (
                r#"{"type":"error","errorText":"no"}"#,
                Err(FailureKind::Cut),
            ),
            (r#"{"choices":[]}"#, Err(FailureKind::Garbage)),
        ] {
            let bytes = [events(&parts), events(&[last])].concat();
            check(Format::Events, &bytes, expected);
        }
    }
}
