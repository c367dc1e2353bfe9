//! The joins that are in flight on one socket.
//!
//! Each join runs in its own task. It may wait for a leader, and other sockets may wait for the tail that it
//! attaches. It must therefore make progress even while its session is blocked on a slow client.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::task::Context;
use std::task::Poll;
use std::time::Duration;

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

/// The time after which a join releases its turn. Such a join is probably waiting for a leader, and
/// continues without blocking other joins.
const PERMIT_HOLD_MAX: Duration = Duration::from_millis(500);
const JOIN_TIMEOUT: Duration = Duration::from_secs(15);
/// The memory limit for the deferred frames of one socket.
const DEFERRED_BYTES_MAX: usize = 2 << 20;
/// With rate limits enabled, this many channels count as one more connection of the socket's user and
/// address.
const CHANNELS_PER_CONNECTION: usize = 50;

/// The join tasks of one socket, and the frames that wait for them.
pub struct Joining {
    tasks: JoinSet<FinishedJoin>,
    /// The frames that arrived for each channel while its join was in flight.
    deferred: BTreeMap<Uuid, Vec<Deferred>>,
    deferred_bytes: usize,
    /// The extra connections charged to this socket, based on its peak number of channels.
    connections: Vec<Vec<ConnectionGuard>>,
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
            tasks: JoinSet::new(),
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

    /// Starts a join. `channels` is the number of channels that the socket already has.
    pub fn begin(&mut self, sender: &Sender, join: Join, channels: usize) -> Result<(), Problem> {
        // The nonce stays in memory until the join ends, so apply the usual length limit.
        join.nonce
            .as_deref()
            .map(IdempotencyKey::parse)
            .transpose()?;
        let app = Arc::clone(&sender.app);
        let caller = sender.permit.caller().clone();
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
        let username = sender.username.clone();
        self.deferred.insert(join.channel, Vec::new());
        self.tasks.spawn(async move {
            let turn = app.pools.joins.take(share, 1).await;
            drop(app.pools.reads.turn(share).await);
            let outcome =
                Box::pin(run_with_timeout(turn, join.run(&app, &caller, &username))).await;
            FinishedJoin {
                join,
                outcome,
                slot,
            }
        });
        Ok(())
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
    pub fn poll(&mut self, context: &mut Context<'_>) -> Option<FinishedJoin> {
        match self.tasks.poll_join_next(context) {
            Poll::Ready(Some(Ok(attempt))) => Some(attempt),
            // Propagate the panic to close the socket. The client would otherwise wait forever.
            Poll::Ready(Some(Err(error))) if error.is_panic() => {
                std::panic::resume_unwind(error.into_panic())
            }
            Poll::Ready(_) | Poll::Pending => None,
        }
    }

    /// Completes a channel's join and returns its deferred frames.
    pub fn end(&mut self, channel: Uuid) -> impl Iterator<Item = Parsed> + use<> {
        let frames = self.deferred.remove(&channel).unwrap_or_default();
        if self.deferred.is_empty() {
            // An emptied `BTreeMap` keeps its root node, which uses more memory than three joined channels.
            self.deferred.clear();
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

async fn run_with_timeout<T>(
    turn: impl Sized,
    join: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    let mut join = pin!(join);
    if let Ok(outcome) = timeout(PERMIT_HOLD_MAX, &mut join).await {
        return outcome;
    }
    drop(turn);
    let late = |_| Failure::Other(Problem::of_read(ReadError::NoLeader, Subject::Channel));
    timeout(JOIN_TIMEOUT, join).await.map_err(late)?
}

#[cfg(test)]
mod tests {
    use tokio::sync::Semaphore;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_join_that_hangs_gives_up_its_turn_and_then_fails() {
        let turns = Arc::new(Semaphore::new(1));
        let turn = Arc::clone(&turns).acquire_owned().await;
        let hanging = tokio::spawn(run_with_timeout::<()>(turn, std::future::pending()));
        let _next = turns.acquire().await;
        assert!(!hanging.is_finished());
        assert!(
            matches!(hanging.await, Ok(Err(Failure::Other(problem))) if problem.is_transient())
        );
    }
}
