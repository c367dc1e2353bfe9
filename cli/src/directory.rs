//! `accord servers` and `accord channels`, and the resolution of names to ids.

use std::io;
use std::io::IsTerminal as _;

use accord_raft::names::ServerName;
use data_encoding::HEXLOWER;
use hyper::header::HeaderMap;
use hyper::header::LINK;
use reqwest::Method;
use serde::Deserialize;
use serde::Serialize;
use sha2::Digest as _;
use sha2::Sha256;
use uuid::Uuid;

use super::error::Error;
use super::http::Request;
use super::nodes::Nodes;
use super::output::Output;
use super::output::note;
use super::output::table;

/// The largest page that a node returns.
pub const PAGE_ITEMS: usize = 1_000;
/// The maximum number of ids listed in the error for an ambiguous name.
const CANDIDATES_MAX: usize = 5;

#[derive(Debug, clap::Args)]
pub struct ServersOptions {
    /// Create a server with this name unless it exists, and print it
    #[arg(long, value_name = "NAME")]
    create: Option<String>,
    /// Create it with this permanent id of your own, or find it by that id instead of its name
    #[arg(long, value_name = "ID", requires = "create")]
    external_id: Option<String>,
    /// Create it for members only
    #[arg(long, requires = "create")]
    members_only: bool,
    /// Delete the server with this name or id, with all its channels and messages
    #[arg(long, value_name = "NAME", conflicts_with = "create")]
    delete: Option<String>,
    /// Delete without asking
    #[arg(long, requires = "delete")]
    yes: bool,
}

#[derive(Debug, clap::Args)]
pub struct ChannelsOptions {
    /// The server's name or id
    server: String,
    /// Create a channel with this name unless it exists, and print it
    #[arg(long, value_name = "NAME")]
    create: Option<String>,
    /// Create it with this permanent id of your own, or find it by that id instead of its name
    #[arg(long, value_name = "ID", requires = "create")]
    external_id: Option<String>,
    /// Delete the channel with this name or id, with all its messages
    #[arg(long, value_name = "NAME", conflicts_with = "create")]
    delete: Option<String>,
    /// Delete without asking
    #[arg(long, requires = "delete")]
    yes: bool,
}

pub async fn servers(nodes: &Nodes, output: Output, options: ServersOptions) -> Result<(), Error> {
    match options.delete {
        Some(name) => List::Servers.delete(nodes, &name, options.yes).await,
        None => {
            let creation = options.create.map(|name| Creation {
                name,
                external_id: options.external_id,
                members_only: options.members_only,
            });
            List::Servers.show(nodes, output, creation).await
        }
    }
}

pub async fn channels(
    nodes: &Nodes,
    output: Output,
    options: ChannelsOptions,
) -> Result<(), Error> {
    let list = List::Channels(List::Servers.resolve(nodes, &options.server).await?);
    match options.delete {
        Some(name) => list.delete(nodes, &name, options.yes).await,
        None => {
            let creation = options.create.map(|name| Creation {
                name,
                external_id: options.external_id,
                members_only: false,
            });
            list.show(nodes, output, creation).await
        }
    }
}

#[derive(Clone, Copy)]
pub enum List {
    Servers,
    Channels(Uuid),
}

#[derive(Deserialize, Serialize)]
struct Entry {
    id: Uuid,
    name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    server_id: Option<Uuid>,
    #[serde(skip_serializing_if = "Option::is_none")]
    external_id: Option<String>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    members_only: bool,
}

#[derive(Serialize)]
struct Creation {
    name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    external_id: Option<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    members_only: bool,
}

impl List {
    /// Resolves a name to an id. An id is returned without a lookup, because the caller may be allowed to
    /// write but not to list.
    pub async fn resolve(self, nodes: &Nodes, name_or_id: &str) -> Result<Uuid, Error> {
        self.resolve_for(nodes, name_or_id, None).await
    }

    /// Like `resolve`, but also finds the private channels of the user for whom the caller acts.
    pub async fn resolve_for(
        self,
        nodes: &Nodes,
        name_or_id: &str,
        user: Option<&str>,
    ) -> Result<Uuid, Error> {
        if let Ok(id) = name_or_id.parse::<uuid::fmt::Hyphenated>() {
            return Ok(id.into_uuid());
        }
        let noun = self.noun();
        let mut found = self.find(nodes, name_or_id, None).await?;
        if found.is_none() && user.is_some() {
            found = self.find(nodes, name_or_id, user).await?;
        }
        match found {
            Some(entry) => Ok(entry.id),
            None => Err(Error::NotFound(format!(
                "there is no {noun} \"{name_or_id}\"; `accord {noun}s` lists and creates them"
            ))),
        }
    }

    async fn show(
        self,
        nodes: &Nodes,
        output: Output,
        creation: Option<Creation>,
    ) -> Result<(), Error> {
        let Some(mut creation) = creation else {
            let entries = self.read(nodes, None, |_| true).await?;
            return output.print(&entries, || entry_table(&entries));
        };
        let found = match creation.external_id {
            Some(_) => None,
            None => self.find(nodes, &creation.name, None).await?,
        };
        let entry = match found {
            Some(entry) => entry,
            None => self.create(nodes, &mut creation).await?,
        };
        if creation.members_only && !entry.members_only {
            return Err(Error::Input(format!(
                "the server {} exists, but is not for members only; `accord settings` changes that",
                entry.id
            )));
        }
        if creation.external_id.is_some() && entry.external_id != creation.external_id {
            return Err(Error::Input(format!(
                "the node runs a version without external ids, so the {} {} has none",
                self.noun(),
                entry.id
            )));
        }
        output.print(&entry, || entry_table(std::slice::from_ref(&entry)))
    }

    async fn create(self, nodes: &Nodes, creation: &mut Creation) -> Result<Entry, Error> {
        // Send an invalid name unchanged, so that the node reports the reason.
        if let Ok(stored) = ServerName::parse(&creation.name) {
            stored.as_str().clone_into(&mut creation.name);
        }
        let name = &creation.name;
        // Every run and the Python client derive the same key, so concurrent scripts create only one entry.
        let key = HEXLOWER.encode(&Sha256::digest(format!("/{}/{name}", self.path())));
        let request = Request::post(self.path(), &key, creation);
        Ok(nodes.fetch(&request).await?.into_body())
    }

    async fn delete(self, nodes: &Nodes, name: &str, is_confirmed: bool) -> Result<(), Error> {
        let id = self.resolve(nodes, name).await?;
        let what = format!("the {} \"{name}\" and all its messages", self.noun());
        if !is_confirmed {
            confirm_deletion(&what)?;
        }
        let request = Request::write(Method::DELETE, format!("{}/{id}", self.path()));
        nodes.fetch::<()>(&request).await?;
        note(&format!("deleted {what}"));
        Ok(())
    }

    async fn find(
        self,
        nodes: &Nodes,
        name: &str,
        user: Option<&str>,
    ) -> Result<Option<Entry>, Error> {
        // Server and channel names are both stored trimmed and NFC-normalized.
        let Ok(name) = ServerName::parse(name) else {
            return Ok(None);
        };
        let mut found = self
            .read(nodes, user, |entry| entry.name == name.as_str())
            .await?;
        if found.len() <= 1 {
            return Ok(found.pop());
        }
        let ids: Vec<_> = found
            .iter()
            .take(CANDIDATES_MAX)
            .map(|entry| entry.id.to_string())
            .collect();
        let (count, noun, ids) = (found.len(), self.noun(), ids.join(", "));
        Err(Error::Input(format!(
            "{count} {noun}s are called \"{name}\"; use an id: {ids}"
        )))
    }

    async fn read(
        self,
        nodes: &Nodes,
        user: Option<&str>,
        is_wanted: impl Fn(&Entry) -> bool,
    ) -> Result<Vec<Entry>, Error> {
        let mut entries = Vec::new();
        let user = super::channel::parameter("username", user);
        let mut next = Some(format!("limit={PAGE_ITEMS}{user}"));
        while let Some(query) = next {
            let request = Request::get(format!("{}?{query}", self.path()));
            let page = nodes.fetch::<Vec<Entry>>(&request).await?;
            next = next_query(page.headers());
            entries.extend(page.into_body().into_iter().filter(&is_wanted));
        }
        Ok(entries)
    }

    pub fn path(self) -> String {
        match self {
            List::Servers => "api/servers".to_owned(),
            List::Channels(server) => format!("api/servers/{server}/channels"),
        }
    }

    fn noun(self) -> &'static str {
        match self {
            List::Servers => "server",
            List::Channels(_) => "channel",
        }
    }
}

/// Fails unless the user types `yes` at a terminal.
pub fn confirm_deletion(what: &str) -> Result<(), Error> {
    if !io::stdin().is_terminal() {
        return Err(Error::Input(format!("pass --yes to delete {what}")));
    }
    note(&format!("type \"yes\" to delete {what} permanently"));
    let mut answer = String::new();
    io::stdin().read_line(&mut answer)?;
    match answer.trim() {
        "yes" => Ok(()),
        _ => Err(Error::Input("nothing was deleted".to_owned())),
    }
}

/// Returns the query of `Link: <PATH?QUERY>; rel="next"`. The path is ignored because it lacks a proxy's
/// prefix.
pub fn next_query(headers: &HeaderMap) -> Option<String> {
    let (target, _) = headers.get(LINK)?.to_str().ok()?.split_once('>')?;
    Some(target.split_once('?')?.1.to_owned())
}

fn entry_table(entries: &[Entry]) -> String {
    table(
        ["ID", "NAME"],
        entries
            .iter()
            .map(|entry| [entry.id.to_string(), entry.name.clone()]),
    )
}
