//! Puts a conversation into the order in which it happened. No I/O.
//!
//! A streamed answer is stored before the questions that interrupt it. It is therefore split at each of them.

use accord_raft::machine::Message;
use serde::{Deserialize, Serialize};

use super::superseded::Superseded;

/// A message, or a piece of an answer.
pub struct Piece<'a> {
    pub message: &'a Message,
    pub text: &'a str,
    /// Whether it ends its message, and so carries the data.
    pub is_last: bool,
    /// The seq of the newest message at the time of writing.
    head: u64,
}

/// The members of a part that identify a tool call.
#[derive(Deserialize, Serialize)]
struct Call {
    #[serde(rename = "type")]
    kind: String,
    id: String,
    #[serde(rename = "toolCallId")]
    alias: Option<String>,
}

impl Call {
    fn parse(part: &str) -> Option<Call> {
        let call: Call = serde_json::from_str(part).ok()?;
        (call.kind == "dynamic-tool" || call.kind.starts_with("tool-")).then_some(call)
    }
}

/// Removes all that [`arrange`] does not read from a message's parts.
pub fn strip_parts(message: &mut Message) {
    let Some(details) = &mut message.details else {
        return;
    };
    let parts = std::mem::take(&mut details.parts.list);
    if details.edited_ms.is_some() {
        let calls = parts.into_iter().filter_map(|mut part| {
            part.json = serde_json::to_string(&Call::parse(&part.json)?)
                .ok()?
                .into();
            Some(part)
        });
        details.parts.list = calls.collect();
    }
}

/// Returns the pieces of the messages that are not deleted. `messages` must be in order of seq.
pub fn arrange<'a>(messages: &'a [Message], superseded: &Superseded) -> Vec<Piece<'a>> {
    let mut pieces = Vec::new();
    for (index, message) in messages.iter().enumerate() {
        if !message.is_deleted() {
            split(message, &messages[index + 1..], superseded, &mut pieces);
        }
    }
    pieces.sort_by_key(|piece| (piece.head, piece.head != piece.message.seq));
    pieces
}

fn split<'a>(
    message: &'a Message,
    later: &[Message],
    superseded: &Superseded,
    pieces: &mut Vec<Piece<'a>>,
) {
    let piece = |text, head, is_last| Piece {
        message,
        text,
        is_last,
        head,
    };
    let (mut rest, mut units, mut last_question) = (message.body.as_str(), 0, None);
    for question in later {
        let Some(offset) = offset_of(question, message) else {
            continue;
        };
        let (text, after) = split_at_units(rest, offset.saturating_sub(units));
        if !text.trim().is_empty() {
            let head = last_question.map_or(message.seq, |_| question.seq - 1);
            pieces.push(piece(text, head, false));
        }
        units += text.encode_utf16().count();
        (rest, last_question) = (after, Some(question.seq));
    }
    let Some(question) = last_question else {
        pieces.push(piece(rest, message.seq, true));
        return;
    };
    let head = last_written(message).max(question);
    let is_cut_off = message
        .reply_to
        .is_some_and(|job| superseded.cuts_off(&job, head));
    let is_empty = rest.trim().is_empty() && message.data().is_none();
    if !is_cut_off && !is_empty {
        pieces.push(piece(rest, head, true));
    }
}

/// Returns the length of the answer's text that precedes a later message, if that is a question of the same job.
fn offset_of(question: &Message, answer: &Message) -> Option<usize> {
    if answer.agent.is_none() || question.agent != answer.agent || question.reply_to.is_some() {
        return None;
    }
    let Some(origin) = question.turn().question else {
        // Below feature level 12, a question names neither its job nor its place.
        return (question.seq <= last_written(answer)).then_some(0);
    };
    let edited_ms = answer.details.as_ref().and_then(|it| it.edited_ms);
    let is_rewritten = edited_ms >= Some(question.timestamp_ms);
    (answer.reply_to == Some(origin.job)).then(|| match is_rewritten {
        true => offset_of_call(question, answer, origin.answer.parts).unwrap_or(0),
        false => origin.answer.offset,
    })
}

/// Returns the place of the tool call that a question names. If its id repeats, the last one among the first
/// `earlier` parts counts.
fn offset_of_call(question: &Message, answer: &Message, earlier: usize) -> Option<usize> {
    let data: serde_json::Value = serde_json::from_str(question.data()?).ok()?;
    let named = data["toolCallId"].as_str()?;
    let parts = answer.parts();
    let (before, after) = parts.split_at(parts.partition_point(|it| (it.rank as usize) < earlier));
    let call =
        before.iter().rev().chain(after).find(|part| {
            Call::parse(&part.json).is_some_and(|it| it.alias.unwrap_or(it.id) == named)
        });
    usize::try_from(call?.text_offset).ok()
}

/// Returns the seq of the newest message at the last change of the text.
fn last_written(message: &Message) -> u64 {
    let updated = message.details.as_ref().and_then(|it| it.text_updated);
    updated.map_or(message.seq, |pos| pos.seq)
}

/// Splits a text after at most this number of UTF-16 code units.
fn split_at_units(text: &str, units_max: usize) -> (&str, &str) {
    let mut units = 0;
    let beyond = text.char_indices().find(|(_, letter)| {
        units += letter.len_utf16();
        units > units_max
    });
    text.split_at(beyond.map_or(text.len(), |(at, _)| at))
}

#[cfg(test)]
mod tests {
    use accord_raft::machine::Pos;
    use accord_raft::machine::channel::{AnswerPlace, Details, MessagePart, QuestionOrigin};

    use super::*;

    /// Parses `AUTHOR TEXT FIELD=NUMBER…`. The id and the timestamp equal the seq.
    fn message(seq: u8, script: &str) -> Message {
        let words: Vec<&str> = script.split(' ').collect();
        let field = |name: &str| {
            let value = words.iter().find_map(|word| word.strip_prefix(name));
            value.map(|it| it.parse::<u8>().unwrap())
        };
        let mut details = Details {
            text_updated: field("written=").map(|it| Pos::of(it.into())),
            edited_ms: field("edited=").map(u64::from),
            is_deleted: words[1] == "deleted",
            ..Details::default()
        };
        details.turn.supersedes = field("supersedes=").map(u64::from);
        details.turn.question = field("job=").map(|job| QuestionOrigin {
            job: [job; 16],
            answer: AnswerPlace {
                offset: field("offset=").map_or(0, usize::from),
                ..AnswerPlace::default()
            },
        });
        Message {
            seq: seq.into(),
            id: [seq; 16],
            timestamp_ms: seq.into(),
            username: words[0].into(),
            body: words[1].into(),
            reply_to: field("to=").map(|it| [it; 16]),
            agent: (words[0] == "bot").then(|| "bot".into()),
            details: Some(Box::new(details)),
        }
    }

    #[track_caller]
    fn check(script: &str, expected: &str) {
        let lines = script.split(", ").zip(1..);
        let mut messages: Vec<_> = lines.map(|(line, seq)| message(seq, line)).collect();
        let mut superseded = Superseded::new(Some("imported"));
        for message in messages.iter().rev() {
            superseded.observe(message);
        }
        messages.retain(|it| superseded.contains(it) == Some(false));
        let texts: Vec<_> = arrange(&messages, &superseded)
            .iter()
            .map(|it| it.text)
            .collect();
        assert_eq!(texts.join(" "), expected);
    }

    #[test]
    fn an_answer_is_split_at_the_questions_of_its_job() {
        check(
            "ann go, bot 😀BC to=1 written=6, bot Q job=1 offset=2, ann y, bot R job=1 offset=3, ann n, ann next",
            "go 😀 Q y B R n C next",
        );
        check(
            "ann a, bea b, bot AC to=1 written=8, bot BD to=2 written=7, bot Q job=1 offset=1, bot R job=2 offset=1, bea n, ann y",
            "a b A B Q R n D y C",
        );
        check(
            "ann go, bot AB to=1 written=3, bot Q job=1 offset=1, ann late",
            "go A Q B late",
        );
        check(
            "ann go, bot A to=1 written=2, bot Q job=1 offset=9",
            "go A Q",
        );
        check(
            "ann go, bot AB to=1 written=4, bot deleted job=1 offset=1, ann y",
            "go A y B",
        );
        check("ann go, bot Q job=1, ann y, bot AB to=1", "go Q y AB");
    }

    #[test]
    fn text_without_a_valid_offset_follows_the_reply() {
        check(
            "ann go, bot AB to=1 written=6 edited=4, bot Q job=1 offset=2, ann y, bot R job=1 offset=1, ann n",
            "go Q y A R n B",
        );
        check(
            "ann go, bot AB to=1 written=4, bot Q, ann y, ann next, bot R",
            "go Q y AB next R",
        );
    }

    #[test]
    fn a_restarted_answer_is_split_at_the_approved_call_and_its_output_is_not_kept() {
        let mut answer = message(2, "bot AB to=1 written=4 edited=4");
        let part = serde_json::json!({"id": "c", "type": "tool-pay", "output": "x".repeat(9_000)});
        answer.details.as_mut().unwrap().parts.list = vec![MessagePart {
            rank: 0,
            text_offset: 1,
            json: part.to_string().into(),
        }];
        strip_parts(&mut answer);
        assert!(answer.text_bytes() < 100);
        let mut question = message(3, "bot Q job=1 offset=9");
        question.details.as_mut().unwrap().data = Some(r#"{"toolCallId":"c"}"#.into());
        let messages = [answer, question, message(4, "ann y")];
        let pieces = arrange(&messages, &Superseded::new(None));
        assert_eq!(pieces.iter().map(|it| it.text).collect::<String>(), "AQyB");
    }

    #[test]
    fn only_the_turns_of_the_author_are_superseded() {
        check(
            "ann a, ann b, bea c, bot A to=1, bot Q job=2, bot R job=3, bot B to=2, bot C to=3, ann d supersedes=2",
            "a c A R C d",
        );
        check(
            "ann a, imported Q, ann y, imported A to=1, ann b supersedes=1",
            "b",
        );
    }

    #[test]
    fn a_post_supersedes_even_if_it_is_deleted_or_superseded() {
        check("ann a, bot A to=1, ann deleted supersedes=1, ann c", "c");
        check("ann a, ann b, ann c supersedes=1, ann d supersedes=3", "d");
    }

    #[test]
    fn a_superseded_reply_takes_the_rest_of_its_job_along() {
        check(
            "ann go, bot ABC to=1 written=6, bot Q job=1 offset=1, ann y, bot R job=1 offset=2, ann y, ann n supersedes=4",
            "go A Q n",
        );
        check(
            "ann go, bot Q job=1, bea b, ann y to=2, bot A to=1, ann n supersedes=4",
            "go Q b n",
        );
        check(
            "ann go, bot AB to=1 written=3, bot Q job=1 offset=1, ann late, ann n supersedes=4",
            "go A Q B n",
        );
    }
}
