//! Decides whether a store may be opened, without changing any of its files.
//!
//! When RocksDB opens a database for writing, it deletes every SST file that the MANIFEST does not list, and creates a
//! new database if `CURRENT` is missing. So the checks run on a read-only instance first. They read the MANIFEST, the
//! journal, the node's metadata and two keys of group 0, and only the sizes of the other files.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use rocksdb::{DB, WriteBatchIteratorCf};
use rustix::io::Errno;

use super::table::Table;
use super::verify::{TableFile, table_files, verify};
use super::{Batch, Family, Mode, classify_open_error, mirror, open_read_only, persisted};
use super::{family_handle, named_file};
use crate::damage::{HAS_PEERS_FACT, Ledger, Verdict};
use crate::error::OpenError;
use crate::journal::RecoveredJournal;
use crate::mark::MarkState;
use crate::options::Options;
use crate::store::{JOURNAL, check_metadata};
use crate::types::GroupId;
use crate::{keys, records};

const CURRENT: &str = "CURRENT";
const DIRECTORY: GroupId = GroupId(0);

/// Checks the store whose database is in `dir`. Returns the SST files that need a repair, or `None` for a new store.
///
/// # Errors
/// Fails if the store is not this node's, lacks acknowledged writes, or has damage that no repair can remove.
pub fn inspect(
    dir: &Path,
    options: &Options,
    mark: MarkState,
    ledger: &Ledger,
) -> Result<Option<Vec<TableFile>>, OpenError> {
    let database = Database::open(dir, options)?;
    database.check_access()?;
    database.check_missing_files(ledger)?;
    // Without the mark, nothing else shows that the MANIFEST lacks a flush.
    if options.discards_mark
        && let Some(unlisted) = database.unlisted_after(0)
    {
        return Err(database.refusal(format!(
            "it does not list {unlisted}, which a recovery would delete. To recover without that file, move it away"
        )));
    }
    let damaged = database.damaged_files();
    let is_new = database
        .check_writes(options, mark, &damaged, ledger)
        .map_err(|error| database.add_database(error))?;
    Ok((!is_new).then_some(damaged))
}

struct Database<'a> {
    dir: &'a Path,
    /// The MANIFEST, or `CURRENT` if that is missing.
    manifest: PathBuf,
    /// `None` if the database is not created yet, or only partly.
    db: Option<DB>,
    listed: Vec<TableFile>,
}

impl<'a> Database<'a> {
    fn open(dir: &'a Path, options: &Options) -> Result<Self, OpenError> {
        let mut database = Database {
            dir,
            manifest: dir.join(CURRENT),
            db: None,
            listed: Vec::new(),
        };
        let Some(manifest) = current_manifest(dir)? else {
            // RocksDB creates these files after `CURRENT`.
            return match numbered(dir, "sst").chain(numbered(dir, "log")).next() {
                Some(_) => Err(database.refusal("it is missing".into())),
                None => Ok(database),
            };
        };
        database.manifest = manifest;
        match open_read_only(dir, options, Mode::Salvage { uses_filters: true }) {
            Ok(db) => (database.listed, database.db) = (table_files(&db), Some(db)),
            Err(detail) if detail.contains("Column family not found") => {
                if numbered(dir, "sst").next().is_some() {
                    return Err(database.refusal(detail));
                }
            }
            Err(detail) => {
                return Err(match classify_open_error(dir, detail) {
                    OpenError::Damaged { detail, .. } => database.refusal(detail),
                    other => other,
                });
            }
        }
        Ok(database)
    }

    /// Refuses a file that may be intact but cannot be opened, for example because of its permissions.
    fn check_access(&self) -> Result<(), OpenError> {
        let damage = [Errno::NOENT, Errno::IO, Errno::UCLEAN, Errno::BADMSG].map(Some);
        for path in self.listed.iter().map(|it| self.dir.join(&it.name)) {
            if let Err(source) = fs::File::open(&path)
                && !damage.contains(&Errno::from_io_error(&source))
            {
                return Err(OpenError::Io { path, source });
            }
        }
        Ok(())
    }

    /// Refuses a MANIFEST that may lack a compaction. A repair would give up the missing input, and RocksDB would delete
    /// the output. A file in the ledger was lost while the MANIFEST was known to be current.
    fn check_missing_files(&self, ledger: &Ledger) -> Result<(), OpenError> {
        let missing = self.listed.iter().find(|file| {
            !ledger.files.contains_key(&file.name) && !self.dir.join(&file.name).exists()
        });
        match missing.and_then(|file| Some((&file.name, self.unlisted_after(file.number)?))) {
            None => Ok(()),
            Some((missing, unlisted)) => Err(self.refusal(format!(
                "it lists {missing}, which is missing, but not the newer {unlisted}"
            ))),
        }
    }

    /// Lists the files that are missing or have the wrong size, and the damaged files of the node's metadata. Reads only
    /// the latter, which are small.
    fn damaged_files(&self) -> Vec<TableFile> {
        let Some(db) = &self.db else {
            return Vec::new();
        };
        let is_damaged = |file: &&TableFile| {
            let size = fs::metadata(self.dir.join(&file.name)).map(|it| it.len());
            (file.family == Family::Facts || size.ok() != Some(file.size))
                && verify(db, file, &mut || Ok(())) == Ok(Verdict::Damaged)
        };
        self.listed.iter().filter(is_damaged).cloned().collect()
    }

    /// Checks the journal, the node's metadata and group 0. Returns whether the store is new.
    fn check_writes(
        &self,
        options: &Options,
        mark: MarkState,
        damaged: &[TableFile],
        ledger: &Ledger,
    ) -> Result<bool, OpenError> {
        let metadata = damaged.iter().find(|it| it.family == Family::Facts);
        let failed = |detail| match metadata {
            None => classify_open_error(self.dir, detail),
            Some(file) => OpenError::Damaged {
                file: self.dir.join(&file.name),
                detail: format!(
                    "it is missing, fails a checksum or does not match {}, and the node's metadata has no \
                     intact copy ({detail})",
                    self.manifest.display()
                ),
            },
        };
        let persisted = self.db.as_ref().map_or(Ok(0), persisted).map_err(failed)?;
        let flushed_fact = |key: &[u8]| match &self.db {
            Some(db) if metadata.is_some() => mirror::get(db, key),
            Some(db) if persisted > 0 => db.get(key).map_err(rocksdb::Error::into_string),
            _ => Ok(None),
        };
        let owner = flushed_fact(keys::IDENTITY_FACT).ok().flatten();
        let owner = owner.and_then(|it| it.try_into().ok());
        let journal = RecoveredJournal::scan(&self.dir.with_file_name(JOURNAL), persisted, owner)?;
        if let Some(db) = self.db.as_ref().filter(|_| metadata.is_some()) {
            // A record that is replayed brings the mirror's number with it.
            let number = (journal.last == persisted).then_some(persisted);
            mirror::check(db, number).map_err(failed)?;
        }
        let unflushed = match persisted {
            0 => Unflushed::read(&journal, 0).map_err(failed)?,
            _ => Unflushed::default(),
        };
        let fact = |key: &[u8]| unflushed.get(Family::Facts, key, flushed_fact);
        let identity = check_metadata(journal.last, &journal.end(), &fact, mark, options)?;
        identity.map_or(Ok(()), |it| journal.check_owner(it))?;
        // Only a store that fails the first test pays for reading the journal again.
        if self.file_blocking_directory(&unflushed, ledger).is_some() {
            let unflushed = Unflushed::read(&journal, persisted).map_err(failed)?;
            let has_peers = unflushed.get(Family::Facts, &keys::fact(HAS_PEERS_FACT), flushed_fact);
            if has_peers != Ok(Some(vec![1]))
                && let Some(name) = self.file_blocking_directory(&unflushed, ledger)
            {
                return Err(OpenError::Damaged {
                    file: self.dir.join(name),
                    detail: "it is missing, fails a checksum or is another store's. The directory needs it, and \
                             this node knows no peer that could repair that".into(),
                });
            }
        }
        Ok(identity.is_none())
    }

    /// Returns a file that hides the hard state of group 0 or the end of its log, unless this start repairs that.
    fn file_blocking_directory(&self, unflushed: &Unflushed, ledger: &Ledger) -> Option<String> {
        let has_log =
            |it: &TableFile| it.family == Family::Log && keys::group_of(&it.from) == DIRECTORY;
        let db = self
            .db
            .as_ref()
            .filter(|_| self.listed.iter().any(has_log))?;
        let get = |family, key: &[u8]| {
            let found = db.get_cf(family_handle(db, family), key);
            found.map_err(rocksdb::Error::into_string)
        };
        let state = unflushed.get(Family::Rows, &keys::hard_state(DIRECTORY), |key| {
            get(Family::Rows, key)
        });
        let read = state.and_then(|record| {
            let state = records::decode_hard_state(&record.unwrap_or_default())?;
            let generation = state.meta.layout.last_segment().generation;
            let next = state.applied.map_or(0, |it| it.index.saturating_add(1));
            get(Family::Log, &keys::entry(DIRECTORY, generation, next))
        });
        let name = named_file(&read.err()?)?;
        let is_due =
            [ledger.files.get(&name), ledger.groups.get(&DIRECTORY)].contains(&Some(&true));
        (!is_due).then_some(name)
    }

    /// Names the database too if it is missing or may be outdated, because its lost flushes look like a gap in the journal.
    fn add_database(&self, mut error: OpenError) -> OpenError {
        if let OpenError::Damaged { file, detail } = &mut error
            && !self.manifest.exists()
        {
            *detail = format!("it is missing or empty ({}: {detail})", file.display());
            *file = self.dir.to_path_buf();
        }
        let newest = self.listed.last().map_or(0, |it| it.number);
        if let OpenError::Damaged { detail, .. } = &mut error
            && let Some(unlisted) = self.unlisted_after(newest)
        {
            let manifest = self.manifest.display();
            *detail = format!("{detail}. {manifest} does not list {unlisted}, and may be outdated");
        }
        error
    }

    /// Returns a complete SST file with a number above `number` that the MANIFEST does not list.
    fn unlisted_after(&self, number: u64) -> Option<String> {
        let listed: BTreeSet<_> = self.listed.iter().map(|it| it.number).collect();
        let is_complete = |path: &Path| {
            let table = fs::metadata(path).and_then(|it| Table::open(path, it.len()));
            table.is_ok_and(|mut table| table.walk(|_, _| Ok(())).is_ok())
        };
        let (found, _) = numbered(self.dir, "sst")
            .find(|(it, path)| *it > number && !listed.contains(it) && is_complete(path))?;
        Some(format!("{found:06}.sst"))
    }

    fn refusal(&self, detail: String) -> OpenError {
        let file = self.manifest.clone();
        OpenError::Damaged { file, detail }
    }
}

type Lookup = Result<Option<Vec<u8>>, String>;

/// The node's metadata and the hard state of group 0, as far as they are only in the journal.
#[derive(Default)]
struct Unflushed(BTreeMap<(u32, Vec<u8>), Vec<u8>>);

impl Unflushed {
    fn read(journal: &RecoveredJournal, persisted: u64) -> Result<Self, String> {
        let mut rows = Self::default();
        journal.replay(persisted, |payload| {
            Batch::from_data(payload).iterate_cf(&mut rows);
            Ok(())
        })?;
        Ok(rows)
    }

    fn get(&self, family: Family, key: &[u8], flushed: impl Fn(&[u8]) -> Lookup) -> Lookup {
        let found = self.0.get(&(family as u32, key.to_vec()));
        found.map_or_else(|| flushed(key), |it| Ok(Some(it.clone())))
    }
}

impl WriteBatchIteratorCf for Unflushed {
    fn put_cf(&mut self, family: u32, key: &[u8], value: &[u8]) {
        if family == Family::Facts as u32 || key == keys::hard_state(DIRECTORY) {
            self.0.insert((family, key.to_vec()), value.to_vec());
        }
    }

    fn delete_cf(&mut self, _: u32, _: &[u8]) {}

    fn merge_cf(&mut self, _: u32, _: &[u8], _: &[u8]) {}
}

/// Returns the MANIFEST that `CURRENT` names, or `None` if `CURRENT` is missing.
fn current_manifest(dir: &Path) -> Result<Option<PathBuf>, OpenError> {
    let path = dir.join(CURRENT);
    let text = match fs::read(&path) {
        Ok(bytes) => String::from_utf8_lossy(&bytes).into_owned(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(source) => return Err(OpenError::Io { path, source }),
    };
    let name = text.strip_suffix('\n').unwrap_or_default();
    let number = name.strip_prefix("MANIFEST-").unwrap_or_default();
    let detail = match number.parse::<u64>() {
        Ok(_) if dir.join(name).exists() => return Ok(Some(dir.join(name))),
        Ok(_) => format!("it names {name}, which is missing"),
        Err(_) => "it names no MANIFEST".into(),
    };
    Err(OpenError::Damaged { file: path, detail })
}

/// Lists the files in `dir` whose names are a number and `extension`.
fn numbered(dir: &Path, extension: &str) -> impl Iterator<Item = (u64, PathBuf)> {
    let files = fs::read_dir(dir).into_iter().flatten().flatten();
    files.filter_map(move |file| {
        let path = file.path();
        let number = path.file_stem()?.to_str()?.parse().ok()?;
        (path.extension()? == extension).then_some((number, path))
    })
}
