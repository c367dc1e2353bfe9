//! Commands that create tokens, API keys and certificates. None of them takes a secret as an argument.

pub mod cert;
pub mod key;
pub mod token;

use std::fs::File;
use std::io;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

/// File modes for secret and public files.
pub const PRIVATE: u32 = 0o600;
pub const PUBLIC: u32 = 0o644;

/// Writes a file atomically, because a running node may be reading it.
pub fn write(path: &Path, text: &str, mode: u32) -> io::Result<()> {
    let write = || {
        path.parent().map_or(Ok(()), std::fs::create_dir_all)?;
        let temporary = path.with_extension(uuid::Uuid::now_v7().to_string());
        let mut file = File::options()
            .write(true)
            .create_new(true)
            .mode(mode)
            .open(&temporary)?;
        let written = file
            .write_all(text.as_bytes())
            .and_then(|()| file.sync_all());
        let renamed = written.and_then(|()| std::fs::rename(&temporary, path));
        renamed.inspect_err(|_| _ = std::fs::remove_file(&temporary))
    };
    write().map_err(|error| io::Error::other(format!("cannot write {}: {error}", path.display())))
}
