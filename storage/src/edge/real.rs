//! The edges as the product has them.

use std::fs::{self, File, TryLockError};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError, mpsc};
use std::thread::{self, JoinHandle};

use accord_runtime::vital;
use tokio::sync::oneshot;

use super::LOCK;
use crate::core::Core;
use crate::error::{Error, OpenError};
use crate::label::Label;
use crate::queue::Op;
use crate::space::{self, Space};
use crate::store::Store;
use crate::watchdog;
use crate::writer;

/// What the writer waits for while nothing is queued.
pub type Arrived = std::sync::Condvar;

/// The exclusive lock on the directory.
pub struct Lock(File);

impl Drop for Lock {
    /// Closing the file is not enough: a child process that another thread is just starting holds a
    /// copy of it until it runs its own program.
    fn drop(&mut self) {
        if let Err(error) = self.0.unlock() {
            tracing::warn!(%error, "the directory's lock could not be released");
        }
    }
}

/// Makes the directories of a store, and sees to it that no other store writes there.
pub fn claim(dir: &Path, folders: &[&str]) -> Result<Lock, OpenError> {
    let io = |source| OpenError::Io {
        path: dir.to_path_buf(),
        source,
    };
    for folder in folders {
        fs::create_dir_all(dir.join(folder)).map_err(io)?;
    }
    let lock = lock(dir)?;
    File::open(dir).and_then(|dir| dir.sync_all()).map_err(io)?;
    Ok(lock)
}

/// Only one store may write here. The lock ends with the process.
pub fn lock(dir: &Path) -> Result<Lock, OpenError> {
    let path = dir.join(LOCK);
    let file = File::options()
        .create(true)
        .truncate(false)
        .write(true)
        .open(&path);
    let locked = file.map(|file| file.try_lock().map(|()| file));
    match locked {
        Ok(Ok(file)) => Ok(Lock(file)),
        Ok(Err(TryLockError::WouldBlock)) => Err(OpenError::Locked {
            dir: dir.to_path_buf(),
        }),
        Ok(Err(TryLockError::Error(source))) | Err(source) => Err(OpenError::Io { path, source }),
    }
}

/// Labels a store. It works without a label, and must open on a full disk too.
pub fn write_label(dir: &Path, label: &Label) {
    if let Err(error) = label.write(dir) {
        tracing::warn!(%error, "the data directory could not be labelled");
    }
}

/// The writer, the watcher of the disk's space, and the watchdog of the writer.
pub struct Threads(Mutex<Vec<JoinHandle<()>>>);

impl Threads {
    pub fn start(
        core: &Arc<Core>,
        database: PathBuf,
        free_bytes_min: u64,
    ) -> Result<Self, std::io::Error> {
        space::check(core, &database, free_bytes_min);
        space::measure(core, &database);
        let writing = core.clone();
        let writer = spawn("storage-writer", move || {
            vital::run("storage-writer", || writer::run(&writing));
        })?;
        let (watching, guarding) = (core.clone(), core.clone());
        let watcher = spawn("storage-space", move || {
            vital::run("storage-space", || {
                space::run(&watching, &database, free_bytes_min);
            });
        });
        let watchdog = spawn("storage-watchdog", move || {
            vital::run("storage-watchdog", || {
                watchdog::run(&guarding, watchdog::TICK);
            });
        });
        match (watcher, watchdog) {
            (Ok(watcher), Ok(watchdog)) => Ok(Self(Mutex::new(vec![writer, watcher, watchdog]))),
            (Err(error), _) | (_, Err(error)) => {
                core.queue.close();
                core.stop.stop();
                Err(error)
            }
        }
    }

    /// Waits until they have ended, which they were asked to before.
    pub fn join(&self) {
        let mut threads = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        for joined in threads.drain(..) {
            // A `Done` may hold the last handle: its thread cannot join itself,
            // and ends right after.
            if joined.thread().id() != thread::current().id() && joined.join().is_err() {
                tracing::error!("a storage thread panicked");
            }
        }
    }
}

/// How much of the disk is free, as [`space::run`] found it.
pub fn space(core: &Core) -> Space {
    core.space.get()
}

/// Queues `op` and blocks until it is answered by way of `answer`.
pub fn write_through(
    core: &Core,
    op: Op,
    answer: &mpsc::Receiver<Result<(), Error>>,
) -> Result<(), Error> {
    core.queue.push(op).map_err(|(error, _)| error)?;
    core.queue.ring();
    answer.recv().unwrap_or(Err(Error::Closed))
}

/// Shuts `store` down and drops it.
pub async fn close(store: Store, shut_down: fn(&Store) -> Result<(), Error>) -> Result<(), Error> {
    let (sender, receiver) = oneshot::channel();
    // Joining threads and closing RocksDB block, so a thread does that.
    let closing = spawn("storage-close", move || {
        let result = shut_down(&store);
        drop(store);
        drop(sender.send(result));
    });
    closing.map_err(|error| Error::Failed(format!("no thread to close with: {error}")))?;
    receiver.await.unwrap_or(Err(Error::Closed))
}

pub fn fill_random(bytes: &mut [u8]) -> Result<(), String> {
    getrandom::fill(bytes).map_err(|error| error.to_string())
}

fn spawn(
    name: &str,
    run: impl FnOnce() + Send + 'static,
) -> Result<JoinHandle<()>, std::io::Error> {
    thread::Builder::new().name(name.into()).spawn(run)
}
