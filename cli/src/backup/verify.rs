//! `accord backup verify`: checks every file of every backup, and reports and records all damage.

use std::collections::BTreeMap;

use accord_raft::backup::frame::Frame;
use serde_json::json;

use super::catalog;
use super::catalog::Record;
use super::damage;
use super::history::History;
use super::manifest::Manifest;
use super::parts;
use super::size_text;
use super::target::Target;
use crate::error::Error;
use crate::output::Output;
use crate::output::counted;
use crate::output::note;
use crate::progress::Progress;

pub fn run(target: &Target, output: Output) -> Result<(), Error> {
    let history = History::read_existing(target)?;
    let manifests: Vec<&Manifest> = history
        .numbers()
        .filter_map(|number| history.get(number).ok())
        .collect();
    let mut failures: Vec<String> = Vec::new();
    let mut fail = |error: Error| {
        // All increments of a chain have the same cause.
        if failures.last() != Some(&error.to_string()) {
            note(&error.to_string());
            failures.push(error.to_string());
        }
    };
    history
        .numbers()
        .filter_map(|number| history.chain(number).err())
        .for_each(&mut fail);

    let intact = check_files(target, &manifests, &mut fail);
    // The files were repaired, as from a copy of the target.
    for folder in intact
        .iter()
        .map(|it| it.folder())
        .filter(|it| history.marked.contains(it))
    {
        if let Err(error) = target.delete(&damage::marker(&folder)) {
            note(&error.to_string());
        }
    }
    for (number, folder) in history.unfinished() {
        let name = Manifest::name(*number);
        match *number < history.newest() && !history.numbers().any(|stored| stored == *number) {
            true => fail(
                target
                    .missing(&name)
                    .context("a manifest was lost, or a prune was interrupted"),
            ),
            false => note(&format!(
                "{folder} is in no manifest: its backup is running or was interrupted, or {name} was lost"
            )),
        }
    }
    if !failures.is_empty() {
        return Err(Error::Backup(format!(
            "{target} has {}",
            counted(failures.len() as u64, "problem")
        )));
    }
    let (backups, bytes) = (
        intact.len() as u64,
        intact.iter().map(|it| it.bytes()).sum(),
    );
    let incomplete: Vec<u64> = history.incomplete().map(|it| it.number).collect();
    let summary = json!({ "backups": backups, "bytes": bytes, "incomplete": incomplete });
    output.print(&summary, || {
        let (count, size) = (counted(backups, "backup"), size_text(bytes));
        match history.incomplete().next_back() {
            None => format!("Verified {count}, {size}."),
            Some(last) => format!(
                "Verified {count} ({} incomplete), {size}.\n{}",
                incomplete.len(),
                last.unreadable_text()
            ),
        }
    })
}

/// Reads all files of these backups, records any damage, and returns the intact backups. Passes each error to `fail`,
/// unless the backup has been pruned meanwhile.
pub fn check_files<'a>(
    target: &Target,
    manifests: &[&'a Manifest],
    mut fail: impl FnMut(Error),
) -> Vec<&'a Manifest> {
    let total = manifests.iter().map(|it| it.parts.len() as u64).sum();
    let (mut progress, mut done) = (Progress::of("verified", total, "files"), 0);
    let mut intact = Vec::new();
    for manifest in manifests {
        let (mut errors, mut by_part) = (Vec::new(), BTreeMap::<usize, Vec<Record>>::new());
        let records = catalog::read(target, manifest).map_err(|error| errors.push(error));
        for record in records.unwrap_or_default() {
            by_part
                .entry(record.part as usize)
                .or_default()
                .push(record);
        }
        for part in 0..manifest.parts.len() {
            let records = by_part.remove(&part).unwrap_or_default();
            errors.extend(check_part(target, manifest, part, &records).err());
            done += 1;
            progress.update(done);
        }
        if errors.is_empty() {
            intact.push(*manifest);
        } else if !damage::is_pruned(target, manifest.number) {
            if let Some(error) = errors.iter().find(|it| it.damaged_file().is_some()) {
                damage::record(target, error);
            }
            errors.into_iter().for_each(&mut fail);
        }
    }
    intact
}

/// Checks that a part consists of frames, and that each record points to its header.
fn check_part(
    target: &Target,
    manifest: &Manifest,
    part: usize,
    records: &[Record],
) -> Result<(), Error> {
    let (mut rest, name) = (
        parts::read(target, manifest, part)?,
        manifest.part_name(part),
    );
    let (size, mut records) = (rest.len(), records.iter().peekable());
    while !rest.is_empty() {
        let offset = size - rest.len();
        let frame = Frame::take(&mut rest).map_err(|error| target.damaged(&name, error))?;
        records.next_if(|it| it.offset as usize == offset && frame == Frame::Header(it.header));
    }
    match records.next() {
        Some(record) => {
            Err(target.damaged(&name, format!("it lacks group {}", record.header.group)))
        }
        None => Ok(()),
    }
}
