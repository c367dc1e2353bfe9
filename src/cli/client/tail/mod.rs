//! `accord tail`: reads the history page by page, then follows a node's event stream.
//!
//! Invariant: printed messages have consecutive seqs, whichever node they came from. The only exception is a
//! recovery of the channel, which is reported on standard error.

use std::convert::Infallible;
use std::io;
use std::io::IsTerminal as _;
use std::time::Duration;
use std::time::Instant;

use bytes::Bytes;
use bytes::BytesMut;
use serde::Deserialize;
use serde::de::IgnoredAny;
use tokio::time::timeout;

use super::channel::Channel;
use super::channel::ChannelName;
use super::channel::Message;
use super::error::Error;
use super::error::Problem;
use super::http::BODY_BYTES_MAX;
use super::http::Request;
use super::nodes::Nodes;
use super::nodes::Retry;
use super::output::Output;
use super::output::note;
use super::progress::Progress;

/// The interval at which an idle stream checks whether standard output is still open.
const OUTPUT_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// A frozen or partitioned node keeps its streams open, so its readiness is checked after this long without a
/// message.
const READY_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The idle timeout of a stream: two missed keep-alive comments.
const IDLE_TIMEOUT: Duration = Duration::from_secs(35);

#[derive(Debug, clap::Args)]
pub struct Options {
    #[command(flatten)]
    channel: ChannelName,
    /// Start with this many earlier messages
    #[arg(short = 'n', long, value_name = "COUNT", default_value_t = 10)]
    last: u64,
    /// Start after this message; 0 prints the whole history
    #[arg(long, value_name = "SEQ", conflicts_with = "last")]
    after: Option<u64>,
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
}

pub async fn run(nodes: &Nodes, output: Output, options: Options) -> Result<(), Error> {
    let channel = options.channel.resolve(nodes).await?;
    channel.set_era_if_unknown(options.era);
    let newest = channel.newest().await?;
    let (head, newest_ms) = newest.map_or((0, 0), |message| (message.seq, message.timestamp));
    let after = options.after.unwrap_or(head.saturating_sub(options.last));
    let is_export = options.no_follow && !io::stdout().is_terminal();
    let mut progress = is_export.then(|| Progress::new("read", head.saturating_sub(after)));
    let print = |message: &Message| {
        if let Some(progress) = &mut progress {
            progress.update(message.seq.saturating_sub(after));
        }
        output.print(message, || message.to_text())
    };
    channel.read(after, head, print).await?;
    if options.no_follow {
        return Ok(());
    }
    let mut follower = Follower {
        channel,
        output,
        cursor: head,
        newest_ms,
        retry: nodes.endless_retry(),
        checked: Instant::now(),
        was_interrupted: false,
    };
    loop {
        let Err(error) = follower.stream().await;
        follower.was_interrupted = true;
        output.check_open()?;
        let outcome = match error.is_era_change() {
            true => follower.change_era().await,
            false => Err(error),
        };
        if let Err(error) = outcome {
            follower.retry.wait_after(error).await?;
        }
    }
}

#[derive(Deserialize)]
#[serde(tag = "type", rename_all = "lowercase")]
enum Event {
    Hello {
        node: u64,
        era: Option<String>,
    },
    Message(Message),
    Error(Problem),
    #[serde(other)]
    Other,
}

struct Follower<'a> {
    channel: Channel<'a>,
    output: Output,
    /// The seq of the last printed message.
    cursor: u64,
    /// The newest timestamp seen.
    newest_ms: u64,
    retry: Retry<'a>,
    /// The time at which the node was last known to be healthy.
    checked: Instant,
    was_interrupted: bool,
}

impl Follower<'_> {
    /// Prints the current node's stream until it fails.
    async fn stream(&mut self) -> Result<Infallible, Error> {
        let request = self.channel.events_request(self.cursor);
        let mut response = self.channel.nodes.current().send(&request).await?;
        let mut buffer = BytesMut::new();
        while buffer.len() <= BODY_BYTES_MAX {
            buffer.extend_from_slice(&self.next_chunk(&mut response).await?);
            // A node writes each event's data on one line.
            while let Some(end) = memchr::memchr(b'\n', &buffer) {
                if let Some(data) = buffer.split_to(end + 1).strip_prefix(b"data:") {
                    self.handle(serde_json::from_slice(data)?)?;
                }
            }
        }
        Err(Error::Protocol("an event is too large".to_owned()))
    }

    /// Reports a recovery, and moves the cursor back to the last message that survived it.
    async fn change_era(&mut self) -> Result<(), Error> {
        let kept = self.channel.change_era(self.cursor, self.newest_ms).await?;
        note(&match kept < self.cursor {
            true => format!(
                "the channel was recovered: messages {} to {} are lost, and their sequence numbers will be reused",
                kept + 1,
                self.cursor
            ),
            false => {
                format!("the channel was recovered: any messages that followed {kept} may be lost")
            }
        });
        self.cursor = kept;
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
                Err(_) => self.output.check_open()?,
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

    fn handle(&mut self, event: Event) -> Result<(), Error> {
        match event {
            Event::Hello { node, era } => {
                self.channel.set_era_if_unknown(era);
                if self.was_interrupted {
                    self.checked = Instant::now();
                    note(&format!(
                        "continuing on node {node} after message {}",
                        self.cursor
                    ));
                }
            }
            Event::Message(message) if message.seq == self.cursor + 1 => {
                self.output.print(&message, || message.to_text())?;
                self.cursor = message.seq;
                self.newest_ms = message.timestamp;
                self.mark_healthy();
            }
            Event::Message(message) => {
                return Err(Error::Unavailable(format!(
                    "message {} came after {}",
                    message.seq, self.cursor
                )));
            }
            Event::Error(problem) => return Err(Error::Rejected(problem)),
            Event::Other => {}
        }
        Ok(())
    }

    fn mark_healthy(&mut self) {
        self.checked = Instant::now();
        self.retry = self.channel.nodes.endless_retry();
    }
}
