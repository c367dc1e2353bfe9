//! Reads a channel's replay in pages, until a page reaches the head. The copy is then exactly the channel at that
//! position.
//!
//! A cluster below feature level 11 offers only an event stream, which is read up to the position of the state. That
//! stream omits the `reaction` frames of the messages that it has sent itself, and only those frames name the users.
//! The export therefore opens a new stream after each message that has reactions.

use std::time::Duration;
use std::time::Instant;

use accord_raft::machine::Pos;
use bytes::BytesMut;
use serde::Deserialize;
use serde_json::value::RawValue;
use tokio::time::timeout;

use super::cut::Cut;
use super::cut::Frame;
use super::state;
use crate::channel::Channel;
use crate::error::Error;
use crate::http::BODY_BYTES_MAX;
use crate::output::note;
use crate::progress::Progress;
use accord_common::net::outbound;

/// The time without data after which a replay has stalled. It is shorter than a node's keepalive interval.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Allows for a full page over a slow link.
const PAGE_TIMEOUT: Duration = Duration::from_secs(60);
/// Reading the newer writes may take `--timeout`, plus this many times as long as reading the older ones.
const CATCH_UP_FACTOR: u32 = 10;

#[derive(Deserialize)]
struct Page<'a> {
    pos: &'a str,
    through: &'a str,
    #[serde(borrow)]
    events: Vec<&'a RawValue>,
}

struct Replay<'a> {
    channel: &'a Channel<'a>,
    cut: Cut,
    cursor: Pos,
    /// The position up to which the copy has all transactions.
    state_at: Pos,
    has_pages: bool,
    is_complete: bool,
    /// Whether a stream has sent a message in a form that is newer than the state.
    is_mixed: bool,
    progress: Progress,
}

pub async fn read(channel: &Channel<'_>) -> Result<Cut, Error> {
    let head = channel.head().await?.position;
    let (state, position) = state::read(channel).await?;
    let start = position.unwrap_or(head);
    let mut replay = Replay {
        channel,
        cut: Cut::new(start, state),
        cursor: Pos::default(),
        state_at: start,
        has_pages: true,
        is_complete: start == Pos::default(),
        is_mixed: false,
        progress: Progress::new("exported", start.seq),
    };
    let (mut retry, began, mut allowed) = (channel.nodes.retry(), Instant::now(), None);
    while !replay.is_complete {
        let before = replay.cursor;
        if before >= start {
            let limit = (began.elapsed() * CATCH_UP_FACTOR).saturating_add(channel.nodes.timeout());
            if began.elapsed() > *allowed.get_or_insert(limit) {
                return Err(Error::Unavailable(
                    "the channel grows faster than the export reads it; raise --timeout, or export a backup with --from".to_owned(),
                ));
            }
        }
        let result = replay.advance().await;
        if replay.cursor > before {
            retry = channel.nodes.retry();
        }
        match result {
            Ok(()) => {}
            Err(error) if error.status() == Some(501) && replay.has_pages => {
                replay.has_pages = false
            }
            // Retention has removed all messages so far. Continue at the oldest one that remains.
            Err(error) if error.is_trimmed() && replay.cursor > Pos::default() => {
                replay.cut.trim(std::mem::take(&mut replay.cursor).seq + 1);
            }
            Err(error) => retry.wait_after(error).await?,
        }
    }
    if replay.is_mixed {
        note(
            "some messages changed during the export; a copy as of one moment needs feature level 11",
        );
    }
    Ok(replay.cut)
}

impl Replay<'_> {
    async fn advance(&mut self) -> Result<(), Error> {
        let request = match self.has_pages {
            true => self.channel.replay_request(self.cursor, self.state_at),
            false => self.channel.events_request(self.cursor, true),
        };
        let response = self.channel.nodes.current().send(&request).await?;
        // An older node answers with a stream, and so does one that reports a transient error.
        if !response.headers().contains_key("accord-pos") {
            return self.stream(response).await;
        }
        let body = timeout(PAGE_TIMEOUT, outbound::read_body(response, BODY_BYTES_MAX)).await??;
        let page: Page<'_> = serde_json::from_slice(&body)?;
        for json in page.events {
            let frame: Frame<'_> = serde_json::from_str(json.get())?;
            self.cut.add(&frame, json.get())?;
            if let ("state", Some(snapshot)) = (frame.kind, frame.updated()) {
                self.state_at = snapshot;
            }
        }
        let through = page.through.parse::<Pos>();
        self.cursor = through.map_err(|error| Error::Protocol(error.to_string()))?;
        self.state_at = self.state_at.max(self.cursor);
        self.is_complete = page.through == page.pos;
        self.progress.update(self.cursor.min(self.cut.start).seq);
        Ok(())
    }

    /// Reads one event stream, up to the position of the state or to a message with reactions.
    async fn stream(&mut self, mut response: reqwest::Response) -> Result<(), Error> {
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
        if frame.kind == "error" {
            return Err(Error::of_frame(json));
        }
        let Some(position) = frame.position().filter(|position| *position > self.cursor) else {
            return Ok(true);
        };
        // Messages arrive in their current form, which includes all other changes.
        if position <= self.cut.start && matches!(frame.kind, "message" | "reaction") {
            self.cut.add(&frame, json)?;
            self.is_mixed |= frame.updated() > Some(self.cut.start);
            self.progress.update(position.seq);
        }
        (self.cursor, self.is_complete) = (position, position >= self.cut.start);
        Ok(!self.is_complete && frame.reactions.is_none())
    }
}
