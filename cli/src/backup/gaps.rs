//! Names the channels that cannot reach the time of a restore or an export, and asks for consent to an earlier state.
//!
//! A group has a *gap* between two backups if the cluster no longer had all its entries when the second one ran, or
//! if one of them could not read it. Consent never changes the restored data: without it, the command fails. A whole
//! backup needs consent only for a channel that would be empty.

use accord_raft::machine::Channel;
use accord_raft::machine::DIRECTORY;

use super::directory::Directory;
use super::history::History;
use super::scratch::Scratch;
use super::selection::Outline;
use super::selection::Selection;
use super::selection::nearest;
use super::target::Target;
use super::time_text;
use crate::error::Error;
use crate::output::counted;
use crate::output::note;

pub const DIRECTORY_TEXT: &str =
    "the directory (the list of channels, settings, members, grants and bans)";

pub struct Gaps<'a> {
    pub history: &'a History<'a>,
    pub target: &'a Target,
    pub selection: &'a Selection<'a>,
    pub outline: &'a Outline,
    /// The folder for temporary files, if the command already has one.
    pub scratch: Option<&'a Scratch>,
    /// Whether the user has passed `--nearest-earlier`.
    pub is_accepted: bool,
}

/// The part of a backup that a command needs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Needed {
    Cluster,
    Server([u8; 16]),
    Channel([u8; 16]),
}

/// The needed parts that cannot reach the time.
#[derive(Default)]
struct Behind {
    channels: u64,
    /// The number of those channels that have no earlier state.
    empty: u64,
    has_directory: bool,
}

impl Gaps<'_> {
    /// For a server or a channel, a gap in the directory matters only if they differ at its two ends.
    pub fn check(&self, needed: Needed) -> Result<(), Error> {
        if self.outline.gaps.is_empty() {
            return Ok(());
        }
        let directory = self.earlier_state(DIRECTORY.0);
        if let Some(state) = &directory {
            note(&format!("{DIRECTORY_TEXT} is known only as of {state}"));
        }
        let named = match self.scratch {
            Some(scratch) => self.name_channels(needed, scratch),
            None => Scratch::with_folder("restore", |scratch| self.name_channels(needed, scratch)),
        };
        let time_ms = self.selection.time_ms();
        if self.is_accepted {
            if let Err(error) = named {
                note(&format!(
                    "cannot name the channels that get an earlier state: {error}"
                ));
            }
            return Ok(());
        }
        let context = "cannot tell which channels reach that time (--nearest-earlier accepts an earlier state)";
        let behind = named.map_err(|error| error.context(context))?;
        if self.selection.cut.is_none() {
            return match behind.empty {
                0 => Ok(()),
                count => Err(Error::Input(format!(
                    "backup {} lacks {} with no earlier state. Add --nearest-earlier to accept the state named \
                     above, with everything else as in that backup",
                    self.selection.last().number,
                    counted(count, "channel")
                ))),
            };
        }
        let behind = match (behind.channels, behind.has_directory) {
            (0, false) => return Ok(()),
            (0, true) => "the directory".to_owned(),
            (count, false) => counted(count, "channel"),
            (count, true) => format!("the directory and {}", counted(count, "channel")),
        };
        Err(Error::Input(format!(
            "{behind} cannot reach {}. Add --nearest-earlier to accept the earlier state named above, with \
             everything else at that time. The nearest complete states: {}",
            time_text(time_ms),
            nearest(self.history, time_ms)
        )))
    }

    /// Prints a line for each needed channel that cannot reach the time.
    fn name_channels(&self, needed: Needed, scratch: &Scratch) -> Result<Behind, Error> {
        let is_wanted = |channel: &Channel| match needed {
            Needed::Cluster => true,
            Needed::Server(id) => channel.server == id,
            Needed::Channel(id) => channel.id == id,
        };
        let restored = Directory::load(self.target, self.selection, scratch)?;
        let later = self.directory_after_gap(scratch)?;
        let mut behind = Behind::default();
        for group in 1..later.as_ref().unwrap_or(&restored).groups()? {
            let found =
                |directory: &Directory| directory.channel(group).map(|it| it.filter(is_wanted));
            let after = match &later {
                Some(later) => found(later)?.map(|channel| (later, channel)),
                None => None,
            };
            let (directory, channel, cause) = match (
                found(&restored)?,
                self.earlier_state(group),
                after,
            ) {
                (Some(channel), Some(state), _) => {
                    (&restored, channel, format!("is known only as of {state}"))
                }
                (Some(channel), None, _) if self.outline.gaps.contains_key(&group) => {
                    behind.empty += 1;
                    let cause = "is known only as empty: no usable backup has its messages";
                    (&restored, channel, cause.to_owned())
                }
                (Some(channel), None, Some((later, changed)))
                    if restored.properties(&channel)? != later.properties(&changed)? =>
                {
                    let cause = "has all its messages, but its settings, members, grants or bans have changed since";
                    (
                        &restored,
                        channel,
                        format!("{cause} that state of the directory"),
                    )
                }
                (None, _, Some((later, channel)))
                    if channel.created_ms <= self.selection.time_ms() =>
                {
                    let cause = "is missing, because it is newer than that state of the directory";
                    (later, channel, cause.to_owned())
                }
                _ => continue,
            };
            let server = directory.server_name(&channel)?;
            note(&format!("{server:?} / {:?} {cause}", channel.name));
            behind.channels += 1;
        }
        behind.has_directory = match (&later, needed) {
            (None, _) | (_, Needed::Channel(_)) => false,
            (Some(_), Needed::Cluster) => true,
            (Some(later), Needed::Server(id)) => {
                let after = later.server_properties(id)?;
                after.is_some() && after != restored.server_properties(id)?
            }
        };
        Ok(behind)
    }

    /// Returns the first known directory after the time, if the directory has a gap.
    fn directory_after_gap(&self, scratch: &Scratch) -> Result<Option<Directory>, Error> {
        if !self.outline.gaps.contains_key(&DIRECTORY.0) {
            return Ok(None);
        }
        let selection = Selection::whole(self.history, self.selection.last().number)?;
        Directory::load(self.target, &selection, scratch).map(Some)
    }

    /// Describes the backup before the group's gap, if it has one.
    fn earlier_state(&self, group: u64) -> Option<String> {
        let backup = self.history.get(*self.outline.gaps.get(&group)?).ok()?;
        Some(format!(
            "backup {} (from {})",
            backup.number,
            time_text(backup.began)
        ))
    }
}
