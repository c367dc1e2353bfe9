//! `accord send`: posts one message, one per line of standard input, or a stream.
//!
//! Invariant: a message is sent only after the previous one was acknowledged, so a retry cannot reorder them.

use accord_raft::names::IdempotencyKey;
use serde_json::value::RawValue;
use uuid::Uuid;

use super::channel::Channel;
use super::channel::ChannelName;
use super::error::Error;
use super::input;
use super::input::Author;
use super::input::Unit;
use super::message::Message;
use super::message::Post;
use super::nodes::Nodes;
use super::output::Output;
use super::output::note;
use super::stream;

#[derive(Debug, clap::Args)]
pub struct Options {
    #[command(flatten)]
    channel: ChannelName,
    /// The text [default: standard input]
    message: Option<String>,
    #[command(flatten)]
    author: Author,
    /// Post each non-blank line of standard input as it arrives
    #[arg(long, conflicts_with_all = ["message", "key"])]
    lines: bool,
    /// Post one message at once, and append standard input to it as it arrives
    #[arg(long, conflicts_with_all = ["message", "key", "lines"])]
    stream: bool,
    /// A JSON object to attach; the text may then be ""
    #[arg(long, value_name = "JSON", value_parser = input::parse_object)]
    data: Option<Box<RawValue>>,
    /// Post in the thread of this message
    #[arg(long, value_name = "SEQ")]
    thread: Option<u64>,
    /// The id of the message to reply to
    #[arg(long, value_name = "ID")]
    reply_to: Option<Uuid>,
    /// An idempotency key; running the command again with the same key posts no duplicate
    #[arg(long, value_parser = |text: &str| IdempotencyKey::parse(text))]
    key: Option<IdempotencyKey>,
}

pub async fn run(nodes: &Nodes, output: Output, options: Options) -> Result<(), Error> {
    let user = options.author.name()?;
    let template = Post {
        username: user.as_deref(),
        reply_to: options.reply_to,
        data: options.data.as_deref(),
        thread: options.thread,
        streaming: options.stream,
        ..Post::default()
    };
    let channel = options.channel.resolve(nodes).await?;
    if template.needs_changes() {
        channel.require_changes().await?;
    }
    let key = options.key.as_ref();
    let send = async |text: &str| {
        let with_text = Post {
            message: text,
            ..template
        };
        print_receipt(output, &post(&channel, key, &with_text).await?)
    };
    if let Some(text) = &options.message {
        return send(text).await;
    }
    input::prompt();
    if options.stream {
        let open = post(&channel, None, &template);
        let message = stream::run(&channel, user.as_deref(), open).await?;
        return print_receipt(output, &message);
    }
    if !options.lines {
        return send(&input::read(Unit::All).await?.unwrap_or_default()).await;
    }
    for number in 1_u64.. {
        let at_line = |error: Error| error.context(format!("line {number}"));
        let Some(line) = input::read(Unit::Line).await.map_err(at_line)? else {
            break;
        };
        if !line.trim().is_empty() {
            send(&line).await.map_err(at_line)?;
        }
    }
    Ok(())
}

async fn post(
    channel: &Channel<'_>,
    key: Option<&IdempotencyKey>,
    post: &Post<'_>,
) -> Result<Message, Error> {
    let key = key.map_or_else(|| Uuid::now_v7().to_string(), ToString::to_string);
    let request = channel.post_request(&key, post);
    // An earlier attempt may have committed even if a later one is rejected.
    let mut may_be_written = false;
    let observe = |error: &Error| may_be_written |= error.is_outcome_unknown();
    let response = channel.nodes.fetch_observed(&request, observe).await;
    if response.is_err() && may_be_written && !post.streaming {
        note(&format!(
            "the message may have been written; retry it safely with --key {key}"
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
