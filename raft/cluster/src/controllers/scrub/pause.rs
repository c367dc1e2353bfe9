//! Restarts this node to remove its damaged files, when that loses nothing, takes no group's majority away, and no
//! other node is restarting.
//!
//! A node claims the turn in its report, and then reads the reports of all reachable peers. Of two nodes that do so at
//! the same time, at least one sees the other's claim and withdraws its own. The safety check is repeated while the
//! claim stands, so no two nodes rely on each other.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use accord_machine::DIRECTORY;
use accord_runtime::lock::lock;
use accord_runtime::pause;
use accord_storage::DamageReport;
use accord_storage::GroupId;
use accord_transport::NodeId;
use accord_transport::Peer;
use tokio::sync::watch;
use tokio::time::Instant;

use super::Scrub;
use super::blocking;
use super::wire::Phase;
use super::wire::Report;
use crate::api::ReadError;
use crate::api::storage_error;
use crate::controllers::disk_space::sockets;
use crate::controllers::runner;
use crate::controllers::runner::Controller;
use crate::controllers::runner::Next;
#[cfg(feature = "sim")]
use crate::planted_membership::{Bug, is_planted};

/// The time for which more damage is collected, so that one restart repairs it all.
const SETTLE_TIME: Duration = Duration::from_secs(5);
/// The time that a restart waits for a scrub to find more damage.
const PATIENCE: Duration = Duration::from_secs(60);
/// The time after which two nodes that each need a restart to complete their replicas stop waiting for each other.
const STANDOFF_MAX: Duration = Duration::from_secs(15);
/// The time that a restart waits for a peer to fetch a group that has no majority. The fetch may be stuck.
const FETCH_WAIT_MAX: Duration = Duration::from_secs(30);
/// The time that a restart waits for a peer that is down for its own repair.
pub(super) const PEER_REPAIR_MAX: Duration = Duration::from_secs(900);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The bounds of the interval at which the peers are asked again for an intact replica, which they must read for that.
const RECHECK_MIN: Duration = Duration::from_secs(2);
const RECHECK_MAX: Duration = Duration::from_secs(600);

pub(crate) struct Pauses {
    scrub: Arc<Scrub>,
    changes: watch::Receiver<()>,
    alive_changes: watch::Receiver<u64>,
    /// The time since which damage is known.
    since: Option<Instant>,
    /// The time since which the safety check fails, and its last reason.
    blocked: Option<(Instant, String)>,
    /// The peer for whose fetch the restart waits, and since when.
    awaited: Option<(NodeId, Instant)>,
    /// The halted groups that are closed.
    closed: BTreeSet<GroupId>,
    /// The damaged files at the last assessment, and the time at which to repeat one that has failed.
    listed: Vec<String>,
    reassess_at: Option<Instant>,
    /// The unreadable groups of each damaged file that can be removed.
    assessed: BTreeMap<String, Vec<GroupId>>,
    /// The groups that may have been patched.
    patched: BTreeSet<GroupId>,
    /// The damage for which no repair was possible, and the time of the next attempt.
    postponed: Option<(DamageReport, Instant)>,
    /// The time before which no damaged leader looks for a successor again.
    hand_over_at: Instant,
    /// The time before which a node that may not restart does not try to patch again.
    patch_at: Instant,
}

/// The work of one restart.
#[derive(Debug, Default, PartialEq, Eq)]
struct Plan {
    files: Vec<String>,
    groups: Vec<GroupId>,
    /// Whether a replica has halted after a read error that has not recurred.
    reopens: bool,
}

impl Pauses {
    pub(crate) async fn start(scrub: Arc<Scrub>, alive_changes: watch::Receiver<u64>) -> Self {
        while scrub.groups.directory().is_caught_up().await.is_err()
            && !scrub.ctx.store.is_halted(DIRECTORY)
        {
            pause(POLL_INTERVAL).await;
        }
        lock(&scrub.state).phase = Phase::Running;
        Pauses {
            changes: scrub.ctx.store.watch_damage(),
            alive_changes,
            scrub,
            since: None,
            blocked: None,
            awaited: None,
            closed: BTreeSet::new(),
            listed: Vec::new(),
            reassess_at: None,
            assessed: BTreeMap::new(),
            patched: BTreeSet::new(),
            postponed: None,
            hand_over_at: Instant::now(),
            patch_at: Instant::now(),
        }
    }

    /// Assesses all files again whenever their list changes, because one file's damage can hinder another's salvage.
    async fn assess(&mut self) {
        let store = &self.scrub.ctx.store;
        let files = store.damage().files;
        // A compaction may have replaced a file.
        let is_current = files == self.listed && files.iter().all(|name| store.has_file(name));
        if is_current && self.reassess_at.is_none_or(|at| Instant::now() < at) {
            return;
        }
        (self.assessed, self.reassess_at) = (BTreeMap::new(), None);
        lock(&self.scrub.state).patched.clear();
        for name in &files {
            let (store, file) = (store.clone(), name.clone());
            match blocking(move || store.assess(&file).map_err(storage_error)).await {
                Ok(groups) => self.assessed.extend(groups.map(|it| (name.clone(), it))),
                Err(error) => {
                    tracing::warn!(file = %name, %error, "a damaged file cannot be repaired now");
                    self.reassess_at = Some(Instant::now() + PATIENCE);
                }
            }
        }
        self.listed = files;
        if self.reassess_at.is_none() {
            for id in self
                .assessed
                .values()
                .flatten()
                .chain(&store.damage().malformed)
            {
                self.patched.remove(id);
            }
            lock(&self.scrub.state).patched.extend(&self.patched);
        }
    }

    async fn close_halted(&mut self) {
        let groups = &self.scrub.groups;
        let halted = groups.ctx.store.damage().halted;
        // The controllers hold the directory's replica until the process ends.
        for id in halted.into_iter().filter(|id| *id != DIRECTORY) {
            groups.close_halted(id).await;
            if self.closed.insert(id) && groups.ctx.delivery.follows(id) {
                sockets::start_feed(groups, id);
            }
        }
    }

    /// Whether a peer has the turn, or is restarting in it.
    fn is_peer_restarting(&self) -> bool {
        let mut peers = self.scrub.ctx.peers().into_iter();
        peers.any(|peer| {
            let report = self.scrub.report_of(peer.node());
            report.is_some_and(|it| it.phase == Phase::Pausing)
        })
    }

    /// A peer that has begun its own restart during this step may have an intact replica, but could not answer.
    fn may_have_missed_a_peer(&self) -> bool {
        let has_link_changed = self.alive_changes.borrow().has_changed();
        has_link_changed || self.is_peer_restarting()
    }

    /// Whether a restart could interrupt a fetch that gives a group its majority back.
    fn awaits_fetch(&mut self) -> bool {
        let mut peers = self.scrub.ctx.peers().into_iter().map(|peer| peer.node());
        let fetching = peers.find(|node| {
            let report = self.scrub.report_of(*node);
            report.is_some_and(|it| it.groups_set_aside > 0)
        });
        let same = self.awaited.filter(|it| Some(it.0) == fetching);
        self.awaited = same.or(fetching.map(|node| (node, Instant::now())));
        self.awaited
            .is_some_and(|it| it.1.elapsed() < FETCH_WAIT_MAX)
    }

    /// Whether a restart leaves every serving group a majority of complete replicas.
    async fn is_safe(&mut self, damage: &DamageReport) -> Result<bool, ReadError> {
        let awaits_fetch = self.awaits_fetch();
        let (scrub, ctx) = (&self.scrub, &self.scrub.ctx);
        #[cfg(feature = "sim")]
        if is_planted(Bug::UnsafeRestart) {
            return Ok(true);
        }
        // Waiting saves nothing if this node has stopped serving, or is about to.
        if damage.halted.contains(&DIRECTORY) || (damage.is_stalling && !damage.blocking.is_empty())
        {
            return Ok(true);
        }
        let since = self.blocked.as_ref().map_or_else(Instant::now, |it| it.0);
        let mut excused = ctx.nodes();
        excused.retain(|node| since.elapsed() > STANDOFF_MAX && scrub.is_standoff(*node, damage));
        let checked = (scrub.safety).without(ctx.node(), &excused, |it| it.serving > 0);
        let reason = match checked.await {
            // The fetch of a group that has halted here may need this restart.
            Ok(found) if awaits_fetch && found.without_majority > found.halted => found.reason(),
            Ok(found) if found.serving == 0 => return Ok(true),
            Ok(found) => found.reason(),
            // Any peer may share a channel that the directory hides.
            Err(ReadError::Damaged) => {
                let mut peers = ctx.peers().into_iter().map(|peer| peer.node());
                match peers.find(|node| !excused.contains(node) && !scrub.is_whole(*node)) {
                    None => return Ok(true),
                    Some(node) => format!("node {node} is down or lacks replicas"),
                }
            }
            Err(error) => return Err(error),
        };
        if self.blocked.as_ref().is_none_or(|it| it.1 != reason) {
            tracing::warn!("a repair waits, because groups need this node: {reason}");
        }
        self.blocked = Some((since, reason));
        Ok(false)
    }

    /// Returns false if another node has the turn, or the restart is no longer safe.
    async fn restart_in_turn(
        &mut self,
        plan: Plan,
        damage: &DamageReport,
    ) -> Result<bool, ReadError> {
        let scrub = Arc::clone(&self.scrub);
        lock(&scrub.state).phase = Phase::Pausing;
        let mut peers = scrub.ctx.peers();
        peers.retain(Peer::is_up);
        let has_turn = scrub.send_reports(&peers).await.len() == peers.len()
            && !self.is_peer_restarting()
            && self.is_safe(damage).await == Ok(true);
        let store = scrub.ctx.store.clone();
        let schedule = move || {
            store
                .schedule_repair(&plan.files, &plan.groups)
                .map_err(storage_error)
        };
        let scheduled = match has_turn {
            true => blocking(schedule).await.map(|()| true),
            false => Ok(false),
        };
        if scheduled == Ok(true) {
            tracing::warn!("restarting to repair damaged files");
            scrub.restart.send_replace(true);
        } else {
            lock(&scrub.state).phase = Phase::Running;
            scrub.send_reports(&peers).await;
        }
        scheduled
    }
}

impl Controller for Pauses {
    const NAME: &'static str = "repair-pause";
    const PAUSE: Duration = Duration::from_millis(50);

    async fn step(&mut self) -> Result<Next, ReadError> {
        let scrub = Arc::clone(&self.scrub);
        let (store, has_level) = (&scrub.ctx.store, scrub.has_level());
        let has_peers = has_level && scrub.ctx.nodes().len() > 1;
        self.close_halted().await;
        self.assess().await;
        let damage = store.damage();
        if damage.groups == 0 && damage.files.is_empty() {
            (self.since, self.blocked, self.awaited, self.postponed) = (None, None, None, None);
            lock(&scrub.state).kept.clear();
            return Ok(Next::Event);
        }
        let waited = self.since.get_or_insert_with(Instant::now).elapsed();
        let recheck_after = waited.clamp(RECHECK_MIN, RECHECK_MAX);
        if self.hand_over_at <= Instant::now() && !scrub.hand_over_damaged().await {
            self.hand_over_at = Instant::now() + recheck_after;
        }
        let is_urgent = !damage.halted.is_empty() || !damage.blocking.is_empty();
        let is_collecting =
            waited < SETTLE_TIME || (waited < PATIENCE && scrub.is_verifying_files());
        // A peer that returns may bring an intact replica.
        if self.alive_changes.borrow_and_update().has_changed() {
            self.postponed = None;
        }
        let is_postponed =
            |(same, until): &(_, Instant)| *same == damage && Instant::now() < *until;
        if !has_level
            || (is_collecting && !is_urgent)
            || damage.files != self.listed
            || self.postponed.as_ref().is_some_and(is_postponed)
            || self.is_peer_restarting()
        {
            return Ok(Next::after(POLL_INTERVAL));
        }
        let began = Instant::now();
        let is_safe = self.is_safe(&damage).await?;
        // A patch needs no restart, and may be the copy for which the node that blocks this one waits.
        let is_stuck = (self.blocked.as_ref()).is_some_and(|it| it.0.elapsed() > SETTLE_TIME);
        if !is_safe && (!is_stuck || began < self.patch_at) {
            return Ok(Next::after(POLL_INTERVAL.max(began.elapsed())));
        }
        let affected = self.assessed.values().flatten().chain(&damage.malformed);
        let mut kept = scrub.without_copy(affected.copied().collect()).await?;
        if !kept.is_empty() && self.may_have_missed_a_peer() {
            return Ok(Next::after(POLL_INTERVAL));
        }
        // Patching takes time, in which the damage may change.
        if !kept.is_empty() && (scrub.patch(&kept).await || store.damage() != damage) {
            self.patched.extend(kept);
            self.reassess_at = Some(Instant::now());
            return Ok(Next::after(Self::PAUSE));
        }
        if !is_safe {
            self.patch_at = Instant::now() + recheck_after;
            return Ok(Next::after(POLL_INTERVAL));
        }
        if !kept.is_empty() && self.may_have_missed_a_peer() {
            return Ok(Next::after(POLL_INTERVAL));
        }
        if damage.halted.contains(&DIRECTORY) && !kept.is_empty() {
            if !kept.contains(&DIRECTORY) && scrub.are_peers_sound().await {
                // The node serves nothing, and no better copy can appear. It cannot even learn of deleted channels.
                let files = self.assessed.values().filter(|it| it.contains(&DIRECTORY));
                for id in files.flatten() {
                    kept.remove(id);
                }
            } else if waited < SETTLE_TIME {
                // The peers may still be connecting.
                return Ok(Next::after(POLL_INTERVAL));
            }
        }
        let plan = Plan::new(&damage, &self.assessed, &kept, has_peers);
        lock(&scrub.state).kept = kept.into_iter().collect();
        if plan == Plan::default() || !scrub.could_start_again().await? {
            self.blocked = None;
            self.postponed = Some((damage, Instant::now() + recheck_after));
            return Ok(Next::after(POLL_INTERVAL));
        }
        Ok(match self.restart_in_turn(plan, &damage).await? {
            true => Next::Never,
            // Two nodes that have both withdrawn must not collide again.
            false => Next::after(POLL_INTERVAL * (1 + (accord_runtime::random() % 4) as u32)),
        })
    }

    async fn event(&mut self) {
        runner::changed(&mut self.changes).await;
    }
}

impl Plan {
    /// A group in `kept` has no intact replica elsewhere, so its readable part stays in use. Its file is removed only
    /// if the compactions that it blocks are about to stop the whole node.
    fn new(
        damage: &DamageReport,
        assessed: &BTreeMap<String, Vec<GroupId>>,
        kept: &BTreeSet<GroupId>,
        has_peers: bool,
    ) -> Plan {
        let is_removable = |(name, groups): &(&String, &Vec<GroupId>)| {
            groups.iter().all(|id| !kept.contains(id))
                || (damage.is_stalling
                    && damage.blocking.contains(name)
                    && (has_peers || !groups.contains(&DIRECTORY)))
        };
        Plan {
            files: assessed
                .iter()
                .filter(is_removable)
                .map(|it| it.0.clone())
                .collect(),
            groups: damage
                .malformed
                .iter()
                .copied()
                .filter(|id| !kept.contains(id))
                .collect(),
            reopens: damage.files.is_empty()
                && !damage.halted.iter().all(|id| damage.malformed.contains(id)),
        }
    }
}

impl Scrub {
    /// Whether this node and a peer each have replicas that count again only after a restart: halted ones, or those
    /// whose rows in the directory are unreadable.
    fn is_standoff(&self, node: NodeId, damage: &DamageReport) -> bool {
        let report = self
            .report_of_voter(node)
            .filter(|_| node != self.ctx.node());
        report.is_some_and(|it| {
            let has_directory = !self.ctx.store.is_damaged(DIRECTORY);
            let is_stuck = !damage.halted.is_empty() || (!has_directory && it.halted.is_empty());
            is_stuck && it.groups_damaged > 0
        })
    }

    /// Whether all replicas of a node can vote.
    fn is_whole(&self, node: NodeId) -> bool {
        let report = self.report_of_voter(node);
        report.is_some_and(|it| it.halted.is_empty())
    }

    /// Returns the report of a node that is available, and fetches no replica.
    pub(super) fn report_of_voter(&self, node: NodeId) -> Option<Report> {
        let is_rejoining = self
            .ctx
            .vitals
            .of(node)
            .is_some_and(|it| it.unrecovered > 0);
        let report = self.report_of(node).filter(|it| it.groups_set_aside == 0);
        report.filter(|_| self.ctx.is_available(node) && !is_rejoining)
    }

    async fn could_start_again(self: &Arc<Self>) -> Result<bool, ReadError> {
        let scrub = Arc::clone(self);
        blocking(move || Ok(scrub.may_restart.get().is_none_or(|check| check()))).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The file `a` holds groups 1 and 2, and `b` holds the directory.
    fn removed(kept: &[u64], blocking: &[&str], has_peers: bool) -> Vec<String> {
        let assessed = [("a", vec![GroupId(1), GroupId(2)]), ("b", vec![DIRECTORY])];
        let assessed = assessed
            .map(|(name, groups)| (name.to_owned(), groups))
            .into();
        let damage = DamageReport {
            blocking: blocking.iter().map(|&name| name.to_owned()).collect(),
            is_stalling: true,
            ..DamageReport::default()
        };
        let kept = kept.iter().copied().map(GroupId).collect();
        Plan::new(&damage, &assessed, &kept, has_peers).files
    }

    #[test]
    fn the_last_copy_of_a_group_stays_unless_it_would_stall_the_node() {
        assert_eq!(removed(&[], &[], true), ["a", "b"]);
        assert_eq!(removed(&[2], &["b"], true), ["b"]);
        assert_eq!(removed(&[0, 2], &["a"], true), ["a"]);
        assert_eq!(removed(&[0, 1, 2], &["a", "b"], false), ["a"]);
    }
}
