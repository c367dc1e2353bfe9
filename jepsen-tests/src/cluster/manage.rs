//! Turns on `auth.anonymous_manage` for the binaries that know the key.
//!
//! Older binaries reject unknown keys, and an upgrade test starts both kinds from one file. So the key goes
//! into a copy of the file, which is made at each start.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Mutex, PoisonError};

const KEY: &str = "anonymous_manage";

/// Returns the file to start `binary` with: a copy of `config` with the key, or `config` itself if it already
/// has the key or the binary does not know it.
pub(super) fn config_for(binary: &Path, config: &Path) -> io::Result<PathBuf> {
    let text = std::fs::read_to_string(config)?;
    if text.contains(KEY) || !knows_key(binary)? {
        return Ok(config.to_owned());
    }
    let text = match text.split_once("[auth]\n") {
        Some((before, after)) => format!("{before}[auth]\n{KEY} = true\n{after}"),
        None => format!("{text}\n[auth]\nanonymous = \"write\"\n{KEY} = true\n"),
    };
    let copy = config.with_extension("toml.started");
    std::fs::write(&copy, text)?;
    Ok(copy)
}

/// Whether the binary contains the key's name. The result is cached, because binaries are large.
fn knows_key(binary: &Path) -> io::Result<bool> {
    static KNOWN: Mutex<BTreeMap<PathBuf, bool>> = Mutex::new(BTreeMap::new());
    let mut known = KNOWN.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(knows) = known.get(binary) {
        return Ok(*knows);
    }
    let mut grep = Command::new("grep");
    grep.env("LC_ALL", "C").args(["-qsF", KEY]).arg(binary);
    let knows = grep.status()?.success();
    known.insert(binary.to_owned(), knows);
    Ok(knows)
}
