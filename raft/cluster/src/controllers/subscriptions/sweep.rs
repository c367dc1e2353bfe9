//! Follows the directory's subscriptions, and queues the sleeping and the deleted channels that they have not delivered.
//!
//! It examines a closed replica when its channel is created, when it has closed, and once for each new subscription. The
//! marked ones are examined again after a restart, and whenever a peer comes or goes.
//!
//! A replica leaves a channel to the node that it last voted for, if that node is up and its log is at least as long.
//! That node does the same. Terms rise along this chain, so it ends at a node that queues the channel.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use accord_machine::DIRECTORY;
use accord_machine::MachineError;
use accord_machine::directory;
use accord_machine::directory::subscriptions;
use accord_machine::directory::subscriptions::DeletedChannel;
use accord_machine::directory::subscriptions::Version;
use accord_machine::directory::undelivered::Window;
use accord_storage::GroupId;
use accord_storage::GroupSet;
use accord_transport::NodeId;
use accord_transport::codec;
use bincode::Decode;
use bincode::Encode;
use futures_util::future::join_all;
use tokio::sync::watch;
use tokio::time::Instant;

use super::compare;
use super::compare::LastLeader;
use crate::api::ReadError;
use crate::api::storage_error;
use crate::controllers::directory::DirectoryWatch;
use crate::controllers::directory::Watched;
use crate::controllers::runner::Controller;
use crate::controllers::runner::Next;
use crate::controllers::runner::changed;
use crate::fair::Share;
use crate::groups::Groups;
use crate::groups::backlog::Finding;
use crate::groups::backlog::PROGRESS_FACT;
use crate::groups::backlog::Subscriptions;
use crate::rpc::positions;

/// The number of groups that one step takes from each source. Examining them takes about 10 ms.
const PAGE_GROUPS: usize = 256;
/// The number of each subscription's deleted channels that are queued at a time.
const DELETED_MAX: usize = 1_024;
/// The time between a replica's closing and its examination, in which its last rows are written.
const CLOSING_DELAY: Duration = Duration::from_millis(500);
/// The interval at which the marked groups are examined without a cause. It covers a leader that loses a replica quietly.
const RECHECK_INTERVAL: Duration = Duration::from_secs(600);
/// The interval at which a peer is noticed that is up, but has lost its disk or its free space.
const AVAILABILITY_INTERVAL: Duration = Duration::from_secs(5);
/// The timeout for a leader's log positions. Without them, this node queues the channels too.
const POSITIONS_DEADLINE: Duration = Duration::from_secs(1);

pub(crate) struct Sweep {
    directory: Watched,
    alive_changes: watch::Receiver<u64>,
    /// The nodes that could deliver at the last step.
    available: Vec<NodeId>,
    /// The revision of the loaded subscriptions, or `None` before the first step.
    revision: Option<u64>,
    /// The progress once `scans` is empty, and the one in the store. `None` while there are no subscriptions.
    progress: Option<Progress>,
    stored: Option<Progress>,
    /// The scopes with new subscriptions. They take turns.
    scans: VecDeque<Scan>,
    /// The groups that have closed, and the time from which they are examined.
    closed: Option<(Instant, GroupSet)>,
    /// The marked groups that the current pass has not reached, and the start of the next pass.
    to_recheck: GroupSet,
    next_recheck: Option<Instant>,
    /// The groups of the last step, if it failed.
    unfinished: BTreeSet<GroupId>,
    /// The state in which the deleted channels were listed, and those that are queued.
    listed_at: Option<(bool, [u64; 2])>,
    deleted: Window,
}

/// The node has compared its groups below `next_group` with the subscriptions up to `revision`, and has marked those that
/// are behind.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
struct Progress {
    era: String,
    revision: u64,
    next_group: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Scan {
    /// The groups from this one on.
    Cluster(u64),
    /// The channels of a server after this ordinal.
    Server([u8; 16], Option<u64>),
}

impl Sweep {
    pub(crate) async fn start(
        directory: DirectoryWatch,
        alive_changes: watch::Receiver<u64>,
    ) -> Self {
        Sweep {
            directory: directory.of(|it| it.subscriptions).await,
            alive_changes,
            available: Vec::new(),
            revision: None,
            progress: None,
            stored: None,
            scans: VecDeque::new(),
            closed: None,
            to_recheck: GroupSet::default(),
            next_recheck: None,
            unfinished: BTreeSet::new(),
            listed_at: None,
            deleted: Window::default(),
        }
    }

    async fn load_store(&mut self) -> Result<(), ReadError> {
        let groups = &self.directory.groups;
        let store = groups.ctx.store.clone();
        let read = move || Ok((store.marked()?, store.fact(PROGRESS_FACT)?));
        let found: Result<_, accord_storage::Error> =
            (accord_runtime::blocking(read).await).map_err(|_| ReadError::Stopping)?;
        let (marked, fact) = found.map_err(storage_error)?;
        groups.backlog.load_marks(&marked);
        self.stored = fact.and_then(|it| codec::decode::<Progress, 256>(&it).ok());
        self.progress.clone_from(&self.stored);
        Ok(())
    }

    /// Loads the subscriptions, and plans a scan of each scope that has a new one.
    fn load_subscriptions(
        &mut self,
        [revision, .., next_group]: Version,
    ) -> Result<(), MachineError> {
        let Watched {
            groups, replica, ..
        } = &self.directory;
        let era = groups.witness.channel_era(DIRECTORY).to_string();
        let is_same_era = |it: &Progress| it.era == era;
        if self.revision == Some(revision) && self.progress.as_ref().is_none_or(is_same_era) {
            return Ok(());
        }
        let all = subscriptions::all(&replica.rows)?;
        // A directory that is being fetched again may be older than the progress.
        let known = (self.progress.take()).filter(|it| is_same_era(it) && it.revision <= revision);
        let scanned = known.as_ref().map_or(0, |it| it.revision);
        for new in all.iter().filter(|it| it.revision > scanned) {
            let scan = (new.server).map_or(Scan::Cluster(1), |server| Scan::Server(server, None));
            self.scans.retain(|it| it.server() != new.server);
            self.scans.push_back(scan);
        }
        if all.is_empty() {
            (self.stored, self.next_recheck) = (None, None);
            self.scans.clear();
        } else {
            let next_group = known.map_or(next_group, |it| it.next_group);
            self.progress = Some(Progress {
                era,
                revision,
                next_group,
            });
        }
        let loaded = self.revision.map_or(0, |it| it.min(scanned));
        (groups.backlog).set_subscriptions(Subscriptions::new(all), loaded);
        self.revision = Some(revision);
        Ok(())
    }

    /// The directory's leader delivers the deletions.
    async fn list_deleted(
        &mut self,
        [revision, _, undelivered, _]: Version,
    ) -> Result<(), ReadError> {
        let backlog = Arc::clone(&self.directory.groups.backlog);
        let is_leader = backlog.leads(DIRECTORY) && self.progress.is_some();
        let state = (is_leader, [revision, undelivered]);
        if self.listed_at == Some(state) {
            return Ok(());
        }
        let replica = Arc::clone(&self.directory.replica);
        let mut window = std::mem::take(&mut self.deleted);
        let update = accord_runtime::blocking(move || {
            let mut queue = |it: &DeletedChannel, is_queued| backlog.set_deleted(it, is_queued);
            if !is_leader {
                window.clear(&mut queue);
                return (Ok(()), window);
            }
            (
                window.update(&replica.rows, DELETED_MAX, &mut queue),
                window,
            )
        });
        let result;
        (result, self.deleted) = update.await.map_err(|_| ReadError::Stopping)?;
        result.map_err(storage_error)?;
        self.listed_at = Some(state);
        Ok(())
    }

    /// Adds a page from each source to `unfinished`. Returns the scan that it has advanced.
    fn take_page(&mut self, next_group: u64) -> Result<Option<Scan>, MachineError> {
        let (backlog, now) = (&self.directory.groups.backlog, Instant::now());
        let page = &mut self.unfinished;
        if self.to_recheck.is_empty() && self.next_recheck.is_none_or(|at| at <= now) {
            self.to_recheck = backlog.marked();
            self.next_recheck = Some(now + RECHECK_INTERVAL);
        }
        if let Some((_, closed)) = self.closed.as_mut().filter(|(at, _)| *at <= now) {
            page.extend(take_some(closed));
        }
        if self.closed.as_ref().is_none_or(|(_, it)| it.is_empty()) {
            let closed = Some(backlog.take_closed()).filter(|it| !it.is_empty());
            self.closed = closed.map(|it| (now + CLOSING_DELAY, it));
        }
        page.extend(take_some(&mut self.to_recheck));
        #[cfg(any(feature = "planted-bugs", feature = "sim"))]
        if crate::groups::backlog::forgets_sleepers() {
            page.clear();
        }
        page.extend(backlog.take_refill(PAGE_GROUPS));
        if let Some(progress) = &mut self.progress {
            let end = next_group.min(progress.next_group + PAGE_GROUPS as u64);
            page.extend((progress.next_group..end).map(GroupId));
            progress.next_group = progress.next_group.max(end);
        }
        let Some(&scan) = self.scans.front() else {
            return Ok(None);
        };
        let rest = match scan {
            Scan::Cluster(first) => {
                let end = next_group.min(first + PAGE_GROUPS as u64);
                page.extend((first..end).map(GroupId));
                (end < next_group).then_some(Scan::Cluster(end))
            }
            Scan::Server(server, after) => {
                let rows = &self.directory.replica.rows;
                let channels = directory::channels(rows, &server, after, PAGE_GROUPS)?;
                page.extend(channels.iter().map(|(_, it)| GroupId(it.group)));
                let last = channels.get(PAGE_GROUPS - 1);
                last.map(|(ordinal, _)| Scan::Server(server, Some(*ordinal)))
            }
        };
        self.scans.pop_front();
        self.scans.extend(rest);
        Ok(Some(scan))
    }

    fn store_progress(&mut self) {
        if let Some(progress) = self.progress.as_ref().filter(|_| self.scans.is_empty())
            && self.stored.as_ref() != Some(progress)
        {
            let store = &self.directory.groups.ctx.store;
            store.set_fact_unsynced(PROGRESS_FACT, codec::encode(progress));
            self.stored = Some(progress.clone());
        }
    }
}

impl Scan {
    fn server(self) -> Option<[u8; 16]> {
        match self {
            Scan::Cluster(_) => None,
            Scan::Server(server, _) => Some(server),
        }
    }
}

impl Controller for Sweep {
    const NAME: &'static str = "subscriptions-sweep";
    const PAUSE: Duration = Duration::from_millis(2);

    async fn step(&mut self) -> Result<Next, ReadError> {
        let groups = Arc::clone(&self.directory.groups);
        if self.revision.is_none() {
            self.load_store().await?;
        }
        let version =
            subscriptions::version(&self.directory.replica.rows).map_err(storage_error)?;
        let [.., next_group] = version;
        self.load_subscriptions(version).map_err(storage_error)?;
        self.list_deleted(version).await?;
        let mut available = groups.ctx.nodes();
        available.retain(|node| groups.ctx.is_available(*node));
        if available != self.available {
            (self.available, self.next_recheck) = (available, None);
        }
        if self.next_recheck.is_none() {
            groups.backlog.set_complete_for(None);
        }
        let mut scan = None;
        if self.unfinished.is_empty() {
            scan = self.take_page(next_group).map_err(storage_error)?;
        }
        let has_page = !self.unfinished.is_empty() || scan.is_some();
        if has_page {
            examine(&groups, self.unfinished.clone(), scan).await?;
            self.unfinished.clear();
        }
        self.store_progress();
        let has_created = (self.progress.as_ref()).is_some_and(|it| it.next_group < next_group);
        let is_rechecking = !self.to_recheck.is_empty() || self.next_recheck.is_none();
        let is_complete = self.scans.is_empty() && !is_rechecking && !has_created;
        (groups.backlog).set_complete_for(is_complete.then_some(version));
        Ok(match &self.closed {
            _ if has_page || !is_complete => Next::Now,
            Some((at, _)) => Next::At(*at),
            None if self.progress.is_some() => Next::Beat(AVAILABILITY_INTERVAL),
            None => Next::Event,
        })
    }

    async fn event(&mut self) {
        let backlog = Arc::clone(&self.directory.groups.backlog);
        tokio::select! {
            biased;
            () = changed(&mut self.alive_changes) => self.next_recheck = None,
            () = self.directory.changed() => {}
            () = backlog.sweep_work.notified() => {}
        }
    }
}

fn take_some(groups: &mut GroupSet) -> Vec<GroupId> {
    let some: Vec<_> = groups.starting_at(GroupId(0)).take(PAGE_GROUPS).collect();
    for group in &some {
        groups.remove(*group);
    }
    some
}

async fn examine(
    groups: &Arc<Groups>,
    page: BTreeSet<GroupId>,
    scan: Option<Scan>,
) -> Result<(), ReadError> {
    let share = scan.map(|it| Share::of_server(it.server().as_ref()));
    let turn = match share {
        Some(share) => Some(groups.reads.scans.take(share, 1).await),
        None => None,
    };
    let (ids, all) = (groups.backlog.begin_sweep(page), Arc::clone(groups));
    let read = move || {
        let subscriptions = all.backlog.subscriptions();
        let each = ids.into_iter();
        each.map(|id| compare::closed(&all, &subscriptions, id))
            .collect::<Result<Vec<_>, _>>()
    };
    let found = accord_runtime::blocking(read).await;
    drop(turn);
    let mut by_leader = BTreeMap::<NodeId, Vec<_>>::new();
    for (finding, leader) in found.unwrap_or(Err(ReadError::Stopping))? {
        match leader {
            Some(leader) => (by_leader.entry(leader.0).or_default()).push((finding, leader)),
            None => groups.backlog.record(&finding),
        }
    }
    let each = by_leader.into_iter();
    join_all(each.map(|(node, findings)| leave_to_leader(groups, node, findings))).await;
    Ok(())
}

/// Records the findings, without the channels that their last leader delivers.
async fn leave_to_leader(groups: &Groups, node: NodeId, findings: Vec<(Finding, LastLeader)>) {
    let mut reports = Vec::new();
    if let Some(peer) = groups.ctx.peer(node).filter(|it| it.is_available()) {
        let ids: Vec<_> = findings.iter().map(|(it, _)| it.group).collect();
        let fetched = positions::fetch(&peer, &ids, POSITIONS_DEADLINE).await;
        reports = fetched.unwrap_or_default();
    }
    for (index, (mut finding, (_, last))) in findings.into_iter().enumerate() {
        let report = reports.get(index);
        if report.is_some_and(|it| !it.is_recovering && it.position.last >= last) {
            finding.own.clear();
        }
        groups.backlog.record(&finding);
    }
}
