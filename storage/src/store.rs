//! Opens and closes a node's store, and provides the operations that need no open group.

use std::path::Path;
#[cfg(test)]
use std::sync::Mutex;
#[cfg(test)]
use std::sync::atomic::AtomicBool;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, mpsc};

use crate::alarm::Alarm;
use crate::core::Core;
use crate::damage;
use crate::edge::{self, Threads};
use crate::engine::{Engine, Family, Step};
use crate::erasure::Tasks;
use crate::error::{Error, OpenError};
use crate::group::{self, Group};
use crate::inline_rows;
use crate::keys;
use crate::label::Label;
use crate::mark::{self, Mark, MarkState};
use crate::options::Options;
use crate::pool::MemoryPool;
use crate::queue::{Completion, Op, Queue};
use crate::records;
use crate::registry::Registry;
use crate::row_cache::RowCache;
use crate::space::{ShutdownSignal, Space, SpaceLevel};
use crate::stats::{Counters, Stats, WriteProgress};
use crate::types::{Done, GroupId, ReplicaPosition, Table};
use crate::watchdog::WriterActivity;

/// The RocksDB subdirectory of the data directory.
pub const DATABASE: &str = "db";
/// The journal subdirectory of the data directory.
pub const JOURNAL: &str = "journal";
/// The maximum size of a fact: a small item of node metadata, such as a name, address or fingerprint.
const FACT_BYTES_MAX: usize = 64 << 10;
/// The next step for a store that only its mark keeps from opening.
const RECOVERABLE: &str = "If this is the last copy, `accord recover` continues from what is left";

/// A cloneable handle to a node's store. Dropping the last clone or calling [`close`](Self::close) drains the
/// write queue and stops the background threads. The data directory is unlocked once all groups and snapshots
/// are dropped too.
#[derive(Clone)]
pub struct Store {
    handle: Arc<Handle>,
}

struct Handle {
    core: Arc<Core>,
    identity: [u8; 16],
    recovered_sequence: u64,
    threads: Threads,
}

impl Store {
    /// Opens the store in `options.dir`, creating it if necessary. Replays the journal since the last flush,
    /// which can take a second. That time does not depend on the total amount of data.
    ///
    /// # Errors
    /// See [`OpenError`]. A store that is refused as damaged, or as another node's, keeps its files as they are.
    pub fn open(options: Options) -> Result<Store, OpenError> {
        let dir = &options.dir;
        let io = |source| OpenError::Io {
            path: dir.clone(),
            source,
        };
        let database = dir.join(DATABASE);
        let lock = edge::claim(dir, &[DATABASE, JOURNAL])?;
        let label = Label::of(&options);
        // Without a label, the files of an interrupted creation would look like another program's.
        if crate::data_dir::is_unused(dir) {
            edge::write_label(dir, &label);
        }
        let alarm = Alarm::new(&options);
        let found = find_mark(&options)?;
        let engine = damage::opening::open(&database, &options, &alarm, found)?;
        let before = engine.sequence();
        let identity = check_or_init_metadata(&engine, found, &options)?;
        damage::opening::load(&engine, &database, &alarm)?;
        engine
            .finish_recovery()
            .and_then(|()| damage::patch::forget_unneeded(&engine, alarm.damage()))
            .map_err(|detail| OpenError::Engine {
                dir: dir.clone(),
                detail,
            })?;
        edge::write_label(dir, &label);
        // Unsynced records that survived a crash were replayed, but the mark covers them only after the next
        // fsync.
        let acknowledged = match found {
            MarkState::Upto(acknowledged) if before > 0 => acknowledged,
            _ => engine.sequence(),
        };
        let mark = match options.discards_mark {
            true => Mark::detach(dir).map_err(io)?,
            false => Mark::open(dir, acknowledged).map_err(io)?,
        };
        let core = Arc::new(Core {
            row_cache: RowCache::new(),
            engine,
            options: options.clone(),
            mark,
            synced: AtomicU64::new(acknowledged),
            _lock: lock,
            queue: Arc::new(Queue::new(options.queue_bytes_max)),
            counters: Counters::default(),
            groups: Registry::default(),
            erasure: Tasks::new(before),
            space: SpaceLevel::default(),
            recent: MemoryPool::new(options.recent_bytes_max),
            cached_rows: MemoryPool::new(options.recent_bytes_max / 2),
            stop: ShutdownSignal::default(),
            alarm: alarm.clone(),
            work: WriterActivity::default(),
            #[cfg(test)]
            fault: AtomicBool::new(false),
            #[cfg(test)]
            hang: Mutex::default(),
        });
        let threads = Threads::start(&core, database, options.free_bytes_min).map_err(io)?;
        let handle = Arc::new(Handle {
            core,
            identity,
            recovered_sequence: before,
            threads,
        });
        alarm.arm();
        Ok(Store { handle })
    }

    /// Writes the acknowledged mark again, after [`Options::discards_mark`].
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub fn restore_mark(&self) -> Result<(), OpenError> {
        let core = self.core();
        core.mark.renew().map_err(|source| OpenError::Io {
            path: core.options.dir.join(mark::NAME),
            source,
        })
    }

    /// Returns the random id generated when the store was created. It distinguishes a wiped disk from the
    /// original.
    pub fn identity(&self) -> [u8; 16] {
        self.handle.identity
    }

    /// Returns the sequence number of the last journal record at startup, or 0 for a new store. It is at
    /// least as high as any earlier result of [`synced_sequence`](Self::synced_sequence), unless the store was
    /// restored from an older copy.
    pub fn recovered_sequence(&self) -> u64 {
        self.handle.recovered_sequence
    }

    /// Returns the sequence number of the last fsynced journal record.
    pub fn synced_sequence(&self) -> u64 {
        self.core().synced.load(Ordering::Acquire)
    }

    /// Returns the value of a fact: a named item of node metadata.
    pub fn fact(&self, name: &str) -> Result<Option<Vec<u8>>, Error> {
        let core = self.core();
        core.queue.check()?;
        core.engine.get(Family::Facts, &keys::fact(name))
    }

    /// Stores a fact and blocks until it is fsynced. Call this at startup, and never from a `Done` callback.
    ///
    /// # Errors
    /// Returns [`Error::Misuse`] if the name and value together exceed 64 KiB.
    pub fn set_fact(&self, name: &str, value: &[u8]) -> Result<(), Error> {
        if name.len() + value.len() > FACT_BYTES_MAX {
            let detail = format!("the fact \"{name}\" is larger than {FACT_BYTES_MAX} bytes");
            return Err(Error::Misuse(detail));
        }
        self.write_blocking(vec![Step::Put {
            family: Family::Facts,
            key: keys::fact(name),
            value: value.to_vec(),
        }])
    }

    /// Deletes a fact, if it exists. Blocks until the deletion is fsynced, like [`set_fact`](Self::set_fact).
    ///
    /// # Errors
    /// Fails if the store is closed or has failed.
    pub fn delete_fact(&self, name: &str) -> Result<(), Error> {
        self.write_blocking(vec![Step::Delete {
            family: Family::Facts,
            key: keys::fact(name),
        }])
    }

    /// Blocks until all queued writes are fsynced.
    ///
    /// # Errors
    /// Fails if the store is closed or has failed.
    pub fn sync(&self) -> Result<(), Error> {
        self.write_blocking(Vec::new())
    }

    /// Writes `steps` and blocks until they are fsynced.
    pub(crate) fn write_blocking(&self, steps: Vec<Step>) -> Result<(), Error> {
        let (sender, receiver) = mpsc::sync_channel(1);
        let op = Op {
            group: None,
            steps,
            sync: true,
            then: Completion::Nothing,
            // Ignore a send error: it means that the caller has stopped waiting.
            done: Box::new(move |result| drop(sender.send(result))),
        };
        edge::write_through(self.core(), op, &receiver)
    }

    /// Like [`set_fact`](Self::set_fact), but returns immediately and does not fsync. The fact survives a
    /// process crash once the journal buffer is written out, within two seconds, and a power failure after
    /// the next fsync.
    pub fn set_fact_unsynced(&self, name: &str, value: Vec<u8>) {
        let step = Step::Put {
            family: Family::Facts,
            key: keys::fact(name),
            value,
        };
        // Ignore errors: callers that wait for their writes will see that the store is closed or has failed.
        self.write(vec![step], false, Box::new(drop));
    }

    /// Like [`set_fact_unsynced`](Self::set_fact_unsynced), but deletes the fact.
    pub fn delete_fact_unsynced(&self, name: &str) {
        let step = Step::Delete {
            family: Family::Facts,
            key: keys::fact(name),
        };
        self.write(vec![step], false, Box::new(drop));
    }

    /// Queues a write that belongs to no open group.
    pub(crate) fn write(&self, steps: Vec<Step>, sync: bool, done: Done) {
        let op = Op {
            group: None,
            steps,
            sync,
            then: Completion::Nothing,
            done,
        };
        match self.core().queue.push(op) {
            Ok(_) => self.core().queue.wake_writer(),
            Err((error, done)) => done(Err(error)),
        }
    }

    /// Opens a new or existing group. The cost does not depend on the size of the group. Opening writes
    /// nothing, unless it discards an install that a crash has interrupted.
    ///
    /// # Errors
    /// Returns [`Error::GroupOpen`] if the group already has a handle, [`Error::Halted`] or [`Error::Destroyed`].
    pub fn group(&self, id: GroupId) -> Result<Group, Error> {
        let core = self.core();
        core.queue.check()?;
        if self.is_halted(id) {
            return Err(Error::Halted(id));
        }
        let opened = core.groups.open(core, id);
        let group = opened.inspect_err(|error| core.alarm.check(error))?;
        let is_destroyed = group.shared().mem().is_destroyed;
        if is_destroyed {
            return Err(Error::Destroyed(id));
        }
        group.shared().discard_interrupted_install();
        Ok(group)
    }

    /// Returns a group's last log id and applied position without opening the group. If the group is in
    /// memory, the last log id includes queued entries. Concurrent writes can make the result stale.
    ///
    /// # Errors
    /// Fails if a record cannot be read.
    pub fn position(&self, id: GroupId) -> Result<ReplicaPosition, Error> {
        let core = self.core();
        if let Some(shared) = core.groups.memory(id) {
            // Read the applied position first, so that it cannot be ahead of `last`.
            let applied = shared.applied();
            let last = shared.mem().last;
            return Ok(ReplicaPosition { last, applied });
        }
        let found = group::load_hard_state(core, id).and_then(|state| {
            Ok(ReplicaPosition {
                last: group::end_of_log(&core.engine, id, &state)?,
                applied: state.applied,
            })
        });
        found.inspect_err(|error| core.alarm.check(error))
    }

    /// Returns a group's entry at `index`, even if it is purged, without opening the group. Returns `None` if there
    /// is no such entry.
    ///
    /// # Errors
    /// Fails if a record cannot be read.
    pub fn entry_at(&self, id: GroupId, index: u64) -> Result<Option<crate::Entry>, Error> {
        let core = self.core();
        if let Some(shared) = core.groups.memory(id) {
            return shared.history(index);
        }
        let state = group::load_hard_state(core, id);
        let state = state.inspect_err(|error| core.alarm.check(error))?;
        let Some(generation) = state.meta.layout.log_generation(index) else {
            return Ok(None);
        };
        let record = core
            .engine
            .get(Family::Log, &keys::entry(id, generation, index))?;
        let entry = record.map(|record| records::decode_entry(index, record.into()));
        let entry = entry.transpose().map_err(|detail| Error::Corrupt {
            group: id,
            index,
            detail,
        });
        entry.inspect_err(|error| core.alarm.check(error))
    }

    /// Returns a row of a group's [`Table::State`] without opening the group. Queued writes are not visible.
    ///
    /// # Errors
    /// Fails if a record cannot be read.
    pub fn state_row(&self, id: GroupId, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        let core = self.core();
        if let Some(shared) = core.groups.memory(id) {
            return shared.get(Table::State, key);
        }
        let state = group::load_hard_state(core, id);
        let state = state.inspect_err(|error| core.alarm.check(error))?;
        if inline_rows::is_inline(key) {
            return Ok(state.inline_rows.get(key).map(<[u8]>::to_vec));
        }
        let generation = state.meta.layout.state_generation;
        let key = keys::row(id, Table::State, generation, key);
        core.engine.get(Family::Rows, &key)
    }

    /// Returns the cached free space level, which is refreshed every second.
    pub fn space(&self) -> Space {
        edge::space(self.core())
    }

    /// Returns whether the write queue exceeds its throttling threshold. If so, producers should wait for
    /// [`ready`](Self::ready).
    pub fn should_throttle(&self) -> bool {
        self.core().queue.should_throttle()
    }

    /// Returns whether the write queue exceeds its hard limit, a multiple of the [`should_throttle`](Self::should_throttle)
    /// threshold. If so, the caller must reject entries from remote leaders.
    pub fn is_over_hard_limit(&self) -> bool {
        self.core().queue.is_over_hard_limit()
    }

    /// Waits until [`should_throttle`](Self::should_throttle) is false. Also returns if the store is closed or has failed,
    /// in which case the next write returns the error.
    pub async fn ready(&self) {
        self.core().queue.ready().await;
    }

    /// Returns the memory budget for the caches of recent entries. Caches in other crates share it.
    pub fn recent(&self) -> &Arc<MemoryPool> {
        &self.core().recent
    }

    /// Returns the writer's progress. Unlike [`Store::stats`], it takes no RocksDB lock, so a slow disk
    /// cannot block it.
    pub fn write_progress(&self) -> WriteProgress {
        let core = self.core();
        let counted = core.counters.read();
        WriteProgress {
            batches: counted.batches,
            syncs: counted.fsyncs,
            sync_us: counted.fsync_latency.sum_micros,
            is_busy: core.queue.length() > 0,
        }
    }

    /// Returns the current metrics.
    pub fn stats(&self) -> Stats {
        let core = self.core();
        Stats {
            queue_length: core.queue.length(),
            queue_bytes: core.queue.bytes(),
            groups_open: core.groups.open_count(),
            cache_bytes: core.engine.cache_bytes(),
            memtable_bytes: core.engine.memtable_bytes(),
            ..core.counters.read()
        }
    }

    /// Drains the write queue, fsyncs the journal and stops the background threads. All clones and groups
    /// reject further writes. The data directory is unlocked on return, or later when the last clone, group
    /// or snapshot is dropped.
    ///
    /// # Errors
    /// Returns [`Error::Failed`] if the store failed before or during the shutdown.
    pub async fn close(self) -> Result<(), Error> {
        edge::close(self, |store| store.handle.shut_down()).await
    }

    /// Does the writer's work on this thread. In the simulation, the writer is a task, which cannot run while a
    /// caller blocks on a write. The caller must not have yielded since it opened the store.
    #[cfg(feature = "sim")]
    pub fn write_queued(&self) {
        edge::write_queued(self.core());
    }

    #[cfg(feature = "sim")]
    pub(crate) fn threads(&self) -> &Threads {
        &self.handle.threads
    }

    pub(crate) fn core(&self) -> &Arc<Core> {
        &self.handle.core
    }

    #[cfg(test)]
    pub(crate) fn plant_fault(&self) {
        self.core().fault.store(true, Ordering::SeqCst);
    }
}

impl Handle {
    /// Drains the write queue and joins the background threads.
    fn shut_down(&self) -> Result<(), Error> {
        self.core.queue.close();
        self.core.stop.stop();
        self.threads.join();
        self.core.engine.stop_background_work();
        self.core.queue.check()
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        // Any failure was already reported when it occurred.
        let _ = self.shut_down();
    }
}

/// Returns the mark that the store's writes must reach.
pub(crate) fn find_mark(options: &Options) -> Result<MarkState, OpenError> {
    if options.discards_mark {
        // A store without its first write would count as new.
        return Ok(MarkState::Upto(1));
    }
    mark::find(&options.dir).map_err(|source| OpenError::Io {
        path: options.dir.join(mark::NAME),
        source,
    })
}

/// Initializes the metadata of a new store, or validates that of an existing one. Returns the store's
/// identity.
pub(crate) fn check_or_init_metadata(
    engine: &Engine,
    found: MarkState,
    options: &Options,
) -> Result<[u8; 16], OpenError> {
    let fact = |key: &[u8]| engine.get_unchecked(Family::Facts, key);
    let end = engine.last_segment_path();
    let identity = check_metadata(engine.sequence(), end, &fact, found, options)?;
    let identity = identity.inspect(|it| engine.set_identity(*it));
    identity.map_or_else(|| init_metadata(engine, options), Ok)
}

/// Reads a row of the default column family.
type ReadFact<'a> = dyn Fn(&[u8]) -> Result<Option<Vec<u8>>, String> + 'a;

/// Validates the metadata of a store whose last write is `sequence`, in the file `end`. Returns the store's identity,
/// or `None` if it is new.
pub(crate) fn check_metadata(
    sequence: u64,
    end: &Path,
    read: &ReadFact<'_>,
    found: MarkState,
    options: &Options,
) -> Result<Option<[u8; 16]>, OpenError> {
    let dir = &options.dir;
    let damaged = |detail: &str| OpenError::Damaged {
        file: dir.join(DATABASE),
        detail: detail.into(),
    };
    let fact = |key: &[u8]| read(key).map_err(|error| damaged(&error));
    // Check the format first, because other formats may give the remaining data a different meaning.
    let format = fact(keys::FORMAT_FACT)?
        .map(|format| <[u8; 4]>::try_from(format).map(u32::from_be_bytes))
        .transpose()
        .map_err(|_| damaged("its format version is not a number"))?;
    if let Some(found) =
        format.filter(|format| !(keys::FORMAT..=keys::RAISED_FORMAT).contains(format))
    {
        return Err(OpenError::OtherFormat {
            dir: dir.clone(),
            found,
            supported: keys::RAISED_FORMAT,
        });
    }
    check_acknowledged(sequence, end, found)?;
    if sequence == 0 {
        return Ok(None);
    }
    let fact = |key: &[u8]| {
        let found = fact(key)?;
        found.ok_or_else(|| damaged("the store's metadata is missing"))
    };
    fact(keys::FORMAT_FACT)?;
    // The mark is created before the first metadata is written, so it must exist.
    let lost = match found {
        MarkState::Upto(_) => None,
        MarkState::Missing => Some("is missing"),
        MarkState::Unreadable => Some("cannot be read"),
    };
    if let Some(how) = lost {
        return Err(OpenError::Damaged {
            file: dir.join(mark::NAME),
            detail: format!("the acknowledged mark {how}. {RECOVERABLE}"),
        });
    }
    let cluster = fact(keys::CLUSTER_FACT)?;
    if cluster != options.cluster.as_bytes() {
        return Err(OpenError::OtherCluster {
            dir: dir.clone(),
            found: String::from_utf8_lossy(&cluster).into_owned(),
            wanted: options.cluster.clone(),
        });
    }
    let node = <[u8; 8]>::try_from(fact(keys::NODE_FACT)?)
        .map(u64::from_be_bytes)
        .map_err(|_| damaged("its node id is not a number"))?;
    if node != options.node {
        return Err(OpenError::OtherNode {
            dir: dir.clone(),
            found: node,
            wanted: options.node,
        });
    }
    fact(keys::IDENTITY_FACT)?
        .try_into()
        .map(Some)
        .map_err(|_| damaged("its identity has the wrong length"))
}

/// Checks that the store has every acknowledged write.
pub(crate) fn check_acknowledged(
    sequence: u64,
    end: &Path,
    found: MarkState,
) -> Result<(), OpenError> {
    if let MarkState::Upto(acknowledged) = found
        && sequence < acknowledged
    {
        return Err(OpenError::Damaged {
            file: end.to_path_buf(),
            detail: format!(
                "it ends at write {sequence}, but writes up to {acknowledged} were acknowledged: the end \
                 of the write-ahead log or of the database's manifest is missing, or the file `{}` is \
                 another store's. {RECOVERABLE}",
                mark::NAME
            ),
        });
    }
    Ok(())
}

fn init_metadata(engine: &Engine, options: &Options) -> Result<[u8; 16], OpenError> {
    let failed = |detail: String| OpenError::Engine {
        dir: options.dir.clone(),
        detail,
    };
    mark::create(&options.dir).map_err(|source| OpenError::Io {
        path: options.dir.join(mark::NAME),
        source,
    })?;
    let mut identity = [0; 16];
    edge::fill_random(&mut identity)
        .map_err(|error| failed(format!("cannot generate random bytes: {error}")))?;
    engine.set_identity(identity);
    let facts = [
        (keys::FORMAT_FACT, keys::FORMAT.to_be_bytes().to_vec()),
        (keys::CLUSTER_FACT, options.cluster.clone().into_bytes()),
        (keys::NODE_FACT, options.node.to_be_bytes().to_vec()),
        (keys::IDENTITY_FACT, identity.to_vec()),
    ];
    let steps = facts.map(|(key, value)| Step::Put {
        family: Family::Facts,
        key: key.to_vec(),
        value,
    });
    engine.write_steps(&steps).map_err(failed)?;
    Ok(identity)
}
