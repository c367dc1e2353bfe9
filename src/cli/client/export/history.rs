//! Copies a channel's messages and reactions from a replay of its event stream.
//!
//! A message has only the counts of its reactions. The users are in `reaction` frames, but a replay omits the
//! changes of the messages that it has sent itself. The export therefore starts a new replay after each message
//! that has reactions.

use std::time::Duration;

use accord_raft::machine::Pos;
use bytes::BytesMut;
use serde::Deserialize;
use serde::de::IgnoredAny;
use tokio::time::timeout;

use super::lines::Lines;
use crate::cli::client::channel::Channel;
use crate::cli::client::error::Error;
use crate::cli::client::http::BODY_BYTES_MAX;
use crate::cli::client::progress::Progress;

/// The time without data after which a replay has stalled. It is shorter than a node's keepalive interval.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Deserialize)]
struct Frame<'a> {
    #[serde(rename = "type")]
    kind: &'a str,
    seq: Option<u64>,
    pos: Option<&'a str>,
    reactions: Option<IgnoredAny>,
}

struct Replay<'a> {
    channel: &'a Channel<'a>,
    lines: &'a mut Lines,
    cursor: Pos,
    head: Pos,
    messages: u64,
    progress: Progress,
}

/// Writes the history up to `head`, and returns the number of messages.
pub async fn write(channel: &Channel<'_>, head: Pos, lines: &mut Lines) -> Result<u64, Error> {
    let mut replay = Replay {
        channel,
        lines,
        cursor: Pos::default(),
        head,
        messages: 0,
        progress: Progress::new("exported", head.seq),
    };
    let mut retry = channel.nodes.retry();
    while replay.cursor < head {
        let before = replay.cursor;
        let result = replay.stream().await;
        if replay.cursor > before {
            retry = channel.nodes.retry();
        }
        if let Err(error) = result {
            retry.wait_after(error).await?;
        }
    }
    Ok(replay.messages)
}

impl Replay<'_> {
    /// Reads one event stream, up to the head or to a message with reactions.
    async fn stream(&mut self) -> Result<(), Error> {
        let request = self.channel.events_request(self.cursor, true);
        let mut response = self.channel.nodes.current().send(&request).await?;
        let mut buffer = BytesMut::new();
        while buffer.len() <= BODY_BYTES_MAX {
            let chunk = timeout(STALL_TIMEOUT, response.chunk()).await??;
            let chunk = chunk.ok_or_else(|| Error::Unavailable("the stream ended".to_owned()))?;
            buffer.extend_from_slice(&chunk);
            // A snapshot of the state spans many chunks, so search only the new one.
            if memchr::memchr(b'\n', &chunk).is_none() {
                continue;
            }
            // A node writes each event's data on one line.
            while let Some(end) = memchr::memchr(b'\n', &buffer) {
                if let Some(data) = buffer.split_to(end + 1).strip_prefix(b"data:")
                    && !self.handle(String::from_utf8_lossy(data).trim())?
                {
                    return Ok(());
                }
            }
        }
        Err(Error::Protocol("an event is too large".to_owned()))
    }

    /// Returns whether to continue with this stream.
    fn handle(&mut self, json: &str) -> Result<bool, Error> {
        let frame: Frame<'_> = serde_json::from_str(json)?;
        let position = match frame.kind {
            "error" => return Err(Error::of_frame(json)),
            "hello" => None,
            "message" => frame.seq.map(Pos::of),
            _ => frame.pos.and_then(|text| text.parse().ok()),
        };
        let Some(position) = position.filter(|position| *position > self.cursor) else {
            return Ok(true);
        };
        // Messages arrive in their current form, which includes all other changes.
        if position <= self.head && matches!(frame.kind, "message" | "reaction") {
            self.lines.add(json)?;
            self.messages += u64::from(frame.kind == "message");
            self.progress.update(position.seq);
        }
        self.cursor = position;
        Ok(position < self.head && frame.reactions.is_none())
    }
}
