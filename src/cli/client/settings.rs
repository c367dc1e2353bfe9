//! `accord settings`: shows or changes the name, topic, data and retention of a server or a channel.

use std::time::Duration;

use reqwest::Method;
use serde_json::Map;
use serde_json::Value;
use serde_json::json;
use serde_json::value::RawValue;

use super::directory::List;
use super::error::Error;
use super::http::Request;
use super::input;
use super::nodes::Nodes;
use super::output::Output;
use super::output::table;

#[derive(Debug, clap::Args)]
pub struct Options {
    /// The server's name or id
    server: String,
    /// The channel's name or id [default: the server itself]
    channel: Option<String>,
    /// Rename it
    #[arg(long)]
    name: Option<String>,
    /// Set the topic; "" removes it
    #[arg(long, value_name = "TEXT")]
    topic: Option<String>,
    /// Set the data, as a JSON object; null removes it
    #[arg(long, value_name = "JSON", value_parser = input::parse_object_or_null)]
    data: Option<Box<RawValue>>,
    /// Replace the retention: delete messages older than this, such as 30d
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    max_age: Option<Duration>,
    /// Replace the retention: keep only this many messages; can be combined with --max-age
    #[arg(long, value_name = "COUNT")]
    max_messages: Option<u64>,
    /// Replace the retention: keep all messages
    #[arg(long, conflicts_with_all = ["max_age", "max_messages"])]
    keep_forever: bool,
    /// Remove the channel's own retention, so that the server's applies
    #[arg(long, requires = "channel", conflicts_with_all = ["max_age", "max_messages", "keep_forever"])]
    inherit_retention: bool,
}

pub async fn run(nodes: &Nodes, output: Output, options: Options) -> Result<(), Error> {
    let server = List::Servers.resolve(nodes, &options.server).await?;
    let (list, id) = match &options.channel {
        Some(channel) => {
            let list = List::Channels(server);
            (list, list.resolve(nodes, channel).await?)
        }
        None => (List::Servers, server),
    };
    let (path, changes) = (format!("{}/{id}", list.path()), options.changes());
    let request = match changes.is_empty() {
        true => Request::get(path),
        false => Request::write(Method::PATCH, path).json(&changes),
    };
    let settings: Value = nodes.fetch(&request).await?.into_body();
    output.print(&settings, || to_text(&settings))
}

impl Options {
    fn changes(self) -> Map<String, Value> {
        let max_age_ms =
            (self.max_age).map(|age| u64::try_from(age.as_millis()).unwrap_or(u64::MAX));
        let limits = present([
            ("max_age_ms", max_age_ms.map(Value::from)),
            ("max_messages", self.max_messages.map(Value::from)),
        ]);
        let retention = match self.inherit_retention {
            true => Some(Value::Null),
            false => (self.keep_forever || !limits.is_empty()).then(|| json!(limits)),
        };
        present([
            ("name", self.name.map(Value::from)),
            ("topic", self.topic.map(Value::from)),
            ("data", self.data.and_then(|data| data.get().parse().ok())),
            ("retention", retention),
        ])
    }
}

/// Builds an object from the fields that have a value.
fn present<const N: usize>(fields: [(&str, Option<Value>); N]) -> Map<String, Value> {
    let fields = fields.into_iter();
    fields
        .filter_map(|(name, value)| Some((name.to_owned(), value?)))
        .collect()
}

fn to_text(settings: &Value) -> String {
    let row = |name: &str| {
        let value = settings.get(name)?;
        let text = value
            .as_str()
            .map_or_else(|| value.to_string(), str::to_owned);
        Some([name.to_owned(), text])
    };
    let retention = match (
        settings.get("retention"),
        settings.get("effective_retention"),
    ) {
        (None, Some(inherited)) => format!("{} (from the server)", retention_text(inherited)),
        _ => retention_text(&settings["retention"]),
    };
    let rows = ["id", "name", "topic", "data"].into_iter().filter_map(row);
    table(
        ["SETTING", "VALUE"],
        rows.chain([["retention".to_owned(), retention]]),
    )
}

fn retention_text(retention: &Value) -> String {
    let age = retention["max_age_ms"].as_u64().map(Duration::from_millis);
    match (
        age.map(humantime::format_duration),
        retention["max_messages"].as_u64(),
    ) {
        (None, None) => "forever".to_owned(),
        (Some(age), None) => age.to_string(),
        (None, Some(count)) => format!("{count} messages"),
        (Some(age), Some(count)) => format!("{age}, and at most {count} messages"),
    }
}
