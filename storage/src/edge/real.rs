//! The production implementation: real files and threads.

use std::fs::{self, File, TryLockError};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError, mpsc};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use accord_runtime::vital;
use tokio::sync::oneshot;

use super::LOCK;
use crate::core::Core;
use crate::damage::ledger;
use crate::error::{Error, OpenError};
use crate::label::Label;
use crate::queue::Op;
use crate::space::{self, Space};
use crate::store::Store;
use crate::watchdog;
use crate::writer;

/// `accord check` takes the lock for an instant, to see whether the store is open.
const LOCK_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Wakes the writer when a write is queued.
pub type WriterSignal = std::sync::Condvar;

/// The exclusive lock on the directory.
pub struct Lock(File);

impl Drop for Lock {
    /// Unlocks explicitly, because a child process that another thread is spawning shares the descriptor
    /// until it calls `exec`.
    fn drop(&mut self) {
        if let Err(error) = self.0.unlock() {
            tracing::warn!(%error, "the directory's lock could not be released");
        }
    }
}

/// Creates the store's directories and locks the data directory.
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

/// Locks the data directory. The lock is released when the process exits.
pub fn lock(dir: &Path) -> Result<Lock, OpenError> {
    let path = dir.join(LOCK);
    let file = File::options()
        .create(true)
        .truncate(false)
        .write(true)
        .open(&path);
    let locked = file.map(|file| {
        #[expect(clippy::disallowed_methods, reason = "a lock has no timed wait")]
        let retry = |_| {
            thread::sleep(LOCK_RETRY_DELAY);
            file.try_lock()
        };
        file.try_lock().or_else(retry).map(|()| file)
    });
    match locked {
        Ok(Ok(file)) => Ok(Lock(file)),
        Ok(Err(TryLockError::WouldBlock)) => Err(OpenError::Locked {
            dir: dir.to_path_buf(),
        }),
        Ok(Err(TryLockError::Error(source))) | Err(source) => Err(OpenError::Io { path, source }),
    }
}

/// Writes the directory's label. A failure is only logged, because the store must open on a full disk.
pub fn write_label(dir: &Path, label: &Label) {
    if let Err(error) = label.write(dir) {
        tracing::warn!(%error, "the data directory could not be labelled");
    }
}

/// Returns the text of the ledger, which is empty if the file cannot be read.
pub fn read_ledger(dir: &Path, owner: &Label) -> String {
    let bytes = fs::read(dir.join(ledger::NAME)).unwrap_or_default();
    ledger::unseal(&String::from_utf8_lossy(&bytes), owner)
}

/// Replaces the ledger, atomically and durably. Deletes it if `text` is empty.
pub fn write_ledger(dir: &Path, owner: &Label, text: &str) -> io::Result<()> {
    let path = dir.join(ledger::NAME);
    if !text.is_empty() {
        let temporary = path.with_extension("new");
        let mut file = File::create(&temporary)?;
        file.write_all(ledger::seal(text, owner).as_bytes())?;
        file.sync_all()?;
        fs::rename(temporary, path)?;
    } else if path.exists() {
        fs::remove_file(path)?;
    }
    File::open(dir)?.sync_all()
}

/// The writer, the disk space monitor and the writer's watchdog.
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

    /// Joins the threads. The caller has already signalled them to stop.
    pub fn join(&self) {
        let mut threads = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        for joined in threads.drain(..) {
            // A `Done` callback may drop the last handle. Its thread cannot join itself, and exits right
            // after.
            if joined.thread().id() != thread::current().id() && joined.join().is_err() {
                tracing::error!("a storage thread panicked");
            }
        }
    }
}

/// Returns the disk space level that [`space::run`] measured last.
pub fn space(core: &Core) -> Space {
    core.space.get()
}

/// Queues `op` and blocks until its result arrives on `answer`.
pub fn write_through(
    core: &Core,
    op: Op,
    answer: &mpsc::Receiver<Result<(), Error>>,
) -> Result<(), Error> {
    core.queue.push(op).map_err(|(error, _)| error)?;
    core.queue.wake_writer();
    answer.recv().unwrap_or(Err(Error::Closed))
}

/// Shuts `store` down and drops it.
pub async fn close(store: Store, shut_down: fn(&Store) -> Result<(), Error>) -> Result<(), Error> {
    let (sender, receiver) = oneshot::channel();
    // Joining threads and closing RocksDB block, so they run on a separate thread.
    let closing = spawn("storage-close", move || {
        let result = shut_down(&store);
        drop(store);
        drop(sender.send(result));
    });
    closing.map_err(|error| {
        Error::Failed(format!("cannot start a thread to close the store: {error}"))
    })?;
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
