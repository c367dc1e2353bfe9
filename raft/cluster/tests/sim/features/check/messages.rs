//! Checks that a restore has every message and change that was acknowledged before its backup began, and no
//! message that the original cluster lacks.

use accord_raft::machine::Message;
use accord_raft::machine::Pos;

use crate::features::history::ChannelContents;
use crate::features::history::History;

pub(super) fn check(history: &History) -> Result<(), String> {
    let originals = &history.final_reads[0].channels;
    for (backup, contents) in &history.restores {
        let source = &contents.source;
        for (channel, restored) in contents.channels.iter().enumerate() {
            check_channel(restored, &originals[channel], backup.heads[channel])
                .map_err(|what| format!("in channel {channel}, {source} {what}"))?;
        }
        for message in contents.channels[0].messages.values() {
            let checked = backup.changes.check(message);
            checked.map_err(|what| format!("in {source}, {what}"))?;
        }
    }
    Ok(())
}

fn check_channel(
    restored: &ChannelContents,
    original: &ChannelContents,
    acknowledged: u64,
) -> Result<(), String> {
    let ChannelContents { oldest, head, .. } = *restored;
    if head < acknowledged {
        return Err(format!("lacks the acknowledged message {acknowledged}"));
    }
    if head > original.head || oldest > original.oldest {
        return Err(format!(
            "is ahead of the original: it has {oldest} to {head}, and the original {} to {}",
            original.oldest, original.head
        ));
    }
    if !restored.messages.keys().copied().eq(oldest..=head) {
        return Err(format!("has a gap between {oldest} and {head}"));
    }
    for (seq, message) in &restored.messages {
        let later = original.messages.get(seq);
        if later.is_some_and(|later| !may_become(message, later)) {
            return Err(format!("has {message:?}, and the original {later:?}"));
        }
        // This also covers the messages that the original has changed or trimmed since, and then erased.
        let may_be_empty = message
            .details
            .as_ref()
            .is_some_and(|it| it.is_deleted || it.is_streaming || it.is_interrupted);
        if message.body.is_empty() && !may_be_empty {
            return Err(format!("has lost the text of {message:?}"));
        }
    }
    Ok(())
}

/// Returns whether `later` is the same message, with the same text unless that has changed since.
fn may_become(message: &Message, later: &Message) -> bool {
    let text_version = |it: &Message| -> Option<Pos> { it.details.as_ref()?.text_updated };
    let (version, later_version) = (text_version(message), text_version(later));
    (message.id, message.timestamp_ms, &message.username)
        == (later.id, later.timestamp_ms, &later.username)
        && (version < later_version || (version, &message.body) == (later_version, &later.body))
}
