//! `accord backup prune`: deletes the backups that the newest ones do not need.

use serde::Serialize;

use super::history::History;
use super::manifest::Manifest;
use super::target::Target;
use crate::cli::client::error::Error;
use crate::cli::client::output::Output;
use crate::cli::client::output::counted;

#[derive(Serialize)]
struct Summary {
    deleted: Vec<u64>,
    kept: Vec<u64>,
}

pub fn run(target: &Target, keep: usize, output: Output) -> Result<(), Error> {
    let history = History::read_existing(target)?;
    let first =
        first_needed(&history, keep).map_err(|error| error.context("nothing was deleted"))?;
    let (deleted, kept): (Vec<u64>, Vec<u64>) =
        history.numbers().partition(|number| *number < first);
    // In this order, an interruption leaves only backups that can be restored.
    for number in deleted.iter().rev() {
        target.delete(&Manifest::name(*number))?;
    }
    // A running backup with one of these numbers can no longer finish. The folder of a lost manifest stays until
    // its backup would be pruned.
    let left = History::read(target)?;
    for (number, folder) in left.unfinished() {
        if *number < first || left.get(*number).is_ok() {
            target.delete(folder)?;
        }
    }
    let summary = Summary { deleted, kept };
    output.print(&summary, || summary.to_text(keep))
}

/// Returns the oldest backup that the newest `keep` need. Fails if one of their files is missing.
fn first_needed(history: &History<'_>, keep: usize) -> Result<u64, Error> {
    let oldest = history.numbers().rev().take(keep).last().unwrap_or(0);
    let first = history.chain(oldest)?[0].number;
    for number in first..=history.newest() {
        history.get(number)?.check_sizes(history.target)?;
    }
    Ok(first)
}

impl Summary {
    fn to_text(&self, keep: usize) -> String {
        let deleted = counted(self.deleted.len() as u64, "backup");
        let mut text = format!("Deleted {deleted}, and kept {}.", self.kept.len());
        if self.kept.len() > keep {
            text += " The newest are increments of older ones. `accord backup create --full` makes one that is independent.";
        }
        text
    }
}
