//! Adds the keys that only newer binaries know: `auth.anonymous_manage`, and those that pace moves.
//!
//! Older binaries reject unknown keys, and an upgrade test starts both kinds from one file. So the keys go
//! into a copy of the file, which is made at each start.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Mutex, PoisonError};

use super::ClusterOptions;

const MANAGE_KEY: &str = "anonymous_manage";
const MOVES_KEY: &str = "moves_per_second";

/// Returns the file to start `binary` with: a copy of `config` with the keys that the binary knows, or `config`
/// itself if there is nothing to add.
pub(super) fn config_for(
    binary: &Path,
    config: &Path,
    options: &ClusterOptions,
) -> io::Result<PathBuf> {
    let original = std::fs::read_to_string(config)?;
    let mut text = original.clone();
    if options.anonymous_manage && !text.contains(MANAGE_KEY) && knows(binary, MANAGE_KEY)? {
        text = match text.split_once("[auth]\n") {
            Some((before, after)) => format!("{before}[auth]\n{MANAGE_KEY} = true\n{after}"),
            None => format!("{text}\n[auth]\nanonymous = \"write\"\n{MANAGE_KEY} = true\n"),
        };
    }
    if let Some(moves) = options.moves
        && knows(binary, MOVES_KEY)?
    {
        let section = format!(
            "[cluster]\n{MOVES_KEY} = {}\ndrain_ms = {}\n",
            moves.moves_per_second, moves.drain_ms
        );
        text = text.replacen("[cluster]\n", &section, 1);
    }
    if text == original {
        return Ok(config.to_owned());
    }
    let copy = config.with_extension("toml.started");
    std::fs::write(&copy, text)?;
    Ok(copy)
}

/// Whether the binary contains the key's name. The result is cached, because binaries are large.
fn knows(binary: &Path, key: &'static str) -> io::Result<bool> {
    static KNOWN: Mutex<BTreeMap<(PathBuf, &str), bool>> = Mutex::new(BTreeMap::new());
    let mut known = KNOWN.lock().unwrap_or_else(PoisonError::into_inner);
    let question = (binary.to_owned(), key);
    if let Some(knows) = known.get(&question) {
        return Ok(*knows);
    }
    let mut grep = Command::new("grep");
    grep.env("LC_ALL", "C").args(["-qsF", key]).arg(binary);
    let knows = grep.status()?.success();
    known.insert(question, knows);
    Ok(knows)
}
