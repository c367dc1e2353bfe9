//! Reads the output of `accord export`, one channel at a time.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::io;
use std::io::BufRead;
use std::io::Read as _;
use std::io::Seek;
use std::io::SeekFrom;

use accord_raft::machine::channel::{InvalidTransaction, STATE_KEY_BYTES_MAX};
use accord_raft::names::ChannelName;
use accord_raft::names::ReactionKey;
use accord_raft::names::Username;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::value::RawValue;
use uuid::Uuid;

use super::builder::Settings;
use super::json::syntax_error;
use super::members::Roles;
use super::parts;
use super::record::Contents;
use super::record::DELETED_TEXT;
use super::record::Form;
use super::record::Location;
use super::record::Record;
use super::references;
use super::report::Remark;
use super::report::Remarks;
use super::retention::Policy;
use super::time;
use crate::error::Error;
use crate::export::FORMAT;
use crate::export::rules::Rule;
use crate::export::state::StateLine;
use crate::quota::Quota;
use accord_common::config::Limits;
use accord_common::data::parse_value;

/// Fits the line of a server with millions of grants.
const LINE_BYTES_MAX: u64 = 512 << 20;
const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

pub trait Source: BufRead + Seek {}

impl<T: BufRead + Seek> Source for T {}

/// The storage of an export's channels.
pub trait Loader {
    /// Reads and validates a channel.
    fn load(&mut self, section: &Section, settings: Settings<'_>) -> Result<Loaded, Error>;
}

/// An export of Accord or of a Slack workspace.
pub struct Export {
    pub loader: Box<dyn Loader>,
    /// Present if the whole server was exported.
    pub server: Option<Section>,
    pub channels: Vec<Section>,
    /// The remarks that belong to no channel.
    pub remarks: Remarks,
}

/// The lines of one channel.
pub struct Loaded {
    pub contents: Contents,
    pub roles: Roles,
    /// In order of key, with compact values.
    pub state: Vec<StateLine>,
}

/// The line of a server or a channel.
#[derive(Clone, Default, Deserialize)]
pub struct Section {
    pub id: Uuid,
    pub name: String,
    #[serde(default)]
    pub private: bool,
    #[serde(default)]
    pub direct: bool,
    /// The users of a direct conversation.
    #[serde(default)]
    pub users: Vec<String>,
    /// Those of `users` who have been removed from the server.
    #[serde(default)]
    pub former_users: Vec<String>,
    #[serde(default)]
    pub members_only: bool,
    pub external_id: Option<String>,
    /// The agent with which a direct conversation was opened.
    pub agent: Option<String>,
    pub topic: Option<String>,
    pub data: Option<Box<RawValue>>,
    pub server_id: Option<Uuid>,
    pub retention: Option<Policy>,
    pub effective_retention: Option<Policy>,
    pub quota: Option<Quota>,
    /// The grants and bans of users who are not members.
    #[serde(default)]
    pub grants: Vec<Rule>,
    #[serde(default)]
    pub bans: Vec<Rule>,
    #[serde(skip)]
    pub location: Location,
}

#[derive(Deserialize)]
struct Typed {
    #[serde(rename = "type")]
    kind: String,
}

#[derive(Deserialize)]
struct Header {
    format: u64,
}

#[derive(Deserialize)]
struct End {
    #[serde(default)]
    skipped: Vec<IgnoredAny>,
}

#[derive(Deserialize)]
struct Message {
    id: String,
    seq: u64,
    timestamp: u64,
    username: String,
    message: String,
    reply_to: Option<String>,
    thread: Option<u64>,
    supersedes: Option<u64>,
    data: Option<Box<RawValue>>,
    #[serde(default)]
    mentions: Vec<String>,
    #[serde(default)]
    parts: Vec<parts::ExportedPart>,
    agent: Option<IgnoredAny>,
    edited_at: Option<IgnoredAny>,
    #[serde(default)]
    reactions: Vec<Count>,
    #[serde(default)]
    deleted: bool,
    #[serde(default)]
    streaming: bool,
    #[serde(default)]
    interrupted: bool,
}

#[derive(Deserialize)]
struct Count {
    count: usize,
}

#[derive(Deserialize)]
struct Reaction {
    seq: u64,
    key: String,
    username: String,
    on: bool,
}

struct Reader {
    source: Box<dyn Source>,
    text: Vec<u8>,
    line: usize,
    /// The offset of the next line.
    offset: u64,
    /// The `line` and `offset` after the line of each channel.
    starts: BTreeMap<Uuid, (usize, u64)>,
}

/// Returns whether a file that begins with these bytes is an export.
pub fn is_export(start: &[u8]) -> bool {
    /// Far longer than the first line of an export.
    const SNIFFED_BYTES: usize = 1_024;
    let start = &start[..start.len().min(SNIFFED_BYTES)];
    let start = start.strip_prefix(BYTE_ORDER_MARK).unwrap_or(start);
    let first = start.trim_ascii_start().split(|byte| *byte == b'\n').next();
    serde_json::from_slice::<Typed>(first.unwrap_or_default()).is_ok_and(|it| it.kind == "export")
}

impl Export {
    /// Finds the channels, and checks that the export is complete.
    pub fn open(source: Box<dyn Source>) -> Result<Export, Error> {
        let mut reader = Reader {
            source,
            text: Vec::new(),
            line: 0,
            offset: 0,
            starts: BTreeMap::new(),
        };
        let (mut server, mut channels) = (None, Vec::<Section>::new());
        let (mut is_open, mut is_in_channel) = (false, false);
        let mut remarks = Remarks::default();
        while let Some(kind) = reader.next()? {
            match (kind.as_str(), is_open) {
                ("export", false) => match reader.parse::<Header>()?.format {
                    FORMAT => is_open = true,
                    format => {
                        return Err(reader.error(format!(
                            "the export has format {format}, which needs a newer version of accord"
                        )));
                    }
                },
                ("export", true) => break,
                ("end", true) => {
                    for _ in reader.parse::<End>()?.skipped {
                        remarks.add(Remark::NotExported, Location::line(reader.line));
                    }
                    (is_open, is_in_channel) = (false, false);
                }
                ("server", true) => server = Some(reader.section()?),
                ("channel", true) => {
                    let section = reader.section()?;
                    let start = (reader.line, reader.offset);
                    if reader.starts.insert(section.id, start).is_some() {
                        return Err(reader.error("the file has this channel twice"));
                    }
                    channels.push(section);
                    is_in_channel = true;
                }
                ("member" | "state" | "message" | "reaction", true) if is_in_channel => {}
                _ => {
                    return Err(reader.error(format!(
                        "a line of the type \"{kind:.40}\" is not expected here"
                    )));
                }
            }
        }
        match is_open {
            true => {
                Err(reader.error("the export is incomplete, because its \"end\" line is missing"))
            }
            false => Ok(Export {
                loader: Box::new(reader),
                server,
                channels,
                remarks,
            }),
        }
    }
}

impl Loader for Reader {
    fn load(&mut self, section: &Section, settings: Settings<'_>) -> Result<Loaded, Error> {
        (self.line, self.offset) = self.starts[&section.id];
        self.source.seek(SeekFrom::Start(self.offset))?;
        let (mut contents, mut roles, mut counts) =
            (Contents::default(), Roles::of(section), Vec::new());
        let mut state = BTreeMap::new();
        while let Some(kind) = self.next()? {
            let location = Location::line(self.line);
            match kind.as_str() {
                "member" => {
                    let member = self.parse()?;
                    self.check_rule(&member)?;
                    roles.add_member(member);
                }
                "message" => {
                    let message: Message = self.parse()?;
                    counts.push(
                        message
                            .reactions
                            .iter()
                            .fold(0, |sum, it| it.count.saturating_add(sum)),
                    );
                    message.add(location, settings.keeps_times, &mut contents)?;
                }
                "state" => {
                    let StateLine { key, value } = self.parse()?;
                    if !(1..=STATE_KEY_BYTES_MAX).contains(&key.len()) {
                        return Err(location.error(InvalidTransaction::KeySize));
                    }
                    let value = parse_value(&value)
                        .map_err(|error| location.error(error.about("the value")))?;
                    if state.insert(key, RawValue::from_string(value)?).is_some() {
                        return Err(location.error("the channel has this key twice"));
                    }
                }
                "reaction" => self.parse::<Reaction>()?.apply(location, &mut contents)?,
                _ => break,
            }
        }
        let Contents {
            records, remarks, ..
        } = &mut contents;
        for (record, count) in records.iter().zip(counts) {
            if record
                .reactions
                .iter()
                .map(|(_, users)| users.len())
                .sum::<usize>()
                < count
            {
                remarks.add(Remark::Reactions, record.location);
            }
        }
        time::check_order(records)?;
        references::link(records, remarks)?;
        let state = state
            .into_iter()
            .map(|(key, value)| StateLine { key, value });
        Ok(Loaded {
            contents,
            roles,
            state: state.collect(),
        })
    }
}

impl Message {
    fn add(
        self,
        location: Location,
        keeps_times: bool,
        contents: &mut Contents,
    ) -> Result<(), Error> {
        if let Some(last) = contents
            .records
            .last()
            .filter(|last| last.seq >= Some(self.seq))
        {
            return Err(location.error(format!(
                "the seq must be higher than that of {}",
                last.location
            )));
        }
        if self.username.is_empty() {
            return Err(location.error("the field \"username\" is empty"));
        }
        for (field, remark) in [
            (self.agent, Remark::Agent),
            (self.edited_at, Remark::Edited),
        ] {
            if field.is_some() {
                contents.remarks.add(remark, location);
            }
        }
        let size = self.message.len() + self.data.as_ref().map_or(0, |data| data.get().len());
        let is_blank = self.data.is_none() && self.message.trim().is_empty();
        let form = match self {
            Message { deleted: true, .. } => Form::Deleted,
            _ if self.streaming || self.interrupted => Form::Interrupted,
            _ if is_blank || size > Limits::default().message_bytes_max => Form::Streamed,
            _ if !self.parts.is_empty() => Form::Streamed,
            _ => Form::Posted,
        };
        let timestamp =
            keeps_times.then(|| time::parse(Some(&self.timestamp.to_string()), location));
        contents.records.push(Record {
            location,
            username: self.username,
            parts: parts::convert(self.parts, &self.message, location)?,
            message: match form {
                Form::Deleted => DELETED_TEXT.to_owned(),
                _ => self.message,
            },
            id: Some(self.id),
            reply_to: self.reply_to,
            seq: Some(self.seq),
            thread: self.thread,
            supersedes: self.supersedes,
            data: self.data,
            mentions: self.mentions,
            timestamp: timestamp.transpose()?,
            form,
            is_history: true,
            ..Record::default()
        });
        Ok(())
    }
}

impl Reaction {
    fn apply(self, location: Location, contents: &mut Contents) -> Result<(), Error> {
        ReactionKey::parse(&self.key).map_err(|cause| location.error(cause))?;
        let found = (contents.records).binary_search_by_key(&Some(self.seq), |record| record.seq);
        // A URL cannot hold these keys. The message's counts then show that the reaction is missing.
        let (Ok(index), false) = (found, matches!(self.key.as_str(), "." | "..")) else {
            return Ok(());
        };
        let reactions = &mut contents.records[index].reactions;
        match (
            reactions.iter_mut().find(|(key, _)| *key == self.key),
            self.on,
        ) {
            (Some((_, users)), true) => drop(users.insert(self.username)),
            (Some((_, users)), false) => drop(users.remove(&self.username)),
            (None, true) => reactions.push((self.key, BTreeSet::from([self.username]))),
            (None, false) => {}
        }
        reactions.retain(|(_, users)| !users.is_empty());
        Ok(())
    }
}

impl Reader {
    /// Moves to the next line that is not blank, and returns its type.
    fn next(&mut self) -> Result<Option<String>, Error> {
        loop {
            self.text.clear();
            let mut limited = (&mut self.source).take(LINE_BYTES_MAX);
            let length = limited.read_until(b'\n', &mut self.text);
            let length = length.map_err(|error: io::Error| self.error(error))? as u64;
            if length == 0 {
                return Ok(None);
            }
            (self.line, self.offset) = (self.line + 1, self.offset + length);
            if length == LINE_BYTES_MAX {
                return Err(self.error("the line is longer than 512 MiB"));
            }
            if !matches!(self.json(), [] | [0x1a]) {
                return Ok(Some(self.parse::<Typed>()?.kind));
            }
        }
    }

    fn json(&self) -> &[u8] {
        let text = self.text.strip_prefix(BYTE_ORDER_MARK);
        text.unwrap_or(&self.text).trim_ascii()
    }

    fn parse<'a, T: Deserialize<'a>>(&'a self) -> Result<T, Error> {
        serde_json::from_slice(self.json()).map_err(|error| syntax_error(self.line, &error))
    }

    fn section(&self) -> Result<Section, Error> {
        let section: Section = self.parse()?;
        for rule in section.grants.iter().chain(&section.bans) {
            self.check_rule(rule)?;
        }
        // The name of a direct conversation lists its users, and is never stored.
        let name = match section.direct {
            true => section.name,
            false => ChannelName::parse(&section.name)
                .map_err(|cause| self.error(cause))?
                .to_string(),
        };
        Ok(Section {
            name,
            private: section.private || section.direct,
            location: Location::line(self.line),
            ..section
        })
    }

    fn check_rule(&self, rule: &Rule) -> Result<(), Error> {
        let name = Username::parse_subject(&rule.username);
        name.map(drop).map_err(|cause| self.error(cause))
    }

    fn error(&self, cause: impl std::fmt::Display) -> Error {
        Location::line(self.line).error(cause)
    }
}
