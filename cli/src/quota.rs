//! `accord quota`: shows a server's usage and quota, or changes the quota.

use reqwest::Method;
use serde::Deserialize;
use serde::Serialize;
use serde_json::json;

use super::directory::List;
use super::error::Error;
use super::http::Request;
use super::nodes::Nodes;
use super::output::Output;
use super::output::table;

const UNITS: [(&str, u64); 8] = [
    ("KB", 1_000),
    ("MB", 1_000_000),
    ("GB", 1_000_000_000),
    ("TB", 1_000_000_000_000),
    ("KiB", 1 << 10),
    ("MiB", 1 << 20),
    ("GiB", 1 << 30),
    ("TiB", 1 << 40),
];

#[derive(Debug, clap::Args)]
pub struct Options {
    /// The server's name or id
    server: String,
    /// Limit the stored bytes, such as 500MB or 2GiB; "none" removes the limit
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    stored_bytes: Option<Limit>,
    /// Limit the number of channels and direct conversations; "none" removes the limit
    #[arg(long, value_name = "COUNT", value_parser = parse_count)]
    channels: Option<Limit>,
    /// Limit the bytes written per second; "none" removes the limit
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    write_bytes_per_second: Option<Limit>,
    /// Remove all limits
    #[arg(long, conflicts_with_all = ["stored_bytes", "channels", "write_bytes_per_second"])]
    remove: bool,
}

/// The value of a flag. `None` removes the limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Limit(Option<u64>);

#[derive(Clone, Copy, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Quota {
    #[serde(skip_serializing_if = "Option::is_none")]
    stored_bytes: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    channels: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    write_bytes_per_second: Option<u64>,
}

#[derive(Deserialize)]
struct Server {
    #[serde(default)]
    quota: Quota,
}

#[derive(Deserialize, Serialize)]
struct Usage {
    stored_bytes: u64,
    channels: u64,
    messages: u64,
}

pub async fn run(nodes: &Nodes, output: Output, options: Options) -> Result<(), Error> {
    let server = List::Servers.resolve(nodes, &options.server).await?;
    let path = format!("{}/{server}", List::Servers.path());
    let current = read(nodes, &path).await?;
    // An earlier version ignores the field, and then refuses the request for the usage.
    let quota = match options.apply(current) {
        new if new == current => current,
        new => write(nodes, &path, new).await?,
    };
    let request = Request::get(format!("{path}/usage"));
    let usage = nodes.fetch::<Usage>(&request).await;
    let usage = usage.map_err(|error| match quota == current {
        true => error,
        false => error.context("the quota is changed, but the usage is unknown"),
    });
    let usage = usage?.into_body();
    let result = json!({ "quota": quota, "usage": usage });
    output.print(&result, || to_text(quota, &usage))
}

/// Returns the quota of the server at `path`.
pub async fn read(nodes: &Nodes, path: &str) -> Result<Quota, Error> {
    let server = nodes.fetch::<Server>(&Request::get(path)).await?;
    Ok(server.into_body().quota)
}

/// Replaces the quota of the server at `path`, and returns the one that it has afterwards.
pub async fn write(nodes: &Nodes, path: &str, quota: Quota) -> Result<Quota, Error> {
    let request = Request::write(Method::PATCH, path).json(&json!({ "quota": quota }));
    Ok(nodes.fetch::<Server>(&request).await?.into_body().quota)
}

impl Options {
    fn apply(&self, current: Quota) -> Quota {
        let choose = |flag: Option<Limit>, current: Option<u64>| {
            flag.map_or(current.filter(|_| !self.remove), |limit| limit.0)
        };
        Quota {
            stored_bytes: choose(self.stored_bytes, current.stored_bytes),
            channels: choose(self.channels, current.channels),
            write_bytes_per_second: choose(
                self.write_bytes_per_second,
                current.write_bytes_per_second,
            ),
        }
    }
}

fn parse_count(text: &str) -> Result<Limit, String> {
    match text {
        "none" => Ok(Limit(None)),
        _ => (text.parse().map(|count| Limit(Some(count))))
            .map_err(|_| "expected a whole number, or \"none\"".to_owned()),
    }
}

fn parse_size(text: &str) -> Result<Limit, String> {
    let with_unit = UNITS.iter().find_map(|(unit, factor)| {
        let (count, suffix) = text.split_at_checked(text.len().checked_sub(unit.len())?)?;
        let count = suffix.eq_ignore_ascii_case(unit).then_some(count)?;
        let count: u64 = count.trim_end().parse().ok()?;
        count.checked_mul(*factor)
    });
    match with_unit {
        Some(bytes) => Ok(Limit(Some(bytes))),
        None => parse_count(text)
            .map_err(|_| "expected a whole number of bytes, KB to TB, or KiB to TiB, such as 1500MB, or \"none\"".to_owned()),
    }
}

fn to_text(quota: Quota, usage: &Usage) -> String {
    let rows = [
        ("stored bytes", Some(usage.stored_bytes), quota.stored_bytes),
        ("channels", Some(usage.channels), quota.channels),
        ("messages", Some(usage.messages), None),
        ("bytes per second", None, quota.write_bytes_per_second),
    ];
    let cell = |number: Option<u64>| number.map_or("-".to_owned(), |it| it.to_string());
    let rows = rows.map(|(name, used, limit)| [name.to_owned(), cell(used), cell(limit)]);
    table(["RESOURCE", "USED", "QUOTA"], rows.into_iter())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_size_has_an_optional_unit() {
        for (text, bytes) in [("0", 0), ("5KB", 5_000), ("5kb", 5_000), ("2 GiB", 2 << 30)] {
            assert_eq!(parse_size(text), Ok(Limit(Some(bytes))));
        }
        assert_eq!(parse_size("none"), Ok(Limit(None)));
        for text in ["", "MB", "-1", "1.5GB", "5m", "99999999999TiB"] {
            assert!(parse_size(text).is_err(), "{text}");
        }
    }
}
