//! Writes a channel's new messages to all its sockets on this node.
//!
//! Sockets are grouped into shards. A channel with several shards uses a dedicated writer runtime with one
//! thread per CPU. A message to thousands of sockets then uses every CPU and blocks no other runtime. A task
//! yields between shards, so other tasks wait for at most one shard. A shard is queued at most once, and its
//! turn covers the messages that arrived while it was queued.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering;
use std::thread;

use tokio::runtime::Handle;
use tokio::task::yield_now;
use uuid::Uuid;

use super::lock;
use super::outlet::Outlet;
use super::outlet::deliver;
use super::tail::Tail;

/// The maximum number of sockets in a shard. Writing a small message to a full shard takes
/// about a third of a millisecond.
const SHARD_SOCKETS_MAX: usize = 32;
/// The number of bytes that a task writes before it yields.
const YIELD_AFTER_BYTES: usize = 256 << 10;

/// The sockets subscribed to one channel, and the queue of pending writes to them.
#[derive(Debug)]
pub struct Fanout {
    state: Mutex<Schedule>,
    /// The runtime for the writer tasks when there is more than one shard.
    writers: Handle,
}

#[derive(Debug, Default)]
struct Schedule {
    shards: Vec<Arc<Shard>>,
    /// The shards with undelivered messages. Each appears at most once.
    due: VecDeque<Arc<Shard>>,
    /// The number of running writer tasks.
    tasks: usize,
}

#[derive(Debug, Default)]
struct Shard {
    outlets: Mutex<Vec<Arc<Outlet>>>,
    is_due: AtomicBool,
}

/// Decrements the task count if a writer task panics. Otherwise no replacement would be spawned, and delivery
/// would stop.
struct WriterGuard<'a>(&'a Fanout);

impl Drop for WriterGuard<'_> {
    fn drop(&mut self) {
        lock(&self.0.state).tasks -= usize::from(thread::panicking());
    }
}

/// The result of one pass over a shard.
#[derive(Debug, Default)]
struct ShardPass {
    /// The largest number of messages written to a single socket.
    messages: u64,
    /// Whether some sockets still have undelivered messages.
    has_more: bool,
}

/// A socket's registration in a shard. Pass it to [`Fanout::leave`] to unregister the socket.
#[derive(Debug)]
pub struct ShardSlot {
    shard: Arc<Shard>,
    outlet: Arc<Outlet>,
}

impl ShardSlot {
    pub fn outlet(&self) -> &Outlet {
        &self.outlet
    }
}

impl Fanout {
    pub fn new(writers: Handle) -> Fanout {
        Fanout {
            state: Mutex::default(),
            writers,
        }
    }

    /// Registers an outlet to receive all future messages.
    pub fn join(&self, outlet: Arc<Outlet>) -> ShardSlot {
        let shards = &mut lock(&self.state).shards;
        let has_room = |shard: &&Arc<Shard>| lock(&shard.outlets).len() < SHARD_SOCKETS_MAX;
        let shard = match shards.iter().rev().find(has_room) {
            Some(shard) => Arc::clone(shard),
            None => {
                shards.push(Arc::default());
                Arc::clone(&shards[shards.len() - 1])
            }
        };
        lock(&shard.outlets).push(Arc::clone(&outlet));
        ShardSlot { shard, outlet }
    }

    pub fn leave(&self, seat: &ShardSlot) {
        let shards = &mut lock(&self.state).shards;
        let mut outlets = lock(&seat.shard.outlets);
        outlets.retain(|outlet| !Arc::ptr_eq(outlet, &seat.outlet));
        if outlets.is_empty() {
            shards.retain(|shard| !Arc::ptr_eq(shard, &seat.shard));
        }
    }

    /// Schedules delivery of the new messages and events in `tail` to all sockets.
    pub fn announce(&self, tail: &Arc<Tail>) {
        let Ok(here) = Handle::try_current() else {
            // The process is shutting down.
            return;
        };
        let mut state = lock(&self.state);
        let Schedule { shards, due, tasks } = &mut *state;
        let idle = |shard: &&Arc<Shard>| !shard.is_due.swap(true, Ordering::AcqRel);
        due.extend(shards.iter().filter(idle).cloned());
        // Writing to a single shard is faster than waking another thread.
        let runtime = match shards.len() {
            0 | 1 => &here,
            _ => &self.writers,
        };
        let wanted = due.len().min(runtime.metrics().num_workers());
        while *tasks < wanted {
            *tasks += 1;
            runtime.spawn(accord_raft::boxed(run_writer(Arc::clone(tail))));
        }
    }

    pub fn wake_for_signals(&self, channel: Uuid) {
        let shards = lock(&self.state).shards.clone();
        for shard in shards {
            let outlets = lock(&shard.outlets).clone();
            let wanted = outlets.iter().filter(|outlet| outlet.has_changes());
            wanted.for_each(|outlet| outlet.wake(channel));
        }
    }

    /// Moves a shard to the back of the queue, unless it is already queued.
    fn requeue(&self, shard: Arc<Shard>) {
        let mut state = lock(&self.state);
        if !shard.is_due.swap(true, Ordering::AcqRel) {
            state.due.push_back(shard);
        }
    }

    fn is_idle(&self) -> bool {
        lock(&self.state).due.is_empty()
    }

    /// Dequeues the next shard. On `None`, the calling task is no longer counted and must exit.
    fn next(&self) -> Option<Arc<Shard>> {
        let mut state = lock(&self.state);
        let next = state.due.pop_front();
        state.tasks -= usize::from(next.is_none());
        next
    }
}

/// Writes to queued shards until the queue is empty.
///
/// Between shards, the task yields to the OS scheduler as well as to the runtime. Otherwise the thread would
/// keep the CPU for a 4 ms time slice and delay the storage writer, or nodes and clients on the same machine.
/// It skips the OS yield if the last pass wrote more than one message to a socket, because its own sockets
/// are then falling behind.
async fn run_writer(tail: Arc<Tail>) {
    let fanout = tail.fanout();
    let _task = WriterGuard(fanout);
    while let Some(shard) = fanout.next() {
        let turn = shard.serve(&tail).await;
        if turn.has_more {
            fanout.requeue(shard);
        }
        if fanout.is_idle() {
            continue;
        }
        // Yield before dequeuing, so that another thread can take the next shard in the meantime.
        if turn.messages <= 1 {
            thread::yield_now();
        }
        yield_now().await;
    }
}

impl Shard {
    /// Sends each socket the messages after its cursor, up to the limit of one write.
    async fn serve(&self, tail: &Tail) -> ShardPass {
        // Clear the flag before reading the tail, so that a message that this pass misses requeues the
        // shard.
        self.is_due.store(false, Ordering::Release);
        // Clone the list, so that joining and leaving do not block on network writes.
        let outlets = lock(&self.outlets).clone();
        let mut news = tail.news();
        let (mut bytes, mut turn) = (0, ShardPass::default());
        let mut waiting = &outlets[..];
        while !waiting.is_empty() {
            if bytes >= YIELD_AFTER_BYTES {
                bytes = 0;
                yield_now().await;
            }
            let delivered = deliver(waiting, &mut news, YIELD_AFTER_BYTES - bytes);
            tail.count(delivered.messages);
            turn.messages = turn.messages.max(delivered.messages_max);
            turn.has_more |= delivered
                .reached
                .is_some_and(|reached| reached < tail.head());
            bytes += delivered.bytes;
            waiting = &waiting[delivered.sockets..];
        }
        turn
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::hub;
    use super::*;
    use crate::delivery::encode::Framing;
    use crate::delivery::shared_stream::tests::pair;
    use crate::delivery::tests::push;
    use crate::delivery::websocket::FLUSH_BYTES_MAX;
    use accord_raft::Delivery as _;
    use accord_raft::GroupId;
    use bytes::Bytes;
    use tokio::io::AsyncReadExt as _;

    /// More than one shard has room for.
    const SOCKETS: usize = SHARD_SOCKETS_MAX + 3;
    const CHANNEL: GroupId = GroupId(7);

    #[tokio::test]
    async fn sockets_that_sleep_get_more_than_one_write_takes() {
        let hub = hub();
        let mut sockets = Vec::new();
        for index in 0..SOCKETS {
            let (stream, client) = pair(index % 8 == 0).await;
            let mut subscription = hub.join(CHANNEL, Uuid::nil());
            subscription.seat(Outlet::new(Some(stream), Framing::Bare));
            subscription.delegate();
            sockets.push((subscription, client));
        }
        let tail = Arc::clone(sockets[0].0.tail());
        assert_eq!(lock(&tail.fanout().state).shards.len(), 2);
        let frames = vec![Bytes::from(vec![b'x'; 1_000]); 100];
        let expected = crate::delivery::websocket::encode_frames(&frames);
        push(&tail, frames);
        hub.announce(CHANNEL);
        for (subscription, client) in &mut sockets {
            let mut bytes = vec![0; expected.len()];
            client.read_exact(&mut bytes).await.unwrap();
            assert!(bytes == expected);
            subscription.undelegate();
            assert_eq!(subscription.cursor().pos.seq, 100);
        }
        drop(sockets);
        assert!(lock(&tail.fanout().state).shards.is_empty());
    }

    #[tokio::test]
    async fn a_large_frame_is_left_to_the_session() {
        let hub = hub();
        let (stream, _client) = pair(false).await;
        let mut subscription = hub.join(CHANNEL, Uuid::nil());
        subscription.seat(Outlet::new(Some(stream), Framing::Bare));
        subscription.delegate();
        let tail = subscription.tail();
        push(tail, vec![Bytes::from(vec![b'x'; FLUSH_BYTES_MAX + 1])]);
        let shard = Arc::clone(&lock(&tail.fanout().state).shards[0]);
        assert_eq!(shard.serve(tail).await.messages, 0);
        subscription.changed(&mut Vec::new()).await;
        subscription.undelegate();
        assert_eq!(subscription.cursor().pos.seq, 0);
    }

    #[tokio::test]
    async fn a_task_that_panics_makes_room_for_another() {
        let fanout = Arc::new(Fanout::new(Handle::current()));
        lock(&fanout.state).tasks = 2;
        drop(WriterGuard(&fanout));
        assert_eq!(lock(&fanout.state).tasks, 2);
        let panicking = Arc::clone(&fanout);
        let task = tokio::spawn(async move {
            let _task = WriterGuard(&panicking);
            yield_now().await;
            panic!("on purpose");
        });
        assert!(task.await.unwrap_err().is_panic());
        assert_eq!(lock(&fanout.state).tasks, 1);
    }

    #[tokio::test]
    async fn a_client_that_does_not_read_keeps_nobody_busy() {
        let hub = hub();
        let (stream, _client) = pair(false).await;
        while stream.try_write(&[b'x'; 1 << 16]).is_ok() {}
        let mut subscription = hub.join(CHANNEL, Uuid::nil());
        subscription.seat(Outlet::new(Some(stream), Framing::Bare));
        subscription.delegate();
        let tail = subscription.tail();
        // More than one write takes.
        push(tail, vec![Bytes::from(vec![b'x'; 1_000]); 100]);
        let shard = Arc::clone(&lock(&tail.fanout().state).shards[0]);
        assert!(!shard.serve(tail).await.has_more);
        // It is up to the session now.
        subscription.changed(&mut Vec::new()).await;
        subscription.undelegate();
        assert_eq!(subscription.cursor().pos.seq, 0);
    }
}
