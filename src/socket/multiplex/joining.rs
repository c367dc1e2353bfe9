//! The joins that are in flight on one socket.
//!
//! Joins that arrive together form a *batch*, which takes one turn and runs in one task. Their responses then share
//! a write. A join may wait for a leader, and other sockets may wait for the tail that it attaches. It must therefore
//! make progress even while its session is blocked on a slow client.

use super::CHANNELS_MAX;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::Context;
use std::task::Poll;
use std::time::Duration;
use tokio::sync::mpsc;

use accord_raft::Permit;
use accord_raft::ReadError;
use accord_raft::Reservation;
use accord_raft::memory_of;
use accord_raft::names::IdempotencyKey;
use accord_raft::names::Username;
use tokio::task::JoinSet;
use tokio::time::timeout;
use uuid::Uuid;

use super::too_many_sends;
use crate::access::Caller;
use crate::access::Refusal;
use crate::access::rates::ConnectionGuard;
use crate::access::rates::LimitedAction;
use crate::access::rights::Scope;
use crate::config::rights::Right;
use crate::ops::app::App;
use crate::ops::subscribe::Subscribed;
use crate::ops::subscribe::subscribe;
use crate::protocol::problem::Kind;
use crate::protocol::problem::Problem;
use crate::protocol::problem::Subject;
use crate::protocol::request::Parsed;
use crate::protocol::request::Request;
use crate::protocol::resume::Resume;
use crate::socket::sender::Sender;

/// The maximum number of joins in a batch. Starting them takes about a millisecond.
const BATCH_JOINS_MAX: usize = 16;
/// The time after which a batch releases its turn. Its remaining joins are probably waiting for a leader, and
/// continue without blocking other joins.
const PERMIT_HOLD_MAX: Duration = Duration::from_millis(200);
const JOIN_TIMEOUT: Duration = Duration::from_secs(15);
/// The memory limit for the deferred frames of one socket.
const DEFERRED_BYTES_MAX: usize = 2 << 20;
/// With rate limits enabled, this many channels count as one more connection of the socket's user and
/// address.
const CHANNELS_PER_CONNECTION: usize = 50;

/// The join tasks of one socket, and the frames that wait for them.
pub struct Joining {
    /// `None` while no join is in flight, which keeps an idle socket small.
    batches: Option<Box<Batches>>,
    /// The frames that arrived for each channel while its join was in flight.
    deferred: BTreeMap<Uuid, Vec<Deferred>>,
    deferred_bytes: usize,
    /// The extra connections charged to this socket, based on its peak number of channels.
    connections: Vec<Vec<ConnectionGuard>>,
}

struct Batches {
    /// The joins that have no task yet, each with its slot among the node's joined channels.
    queued: Vec<(Join, Permit)>,
    tasks: JoinSet<()>,
    /// It has room for all of a socket's channels, so no task waits for its session.
    sender: mpsc::Sender<Box<FinishedJoin>>,
    finished: mpsc::Receiver<Box<FinishedJoin>>,
}

impl Default for Batches {
    fn default() -> Batches {
        let (sender, finished) = mpsc::channel(CHANNELS_MAX);
        Batches {
            queued: Vec::new(),
            tasks: JoinSet::new(),
            sender,
            finished,
        }
    }
}

struct Deferred {
    frame: Parsed,
    bytes: usize,
    _memory: Reservation,
}

/// A client's request to join a channel.
pub struct Join {
    pub server: Uuid,
    pub channel: Uuid,
    pub resume: Box<Resume>,
    pub nonce: Option<String>,
}

/// A finished join and its result.
pub struct FinishedJoin {
    pub join: Join,
    pub outcome: Result<Subscribed, Failure>,
    pub slot: Permit,
}

pub enum Failure {
    /// An access denial, which is also written to the audit log.
    Refused(Refusal),
    Other(Problem),
}

impl Joining {
    pub fn new() -> Joining {
        Joining {
            batches: None,
            deferred: BTreeMap::new(),
            deferred_bytes: 0,
            connections: Vec::new(),
        }
    }

    pub fn count(&self) -> usize {
        self.deferred.len()
    }

    pub fn has(&self, channel: Uuid) -> bool {
        self.deferred.contains_key(&channel)
    }

    /// Queues a join for [`Joining::start`]. `channels` is the number of channels that the socket already has.
    pub fn begin(&mut self, sender: &Sender, join: Join, channels: usize) -> Result<(), Problem> {
        // The nonce stays in memory until the join ends, so apply the usual length limit.
        join.nonce
            .as_deref()
            .map(IdempotencyKey::parse)
            .transpose()?;
        let (app, caller) = (&sender.app, sender.permit.caller());
        let refused = |refusal| sender.refuse("join", join.scope(), refusal);
        caller
            .count(&app.access, LimitedAction::Join)
            .map_err(refused)?;
        if channels / CHANNELS_PER_CONNECTION > self.connections.len() {
            self.connections
                .push(caller.open_stream(&app.access).map_err(refused)?);
        }
        let share = caller.share(join.scope());
        let slot = app.pools.joined.try_take(share, 1).ok_or_else(|| {
            let detail =
                "This node has reached its memory limit for joined channels. Try another node.";
            Problem::new(Kind::OVERLOADED, detail)
        })?;
        self.deferred.insert(join.channel, Vec::new());
        let batches = self.batches.get_or_insert_default();
        batches.queued.push((join, slot));
        Ok(())
    }

    /// Starts the queued joins, in batches of one server each.
    pub fn start(&mut self, sender: &Sender) {
        let Some(batches) = &mut self.batches else {
            return;
        };
        let mut queued = std::mem::take(&mut batches.queued).into_iter().peekable();
        while let Some(share) = queued.peek().map(|(_, slot)| slot.share()) {
            let batch = std::iter::from_fn(|| queued.next_if(|(_, slot)| slot.share() == share));
            let batch: Vec<_> = batch.take(BATCH_JOINS_MAX).collect();
            let (app, finished) = (Arc::clone(&sender.app), batches.sender.clone());
            let (caller, username) = (sender.permit.caller().clone(), sender.username.clone());
            batches.tasks.spawn(accord_raft::boxed(async move {
                let turn = app.pools.joins.take(share, batch.len()).await;
                drop(app.pools.reads.turn(share).await);
                let run = async |(join, slot): (Join, Permit)| {
                    let outcome = timeout(JOIN_TIMEOUT, join.run(&app, &caller, &username)).await;
                    let late = || Problem::of_read(ReadError::NoLeader, Subject::Channel);
                    let outcome = outcome.unwrap_or_else(|_| Err(Failure::Other(late())));
                    // The receiver goes only together with this task.
                    let _ = finished
                        .send(Box::new(FinishedJoin {
                            join,
                            outcome,
                            slot,
                        }))
                        .await;
                };
                run_batch(turn, batch.into_iter().map(run).collect()).await;
            }));
        }
    }

    /// Queues a frame until the join of its channel has finished.
    pub fn defer(
        &mut self,
        app: &App,
        channel: Uuid,
        nonce: Option<&str>,
        request: Request,
    ) -> Result<(), Problem> {
        let waiting = self.deferred.entry(channel).or_default();
        if waiting.len() >= app.limits.socket_unacked_max {
            return Err(too_many_sends(app));
        }
        let text_bytes = request.text_bytes();
        let (bytes, commands) = (
            memory_of(text_bytes + nonce.map_or(0, str::len)),
            app.node.commands(),
        );
        let fits = self.deferred_bytes < DEFERRED_BYTES_MAX && !commands.is_nearly_full();
        let memory = fits.then(|| commands.try_hold(bytes)).flatten();
        let detail =
            "Too many writes are waiting; nothing was done. Try again when the channel is joined.";
        let memory = memory.ok_or_else(|| Problem::new(Kind::OVERLOADED, detail))?;
        let frame = Parsed {
            nonce: nonce.map(str::to_owned),
            channel: Some(channel),
            request: Ok(request),
        };
        self.deferred_bytes += bytes;
        waiting.push(Deferred {
            frame,
            bytes,
            _memory: memory,
        });
        Ok(())
    }

    /// Polls for the next finished join. The caller must then call [`Joining::end`].
    pub fn poll(&mut self, context: &mut Context<'_>) -> Option<Box<FinishedJoin>> {
        let batches = self.batches.as_mut()?;
        while let Poll::Ready(Some(ended)) = batches.tasks.poll_join_next(context) {
            // Propagate a panic to close the socket. The client would otherwise wait forever.
            if let Some(panic) = ended.err().and_then(|error| error.try_into_panic().ok()) {
                std::panic::resume_unwind(panic);
            }
        }
        match batches.finished.poll_recv(context) {
            Poll::Ready(finished) => finished,
            Poll::Pending => None,
        }
    }

    /// Completes a channel's join and returns its deferred frames.
    pub fn end(&mut self, channel: Uuid) -> impl Iterator<Item = Parsed> + use<> {
        let frames = self.deferred.remove(&channel).unwrap_or_default();
        if self.deferred.is_empty() {
            // An emptied `BTreeMap` keeps its root node, which uses more memory than three joined channels.
            self.deferred.clear();
            self.batches = None;
        }
        self.deferred_bytes -= frames.iter().map(|it| it.bytes).sum::<usize>();
        frames.into_iter().map(|it| it.frame)
    }
}

impl Join {
    pub fn scope(&self) -> Scope {
        Scope::Channel(self.server.into_bytes(), self.channel.into_bytes())
    }

    /// Checks rights and then subscribes. That order hides from an unauthorized caller whether the channel
    /// exists.
    async fn run(
        &self,
        app: &Arc<App>,
        caller: &Caller,
        username: &Username,
    ) -> Result<Subscribed, Failure> {
        let allowed = async {
            caller
                .require(&app.access, Right::Read, self.scope())
                .await?;
            caller
                .require_name(&app.access, username, self.scope())
                .await
        };
        allowed.await.map_err(Failure::Refused)?;
        let channel = app.node.channel(self.server, self.channel).await;
        let channel =
            channel.map_err(|error| Failure::Other(Problem::of_read(error, Subject::Channel)))?;
        subscribe(app, &channel, &self.resume, Some(username.as_str()))
            .await
            .map_err(Failure::Other)
    }
}

/// Runs joins concurrently. `turn` shrinks as they finish, and is released after [`PERMIT_HOLD_MAX`].
async fn run_batch(mut turn: Permit, mut joins: FuturesUnordered<impl Future<Output = ()>>) {
    let holding = async {
        while joins.next().await.is_some() {
            turn.force_resize(joins.len());
        }
    };
    // The joins continue either way.
    let _ = timeout(PERMIT_HOLD_MAX, holding).await;
    drop(turn);
    while joins.next().await.is_some() {}
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use accord_raft::Pool;
    use accord_raft::Share;
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_slow_join_releases_its_turn_and_continues() {
        let pool = Pool::new(128);
        let turn = pool.take(Share::default(), 2).await;
        let [(quick, first), (slow, second)] = [oneshot::channel(), oneshot::channel()];
        let joins = [first, second].map(async |ended: oneshot::Receiver<()>| ended.await.unwrap());
        let mut batch = pin!(run_batch(turn, joins.into_iter().collect()));
        quick.send(()).unwrap();
        assert!(timeout(PERMIT_HOLD_MAX / 2, &mut batch).await.is_err());
        assert_eq!(pool.usage().taken, 1);
        assert!(timeout(PERMIT_HOLD_MAX, &mut batch).await.is_err());
        assert_eq!(pool.usage().taken, 0);
        slow.send(()).unwrap();
        batch.await;
    }
}
