//! Hashes replicas at agreed positions, and compares them with a peer's. It opens no replica.

use std::sync::Arc;
use std::time::Duration;

use accord_machine::DIRECTORY;
use accord_runtime::lock::lock;
use accord_storage::GroupId;
use accord_storage::Snapshot;
use accord_transport::NodeId;
use accord_transport::Peer;
use accord_transport::Rejection;
use bincode::Decode;
use bincode::Encode;
use futures_util::future::join_all;

use super::Scrub;
use super::blocking;
use super::pace::Pace;
use crate::api::ReadError;
use crate::api::storage_error;
use crate::groups::Groups;
use crate::groups::content_hash;
use crate::groups::content_hash::HashError;
use crate::groups::positions;
use crate::rpc;
use crate::rpc::CLIENT_DEADLINE;
use crate::rpc::Request;
use crate::rpc::format::Bincode;

/// The maximum number of groups in a request. Each holds a storage snapshot until it is hashed.
pub(super) const GROUPS_MAX: usize = 64;
const BYTES_MAX: usize = 8 << 10;
/// The timeout for a response, which allows for a slow hash of very large channels. A broken link ends the wait.
const DEADLINE: Duration = Duration::from_secs(6 * 3_600);
/// The time that an open replica has to reach a position.
const POSITION_WAIT: Duration = Duration::from_secs(2);
/// For each further attempt with a busy group, how far the chosen position is ahead of both replicas.
const LEADS: [u64; 4] = [0, 8, 128, 0];

/// Requests the hashes of replicas. The response has their order.
pub(crate) struct ReadDigests;

impl Request for ReadDigests {
    const KIND: u8 = 50;
    const LEVEL: u32 = super::LEVEL;
    type Body = Bincode<Question, BYTES_MAX>;
    type Response = Bincode<Vec<Digest>, BYTES_MAX>;
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Question {
    is_urgent: bool,
    /// Each group with the applied index to hash it at, or `None` for the current one.
    groups: Vec<(u64, Option<u64>)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) enum Digest {
    Hash([u8; 32]),
    /// The replica has applied this index instead.
    Elsewhere(u64),
    /// The replica is empty, damaged or recovering.
    Unavailable,
}

/// A replica at the wanted position, or the response without one.
type Pinned = Result<Snapshot, Digest>;

impl Scrub {
    pub(crate) async fn serve_digests(
        self: Arc<Self>,
        _: NodeId,
        question: Question,
    ) -> Result<Vec<Digest>, Rejection> {
        if question.groups.len() > GROUPS_MAX {
            return Err("the request has too many groups".into());
        }
        let pinned = self.pin(question.groups).await.map_err(Rejection::of)?;
        if pinned.iter().all(Result::is_err) {
            return Ok(pinned.into_iter().filter_map(Result::err).collect());
        }
        // Each peer waits for its response before it asks again, which limits this queue.
        let _turn = self.digests.acquire().await;
        self.hash(pinned, question.is_urgent)
            .await
            .map_err(Rejection::of)
    }

    /// Returns those of `groups` that the peer can read completely, and in which it has this node's last entry.
    pub(super) async fn intact_on(
        &self,
        peer: &Peer,
        groups: &[GroupId],
    ) -> Result<Vec<GroupId>, ReadError> {
        let (_, own) = positions::own(&self.ctx, &self.recovery, groups.to_vec()).await?;
        let digests = ask(peer, groups.iter().map(|id| (id.0, None)).collect(), true).await;
        let theirs = rpc::positions::fetch(peer, groups, CLIENT_DEADLINE)
            .await
            .unwrap_or_default();
        let has_all = own
            .iter()
            .zip(theirs)
            .map(|(own, theirs)| own.position.last <= theirs.position.last);
        let verdicts = groups.iter().zip(digests).zip(has_all);
        let intact =
            verdicts.filter(|((_, digest), has_all)| *has_all && matches!(digest, Digest::Hash(_)));
        Ok(intact.map(|((id, _), _)| *id).collect())
    }

    /// Returns whether each group's replicas are equal. Omits a group if they share no position.
    ///
    /// # Errors
    /// Fails if the node is stopping.
    pub(super) async fn compare(
        self: &Arc<Self>,
        peer: &Peer,
        groups: &[GroupId],
    ) -> Result<Vec<(GroupId, bool)>, ReadError> {
        let is_urgent = self.is_requested();
        let own = self
            .pin(groups.iter().map(|id| (id.0, None)).collect())
            .await?;
        let (mut wanted, own): (Vec<_>, Vec<_>) = (groups.iter().zip(own))
            .filter_map(|(id, own)| Some(((id.0, Some(own.as_ref().ok()?.applied()?.index)), own)))
            .unzip();
        // A snapshot delays this node's erasures, so it must not stay open until the peer has responded.
        let (theirs, own) =
            tokio::join!(ask(peer, wanted.clone(), is_urgent), self.hash(own, false));
        let mut digests = (theirs, own?);
        let mut verdicts = Vec::new();
        for lead in LEADS.map(Some).into_iter().chain([None]) {
            let mut again = Vec::new();
            for ((id, _), pair) in wanted.iter().zip(digests.0.iter().zip(&digests.1)) {
                match pair {
                    (Digest::Hash(theirs), Digest::Hash(ours)) => {
                        verdicts.push((GroupId(*id), theirs == ours))
                    }
                    (Digest::Unavailable, _) | (_, Digest::Unavailable) => {}
                    (Digest::Elsewhere(index), _) => {
                        again.extend(self.next_position(*id, *index, lead))
                    }
                    (Digest::Hash(_), Digest::Elsewhere(_)) => {
                        again.extend(self.next_position(*id, 0, lead))
                    }
                }
            }
            if again.is_empty() {
                break;
            }
            wanted = again;
            let own = async { self.hash(self.pin(wanted.clone()).await?, false).await };
            let (theirs, own) = tokio::join!(ask(peer, wanted.clone(), is_urgent), own);
            digests = (theirs, own?);
        }
        Ok(verdicts)
    }

    /// Chooses an index that both replicas have yet to pass. A closed replica stays where it is.
    fn next_position(&self, id: u64, theirs: u64, lead: Option<u64>) -> Option<(u64, Option<u64>)> {
        let status = self
            .groups
            .registry
            .look(GroupId(id), |it| it.open_replica().map(|_| it.status()));
        Some((
            id,
            Some(status.flatten()?.last.max(theirs).saturating_add(lead?)),
        ))
    }

    /// Takes a snapshot of each group, at the given applied index if there is one.
    async fn pin(
        self: &Arc<Self>,
        wanted: Vec<(u64, Option<u64>)>,
    ) -> Result<Vec<Pinned>, ReadError> {
        let (scrub, ids) = (
            Arc::clone(self),
            Vec::from_iter(wanted.iter().map(|it| GroupId(it.0))),
        );
        let current = blocking(move || {
            let snapshot = |id| {
                let is_whole = !scrub.recovery.status_on_disk(id).lacks_state()
                    && (!scrub.ctx.store.is_damaged(id)
                        || lock(&scrub.state).patched.contains(&id));
                is_whole.then(|| scrub.ctx.store.snapshot(id).ok())?
            };
            Ok(Vec::from_iter(ids.into_iter().map(snapshot)))
        });
        let pins =
            wanted
                .into_iter()
                .zip(current.await?)
                .map(|((id, index), current)| async move {
                    let current = current.ok_or(Digest::Unavailable)?;
                    let applied = current.applied().ok_or(Digest::Unavailable)?.index;
                    let Some(index) = index.filter(|index| *index != applied) else {
                        return Ok(current);
                    };
                    drop(current);
                    let later = match applied < index {
                        true => self.snapshot_at(GroupId(id), index).await,
                        false => None,
                    };
                    later.ok_or(Digest::Elsewhere(applied))
                });
        Ok(join_all(pins).await)
    }

    async fn snapshot_at(&self, id: GroupId, index: u64) -> Option<Snapshot> {
        self.groups.registry.look(id, |_| ())?;
        let group = self.groups.get(id);
        let replica = group.open_replica()?;
        let reached = replica.consensus.snapshot_at(index);
        tokio::time::timeout(POSITION_WAIT, reached).await.ok()?
    }

    async fn hash(
        self: &Arc<Self>,
        pinned: Vec<Pinned>,
        is_urgent: bool,
    ) -> Result<Vec<Digest>, ReadError> {
        let scrub = Arc::clone(self);
        blocking(move || {
            let mut pace = Pace::new(&scrub, is_urgent);
            let hash = |pinned: Pinned| pinned.map_or_else(Ok, |it| scrub.hash_one(&it, &mut pace));
            pinned.into_iter().map(hash).collect()
        })
        .await
    }

    fn hash_one(&self, snapshot: &Snapshot, pace: &mut Pace) -> Result<Digest, ReadError> {
        let (store, id) = (&self.ctx.store, snapshot.group());
        let hashed = match id == DIRECTORY {
            true => content_hash::of_rows(snapshot, &mut || pace.step()),
            false => content_hash::of_channel(snapshot, &mut || pace.step()),
        };
        match hashed {
            Ok(hash) => return Ok(Digest::Hash(hash)),
            Err(HashError::Malformed(detail)) => store.report_corruption(id, detail),
            // The store has recorded the damage.
            Err(HashError::Unreadable(_)) if store.is_damaged(id) => {}
            Err(error @ HashError::Unreadable(_)) => return Err(storage_error(error)),
        }
        Ok(Digest::Unavailable)
    }
}

/// Whether a node has a replica of the group without known damage. Reads none of its data.
pub(crate) async fn is_undamaged(groups: &Groups, id: GroupId, node: NodeId) -> bool {
    match groups.ctx.peer(node) {
        _ if !groups.witness.has_level(super::LEVEL) => true,
        _ if node == groups.ctx.node() => !groups.ctx.store.is_damaged(id),
        // A replica that has passed the index responds without a hash.
        Some(peer) => ask(&peer, vec![(id.0, Some(0))], true).await != [Digest::Unavailable],
        None => false,
    }
}

/// Returns one digest per group. All are unavailable if the request fails.
async fn ask(peer: &Peer, groups: Vec<(u64, Option<u64>)>, is_urgent: bool) -> Vec<Digest> {
    let count = groups.len();
    let response = ReadDigests::call(peer, &Question { is_urgent, groups }, DEADLINE).await;
    let response = response.ok().filter(|digests| digests.len() == count);
    response.unwrap_or_else(|| vec![Digest::Unavailable; count])
}
