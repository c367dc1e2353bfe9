//! `accord backup prune`: deletes the backups that the newest ones do not need.
//!
//! Invariant: a backup is deleted only after this run has verified a newer one that does not need it. So concurrent
//! runs leave a verified backup too.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::collections::VecDeque;
use std::num::NonZeroUsize;

use serde::Serialize;

use super::damage;
use super::history::History;
use super::manifest::Manifest;
use super::target::Target;
use super::verify;
use crate::error::Error;
use crate::output::Output;
use crate::output::counted;
use crate::output::note;

#[derive(Debug, clap::Args)]
pub struct Options {
    /// The number of newest backups to keep. Damaged ones do not count
    #[arg(long, value_name = "COUNT")]
    keep: NonZeroUsize,
    /// If there is no backup to delete, check only the sizes of the files
    #[arg(long)]
    quick: bool,
}

#[derive(Serialize)]
struct Summary {
    deleted: Vec<u64>,
    kept: Vec<u64>,
    /// The kept backups that are damaged, or need a damaged one.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    damaged: Vec<u64>,
    /// The older backups that stay because a kept one lacks a channel.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    kept_for_unreadable: Vec<u64>,
    /// The names of those channels.
    #[serde(skip)]
    reasons: Vec<String>,
}

pub fn run(target: &Target, options: &Options, output: Output) -> Result<(), Error> {
    let history = History::read_existing(target)?;
    let summary = plan(&history, options).map_err(|error| {
        if error.damaged_file().is_some() {
            note("run `accord backup create`, which builds on no damaged backup, and then prune again");
        }
        error.context("nothing was deleted")
    })?;
    // In this order, an interruption leaves only backups that can be restored.
    for number in summary.deleted.iter().rev() {
        target.delete(&Manifest::name(*number))?;
    }
    delete_remains(target, summary.kept[summary.kept_for_unreadable.len()])?;
    output.print(&summary, || summary.to_text(options.keep.get()))
}

/// Chooses the backups to keep, and verifies them. Fails on new damage, or if the newest backup is damaged.
fn plan(history: &History<'_>, options: &Options) -> Result<Summary, Error> {
    history.sound_chain(history.newest())?;
    let (mut sound, mut damaged) = (Vec::new(), Vec::new());
    let (mut kept, mut deleted): (Vec<u64>, Vec<u64>) = (Vec::new(), history.numbers().collect());
    while let Some(number) = deleted.pop() {
        kept.push(number);
        match history
            .sound_chain(number)
            .and_then(|_| history.get(number))
        {
            Ok(manifest) => {
                sound.push(manifest);
                if manifest.full && sound.len() >= options.keep.get() {
                    break;
                }
            }
            Err(error) if error.damaged_file().is_some() => damaged.push(number),
            Err(error) => return Err(error),
        }
    }
    let (mut kept_for_unreadable, mut reasons) = (Vec::new(), BTreeSet::new());
    let older = older_fallbacks(history, &sound, kept[kept.len() - 1])?;
    for (number, lacking) in older.into_iter().rev() {
        match history.sound_chain(number) {
            Ok(_) => sound.push(history.get(number)?),
            Err(_) => damaged.push(number),
        }
        kept_for_unreadable.push(number);
        reasons.insert(lacking.unreadable_text());
    }
    deleted.retain(|number| !kept_for_unreadable.contains(number));
    check(history.target, &sound, options.quick && deleted.is_empty())?;
    kept.extend(&kept_for_unreadable);
    kept_for_unreadable.reverse();
    kept.reverse();
    damaged.reverse();
    Ok(Summary {
        deleted,
        kept,
        damaged,
        kept_for_unreadable,
        reasons: reasons.into_iter().collect(),
    })
}

/// Returns the backups before `first` from which a restore of `kept` takes channels, each with a backup that needs it.
fn older_fallbacks<'a>(
    history: &'a History<'_>,
    kept: &[&'a Manifest],
    first: u64,
) -> Result<BTreeMap<u64, &'a Manifest>, Error> {
    let (mut older, mut seen) = (BTreeMap::new(), BTreeSet::new());
    let mut queue: VecDeque<_> = kept.iter().copied().collect();
    while let Some(lacking) = queue.pop_front() {
        // A damaged fallback stays beside the sound one, because it is newer and its files may be repaired.
        let mut fallbacks = history.fallbacks(lacking, |it| history.chain(it).is_ok());
        fallbacks.extend(history.fallbacks(lacking, |it| history.sound_chain(it).is_ok()));
        for (fallback, _) in fallbacks {
            if fallback.number < first && seen.insert(fallback.number) {
                for needed in history.chain(fallback.number)? {
                    older.entry(needed.number).or_insert(lacking);
                }
                queue.push_back(fallback);
            }
        }
    }
    Ok(older)
}

/// Checks all the backups, so that one run records all damage.
fn check(target: &Target, manifests: &[&Manifest], is_quick: bool) -> Result<(), Error> {
    if is_quick && manifests.iter().all(|it| it.check_sizes(target).is_ok()) {
        return Ok(());
    }
    let mut failure = None;
    let intact = verify::check_files(target, manifests, |error| {
        if let Some(earlier) = failure.replace(error) {
            note(&earlier.to_string());
        }
    });
    match failure {
        Some(error) => Err(error),
        None if intact.len() < manifests.len() => Err(Error::Backup(format!(
            "another prune of {target} has deleted backups that this one would keep"
        ))),
        None => Ok(()),
    }
}

/// Deletes the folders and markers that belong to no backup. No backup from `first` on was deleted.
fn delete_remains(target: &Target, first: u64) -> Result<(), Error> {
    let left = History::read(target)?;
    // A running backup with one of these numbers can no longer finish. The folder of a lost manifest stays until
    // its backup would be pruned.
    let is_obsolete = |folder: &&String| {
        Manifest::number_of_folder(folder).is_some_and(|number| match left.get(number) {
            Ok(manifest) => manifest.folder() != **folder,
            Err(_) => number < first,
        })
    };
    for folder in left
        .unfinished()
        .map(|(_, folder)| folder)
        .filter(is_obsolete)
    {
        target.delete(folder)?;
    }
    for folder in left.marked.iter().filter(is_obsolete) {
        target.delete(&damage::marker(folder))?;
    }
    Ok(())
}

impl Summary {
    fn to_text(&self, keep: usize) -> String {
        let deleted = counted(self.deleted.len() as u64, "backup");
        let mut text = format!("Deleted {deleted}, and kept {}.", self.kept.len());
        let is_counted =
            |it: &&u64| !self.damaged.contains(it) && !self.kept_for_unreadable.contains(it);
        if self.kept.iter().filter(is_counted).count() > keep {
            text += " An increment needs all backups since its full one. `accord backup create --full` starts a new chain.";
        }
        if !self.damaged.is_empty() {
            text += &format!(
                " Damage affects {} of the kept backups. `accord backup verify` names the files.",
                self.damaged.len()
            );
        }
        if let Some(last) = self.kept_for_unreadable.last() {
            text += &format!(
                "\nKept {}, up to backup {last}, for the channels that newer ones could not read.\n{}",
                counted(self.kept_for_unreadable.len() as u64, "older backup"),
                self.reasons.join("\n")
            );
        }
        text
    }
}
