//! Converts the items of Slack's lists of users and conversations.

use std::collections::{BTreeSet, HashMap, HashSet};

use accord_raft::names::{ChannelName, NAME_CHARS_MAX, Username};
use serde::Deserialize;
use sha2::{Digest as _, Sha256};
use uuid::Uuid;

use super::EXTERNAL_ID_PREFIX;
use super::layout::{Kind, Layout, USER_LISTS};
use crate::error::Error;
use crate::import::archive::Archive;
use crate::import::export_file::Section;
use crate::import::record::Location;
use crate::import::slack::{Directory, separate_namesakes};

#[derive(Deserialize)]
#[serde(expecting = "a Slack user")]
struct User {
    id: String,
    name: Option<String>,
    deleted: Option<bool>,
}

#[derive(Deserialize)]
#[serde(expecting = "a Slack conversation")]
pub struct Conversation {
    pub id: String,
    name: Option<String>,
    members: Option<Vec<String>>,
    topic: Option<Text>,
    purpose: Option<Text>,
    pub is_archived: Option<bool>,
    // Other programs list every kind of conversation in `channels.json`.
    is_private: Option<bool>,
    is_group: Option<bool>,
    is_im: Option<bool>,
    is_mpim: Option<bool>,
}

#[derive(Deserialize)]
struct Text {
    value: Option<String>,
}

/// Returns the names of all users, and separately those of the deactivated ones.
pub fn read_users(
    archive: &Archive,
    layout: &Layout,
) -> Result<(Directory, HashSet<String>), Error> {
    let (mut users, mut deactivated) = (HashMap::new(), Vec::new());
    for list in USER_LISTS {
        for (_, user) in layout.list::<User>(archive, list)? {
            if user.deleted == Some(true) {
                deactivated.push(user.id.clone());
            }
            let name = user.name.filter(|name| Username::parse(name).is_ok());
            users.extend(name.map(|name| (user.id, name)));
        }
    }
    if !users.is_empty() {
        users.insert("USLACKBOT".to_owned(), "slackbot".to_owned());
    }
    let namesakes = separate_namesakes(&mut users);
    let name = |id: String| users.get(&id).cloned().unwrap_or(id);
    let deactivated = deactivated.into_iter().map(name).collect();
    let directory = Directory {
        users,
        namesakes,
        ..Directory::default()
    };
    Ok((directory, deactivated))
}

impl Conversation {
    pub fn name(&self) -> &str {
        let name = self.name.as_deref().filter(|name| !name.is_empty());
        name.unwrap_or(&self.id)
    }

    /// Describes the channel to create. Its `users` are the members, also if it is not direct.
    pub fn section(
        &self,
        listed_as: Kind,
        location: Location,
        directory: &Directory,
    ) -> Result<Section, Error> {
        if self.id.is_empty() {
            return Err(location.error("the field \"id\" is empty"));
        }
        let direct = listed_as == Kind::Direct || [self.is_im, self.is_mpim].contains(&Some(true));
        let is_private = [self.is_private, self.is_group].contains(&Some(true));
        // The name of a group conversation lists its members, and can be longer.
        let name = ChannelName::parse(format!("{:.NAME_CHARS_MAX$}", self.name()));
        let mut users = BTreeSet::new();
        for id in self.members.iter().flatten().filter(|id| !id.is_empty()) {
            let name = directory.users.get(id).unwrap_or(id);
            Username::parse(name).map_err(|cause| location.error(cause))?;
            users.insert(name.clone());
        }
        let texts = [&self.topic, &self.purpose].into_iter().flatten();
        let topic = texts
            .filter_map(|it| it.value.as_ref())
            .find(|it| !it.is_empty());
        let external_id = format!("{EXTERNAL_ID_PREFIX}{}", self.id);
        Ok(Section {
            id: Uuid::from_slice(&Sha256::digest(&external_id)[..16]).expect("16 bytes are an id"),
            name: name.map_err(|cause| location.error(cause))?.to_string(),
            private: direct || is_private || listed_as != Kind::Public,
            direct,
            users: users.into_iter().collect(),
            external_id: Some(external_id),
            topic: topic.filter(|_| !direct).cloned(),
            location,
            ..Section::default()
        })
    }
}
