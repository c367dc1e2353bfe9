//! `accord tail`: reads the history page by page, then follows a node's event stream.
//!
//! Invariants:
//! - Printed messages have consecutive seqs, whichever node they came from. The only exception is a recovery of
//!   the channel, which is reported on standard error.
//! - A change is printed once, and not at all if the printed message included it.
//! - Without changes, every result is a message, as scripts expect.

mod printer;
mod subscription;
mod transcript;

use std::cell::Cell;
use std::convert::Infallible;
use std::io;
use std::io::IsTerminal as _;
use std::time::Duration;
use std::time::Instant;

use accord_raft::machine::Pos;
use bytes::Bytes;
use bytes::BytesMut;
use serde::Deserialize;
use serde::de::IgnoredAny;
use tokio::time::timeout;

use super::channel::Channel;
use super::channel::ChannelName;
use super::channel::check_after;
use super::error::Error;
use super::http::BODY_BYTES_MAX;
use super::http::Request;
use super::message::Message;
use super::nodes::Nodes;
use super::nodes::Retry;
use super::output::Output;
use super::output::note;
use super::progress::Progress;
use super::subscriptions;
use printer::Printer;

/// The interval at which an idle stream checks whether standard output is still open.
const OUTPUT_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// A frozen or partitioned node keeps its streams open, so its readiness is checked after this long without a
/// message.
const READY_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The idle timeout of a stream: two missed keep-alive comments.
const IDLE_TIMEOUT: Duration = Duration::from_secs(35);

#[derive(Debug, clap::Args)]
pub struct Options {
    /// The server's name or id
    #[arg(required_unless_present = "subscription")]
    server: Option<String>,
    /// The channel's name or id
    #[arg(required_unless_present = "subscription")]
    channel: Option<String>,
    /// Print and acknowledge the events of this subscription of the cluster, or of SERVER if that is given
    #[arg(long, value_name = "NAME", value_parser = subscriptions::parse_name)]
    #[arg(conflicts_with_all = ["channel", "last", "after", "changes", "no_changes"])]
    subscription: Option<String>,
    /// Start with this many earlier messages
    #[arg(short = 'n', long, value_name = "COUNT", default_value_t = 10)]
    last: u64,
    /// Start after this message or position; 0 prints the whole history
    #[arg(long, value_name = "SEQ", conflicts_with = "last")]
    after: Option<Pos>,
    /// The era of --after, from the Accord-Era header; the command fails if the channel has been recovered
    /// since
    #[arg(long, value_name = "ERA", requires = "after")]
    era: Option<String>,
    /// Exit after the newest message
    #[arg(long)]
    no_follow: bool,
    /// Wait for new messages (the default)
    #[arg(short, long, conflicts_with = "no_follow")]
    follow: bool,
    /// Also print edits, deletions, reactions, streamed text and state changes (the default, except with --json)
    #[arg(long)]
    changes: bool,
    /// Print only messages, each once
    #[arg(long, conflicts_with = "changes")]
    no_changes: bool,
}

pub async fn run(nodes: &Nodes, output: Output, options: Options) -> Result<(), Error> {
    if let Some(name) = &options.subscription {
        let list = subscriptions::path_of(nodes, options.server.as_deref()).await?;
        return subscription::run(nodes, output, &format!("{list}/{name}"), !options.no_follow)
            .await;
    }
    let [server, channel] = [&options.server, &options.channel].map(|name| {
        name.clone()
            .expect("clap requires it without a subscription")
    });
    let channel = ChannelName { server, channel }.resolve(nodes).await?;
    channel.set_era_if_unknown(options.era.clone());
    let head = channel.head().await?;
    let with_changes = options.changes || !(options.no_changes || output.is_json);
    let mut printer = Printer::new(output, with_changes, !options.no_follow);
    let cursor = match (options.after, with_changes && !options.no_follow) {
        // Only the event stream replays the changes that were made to earlier messages since then.
        (Some(after), true) => check_after(after.seq, head.position.seq).map(|()| after)?,
        (_, is_by_position) => {
            print_history(&channel, &mut printer, &options, head.position.seq).await?;
            match is_by_position {
                true => head.position,
                false => Pos::of(head.position.seq),
            }
        }
    };
    if options.no_follow {
        return Ok(());
    }
    let mut follower = Follower {
        channel,
        printer,
        cursor,
        newest_ms: head.newest_ms,
        retry: nodes.endless_retry(),
        checked: Instant::now(),
        was_interrupted: false,
    };
    let Err(error) = follower.follow().await;
    // The error matters more than a failure to end the line.
    let _ = follower.printer.end_line();
    Err(error)
}

async fn print_history(
    channel: &Channel<'_>,
    printer: &mut Printer,
    options: &Options,
    head: u64,
) -> Result<(), Error> {
    let after = (options.after).map_or(head.saturating_sub(options.last), |after| after.seq);
    let is_export = options.no_follow && !io::stdout().is_terminal();
    let mut progress = is_export.then(|| Progress::new("read", head.saturating_sub(after)));
    let has_printed = Cell::new(false);
    let mut print = async |message: Message| {
        if let Some(progress) = &mut progress {
            progress.update(message.seq.saturating_sub(after));
        }
        has_printed.set(true);
        printer.message(channel, message).await
    };
    match channel.read(after, head, &mut print).await {
        // The channel retains fewer messages than `--last` asks for.
        Err(error) if error.is_trimmed() && options.after.is_none() && !has_printed.get() => {
            channel.read(0, head, &mut print).await
        }
        result => result,
    }
}

/// The fields that select how a frame is handled. The rest is skipped unparsed, because users' JSON can exceed
/// the parser's limits on nesting and numbers.
#[derive(Deserialize)]
struct Envelope {
    #[serde(rename = "type")]
    kind: String,
    pos: Option<String>,
    #[serde(default)]
    snapshot: bool,
}

#[derive(Deserialize)]
struct Hello {
    node: u64,
    era: Option<String>,
}

struct Follower<'a> {
    channel: Channel<'a>,
    printer: Printer,
    /// The position of the last message or change.
    cursor: Pos,
    /// The newest timestamp seen.
    newest_ms: u64,
    retry: Retry<'a>,
    /// The time at which the node was last known to be healthy.
    checked: Instant,
    was_interrupted: bool,
}

impl Follower<'_> {
    /// Follows the channel on one node after another, until an error is permanent.
    async fn follow(&mut self) -> Result<Infallible, Error> {
        loop {
            let Err(error) = self.stream().await;
            self.was_interrupted = true;
            self.printer.output.check_open()?;
            let outcome = match error.is_era_change() {
                true => self.change_era().await,
                false => Err(error),
            };
            if let Err(error) = outcome {
                self.retry.wait_after(error).await?;
            }
        }
    }

    /// Prints the current node's stream until it fails.
    async fn stream(&mut self) -> Result<Infallible, Error> {
        let request = self
            .channel
            .events_request(self.cursor, self.printer.with_changes);
        let mut response = self.channel.nodes.current().send(&request).await?;
        let mut buffer = BytesMut::new();
        while buffer.len() <= BODY_BYTES_MAX {
            // A snapshot of the state arrives in hundreds of chunks, so each is searched only once.
            let mut searched = buffer.len();
            buffer.extend_from_slice(&self.next_chunk(&mut response).await?);
            // A node writes each event's data on one line.
            while let Some(offset) = memchr::memchr(b'\n', &buffer[searched..]) {
                let line = buffer.split_to(searched + offset + 1);
                searched = 0;
                if let Some(data) = line.strip_prefix(b"data:") {
                    self.handle(String::from_utf8_lossy(data).trim()).await?;
                }
            }
        }
        Err(Error::Protocol("an event is too large".to_owned()))
    }

    /// Reports a recovery, and moves the cursor back to the last message that survived it.
    async fn change_era(&mut self) -> Result<(), Error> {
        let last = self.cursor.seq;
        let kept = self.channel.change_era(last, self.newest_ms).await?;
        self.printer.end_line()?;
        self.printer = Printer::new(self.printer.output, self.printer.with_changes, true);
        note(&match kept < last {
            true => format!(
                "the channel was recovered: messages {} to {last} are lost, and their sequence numbers will be reused",
                kept + 1
            ),
            false => {
                format!("the channel was recovered: any messages that followed {kept} may be lost")
            }
        });
        self.cursor = Pos::of(kept);
        Ok(())
    }

    async fn next_chunk(&mut self, response: &mut reqwest::Response) -> Result<Bytes, Error> {
        let began = Instant::now();
        while began.elapsed() < IDLE_TIMEOUT {
            match timeout(OUTPUT_CHECK_INTERVAL, response.chunk()).await {
                Ok(chunk) => match chunk? {
                    Some(chunk) => return Ok(chunk),
                    None => break,
                },
                Err(_) => self.printer.output.check_open()?,
            }
            if self.checked.elapsed() >= READY_CHECK_INTERVAL {
                let node = self.channel.nodes.current();
                match node.fetch::<IgnoredAny>(&Request::get("readyz")).await {
                    Err(error) if error.is_transient() => return Err(error),
                    // A proxy may block this path.
                    Ok(_) | Err(_) => self.mark_healthy(),
                }
            }
        }
        Err(Error::Unavailable("the stream ended".to_owned()))
    }

    async fn handle(&mut self, frame: &str) -> Result<(), Error> {
        let last = self.cursor.seq;
        let Envelope {
            kind,
            pos,
            snapshot,
        } = serde_json::from_str(frame)?;
        match kind.as_str() {
            "hello" => {
                let Hello { node, era } = serde_json::from_str(frame)?;
                self.channel.set_era_if_unknown(era);
                if self.was_interrupted {
                    self.checked = Instant::now();
                    if io::stdout().is_terminal() {
                        self.printer.end_line()?;
                    }
                    note(&format!("continuing on node {node} after message {last}"));
                }
            }
            "message" => {
                let message: Message = serde_json::from_str(frame)?;
                let (seq, timestamp) = (message.seq, message.timestamp);
                // A stream from the beginning starts at the oldest retained message.
                if seq != last + 1 && last != 0 {
                    return Err(Error::Unavailable(format!(
                        "message {seq} came after {last}"
                    )));
                }
                self.printer.message(&self.channel, message).await?;
                self.cursor = Pos::of(seq);
                self.newest_ms = timestamp;
                self.mark_healthy();
            }
            "error" => return Err(Error::of_frame(frame)),
            // Among the other frames, only changes have a position. A snapshot may repeat the cursor's.
            kind => {
                let position: Option<Pos> = pos.and_then(|text| text.parse().ok());
                if let Some(position) = position.filter(|it| *it > self.cursor || snapshot) {
                    match kind {
                        "state" => self.printer.state(frame, position)?,
                        _ => self.printer.change(frame, position)?,
                    }
                    self.cursor = self.cursor.max(position);
                    self.mark_healthy();
                }
            }
        }
        Ok(())
    }

    fn mark_healthy(&mut self) {
        self.checked = Instant::now();
        self.retry = self.channel.nodes.endless_retry();
    }
}
