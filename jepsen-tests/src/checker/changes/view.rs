//! The messages that a client holds: a page, plus the frames after it, applied as docs/reference/protocol.md describes.

use std::collections::BTreeMap;

use crate::history::changes::{Change, Message, Pos, Reaction};

#[derive(Debug, Clone, Default)]
pub struct View {
    /// The user whose reactions have `me`.
    reader: String,
    pub cursor: Pos,
    pub messages: BTreeMap<u64, Message>,
}

impl View {
    pub fn new(reader: &str, cursor: Pos, page: &[Message]) -> Self {
        Self {
            reader: reader.to_owned(),
            cursor,
            messages: page
                .iter()
                .map(|message| (message.seq, message.clone()))
                .collect(),
        }
    }

    pub fn apply(&mut self, pos: Pos, change: &Change) {
        self.cursor = pos;
        let seq = match change {
            Change::Message(message) => return self.insert(message),
            Change::Trimmed { oldest } => {
                self.messages = self.messages.split_off(oldest);
                return;
            }
            Change::Edited { seq, .. }
            | Change::Deleted { seq }
            | Change::Reaction { seq, .. }
            | Change::Appended { seq, .. } => seq,
        };
        if let Some(target) = self
            .messages
            .get_mut(seq)
            .filter(|target| target.updated < pos)
        {
            target.updated = pos;
            update(target, change, &self.reader);
        }
    }

    fn insert(&mut self, message: &Message) {
        let root = message.thread.and_then(|root| self.messages.get_mut(&root));
        if let Some(root) = root.filter(|root| root.replies.last_seq < message.seq) {
            root.replies.count += 1;
            root.replies.last_seq = message.seq;
        }
        self.messages.insert(message.seq, message.clone());
    }
}

fn update(target: &mut Message, change: &Change, reader: &str) {
    match change {
        Change::Edited {
            message,
            data,
            edited_at,
            ..
        } => {
            target.message.clone_from(message);
            target.data.clone_from(data);
            target.edited_at = Some(*edited_at);
        }
        Change::Deleted { .. } => {
            target.deleted = true;
            target.message.clear();
            target.reactions.clear();
            (target.data, target.edited_at) = (None, None);
            (target.streaming, target.interrupted) = (false, false);
        }
        Change::Reaction {
            key,
            username,
            on,
            count,
            ..
        } => {
            let reactions = &mut target.reactions;
            if reactions.iter().all(|reaction| reaction.key != *key) {
                reactions.push(Reaction {
                    key: key.clone(),
                    count: 0,
                    me: false,
                });
            }
            for reaction in reactions.iter_mut().filter(|reaction| reaction.key == *key) {
                reaction.count = *count;
                if username == reader {
                    reaction.me = *on;
                }
            }
            reactions.retain(|reaction| reaction.count > 0);
        }
        Change::Appended {
            text,
            end,
            interrupted,
            ..
        } => {
            target.message.push_str(text);
            (target.streaming, target.interrupted) = (!end, *interrupted);
        }
        Change::Message(_) | Change::Trimmed { .. } => {}
    }
}
