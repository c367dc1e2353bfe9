//! `accord state`: prints a channel's state, or changes it in one transaction.

use std::collections::BTreeMap;
use std::collections::BTreeSet;

use accord_raft::machine::Pos;
use accord_raft::names::IdempotencyKey;
use serde::Deserialize;
use serde::Serialize;
use serde_json::value::RawValue;

use super::channel::Channel;
use super::channel::ChannelName;
use super::channel::author_query;
use super::channel::parameter;
use super::error::Error;
use super::http::Request;
use super::nodes::Nodes;
use super::output::Output;
use super::output::printable;
use super::output::table;
use super::send::write_once;

#[derive(Debug, clap::Args)]
pub struct Options {
    #[command(flatten)]
    channel: ChannelName,
    /// Print only the keys that begin with this text
    #[arg(long, value_name = "TEXT", conflicts_with_all = ["set", "add", "delete", "conditions", "key"])]
    prefix: Option<String>,
    /// Set a key to a JSON value, such as turn='"ada"'; can be repeated
    #[arg(long, value_name = "KEY=JSON", value_parser = parse_value)]
    set: Vec<(String, Box<RawValue>)>,
    /// Add to an integer; a missing key counts as 0; can be repeated
    #[arg(long, value_name = "KEY=INTEGER", value_parser = parse_amount)]
    add: Vec<(String, i64)>,
    /// Delete a key; can be repeated
    #[arg(long, value_name = "KEY")]
    delete: Vec<String>,
    /// Change nothing unless the key has this version; null means that it must not exist; can be repeated
    #[arg(long = "if", value_name = "KEY=VERSION", value_parser = parse_condition)]
    conditions: Vec<(String, Option<String>)>,
    /// Write as this user [default: the token's user]
    #[arg(long, env = "ACCORD_USER", value_name = "NAME")]
    user: Option<String>,
    /// An idempotency key; running the command again with the same key returns the first result
    #[arg(long, value_parser = |text: &str| IdempotencyKey::parse(text))]
    key: Option<IdempotencyKey>,
}

#[derive(Serialize)]
struct Transaction {
    #[serde(rename = "if")]
    conditions: BTreeMap<String, Option<String>>,
    set: BTreeMap<String, Box<RawValue>>,
    add: BTreeMap<String, i64>,
    delete: BTreeSet<String>,
}

#[derive(Deserialize, Serialize)]
struct State {
    pos: String,
    values: BTreeMap<String, Entry>,
}

#[derive(Deserialize, Serialize)]
struct Entry {
    value: Box<RawValue>,
    version: String,
}

#[derive(Deserialize, Serialize)]
struct Receipt {
    pos: String,
    sums: BTreeMap<String, i64>,
}

pub async fn run(nodes: &Nodes, output: Output, options: Options) -> Result<(), Error> {
    let transaction = Transaction {
        conditions: unique("--if", options.conditions)?,
        set: unique("--set", options.set)?,
        add: unique("--add", options.add)?,
        delete: options.delete.into_iter().collect(),
    };
    let user = options.user.as_deref();
    let channel = options.channel.resolve_for(nodes, user).await?;
    if transaction.is_empty() {
        return print_state(&channel, output, options.prefix.as_deref(), user).await;
    }
    let query = author_query(user);
    let path = format!("{}/state{query}", channel.path);
    let request = |key: &str| Request::post(path, key, &transaction);
    let key = options.key.as_ref();
    let receipt: Receipt = write_once(nodes, "transaction", key, request).await?;
    output.print(&receipt, || receipt.to_text())
}

async fn print_state(
    channel: &Channel<'_>,
    output: Output,
    prefix: Option<&str>,
    user: Option<&str>,
) -> Result<(), Error> {
    let query = (parameter("prefix", prefix) + &parameter("username", user)).replacen('&', "?", 1);
    let request = Request::get(format!("{}/state{query}", channel.path));
    let state: State = channel.nodes.fetch(&request).await?.into_body();
    let row = |(key, entry): (&String, &Entry)| {
        [key.clone(), entry.version.clone(), entry.value.to_string()]
    };
    output.print(&state, || {
        table(["KEY", "VERSION", "VALUE"], state.values.iter().map(row))
    })
}

impl Transaction {
    fn is_empty(&self) -> bool {
        self.conditions.is_empty()
            && self.set.is_empty()
            && self.add.is_empty()
            && self.delete.is_empty()
    }
}

impl Receipt {
    fn to_text(&self) -> String {
        let mut lines = vec![printable(&format!("version {}", self.pos))];
        lines.extend((self.sums.iter()).map(|(key, sum)| printable(&format!("{key} = {sum}"))));
        lines.join("\n")
    }
}

fn unique<T>(flag: &str, pairs: Vec<(String, T)>) -> Result<BTreeMap<String, T>, Error> {
    let mut map = BTreeMap::new();
    for (key, value) in pairs {
        if map.contains_key(&key) {
            return Err(Error::Input(format!("{flag} names the key {key:?} twice")));
        }
        map.insert(key, value);
    }
    Ok(map)
}

/// Splits at the first `=` that is followed by valid JSON, because both parts may contain that character.
fn parse_value(text: &str) -> Result<(String, Box<RawValue>), &'static str> {
    let split_at = |(index, _)| {
        let (key, rest) = text.split_at(index);
        Some((key.to_owned(), serde_json::from_str(&rest[1..]).ok()?))
    };
    let pair = text.match_indices('=').find_map(split_at);
    pair.ok_or(r#"expected KEY=JSON; a string needs quotes, as in turn='"ada"'"#)
}

fn parse_amount(text: &str) -> Result<(String, i64), &'static str> {
    let pair = text.rsplit_once('=');
    pair.and_then(|(key, amount)| Some((key.to_owned(), amount.parse().ok()?)))
        .ok_or("expected KEY=INTEGER with a 64-bit integer, such as score=-3")
}

fn parse_condition(text: &str) -> Result<(String, Option<String>), &'static str> {
    match text.rsplit_once('=') {
        Some((key, "null")) => Ok((key.to_owned(), None)),
        Some((key, version)) if version.parse::<Pos>().is_ok() => {
            Ok((key.to_owned(), Some(version.to_owned())))
        }
        _ => Err("expected KEY=VERSION, such as turn=7.2 or turn=null"),
    }
}
