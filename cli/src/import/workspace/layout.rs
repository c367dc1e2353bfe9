//! Finds and parses the files of a Slack export: lists at the top, and a folder of day files for each conversation.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde::de::DeserializeOwned;
use unicode_normalization::UnicodeNormalization as _;

use crate::error::Error;
use crate::import::archive::{Archive, decode_cp437};
use crate::import::json::syntax_error;
use crate::import::record::Location;
use crate::import::report::{Remark, Remarks};

pub const USER_LISTS: [&str; 2] = ["org_users.json", "users.json"];
/// The public list is last, because the first entry of a conversation decides who may read it.
pub const CONVERSATION_LISTS: [(&str, Kind); 4] = [
    ("dms.json", Kind::Direct),
    ("mpims.json", Kind::Direct),
    ("groups.json", Kind::Private),
    ("channels.json", Kind::Public),
];

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Public,
    Private,
    Direct,
}

#[derive(Default)]
pub struct Layout {
    /// The folder with the lists of conversations. Each folder's path is empty or ends with `/`.
    pub root: Option<&'static str>,
    /// The day files of each folder, oldest first.
    pub days: BTreeMap<&'static str, Vec<&'static str>>,
    /// The files that are not imported.
    pub remarks: Remarks,
    /// The path of each list, by its name.
    lists: BTreeMap<&'static str, &'static str>,
}

impl Layout {
    pub fn of(archive: &Archive) -> Result<Layout, Error> {
        let root = find_root(archive)?;
        let mut layout = Layout {
            root,
            ..Layout::default()
        };
        for path in archive.paths() {
            let (folder, name) = split(path);
            // These folders hold the comments on canvases.
            let is_canvas = folder.split('/').any(|part| part.starts_with("FC:"));
            if is_day(name) && !is_canvas {
                layout.days.entry(folder).or_default().push(path);
            } else if root.is_none_or(|it| it == folder) && list_names().any(|it| it == name) {
                layout.lists.insert(name, path);
            } else {
                layout.remarks.add(Remark::OtherFile, Location::file(path));
            }
        }
        Ok(layout)
    }

    /// Reads a list. A missing one is empty.
    pub fn list<T: DeserializeOwned>(
        &self,
        archive: &Archive,
        name: &str,
    ) -> Result<Vec<(Location, T)>, Error> {
        match self.lists.get(name) {
            Some(path) => parse_list(path, &archive.read(&[path])?[0]),
            None => Ok(Vec::new()),
        }
    }

    /// Returns the folders with a conversation's day files. Some programs unpack Slack's names as code page 437.
    pub fn folders(&self, name: &str, id: &str) -> Vec<&'static str> {
        let root = self.root.unwrap_or_default();
        let names = [
            name.nfc().collect(),
            decode_cp437(name.as_bytes()),
            id.to_owned(),
        ];
        let find = |name| Some(*self.days.get_key_value(&*format!("{root}{name}/"))?.0);
        let mut found: Vec<_> = names.into_iter().filter_map(find).collect();
        found.dedup();
        found
    }
}

pub fn list_names() -> impl Iterator<Item = &'static str> {
    USER_LISTS
        .into_iter()
        .chain(CONVERSATION_LISTS.map(|(name, _)| name))
}

pub fn parse_list<'a, T: Deserialize<'a>>(
    path: &'static str,
    text: &'a str,
) -> Result<Vec<(Location, T)>, Error> {
    // slackdump writes an empty list as null.
    let items: Option<Vec<T>> = serde_json::from_str(text.trim_start_matches('\u{feff}'))
        .map_err(|error| syntax_error(1, &error).context(path))?;
    let locations = (1..).map(|item| Location::item(1, item).in_file(path));
    Ok(locations.zip(items.unwrap_or_default()).collect())
}

/// Returns the topmost folder that has a list of conversations.
fn find_root(archive: &Archive) -> Result<Option<&'static str>, Error> {
    let is_list = |name| CONVERSATION_LISTS.iter().any(|(list, _)| *list == name);
    let lists = archive
        .paths()
        .map(split)
        .filter(|(_, name)| is_list(*name));
    let folders: Vec<_> = lists.map(|(folder, _)| folder).collect();
    let Some(root) = folders.iter().min_by_key(|folder| folder.len()) else {
        return Ok(None);
    };
    match folders.iter().find(|folder| !folder.starts_with(root)) {
        Some(other) => Err(Error::Input(format!(
            "{root} and {other} are separate workspaces; import one folder at a time"
        ))),
        None => Ok(Some(root)),
    }
}

/// Splits a path into its folder and its name.
fn split(path: &str) -> (&str, &str) {
    path.split_at(path.rfind('/').map_or(0, |index| index + 1))
}

fn is_day(name: &str) -> bool {
    name.replace(|char: char| char.is_ascii_digit(), "0") == "0000-00-00.json"
}
