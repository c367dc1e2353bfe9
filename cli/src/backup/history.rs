//! The backups in a target, their dependencies, and the times to which they can restore.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use super::damage;
use super::manifest::Manifest;
use super::target::Target;
use crate::error::Error;

pub struct History<'a> {
    pub target: &'a Target,
    /// Each manifest by its number, or the reason why it cannot be read. A damaged one fails only the backups that
    /// need it.
    manifests: BTreeMap<u64, Result<Manifest, Error>>,
    folders: Vec<(u64, String)>,
    /// The folders in which an earlier command has found damage.
    pub marked: BTreeSet<String>,
}

impl<'a> History<'a> {
    pub fn read(target: &'a Target) -> Result<History<'a>, Error> {
        let names = target.list()?;
        let numbers = names.iter().filter_map(|name| Manifest::number_of(name));
        let read = |number| match Manifest::read(target, number) {
            Err(Error::Damaged { .. }) if damage::is_pruned(target, number) => None,
            manifest => Some((number, manifest)),
        };
        let marked = names.iter().filter_map(|name| damage::marked_folder(name));
        let folders = names
            .iter()
            .filter_map(|name| Some((Manifest::number_of_folder(name)?, name.clone())));
        Ok(History {
            target,
            manifests: numbers.filter_map(read).collect(),
            folders: folders.collect(),
            marked: marked.map(str::to_owned).collect(),
        })
    }

    /// Like [`History::read`], but fails if the target has no backup.
    pub fn read_existing(target: &'a Target) -> Result<History<'a>, Error> {
        let history = History::read(target)?;
        match (history.manifests.is_empty(), history.folders.iter().max()) {
            (false, _) => Ok(history),
            (true, None) => Err(Error::NotFound(format!("{target} holds no backup"))),
            (true, Some((number, _))) => Err(target
                .missing(&Manifest::name(*number))
                .context("no backup has finished")),
        }
    }

    pub fn numbers(&self) -> impl DoubleEndedIterator<Item = u64> + '_ {
        self.manifests.keys().copied()
    }

    /// Returns the number of the newest backup, or 0.
    pub fn newest(&self) -> u64 {
        self.numbers().next_back().unwrap_or(0)
    }

    pub fn get(&self, number: u64) -> Result<&Manifest, Error> {
        match self.manifests.get(&number) {
            Some(Ok(manifest)) => Ok(manifest),
            Some(Err(Error::Damaged { file, text })) => Err(Error::Damaged {
                file: file.clone(),
                text: text.clone(),
            }),
            Some(Err(error)) => Err(Error::Backup(error.to_string())),
            None => Err(self.target.missing(&Manifest::name(number))),
        }
    }

    /// Returns the backups that a restore of `number` needs: a full one, and the increments up to `number`.
    pub fn chain(&self, number: u64) -> Result<Vec<&Manifest>, Error> {
        let mut chain = vec![self.get(number)?];
        while let Some(oldest) = chain.last().filter(|oldest| !oldest.full) {
            chain.push(self.get(oldest.number.saturating_sub(1)).and_then(|it| {
                match it.number < oldest.number {
                    true => Ok(it),
                    false => Err(self
                        .target
                        .damaged(&Manifest::name(it.number), "it follows no backup")),
                }
            })?);
        }
        chain.reverse();
        Ok(chain)
    }

    /// Like [`History::chain`], but also fails if one of the backups is marked as damaged.
    pub fn sound_chain(&self, number: u64) -> Result<Vec<&Manifest>, Error> {
        let chain = self.chain(number)?;
        match chain
            .iter()
            .map(|it| it.folder())
            .find(|it| self.marked.contains(it))
        {
            Some(folder) => Err(self
                .target
                .damaged(&folder, "`accord backup verify` names the files")),
            None => Ok(chain),
        }
    }

    /// Lists the backups that lack a channel, oldest first.
    pub fn incomplete(&self) -> impl DoubleEndedIterator<Item = &Manifest> {
        let readable = self.manifests.values().flatten();
        readable.filter(|it| !it.is_complete())
    }

    /// Finds the *fallback* of each group that `manifest` lacks: the newest earlier backup that does not lack it, among
    /// those that are `usable`. Some groups may have none.
    pub fn fallbacks(
        &self,
        manifest: &Manifest,
        is_usable: impl Fn(u64) -> bool,
    ) -> Vec<(&Manifest, BTreeSet<u64>)> {
        let (mut left, mut found) = (manifest.unreadable.clone(), Vec::new());
        for (number, earlier) in self.manifests.range(..manifest.number).rev() {
            if let Ok(earlier) = earlier
                && !left.is_subset(&earlier.unreadable)
                && is_usable(*number)
            {
                found.push((earlier, &left - &earlier.unreadable));
                left = &left & &earlier.unreadable;
            }
        }
        found
    }

    /// Whether no file of this backup is left. A prune leaves such holes after a fallback.
    pub fn is_pruned(&self, number: u64) -> bool {
        !self.manifests.contains_key(&number) && self.folders.iter().all(|(it, _)| *it != number)
    }

    /// Lists the pairs of consecutive backups that have the same era and no known damage.
    pub fn steps(&self) -> impl Iterator<Item = (&Manifest, &Manifest)> {
        let sound = |number| self.sound_chain(number).ok()?.pop();
        self.numbers()
            .filter_map(move |number| sound(number.checked_sub(1)?).zip(sound(number)))
            .filter(|(previous, next)| previous.era == next.era)
    }

    /// Returns the times that all channels can reach, oldest first.
    pub fn intervals(&self) -> Vec<RangeInclusive<u64>> {
        let mut intervals: Vec<RangeInclusive<u64>> = Vec::new();
        let mut last = None;
        for (previous, next) in self.steps().filter(|(_, next)| next.continuous) {
            let extended = intervals.pop_if(|_| last == Some(previous.number));
            intervals.push(extended.map_or(previous.ended, |it| *it.start())..=next.began);
            last = Some(next.number);
        }
        intervals.retain(|interval| !interval.is_empty());
        intervals
    }

    /// Lists the folders that no manifest refers to, with their numbers. A backup that is still running has a number
    /// above [`History::newest`].
    pub fn unfinished(&self) -> impl Iterator<Item = &(u64, String)> {
        self.folders
            .iter()
            .filter(|(number, name)| match self.manifests.get(number) {
                Some(manifest) => manifest
                    .as_ref()
                    .is_ok_and(|manifest| manifest.folder() != *name),
                None => true,
            })
    }
}

#[cfg(test)]
mod tests {
    use clap::builder::TypedValueParser as _;

    use super::super::selection::Selection;
    use super::*;

    /// Tries all histories of three backups that begin and end at the times 0 to 3, in any order.
    #[test]
    fn every_listed_time_can_be_selected_even_if_the_clock_went_back() {
        let folder = tempfile::tempdir().unwrap();
        let command = clap::Command::new("accord");
        let target = Target::parser().parse_ref(&command, None, folder.path().as_os_str());
        let target = target.unwrap();
        let mut selected = 0;
        for code in 0..1_u64 << 15 {
            let manifest = |number: u64| {
                let bits = code >> (5 * (number - 1));
                let manifest = Manifest {
                    number,
                    began: bits & 3,
                    ended: bits >> 2 & 3,
                    full: number == 1,
                    continuous: number > 1 && bits & 16 != 0,
                    ..Manifest::default()
                };
                (number, Ok(manifest))
            };
            let history = History {
                target: &target,
                manifests: (1..=3).map(manifest).collect(),
                folders: Vec::new(),
                marked: BTreeSet::new(),
            };
            for time_ms in history.intervals().into_iter().flatten() {
                let selection = Selection::at(&history, time_ms);
                let selection = selection.unwrap_or_else(|error| panic!("history {code}: {error}"));
                assert!(selection.last_whole().ended <= time_ms);
                assert!(selection.manifests().last().unwrap().began >= time_ms);
                let (_, later) = selection.cut.unwrap();
                assert!(later.iter().all(|it| it.continuous));
                selected += 1;
            }
        }
        assert!(selected > 0);
    }
}
