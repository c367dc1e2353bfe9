//! A client's copy of a channel, updated by the rules of docs/reference/protocol.md. Tests compare it with a
//! fresh read.

use std::collections::BTreeMap;

use super::{Change, ChangeKind, Committed, Details, Event, Message, Reaction};
use crate::{Pos, Text};

pub struct Client {
    /// The user whose reactions are marked.
    pub name: &'static str,
    pub messages: BTreeMap<u64, Message>,
    pub cursor: Pos,
}

impl Client {
    #[must_use]
    pub fn new(name: &'static str) -> Client {
        Client {
            name,
            messages: BTreeMap::new(),
            cursor: Pos::default(),
        }
    }

    /// Applies the events that follow the cursor.
    ///
    /// # Panics
    /// If an event is at or below the cursor.
    pub fn apply(&mut self, page: &Committed) {
        for event in page.events() {
            assert!(event.pos() > self.cursor);
            self.cursor = event.pos();
            match event {
                Event::Message(message) => self.add(message),
                Event::Change(change) if change.kind == ChangeKind::Trimmed => {
                    self.messages.retain(|seq, _| *seq >= change.seq);
                }
                Event::Change(change) if change.seq == 0 => {}
                Event::Change(change) => self.change(change),
            }
        }
    }

    fn add(&mut self, message: &Message) {
        if let Some(root) = message
            .thread()
            .and_then(|root| self.messages.get_mut(&root))
        {
            let replies = &mut root.details.get_or_insert_default().replies;
            if replies.is_none_or(|replies| replies.last_seq < message.seq) {
                *replies = Some(replies.unwrap_or_default().with_reply(message.seq));
            }
        }
        self.messages.insert(message.seq, message.clone());
    }

    fn change(&mut self, change: &Change) {
        if let ChangeKind::ReplyDeleted(reply) = change.kind
            && let Some(root) = self.messages.get_mut(&reply.root)
            && let Some(replies) = root.details.as_mut().and_then(|it| it.replies.as_mut())
        {
            replies.deleted = replies.deleted.max(reply.deleted);
        }
        let Some(message) = self.messages.get_mut(&change.seq) else {
            return;
        };
        let details = message.details.get_or_insert_default();
        if details.updated >= Some(change.pos) {
            return;
        }
        details.updated = Some(change.pos);
        if change.kind.changes_text() {
            details.text_updated = Some(change.pos);
        }
        match change.kind.clone() {
            ChangeKind::Edited {
                text,
                parts,
                data,
                edited_ms,
                ..
            } => {
                (message.body, details.data, details.edited_ms) = (text, data, Some(edited_ms));
                details.parts = parts;
            }
            ChangeKind::Restarted { edited_ms } => {
                (message.body, details.edited_ms) = (Text::default(), Some(edited_ms));
                details.parts.list.clear();
            }
            ChangeKind::Deleted | ChangeKind::ReplyDeleted(_) => {
                message.body = Text::default();
                let Details {
                    thread,
                    replies,
                    updated,
                    text_updated,
                    ..
                } = **details;
                **details = Details {
                    turn: details.turn,
                    thread,
                    replies,
                    updated,
                    text_updated,
                    is_deleted: true,
                    ..Details::default()
                };
            }
            ChangeKind::Reaction {
                key,
                username,
                is_on,
                count,
            } => {
                let reactions = &mut details.reactions;
                if !reactions.iter().any(|it| key == *it.key) {
                    reactions.push(Reaction {
                        key: key.to_string(),
                        count,
                        is_own: false,
                    });
                }
                let reaction = reactions
                    .iter_mut()
                    .find(|it| key == *it.key)
                    .expect("the key was just added");
                reaction.count = count;
                if username == self.name {
                    reaction.is_own = is_on;
                }
                reactions.retain(|it| it.count > 0);
            }
            ChangeKind::Appended {
                text,
                parts,
                marks,
                is_end,
                ..
            } => {
                for part in parts.list {
                    let list = &mut details.parts.list;
                    match list.iter_mut().find(|it| it.rank == part.rank) {
                        Some(known) => *known = part,
                        None => list.push(part),
                    }
                }
                details.marks = marks;
                message.body = format!("{}{text}", message.body).into();
                details.is_streaming = !is_end;
            }
            ChangeKind::Interrupted { .. } => {
                (details.is_streaming, details.is_interrupted) = (false, true)
            }
            ChangeKind::Trimmed | ChangeKind::State { .. } | ChangeKind::Snapshot(_) => {
                unreachable!()
            }
        }
    }
}
