//! Reads the messages of an import's destination, and finds the record at which they begin.

use std::ops::RangeInclusive;

use super::record::DELETED_TEXT;
use super::record::Record;
use crate::channel::Channel;
use crate::directory::PAGE_ITEMS;
use crate::error::Error;
use crate::message::Message;
use crate::progress::Progress;

/// The number of messages that are compared at each possible start. It bounds the work for a repetitive file.
const COMPARED_MAX: usize = 256;

/// Returns the retained messages after `base` up to `head`, oldest first. It reads backwards, so that a trim cannot
/// leave a gap.
pub async fn read(channel: &Channel<'_>, base: u64, head: u64) -> Result<Vec<Message>, Error> {
    let (mut messages, mut last) = (Vec::new(), head);
    let mut progress = Progress::new("compared", head - base);
    while last > base {
        let limit = (last - base).min(PAGE_ITEMS as u64);
        let page = match channel
            .messages(&format!("before={}&limit={limit}", last + 1))
            .await
        {
            Err(error) if error.is_trimmed() => break,
            page => page?.into_body(),
        };
        last = page
            .last()
            .map_or(base, |it| it.seq.min(last).saturating_sub(1));
        messages.extend(page);
        progress.update(messages.len() as u64);
    }
    messages.reverse();
    Ok(messages)
}

/// Returns the index in `starts` from which the records equal the messages, and prefers `likely`. The messages may
/// end early, and may continue beyond the records.
pub fn find_start(
    records: &[Record],
    messages: &[Message],
    likely: usize,
    starts: RangeInclusive<usize>,
) -> Option<usize> {
    let starts = [likely].into_iter().chain(starts);
    starts.filter(|start| *start < records.len()).find(|start| {
        let mut pairs = records[*start..].iter().zip(messages).take(COMPARED_MAX);
        pairs.all(|(record, message)| is_same(record, message))
    })
}

/// Like [`find_start`], for a channel in which other messages lie between the imported ones.
pub fn find_first(
    records: &[Record],
    messages: &[Message],
    starts: RangeInclusive<usize>,
) -> Option<usize> {
    messages.iter().take(COMPARED_MAX).find_map(|message| {
        starts
            .clone()
            .find(|index| records.get(*index).is_some_and(|it| is_same(it, message)))
    })
}

/// Returns the text that an import has posted for this message.
pub fn posted_text(message: &Message) -> &str {
    match message.field("deleted") == true {
        true => DELETED_TEXT,
        false => &message.message,
    }
}

/// Removes the space in front of a command, which only some runs add.
pub fn unescaped(text: &str) -> &str {
    let command = text.strip_prefix(' ').filter(|it| it.starts_with('/'));
    command.unwrap_or(text)
}

fn is_same(record: &Record, message: &Message) -> bool {
    let text = posted_text(message);
    record.username == message.username
        && record.timestamp.is_none_or(|it| it == message.timestamp)
        && (unescaped(&record.message) == unescaped(text)
            || record.is_streamed() && record.message.starts_with(text))
}
