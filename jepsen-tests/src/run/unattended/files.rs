//! Damages the files of a store, and supervises the nodes that then refuse to start.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

use crate::cluster::Cluster;
use crate::rng::Rng;
use crate::run::Say;
use crate::run::upgrade::Failure;
use crate::world::tables::Table;

const EXIT_CODE_REFUSED: i32 = 1;
const EXIT_CODE_FATAL: i32 = 70;
/// The end of the line that a node logs when it learns that the cluster knows another disk of it.
const VERDICT: &str = ". This node stops";
/// The time in which a node may give up its damaged store, rightly or not, before it gets its file back.
const PUT_BACK_AFTER: Duration = Duration::from_secs(20);
/// A running node maps this file, so the kernel kills it if the file shrinks (docs/adr/0014).
const MAPPED: &str = "acknowledged";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Harm {
    Flip,
    Truncate,
    Delete,
}

/// A file as it was before the damage.
pub struct Original {
    path: PathBuf,
    content: Vec<u8>,
    damaged_at: Instant,
}

/// The reason why a node may exit.
pub enum Cause {
    /// A damaged file, which an operator may put back.
    File(Option<Original>),
    /// An empty data directory. The node's log had this many verdicts at its last start.
    Unmounted { verdicts: usize },
}

/// The nodes that may refuse their stores.
#[derive(Default)]
pub struct Refusals(Mutex<BTreeMap<u64, Cause>>);

impl Harm {
    /// Returns a description of the damage, or none if the file is gone or too short.
    pub fn apply(self, file: &Table, rng: &mut Rng) -> io::Result<Option<String>> {
        let (name, at, bit) = (file.name(), rng.below(file.bytes.max(1)), rng.below(8));
        let applied = match self {
            Self::Delete => fs::remove_file(&file.path).map(|()| format!("{name} was deleted")),
            _ if file.bytes == 0 => return Ok(None),
            Self::Flip => file
                .flip(at, bit)
                .map(|()| format!("bit {bit} of byte {at} flipped in {name}")),
            Self::Truncate => File::options()
                .write(true)
                .open(&file.path)
                .and_then(|it| it.set_len(at))
                .map(|()| format!("{name} was truncated to {at} bytes")),
        };
        match applied {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            applied => applied.map(Some),
        }
    }
}

impl Refusals {
    pub fn allow(&self, node: u64, cause: Cause) {
        self.nodes().insert(node, cause);
    }

    pub fn forbid(&self, node: u64) {
        self.nodes().remove(&node);
    }

    /// Starts the nodes that have refused to. Only those get a file back: a store that has opened has moved on.
    pub fn restart(&self, cluster: &Cluster, say: Say<'_>) -> Result<(), Failure> {
        for (&node, cause) in &mut *self.nodes() {
            let Some(status) = cluster.exit_status(node) else {
                continue;
            };
            let expected = match cause {
                Cause::Unmounted { verdicts } if count_verdicts(cluster, node) > *verdicts => {
                    *verdicts = count_verdicts(cluster, node);
                    EXIT_CODE_FATAL
                }
                _ => EXIT_CODE_REFUSED,
            };
            if status.code() != Some(expected) {
                return Err(format!("node {node} crashed on a damaged store: {status}").into());
            }
            if let Cause::File(original) = cause
                && let Some(file) = original.take_if(|it| it.damaged_at.elapsed() > PUT_BACK_AFTER)
            {
                say(&format!("node {node} gets its intact file back"));
                fs::write(file.path, file.content)?;
            }
            cluster.start_node(node)?;
        }
        Ok(())
    }

    fn nodes(&self) -> MutexGuard<'_, BTreeMap<u64, Cause>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub fn count_verdicts(cluster: &Cluster, node: u64) -> usize {
    cluster.log(node).matches(VERDICT).count()
}

/// Damages one of a node's files that is no table, and describes the damage.
pub fn damage(cluster: &Cluster, node: u64, rng: &mut Rng) -> Result<(String, Original), Failure> {
    let harm = *rng.pick(&[Harm::Flip, Harm::Truncate, Harm::Delete]);
    let mut paths = other_files(cluster.data_dir(node))?;
    if harm == Harm::Truncate && cluster.is_running(node) {
        paths.retain(|it| !it.ends_with(MAPPED));
    }
    for path in rng.shuffled(&paths) {
        // This skips folders, and the files that a running node has just deleted.
        let Ok(content) = fs::read(&path) else {
            continue;
        };
        // A journal file ends in zeros that it has not used yet.
        let last = content.iter().rposition(|byte| *byte != 0);
        let bytes = last.map_or(0, |last| last as u64 + 1);
        let file = Table { path, bytes };
        if let Some(what) = harm.apply(&file, rng)? {
            let original = Original {
                path: file.path,
                content,
                damaged_at: Instant::now(),
            };
            return Ok((what, original));
        }
    }
    Err(format!("node {node} has no file to damage").into())
}

/// Lists a store's files, except for its tables, the files that it is about to rename, and RocksDB's text logs, which
/// the suite reads.
fn other_files(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for folder in [dir.to_path_buf(), dir.join("db"), dir.join("journal")] {
        for entry in fs::read_dir(folder)? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            if ![".sst", ".new", "tmp", "LOG"]
                .iter()
                .any(|it| name.contains(it))
            {
                files.push(entry.path());
            }
        }
    }
    files.sort();
    Ok(files)
}
