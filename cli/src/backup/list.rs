//! `accord backup list`: shows the backups, and the times to which they can restore.

use serde::Serialize;

use super::history::History;
use super::manifest::Manifest;
use super::partial;
use super::partial::Partial;
use super::size_text;
use super::target::Target;
use super::time_text;
use crate::error::Error;
use crate::output::Output;
use crate::output::counted;
use crate::output::note;
use crate::output::table;

#[derive(Serialize)]
struct Listing<'a> {
    backups: Vec<Backup<'a>>,
    restorable: Vec<Interval>,
    partly_restorable: Vec<Partial>,
    #[serde(skip)]
    last_incomplete: Option<&'a Manifest>,
}

#[derive(Serialize)]
struct Backup<'a> {
    backup: u64,
    cluster: &'a str,
    full: bool,
    began: u64,
    ended: u64,
    bytes: u64,
    unreadable_channels: u64,
}

#[derive(Serialize)]
struct Interval {
    from: u64,
    to: u64,
}

pub fn run(target: &Target, output: Output) -> Result<(), Error> {
    let history = History::read_existing(target)?;
    let (mut backups, mut unusable) = (Vec::new(), 0);
    for number in history.numbers() {
        match history
            .sound_chain(number)
            .and_then(|_| history.get(number))
        {
            Ok(manifest) => backups.push(Backup {
                backup: number,
                cluster: &manifest.cluster,
                full: manifest.full,
                began: manifest.began,
                ended: manifest.ended,
                bytes: manifest.bytes(),
                unreadable_channels: manifest.unreadable.len() as u64,
            }),
            Err(error) => {
                note(&format!("backup {number}: {error}"));
                unusable += 1;
            }
        }
    }
    let intervals = history.intervals().into_iter().map(|it| it.into_inner());
    let listing = Listing {
        backups,
        restorable: intervals.map(|(from, to)| Interval { from, to }).collect(),
        partly_restorable: partial::find(&history),
        last_incomplete: history.incomplete().next_back(),
    };
    output.print(&listing, || listing.to_text())?;
    match unusable {
        0 => Ok(()),
        count => Err(Error::Backup(format!(
            "{} cannot be restored",
            counted(count, "backup")
        ))),
    }
}

impl Listing<'_> {
    fn to_text(&self) -> String {
        let rows = self.backups.iter().map(|it| {
            let kind = if it.full { "full" } else { "incremental" };
            let (began, ended) = (time_text(it.began), time_text(it.ended));
            [
                it.backup.to_string(),
                match it.unreadable_channels {
                    0 => kind.to_owned(),
                    count => format!("{kind}, lacks {}", counted(count, "channel")),
                },
                began,
                ended,
                size_text(it.bytes),
                it.cluster.to_owned(),
            ]
        });
        let mut text = table(
            ["BACKUP", "KIND", "BEGAN", "ENDED", "SIZE", "CLUSTER"],
            rows,
        );
        text += "\n\nSelect a backup to restore with --backup. Only `accord backup verify` checks its files.";
        for Interval { from, to } in &self.restorable {
            text += &format!(
                "\nAny time from {} to {} can be restored with --at.",
                time_text(*from),
                time_text(*to)
            );
        }
        for partial in &self.partly_restorable {
            text += &format!("\n{}", partial.to_text());
        }
        if let Some(manifest) = self.last_incomplete {
            text += &format!("\n{}", manifest.unreadable_text());
        }
        text
    }
}
