//! The FIFO write queue that all groups share.
//!
//! Invariants:
//! - Tickets number the writes in the order in which they take effect.
//! - Every accepted write is completed exactly once.
//! - A failed or closed queue accepts no writes.
//!
//! A push never blocks, because the callers are async tasks. Instead, producers bound the queue by throttling
//! while [`Queue::should_throttle`] returns true.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use tokio::sync::Notify;

use crate::edge::WriterSignal;
use crate::engine::Step;
use crate::error::Error;
use crate::group::{Shared, VisibleState};
use crate::layout::Layout;
use crate::types::Done;

/// Bounds on the batch size limit, which is otherwise half the throttling threshold. RocksDB holds two copies
/// of a batch in memory while writing it, but a small batch costs the same fsync as a large one.
const BATCH_BYTES_MIN: usize = 1 << 20;
const BATCH_BYTES_MAX: usize = 16 << 20;
/// The hard limit on the queue size, as a multiple of the throttling threshold. Remote leaders cannot see
/// this queue, so their entries are rejected above the limit. The default of 128 MiB fits in a node's memory,
/// and covers the flow control windows of more leaders than are busy at once.
const HARD_LIMIT_FACTOR: usize = 4;
/// The approximate memory overhead of a write, excluding its mutations.
const OP_BYTES: usize = 128;

/// One atomic write.
pub struct Op {
    /// Keeps the group's in-memory state alive until the write completes. See [`crate::registry`].
    pub group: Option<Arc<Shared>>,
    pub steps: Vec<Step>,
    /// Whether the write must be fsynced before `done` is called.
    pub sync: bool,
    pub then: Completion,
    pub done: Done,
}

/// The update to a group's in-memory state after its write completes.
pub enum Completion {
    Nothing,
    /// Entries were appended and can now be evicted from the entry cache.
    Appended,
    /// Entries were applied, and this state becomes visible to reads.
    Applied(VisibleState),
    /// A snapshot was installed or data was deleted, and reads switch to this layout and state.
    Switched(Layout, VisibleState),
}

/// The dequeued writes that form the writer's next batch, in queue order.
pub struct DequeuedBatch {
    pub ops: Vec<Op>,
    /// The memory that the writes take, which is more than their keys and values.
    pub bytes: usize,
    last_ticket: u64,
}

pub struct Queue {
    waiting: Mutex<Waiting>,
    arrived: WriterSignal,
    /// The ticket of the last completed write.
    written: AtomicU64,
    length: AtomicUsize,
    bytes: AtomicUsize,
    bytes_max: usize,
    relieved: Notify,
    failed: OnceLock<String>,
}

#[derive(Default)]
struct Waiting {
    ops: VecDeque<Op>,
    taken: u64,
    closing: bool,
    /// Whether the writer is waiting for a wake-up.
    asleep: bool,
}

impl Waiting {
    /// Dequeues writes until the batch reaches `bytes_max`, ends with a snapshot install, or empties the
    /// queue.
    fn dequeue_batch(&mut self, bytes_max: usize) -> DequeuedBatch {
        let mut taken = DequeuedBatch {
            ops: Vec::with_capacity(self.ops.len()),
            bytes: 0,
            last_ticket: 0,
        };
        while let Some(op) = self.ops.pop_front() {
            taken.bytes += bytes_of(&op);
            // A snapshot install blocks the group's readers while it is written. End the batch there, so
            // that no large write and no write of the same group follows it.
            let is_last = matches!(op.then, Completion::Switched(..)) || taken.bytes >= bytes_max;
            taken.ops.push(op);
            self.taken += 1;
            if is_last {
                break;
            }
        }
        taken.last_ticket = self.taken;
        taken
    }
}

impl Queue {
    pub fn new(bytes_max: usize) -> Self {
        Self {
            waiting: Mutex::default(),
            arrived: WriterSignal::new(),
            written: AtomicU64::new(0),
            length: AtomicUsize::new(0),
            bytes: AtomicUsize::new(0),
            bytes_max,
            relieved: Notify::new(),
            failed: OnceLock::new(),
        }
    }

    /// Enqueues `op` and returns its ticket. If the queue is closed or has failed, returns the error and the
    /// uncalled `done`. Call [`Queue::wake_writer`] afterwards to wake the writer.
    pub fn push(&self, op: Op) -> Result<u64, (Error, Done)> {
        let mut waiting = self.lock();
        if let Err(error) = self.check() {
            return Err((error, op.done));
        }
        if waiting.closing {
            return Err((Error::Closed, op.done));
        }
        self.length.fetch_add(1, Ordering::Relaxed);
        self.bytes.fetch_add(bytes_of(&op), Ordering::Relaxed);
        waiting.ops.push_back(op);
        Ok(waiting.taken + waiting.ops.len() as u64)
    }

    /// Wakes the writer if it is idle and writes are queued.
    pub fn wake_writer(&self) {
        let mut waiting = self.lock();
        if waiting.asleep && !waiting.ops.is_empty() {
            waiting.asleep = false;
            drop(waiting);
            self.arrived.notify_one();
        }
    }

    /// Dequeues the next batch, blocking while the queue is empty. Returns `None` once the queue has failed,
    /// or is closed and empty.
    #[cfg(not(feature = "sim"))]
    pub fn take(&self) -> Option<DequeuedBatch> {
        let mut waiting = self.lock();
        while waiting.ops.is_empty() {
            if waiting.closing || self.failed.get().is_some() {
                return None;
            }
            waiting.asleep = true;
            waiting = self
                .arrived
                .wait(waiting)
                .unwrap_or_else(PoisonError::into_inner);
        }
        waiting.asleep = false;
        Some(waiting.dequeue_batch(self.batch_bytes_max()))
    }

    /// The async equivalent of `take`, for the simulation, where the writer is a task.
    #[cfg(feature = "sim")]
    pub async fn next(&self) -> Option<DequeuedBatch> {
        loop {
            {
                let mut waiting = self.lock();
                if !waiting.ops.is_empty() {
                    waiting.asleep = false;
                    return Some(waiting.dequeue_batch(self.batch_bytes_max()));
                }
                if waiting.closing || self.failed.get().is_some() {
                    return None;
                }
                waiting.asleep = true;
            }
            self.arrived.notified().await;
        }
    }

    /// Marks `taken` as written, and wakes throttled producers if the queue is now within its threshold. Does
    /// not call the `done` callbacks.
    pub fn written(&self, taken: &DequeuedBatch) {
        self.written.store(taken.last_ticket, Ordering::Release);
        self.length.fetch_sub(taken.ops.len(), Ordering::Relaxed);
        self.bytes.fetch_sub(taken.bytes, Ordering::Relaxed);
        if !self.should_throttle() {
            self.relieved.notify_waiters();
        }
    }

    /// Returns the ticket of the last completed write.
    pub fn written_ticket(&self) -> u64 {
        self.written.load(Ordering::Acquire)
    }

    /// Rejects all further writes. Returns the queued writes, which the caller must fail, and whether this is
    /// the first failure.
    pub fn fail(&self, reason: String) -> (Vec<Op>, bool) {
        let mut waiting = self.lock();
        let is_first = self.failed.set(reason).is_ok();
        let ops = waiting.ops.drain(..).collect();
        drop(waiting);
        self.arrived.notify_one();
        self.relieved.notify_waiters();
        (ops, is_first)
    }

    /// Rejects all further writes. Writes that are already queued still complete.
    pub fn close(&self) {
        self.lock().closing = true;
        self.arrived.notify_one();
        self.relieved.notify_waiters();
    }

    /// Returns an error if the store has failed.
    pub fn check(&self) -> Result<(), Error> {
        match self.failed.get() {
            None => Ok(()),
            Some(reason) => Err(Error::Failed(reason.clone())),
        }
    }

    pub fn length(&self) -> usize {
        self.length.load(Ordering::Relaxed)
    }

    pub fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Returns whether the queue exceeds the throttling threshold.
    pub fn should_throttle(&self) -> bool {
        self.bytes() > self.bytes_max
    }

    /// Returns whether the queue exceeds the hard limit, above which callers must reject further writes.
    pub fn is_over_hard_limit(&self) -> bool {
        self.bytes() > self.bytes_max.saturating_mul(HARD_LIMIT_FACTOR)
    }

    /// Waits until the queue is within the throttling threshold, is closed, or has failed.
    pub async fn ready(&self) {
        loop {
            let relieved = self.relieved.notified();
            if !self.should_throttle() || self.failed.get().is_some() || self.lock().closing {
                return;
            }
            relieved.await;
        }
    }

    fn batch_bytes_max(&self) -> usize {
        (self.bytes_max / 2).clamp(BATCH_BYTES_MIN, BATCH_BYTES_MAX)
    }

    fn lock(&self) -> MutexGuard<'_, Waiting> {
        // Poisoning is harmless: no critical section can leave a partial update.
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn bytes_of(op: &Op) -> usize {
    OP_BYTES + op.steps.iter().map(Step::bytes).sum::<usize>()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::AtomicBool;

    fn op(payload: usize) -> Op {
        Op {
            group: None,
            steps: vec![Step::Entry {
                key: [0; 20],
                term: 0,
                payload: vec![0; payload].into(),
            }],
            sync: true,
            then: Completion::Nothing,
            done: Box::new(|_| ()),
        }
    }

    fn push(queue: &Queue, payload: usize) -> Result<u64, Error> {
        queue.push(op(payload)).map_err(|(error, _)| error)
    }

    #[test]
    fn a_writer_sleeps_until_it_is_woken() {
        let queue = Arc::new(Queue::new(1));
        let writer = queue.clone();
        let writing = std::thread::spawn(move || writer.take().map(|taken| taken.ops.len()));
        while !queue.lock().asleep {
            std::thread::yield_now();
        }
        // The queue is empty, so the writer is not woken.
        queue.wake_writer();
        assert!(queue.lock().asleep);
        assert_eq!((push(&queue, 1), push(&queue, 1)), (Ok(1), Ok(2)));
        assert!(queue.lock().asleep);
        queue.wake_writer();
        assert_eq!(writing.join().expect("it takes"), Some(2));
    }

    #[test]
    fn tickets_follow_the_order_and_batches_are_cut() {
        let queue = Queue::new(1 << 20);
        assert_eq!(push(&queue, 1), Ok(1));
        assert_eq!(push(&queue, BATCH_BYTES_MAX), Ok(2));
        assert_eq!(push(&queue, 1), Ok(3));
        assert!(queue.should_throttle() && queue.is_over_hard_limit());
        let first = queue.take().expect("three wait");
        assert_eq!((first.ops.len(), first.last_ticket), (2, 2));
        assert_eq!(push(&queue, 1), Ok(4));
        queue.written(&first);
        assert_eq!(queue.written_ticket(), 2);
        assert!(!queue.should_throttle() && !queue.is_over_hard_limit());
        let second = queue.take().expect("two wait");
        assert_eq!((second.ops.len(), second.last_ticket), (2, 4));
        queue.written(&second);
        assert_eq!((queue.length(), queue.bytes()), (0, 0));
    }

    #[test]
    fn a_closed_queue_is_emptied_first() {
        let queue = Queue::new(1);
        assert_eq!(push(&queue, 1), Ok(1));
        queue.close();
        assert_eq!(push(&queue, 1), Err(Error::Closed));
        assert!(queue.take().is_some());
        assert!(queue.take().is_none());
    }

    #[test]
    fn a_failed_queue_gives_back_what_waits_once() {
        let queue = Queue::new(1);
        assert_eq!(push(&queue, 1), Ok(1));
        let (ops, is_first) = queue.fail("no disk".into());
        assert_eq!((ops.len(), is_first), (1, true));
        let (ops, is_first) = queue.fail("still none".into());
        assert_eq!((ops.len(), is_first), (0, false));
        assert_eq!(push(&queue, 1), Err(Error::Failed("no disk".into())));
        assert!(queue.take().is_none());
    }

    #[tokio::test]
    async fn ready_waits_for_relief() {
        let queue = Arc::new(Queue::new(100));
        push(&queue, 1_000).expect("it is open");
        let resolved = Arc::new(AtomicBool::new(false));
        let (waiter, flag) = (queue.clone(), resolved.clone());
        let task = tokio::spawn(async move {
            waiter.ready().await;
            flag.store(true, Ordering::SeqCst);
        });
        tokio::task::yield_now().await;
        assert!(!resolved.load(Ordering::SeqCst));
        let taken = queue.take().expect("one waits");
        queue.written(&taken);
        task.await.expect("it resolves");
    }
}
