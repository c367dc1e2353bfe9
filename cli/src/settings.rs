//! `accord settings`: shows or changes the name, topic, data and retention of a server or a channel.

use std::io;
use std::io::IsTerminal as _;
use std::time::Duration;

use reqwest::Method;
use serde_json::Map;
use serde_json::Value;
use serde_json::json;
use serde_json::value::RawValue;

use super::directory::List;
use super::directory::confirm_deletion;
use super::error::Error;
use super::http::Request;
use super::input;
use super::nodes::Nodes;
use super::output::Output;
use super::output::note;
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
    /// Replace the retention: delete messages older than this, such as 30d or 6months (6m is six minutes)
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
    /// Admit only the server's members, whatever rights a user's token has
    #[arg(long, value_name = "BOOL", conflicts_with = "channel")]
    members_only: Option<bool>,
    /// Do not ask before a retention deletes messages; only a terminal is asked
    #[arg(long)]
    yes: bool,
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
    // A script that captures the output may still have its caller's terminal as input.
    let asks = !options.yes
        && !options.keep_forever
        && io::stdin().is_terminal()
        && io::stderr().is_terminal();
    let (path, changes) = (format!("{}/{id}", list.path()), options.changes());
    if let Some(retention) = changes.get("retention").filter(|_| asks) {
        confirm_retention(nodes, &path, retention).await?;
    }
    let request = match changes.is_empty() {
        true => Request::get(path),
        false => Request::write(Method::PATCH, path).json(&changes),
    };
    let settings: Value = nodes.fetch(&request).await?.into_body();
    if changes.get("members_only") == Some(&json!(true)) && settings["members_only"] != true {
        return Err(Error::Input(
            "the node runs a version without servers for members only".to_owned(),
        ));
    }
    output.print(&settings, || to_text(&settings))
}

/// Shows how many messages the retention would delete now, and asks unless there are none.
async fn confirm_retention(nodes: &Nodes, path: &str, retention: &Value) -> Result<(), Error> {
    // An earlier version ignores `dry_run`, so the first request must be harmless.
    let count = match dry_run(nodes, path, json!({})).await? {
        Some(_) => dry_run(nodes, path, json!({ "retention": retention })).await?,
        None => None,
    };
    let what = match count {
        Some(0) => return Ok(()),
        Some(1) => "1 message".to_owned(),
        Some(count) => format!("{count} messages"),
        None => "all messages beyond that limit".to_owned(),
    };
    let policy = match retention {
        Value::Null => "the server's".to_owned(),
        _ => retention_text(retention),
    };
    note(&format!("the new retention is {policy}"));
    if let Some(age_ms) = retention["max_age_ms"].as_u64()
        && (60_000..3_600_000).contains(&age_ms)
    {
        note("\"m\" means minutes, and \"M\" means months");
    }
    confirm_deletion(&what)
}

/// Returns the number of messages that an update would remove, or `None` if the cluster is too old to tell.
async fn dry_run(nodes: &Nodes, path: &str, update: Value) -> Result<Option<u64>, Error> {
    let request = Request::write(Method::PATCH, format!("{path}?dry_run=true")).json(&update);
    match nodes.fetch::<Value>(&request).await {
        Ok(response) => Ok(response.body()["messages_removed"].as_u64()),
        Err(error) if error.status() == Some(501) => Ok(None),
        Err(error) => Err(error),
    }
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
            ("members_only", self.members_only.map(Value::from)),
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
    let rows = ["id", "external_id", "name", "topic", "data", "members_only"]
        .into_iter()
        .filter_map(row);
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
