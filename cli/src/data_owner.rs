//! Runs a repair command as the owner of the data directory, so that the service can use the files that it
//! writes.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::path::PathBuf;

use rustix::process::Gid;
use rustix::process::Uid;
use rustix::process::geteuid;
use rustix::thread::set_thread_groups;
use rustix::thread::set_thread_res_gid;
use rustix::thread::set_thread_res_uid;

/// The command cannot run as the owner. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum OwnerError {
    #[error("{} belongs to user {uid}: run this command as that user, or as root", dir.display())]
    OtherUser { dir: PathBuf, uid: u32 },
    #[error("cannot act as user {uid}, who owns {}: {source}. Run this command as that user", dir.display())]
    Switch {
        dir: PathBuf,
        uid: u32,
        source: io::Error,
    },
}

/// If running as root, permanently switches to the user and group that own the store. If there is no store,
/// uses the owner of `dir` or of its nearest existing ancestor.
///
/// The switch applies to the calling thread and to threads that it spawns later. Read keys and certificates
/// before this call, and start runtimes after it.
///
/// # Errors
/// Fails if another user owns the store and this process cannot switch to that user.
pub fn switch_to_owner(dir: &Path) -> Result<(), OwnerError> {
    let database = dir.join("db");
    let Some((path, owner)) = database
        .ancestors()
        .find_map(|path| Some((path, path.metadata().ok()?)))
    else {
        return Ok(());
    };
    let (uid, dir) = (owner.uid(), dir.to_path_buf());
    if uid == geteuid().as_raw() {
        return Ok(());
    }
    if !geteuid().is_root() {
        return match path == database {
            true => Err(OwnerError::OtherUser { dir, uid }),
            false => Ok(()),
        };
    }
    switch_to(uid, owner.gid()).map_err(|error| OwnerError::Switch {
        dir,
        uid,
        source: error.into(),
    })
}

/// Permanently switches the calling thread to this user and group.
///
/// # Errors
/// Fails unless the thread runs as root.
pub fn switch_to(uid: u32, gid: u32) -> rustix::io::Result<()> {
    let (user, group) = (Uid::from_raw(uid), Gid::from_raw(gid));
    set_thread_groups(&[group])?;
    set_thread_res_gid(group, group, group)?;
    set_thread_res_uid(user, user, user)
}
