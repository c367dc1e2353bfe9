//! All sockets that follow one channel on this node, and the tasks that write to them.
//!
//! Sockets are served in shards. Those of a channel with more than one are served by threads for that, one for each
//! processor: so that all take part in one message to thousands, and nobody else's thread is busy with it. Between two
//! shards a task gives its thread away, so that nobody else waits for more than one. A shard that is due is served
//! once for all that comes before its turn.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering;
use std::thread;

use accord_os::transfers::AT_ONCE_MAX;
use tokio::runtime::Handle;
use tokio::task::yield_now;
use uuid::Uuid;

use super::encode::Framing;
use super::lock;
use super::outlet::Outlet;
use super::outlet::deliver;
use super::tail::Tail;

/// Sockets of a shard, written to together. It takes a third of a millisecond to write a small message to each.
const SHARD_SOCKETS_MAX: usize = AT_ONCE_MAX;
/// After so many bytes, other tasks get their turn.
const TURN_BYTES: usize = 256 << 10;

/// See the module.
#[derive(Debug)]
pub struct Fanout {
    state: Mutex<Schedule>,
    /// Runs the tasks, if there is more than one shard.
    writers: Handle,
}

#[derive(Debug, Default)]
struct Schedule {
    shards: Vec<Arc<Shard>>,
    /// Those that have yet to be told of what is new, each of them once.
    due: VecDeque<Arc<Shard>>,
    /// Tasks that see to them.
    tasks: usize,
}

#[derive(Debug, Default)]
struct Shard {
    outlets: Mutex<Vec<Arc<Outlet>>>,
    is_due: AtomicBool,
}

/// A task that writes. One that panics makes room for another: the sockets would get nothing any more.
struct Task<'a>(&'a Fanout);

impl Drop for Task<'_> {
    fn drop(&mut self) {
        lock(&self.0.state).tasks -= usize::from(thread::panicking());
    }
}

/// What a shard's sockets got at once.
#[derive(Debug, Default)]
struct Served {
    /// The most that one of them got.
    messages: u64,
    /// There is more for some of them.
    goes_on: bool,
}

/// A socket's place, to be given back.
#[derive(Debug)]
pub struct Seat {
    shard: Arc<Shard>,
    outlet: Arc<Outlet>,
}

impl Seat {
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

    /// The outlet gets everything that is new from now on.
    pub fn join(&self, outlet: Arc<Outlet>) -> Seat {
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
        Seat { shard, outlet }
    }

    pub fn leave(&self, seat: &Seat) {
        let shards = &mut lock(&self.state).shards;
        let mut outlets = lock(&seat.shard.outlets);
        outlets.retain(|outlet| !Arc::ptr_eq(outlet, &seat.outlet));
        if outlets.is_empty() {
            shards.retain(|shard| !Arc::ptr_eq(shard, &seat.shard));
        }
    }

    /// Has all sockets get what is new in `tail`.
    pub fn announce(&self, tail: &Arc<Tail>) {
        let Ok(here) = Handle::try_current() else {
            // The process is on its way out.
            return;
        };
        let mut state = lock(&self.state);
        let Schedule { shards, due, tasks } = &mut *state;
        let idle = |shard: &&Arc<Shard>| !shard.is_due.swap(true, Ordering::AcqRel);
        due.extend(shards.iter().filter(idle).cloned());
        // For one shard, waking another thread would take longer than writing to it.
        let runtime = match shards.len() {
            0 | 1 => &here,
            _ => &self.writers,
        };
        let wanted = due.len().min(runtime.metrics().num_workers());
        while *tasks < wanted {
            *tasks += 1;
            runtime.spawn(work(Arc::clone(tail)));
        }
    }

    /// Wakes the sockets of many channels for an event of this one. The others wait for events themselves.
    pub fn wake_named(&self, channel: Uuid) {
        let shards = lock(&self.state).shards.clone();
        for shard in shards {
            let outlets = lock(&shard.outlets).clone();
            let named = outlets
                .iter()
                .filter(|outlet| outlet.framing() == Framing::Named);
            named.for_each(|outlet| outlet.wake(channel));
        }
    }

    /// The shard goes on when all that are due have had their turn.
    fn again(&self, shard: Arc<Shard>) {
        let mut state = lock(&self.state);
        if !shard.is_due.swap(true, Ordering::AcqRel) {
            state.due.push_back(shard);
        }
    }

    fn is_idle(&self) -> bool {
        lock(&self.state).due.is_empty()
    }

    /// The next shard for a task; none if it is to end.
    fn next(&self) -> Option<Arc<Shard>> {
        let mut state = lock(&self.state);
        let next = state.due.pop_front();
        state.tasks -= usize::from(next.is_none());
        next
    }
}

/// Serves shards until none is due.
///
/// Between two of them it gives away its processor too, not only its thread: the kernel would leave it there for
/// a time slice of 4 ms, while a writer, another node or a client that has its message waits. Not when more than
/// one message came since the last time: then its own sockets are those that wait.
async fn work(tail: Arc<Tail>) {
    let fanout = tail.fanout();
    let _task = Task(fanout);
    while let Some(shard) = fanout.next() {
        let turn = shard.serve(&tail).await;
        if turn.goes_on {
            fanout.again(shard);
        }
        if fanout.is_idle() {
            continue;
        }
        // The next one is taken afterwards: until this thread runs again, another may have seen to it.
        if turn.messages <= 1 {
            thread::yield_now();
        }
        yield_now().await;
    }
}

impl Shard {
    /// Gives each socket what follows its cursor, as much as one write takes.
    async fn serve(&self, tail: &Tail) -> Served {
        // Before looking: whatever comes from now on may not be seen.
        self.is_due.store(false, Ordering::Release);
        // Joining and leaving need not wait for the network.
        let outlets = lock(&self.outlets).clone();
        let mut news = tail.news();
        let (mut bytes, mut turn) = (0, Served::default());
        let mut waiting = &outlets[..];
        while !waiting.is_empty() {
            if bytes >= TURN_BYTES {
                bytes = 0;
                yield_now().await;
            }
            let delivered = deliver(waiting, &mut news, TURN_BYTES - bytes);
            tail.count(delivered.messages);
            turn.messages = turn.messages.max(delivered.messages_max);
            turn.goes_on |= delivered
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
    use super::super::outlet::tests::pair;
    use super::super::tests::hub;
    use super::*;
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
        for _ in 0..SOCKETS {
            let (stream, client) = pair().await;
            let mut subscription = hub.join(CHANNEL, Uuid::nil());
            subscription.seat(Outlet::new(Some(stream), Framing::Bare));
            subscription.delegate();
            sockets.push((subscription, client));
        }
        let tail = Arc::clone(sockets[0].0.tail());
        assert_eq!(lock(&tail.fanout().state).shards.len(), 2);
        let frames = vec![Bytes::from(vec![b'x'; 1_000]); 100];
        let expected = crate::delivery::websocket::bytes_of(&frames);
        tail.push(1, frames);
        hub.announce(CHANNEL);
        for (subscription, client) in &mut sockets {
            let mut bytes = vec![0; expected.len()];
            client.read_exact(&mut bytes).await.unwrap();
            assert!(bytes == expected);
            subscription.take_back();
            assert_eq!(subscription.cursor(), 100);
        }
        drop(sockets);
        assert!(lock(&tail.fanout().state).shards.is_empty());
    }

    #[tokio::test]
    async fn a_task_that_panics_makes_room_for_another() {
        let fanout = Arc::new(Fanout::new(Handle::current()));
        lock(&fanout.state).tasks = 2;
        drop(Task(&fanout));
        assert_eq!(lock(&fanout.state).tasks, 2);
        let panicking = Arc::clone(&fanout);
        let task = tokio::spawn(async move {
            let _task = Task(&panicking);
            yield_now().await;
            panic!("on purpose");
        });
        assert!(task.await.unwrap_err().is_panic());
        assert_eq!(lock(&fanout.state).tasks, 1);
    }

    #[tokio::test]
    async fn a_client_that_does_not_read_keeps_nobody_busy() {
        let hub = hub();
        let (stream, _client) = pair().await;
        while stream.try_write(&[b'x'; 1 << 16]).is_ok() {}
        let mut subscription = hub.join(CHANNEL, Uuid::nil());
        subscription.seat(Outlet::new(Some(stream), Framing::Bare));
        subscription.delegate();
        let tail = subscription.tail();
        // More than one write takes.
        tail.push(1, vec![Bytes::from(vec![b'x'; 1_000]); 100]);
        let shard = Arc::clone(&lock(&tail.fanout().state).shards[0]);
        assert!(!shard.serve(tail).await.goes_on);
        // It is up to the session now.
        subscription.changed(&mut Vec::new()).await;
        subscription.take_back();
        assert_eq!(subscription.cursor(), 0);
    }
}
