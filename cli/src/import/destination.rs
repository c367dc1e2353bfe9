//! Finds or creates the server and the channels that receive an export.
//!
//! Invariant: the messages of a private channel are written only to a channel that the cluster reports as private.
//! Those of a server for members only are written only to such a server.

use std::collections::BTreeSet;
use std::collections::HashMap;
use std::collections::HashSet;

use accord_raft::names::ChannelName;
use data_encoding::HEXLOWER;
use reqwest::Method;
use serde::Deserialize;
use serde::Serialize;
use serde::de::IgnoredAny;
use serde_json::json;
use serde_json::value::RawValue;
use sha2::Digest as _;
use sha2::Sha256;
use uuid::Uuid;

use super::export_file::Section;
use super::members::has_token;
use super::record::as_history;
use super::retention::Policy;
use super::workspace::EXTERNAL_ID_PREFIX;
use crate::channel::Channel;
use crate::channel::author_query;
use crate::directory::List;
use crate::error::Error;
use crate::export::is_unknown_path;
use crate::export::read_list;
use crate::export::rules::is_refused;
use crate::http::Request;
use crate::nodes::Nodes;
use crate::output::note;

/// An exported channel, and its destination.
pub struct Assignment {
    pub section: Section,
    /// The name of the channel to create.
    name: String,
    /// The channel, if it is known to exist.
    pub existing: Option<Uuid>,
}

/// A server or a channel of the cluster.
#[derive(Deserialize)]
pub struct Entry {
    id: Uuid,
    pub server_id: Option<Uuid>,
    name: String,
    #[serde(default)]
    private: bool,
    #[serde(default)]
    members_only: bool,
    /// The users of a direct conversation.
    #[serde(default)]
    pub users: BTreeSet<String>,
    agent: Option<String>,
    external_id: Option<String>,
    pub retention: Option<Policy>,
    pub effective_retention: Option<Policy>,
    topic: Option<IgnoredAny>,
    data: Option<IgnoredAny>,
}

#[derive(Serialize)]
struct Creation<'a> {
    name: &'a str,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    private: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    external_id: Option<&'a str>,
}

#[derive(Serialize)]
struct Description<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    topic: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    data: Option<&'a RawValue>,
}

/// Selects the exported channel that the command line names. An export of one channel may get any name.
pub async fn assign_one(
    nodes: &Nodes,
    server: Option<Uuid>,
    sections: &[Section],
    name_or_id: &str,
) -> Result<Assignment, Error> {
    let id = name_or_id.parse::<uuid::fmt::Hyphenated>().ok();
    let id = id.map(uuid::fmt::Hyphenated::into_uuid);
    let is_named =
        |it: &&Section| sections.len() == 1 || it.name == name_or_id || Some(it.id) == id;
    let section = match sections.iter().filter(is_named).collect::<Vec<_>>()[..] {
        [section] => section,
        [] => {
            return Err(Error::NotFound(format!(
                "the export has no channel \"{name_or_id}\""
            )));
        }
        [one, other, ..] => {
            return Err(Error::Input(format!(
                "the export has several channels called \"{name_or_id}\"; use an id, such as {} or {}",
                one.id, other.id
            )));
        }
    };
    if id == Some(section.id) || is_from_slack(&section.external_id) && section.name == name_or_id {
        return Ok(
            assign_all(nodes, server, sections, |it| it.id == section.id)
                .await?
                .remove(0),
        );
    }
    let existing = match server {
        Some(server) => optional(List::Channels(server).resolve(nodes, name_or_id).await)?,
        None => None,
    };
    Ok(Assignment {
        section: section.clone(),
        name: name_or_id.to_owned(),
        existing,
    })
}

/// Assigns each exported channel to the one with its id, or else to the only one with its name. A private channel
/// is never assigned by name, because a channel with that name may have other members. A direct conversation is
/// assigned by its users. The id of a channel from Slack is its external id.
pub async fn assign_all(
    nodes: &Nodes,
    server: Option<Uuid>,
    sections: &[Section],
    is_wanted: impl Fn(&Section) -> bool,
) -> Result<Vec<Assignment>, Error> {
    let entries: Vec<Entry> = match server {
        Some(server) => read_list(nodes, &List::Channels(server).path()).await?,
        None => Vec::new(),
    };
    let ids: HashSet<_> = entries.iter().map(|entry| entry.id).collect();
    // For each name: the number of exported channels, and the public channels of the server.
    let mut by_name: HashMap<&str, (usize, Vec<Uuid>)> = HashMap::new();
    for section in sections {
        by_name.entry(&section.name).or_default().0 += 1;
    }
    for entry in entries.iter().filter(|entry| !entry.private) {
        by_name.entry(&entry.name).or_default().1.push(entry.id);
    }
    let direct = entries.iter().filter(|entry| !entry.users.is_empty());
    let by_users: HashMap<_, _> = direct
        .map(|entry| ((entry.users.clone(), entry.agent.clone()), entry.id))
        .collect();
    let by_slack_id: HashMap<_, _> = entries
        .iter()
        .filter(|entry| is_from_slack(&entry.external_id))
        .filter_map(|entry| Some((entry.external_id.as_ref()?, entry.id)))
        .collect();
    let from_slack: HashSet<Uuid> = by_slack_id.values().copied().collect();
    let assign = |section: &Section| {
        let imported = section
            .external_id
            .as_ref()
            .and_then(|id| by_slack_id.get(id));
        let namesake = match by_name.get(section.name.as_str()) {
            _ if section.direct => by_users
                .get(&(
                    BTreeSet::from_iter(section.users.clone()),
                    section.agent.clone(),
                ))
                .copied(),
            Some((1, ids)) if ids.len() == 1 && !section.private => Some(ids[0]),
            _ => None,
        };
        // In Slack, a new channel can take the name of a renamed one.
        let namesake =
            namesake.filter(|id| !(is_from_slack(&section.external_id) && from_slack.contains(id)));
        Assignment {
            section: section.clone(),
            name: section.name.clone(),
            existing: ids.get(&section.id).or(imported).copied().or(namesake),
        }
    };
    Ok(sections
        .iter()
        .filter(|it| is_wanted(it))
        .map(assign)
        .collect())
}

fn is_from_slack(external_id: &Option<String>) -> bool {
    matches!(external_id, Some(id) if id.starts_with(EXTERNAL_ID_PREFIX))
}

/// Fails if the name of a new channel is too short for the cluster. A node validates the name first, and then finds
/// that the request's server does not exist.
pub async fn check_names(nodes: &Nodes, assignments: &[Assignment]) -> Result<(), Error> {
    let new = assignments
        .iter()
        .filter(|it| it.existing.is_none() && !it.section.direct);
    let Some(name) = new.map(|it| &it.name).min_by_key(|it| it.chars().count()) else {
        return Ok(());
    };
    ChannelName::parse(name).map_err(|cause| Error::Input(cause.to_string()))?;
    let request = Request::write(Method::POST, List::Channels(Uuid::nil()).path());
    match nodes
        .fetch::<IgnoredAny>(&request.json(&json!({ "name": name })))
        .await
    {
        Err(error) if error.status() == Some(400) => Err(Error::Input(format!(
            "the channel \"{name}\": {error} Set limits.name_chars_min or ACCORD_NAME_CHARS_MIN to 1 on the nodes."
        ))),
        Ok(_) | Err(_) => Ok(()),
    }
}

/// Fails if the destination lacks the agent of a new direct conversation. A new server has only the configured agents.
pub async fn check_agents(
    nodes: &Nodes,
    server: Option<Uuid>,
    assignments: &[Assignment],
) -> Result<(), Error> {
    let new = assignments
        .iter()
        .filter(|it| it.existing.is_none() && it.section.direct);
    let mut missing: BTreeSet<_> = new.filter_map(|it| it.section.agent.as_deref()).collect();
    if missing.is_empty() {
        return Ok(());
    }
    let path = match server {
        Some(server) => format!("{}/{server}/agents", List::Servers.path()),
        None => "/api/agents".to_owned(),
    };
    let agents: Vec<serde_json::Value> = nodes.fetch(&Request::get(path)).await?.into_body();
    missing.retain(|name| agents.iter().all(|it| it["name"] != *name));
    if missing.is_empty() {
        return Ok(());
    }
    let names = Vec::from_iter(missing).join(", ");
    Err(Error::Input(format!(
        "the export has conversations with agents that the destination lacks ({names}); create the server if it is \
         new, and define them first"
    )))
}

/// Converts the error for an unknown name into `None`.
pub fn optional(found: Result<Uuid, Error>) -> Result<Option<Uuid>, Error> {
    match found {
        Err(Error::NotFound(_)) => Ok(None),
        found => found.map(Some),
    }
}

/// Creates a server or a channel. Every run derives the same key, and so gets the same one.
///
/// It gets the exported external id, unless the caller may not set one, or a new name makes it a copy.
pub async fn create(
    nodes: &Nodes,
    list: List,
    name: &str,
    section: &Section,
) -> Result<Uuid, Error> {
    let path = list.path();
    let key = HEXLOWER.encode(&Sha256::digest(format!(
        "import/{path}/{}/{name}",
        section.id
    )));
    let mut creation = Creation {
        name,
        private: section.private,
        external_id: section
            .external_id
            .as_deref()
            .filter(|_| name == section.name),
    };
    loop {
        let request = as_history(Request::post(&path, &key, &creation));
        match nodes.fetch::<Entry>(&request).await {
            Err(error) if is_refused(&error) && creation.external_id.take().is_some() => {
                note(&format!("\"{name}\" does not get its external id: {error}"));
            }
            created => return Ok(created?.into_body().id),
        }
    }
}

/// Makes an unused server one for members only, if the exported one is. Fails if it stays open.
pub async fn restrict(nodes: &Nodes, server: Uuid, section: &Section) -> Result<(), Error> {
    let path = format!("{}/{server}", List::Servers.path());
    if !section.members_only
        || server == section.id
        || Entry::read(nodes, &path).await?.members_only
    {
        return Ok(());
    }
    if !has_channels(nodes, server).await? {
        let request = Request::write(Method::PATCH, path).json(&json!({ "members_only": true }));
        if nodes
            .fetch::<Entry>(&request)
            .await?
            .into_body()
            .members_only
        {
            return Ok(());
        }
    }
    Err(section.location.error(
        "the exported server is for members only, but the destination is not; import it under a new name, or run \
         `accord settings --members-only true`"
            .to_owned(),
    ))
}

/// Returns the direct conversation of these users, and creates it if necessary.
async fn open_direct(nodes: &Nodes, server: Uuid, section: &Section) -> Result<Uuid, Error> {
    let users = &section.users;
    let mut body = json!({ "users": users });
    if let Some(agent) = &section.agent {
        body["agent"] = json!(agent);
    }
    // Without a token, only the conversation's current users can be authors.
    if !section.former_users.is_empty() && has_token() {
        body["former_users"] = json!(section.former_users);
    }
    let acting = author_query(users.first().map(String::as_str));
    let path = format!("{}/{server}/direct{acting}", List::Servers.path());
    let request = as_history(Request::write(Method::POST, path)).json(&body);
    Ok(nodes.fetch::<Entry>(&request).await?.into_body().id)
}

/// Gives a server or a channel the exported topic and data, unless it has its own.
pub async fn describe(nodes: &Nodes, path: &str, section: &Section) -> Result<(), Error> {
    let entry = Entry::read(nodes, path).await?;
    let description = Description {
        topic: section.topic.as_deref().filter(|_| entry.topic.is_none()),
        data: section.data.as_deref().filter(|_| entry.data.is_none()),
    };
    if description.topic.is_some() || description.data.is_some() {
        let request = Request::write(Method::PATCH, path).json(&description);
        let updated = nodes.fetch::<IgnoredAny>(&request).await;
        updated
            .map_err(|error| error.context(format!("{}: the topic and data", section.location)))?;
    }
    Ok(())
}

pub async fn has_channels(nodes: &Nodes, server: Uuid) -> Result<bool, Error> {
    let channels: Vec<IgnoredAny> = read_list(nodes, &List::Channels(server).path()).await?;
    Ok(!channels.is_empty())
}

impl Entry {
    pub async fn read(nodes: &Nodes, path: &str) -> Result<Entry, Error> {
        Ok(nodes.fetch(&Request::get(path)).await?.into_body())
    }
}

impl Assignment {
    /// Returns the destination, and creates it if necessary.
    pub async fn open<'a>(&self, nodes: &'a Nodes, server: Uuid) -> Result<Channel<'a>, Error> {
        let id = match self.existing {
            Some(id) => id,
            None if self.section.direct => open_direct(nodes, server, &self.section).await?,
            None => create(nodes, List::Channels(server), &self.name, &self.section).await?,
        };
        let channel = Channel::new(nodes, server, id);
        if self.section.private {
            let entry = Entry::read(nodes, &channel.path).await?;
            if !entry.private {
                return Err(self.section.location.error(format!(
                    "the exported channel is private, but \"{}\" is public; import it under a new name",
                    entry.name
                )));
            }
        }
        Ok(channel)
    }

    /// Whether an import of the same Slack channel has created the destination.
    pub async fn mirrors_slack(&self, channel: &Channel<'_>) -> Result<bool, Error> {
        let id = &self.section.external_id;
        Ok(is_from_slack(id)
            && (self.section.direct
                || Entry::read(channel.nodes, &channel.path).await?.external_id == *id))
    }

    /// Fails if the cluster is too old for a private channel. It would create a public one instead.
    pub async fn check_support(&self, nodes: &Nodes) -> Result<(), Error> {
        if !self.section.private || self.existing.is_some() {
            return Ok(());
        }
        let nowhere = Channel::new(nodes, Uuid::nil(), Uuid::nil());
        let request = Request::get(format!("{}/members", nowhere.path));
        match nodes.fetch::<IgnoredAny>(&request).await {
            Err(error) if is_unknown_path(&error) => Err(self.section.location.error(format!(
                "the exported channel is private, but {} runs a version without private channels",
                nodes.current().url
            ))),
            Ok(_) | Err(_) => Ok(()),
        }
    }
}
