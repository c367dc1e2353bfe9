//! Executes the actions of the [`Core`] on the store, the links, the state machine and timers. It makes no decisions.
//!
//! An idle replica has no task. The thread that has an event (the lane, a link's reader or the store's writer) takes
//! the lock, and executes the actions before it releases the lock. Requests are therefore sent in log order, and after
//! [`Driver::end`] the store has everything that the fast path has promised.

mod actions;
mod catch_up;
mod environment;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::MutexGuard;
use std::sync::OnceLock;
use std::sync::TryLockError;

use accord_storage as storage;
use accord_transport::NodeId;
use bytes::Bytes;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use crate::applier::Applier;
use crate::core::Action;
use crate::core::Core;
use crate::core::Declined;
use crate::core::Deferred;
use crate::core::Event;
use crate::core::Facts;
use crate::core::FastAppend;
use crate::core::FastVoteRequest;
use crate::core::LearnsOfCommits;
use crate::core::Stored;
use crate::engine_state::Trigger;
use crate::membership::Membership;
use crate::openraft::membership;
use crate::parts::ReplicaParts;
use crate::proposal::Responder;
use crate::store::Written;
use crate::store::completion;
use crate::store::purge;
use environment::Environment;

/// The maximum number of entries read to open a replica, or for one request to a lagging follower.
const READ_ENTRIES_MAX: u64 = 256;
/// The maximum size of the entries read to open a replica: a few large batches.
const UNAPPLIED_BYTES_MAX: usize = 16 * 1024 * 1024;

pub(crate) struct Driver {
    parts: Arc<ReplicaParts>,
    environment: Environment,
    locked: Mutex<Locked>,
    /// Needed because the store's writer thread has no runtime.
    runtime: Handle,
    engine: OnceLock<Box<dyn Fn(Trigger) + Send + Sync>>,
}

struct Locked {
    core: Core,
    /// Empty between events; kept so that an event allocates no list.
    actions: Vec<Action>,
    applier: Applier,
    /// The entries of the core's current apply that wait for the store. For the core, they are all one step.
    backlog: Vec<storage::Entry>,
    /// The responders of unapplied proposals, with their indexes, in log order.
    responders: VecDeque<(u64, Responder)>,
    /// Dropped if the campaign is lost.
    elected: Option<oneshot::Sender<()>>,
}

impl Driver {
    /// None if the replica needs full Raft. See [`Core::open`].
    ///
    /// # Errors
    /// If the group's state cannot be read.
    pub(crate) fn open(
        parts: &Arc<ReplicaParts>,
        membership: &Membership,
        may_resume: bool,
    ) -> io::Result<Option<Arc<Driver>>> {
        let Some(stored) = read_stored(&parts.group, parts.options.node, membership)? else {
            return Ok(None);
        };
        let environment = Environment::new(parts, membership.voters());
        let Some(core) = Core::open(parts.options.node, stored, may_resume, &environment) else {
            return Ok(None);
        };
        #[cfg(feature = "sim")]
        crate::sim::record_fast_path(parts.options.node);
        Ok(Some(Arc::new(Driver {
            parts: Arc::clone(parts),
            environment,
            locked: Mutex::new(Locked {
                core,
                actions: Vec::new(),
                applier: parts.load_applier()?,
                backlog: Vec::new(),
                responders: VecDeque::new(),
                elected: None,
            }),
            runtime: Handle::current(),
            engine: OnceLock::new(),
        })))
    }

    /// Whether the stored state of a follower would open on the fast path now.
    pub(crate) fn can_follow(parts: &Arc<ReplicaParts>) -> bool {
        let (node, group) = (parts.options.node, &parts.group);
        let stored = membership::applied(group).and_then(|it| read_stored(group, node, &it));
        stored.ok().flatten().is_some_and(|stored| {
            let environment = Environment::new(parts, stored.membership.voters());
            Core::open(node, stored, false, &environment).is_some()
        })
    }

    /// Sets the callback for won elections and fall backs, before anything is proposed. It runs under the lock.
    pub(crate) fn report_to(&self, engine: impl Fn(Trigger) + Send + Sync + 'static) {
        self.engine.get_or_init(|| Box::new(engine));
    }

    /// Stops appending and applying. Unapplied proposals end with an unknown outcome.
    pub(crate) fn end(&self) {
        self.end_locked(self.lock());
    }

    /// Appends a batch as leader.
    ///
    /// # Errors
    /// The responder is given back if the batch is in no log.
    pub(crate) fn propose(
        self: &Arc<Self>,
        batch: &Bytes,
        responder: Responder,
    ) -> Result<(), Responder> {
        let Ok(mut locked) = self.run(self.lock(), Event::Propose(batch)) else {
            return Err(responder);
        };
        let index = locked.core.last_index();
        locked.responders.push_back((index, responder));
        Ok(())
    }

    /// Takes a leader's request as follower. `answer` is called with `owed` when the entries are on the disk.
    ///
    /// # Errors
    /// `owed` is given back if the request is for full Raft.
    pub(crate) fn accept<T: Send + 'static>(
        self: &Arc<Self>,
        request: &FastAppend,
        owed: T,
        answer: impl FnOnce(T, Result<LearnsOfCommits, storage::Error>) + Send + 'static,
    ) -> Result<(), T> {
        let mut locked = self.lock();
        if self.decide(&mut locked, Event::Append(request)).is_err() {
            return Err(owed);
        }
        let (driver, last) = (Arc::clone(self), request.last());
        let learns = locked.core.learns_of_commits();
        let done: storage::Done = Box::new(move |written| {
            answer(owed, written.map(|()| driver.accepted(last, learns)));
        });
        // A refusal of the store goes to `done`.
        drop(self.execute(locked, Some(done)));
        Ok(())
    }

    /// Votes as follower; the vote counts when it is written. None if the request is for full Raft.
    pub(crate) fn grant(
        self: &Arc<Self>,
        request: FastVoteRequest,
        dead: Option<NodeId>,
    ) -> Option<Written> {
        let mut locked = self.lock();
        self.decide(&mut locked, Event::VoteRequest { request, dead })
            .ok()?;
        let (done, written) = completion();
        drop(self.execute(locked, Some(done)));
        Some(written)
    }

    /// Becomes candidate, unless the core declines. The future says whether this node has won.
    pub(crate) fn campaign(
        self: &Arc<Self>,
        replaces: NodeId,
    ) -> Option<impl Future<Output = bool> + use<>> {
        let mut locked = self.run(self.lock(), Event::Campaign { replaces }).ok()?;
        let (elected, outcome) = oneshot::channel();
        locked.elected = Some(elected);
        Some(async { outcome.await.is_ok() })
    }

    /// Handles an event that can be ignored if the core declines it.
    pub(crate) fn handle(self: &Arc<Self>, event: Event<'_>) {
        drop(self.run(self.lock(), event));
    }

    /// Purges the log through the applied entry `index`. With `spares_followers`, does nothing while a lagging
    /// follower still needs one of those entries.
    pub(crate) fn purge_through(&self, index: u64, spares_followers: bool) {
        // The lock keeps openraft from starting, and a follower from being re-admitted.
        let locked = self.lock();
        let is_needed = locked.core.lagging().any(|(_, after)| after.index < index);
        if !(locked.core.has_ended() || spares_followers && is_needed) {
            purge(&self.parts.group, index);
        }
    }

    pub(crate) fn inspect<T>(&self, look: impl FnOnce(&Core) -> T) -> T {
        look(&self.lock().core)
    }

    /// See [`Core::is_replicating`].
    pub(crate) fn is_replicating(&self) -> bool {
        self.inspect(|core| core.is_replicating(&self.environment))
    }

    /// See [`Core::is_idle`].
    pub(crate) fn is_idle(&self) -> bool {
        // The caller holds a node-wide lock, and a locked replica is not idle.
        self.try_lock().is_some_and(|locked| locked.core.is_idle())
    }

    /// The answer to a request whose entries, up to `last`, are on the disk.
    fn accepted(
        self: &Arc<Self>,
        last: Option<storage::LogId>,
        learns: LearnsOfCommits,
    ) -> LearnsOfCommits {
        let learns = learns.when_answering(
            self.environment.has_listeners(),
            self.parts.knowledge().is_on_fast_path,
        );
        if let (Some(last), LearnsOfCommits::ByItself) = (last, learns) {
            self.durable(last);
        }
        learns
    }

    /// Called by the store's writer, which must not wait while this group applies.
    fn durable(self: &Arc<Self>, last: storage::LogId) {
        match self.try_lock() {
            Some(locked) => drop(self.run(locked, Event::Durable(last))),
            None => self.defer(Deferred::Durable(last)),
        }
    }

    /// Returns the lock if the core accepted the event, and the store accepted its entries.
    fn run<'a>(
        self: &Arc<Self>,
        mut locked: MutexGuard<'a, Locked>,
        event: Event<'_>,
    ) -> Result<MutexGuard<'a, Locked>, Declined> {
        self.decide(&mut locked, event)?;
        self.execute(locked, None).ok_or(Declined)
    }

    fn decide(&self, locked: &mut Locked, event: Event<'_>) -> Result<(), Declined> {
        locked
            .core
            .handle(event, &self.environment, &mut locked.actions)
    }

    fn end_locked(&self, mut locked: MutexGuard<'_, Locked>) {
        locked.core.end();
        locked.backlog = Vec::new();
        locked.elected = None;
        let responders = std::mem::take(&mut locked.responders);
        drop(locked);
        drop(responders);
    }

    fn lock(&self) -> MutexGuard<'_, Locked> {
        self.locked.lock().unwrap_or_else(|poisoned| {
            self.stop_node(&"a panic amid an event");
            poisoned.into_inner()
        })
    }

    fn try_lock(&self) -> Option<MutexGuard<'_, Locked>> {
        match self.locked.try_lock() {
            Ok(locked) => Some(locked),
            Err(TryLockError::WouldBlock) => None,
            Err(TryLockError::Poisoned(_)) => {
                self.stop_node(&"a panic amid an event");
                None
            }
        }
    }

    /// Ends the process, because the replica's responses can no longer be trusted.
    fn stop_node(&self, error: &dyn std::fmt::Display) {
        tracing::error!(group = self.parts.group.id().0, %error, "a replica has failed; this node stops");
        accord_runtime::end_process(storage::EXIT_CODE_FATAL);
    }
}

fn read_stored(
    group: &storage::Group,
    node: NodeId,
    membership: &Membership,
) -> io::Result<Option<Stored>> {
    let (Some(vote), Some(applied), Some(last)) =
        (group.vote(), group.applied(), group.log_state().last)
    else {
        return Ok(None);
    };
    let mut stored = Stored {
        membership: membership.clone(),
        vote,
        applied,
        last,
        unapplied: Vec::new(),
    };
    if !stored.is_settled(node) || last.index.saturating_sub(applied.index) > READ_ENTRIES_MAX {
        return Ok(None);
    }
    let unapplied = group.entries(applied.index + 1..last.index + 1, UNAPPLIED_BYTES_MAX);
    stored.unapplied = unapplied.map_err(io::Error::other)?;
    Ok(Some(stored))
}
