//! The simulated implementation: the writer is a task, and an fsync takes simulated time.

use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::{Arc, mpsc};
use std::task::{Context, Poll, Waker};

use tokio::sync::watch;

use crate::core::Core;
use crate::damage::ledger;
use crate::engine::Batch;
use crate::error::{Error, OpenError};
use crate::label::Label;
use crate::queue::{DequeuedBatch, Op};
use crate::sim;
use crate::space::Space;
use crate::store::Store;
use crate::writer;

/// Wakes the writer when a write is queued.
pub type WriterSignal = tokio::sync::Notify;

/// A placeholder: a simulated disk needs no lock.
pub struct Lock;

/// Always succeeds, because a simulated machine runs one process at a time.
pub fn claim(_: &Path, _: &[&str]) -> Result<Lock, OpenError> {
    Ok(Lock)
}

pub fn lock(_: &Path) -> Result<Lock, OpenError> {
    Ok(Lock)
}

/// A simulated disk has no files.
pub fn write_label(_: &Path, _: &Label) {}

pub fn read_ledger(dir: &Path, _: &Label) -> String {
    sim::mounted(dir)
        .map(|disk| disk.file(ledger::NAME))
        .unwrap_or_default()
}

pub fn write_ledger(dir: &Path, _: &Label, text: &str) -> std::io::Result<()> {
    sim::mounted(dir).inspect(|disk| disk.set_file(ledger::NAME, text));
    Ok(())
}

/// The writer's task.
pub struct Threads {
    ended: watch::Receiver<bool>,
}

impl Threads {
    pub fn start(core: &Arc<Core>, _: PathBuf, _: u64) -> Result<Self, std::io::Error> {
        let (end, ended) = watch::channel(false);
        let core = core.clone();
        tokio::spawn(async move {
            run(&core).await;
            end.send_replace(true);
        });
        Ok(Self { ended })
    }

    /// Does nothing. The task exits once the queue is closed and empty.
    pub fn join(&self) {}

    pub fn ended(&self) -> watch::Receiver<bool> {
        self.ended.clone()
    }
}

pub fn space(core: &Core) -> Space {
    core.engine.disk().space()
}

async fn run(core: &Core) {
    let mut scratch = Vec::new();
    while let Some(taken) = core.queue.next().await {
        // A crash during the fsync may leave the batch on the disk although it was never acknowledged.
        core.engine.begin(batch_of(core, &taken, &mut scratch));
        if taken.ops.iter().any(|op| op.sync) {
            let began = tokio::time::Instant::now();
            sim::fsync_time(core.engine.disk()).await;
            core.counters.add_sync_time(began.elapsed());
        }
        if !writer::step(core, taken, &mut scratch) {
            return;
        }
    }
    writer::finish(core);
}

fn batch_of(core: &Core, taken: &DequeuedBatch, scratch: &mut Vec<u8>) -> Batch {
    let mut batch = Batch::default();
    for step in taken.ops.iter().flat_map(|op| &op.steps) {
        core.engine.add(&mut batch, step, scratch);
    }
    batch
}

/// Writes `op` directly, because the caller cannot block on a task of its own thread.
pub fn write_through(
    core: &Core,
    op: Op,
    _: &mpsc::Receiver<Result<(), Error>>,
) -> Result<(), Error> {
    core.queue.check()?;
    let write = || core.engine.write_steps(&op.steps);
    core.row_cache
        .write(op.steps.iter(), write)
        .map_err(Error::Failed)
}

/// Writes all queued batches at once. The writer's task must not be in the middle of one.
pub fn write_queued(core: &Core) {
    let (mut context, mut scratch) = (Context::from_waker(Waker::noop()), Vec::new());
    while let Poll::Ready(Some(taken)) = pin!(core.queue.next()).poll(&mut context) {
        if !writer::step(core, taken, &mut scratch) {
            return;
        }
    }
}

/// Shuts `store` down and drops it.
pub async fn close(store: Store, shut_down: fn(&Store) -> Result<(), Error>) -> Result<(), Error> {
    let mut ended = store.threads().ended();
    let result = shut_down(&store);
    // A dropped sender also means that the writer has exited.
    let _ = ended.wait_for(|ended| *ended).await;
    result
}

pub fn fill_random(bytes: &mut [u8]) -> Result<(), String> {
    for byte in bytes {
        *byte = sim::random().to_le_bytes()[0];
    }
    Ok(())
}
