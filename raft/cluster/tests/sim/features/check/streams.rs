//! Checks that a stream consists of its accepted appends, each once, and never continues a rejected text.

use std::collections::BTreeMap;

use accord_raft::machine::Message;
use accord_raft::machine::channel::ChangeRejection;

use crate::features::history::AppendRequest;
use crate::features::history::History;
use crate::features::history::Outcome;
use crate::features::history::Span;
use crate::features::history::Stream;
use crate::features::streams::SEPARATOR;
use crate::features::streams::part_of;

const REUSED: Outcome<(), ChangeRejection> = Outcome::Rejected(ChangeRejection::IndexReused);

pub(super) fn check(history: &History) -> Result<(), String> {
    history.streams.iter().try_for_each(|stream| {
        let Stream { channel, seq, .. } = stream;
        check_stream(history, stream)
            .map_err(|what| format!("in stream {seq} of channel {channel}, {what}"))
    })
}

fn check_stream(history: &History, stream: &Stream) -> Result<(), String> {
    let mut appends = stream.appends.iter();
    if let Some(append) =
        appends.find(|it| it.outcome.is_acknowledged() && !may_be_stored(stream, it))
    {
        return Err(format!(
            "an append behind a reused index was accepted: {append:?}"
        ));
    }
    for (span, message) in &stream.reads {
        check_message(stream, *span, message)
            .map_err(|what| format!("the writer's read {what}"))?;
    }
    for contents in history.contents() {
        let message = contents.channels[stream.channel].messages.get(&stream.seq);
        if let Some(message) = message.filter(|message| !message.is_deleted()) {
            check_message(stream, contents.span, message)
                .map_err(|what| format!("{} {what}", contents.source))?;
        }
    }
    Ok(())
}

fn check_message(stream: &Stream, read: Span, message: &Message) -> Result<(), String> {
    check_text(stream, read, &message.body)?;
    let (mut expected, mut offset) = (BTreeMap::new(), 0);
    for (index, piece) in message.body.split_inclusive(SEPARATOR).enumerate() {
        offset += piece.len() as u64;
        if let Some((id, json)) = part_of(index, piece) {
            expected.entry(id).or_insert((offset, String::new())).1 = json;
        }
    }
    let found = message
        .parts()
        .iter()
        .map(|it| (it.text_offset, it.json.to_string()));
    match found.eq(expected.into_values()) {
        true => Ok(()),
        false => Err(format!("has other parts than its appends: {message:?}")),
    }
}

fn check_text(stream: &Stream, read: Span, text: &str) -> Result<(), String> {
    let pieces: Vec<&str> = text.split_inclusive(SEPARATOR).collect();
    for (index, piece) in pieces.iter().enumerate() {
        let explains = |it: &AppendRequest| {
            (it.index, it.text.as_str()) == (index, *piece)
                && may_be_stored(stream, it)
                && !read.precedes(it.span)
        };
        if !stream.appends.iter().any(explains) {
            return Err(format!("has text that no append {index} wrote: {text:?}"));
        }
    }
    for append in &stream.appends {
        let is_stored = pieces.get(append.index).map(|it| *it == append.text);
        let is_due = is_stored.is_some() || append.span.precedes(read);
        if append.outcome.is_acknowledged() && is_due && is_stored != Some(true) {
            return Err(format!("lacks the acknowledged {append:?}: {text:?}"));
        }
        if append.outcome == REUSED && is_stored == Some(true) {
            return Err(format!("has the text of the rejected {append:?}"));
        }
    }
    Ok(())
}

/// Returns false if the append has failed, or follows a reused index on its socket.
fn may_be_stored(stream: &Stream, append: &AppendRequest) -> bool {
    let mut earlier = stream.appends.iter().filter(|it| it.index < append.index);
    append.outcome.may_have_written()
        && !earlier.any(|it| it.socket == append.socket && it.outcome == REUSED)
}
