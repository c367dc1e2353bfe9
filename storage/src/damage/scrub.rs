//! Verifies SST files, finds the groups that a damaged one affects, and replaces the other files. All functions here block.

use std::time::Duration;

use crate::core::Core;
use crate::edge;
use crate::error::Error;
use crate::label::Label;
use crate::store::Store;
use crate::types::GroupId;

/// The result of verifying a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    Intact,
    Damaged,
    /// A compaction has replaced the file.
    Gone,
}

impl Store {
    /// Moves the data of the journal into SST files, and replaces every other file that a start needs, unless the disk
    /// is too full. Returns the number of the newest SST file.
    ///
    /// # Errors
    /// Fails if the store is closed or has failed.
    pub fn begin_scrub(&self) -> Result<u64, Error> {
        let core = self.core();
        if self.has_room(0)
            && let Err(reason) = renew_files(core)
        {
            self.rest(Duration::ZERO)?;
            core.fail(format!(
                "a scrub could not replace the store's files: {reason}"
            ));
        }
        core.queue.check()?;
        Ok(core.engine.table_files().last().map_or(0, |it| it.number))
    }

    /// Verifies the oldest file with a number from `first` to `last`, and records any damage. Returns its number and
    /// size, or `None` if there is no such file. Calls `pace` after each block.
    ///
    /// # Errors
    /// Fails if `pace` does, or if the file cannot be opened.
    pub fn scrub_file(
        &self,
        first: u64,
        last: u64,
        pace: &mut dyn FnMut() -> Result<(), Error>,
    ) -> Result<Option<(u64, u64)>, Error> {
        let engine = &self.core().engine;
        let mut files = engine.table_files().into_iter();
        let Some(file) = files.find(|it| (first..=last).contains(&it.number)) else {
            return Ok(None);
        };
        if engine.verify(&file, pace)? == Verdict::Damaged {
            let detail = "a block is missing, unreadable or fails its checksum";
            self.tracker().record(None, Some(&file.name), &detail);
        }
        Ok(Some((file.number, file.size)))
    }

    /// Verifies a file that [`Store::damage`] lists, and returns the groups that its removal would set aside. Forgets
    /// the file and returns `None` if it is intact on the disk, or no longer exists.
    ///
    /// # Errors
    /// Returns [`Error::NoSpace`] if the salvaged data might not fit on the disk. Also fails if the database cannot be
    /// opened a second time.
    pub fn assess(&self, name: &str) -> Result<Option<Vec<GroupId>>, Error> {
        let (core, damage) = (self.core(), self.tracker());
        let file = core.engine.table_file(name);
        let verdict = match &file {
            Some(file) => core
                .engine
                .verify(file, &mut || self.rest(Duration::ZERO))?,
            None => Verdict::Gone,
        };
        match file {
            Some(file) if verdict == Verdict::Damaged => {
                let groups = core.engine.unreadable_groups(&file, &core.options);
                let mut groups = groups.map_err(Error::Read)?;
                groups.retain(|id| super::set_aside::has_data(&core.engine, *id));
                damage.change(|state| state.damaged.extend(&groups));
                match self.has_room(2 * file.size) {
                    true => Ok(Some(groups.into_iter().collect())),
                    false => Err(Error::NoSpace),
                }
            }
            file => {
                file.inspect(|file| core.engine.evict(file));
                tracing::warn!(file = %name, ?verdict, "a table file needs no repair");
                damage.change(|state| {
                    state.ledger.files.remove(name);
                    state.blocking.remove(name);
                    if state.ledger.files.is_empty() {
                        let (malformed, halted) = (&state.ledger.groups, &state.halted);
                        state
                            .damaged
                            .retain(|id| malformed.contains_key(id) || halted.contains(id));
                    }
                });
                damage.save().map(|()| None)
            }
        }
    }

    /// Returns whether an SST file is part of the database.
    pub fn has_file(&self, name: &str) -> bool {
        self.core().engine.table_file(name).is_some()
    }

    /// Blocks for `time`.
    ///
    /// # Errors
    /// Returns [`Error::Closed`] as soon as the store closes.
    pub fn rest(&self, time: Duration) -> Result<(), Error> {
        match self.core().stop.wait(time) {
            true => Err(Error::Closed),
            false => Ok(()),
        }
    }
}

/// Writes the files that no start can repair again, from memory. That needs no test for damage, and so misses none.
fn renew_files(core: &Core) -> Result<(), String> {
    edge::write_label(&core.options.dir, &Label::of(&core.options));
    let renewed = core.mark.renew();
    renewed.map_err(|error| format!("the acknowledged mark: {error}"))?;
    core.engine.renew_files()
}

/// Records the damaged file on which a compaction has failed.
///
/// # Errors
/// Fails if a flush or a compaction has failed for any other reason.
pub fn check_background_errors(core: &Core) -> Result<(), String> {
    let (errors, damage) = (core.engine.background_errors(), core.alarm.damage());
    if errors <= damage.state().explained_errors {
        return Ok(());
    }
    let failed = |cause| format!("a RocksDB flush or compaction failed: {cause}");
    let failed_on = core.engine.failed_compaction().map_err(failed)?;
    let is_known = |name| damage.state().ledger.files.contains_key(name);
    match &failed_on {
        Some(name) if is_known(name) => {}
        Some(name) => {
            let file = core.engine.table_file(name);
            let verdict = file.map(|file| core.engine.verify(&file, &mut || Ok(())));
            if verdict != Some(Ok(Verdict::Damaged)) {
                return Err(failed(format!("see db/LOG for the error in {name}")));
            }
            damage.record(None, Some(name), &"a compaction cannot read it");
        }
        // The info log has just been rotated.
        None if !damage.state().blocking.is_empty() => {}
        None => return Err(failed("see db/LOG for the cause".into())),
    }
    let is_stalling = core.engine.is_near_write_stall();
    damage.change(|state| {
        state.is_stalling = is_stalling;
        state.blocking.extend(failed_on);
        state.explained_errors = errors;
    });
    Ok(())
}
