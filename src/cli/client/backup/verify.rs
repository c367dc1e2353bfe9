//! `accord backup verify`: checks every file of every backup, and reports all damage.

use std::collections::BTreeMap;

use accord_raft::backup::frame::Frame;
use serde_json::json;

use super::catalog;
use super::catalog::Record;
use super::history::History;
use super::manifest::Manifest;
use super::parts;
use super::size_text;
use super::target::Target;
use crate::cli::client::error::Error;
use crate::cli::client::output::Output;
use crate::cli::client::output::counted;
use crate::cli::client::output::note;
use crate::cli::client::progress::Progress;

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

    let total = manifests.iter().map(|it| it.parts.len() as u64).sum();
    let (mut progress, mut done) = (Progress::of("verified", total, "files"), 0);
    for manifest in &manifests {
        let mut by_part: BTreeMap<usize, Vec<Record>> = BTreeMap::new();
        for record in catalog::read(target, manifest)
            .map_err(&mut fail)
            .unwrap_or_default()
        {
            by_part
                .entry(record.part as usize)
                .or_default()
                .push(record);
        }
        for part in 0..manifest.parts.len() {
            let records = by_part.remove(&part).unwrap_or_default();
            check_part(target, manifest, part, &records).unwrap_or_else(&mut fail);
            done += 1;
            progress.update(done);
        }
    }
    drop(progress);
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
        manifests.len() as u64,
        manifests.iter().map(|it| it.bytes()).sum(),
    );
    output.print(&json!({ "backups": backups, "bytes": bytes }), || {
        format!(
            "Verified {}, {}.",
            counted(backups, "backup"),
            size_text(bytes)
        )
    })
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
