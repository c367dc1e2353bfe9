//! The joins of one socket that are under way.
//!
//! Each is a task: it may wait for a leader, and other sockets may wait for the tail that it attaches, so it must go
//! on while its own session waits for a client that does not read.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::Context;
use std::task::Poll;

use accord_raft::Hold;
use accord_raft::memory_of;
use accord_raft::names::IdempotencyKey;
use accord_raft::names::Username;
use tokio::sync::OwnedSemaphorePermit;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::Instant;
use uuid::Uuid;

use super::CHANNELS_MAX;
use super::too_many_sends;
use crate::access::Caller;
use crate::access::Refusal;
use crate::access::rates::Bucket;
use crate::access::rights::Right;
use crate::access::rights::Scope;
use crate::api::problem::Kind;
use crate::api::problem::Problem;
use crate::api::problem::Subject;
use crate::app::App;
use crate::delivery::Subscription;
use crate::socket::request::Parsed;
use crate::socket::request::Request;
use crate::socket::sender::Sender;
use crate::socket::subscribe::subscribe;

/// Where there are rates: joins of one socket in a second, after as many at once as it may have channels.
const JOINS_PER_SECOND: u32 = 50;
/// Joins of all sockets that ask other nodes at once. Each takes some kilobytes meanwhile, and one that waits far less.
static RUNNING: Semaphore = Semaphore::const_new(1_024);

/// See the module.
pub struct Joining {
    tasks: JoinSet<Attempt>,
    /// For each of their channels, the frames that came meanwhile.
    deferred: BTreeMap<Uuid, Vec<(Parsed, Hold)>>,
    rate: Bucket,
}

/// What a client asked for.
pub struct Join {
    pub server: Uuid,
    pub channel: Uuid,
    pub after: Option<u64>,
    pub nonce: Option<String>,
}

/// What came of it.
pub struct Attempt {
    pub join: Join,
    /// With the channel's head.
    pub outcome: Result<(Subscription, u64), Failure>,
    pub place: OwnedSemaphorePermit,
}

pub enum Failure {
    /// For the audit log, too.
    Refused(Refusal),
    Other(Problem),
}

impl Joining {
    pub fn new() -> Joining {
        Joining {
            tasks: JoinSet::new(),
            deferred: BTreeMap::new(),
            rate: Bucket::new(JOINS_PER_SECOND, CHANNELS_MAX as u32, Instant::now()),
        }
    }

    pub fn count(&self) -> usize {
        self.deferred.len()
    }

    pub fn has(&self, channel: Uuid) -> bool {
        self.deferred.contains_key(&channel)
    }

    pub fn begin(&mut self, sender: &Sender, join: Join) -> Result<(), Problem> {
        // It is kept until the join ends, so it has the bound of any other nonce.
        join.nonce
            .as_deref()
            .map(IdempotencyKey::parse)
            .transpose()?;
        let app = Arc::clone(&sender.app);
        if app.access.config.rates.is_some() && !self.rate.allows(Instant::now()) {
            let detail =
                format!("The limit for joins of one socket is {JOINS_PER_SECOND} a second.");
            return Err(Problem::new(Kind::TooFast, detail));
        }
        let place = Arc::clone(&app.joins).try_acquire_owned().map_err(|_| {
            let detail =
                "This node's sockets have as many channels as its memory holds. Try another node.";
            Problem::new(Kind::Overloaded, detail)
        })?;
        let (caller, username) = (sender.permit.caller().clone(), sender.username.clone());
        self.deferred.insert(join.channel, Vec::new());
        self.tasks.spawn(async move {
            let _turn = RUNNING.acquire().await;
            let outcome = Box::pin(join.run(&app, &caller, &username)).await;
            Attempt {
                join,
                outcome,
                place,
            }
        });
        Ok(())
    }

    /// Keeps a frame until the join of its channel has ended.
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
        let text_bytes = match &request {
            Request::Send { message, .. } => message.len(),
            _ => 0,
        };
        let memory = app
            .node
            .commands()
            .try_hold(memory_of(text_bytes + nonce.map_or(0, str::len)));
        let detail =
            "Too many writes are waiting; nothing was done. Try again when the channel is joined.";
        let memory = memory.ok_or_else(|| Problem::new(Kind::Overloaded, detail))?;
        let frame = Parsed {
            nonce: nonce.map(str::to_owned),
            channel: Some(channel),
            request: Ok(request),
        };
        waiting.push((frame, memory));
        Ok(())
    }

    /// The next join that has ended; [`Joining::end`] must follow.
    pub fn poll(&mut self, context: &mut Context<'_>) -> Option<Attempt> {
        match self.tasks.poll_join_next(context) {
            Poll::Ready(Some(Ok(attempt))) => Some(attempt),
            // Ends the socket, whose client would otherwise wait for ever.
            Poll::Ready(Some(Err(error))) if error.is_panic() => {
                std::panic::resume_unwind(error.into_panic())
            }
            Poll::Ready(_) | Poll::Pending => None,
        }
    }

    /// The frames that have waited for it.
    pub fn end(&mut self, channel: Uuid) -> impl Iterator<Item = Parsed> + use<> {
        let frames = self.deferred.remove(&channel).unwrap_or_default();
        if self.deferred.is_empty() {
            // An empty map keeps a node, which is more than three channels take.
            self.deferred.clear();
        }
        frames.into_iter().map(|(frame, _memory)| frame)
    }
}

impl Join {
    pub fn scope(&self) -> Scope {
        Scope::Channel(self.server.into_bytes(), self.channel.into_bytes())
    }

    /// Rights come first: a caller without them learns nothing of what exists.
    async fn run(
        &self,
        app: &Arc<App>,
        caller: &Caller,
        username: &Username,
    ) -> Result<(Subscription, u64), Failure> {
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
        subscribe(app, &channel, self.after)
            .await
            .map_err(Failure::Other)
    }
}
