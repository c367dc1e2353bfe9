//! Tells a proposer what a command asks of its server's quota, and whether it repeats an earlier one (docs/adr/0047).

use bincode::{Decode, Encode};

use super::Message;
use super::change_keys::ChangeKey;
use super::message_row::MessageRow;
use super::ops::{Action, Append, Checked, Command, Post, SocketAppend, Transact};
use super::parts::{NewPart, PART_OVERHEAD_BYTES};
use super::tally::{MESSAGE_OVERHEAD_BYTES, REACTION_OVERHEAD_BYTES};
use super::values::results::ResultKey;
use super::values::{StateWrite, Transaction};
use super::window::{KeyedRequest, find_stored_response};
use crate::{MachineError, View};

/// The bytes that a command writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Demand {
    pub written_bytes: u64,
    /// The part of `written_bytes` that cannot replace stored bytes.
    pub added_bytes: u64,
    /// False for an agent's reply. Its command was admitted, and its job must be able to end.
    pub is_refusable: bool,
}

/// Identifies a command whose repeat gets the first result and stores nothing.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum Repeat {
    Post(KeyedRequest),
    Change { username: String, key: String },
    Transaction { username: String, key: String },
    Append { seq: u64, index: u64 },
}

/// The sizes of an edit's new text and data. `None` stands for a part that the edit keeps.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Replacement {
    pub seq: u64,
    author: String,
    text_bytes: Option<u64>,
    data_bytes: Option<u64>,
}

impl Command<'_> {
    /// Returns `None` for a command that stores no text of a client, such as a deletion.
    #[must_use]
    pub fn demand(&self) -> Option<Demand> {
        let demand = |added_bytes, replacing_bytes: usize| Demand {
            written_bytes: added_bytes + replacing_bytes as u64,
            added_bytes,
            is_refusable: true,
        };
        let reply = |state_bytes| Demand {
            is_refusable: false,
            ..demand(self.message_bytes().unwrap_or(0), state_bytes)
        };
        if let Some(append) = self.append() {
            let bytes = append_bytes(append.text, append.fields.part);
            return (bytes > 0).then(|| demand(bytes, 0));
        }
        match self {
            // The message was counted when it was scheduled.
            Command::Deliver(_) | Command::ExtendedDeliver(_) => None,
            Command::Reply(_)
            | Command::ExtendedReply(_)
            | Command::Fail(_)
            | Command::ExtendedFail(_) => Some(reply(0)),
            Command::Act(act) => match &*act.action {
                Action::Retry { .. } if act.fields.steps.is_empty() => None,
                Action::Heartbeat { .. } | Action::Wait { .. } | Action::Release { .. } => {
                    let message_bytes = self.message_bytes().unwrap_or(0);
                    Some(demand(message_bytes, act.state_bytes())).filter(|it| it.written_bytes > 0)
                }
                Action::Append { text, .. } => Some(Demand {
                    is_refusable: false,
                    ..demand(append_bytes(text, act.fields.part), 0)
                }),
                _ => Some(reply(act.state_bytes())),
            },
            Command::ReplyWithState(it) => Some(reply(it.transaction.text_bytes())),
            Command::Edit(edit) | Command::CheckedEdit(Checked(edit)) => {
                let texts = [Some(edit.author), edit.text, edit.data.flatten()];
                Some(demand(0, texts.into_iter().flatten().map(str::len).sum()))
            }
            Command::React(react) => react
                .is_on
                .then(|| demand(react.reaction.len() as u64 + REACTION_OVERHEAD_BYTES, 0)),
            Command::Transact(Transact { transaction, .. }) => {
                let message_bytes = self.message_bytes();
                (message_bytes.is_some() || stores_value(transaction))
                    .then(|| demand(message_bytes.unwrap_or(0), transaction.text_bytes()))
            }
            _ => self.message_bytes().map(|bytes| demand(bytes, 0)),
        }
    }

    /// Returns `None` if the command has neither an idempotency key nor an index.
    #[must_use]
    pub fn repeat(&self) -> Option<Repeat> {
        let change = |username: &str, key: Option<&str>| {
            let (username, key) = (username.to_owned(), key?.to_owned());
            Some(Repeat::Change { username, key })
        };
        if let Some(&Append { seq, index, .. }) = self.append() {
            return Some(Repeat::Append { seq, index });
        }
        match self {
            Command::Edit(edit) | Command::CheckedEdit(Checked(edit)) => {
                change(edit.author, edit.key)
            }
            Command::React(react) => change(react.username, react.key),
            Command::Transact(transact) => Some(Repeat::Transaction {
                username: transact.username.to_owned(),
                key: transact.key.to_owned(),
            }),
            _ => KeyedRequest::of(self).map(Repeat::Post),
        }
    }

    /// Returns `None` unless the command is an edit.
    #[must_use]
    pub fn replacement(&self) -> Option<Replacement> {
        let (Command::Edit(edit) | Command::CheckedEdit(Checked(edit))) = self else {
            return None;
        };
        Some(Replacement {
            seq: edit.seq,
            author: edit.author.to_owned(),
            text_bytes: edit.text.map(|text| text.len() as u64),
            data_bytes: edit.data.map(|data| data.map_or(0, str::len) as u64),
        })
    }

    fn append(&self) -> Option<&Append<'_>> {
        match self {
            Command::Append(append)
            | Command::CheckedAppend(Checked(append))
            | Command::SocketAppend(SocketAppend { append, .. }) => Some(append),
            _ => None,
        }
    }

    /// Returns the size of the message that the command adds or schedules.
    fn message_bytes(&self) -> Option<u64> {
        let (username, body, extras) = match (self.content(), self.keyed_post()) {
            (Some(content), _) => (content.username, content.body, content.extras),
            (None, Some((Post { username, body, .. }, _))) => (*username, *body, self.extras()),
            (None, None) => return None,
        };
        let texts = [username, body]
            .into_iter()
            .chain(extras.data)
            .chain(extras.mentions);
        let text_bytes: usize = texts.map(str::len).sum();
        Some(text_bytes as u64 + MESSAGE_OVERHEAD_BYTES)
    }
}

impl Repeat {
    /// Returns whether an earlier command has used the key or the index, so that this one would store nothing.
    ///
    /// # Errors
    /// If the rows cannot be read.
    pub fn is_known(&self, view: &dyn View) -> Result<bool, MachineError> {
        let head = super::head(view)?;
        Ok(match self {
            Repeat::Post(keyed) => find_stored_response(view, *keyed)?.is_some(),
            Repeat::Change { username, key } => ChangeKey::find(view, username, Some(key), &())?
                .is_some_and(|found| found.stored(&head).is_some()),
            // No transaction equals `()`, so this ignores a rejected one, whose key another may take.
            Repeat::Transaction { username, key } => ResultKey::find(view, username, key, &())?
                .stored(&head)
                .is_some(),
            Repeat::Append { seq, index } => MessageRow::find(view, *seq)?
                .and_then(|row| row.stream)
                .is_some_and(|stream| *index < stream.next_index),
        })
    }
}

impl Replacement {
    /// Whether the edit makes its author's message smaller. Neither part may grow, or two concurrent edits that each
    /// pass this check could enlarge the message together.
    #[must_use]
    pub fn shrinks(&self, message: &Message) -> bool {
        let text = message.body.as_bytes().len() as u64;
        let data = message.data().map_or(0, |data| data.as_bytes().len()) as u64;
        let new_text = self.text_bytes.unwrap_or(text);
        let new_data = self.data_bytes.unwrap_or(data);
        message.username.as_bytes() == self.author.as_bytes()
            && new_text <= text
            && new_data <= data
            && new_text + new_data < text + data + message.parts_bytes() as u64
    }
}

/// Counts every part as new. The next measurement of the channel corrects that for a replacement.
fn append_bytes(text: &str, part: Option<NewPart<'_>>) -> u64 {
    (text.len() + part.map_or(0, |it| it.json.len() + PART_OVERHEAD_BYTES)) as u64
}

fn stores_value(transaction: &Transaction) -> bool {
    let mut writes = transaction.writes.iter();
    writes.any(|(_, write)| *write != StateWrite::Delete)
}
