//! Adds the author to a batch's edits, and the author, the whole text and the parts to the ends of its streams.

use accord_machine::Message;
use accord_machine::Text;
use accord_machine::channel::ChangeKind;
use accord_machine::channel::PageLimit;

use crate::api::ChangeTarget;
use crate::api::EventBatch;
use crate::api::Range;
use crate::api::ReadError;
use crate::groups::group::Replica;
use crate::groups::history;

/// The number of messages that are read before other tasks get a turn.
const READS_PER_TURN: usize = 16;

/// Ends the batch early if the messages that it has to read exceed `bytes` or a page.
pub(super) async fn add(
    batch: &mut EventBatch,
    replica: &Replica,
    bytes: usize,
) -> Result<(), ReadError> {
    let mut limit = PageLimit {
        items: history::MESSAGES_MAX,
        bytes,
    };
    for change in std::mem::take(&mut batch.events.changes) {
        let has_text = match change.kind {
            ChangeKind::Edited { .. } | ChangeKind::Restarted { .. } => false,
            ChangeKind::Appended { is_end: true, .. } | ChangeKind::Interrupted { .. } => true,
            _ => {
                batch.events.changes.push(change);
                continue;
            }
        };
        // A deletion or a trim since the replay supersedes the change.
        let Some(message) = find(batch, replica, change.seq)? else {
            continue;
        };
        let pos = change.pos;
        batch.events.changes.push(change);
        // A clone would keep the message's whole log entry in memory.
        let copy = |text: &Text| Text::from(text.as_str());
        let parts = if has_text { message.parts() } else { &[] };
        batch.fields.targets.push(ChangeTarget {
            pos,
            username: copy(&message.username),
            agent: message.agent.as_ref().map(copy),
            text: has_text.then(|| copy(&message.body)),
            parts: parts.to_vec(),
        });
        if limit.take(message.text_bytes()).is_break() {
            batch.truncate(pos);
            break;
        }
        if limit.items.is_multiple_of(READS_PER_TURN) {
            tokio::task::yield_now().await;
        }
    }
    Ok(())
}

fn find(batch: &EventBatch, replica: &Replica, seq: u64) -> Result<Option<Message>, ReadError> {
    let messages = &batch.events.messages;
    if let Ok(index) = messages.binary_search_by_key(&seq, |it| it.seq) {
        return Ok(Some(messages[index].clone()));
    }
    let range = Range::Before {
        seq: seq + 1,
        limit: 1,
    };
    let found = history::read(replica, range)?.messages.pop();
    Ok(found.filter(|it| it.seq == seq && !it.is_deleted()))
}
