//! Chooses the backups and the segments from which a restore builds its state.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use accord_raft::backup::frame::Header;
use accord_raft::restore::Load;

use super::catalog;
use super::history::History;
use super::manifest::Manifest;
use super::target::Target;
use super::time_text;
use crate::error::Error;

pub struct Selection<'a> {
    /// The backups that are restored whole.
    pub chain: Vec<&'a Manifest>,
    /// The time of the restore, and the later backups whose entries lead up to it.
    pub cut: Option<(u64, Vec<&'a Manifest>)>,
    /// For each group that the last whole backup lacks, the numbers of its fallback's chain, if it has one.
    fallbacks: BTreeMap<u64, RangeInclusive<u64>>,
    /// The backups before `chain` that only those groups need.
    older: BTreeMap<u64, &'a Manifest>,
}

/// The result of a first pass over the catalogs. They are read again one at a time, to bound the memory.
#[derive(Default)]
pub struct Outline {
    /// The number of the backup with each group's last base.
    bases: BTreeMap<u64, u64>,
    /// The groups that a backup after the time of the restore found deleted.
    pub deleted_later: BTreeSet<u64>,
    /// The groups that cannot reach the time of the restore, each with the last backup before its gap, or 0.
    pub gaps: BTreeMap<u64, u64>,
    pub segments: u64,
}

impl<'a> Selection<'a> {
    pub fn whole(history: &'a History<'_>, number: u64) -> Result<Selection<'a>, Error> {
        let (chain, last) = (history.chain(number)?, history.get(number)?);
        let first = chain[0].number;
        let (mut fallbacks, mut older) = (BTreeMap::new(), BTreeMap::new());
        // The restore reads its own chain in any case, and checks each file.
        let is_usable = |number| number >= first || history.sound_chain(number).is_ok();
        for (fallback, groups) in history.fallbacks(last, is_usable) {
            // A recovery can reuse the numbers of groups.
            if fallback.era != last.era || groups.first() >= Some(&fallback.groups) {
                continue;
            }
            let needed = history.chain(fallback.number)?;
            let numbers = needed[0].number..=fallback.number;
            let existing = groups.range(..fallback.groups);
            fallbacks.extend(existing.map(|group| (*group, numbers.clone())));
            let before = needed.into_iter().filter(|it| it.number < first);
            older.extend(before.map(|it| (it.number, it)));
        }
        Ok(Selection {
            chain,
            cut: None,
            fallbacks,
            older,
        })
    }

    /// Starts from the last backup before `time_ms`. If the cluster's clock was set back, the backups pass that time
    /// more than once, and the newest pass that can be restored is used. One without gaps is preferred.
    pub fn at(history: &'a History<'_>, time_ms: u64) -> Result<Selection<'a>, Error> {
        let is_last_before = |number: &u64| {
            let is_next_before = |next: &Manifest| next.ended <= time_ms && next.began < time_ms;
            history.get(*number).is_ok_and(|it| it.ended <= time_ms)
                && !history.get(number + 1).is_ok_and(is_next_before)
        };
        for allows_gaps in [false, true] {
            for last_whole in history.numbers().rev().filter(is_last_before) {
                if let Some(later) = leading_up_to(history, last_whole, time_ms, allows_gaps)? {
                    return Ok(Selection {
                        cut: Some((time_ms, later)),
                        ..Selection::whole(history, last_whole)?
                    });
                }
            }
        }
        Err(Error::Input(format!(
            "no backup can restore {}. The nearest: {}. `accord backup list` shows all",
            time_text(time_ms),
            nearest(history, time_ms)
        )))
    }

    /// Returns the newest backup that the restore reads.
    pub fn last(&self) -> &'a Manifest {
        self.manifests().last().unwrap_or(self.last_whole())
    }

    /// Returns the newest backup that is restored whole.
    pub fn last_whole(&self) -> &'a Manifest {
        self.chain
            .last()
            .expect("a chain has at least its full backup")
    }

    /// Returns the time up to which the restore holds everything.
    pub fn time_ms(&self) -> u64 {
        self.cut
            .as_ref()
            .map_or(self.last_whole().began, |(time_ms, _)| *time_ms)
    }

    pub fn manifests(&self) -> impl Iterator<Item = &'a Manifest> + '_ {
        let later = self.cut.iter().flat_map(|(_, later)| later);
        self.older.values().chain(&self.chain).chain(later).copied()
    }

    /// Whether the restore may use this backup's segment of the group.
    fn covers(&self, manifest: &Manifest, group: u64) -> bool {
        match self.fallbacks.get(&group) {
            Some(numbers) => numbers.contains(&manifest.number),
            None => !self.older.contains_key(&manifest.number),
        }
    }

    pub fn outline(&self, target: &Target) -> Result<Outline, Error> {
        let mut outline = Outline::default();
        for group in &self.last_whole().unreadable {
            let last = self.fallbacks.get(group).map_or(0, |it| *it.end());
            outline.gaps.insert(*group, last);
        }
        for manifest in self.manifests() {
            let is_whole = manifest.number <= self.last_whole().number;
            for group in manifest.unreadable.iter().filter(|_| !is_whole) {
                outline.gaps.entry(*group).or_insert(manifest.number - 1);
            }
            for record in catalog::read(target, manifest)? {
                let header = record.header;
                outline.segments += 1;
                if !self.covers(manifest, header.group) {
                    continue;
                }
                if is_whole && header.has_base {
                    outline.bases.insert(header.group, manifest.number);
                } else if !is_whole && header.is_deleted {
                    outline.deleted_later.insert(header.group);
                } else if !is_whole && record.has_gap() {
                    outline
                        .gaps
                        .entry(header.group)
                        .or_insert(manifest.number - 1);
                }
            }
        }
        Ok(outline)
    }

    /// Returns the part of a segment that the restore needs: each group gets its last base, and the entries after it.
    pub fn load(&self, outline: &Outline, manifest: &Manifest, header: &Header) -> Option<Load> {
        let gap = outline.gaps.get(&header.group);
        if !self.covers(manifest, header.group) || gap.is_some_and(|last| manifest.number > *last) {
            return None;
        }
        let until_ms = self
            .cut
            .as_ref()
            .filter(|_| manifest.number > self.last_whole().number);
        let until_ms = until_ms.map_or(u64::MAX, |(time_ms, _)| *time_ms);
        match outline
            .bases
            .get(&header.group)
            .filter(|base| **base >= manifest.number)
        {
            Some(base) => (*base == manifest.number).then_some(Load::Base),
            None => header.has_entries.then_some(Load::Entries { until_ms }),
        }
    }
}

/// Returns the backups after `last_whole` that lead up to `time_ms` within its era, or `None` if there are none.
fn leading_up_to<'a>(
    history: &'a History<'_>,
    last_whole: u64,
    time_ms: u64,
    allows_gaps: bool,
) -> Result<Option<Vec<&'a Manifest>>, Error> {
    let mut later = Vec::new();
    for number in (last_whole..history.newest()).map(|number| number + 1) {
        if history.is_pruned(number) {
            break;
        }
        let manifest = history.get(number)?;
        if manifest.era != history.get(last_whole)?.era || !(manifest.continuous || allows_gaps) {
            break;
        }
        later.push(manifest);
        if manifest.began >= time_ms {
            return Ok(Some(later));
        }
    }
    Ok(None)
}

/// Names the nearest times on both sides that all channels can reach.
pub fn nearest(history: &History<'_>, time_ms: u64) -> String {
    let intervals = history.intervals().into_iter();
    let ends = intervals.flat_map(|it| [*it.start(), *it.end()]);
    let mut choices: Vec<(u64, u64, String)> = ends
        .map(|end| (end, end, format!("--at {}", time_text(end))))
        .collect();
    for backup in history
        .numbers()
        .filter_map(|number| history.sound_chain(number).ok()?.pop())
        .filter(|backup| backup.is_complete())
    {
        let text = format!(
            "--backup {} (from {})",
            backup.number,
            time_text(backup.began)
        );
        choices.push((backup.began, backup.ended, text));
    }
    let before = choices
        .iter()
        .filter(|it| it.0 <= time_ms)
        .max_by_key(|it| it.1);
    let after = choices
        .iter()
        .filter(|it| it.0 > time_ms)
        .min_by_key(|it| it.0);
    let nearest: Vec<&str> = before
        .into_iter()
        .chain(after)
        .map(|it| it.2.as_str())
        .collect();
    nearest.join(", or ")
}
