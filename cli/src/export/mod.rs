//! `accord export`: writes a channel or a server as JSON Lines. docs/internals/export-format.md specifies the lines.
//!
//! A backup is restored into a temporary node, which is then read like a cluster.
//!
//! Invariants:
//! - Memory does not grow with the number of messages.
//! - A channel's messages, reactions and state are those at one position.
//! - Only a complete export has the `end` line.

mod backup;
mod cut;
mod history;
mod lines;
pub mod rules;
pub mod state;

use serde::Deserialize;
use serde::Serialize;
use serde::de::DeserializeOwned;
use uuid::Uuid;

use super::Arguments;
use super::channel::Channel;
use super::directory::List;
use super::directory::PAGE_ITEMS;
use super::directory::next_query;
use super::error::Error;
use super::http::Request;
use super::nodes::Nodes;
use super::output::counted;
use super::output::note;
use crate::secrets::token_from_environment;
use lines::Lines;
use lines::Object;

/// The version of the export format. Added fields do not change it.
pub const FORMAT: u64 = 1;

#[derive(Debug, clap::Args)]
pub struct Options {
    /// The server's name or id
    server: String,
    /// The channel's name or id [default: all channels]
    channel: Option<String>,
    #[command(flatten)]
    backup: backup::Source,
}

/// The server, and the channel unless all are exported.
#[derive(Clone, Copy)]
struct Scope {
    server: Uuid,
    channel: Option<Uuid>,
}

#[derive(Deserialize)]
struct Listed {
    id: Uuid,
    name: String,
}

#[derive(Serialize)]
#[serde(tag = "type", rename = "end")]
struct End {
    /// The channels that were listed, but could not be read.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    skipped: Vec<Uuid>,
}

pub fn run(arguments: Arguments<Options>) -> Result<(), Error> {
    match &arguments.own.backup.from {
        Some(target) => backup::export(target, &arguments.own),
        None => arguments
            .execute(async |nodes, _, options| write(nodes, options.resolve(nodes).await?).await),
    }
}

/// Reads all pages of a list.
pub async fn read_list<T: DeserializeOwned>(nodes: &Nodes, path: &str) -> Result<Vec<T>, Error> {
    let mut items = Vec::new();
    // The link to the next page repeats the path's own parameters.
    let (path, mut next) = match path.split_once('?') {
        Some((path, query)) => (path, Some(format!("limit={PAGE_ITEMS}&{query}"))),
        None => (path, Some(format!("limit={PAGE_ITEMS}"))),
    };
    while let Some(query) = next {
        let request = Request::get(format!("{path}?{query}"));
        let page = nodes.fetch::<Vec<T>>(&request).await?;
        next = next_query(page.headers());
        items.extend(page.into_body());
    }
    Ok(items)
}

/// Returns whether the node is too old for the request's route.
pub fn is_unknown_path(error: &Error) -> bool {
    matches!(error, Error::Rejected(problem) if problem.kind == "/problems/unknown-path")
}

impl Options {
    async fn resolve(&self, nodes: &Nodes) -> Result<Scope, Error> {
        let server = List::Servers.resolve(nodes, &self.server).await?;
        let channel = match &self.channel {
            Some(name) => Some(List::Channels(server).resolve(nodes, name).await?),
            None => None,
        };
        Ok(Scope { server, channel })
    }
}

async fn write(nodes: &Nodes, scope: Scope) -> Result<(), Error> {
    let mut lines = Lines::default();
    lines.add(&format!(r#"{{"type":"export","format":{FORMAT}}}"#))?;
    let (mut channels, mut messages, mut skipped) = (0, 0, Vec::new());
    let mut has_rules = true;
    if let Some(id) = scope.channel {
        let channel = Channel::new(nodes, scope.server, id);
        (channels, messages) = (
            1,
            write_channel(&channel, &mut lines, &mut has_rules).await?,
        );
    } else {
        let path = format!("{}/{}", List::Servers.path(), scope.server);
        let mut server: Object = nodes.fetch(&Request::get(&path)).await?.into_body();
        has_rules = rules::add(nodes, &path, &[], &mut server).await?;
        lines.add_object("server", &server)?;
        for Listed { id, name } in read_list(nodes, &List::Channels(scope.server).path()).await? {
            let (channel, before) = (Channel::new(nodes, scope.server, id), lines.count());
            match write_channel(&channel, &mut lines, &mut has_rules).await {
                Ok(count) => (channels, messages) = (channels + 1, messages + count),
                // The caller may list the channel but not read it, or it has just been deleted.
                Err(error)
                    if matches!(error.status(), Some(403 | 404)) && lines.count() == before =>
                {
                    note(&format!("skipped the channel \"{name}\" ({id}): {error}"));
                    skipped.push(id);
                }
                Err(error) => return Err(error.context(format!("the channel \"{name}\""))),
            }
        }
    }
    lines.add(&serde_json::to_string(&End { skipped })?)?;
    lines.flush()?;
    if !has_rules && token_from_environment().is_some() {
        note("only the grants and bans of members are exported; the others need the right manage");
    }
    note(&format!(
        "exported {} of {}",
        counted(messages, "message"),
        counted(channels, "channel")
    ));
    Ok(())
}

/// Returns the number of messages. Clears `has_rules` if the caller may not read the grants and bans.
async fn write_channel(
    channel: &Channel<'_>,
    lines: &mut Lines,
    has_rules: &mut bool,
) -> Result<u64, Error> {
    let (nodes, cut) = (channel.nodes, history::read(channel).await?);
    let mut settings: Object = nodes.fetch(&Request::get(&channel.path)).await?.into_body();
    let members: Vec<Object> = match read_list(nodes, &format!("{}/members", channel.path)).await {
        // A cluster without members has no private channels either.
        Err(error) if is_unknown_path(&error) || error.status() == Some(501) => Vec::new(),
        members => members?,
    };
    *has_rules &= rules::add(nodes, &channel.path, &members, &mut settings).await?;
    lines.add_object("channel", &settings)?;
    for member in &members {
        lines.add_object("member", member)?;
    }
    cut.write(lines)
}
