//! Creates the files of a folder target as its owner, so that a run as root does not lock out the backup timer.

use std::fs;
use std::fs::File;
use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::panic::resume_unwind;
use std::path::Path;
use std::thread;

use rustix::fs::Mode;
use rustix::fs::OFlags;
use rustix::process::geteuid;

use crate::backup::manifest::Manifest;
use crate::data_owner;

/// Calls `create` with the open `folder`, because its owner may not be allowed to follow the path to it.
///
/// Root switches to the owner in a separate thread. Unlike a later `chown`, that leaves no file of root's if the
/// process is killed, and follows no link of the owner's with root's rights.
pub fn create_in<T: Send>(
    folder: &Path,
    create: impl FnOnce(&File) -> rustix::io::Result<T> + Send,
) -> io::Result<T> {
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let opened = File::from(rustix::fs::open(folder, flags, Mode::empty())?);
    let metadata = opened.metadata()?;
    let owner = match (geteuid().is_root(), metadata.uid()) {
        (false, _) => None,
        (true, 0) => owner_of_backups(folder, &metadata),
        (true, uid) => Some((uid, metadata.gid())),
    };
    let Some((uid, gid)) = owner else {
        return Ok(create(&opened)?);
    };
    let as_owner = || data_owner::switch_to(uid, gid).and_then(|()| create(&opened));
    let created = thread::scope(|scope| scope.spawn(as_owner).join());
    created
        .unwrap_or_else(|panic| resume_unwind(panic))
        .map_err(|error| {
            io::Error::new(
                error.kind(),
                format!("{error}, as user {uid}, who owns the target"),
            )
        })
}

/// Returns the user who has written all backups into a folder that root shares, and the group that allows it.
fn owner_of_backups(folder: &Path, metadata: &Metadata) -> Option<(u32, u32)> {
    let entries = fs::read_dir(folder).ok()?.flatten();
    let mut manifests = entries
        .filter(|entry| {
            entry
                .file_name()
                .to_str()
                .and_then(Manifest::number_of)
                .is_some()
        })
        .filter_map(|entry| entry.metadata().ok());
    let is_shared = Mode::from_raw_mode(metadata.mode()).intersects(Mode::WGRP | Mode::WOTH);
    let first = manifests.next().filter(|it| is_shared && it.uid() != 0)?;
    let gid = match metadata.gid() {
        0 => first.gid(),
        gid => gid,
    };
    manifests
        .all(|it| it.uid() == first.uid())
        .then_some((first.uid(), gid))
}
