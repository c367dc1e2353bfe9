//! What runs a replica: the fast path while its term is settled, then full Raft. Never both, and full Raft starts
//! only when all writes of the fast path are done.

use std::io;
use std::sync::Arc;
use std::sync::Weak;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering;
use std::time::Duration;

use accord_machine::Kind;
use accord_runtime::pause;
use accord_runtime::vital;
use accord_transport::NodeId;
use tokio::sync::watch;

use crate::bootstrap::bootstrap;
use crate::core::Core;
use crate::core::Knowledge;
use crate::core::Leadership;
use crate::driver::Driver;
use crate::leader_changes::LeaderChanges;
use crate::opening::Opening;
use crate::openraft::FullRaft;
use crate::openraft::membership;
use crate::parts::Parts;

/// How long one try takes at having a quorum confirm a leader that has fallen back.
const RESUME_WAIT_MAX: Duration = Duration::from_secs(2);
/// Before the next one.
const RESUME_PAUSE: Duration = Duration::from_millis(250);

#[cfg(feature = "sim")]
use crate::sim::restores_leaders;

/// Never: see [`Opening::may_resume`]. A simulation shows why.
#[cfg(not(feature = "sim"))]
const fn restores_leaders() -> bool {
    false
}

pub(crate) struct Engine {
    pub(crate) parts: Arc<Parts>,
    may_campaign: AtomicBool,
    /// At the opening.
    voters: Vec<NodeId>,
    fast_path: Option<Arc<Driver>>,
    /// Held during a campaign on the fast path: a second caller waits for its outcome.
    succeeding: tokio::sync::Mutex<()>,
    full_raft: watch::Sender<Option<FullRaft>>,
    /// Held while full Raft is started or stopped.
    stopped: tokio::sync::Mutex<bool>,
}

impl Engine {
    /// # Errors
    /// If the group's state cannot be read.
    pub(crate) async fn open(parts: Arc<Parts>, opening: Opening<'_>) -> io::Result<Arc<Engine>> {
        let (node, group) = (parts.options.node, &parts.group);
        let begins = match opening.replicas.filter(|_| group.is_pristine()) {
            Some(replicas) => bootstrap(node, group, &replicas).await? && opening.may_begin,
            None => false,
        };
        let mut may_resume = begins || opening.may_resume || restores_leaders();
        let voters = membership::voters(group)?;
        // The fast path counts one majority, and a joint configuration needs two.
        let mut fast_path =
            match parts.kind == Kind::Channel && opening.may_campaign && voters.is_single {
                true => Driver::open(&parts, &voters.nodes, may_resume)?,
                false => None,
            };
        let mut turn = Some(opening.turn);
        if let Some(driver) = fast_path.take_if(|driver| driver.inspect(Core::must_campaign)) {
            // The voters may need turns of their own, and wait for this node's answers.
            drop(turn.take());
            if let Some(has_won) = driver.campaign(node)
                && has_won.await
            {
                (fast_path, may_resume) = (Some(driver), true);
            } else {
                driver.end();
            }
        }
        let vote = group.vote();
        parts.learn(|knowledge| {
            *knowledge = Knowledge::new(node, vote, may_resume);
            knowledge.is_on_fast_path = fast_path.is_some();
        });
        let engine = Arc::new(Engine {
            parts,
            may_campaign: AtomicBool::new(opening.may_campaign),
            voters: voters.nodes,
            fast_path,
            succeeding: tokio::sync::Mutex::new(()),
            full_raft: watch::Sender::new(None),
            stopped: tokio::sync::Mutex::new(false),
        });
        let weak = Arc::downgrade(&engine);
        match &engine.fast_path {
            Some(driver) => driver.on_fall_back(move || {
                if let Some(engine) = weak.upgrade() {
                    engine.fall_back_soon();
                }
            }),
            None => drop(engine.start_full_raft().await?),
        }
        drop(turn);
        Ok(engine)
    }

    /// The fast path, until the replica falls back.
    pub(crate) fn fast_path(&self) -> Option<&Arc<Driver>> {
        self.fast_path
            .as_ref()
            .filter(|_| self.parts.knowledge().is_on_fast_path)
    }

    /// The same, if this node leads. Takes no lock that is held while entries are applied.
    pub(crate) fn leading(&self) -> Option<&Arc<Driver>> {
        let leadership = self.parts.knowledge().leadership(None);
        self.fast_path
            .as_ref()
            .filter(|_| matches!(leadership, Leadership::ThisNode { .. }))
    }

    /// Full Raft, if it runs already.
    pub(crate) fn full_raft(&self) -> Option<FullRaft> {
        self.full_raft.borrow().clone()
    }

    pub(crate) fn leadership(&self) -> Leadership {
        let view = self
            .full_raft
            .borrow()
            .as_ref()
            .map(|raft| raft.reports().view());
        self.parts.knowledge().leadership(view)
    }

    pub(crate) fn leader_changes(&self) -> LeaderChanges {
        LeaderChanges::new(self.full_raft.subscribe(), self.parts.watch_knowledge())
    }

    pub(crate) fn voters(&self) -> Vec<NodeId> {
        let voters = self.full_raft.borrow().as_ref().map(FullRaft::voters);
        // Full Raft knows none before its first report.
        voters
            .filter(|voters| !voters.is_empty())
            .unwrap_or_else(|| self.voters.clone())
    }

    pub(crate) fn allow_elections(&self) {
        self.may_campaign.store(true, Ordering::Release);
        if let Some(raft) = self.full_raft() {
            raft.allow_elections();
        }
    }

    /// Has this node lead on the fast path in the place of its leader. If it loses, the replica falls back.
    pub(crate) async fn succeed(self: &Arc<Self>, dead: NodeId) -> bool {
        let _succeeding = self.succeeding.lock().await;
        let Some(has_won) = self.fast_path().and_then(|driver| driver.campaign(dead)) else {
            return self.leading().is_some();
        };
        let has_won = has_won.await;
        if !has_won {
            // A replica that has stopped needs no leader.
            let _ = self.fall_back().await;
        }
        has_won
    }

    /// Full Raft, started if the replica was on the fast path until now.
    pub(crate) async fn fall_back(self: &Arc<Self>) -> io::Result<FullRaft> {
        if let Some(raft) = self.full_raft() {
            return Ok(raft);
        }
        // On a task of its own: the caller may go away, and a replica must not be half started.
        let engine = Arc::clone(self);
        let started = tokio::spawn(async move { engine.start_full_raft().await });
        started.await.map_err(io::Error::other)?
    }

    /// As [`Engine::fall_back`], without waiting.
    pub(crate) fn fall_back_soon(self: Arc<Self>) {
        let starting = async move {
            if let Err(error) = self.start_full_raft().await
                && !*self.stopped.lock().await
            {
                tracing::error!(group = self.parts.group.id().0, %error, "a replica could not be opened");
            }
        };
        tokio::spawn(vital::task("takeover", starting));
    }

    pub(crate) async fn stop(&self) {
        let mut stopped = self.stopped.lock().await;
        *stopped = true;
        if let Some(driver) = &self.fast_path {
            driver.end();
        }
        if let Some(raft) = self.full_raft() {
            raft.stop().await;
        }
        self.parts.group.drained().await;
    }

    async fn start_full_raft(self: &Arc<Self>) -> io::Result<FullRaft> {
        let stopped = self.stopped.lock().await;
        if let Some(raft) = self.full_raft() {
            return Ok(raft);
        }
        if *stopped {
            return Err(io::Error::other("the replica has stopped"));
        }
        if let Some(driver) = &self.fast_path {
            driver.end();
            self.parts
                .learn(|knowledge| knowledge.is_on_fast_path = false);
            // Full Raft takes the whole log for durable, and reads the rows of all that was applied.
            self.parts.group.drained().await;
        }
        let may_campaign = self.may_campaign.load(Ordering::Acquire);
        let raft = FullRaft::start(&self.parts, may_campaign).await?;
        self.full_raft.send_replace(Some(raft.clone()));
        if let Leadership::ThisNodeUnconfirmed { .. } = self.leadership() {
            let resuming = resume(Arc::downgrade(self), raft.clone());
            tokio::spawn(vital::task("resumption", resuming));
        }
        drop(stopped);
        Ok(raft)
    }
}

/// Has a quorum confirm a leader that goes on with full Raft, as often as it takes: until then its writes are refused,
/// and its heartbeats keep the followers from becoming candidates.
async fn resume(engine: Weak<Engine>, raft: FullRaft) {
    loop {
        let is_confirmed = raft.confirm_leader(RESUME_WAIT_MAX).await;
        let Some(engine) = engine.upgrade() else {
            return;
        };
        if is_confirmed {
            return engine.parts.learn(|knowledge| knowledge.resumes = false);
        }
        let resumes = matches!(engine.leadership(), Leadership::ThisNodeUnconfirmed { .. });
        if !resumes || *engine.stopped.lock().await {
            return;
        }
        drop(engine);
        pause(RESUME_PAUSE).await;
    }
}
