//! Overwrites a replica's unreadable keys with the same data from other replicas (docs/adr/0050).
//!
//! Invariants:
//! - A patch changes the result of no read that succeeds, apart from erased text in purged entries.
//! - Each patch is written above a range deletion, together with its record. So nothing in a recorded range depends on
//!   the damaged files, and a salvage skips it.

use std::ops::Range;

use super::Damage;
use super::excerpt::{Area, Excerpt, Run, Wanted, index_from};
use crate::engine::{Engine, Family, Step};
use crate::erasure::shrink::mark_rewritten;
use crate::error::Error;
use crate::group::{Change, QueuedState, Shared};
use crate::keys;
use crate::layout::Layout;
use crate::records;
use crate::snapshot::Snapshot;
use crate::store::Store;
use crate::types::{Done, GroupId, LogId, LogSpan};

/// A range of one group's database keys that cannot be read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hole {
    pub(crate) family: Family,
    pub(crate) keys: Range<Vec<u8>>,
    /// The number of the newest damaged file.
    pub(crate) file: u64,
}

impl Store {
    /// Returns the ranges that keep a salvage of the damaged files from reading `groups`. Blocks on disk I/O.
    ///
    /// # Errors
    /// Fails if the database cannot be opened a second time.
    pub fn holes(&self, groups: &[GroupId]) -> Result<Vec<Hole>, Error> {
        let (core, names) = (self.core(), self.damage().files);
        let mut files = core.engine.table_files();
        files.retain(|file| names.contains(&file.name));
        let holes = core.engine.holes(&files, &core.options);
        let mut holes = holes.map_err(Error::Read)?;
        holes.retain(|hole| groups.contains(&hole.group()));
        Ok(holes)
    }

    /// Fills the start of `hole`, and returns the rest. Calls `done` once that is durable. Writes nothing if the
    /// excerpt may differ from this replica's data. A hole without a [`Hole::wanted`] needs no excerpt.
    ///
    /// The group must be open or halted. An open one must be purged through [`Excerpt::last_rewritten`].
    ///
    /// # Errors
    /// Fails if the group's hard state or the end of its log cannot be read.
    pub fn patch(&self, hole: &Hole, excerpt: Option<&Excerpt>, done: Done) -> Result<Hole, Error> {
        let (core, id, mut rest) = (self.core(), hole.group(), hole.clone());
        let shared = match core.groups.memory(id) {
            Some(shared) => shared,
            None => core.groups.open(core, id)?.shared().clone(),
        };
        let is_set_aside = self.loss(id).is_some();
        let may_purge = self.is_halted(id);
        shared.change(done, |mem| {
            // Both keep data in generations that the layout does not list.
            if is_set_aside || mem.hard.meta.staged.is_some() {
                return Ok(Change::unsynced(Vec::new()));
            }
            let planned = match hole.first_run(&mem.hard.meta.layout) {
                None => Some((hole.keys.end.clone(), Vec::new())),
                Some(run) => excerpt.and_then(|it| plan(&shared, mem, &run, it, may_purge)),
            };
            let Some((end, puts)) = planned else {
                return Ok(Change::unsynced(Vec::new()));
            };
            let mut steps = Vec::from(hole.clear_to(&end));
            steps.extend(puts);
            // The range may include the hard state.
            steps.push(mem.put_hard_state(id));
            rest.keys.start = end;
            Ok(Change::synced(steps))
        });
        Ok(rest)
    }
}

impl Hole {
    pub fn group(&self) -> GroupId {
        keys::group_of(&self.keys.start)
    }

    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Returns the data that the next patch needs, or `None` if the replica uses none of the hole's keys.
    pub fn wanted(&self, replica: &Snapshot) -> Option<Wanted> {
        Some(self.first_run(replica.layout())?.wanted())
    }

    fn first_run(&self, layout: &Layout) -> Option<Run> {
        let areas = [Area::Log, Area::State, Area::Index].into_iter();
        let areas = areas.filter(|area| area.family() == self.family);
        let runs = areas.flat_map(|area| area.runs(self.group(), layout));
        let clipped = runs.filter_map(|run| {
            let Range { start, end } = self.keys.clone();
            let keys = start.max(run.keys.start)..end.min(run.keys.end);
            (!keys.is_empty()).then_some(Run { keys, ..run })
        });
        clipped.min_by(|a, b| a.keys.start.cmp(&b.keys.start))
    }

    /// Returns the mutations that delete the keys before `end`, and record them as patched.
    fn clear_to(&self, end: &[u8]) -> [Step; 2] {
        let (family, from, to) = (self.family, self.keys.start.clone(), end.to_vec());
        assert!(from < to && to <= self.keys.end, "a patch left its hole");
        let record = Step::Put {
            family: Family::Facts,
            key: keys::patched(family, self.file, &from),
            value: to.clone(),
        };
        [Step::DeleteRange { family, from, to }, record]
    }
}

/// Deletes the records of all patches if no file is damaged. The mirror must be current.
pub fn forget_unneeded(engine: &Engine, damage: &Damage) -> Result<(), String> {
    if !damage.state().ledger.files.is_empty() {
        return Ok(());
    }
    let (family, (from, to)) = (Family::Facts, keys::patched_range());
    let mut records = engine.iterate(family, from.clone(), to.clone());
    records.seek_to_first();
    match records.item().map_err(|error| error.to_string())? {
        Some(_) => engine.write_steps(&[Step::DeleteRange { family, from, to }]),
        None => Ok(()),
    }
}

/// Returns the key up to which `excerpt` fills `run`, and the mutations that write it.
fn plan(
    shared: &Shared,
    mem: &mut QueuedState,
    run: &Run,
    excerpt: &Excerpt,
    may_purge: bool,
) -> Option<(Vec<u8>, Vec<Step>)> {
    let rows = &excerpt.rows;
    // A source that is ahead may have erased text that this replica still serves.
    let fits = excerpt.applied <= mem.hard.applied?.index
        && excerpt.wanted == run.wanted()
        && rows.is_sorted_by(|a, b| a.0 < b.0)
        && rows.iter().all(|it| run.keys.contains(&run.key(&it.0)));
    let end = match run.area {
        _ if !fits => None,
        Area::Log => end_of_entries(mem, run, excerpt),
        Area::State | Area::Index => end_of_rows(mem, run, excerpt),
    };
    let end = end.filter(|end| *end > run.keys.start)?;
    let mut steps = Vec::from_iter(rows.iter().map(|(key, value)| Step::Put {
        family: run.area.family(),
        key: run.key(key),
        value: value.clone(),
    }));
    if let (Area::Log, Some(first), Some(last)) = (run.area, rows.first(), rows.last()) {
        let span = LogSpan {
            first: index_from(&first.0),
            last: index_from(&last.0),
            index_hint: None,
        };
        if let Some(index) = excerpt.last_rewritten() {
            let term = records::entry_term(&rows[(index - span.first) as usize].1).ok()?;
            let purged = mem.hard.meta.purged.filter(|it| it.index >= index);
            let purged = purged.or(may_purge.then_some(LogId { term, index }))?;
            mem.hard.meta.purged = Some(purged);
            steps.push(mark_rewritten(shared.id, purged.index));
        }
        // Either replica may still have text that the other has erased.
        let (tasks, from) = (&shared.core.erasure, run.keys.start.clone());
        steps.push(tasks.review(shared.id, &span));
        steps.push(tasks.stale(shared.id, Family::Log, from, end.clone()));
    }
    Some((end, steps))
}

fn end_of_entries(mem: &QueuedState, run: &Run, excerpt: &Excerpt) -> Option<Vec<u8>> {
    let mut next = index_from(&excerpt.wanted.from);
    for (key, record) in &excerpt.rows {
        let is_next = *key == next.to_be_bytes() && next <= excerpt.applied;
        records::entry_term(record).ok().filter(|_| is_next)?;
        next += 1;
    }
    Some(match mem.last?.index < next {
        true => run.keys.end.clone(),
        false => run.key(&next.to_be_bytes()).min(run.keys.end.clone()),
    })
}

/// State rows are equal only at the same applied index. Index rows never change, but a floor deletes them.
fn end_of_rows(mem: &QueuedState, run: &Run, excerpt: &Excerpt) -> Option<Vec<u8>> {
    let is_current = excerpt.applied == mem.hard.applied?.index;
    let is_equal = match run.area {
        Area::Index => excerpt.floor == mem.hard.meta.layout.first(),
        Area::State | Area::Log => is_current,
    };
    let end = match excerpt.is_complete && is_current {
        true => run.keys.end.clone(),
        false => keys::after(&run.key(&excerpt.rows.last()?.0)),
    };
    is_equal.then_some(end)
}
