//! The folder that holds a cluster's backups. Files are written once and whole, as in an object store.

use std::fmt;
use std::fs;
use std::fs::DirBuilder;
use std::fs::File;
use std::io;
use std::io::Write as _;
use std::os::unix::fs::DirBuilderExt as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::path::PathBuf;
use std::sync::mpsc;
use std::thread;

use clap::builder::TypedValueParser;
use rustix::fs::CWD;
use rustix::fs::RenameFlags;
use rustix::io::Errno;

use crate::cli::client::error::Error;
use crate::config::path;

/// Names are relative to the folder, with `/` between their parts.
#[derive(Clone, Debug)]
pub struct Target {
    root: PathBuf,
    /// The thread that reads the files, if the calling thread does not.
    reader: Option<mpsc::SyncSender<ReadRequest>>,
}

type ReadRequest = (PathBuf, mpsc::SyncSender<io::Result<Vec<u8>>>);

impl Target {
    pub fn parser() -> impl TypedValueParser<Value = Target> {
        path::parser().try_map(
            |path: PathBuf| match path.to_string_lossy().contains("://") {
                true => Err("this version supports only folders as targets"),
                false => Ok(Target {
                    root: path,
                    reader: None,
                }),
            },
        )
    }

    /// Lists the names at the top level. A target that does not exist has none.
    pub fn list(&self) -> Result<Vec<String>, Error> {
        let entries = match fs::read_dir(&self.root) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries.and_then(Iterator::collect::<io::Result<Vec<_>>>),
        };
        let entries =
            entries.map_err(|error| Error::Backup(format!("cannot list {self}: {error}")))?;
        Ok(entries
            .iter()
            .filter_map(|entry| entry.file_name().into_string().ok())
            .collect())
    }

    pub fn size(&self, name: &str) -> Result<u64, Error> {
        let metadata = fs::metadata(self.root.join(name));
        Ok(metadata
            .map_err(|error| self.unreadable(name, &error))?
            .len())
    }

    pub fn read(&self, name: &str) -> Result<Vec<u8>, Error> {
        let (path, (sender, response)) = (self.root.join(name), mpsc::sync_channel(1));
        let bytes = match &self.reader {
            None => fs::read(path),
            Some(reader) => {
                let response = reader
                    .send((path, sender))
                    .ok()
                    .and_then(|()| response.recv().ok());
                response.unwrap_or_else(|| Err(io::ErrorKind::BrokenPipe.into()))
            }
        };
        bytes.map_err(|error| self.unreadable(name, &error))
    }

    /// Returns a target whose reads keep the calling thread's present rights, after that thread has given them up.
    pub fn keeping_rights(&self) -> Target {
        let (reader, requests) = mpsc::sync_channel::<ReadRequest>(1);
        thread::spawn(move || {
            requests
                .into_iter()
                .for_each(|(path, sender)| drop(sender.send(fs::read(path))))
        });
        Target {
            root: self.root.clone(),
            reader: Some(reader),
        }
    }

    /// Creates a folder that only its owner can read, because a backup holds every message.
    pub fn create_folder(&self, name: &str) -> Result<(), Error> {
        let created = DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(self.root.join(name));
        let parent = self.root.join("..");
        // The parent of an existing target may be unreadable.
        let synced = created
            .and_then(|()| sync(&self.root))
            .inspect(|()| drop(sync(&parent)));
        synced.map_err(|error| self.unwritable(name, &error))
    }

    /// Writes a new file, and waits for its fsync.
    pub fn write(&self, name: &str, bytes: &[u8]) -> Result<(), Error> {
        let file = File::options()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(self.root.join(name));
        let written =
            file.and_then(|mut file| file.write_all(bytes).and_then(|()| file.sync_all()));
        written.map_err(|error| self.unwritable(name, &error))
    }

    /// Makes the files of `folder` durable, and then writes a file atomically. Fails if that file exists.
    pub fn commit(&self, folder: &str, name: &str, bytes: &[u8]) -> Result<(), Error> {
        let staged = format!("{folder}/manifest.tmp");
        self.write(&staged, bytes)?;
        let (from, to) = (self.root.join(staged), self.root.join(name));
        let rename =
            || match rustix::fs::renameat_with(CWD, &from, CWD, &to, RenameFlags::NOREPLACE) {
                // NFS lacks the flag. A link cannot replace a file either.
                Err(Errno::INVAL | Errno::NOSYS) => {
                    fs::hard_link(&from, &to).and_then(|()| fs::remove_file(&from))
                }
                result => result.map_err(io::Error::from),
            };
        let committed = sync(&self.root.join(folder))
            .and_then(|()| rename())
            .and_then(|()| sync(&self.root));
        committed.map_err(|error| self.unwritable(name, &error))
    }

    /// Deletes a file, or a folder with its files, if it exists.
    pub fn delete(&self, name: &str) -> Result<(), Error> {
        let path = self.root.join(name);
        let deleted = match path.is_dir() {
            true => fs::remove_dir_all(&path),
            false => fs::remove_file(&path),
        };
        match deleted.and_then(|()| sync(&self.root)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(Error::Backup(format!(
                "cannot delete {}: {error}",
                path.display()
            ))),
            _ => Ok(()),
        }
    }

    pub fn damaged(&self, name: &str, cause: impl fmt::Display) -> Error {
        Error::Backup(format!(
            "{} is damaged: {cause}",
            self.root.join(name).display()
        ))
    }

    pub fn missing(&self, name: &str) -> Error {
        Error::Backup(format!("{} is missing", self.root.join(name).display()))
    }

    fn unreadable(&self, name: &str, error: &io::Error) -> Error {
        match error.kind() {
            io::ErrorKind::NotFound => self.missing(name),
            _ => Error::Backup(format!(
                "cannot read {}: {error}",
                self.root.join(name).display()
            )),
        }
    }

    fn unwritable(&self, name: &str, error: &io::Error) -> Error {
        Error::Backup(format!(
            "cannot write {}: {error}",
            self.root.join(name).display()
        ))
    }
}

impl fmt::Display for Target {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.root.display().fmt(formatter)
    }
}

fn sync(folder: &Path) -> io::Result<()> {
    File::open(folder)?.sync_all()
}
