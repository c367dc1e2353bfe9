//! Serves this node's replicas to the node that streams a backup, which may be this one.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::Mutex;
use std::time::Duration;

use accord_consensus::stored_membership;
use accord_machine::directory;
use accord_runtime::lock::lock;
use accord_runtime::pause;
use accord_storage::GroupId;
use accord_storage::LogId;
use accord_storage::Store;
use accord_transport::NodeId;
use accord_transport::Rejection;
use futures_util::StreamExt;
use futures_util::TryStreamExt;
use futures_util::stream;
use tokio::sync::OwnedSemaphorePermit;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use super::GROUPS_MAX;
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

pub(crate) struct Holder {
    groups: Arc<Groups>,
    recovery: Arc<Recovery>,
    slots: Arc<Semaphore>,
    /// The reads that wait for their next request, by its number.
    waiting: Mutex<BTreeMap<u64, Waiting>>,
}

struct Waiting {
    reader: Reader,
    slot: OwnedSemaphorePermit,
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
        let ((ids, positions), store) =
            (found.map_err(Rejection::of)?, self.groups.ctx.store.clone());
        let read = move || {
            let all = ids.into_iter().zip(positions);
            all.map(|(id, position)| report(&store, id, position))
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
        let (mut reader, slot) = match request {
            Read::Begin(items) => {
                check_count(items.len())?;
                let slot = Arc::clone(&self.slots).try_acquire_owned();
                let slot = slot.map_err(|_| Rejection::from("too many backups are in progress"))?;
                self.confirm_all(&items).await?;
                (Reader::new(self.groups.ctx.store.clone(), items), slot)
            }
            Read::Continue(number) => {
                let waiting = lock(&self.waiting)
                    .remove(&number)
                    .ok_or("the read has expired")?;
                (waiting.reader, waiting.slot)
            }
        };
        let read =
            accord_runtime::blocking(move || reader.next_piece().map(|frames| (reader, frames)));
        let (reader, frames) = read.await.map_err(Rejection::of)??;
        let next = (!reader.is_done()).then(|| self.keep(reader, slot));
        Ok(Piece { frames, next })
    }

    /// Returns the number of the next request. It is random, so that no request from before a restart matches it.
    fn keep(self: &Arc<Self>, reader: Reader, slot: OwnedSemaphorePermit) -> u64 {
        let (number, holder) = (accord_runtime::random(), Arc::downgrade(self));
        let mut expiry = JoinSet::new();
        expiry.spawn(accord_runtime::boxed(async move {
            pause(IDLE_MAX).await;
            if let Some(holder) = holder.upgrade() {
                lock(&holder.waiting).remove(&number);
            }
        }));
        let waiting = Waiting {
            reader,
            slot,
            _expiry: expiry,
        };
        lock(&self.waiting).insert(number, waiting);
        number
    }

    async fn confirm_all(&self, items: &[Item]) -> Result<(), Rejection> {
        let unconfirmed = items.iter().filter(|item| item.length_min.is_none());
        let unconfirmed: Vec<u64> = unconfirmed.map(|item| item.group).collect();
        let confirm = |group| async move {
            let confirmed = self.confirm(GroupId(group)).await;
            confirmed.map_err(|error| {
                Rejection::of(format_args!(
                    "{} cannot be read: {error}",
                    describe(&self.groups, group)
                ))
            })
        };
        let confirmations = stream::iter(unconfirmed).map(confirm);
        confirmations
            .buffer_unordered(CONFIRMATIONS_MAX)
            .try_collect()
            .await
    }

    /// Waits until the local replica has applied every acknowledged entry.
    async fn confirm(&self, id: GroupId) -> Result<(), ReadError> {
        let group = self.groups.get(id);
        group.touch();
        group.load_record();
        if group.is_recovering() {
            return Err(ReadError::Recovering);
        }
        group.caught_up(Consistency::Linearizable).await.map(drop)
    }
}

/// Names a group in an error.
pub(super) fn describe(groups: &Groups, group: u64) -> String {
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
    store: &Store,
    id: GroupId,
    reported: PositionReport,
) -> Result<Option<Report>, Rejection> {
    if reported.is_recovering || store.is_damaged(id) {
        return Ok(None);
    }
    let membership = stored_membership(store, id).map_err(Rejection::of)?;
    let intact_from = store
        .snapshot(id)
        .and_then(|snapshot| snapshot.intact_from());
    let pair = |id: LogId| (id.term, id.index);
    Ok(Some(Report {
        last: reported.position.last.map(pair),
        applied: reported.position.applied.map(pair),
        voters: match membership.is_single() {
            true => membership.voters().to_vec(),
            false => Vec::new(),
        },
        intact_from: intact_from.map_err(Rejection::of)?,
    }))
}
