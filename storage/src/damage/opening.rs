//! Opens the engine, and first inspects the store and performs the repairs that are due.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::atomic::Ordering;

use super::{HAS_PEERS_FACT, Ledger, Verdict};
use crate::alarm::Alarm;
use crate::engine::{Engine, Family, Mode, Step, TableFile, classify_open_error, inspect};
use crate::error::OpenError;
use crate::keys;
use crate::mark::MarkState;
use crate::options::Options;
use crate::store::{check_acknowledged, check_or_init_metadata};

/// The number of groups that are set aside with one fsync.
const GROUPS_PER_WRITE: usize = 1_024;

pub fn open(
    dir: &Path,
    options: &Options,
    alarm: &Alarm,
    mark: MarkState,
) -> Result<Engine, OpenError> {
    let damage = alarm.damage();
    let mut ledger = damage.state().ledger.clone();
    let damaged = inspect(dir, options, mark, &ledger)?;
    if damaged.is_none() {
        // The ledger describes an earlier store in this directory.
        ledger = Ledger::default();
    }
    for file in damaged.into_iter().flatten() {
        damage.record(
            None,
            Some(&file.name),
            &"it is missing, truncated or fails a checksum",
        );
        // The mirror makes the repair of the node's metadata independent of any peer.
        *ledger.files.entry(file.name).or_default() |= file.family == Family::Facts;
    }
    if ledger.is_due() && !salvage(dir, options, alarm, mark, &ledger)? {
        alarm.forbid_restart();
    }
    let engine = Engine::open(dir, options, alarm, Mode::Serve)?;
    ledger.files.retain(|_, is_due| !*is_due);
    ledger.groups.retain(|_, is_due| !*is_due);
    let was_listed = damage.change(|state| {
        state.damaged = ledger.groups.keys().copied().collect();
        std::mem::replace(&mut state.ledger, ledger.clone())
    });
    if was_listed != ledger {
        let saved = damage.save();
        saved.map_err(|error| classify_open_error(dir, error.to_string()))?;
    }
    Ok(engine)
}

/// Loads the groups that are set aside. Call this once the store's metadata is known to be valid.
pub fn load(engine: &Engine, dir: &Path, alarm: &Alarm) -> Result<(), OpenError> {
    let loaded = alarm.damage().load_losses(engine);
    loaded.map_err(|error| classify_open_error(dir, format!("Corruption: {error}")))?;
    let has_peers = engine.get(Family::Facts, &keys::fact(HAS_PEERS_FACT)) == Ok(Some(vec![1]));
    alarm.damage().has_peers.store(has_peers, Ordering::Relaxed);
    if alarm.damage().state().set_aside.is_empty() {
        engine.delete_kept_files();
    }
    Ok(())
}

fn due_files(engine: &Engine, ledger: &Ledger) -> Vec<TableFile> {
    let mut files = engine.table_files();
    files.retain(|file| {
        ledger.files.get(&file.name) == Some(&true)
            && engine.verify(file, &mut || Ok(())) == Ok(Verdict::Damaged)
    });
    files
}

/// Returns whether there was anything to repair.
fn salvage(
    dir: &Path,
    options: &Options,
    alarm: &Alarm,
    mark: MarkState,
    ledger: &Ledger,
) -> Result<bool, OpenError> {
    let (damage, failed) = (alarm.damage(), |detail| classify_open_error(dir, detail));
    let open = |uses_filters| Engine::open(dir, options, alarm, Mode::Salvage { uses_filters });
    let mut engine = open(true)?;
    let is_metadata = |file: &TableFile| file.family == Family::Facts;
    let (metadata, files): (Vec<_>, Vec<_>) = due_files(&engine, ledger)
        .into_iter()
        .partition(is_metadata);
    let malformed = ledger.groups.iter().filter(|(_, is_due)| **is_due);
    let mut groups: BTreeSet<_> = malformed.map(|(id, _)| *id).collect();
    if metadata.is_empty() && files.is_empty() && groups.is_empty() {
        return Ok(false);
    }
    check_acknowledged(engine.sequence(), engine.last_segment_path(), mark)?;
    let uses_filters = !engine.has_damaged_filter(&files);
    if !metadata.is_empty() {
        engine.restore_from_mirror().map_err(failed)?;
    }
    if !metadata.is_empty() || !uses_filters {
        engine.remove_files(&metadata).map_err(failed)?;
        engine = open(uses_filters)?;
    }
    check_or_init_metadata(&engine, mark, options)?;
    groups.extend(engine.salvage_groups(&files).map_err(failed)?);
    // The journal must not get ahead of the salvaged rows, of which it has no record.
    engine.flush(true).map_err(failed)?;
    let writes = damage
        .load_losses(&engine)
        .and_then(|()| damage.set_aside(&engine, &groups, options.node));
    let mut writes = writes.map_err(|error| failed(format!("Corruption: {error}")))?;
    let set_aside = writes.len() - 1;
    writes.push(vec![damage.count_files(metadata.len() + files.len())]);
    for some in writes.chunks_mut(GROUPS_PER_WRITE) {
        let steps: Vec<Step> = some.iter_mut().flat_map(std::mem::take).collect();
        engine.write_steps(&steps).map_err(failed)?;
    }
    engine.remove_files(&files).map_err(failed)?;
    for file in metadata.iter().chain(&files) {
        tracing::warn!(file = %file.name, "a damaged table file was removed");
    }
    tracing::warn!(
        replicas = set_aside,
        "the salvage is complete; unreadable replicas are set aside"
    );
    Ok(true)
}
