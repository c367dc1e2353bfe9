//! `accord send`: posts one message, one per line of standard input, or a stream.
//!
//! Invariant: a message is sent only after the previous one was acknowledged, so a retry cannot reorder them.

use accord_raft::names::IdempotencyKey;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;
use uuid::Uuid;

use super::channel::ChannelName;
use super::error::Error;
use super::http::Request;
use super::input;
use super::input::Author;
use super::message::Message;
use super::message::Post;
use super::nodes::Nodes;
use super::output::Output;
use super::output::counted;
use super::output::note;
use super::stream;

#[derive(Debug, clap::Args)]
pub struct Options {
    #[command(flatten)]
    channel: ChannelName,
    /// The text; - reads standard input [default: -]
    message: Option<String>,
    #[command(flatten)]
    author: Author,
    /// Post each non-blank line of standard input as it arrives; an invalid line is reported and skipped
    #[arg(long, conflicts_with = "key")]
    lines: bool,
    /// Post one message at once, and append standard input to it as it arrives
    #[arg(long, conflicts_with_all = ["key", "lines"])]
    stream: bool,
    /// A JSON object to attach; the text may then be ""
    #[arg(long, value_name = "JSON", value_parser = input::parse_object)]
    data: Option<Box<RawValue>>,
    /// Post in the thread of this message
    #[arg(long, value_name = "SEQ")]
    thread: Option<u64>,
    /// Mention this user; can be repeated
    #[arg(long, value_name = "USER")]
    mention: Vec<String>,
    /// The id of the message to reply to
    #[arg(long, value_name = "ID")]
    reply_to: Option<Uuid>,
    /// An idempotency key; running the command again with the same key posts no duplicate
    #[arg(long, value_parser = |text: &str| IdempotencyKey::parse(text))]
    key: Option<IdempotencyKey>,
}

pub async fn run(nodes: &Nodes, output: Output, options: Options) -> Result<(), Error> {
    let text = (options.message.as_deref()).filter(|text| *text != input::STDIN);
    if text.is_some() && (options.lines || options.stream) {
        let advice = "--lines and --stream read standard input, so they cannot be used with a text";
        return Err(Error::Input(advice.to_owned()));
    }
    let user = options.author.name()?;
    let template = Post {
        username: user.as_deref(),
        reply_to: options.reply_to,
        data: options.data.as_deref(),
        thread: options.thread,
        streaming: options.stream,
        mentions: &options.mention,
        ..Post::default()
    };
    let channel = options.channel.resolve_for(nodes, user.as_deref()).await?;
    if template.needs_changes() {
        channel.require_changes().await?;
    }
    let key = options.key.as_ref();
    let send = async |text: &str| {
        let with_text = Post {
            message: text,
            ..template
        };
        let request = |key: &str| channel.post_request(key, &with_text);
        print_receipt(output, &write_once(nodes, "message", key, request).await?)
    };
    if let Some(text) = text {
        return send(text).await;
    }
    input::prompt();
    if options.stream {
        let request = channel.post_request(&Uuid::now_v7().to_string(), &template);
        let open = async { Ok(nodes.fetch(&request).await?.into_body()) };
        let message = stream::run(&channel, user.as_deref(), open).await?;
        return print_receipt(output, &message);
    }
    match options.lines {
        true => send_lines(send).await,
        false => send(&input::read_all().await?).await,
    }
}

/// Posts each line. An invalid line is reported and skipped. Any other failure would affect the later lines too,
/// so it ends the command.
async fn send_lines(send: impl AsyncFn(&str) -> Result<(), Error>) -> Result<(), Error> {
    let (mut number, mut skipped) = (0_u64, 0);
    while let Some(line) = input::read_line().await? {
        number += 1;
        let sent = match input::parse_text(&line) {
            Ok(text) if text.trim().is_empty() => Ok(()),
            Ok(text) => send(&text).await,
            Err(error) => Err(error),
        };
        match sent {
            Ok(()) => {}
            Err(error) if error.is_bad_input() => {
                note(&format!("line {number} is skipped: {error}"));
                skipped += 1;
            }
            Err(error) => return Err(error.context(format!("line {number}"))),
        }
    }
    match skipped {
        0 => Ok(()),
        _ => Err(Error::Input(format!(
            "skipped {} of {number}",
            counted(skipped, "line")
        ))),
    }
}

/// Sends a write with `key`, or with a random one. If the outcome is unknown, it prints the key for a retry.
pub async fn write_once<T: DeserializeOwned>(
    nodes: &Nodes,
    noun: &str,
    key: Option<&IdempotencyKey>,
    request: impl FnOnce(&str) -> Request,
) -> Result<T, Error> {
    let key = key.map_or_else(|| Uuid::now_v7().to_string(), ToString::to_string);
    // An earlier attempt may have committed even if a later one is rejected.
    let mut may_be_written = false;
    let observe = |error: &Error| may_be_written |= error.is_outcome_unknown();
    let response = nodes.fetch_observed(&request(&key), observe).await;
    if response.is_err() && may_be_written {
        note(&format!(
            "the {noun} may have been written; retry it safely with --key {key}"
        ));
    }
    Ok(response?.into_body())
}

fn print_receipt(output: Output, message: &Message) -> Result<(), Error> {
    match output.print(message, || message.to_text()) {
        // The remaining lines must be posted even if the receipts are not read.
        Err(Error::OutputClosed) => Ok(()),
        printed => printed,
    }
}
