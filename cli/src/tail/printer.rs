//! Prints the results of `accord tail`: as text or JSON, with or without changes. JSON lines with changes are
//! the node's frames.

use std::collections::BTreeMap;
use std::time::Duration;
use std::time::Instant;

use accord_raft::machine::Pos;
use serde::Serialize;
use serde_json::Value;

use super::transcript::StateChange;
use super::transcript::Transcript;
use crate::channel::Channel;
use crate::error::Error;
use crate::message::Message;
use crate::output::Output;
use crate::output::note;
use crate::output::printable;

/// Without changes, a streamed message is printed when it ends, or after this long. Later messages wait for it.
const STREAM_WAIT_MAX: Duration = Duration::from_secs(60);
const STREAM_POLL_INTERVAL: Duration = Duration::from_millis(250);

pub struct Printer {
    pub output: Output,
    pub with_changes: bool,
    follows: bool,
    transcript: Transcript,
    /// The `updated` of each message that was printed in a later form than the cursor's.
    included: BTreeMap<u64, Pos>,
    /// The position of the last state change that a printed snapshot included.
    state_included: Pos,
}

/// A message in the form of a frame.
#[derive(Serialize)]
#[serde(tag = "type", rename = "message")]
struct MessageFrame<'a> {
    #[serde(flatten)]
    message: &'a Message,
    pos: String,
}

impl Printer {
    pub fn new(output: Output, with_changes: bool, follows: bool) -> Printer {
        Printer {
            output,
            with_changes,
            follows,
            transcript: Transcript::default(),
            included: BTreeMap::new(),
            state_included: Pos::default(),
        }
    }

    pub async fn message(
        &mut self,
        channel: &Channel<'_>,
        mut message: Message,
    ) -> Result<(), Error> {
        if !self.with_changes {
            if self.follows {
                message = self.wait_for_end(channel, message).await?;
            }
            return self.output.print(&message, || message.to_line());
        }
        if let Some(updated) = message.updated().filter(|_| self.follows) {
            self.included.insert(message.seq, updated);
        }
        if self.follows && !self.output.is_json {
            return self.output.write(&self.transcript.message(&message));
        }
        let frame = MessageFrame {
            message: &message,
            pos: message.seq.to_string(),
        };
        self.output.print(&frame, || message.to_text())
    }

    /// Prints the change at `position`, unless its message already included it.
    pub fn change(&mut self, frame: &str, position: Pos) -> Result<(), Error> {
        let change: Value = serde_json::from_str(frame)?;
        if let Some(seq) = change["seq"].as_u64()
            && let Some(updated) = self.included.get(&seq).copied()
        {
            if position >= updated {
                self.included.remove(&seq);
            }
            if position <= updated {
                return Ok(());
            }
        }
        match self.output.is_json {
            true => self.output.write(&(printable(frame) + "\n")),
            false => (self.output).write(&self.transcript.change(serde_json::from_value(change)?)),
        }
    }

    /// Prints a snapshot of the state, or the state change at `position` unless a snapshot already included it.
    pub fn state(&mut self, frame: &str, position: Pos) -> Result<(), Error> {
        let change: StateChange<'_> = serde_json::from_str(frame)?;
        if change.snapshot {
            let updated = change.updated.as_ref().and_then(|text| text.parse().ok());
            self.state_included = updated.unwrap_or(position);
        } else if position <= self.state_included {
            return Ok(());
        }
        match self.output.is_json {
            true => self.output.write(&(printable(frame) + "\n")),
            false => self.output.write(&self.transcript.state(&change)),
        }
    }

    pub fn end_line(&mut self) -> Result<(), Error> {
        self.output.write(&self.transcript.end_line())
    }

    /// Returns a streamed message once it has ended, because its later text would not be printed.
    async fn wait_for_end(
        &self,
        channel: &Channel<'_>,
        mut message: Message,
    ) -> Result<Message, Error> {
        let began = Instant::now();
        while message.is_streaming() {
            if began.elapsed() >= STREAM_WAIT_MAX {
                let seq = message.seq;
                note(&format!(
                    "message {seq} is still growing; --changes prints all of it"
                ));
                break;
            }
            accord_raft::pause(STREAM_POLL_INTERVAL).await;
            self.output.check_open()?;
            message = match channel.message(message.seq).await {
                Err(error) if error.is_trimmed() => break,
                current => current?,
            };
        }
        Ok(message)
    }
}
