//! The backups in a target, their dependencies, and the times to which they can restore.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use super::manifest::Manifest;
use super::target::Target;
use crate::cli::client::error::Error;

pub struct History<'a> {
    pub target: &'a Target,
    /// Each manifest by its number, or the reason why it cannot be read. A damaged one fails only the backups that
    /// need it.
    manifests: BTreeMap<u64, Result<Manifest, String>>,
    folders: Vec<(u64, String)>,
}

impl<'a> History<'a> {
    pub fn read(target: &'a Target) -> Result<History<'a>, Error> {
        let names = target.list()?;
        let numbers = names.iter().filter_map(|name| Manifest::number_of(name));
        let read = |number| {
            (
                number,
                Manifest::read(target, number).map_err(|error| error.to_string()),
            )
        };
        let folders = names
            .iter()
            .filter_map(|name| Some((Manifest::number_of_folder(name)?, name.clone())));
        Ok(History {
            target,
            manifests: numbers.map(read).collect(),
            folders: folders.collect(),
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
            Some(manifest) => manifest
                .as_ref()
                .map_err(|error| Error::Backup(error.clone())),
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

    /// Returns the times to which a restore is exact, oldest first.
    pub fn intervals(&self) -> Vec<RangeInclusive<u64>> {
        let mut intervals: Vec<RangeInclusive<u64>> = Vec::new();
        let mut extends = false;
        for number in self.numbers() {
            let previous = self
                .get(number.saturating_sub(1))
                .ok()
                .filter(|it| self.chain(it.number).is_ok());
            let pair = previous.zip(self.get(number).ok().filter(|it| it.continuous));
            if let Some((previous, next)) = pair {
                let start = intervals
                    .pop_if(|_| extends)
                    .map_or(previous.ended, |it| *it.start());
                intervals.push(start..=next.began);
            }
            extends = pair.is_some();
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
            };
            for time_ms in history.intervals().into_iter().flatten() {
                let selection = Selection::at(&history, time_ms);
                let selection = selection.unwrap_or_else(|error| panic!("history {code}: {error}"));
                assert!(selection.last_whole().ended <= time_ms);
                assert!(selection.manifests().last().unwrap().began >= time_ms);
                selected += 1;
            }
        }
        assert!(selected > 0);
    }
}
