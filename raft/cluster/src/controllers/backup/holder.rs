//! Serves this node's replicas to the node that streams a backup, which may be this one.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::pin::pin;
use std::sync::Arc;
use std::sync::Mutex;
use std::time::Duration;

use accord_consensus::stored_membership;
use accord_machine::directory;
use accord_runtime::lock::lock;
use accord_runtime::pause;
use accord_storage::GroupId;
use accord_storage::LogId;
use accord_transport::NodeId;
use accord_transport::Rejection;
use futures_util::StreamExt;
use futures_util::stream;
use tokio::sync::OwnedSemaphorePermit;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use super::GROUPS_MAX;
use super::frame::Frame;
use super::reader::Reader;
use super::wire::Item;
use super::wire::Piece;
use super::wire::Read;
use super::wire::Report;
use super::wire::Reports;
use crate::api::Consistency;
use crate::api::ReadError;
use crate::groups::Groups;
use crate::groups::positions;
use crate::health::recovery::Recovery;
use crate::rpc::positions::PositionReport;

/// The maximum number of reads in progress. Each holds a storage snapshot, which delays erasure.
const READS_MAX: usize = 8;
/// The time after which an abandoned read ends. The command may need this long to store a part.
const IDLE_MAX: Duration = Duration::from_secs(60);
/// The maximum number of concurrent linearizable reads. Each may wake a channel.
const CONFIRMATIONS_MAX: usize = 16;
/// The time for all of them. It is shorter than the timeout for a piece.
const CONFIRMATIONS_DEADLINE: Duration = Duration::from_secs(20);

pub(crate) struct Holder {
    groups: Arc<Groups>,
    recovery: Arc<Recovery>,
    slots: Arc<Semaphore>,
    /// The reads that wait for their next request, by its number.
    waiting: Mutex<BTreeMap<u64, Waiting>>,
}

/// A read in progress.
struct Reading {
    reader: Reader,
    skips: bool,
    _slot: OwnedSemaphorePermit,
}

struct Waiting {
    reading: Reading,
    /// Dropping it cancels the timer.
    _expiry: JoinSet<()>,
}

impl Holder {
    pub(crate) fn new(groups: &Arc<Groups>, recovery: &Arc<Recovery>) -> Arc<Holder> {
        Arc::new(Holder {
            groups: Arc::clone(groups),
            recovery: Arc::clone(recovery),
            slots: Arc::new(Semaphore::new(READS_MAX)),
            waiting: Mutex::default(),
        })
    }

    /// Reports on the replicas of these groups, without opening them.
    pub(crate) async fn survey(
        self: Arc<Self>,
        _: NodeId,
        groups: Vec<u64>,
    ) -> Result<Reports, Rejection> {
        check_count(groups.len())?;
        let ids = groups.into_iter().map(GroupId).collect();
        let found = positions::own(&self.groups.ctx, &self.recovery, ids).await;
        let (ids, positions) = found.map_err(Rejection::of)?;
        let read = move || {
            let all = ids.into_iter().zip(positions);
            all.map(|(id, position)| report(&self.groups, id, position))
                .collect()
        };
        accord_runtime::blocking(read)
            .await
            .map_err(Rejection::of)?
    }

    /// Begins or continues a read.
    pub(crate) async fn read(
        self: Arc<Self>,
        _: NodeId,
        request: Read,
    ) -> Result<Piece, Rejection> {
        match request {
            Read::Begin(items) => self.begin(items, false).await,
            Read::Continue(number) => {
                let waiting = lock(&self.waiting)
                    .remove(&number)
                    .ok_or("the read has expired")?;
                self.next_piece(waiting.reading, Vec::new()).await
            }
        }
    }

    /// Begins a read that skips unreadable groups.
    pub(crate) async fn begin_skipping(
        self: Arc<Self>,
        _: NodeId,
        items: Vec<Item>,
    ) -> Result<Piece, Rejection> {
        self.begin(items, true).await
    }

    async fn begin(
        self: &Arc<Self>,
        mut items: Vec<Item>,
        skips: bool,
    ) -> Result<Piece, Rejection> {
        check_count(items.len())?;
        let slot = Arc::clone(&self.slots).try_acquire_owned();
        let slot = slot.map_err(|_| Rejection::from("too many backups are in progress"))?;
        let (failures, mut frames) = (self.confirm_all(&items).await, Vec::new());
        items.retain(|item| !failures.contains_key(&item.group));
        for failure in failures {
            skip_or_fail(&self.groups, skips, failure, &mut frames)?;
        }
        let reading = Reading {
            reader: Reader::new(Arc::clone(&self.groups), items),
            skips,
            _slot: slot,
        };
        self.next_piece(reading, frames).await
    }

    async fn next_piece(
        self: &Arc<Self>,
        mut reading: Reading,
        mut frames: Vec<u8>,
    ) -> Result<Piece, Rejection> {
        let read = accord_runtime::blocking(move || {
            let filled = reading.reader.fill(&mut frames);
            (reading, frames, filled)
        });
        let (reading, mut frames, filled) = read.await.map_err(Rejection::of)?;
        if let Err(failure) = filled {
            skip_or_fail(&self.groups, reading.skips, failure, &mut frames)?;
        }
        let next = (!reading.reader.is_done()).then(|| self.keep(reading));
        Ok(Piece { frames, next })
    }

    /// Returns the number of the next request. It is random, so that no request from before a restart matches it.
    fn keep(self: &Arc<Self>, reading: Reading) -> u64 {
        let (number, holder) = (accord_runtime::random(), Arc::downgrade(self));
        let mut expiry = JoinSet::new();
        expiry.spawn(accord_runtime::boxed(async move {
            pause(IDLE_MAX).await;
            if let Some(holder) = holder.upgrade() {
                lock(&holder.waiting).remove(&number);
            }
        }));
        let waiting = Waiting {
            reading,
            _expiry: expiry,
        };
        lock(&self.waiting).insert(number, waiting);
        number
    }

    /// Returns the groups whose linearizable read has failed, or has not finished in time.
    async fn confirm_all(&self, items: &[Item]) -> BTreeMap<u64, ReadError> {
        let unconfirmed = items.iter().filter(|item| item.length_min.is_none());
        let mut unconfirmed: Vec<u64> = unconfirmed.map(|item| item.group).collect();
        // In a fixed order, the groups that time out would keep the same others from their turn in every attempt.
        unconfirmed.sort_by_cached_key(|_| accord_runtime::random());
        let late = |group: &u64| (*group, ReadError::NoLeader);
        let mut failures: BTreeMap<_, _> = unconfirmed.iter().map(late).collect();
        let confirm = |group| async move { (group, self.confirm(GroupId(group)).await) };
        let results = stream::iter(unconfirmed)
            .map(confirm)
            .buffer_unordered(CONFIRMATIONS_MAX);
        let mut results = pin!(results.take_until(pause(CONFIRMATIONS_DEADLINE)));
        while let Some((group, result)) = results.next().await {
            match result {
                Ok(()) => failures.remove(&group),
                Err(error) => failures.insert(group, error),
            };
        }
        failures
    }

    /// Waits until the local replica has applied every acknowledged entry.
    async fn confirm(&self, id: GroupId) -> Result<(), ReadError> {
        let group = self.groups.get(id);
        group.touch();
        group.load_record();
        if group.replica_status().lacks_state() {
            return Err(ReadError::Recovering);
        }
        group.caught_up(Consistency::Linearizable).await.map(drop)
    }
}

/// Names an unreadable group in `frames` if the read `skips` such groups, and fails otherwise.
pub(super) fn skip_or_fail(
    groups: &Groups,
    skips: bool,
    (group, cause): (u64, impl Display),
    frames: &mut Vec<u8>,
) -> Result<(), Rejection> {
    let reason = format!("{} cannot be read: {cause}", describe(groups, group));
    if !skips {
        return Err(reason.into());
    }
    Frame::Unreadable { group, reason }.encode(frames);
    Ok(())
}

fn describe(groups: &Groups, group: u64) -> String {
    match directory::channel_of_group(&groups.ctx.directory_rows(), group) {
        Ok(Some(channel)) => format!(
            "the channel {:?} ({})",
            channel.name,
            uuid::Uuid::from_bytes(channel.id)
        ),
        _ if group == 0 => "the directory".to_owned(),
        _ => format!("group {group}"),
    }
}

fn check_count(groups: usize) -> Result<(), Rejection> {
    match groups <= GROUPS_MAX {
        true => Ok(()),
        false => Err("the request has too many groups".into()),
    }
}

fn report(
    groups: &Groups,
    id: GroupId,
    reported: PositionReport,
) -> Result<Option<Report>, Rejection> {
    let store = &groups.ctx.store;
    if reported.is_recovering || store.is_damaged(id) {
        return Ok(None);
    }
    let membership = stored_membership(store, id).map_err(Rejection::of)?;
    let Some(snapshot) = groups.whole_replica(id).map_err(Rejection::of)? else {
        return Ok(None);
    };
    let pair = |id: LogId| (id.term, id.index);
    Ok(Some(Report {
        last: reported.position.last.map(pair),
        applied: reported.position.applied.map(pair),
        voters: match membership.is_single() {
            true => membership.voters().to_vec(),
            false => Vec::new(),
        },
        intact_from: snapshot.intact_from().map_err(Rejection::of)?,
    }))
}
