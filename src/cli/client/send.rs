//! `accord send`: posts one message, or one per line of standard input.
//!
//! Invariant: a message is sent only after the previous one was acknowledged, so a retry cannot reorder them.

use std::io;
use std::io::BufRead as _;
use std::io::IsTerminal as _;
use std::io::Read as _;

use accord_raft::names::IdempotencyKey;
use uuid::Uuid;

use super::channel::Channel;
use super::channel::ChannelName;
use super::channel::Message;
use super::channel::Post;
use super::error::Error;
use super::nodes::Nodes;
use super::output::Output;
use super::output::note;
use crate::cli::probe::token_from_environment;

/// Limits how much of an endless input is read. The cluster enforces its own, far lower limit.
const INPUT_BYTES_MAX: u64 = 16 << 20;

#[derive(Debug, clap::Args)]
pub struct Options {
    #[command(flatten)]
    channel: ChannelName,
    /// The text [default: standard input]
    message: Option<String>,
    /// The author [default: the token's user, or else $USER]
    #[arg(long, env = "ACCORD_USER", value_name = "NAME")]
    user: Option<String>,
    /// Post each non-blank line of standard input as it arrives
    #[arg(long, conflicts_with_all = ["message", "key"])]
    lines: bool,
    /// The id of the message to reply to
    #[arg(long, value_name = "ID")]
    reply_to: Option<Uuid>,
    /// An idempotency key; running the command again with the same key posts no duplicate
    #[arg(long, value_parser = |text: &str| IdempotencyKey::parse(text))]
    key: Option<IdempotencyKey>,
}

pub async fn run(nodes: &Nodes, output: Output, mut options: Options) -> Result<(), Error> {
    if options.user.is_none() && token_from_environment().is_none() {
        let missing = |_| Error::Input("specify the author with --user".to_owned());
        options.user = Some(std::env::var("USER").map_err(missing)?);
    }
    let channel = options.channel.resolve(nodes).await?;
    if let Some(text) = &options.message {
        return post(&channel, output, &options, text).await;
    }
    if io::stdin().is_terminal() {
        note("type the text; Ctrl-D ends it");
    }
    if !options.lines {
        let text = read_input(Unit::All).await?.unwrap_or_default();
        return post(&channel, output, &options, &text).await;
    }
    for number in 1_u64.. {
        let at_line = |error: Error| error.context(format!("line {number}"));
        let Some(line) = read_input(Unit::Line).await.map_err(at_line)? else {
            break;
        };
        if !line.trim().is_empty() {
            post(&channel, output, &options, &line)
                .await
                .map_err(at_line)?;
        }
    }
    Ok(())
}

async fn post(
    channel: &Channel<'_>,
    output: Output,
    options: &Options,
    text: &str,
) -> Result<(), Error> {
    let key = options
        .key
        .as_ref()
        .map_or_else(|| Uuid::now_v7().to_string(), ToString::to_string);
    let post = Post {
        username: options.user.as_deref(),
        message: text,
        reply_to: options.reply_to,
    };
    let request = channel.post_request(&key, &post);
    // An earlier attempt may have committed even if a later one is rejected.
    let mut may_be_written = false;
    let observe = |error: &Error| may_be_written |= error.is_outcome_unknown();
    let message: Message = match channel.nodes.fetch_observed(&request, observe).await {
        Ok(response) => response.into_body(),
        Err(error) if may_be_written => {
            note(&format!(
                "the message may have been written; retry it safely with --key {key}"
            ));
            return Err(error);
        }
        Err(error) => return Err(error),
    };
    match output.print(&message, || message.to_text()) {
        // The remaining lines must be posted even if the receipts are not read.
        Err(Error::OutputClosed) => Ok(()),
        printed => printed,
    }
}

enum Unit {
    Line,
    All,
}

/// Reads text and strips the final line break. Returns `None` at the end of the input.
async fn read_input(unit: Unit) -> Result<Option<String>, Error> {
    // Reads on another thread, so that the runtime notices when a node closes an idle connection.
    let reading = tokio::task::spawn_blocking(move || {
        let mut input = io::stdin().lock().take(INPUT_BYTES_MAX);
        let mut text = String::new();
        match unit {
            Unit::Line => input.read_line(&mut text)?,
            Unit::All => input.read_to_string(&mut text)?,
        };
        match input.limit() {
            0 => Err(io::Error::other("too long for a message")),
            _ => Ok(text),
        }
    });
    let text = reading.await.map_err(io::Error::other)?;
    let text = text.map_err(|error| Error::Input(format!("standard input: {error}")))?;
    let content = text
        .trim_start_matches('\u{feff}')
        .trim_end_matches(['\r', '\n']);
    Ok((!text.is_empty()).then(|| content.to_owned()))
}
