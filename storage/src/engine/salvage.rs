//! Removes damaged SST files from the database, and keeps everything in them that is still readable.
//!
//! Dropping a file would lose its rows and reveal the older rows beneath them. So every key range on which the file
//! has an effect is first read through RocksDB and written again, above a range deletion. That changes no result of any
//! read, so a crash only repeats the work. A group whose part of a range cannot be read is *unreadable*.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::ops::Range;
use std::path::Path;

use rocksdb::{DB, ReadOptions};

use super::table::{Part, Table, Unreadable};
use super::verify::{TableFile, is_foreign};
use super::{Batch, Engine, Family, Mode, block};
use super::{family_handle, manifest, open_read_only, write_to_memtables};
use crate::damage::Hole;
use crate::keys::{self, ROW_PREFIX_BYTES};
use crate::options::Options;
use crate::types::GroupId;

/// Two ranges are rewritten as one if at most this much lies between them, because range deletions slow down reads.
const GAP_BYTES_MAX: u64 = 64 << 10;
/// The size of one atomic write.
const BATCH_BYTES: usize = 4 << 20;
/// The extension under which a removed file is kept until all its groups are repaired.
pub const KEPT_EXTENSION: &str = "damaged";

type Keys = Range<Vec<u8>>;

/// The key ranges on which a file has an effect.
#[derive(Default)]
struct Survey {
    intact: Vec<Keys>,
    /// The ranges between the intact blocks on both sides of damaged ones.
    damaged: Vec<Keys>,
    has_damaged_filter: bool,
}

impl Engine {
    pub fn has_damaged_filter(&self, files: &[TableFile]) -> bool {
        files.iter().any(|it| self.survey(it).has_damaged_filter)
    }

    /// Returns the groups that a salvage of the file would find unreadable.
    pub fn unreadable_groups(
        &self,
        file: &TableFile,
        options: &Options,
    ) -> Result<BTreeSet<GroupId>, String> {
        if file.family == Family::Facts {
            return Ok(BTreeSet::new());
        }
        let survey = self.survey(file);
        let uses_filters = !survey.has_damaged_filter;
        let ranges = self.ranges(file, survey)?;
        let unreadable = self.probe(file.family, &ranges, uses_filters, options)?;
        Ok(unreadable.into_iter().map(|(group, _)| group).collect())
    }

    /// Returns the ranges that a salvage of the files could not read, cut at the edges of the damaged blocks.
    pub fn holes(&self, files: &[TableFile], options: &Options) -> Result<Vec<Hole>, String> {
        let mut holes = Vec::new();
        for family in [Family::Log, Family::Rows] {
            let files = files.iter().filter(|it| it.family == family);
            let Some(file) = files.clone().map(|it| it.number).max() else {
                continue;
            };
            let (mut ranges, mut damaged, mut uses_filters) = (Vec::new(), Vec::new(), true);
            for file in files {
                let survey = self.survey(file);
                uses_filters &= !survey.has_damaged_filter;
                damaged.extend_from_slice(&survey.damaged);
                ranges.extend(self.ranges(file, survey)?);
            }
            let ranges = join(ranges, |_, _| false);
            let intact = subtract(&ranges, damaged);
            let pieces = [subtract(&ranges, intact.clone()), intact].concat();
            let found = self.probe(family, &pieces, uses_filters, options)?;
            holes.extend((found.into_iter()).map(|(_, keys)| Hole { family, keys, file }));
        }
        Ok(holes)
    }

    /// Makes the readable groups independent of `files`, and returns the others.
    pub fn salvage_groups(&self, files: &[TableFile]) -> Result<BTreeSet<GroupId>, String> {
        let mut unreadable = BTreeSet::new();
        for file in files {
            for keys in self.ranges(file, self.survey(file))? {
                self.rewrite(file.family, &keys, &mut unreadable)?;
            }
        }
        if files.iter().any(|file| file.family == Family::Rows) {
            self.rebuild_mirror()?;
        }
        Ok(unreadable)
    }

    /// Closes the database, and removes the salvaged files from it. Keeps a link to each.
    pub fn remove_files(self, files: &[TableFile]) -> Result<(), String> {
        self.flush(true)?;
        let dir = self.db.path().to_path_buf();
        drop(self);
        for file in files {
            let path = dir.join(&file.name);
            // The file may be missing, or linked by an interrupted salvage.
            let _ = fs::hard_link(&path, path.with_extension(KEPT_EXTENSION));
        }
        manifest::remove_files(&dir, files).map_err(|error| format!("the MANIFEST: {error}"))
    }

    /// Deletes the links that [`Engine::remove_files`] has made.
    pub fn delete_kept_files(&self) {
        let files = fs::read_dir(self.db.path()).into_iter().flatten().flatten();
        for path in files.map(|file| file.path()) {
            if path.extension().is_some_and(|it| it == KEPT_EXTENSION)
                && let Err(error) = fs::remove_file(&path)
            {
                tracing::warn!(%error, file = %path.display(), "a damaged file could not be deleted");
            }
        }
    }

    fn survey(&self, file: &TableFile) -> Survey {
        let found = survey(&self.db.path().join(&file.name), file).ok();
        let found = found.filter(|_| !is_foreign(&self.db, file));
        found.unwrap_or_else(|| Survey {
            damaged: Vec::from([file.from.clone()..file.to.clone()]),
            ..Survey::default()
        })
    }

    /// Returns the ranges to rewrite. Damage in another file can make a group in them unreadable too.
    fn ranges(&self, file: &TableFile, survey: Survey) -> Result<Vec<Keys>, String> {
        let ranges = join([survey.intact, survey.damaged].concat(), |from, to| {
            self.file_bytes(file.family, from, to) <= GAP_BYTES_MAX
        });
        Ok(subtract(&ranges, self.patched(file)?))
    }

    /// Returns the ranges that patches have overwritten since the file was created.
    fn patched(&self, file: &TableFile) -> Result<Vec<Keys>, String> {
        let [from, to] = [file.number, u64::MAX].map(|it| keys::patched(file.family, it, &[]));
        let (prefix_bytes, mut ranges) = (from.len(), Vec::new());
        let mut records = self.iterate(Family::Facts, from, to);
        records.seek_to_first();
        while let Some((key, end)) = records.item_unchecked()? {
            ranges.extend((key.get(prefix_bytes..)).map(|start| start.to_vec()..end.to_vec()));
            records.step(true);
        }
        Ok(ranges)
    }

    /// Returns each group's parts of `ranges` that cannot be read from the disk.
    fn probe(
        &self,
        family: Family,
        ranges: &[Keys],
        uses_filters: bool,
        options: &Options,
    ) -> Result<Vec<(GroupId, Keys)>, String> {
        // The caches of this instance may hide the damage. The files of the second one must outlive it.
        let paused = self.db.disable_file_deletions();
        paused.map_err(rocksdb::Error::into_string)?;
        let mode = Mode::Salvage { uses_filters };
        let probed = open_read_only(self.db.path(), options, mode).map(|db| {
            let parts = ranges.iter().flat_map(|it| by_group(family, it));
            let fails = |keys: &Keys| read(&db, family, keys.clone(), |_, _| Ok(())) == Ok(false);
            parts.filter(|(_, keys)| fails(keys)).collect()
        });
        let resumed = self.db.enable_file_deletions();
        resumed.map_err(rocksdb::Error::into_string).and(probed)
    }

    /// Writes the rows in `keys` again. Leaves the rest of a group as it is from its first unreadable row on.
    fn rewrite(
        &self,
        family: Family,
        keys: &Keys,
        unreadable: &mut BTreeSet<GroupId>,
    ) -> Result<(), String> {
        let mut batch = Replacement {
            engine: self,
            family,
            from: None,
            rows: Vec::new(),
            bytes: 0,
        };
        let mut end = None;
        for (group, keys) in by_group(family, keys) {
            batch.from.get_or_insert_with(|| keys.start.clone());
            if read(&self.db, family, keys.clone(), |key, value| {
                batch.add(key, value)
            })? {
                end = Some(keys.end);
            } else {
                unreadable.insert(group);
                // Nothing of this group may be deleted. Its rows in the batch are only written again.
                batch.write(keys.start)?;
                (batch.from, end) = (None, None);
            }
        }
        end.map_or(Ok(()), |end| batch.write(end))
    }
}

/// The rows from the key `from` on, which replace all older data in their range.
struct Replacement<'a> {
    engine: &'a Engine,
    family: Family,
    from: Option<Vec<u8>>,
    rows: Vec<(Vec<u8>, Vec<u8>)>,
    bytes: usize,
}

impl Replacement<'_> {
    fn add(&mut self, key: &[u8], value: &[u8]) -> Result<(), String> {
        if self.bytes >= BATCH_BYTES {
            self.write(key.to_vec())?;
        }
        self.bytes += key.len() + value.len();
        self.rows.push((key.to_vec(), value.to_vec()));
        Ok(())
    }

    fn write(&mut self, to: Vec<u8>) -> Result<(), String> {
        let (family, mut batch) = (self.engine.family(self.family), Batch::default());
        if let Some(from) = self.from.as_ref().filter(|from| **from < to) {
            batch.delete_range_cf(family, from, &to);
        }
        for (key, value) in self.rows.drain(..) {
            batch.put_cf(family, key, value);
        }
        (self.from, self.bytes) = (Some(to), 0);
        write_to_memtables(&self.engine.db, batch)
    }
}

fn survey(path: &Path, file: &TableFile) -> io::Result<Survey> {
    let mut survey = Survey::default();
    // The last key so far, and whether damaged blocks follow it.
    let (mut last, mut is_in_gap) = (file.from.clone(), false);
    let mut deletions = Vec::new();
    let walked = Table::open(path, file.size)?.walk(|table, part| {
        match part {
            Part::DamagedFilter => survey.has_damaged_filter = true,
            Part::UnknownData => is_in_gap = true,
            Part::RangeDeletions(handle) => {
                for (from, to) in block::entries(&table.contents(handle)?)? {
                    // Only the part within the file's range is in effect.
                    let from = block::user_key(&from)?.max(&file.from[..]).to_vec();
                    deletions.push(from..to.min(&file.to[..]).to_vec());
                }
            }
            Part::Data(handle) => {
                let Ok(contents) = table.contents(handle) else {
                    is_in_gap = true;
                    return Ok(());
                };
                for (key, _) in block::entries(&contents)? {
                    let key = block::user_key(&key)?;
                    if std::mem::take(&mut is_in_gap) {
                        survey.damaged.push(last.clone()..keys::after(key));
                    }
                    extend(&mut survey.intact, key);
                    key.clone_into(&mut last);
                }
            }
        }
        Ok(())
    });
    walked.map_err(|Unreadable| io::Error::other("the whole file is unreadable"))?;
    survey
        .damaged
        .extend(is_in_gap.then(|| last..file.to.clone()));
    survey.intact.extend(deletions);
    Ok(survey)
}

/// Sorts the ranges, and joins those that touch, or whose gap `is_small`.
fn join(mut ranges: Vec<Keys>, is_small: impl Fn(&[u8], &[u8]) -> bool) -> Vec<Keys> {
    ranges.sort_by(|a, b| a.start.cmp(&b.start));
    ranges.dedup_by(|next, kept| {
        let joins = next.start <= kept.end || is_small(&kept.end, &next.start);
        if joins && next.end > kept.end {
            kept.end.clone_from(&next.end);
        }
        joins
    });
    ranges
}

/// Returns the parts of `ranges` that are outside `removed`.
fn subtract(ranges: &[Keys], removed: Vec<Keys>) -> Vec<Keys> {
    let (removed, mut left) = (join(removed, |_, _| false), Vec::new());
    for Range { start, end } in ranges {
        let mut from = start;
        let later = &removed[removed.partition_point(|it| it.end <= *start)..];
        for gap in later.iter().take_while(|it| it.start < *end) {
            left.push(from.clone()..gap.start.clone());
            from = &gap.end;
        }
        left.push(from.clone()..end.clone());
    }
    left.retain(|it| !it.is_empty());
    left
}

/// Adds the next key in order to `ranges`. One range covers the keys of a group, table and generation.
fn extend(ranges: &mut Vec<Keys>, key: &[u8]) {
    match ranges.last_mut() {
        Some(last) if last.start.get(..ROW_PREFIX_BYTES) == key.get(..ROW_PREFIX_BYTES) => {
            last.end = keys::after(key)
        }
        _ => ranges.push(key.to_vec()..keys::after(key)),
    }
}

/// Splits a range by group, so that each seek can use the Bloom filters. Leaves out the mirror.
fn by_group(family: Family, keys: &Keys) -> impl Iterator<Item = (GroupId, Keys)> {
    let ids = keys::group_of(&keys.start).0..=keys::group_of(&keys.end).0;
    ids.map(GroupId).filter_map(move |id| {
        let (mut start, end) = keys::group_range(id);
        if family == Family::Rows {
            start = keys::hard_state(id).to_vec();
        }
        let part = start.max(keys.start.clone())..end.min(keys.end.clone());
        (!part.is_empty()).then_some((id, part))
    })
}

/// Passes a group's rows to `visit`. Returns false if they cannot all be read.
fn read(
    db: &DB,
    family: Family,
    keys: Keys,
    mut visit: impl FnMut(&[u8], &[u8]) -> Result<(), String>,
) -> Result<bool, String> {
    let mut options = ReadOptions::default();
    options.set_iterate_range(keys);
    let mut rows = db.raw_iterator_cf_opt(family_handle(db, family), options);
    rows.seek_to_first();
    while let Some((key, value)) = rows.item() {
        visit(key, value)?;
        rows.next();
    }
    Ok(rows.status().is_ok())
}
