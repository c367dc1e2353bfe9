//! `accord subscriptions`: lists, creates and deletes durable subscriptions, and resolves their failing batches.

use std::time::Duration;

use hyper::http::Method;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;
use serde_json::json;

use super::Arguments;
use super::directory::List;
use super::error::Error;
use super::http::Request;
use super::nodes::Nodes;
use super::output::Output;
use super::output::table;
use accord_common::config::push::check_name;

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// List the subscriptions of the cluster or of a server, with their lag.
    List(Arguments<ScopeOption>),
    /// Create a subscription, or replace the types, --direct and --endpoint of an existing one.
    Create(Arguments<CreateOptions>),
    /// Delete a subscription and its progress.
    Delete(Arguments<NameOptions>),
    /// List the batches that keep failing.
    Failing(Arguments<NameOptions>),
    /// Halve a pushed batch that keeps failing, until the failing event is alone.
    Isolate(Arguments<BatchOptions>),
    /// Drop a batch that keeps failing, so that its channel continues.
    Skip(Arguments<BatchOptions>),
}

#[derive(Debug, clap::Args)]
pub struct ScopeOption {
    /// The server's name or id; without it, the scope is the whole cluster
    #[arg(long)]
    server: Option<String>,
}

#[derive(Debug, clap::Args)]
pub struct NameOptions {
    /// The subscription's name
    #[arg(value_parser = parse_name)]
    name: String,
    #[command(flatten)]
    scope: ScopeOption,
}

#[derive(Debug, clap::Args)]
pub struct CreateOptions {
    #[command(flatten)]
    named: NameOptions,
    /// Deliver new events (the default), or all retained history too
    #[arg(long, value_parser = ["now", "start"])]
    from: Option<String>,
    /// Deliver only these types of event, such as message,edited
    #[arg(long, value_name = "TYPE", value_delimiter = ',')]
    types: Option<Vec<String>>,
    /// Include direct conversations
    #[arg(long)]
    direct: bool,
    /// Push the events to this endpoint of cluster.toml
    #[arg(long, value_name = "NAME")]
    endpoint: Option<String>,
}

#[derive(Debug, clap::Args)]
pub struct BatchOptions {
    #[command(flatten)]
    named: NameOptions,
    /// The batch's receipt, from `accord subscriptions failing`
    receipt: String,
}

#[derive(Deserialize)]
pub struct Subscription {
    name: String,
    from: String,
    types: Option<Vec<String>>,
    direct: bool,
    endpoint: Option<String>,
    pub channels_behind: u64,
    oldest_pending_ms: u64,
    pub complete: bool,
    last_error: Option<String>,
    #[serde(default)]
    failing: Vec<Value>,
}

pub fn run(command: Command) -> Result<(), Error> {
    match command {
        Command::List(arguments) => arguments.execute(list),
        Command::Create(arguments) => arguments.execute(create),
        Command::Delete(arguments) => arguments.execute(delete),
        Command::Failing(arguments) => arguments.execute(failing),
        Command::Isolate(arguments) => arguments.execute(isolate),
        Command::Skip(arguments) => arguments.execute(skip),
    }
}

/// Returns the path of the subscriptions of a server or of the cluster.
pub async fn path_of(nodes: &Nodes, server: Option<&str>) -> Result<String, Error> {
    let Some(server) = server else {
        return Ok("api/subscriptions".to_owned());
    };
    let id = List::Servers.resolve(nodes, server).await?;
    Ok(format!("{}/{id}/subscriptions", List::Servers.path()))
}

pub fn parse_name(name: &str) -> Result<String, String> {
    check_name(name).map(|()| name.to_owned())
}

impl NameOptions {
    async fn path(&self, nodes: &Nodes) -> Result<String, Error> {
        let list = path_of(nodes, self.scope.server.as_deref()).await?;
        Ok(format!("{list}/{}", self.name))
    }
}

impl BatchOptions {
    async fn post(&self, nodes: &Nodes, action: &str) -> Result<(), Error> {
        let path = format!("{}/{action}", self.named.path(nodes).await?);
        let body = json!({ "receipts": [self.receipt] });
        let request = Request::write(Method::POST, path).json(&body);
        nodes.fetch::<IgnoredAny>(&request).await.map(drop)
    }
}

async fn list(nodes: &Nodes, output: Output, scope: ScopeOption) -> Result<(), Error> {
    let request = Request::get(path_of(nodes, scope.server.as_deref()).await?);
    let found = nodes.fetch::<Value>(&request).await?.into_body();
    let all = Vec::<Subscription>::deserialize(&found)?;
    let header = [
        "NAME", "FROM", "TYPES", "DIRECT", "BEHIND", "OLDEST", "DELIVERY",
    ];
    output.print(&found, || table(header, all.into_iter().map(row)))
}

fn row(it: Subscription) -> [String; 7] {
    let oldest = humantime::format_duration(Duration::from_secs(it.oldest_pending_ms / 1_000));
    let delivery = match (it.endpoint, it.last_error) {
        (None, _) => "pull".to_owned(),
        (Some(endpoint), None) => format!("push to {endpoint}"),
        (Some(endpoint), Some(error)) => format!("push to {endpoint} fails: {error}"),
    };
    [
        it.name,
        it.from,
        it.types.map_or("all".to_owned(), |types| types.join(",")),
        if it.direct { "yes" } else { "no" }.to_owned(),
        format!(
            "{}{}",
            it.channels_behind,
            if it.complete { "" } else { "+" }
        ),
        if it.channels_behind > 0 {
            oldest.to_string()
        } else {
            "-".to_owned()
        },
        match it.failing.len() {
            0 => delivery,
            count => format!("{delivery} ({count} failing)"),
        },
    ]
}

async fn create(nodes: &Nodes, output: Output, options: CreateOptions) -> Result<(), Error> {
    let body = json!({
        "from": options.from,
        "types": options.types,
        "direct": options.direct,
        "endpoint": options.endpoint,
    });
    let request = Request::write(Method::PUT, options.named.path(nodes).await?).json(&body);
    let created = nodes.fetch::<Value>(&request).await?.into_body();
    output.print(&created, || {
        format!("saved subscription {}", options.named.name)
    })
}

async fn delete(nodes: &Nodes, output: Output, options: NameOptions) -> Result<(), Error> {
    let path = options.path(nodes).await?;
    // The deletion itself succeeds for a mistyped name.
    nodes.fetch::<IgnoredAny>(&Request::get(&path)).await?;
    (nodes.fetch::<IgnoredAny>(&Request::write(Method::DELETE, path))).await?;
    let result = json!({ "name": options.name, "deleted": true });
    output.print(&result, || format!("deleted subscription {}", options.name))
}

async fn failing(nodes: &Nodes, output: Output, options: NameOptions) -> Result<(), Error> {
    let request = Request::get(options.path(nodes).await?);
    let found = nodes.fetch::<Subscription>(&request).await?.into_body();
    let header = ["CHANNEL", "AFTER", "POS", "EVENTS", "ATTEMPTS", "RECEIPT"];
    let row = |batch: &Value| {
        header.map(|name| match &batch[name.to_lowercase()] {
            Value::String(text) => text.clone(),
            number => number.to_string(),
        })
    };
    output.print(&json!(found.failing), || {
        table(header, found.failing.iter().map(row))
    })
}

async fn isolate(nodes: &Nodes, output: Output, options: BatchOptions) -> Result<(), Error> {
    options.post(nodes, "isolate").await?;
    let text = "the batch is now halved after each failure";
    output.print(&json!({ "isolating": true }), || text.to_owned())
}

async fn skip(nodes: &Nodes, output: Output, options: BatchOptions) -> Result<(), Error> {
    options.post(nodes, "skip").await?;
    output.print(&json!({ "skipped": true }), || {
        "skipped the batch".to_owned()
    })
}
