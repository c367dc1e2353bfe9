//! `accord edit`, `accord delete` and `accord react`.

use reqwest::Method;
use serde::Serialize;
use serde_json::value::RawValue;

use super::channel::ChannelName;
use super::channel::author_query;
use super::channel::encoded;
use super::error::Error;
use super::http::Request;
use super::input;
use super::input::Author;
use super::message::Message;
use super::nodes::Nodes;
use super::output::Output;

#[derive(Debug, clap::Args)]
pub struct MessageName {
    #[command(flatten)]
    pub channel: ChannelName,
    /// The message's number
    pub seq: u64,
}

#[derive(Debug, clap::Args)]
pub struct EditOptions {
    #[command(flatten)]
    target: MessageName,
    /// The new text; - reads standard input [default: standard input; with --data, the text is kept]
    message: Option<String>,
    /// The new data, as a JSON object; null removes the data
    #[arg(long, value_name = "JSON", value_parser = input::parse_object_or_null)]
    data: Option<Box<RawValue>>,
    #[command(flatten)]
    author: Author,
}

#[derive(Debug, clap::Args)]
pub struct DeleteOptions {
    #[command(flatten)]
    target: MessageName,
    /// Act as this user [default: the token's user; without a token, a manager, who may delete any message]
    #[arg(long, env = "ACCORD_USER", value_name = "NAME")]
    user: Option<String>,
}

#[derive(Debug, clap::Args)]
pub struct ReactOptions {
    #[command(flatten)]
    target: MessageName,
    /// The reaction: an emoji or a short word
    #[arg(value_parser = parse_key)]
    key: String,
    /// Remove your reaction; a manager can remove another user's with --user
    #[arg(long)]
    remove: bool,
    #[command(flatten)]
    author: Author,
}

#[derive(Serialize)]
struct Edit {
    #[serde(skip_serializing_if = "Option::is_none")]
    message: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    data: Option<Box<RawValue>>,
}

pub async fn edit(nodes: &Nodes, output: Output, options: EditOptions) -> Result<(), Error> {
    let user = options.author.name()?;
    let path = options.target.path(nodes, "", user).await?;
    let mut edit = Edit {
        message: options.message,
        data: options.data,
    };
    let is_empty = edit.message.is_none() && edit.data.is_none();
    if is_empty || edit.message.as_deref() == Some(input::STDIN) {
        input::prompt();
        edit.message = Some(input::read_all().await?);
    }
    let request = Request::write(Method::PATCH, path).json(&edit);
    let message: Message = nodes.fetch(&request).await?.into_body();
    output.print(&message, || message.to_text())
}

pub async fn delete(nodes: &Nodes, _: Output, options: DeleteOptions) -> Result<(), Error> {
    let path = options.target.path(nodes, "", options.user).await?;
    let request = Request::write(Method::DELETE, path);
    nodes.fetch::<()>(&request).await.map(drop)
}

pub async fn react(nodes: &Nodes, _: Output, options: ReactOptions) -> Result<(), Error> {
    let (rest, user) = (
        format!("/reactions/{}", encoded(&options.key)),
        options.author.name()?,
    );
    let path = options.target.path(nodes, &rest, user).await?;
    let method = match options.remove {
        true => Method::DELETE,
        false => Method::PUT,
    };
    let request = Request::write(method, path);
    nodes.fetch::<()>(&request).await.map(drop)
}

impl MessageName {
    /// Returns the message's path, followed by `rest` and the query that names `user`.
    async fn path(&self, nodes: &Nodes, rest: &str, user: Option<String>) -> Result<String, Error> {
        let channel = self.channel.resolve_for(nodes, user.as_deref()).await?;
        Ok(channel.message_path(self.seq) + rest + &author_query(user.as_deref()))
    }
}

/// Rejects the keys that a URL cannot hold as a path segment. With `..`, removing a reaction would address the
/// message itself and delete it.
fn parse_key(text: &str) -> Result<String, &'static str> {
    match text {
        "" | "." | ".." => Err("a reaction cannot be empty, \".\" or \"..\""),
        _ => Ok(text.to_owned()),
    }
}
