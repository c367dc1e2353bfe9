//! Reads the export of a Slack workspace, one conversation at a time.
//!
//! Invariant: a folder becomes a public channel only if `channels.json` lists it as public, and no other list has it.

mod layout;
mod lists;

use std::collections::{HashMap, HashSet};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use accord_raft::machine::directory::blocks::DIRECT_USERS_MAX;
use accord_raft::machine::directory::settings::TOPIC_CHARS_MAX;
use serde::Deserialize;
use serde::de::IgnoredAny;
use uuid::Uuid;

use super::archive::Archive;
use super::builder::{Builder, Settings};
use super::export_file::{Export, Loaded, Loader, Section};
use super::file::Input;
use super::json;
use super::members::{Roles, has_token};
use super::record::{Contents, Location};
use super::report::{Remark, Remarks};
use super::slack::{self, Converter, Directory};
use crate::error::Error;
use crate::export::rules::Rule;
use layout::{CONVERSATION_LISTS, Layout, parse_list};
use lists::Conversation;

/// Precedes Slack's id in a channel's external id, by which any caller's next import finds the channel.
pub const EXTERNAL_ID_PREFIX: &str = "slack:";

struct Workspace {
    archive: Archive,
    directory: Rc<Directory>,
    deactivated: HashSet<String>,
    channels: HashMap<Uuid, Source>,
}

struct Source {
    days: Vec<&'static str>,
    remark: Option<Remark>,
}

#[derive(Deserialize)]
#[serde(expecting = "a Slack message")]
struct Message {
    #[serde(rename = "ts")]
    _ts: IgnoredAny,
}

pub fn read_zip(file: File, settings: Settings<'_>) -> Result<Input, Error> {
    read(Archive::of_zip(file)?, false, settings)
}

/// Reads the folder of a workspace, or that of one channel together with the lists beside it.
pub fn read_folder(path: &Path, settings: Settings<'_>) -> Result<Input, Error> {
    let path = path.canonicalize()?;
    let archive = Archive::of_folder(&path, vec![PathBuf::new()])?;
    let layout = Layout::of(&archive)?;
    match path.parent().zip(path.file_name()) {
        Some((parent, name)) if layout.root.is_none() && layout.days.contains_key("") => {
            let lists = layout::list_names().filter(|list| parent.join(list).exists());
            let selected = lists.map(PathBuf::from).chain([name.into()]).collect();
            read(Archive::of_folder(parent, selected)?, true, settings)
        }
        _ => read(archive, false, settings),
    }
}

fn read(archive: Archive, is_one_channel: bool, settings: Settings<'_>) -> Result<Input, Error> {
    let mut layout = Layout::of(&archive)?;
    let (mut directory, deactivated) = lists::read_users(&archive, &layout)?;
    let mut listed = read_conversations(&archive, &mut layout, &directory)?;
    for (id, section, _) in listed.iter().filter(|(_, section, _)| !section.private) {
        directory
            .public_channels
            .insert(id.clone(), section.name.clone());
    }
    // Slack lists many direct conversations that were never used.
    listed.retain(|(_, section, source)| {
        !(source.days.is_empty() && (section.direct || is_one_channel))
    });
    let workspace = Workspace {
        archive,
        directory: Rc::new(directory),
        deactivated,
        channels: HashMap::new(),
    };
    if listed.is_empty() {
        return workspace
            .into_messages(layout, settings)
            .map(Input::Messages);
    }
    for folder in layout.days.keys() {
        let folder = if folder.is_empty() { "./" } else { folder };
        layout
            .remarks
            .add(Remark::UnlistedFolder, Location::file(folder));
    }
    workspace
        .into_export(listed, layout.remarks, settings)
        .map(Input::Export)
}

/// A conversation, with its id in Slack.
type Listed = (String, Section, Source);

/// Reads the lists of conversations, and removes their folders from `layout`.
fn read_conversations(
    archive: &Archive,
    layout: &mut Layout,
    directory: &Directory,
) -> Result<Vec<Listed>, Error> {
    let (mut listed, mut ids, mut owners) = (Vec::new(), HashSet::new(), HashMap::new());
    for (list, kind) in CONVERSATION_LISTS {
        for (location, conversation) in layout.list::<Conversation>(archive, list)? {
            let section = conversation.section(kind, location, directory)?;
            if !ids.insert(section.id) {
                continue;
            }
            let mut days = Vec::new();
            for folder in layout.folders(conversation.name(), &conversation.id) {
                if let Some(other) = owners.insert(folder, location) {
                    return Err(location.error(format!(
                        "the folder {folder} also belongs to {other}; remove one of the two items"
                    )));
                }
                days.extend(&layout.days[folder]);
            }
            let remark = (conversation.is_archived == Some(true)).then_some(Remark::Archived);
            listed.push((conversation.id, section, Source { days, remark }));
        }
    }
    layout.days.retain(|folder, _| !owners.contains_key(folder));
    Ok(listed)
}

impl Workspace {
    fn into_export(
        mut self,
        listed: Vec<Listed>,
        remarks: Remarks,
        settings: Settings<'_>,
    ) -> Result<Export, Error> {
        let (mut channels, mut parties) = (Vec::new(), HashSet::new());
        for (_, mut section, mut source) in listed {
            // The same users have only one direct conversation.
            if section.direct
                && !(self.fits_direct(&section, &source, settings)?
                    && parties.insert(section.users.clone()))
            {
                (section.direct, source.remark) = (false, Some(Remark::DirectAsPrivate));
            }
            if let Some(topic) = &mut section.topic {
                let text = slack::plain_text(topic, &Converter::new(&self.directory));
                *topic = format!("{text:.TOPIC_CHARS_MAX$}");
            }
            self.channels.insert(section.id, source);
            channels.push(section);
        }
        Ok(Export {
            loader: Box::new(self),
            server: Some(Section::default()),
            channels,
            remarks,
        })
    }

    /// Reads a single folder that no list describes. The user must then choose its destination.
    fn into_messages(self, mut layout: Layout, settings: Settings<'_>) -> Result<Contents, Error> {
        let cause = match layout.days.pop_first() {
            Some((_, days)) if layout.days.is_empty() => {
                let mut contents = self.read_days(&days, settings)?;
                contents.remarks.merge(layout.remarks);
                return Ok(contents);
            }
            Some(_) => "channels.json is missing or empty; import each channel's folder alone",
            None => {
                "found no Slack export in JSON format; if this is an archive or a workbook of another kind, \
                 unpack it, or save it as CSV"
            }
        };
        Err(Error::Input(cause.to_owned()))
    }

    fn fits_direct(
        &self,
        section: &Section,
        source: &Source,
        settings: Settings<'_>,
    ) -> Result<bool, Error> {
        let fits = (1..=DIRECT_USERS_MAX).contains(&section.users.len());
        if !fits || has_token() {
            return Ok(fits);
        }
        // Without a token, only the conversation's users can be authors. In Slack, bots can too.
        let records = self.read_days(&source.days, settings)?.records;
        Ok(records
            .iter()
            .all(|it| section.users.contains(&it.username)))
    }

    /// Reads all days together, because replies, edits and deletions refer to other days.
    fn read_days(&self, days: &[&'static str], settings: Settings<'_>) -> Result<Contents, Error> {
        let texts = self.archive.read(days)?;
        let mut items = Vec::new();
        for (path, text) in days.iter().zip(&texts) {
            // This rejects any other list before its items take memory.
            parse_list::<Message>(path, text)?;
            items.extend(parse_list(path, text)?);
        }
        let mut builder = Builder::new(settings);
        builder.slack = Converter::new(&self.directory);
        json::add_all(items, &mut builder)?;
        builder.finish()
    }
}

impl Loader for Workspace {
    fn load(&mut self, section: &Section, settings: Settings<'_>) -> Result<Loaded, Error> {
        let source = &self.channels[&section.id];
        let mut contents = self.read_days(&source.days, settings)?;
        for record in &mut contents.records {
            record.is_history = true;
            // With `reply_to`, every message of a thread would quote its root.
            record.parent = None;
        }
        if let Some(remark) = source.remark {
            contents.remarks.add(remark, section.location);
        }
        let mut roles = Roles::of(section);
        for name in section
            .users
            .iter()
            .filter(|it| !self.deactivated.contains(*it))
        {
            roles.add_member(Rule {
                username: name.clone(),
                allow: None,
                banned: false,
            });
        }
        Ok(Loaded {
            contents,
            roles,
            state: Vec::new(),
        })
    }
}

#[cfg(test)]
mod tests;
