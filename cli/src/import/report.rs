//! Collects everything that an import skips or changes, and prints it with the totals.

use std::collections::BTreeMap;

use serde::Serialize;

use super::record::Location;
use crate::error::Error;
use crate::output::Output;
use crate::output::counted;
use crate::output::note;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Remark {
    WithoutText,
    ShortRow,
    SpreadsheetError,
    Reversed,
    Sorted,
    OutOfOrder,
    UnknownOrder,
    UnknownParent,
    UnknownRoot,
    Supersedes,
    RepeatedId,
    SlackId,
    SlackNamesake,
    Command,
    Attachments,
    Reactions,
    Agent,
    Edited,
    IncompleteText,
    Retention,
    Quota,
    Members,
    RestrictedMember,
    Manager,
    DirectInUse,
    NotExported,
    State,
    Expired,
    Bans,
    Grants,
    Merged,
    UnknownAuthor,
    LongName,
    Namesake,
    TimeRaised,
    SlackRoot,
    SlackBroadcast,
    SlackExternal,
    SlackEdited,
    SlackDeleted,
    SlackMembers,
    Archived,
    DirectAsPrivate,
    OtherFile,
    UnlistedFolder,
}

/// The number of records with each remark, and those that the report names.
#[derive(Default)]
pub struct Remarks(BTreeMap<Remark, (u64, Vec<Location>)>);

#[derive(Default)]
pub struct Report {
    pub imported: u64,
    pub already_present: u64,
    /// The number of channels, if there are several.
    pub channels: Option<u64>,
    pub remarks: Remarks,
}

#[derive(Serialize)]
struct Summary {
    imported: u64,
    already_present: u64,
    without_text: u64,
    dry_run: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    channels: Option<u64>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    remarks: BTreeMap<Remark, u64>,
}

impl Remark {
    fn text(self) -> &'static str {
        match self {
            Remark::WithoutText => "skipped, because it has no text",
            Remark::ShortRow => "the row has fewer fields than the header, so it may be cut off",
            Remark::SpreadsheetError => {
                "the text is an error value such as #NAME?, so a spreadsheet may have replaced it"
            }
            Remark::Reversed => {
                "the file lists the newest message first, so it is imported in reverse"
            }
            Remark::Sorted => "the message is moved to its place in order of time",
            Remark::OutOfOrder => {
                "the time is earlier than the previous one; the file's order is kept"
            }
            Remark::UnknownOrder => {
                "the times do not show whether the oldest message is first; the file's order is kept"
            }
            Remark::UnknownParent => {
                "the reply becomes an ordinary message, because its parent is skipped or not in the file"
            }
            Remark::UnknownRoot => {
                "the message leaves its thread, because the root is skipped or not in the file"
            }
            Remark::Supersedes => {
                "the message supersedes nothing, because the earlier turns are gone or the destination does not allow it"
            }
            Remark::RepeatedId => "an earlier message has the same id; both are imported",
            Remark::SlackId => "a Slack user keeps their id, because the file has no name for them",
            Remark::SlackNamesake => {
                "several Slack users have the author's name, so each gets their id appended"
            }
            Remark::Command => {
                "the text looks like a command and gets a leading space, so that it calls no agent"
            }
            Remark::SlackEdited => {
                "the message has changed since an earlier import, and keeps its stored form"
            }
            Remark::SlackDeleted => {
                "the channel has a message before this one that the export lacks; it stays"
            }
            Remark::SlackMembers => {
                "the private channel has members whom the export does not list; they keep their access"
            }
            Remark::Attachments => "the attachments are skipped",
            Remark::Reactions => {
                "reactions are skipped; only a whole `accord export` can restore them"
            }
            Remark::Agent => "the agent's reply becomes an ordinary message under its name",
            Remark::Edited => "the message has its last text, but is no longer marked as edited",
            Remark::IncompleteText => {
                "the text is incomplete, because an earlier run stopped in the middle of it"
            }
            Remark::Retention => {
                "the retention policy is not applied, so the destination keeps its own; `accord settings` changes it"
            }
            Remark::Quota => {
                "the quota is not applied, so the destination keeps its own; `accord quota` changes it"
            }
            Remark::RestrictedMember => {
                "the member is not added, because its ban or read-only grant needs a token with manage"
            }
            Remark::Members => "the members are not added, because the channel is already in use",
            Remark::State => "the state is not imported, because the channel is already in use",
            Remark::Manager => "the member's right to manage the channel is not imported",
            Remark::DirectInUse => {
                "the direct conversation is skipped, because its users already have one with other messages"
            }
            Remark::Expired => "skipped, because the channel's retention policy does not keep it",
            Remark::Bans => {
                "a ban or block is not imported, so that user can post; set it yourself, or import into an unused destination with a token that has manage"
            }
            Remark::Grants => {
                "grants are not imported; that needs an unused destination and a token with manage"
            }
            Remark::Merged => {
                "the record repeats or changes another message, and is merged with it"
            }
            Remark::UnknownAuthor => "the author becomes \"unknown\"; --user gives another name",
            Remark::LongName => "the author's name is too long, and is cut off",
            Remark::Namesake => {
                "several Telegram users have the author's name, so each gets their id appended"
            }
            Remark::TimeRaised => {
                "the message gets the previous one's time, because its own is earlier"
            }
            Remark::SlackRoot => {
                "the thread starts at its first reply, because its root is skipped or not in the file"
            }
            Remark::SlackBroadcast => {
                "the reply was also sent to the channel, but appears only in its thread"
            }
            Remark::SlackExternal => {
                "the author is not in the workspace's list of users, and gets their id appended"
            }
            Remark::Archived => "the archived channel becomes an ordinary one",
            Remark::DirectAsPrivate => {
                "the conversation becomes a private channel, because its members or authors do not fit a direct one"
            }
            Remark::OtherFile => "skipped, because the file holds no messages of a channel",
            Remark::UnlistedFolder => {
                "skipped, because no list of channels has this name; rename the folder, or import it alone"
            }
            Remark::NotExported => {
                "a channel is missing, because the export could not read it; this line has its id"
            }
        }
    }
}

impl Remarks {
    pub fn add(&mut self, remark: Remark, location: Location) {
        self.extend(remark, 1, &[location]);
    }

    pub fn merge(&mut self, later: Remarks) {
        for (remark, (count, locations)) in later.0 {
            self.extend(remark, count, &locations);
        }
    }

    /// Keeps the first location, or all of them if each stands for a skipped channel.
    fn extend(&mut self, remark: Remark, count: u64, locations: &[Location]) {
        let (total, named) = self.0.entry(remark).or_default();
        *total += count;
        if named.is_empty() || matches!(remark, Remark::UnlistedFolder | Remark::DirectInUse) {
            named.extend(locations);
        }
    }

    pub fn count(&self, remark: Remark) -> u64 {
        self.0.get(&remark).map_or(0, |(count, _)| *count)
    }

    pub fn counts(&self) -> BTreeMap<Remark, u64> {
        let all = self.0.iter();
        all.map(|(remark, (count, _))| (*remark, *count)).collect()
    }
}

impl Report {
    pub fn print(&self, output: Output, dry_run: bool) -> Result<(), Error> {
        for (remark, (count, named)) in &self.remarks.0 {
            for location in named {
                note(&match count - named.len() as u64 {
                    0 => format!("{location}: {}", remark.text()),
                    more => format!("{location} and {more} more: {}", remark.text()),
                });
            }
        }
        let summary = Summary {
            imported: self.imported,
            already_present: self.already_present,
            without_text: self.remarks.count(Remark::WithoutText),
            dry_run,
            channels: self.channels,
            remarks: self.remarks.counts(),
        };
        output.print(&summary, || summary.to_text())
    }
}

impl Summary {
    fn to_text(&self) -> String {
        let verb = match self.dry_run {
            true => "Would import",
            false => "Imported",
        };
        let mut text = format!("{verb} {}", counted(self.imported, "message"));
        if let Some(channels) = self.channels {
            text += &format!(" into {}", counted(channels, "channel"));
        }
        if self.already_present > 0 {
            text += &format!("; {} already in the channel", self.already_present);
        }
        if let Some(expired) = self.remarks.get(&Remark::Expired) {
            text += &format!("; {expired} expired");
        }
        if self.without_text > 0 {
            text += &format!("; {} without text skipped", self.without_text);
        }
        text + "."
    }
}
