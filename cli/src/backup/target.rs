//! The place that holds a cluster's backups: a folder, or a prefix in an S3 bucket. Files are written once and whole.

mod folder;
mod owner;
#[cfg(feature = "s3")]
mod s3;

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fmt;
use std::io;
use std::sync::Arc;
use std::sync::mpsc;
use std::thread;

use clap::builder::TypedValueParser;
use rustix::io::Errno;

use crate::error::Error;
use accord_common::config::path;
use folder::Folder;

/// The name of a manifest in its backup's folder, until it is committed.
const STAGED: &str = "manifest.tmp";

/// Names are relative to the target, with `/` between their parts. All calls block.
#[derive(Clone)]
pub struct Target {
    store: Arc<dyn Store>,
    /// The thread that reads the files, if the calling thread does not.
    reader: Option<mpsc::SyncSender<ReadRequest>>,
}

type ReadRequest = (String, mpsc::SyncSender<io::Result<Vec<u8>>>);

/// One kind of target. [`Target`] documents the methods, and adds the file's name to their errors.
trait Store: fmt::Display + Send + Sync {
    fn list(&self) -> io::Result<Vec<String>>;
    fn sizes(&self, folder: &str) -> io::Result<BTreeMap<String, u64>>;
    fn read(&self, name: &str) -> io::Result<Vec<u8>>;
    fn create_folder(&self, name: &str) -> io::Result<()>;
    fn write(&self, name: &str, bytes: &[u8]) -> io::Result<()>;
    fn commit(&self, folder: &str, name: &str, bytes: &[u8]) -> io::Result<()>;
    fn delete(&self, name: &str) -> io::Result<()>;
    fn has_late_writes(&self) -> bool;
}

impl Target {
    pub fn parser() -> impl TypedValueParser<Value = Target> {
        Parser
    }

    /// Lists the names at the top level. A folder or a prefix that does not exist has none.
    pub fn list(&self) -> Result<Vec<String>, Error> {
        let names = self.store.list();
        names.map_err(|error| Error::Backup(format!("cannot list {self}: {error}")))
    }

    /// Returns the size of each file in a folder, by its whole name.
    pub fn sizes(&self, folder: &str) -> Result<BTreeMap<String, u64>, Error> {
        let sizes = self.store.sizes(folder);
        sizes.map_err(|error| self.failed("list", folder, &error))
    }

    pub fn read(&self, name: &str) -> Result<Vec<u8>, Error> {
        let bytes = match &self.reader {
            None => self.store.read(name),
            Some(reader) => {
                let (sender, response) = mpsc::sync_channel(1);
                let sent = reader.send((name.to_owned(), sender)).ok();
                let response = sent.and_then(|()| response.recv().ok());
                response.unwrap_or_else(|| Err(io::ErrorKind::BrokenPipe.into()))
            }
        };
        bytes.map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => self.missing(name),
            // File systems report bad sectors and their own failed checksums in these ways.
            _ if matches!(
                Errno::from_io_error(&error),
                Some(Errno::IO | Errno::BADMSG | Errno::UCLEAN)
            ) =>
            {
                self.damaged(name, error)
            }
            _ => self.failed("read", name, &error),
        })
    }

    /// Returns a target whose reads keep the calling thread's present rights, after that thread has given them up.
    pub fn keeping_rights(&self) -> Target {
        let (reader, requests) = mpsc::sync_channel::<ReadRequest>(1);
        let store = Arc::clone(&self.store);
        thread::spawn(move || {
            for (name, sender) in requests {
                drop(sender.send(store.read(&name)));
            }
        });
        Target {
            store: Arc::clone(&self.store),
            reader: Some(reader),
        }
    }

    pub fn create_folder(&self, name: &str) -> Result<(), Error> {
        let created = self.store.create_folder(name);
        created.map_err(|error| self.failed("write", name, &error))
    }

    /// Writes a new file, and waits until it is durable.
    pub fn write(&self, name: &str, bytes: &[u8]) -> Result<(), Error> {
        let written = self.store.write(name, bytes);
        written.map_err(|error| self.failed("write", name, &error))
    }

    /// Makes the files of `folder` durable, and then writes a file atomically. Fails if that file exists.
    pub fn commit(&self, folder: &str, name: &str, bytes: &[u8]) -> Result<(), Error> {
        let committed = self.store.commit(folder, name, bytes);
        committed.map_err(|error| self.failed("write", name, &error))
    }

    /// Deletes a file, or a folder with its files, if it exists.
    pub fn delete(&self, name: &str) -> Result<(), Error> {
        match self.store.delete(name) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(self.failed("delete", name, &error))
            }
            _ => Ok(()),
        }
    }

    /// Returns whether a write can still take effect after it has failed, as a request that timed out can.
    pub fn has_late_writes(&self) -> bool {
        self.store.has_late_writes()
    }

    pub fn damaged(&self, name: &str, cause: impl fmt::Display) -> Error {
        Error::Damaged {
            file: name.to_owned(),
            text: format!("{} is damaged: {cause}", self.locate(name)),
        }
    }

    pub fn missing(&self, name: &str) -> Error {
        Error::Damaged {
            file: name.to_owned(),
            text: format!("{} is missing", self.locate(name)),
        }
    }

    fn failed(&self, verb: &str, name: &str, error: &io::Error) -> Error {
        let advice = match error.kind() {
            io::ErrorKind::PermissionDenied => {
                ". The user who takes the backups must own the target and all its files (chown -R)"
            }
            _ => "",
        };
        Error::Backup(format!(
            "cannot {verb} {}: {error}{advice}",
            self.locate(name)
        ))
    }

    fn locate(&self, name: &str) -> String {
        format!("{}/{name}", self.to_string().trim_end_matches('/'))
    }
}

impl fmt::Display for Target {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.store.fmt(formatter)
    }
}

impl fmt::Debug for Target {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.store.fmt(formatter)
    }
}

/// Unlike clap's own parsers, this one does not repeat an invalid URL, which may contain a password.
#[derive(Clone)]
struct Parser;

impl TypedValueParser for Parser {
    type Value = Target;

    fn parse_ref(
        &self,
        command: &clap::Command,
        argument: Option<&clap::Arg>,
        value: &OsStr,
    ) -> Result<Target, clap::Error> {
        let store: Result<Arc<dyn Store>, String> = match value.to_string_lossy().split_once("://")
        {
            None => Ok(Arc::new(Folder(
                path::parser().parse_ref(command, argument, value)?,
            ))),
            Some(("s3", location)) => open_s3(location),
            Some(_) => Err("a target is a folder or s3://BUCKET/PREFIX".to_owned()),
        };
        let kind = clap::error::ErrorKind::ValueValidation;
        Ok(Target {
            store: store.map_err(|cause| clap::Error::raw(kind, cause + "\n"))?,
            reader: None,
        })
    }
}

#[cfg(feature = "s3")]
fn open_s3(location: &str) -> Result<Arc<dyn Store>, String> {
    Ok(Arc::new(s3::Bucket::open(location)?))
}

#[cfg(not(feature = "s3"))]
fn open_s3(_: &str) -> Result<Arc<dyn Store>, String> {
    Err(
        "this build has no S3 support: use the program from `make install`, or build with `--features s3`"
            .to_owned(),
    )
}
