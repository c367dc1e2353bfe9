//! Reads the directory and messages, and subscribes to new messages.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::Mutex;
use std::time::Duration;

use accord_machine::Extent;
use accord_machine::Pos;
use accord_machine::directory;
use accord_runtime::lock::lock;
use accord_runtime::pause;
use accord_runtime::vital;
use accord_storage::GroupId;
use tokio::time::Instant;
use uuid::Uuid;

use super::Node;
use super::POLL_INTERVAL;
use crate::api::Attachment;
use crate::api::Channel;
use crate::api::Consistency;
use crate::api::Messages;
use crate::api::Page;
use crate::api::Query;
use crate::api::Range;
use crate::api::ReadError;
use crate::api::Server;
use crate::fair::Permit;
use crate::fair::Pool;
use crate::fair::PoolUsage;
use crate::fair::Share;
use crate::groups::Groups;
use crate::groups::disk_space;
use crate::groups::group::Group;
use crate::groups::group::GroupHandle;
use crate::groups::group::Replica;
use crate::groups::history;
use crate::groups::history::Answer;
use crate::groups::history::ReadMemory;
use crate::groups::holding;
use crate::groups::unopened_head;
use crate::rpc::query::QueryRequest;
use crate::witness::ChannelEra;

/// The minimum number of attempts at a remote read, on different replicas, even past the deadline.
const REMOTE_TRIES_MAX: usize = 3;
/// The wait for the leader to confirm a head, where a stale head is better than an error.
const CONFIRM_WAIT: Duration = Duration::from_secs(2);

/// The highest head that this node has returned from a remote replica, for each channel read that way.
/// Entries last as long as the process, because reads through one node must be monotonic within an era,
/// however long the channel hibernates.
#[derive(Default)]
pub(super) struct HeadsSeen(Mutex<BTreeMap<GroupId, (ChannelEra, Pos)>>);

impl HeadsSeen {
    fn of(&self, group: GroupId, era: ChannelEra) -> Pos {
        let heads = lock(&self.0);
        let seen = heads.get(&group).filter(|seen| seen.0 == era);
        seen.map_or(Pos::default(), |seen| seen.1)
    }

    fn record(&self, group: GroupId, era: ChannelEra, head: Pos) {
        let mut heads = lock(&self.0);
        let seen = heads.entry(group).or_insert((era, head));
        *seen = (
            era,
            if seen.0 == era {
                head.max(seen.1)
            } else {
                head
            },
        );
    }
}

impl Node {
    /// Lists servers in order of creation.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub async fn servers(
        &self,
        consistency: Consistency,
        after: Option<u64>,
        limit: usize,
    ) -> Result<Page<Server>, ReadError> {
        self.groups().servers(consistency, after, limit).await
    }

    /// Lists a server's channels in order of creation.
    ///
    /// # Errors
    /// `NotFound` for an unknown server. See also [`ReadError`].
    pub async fn channels(
        &self,
        server: Uuid,
        consistency: Consistency,
        after: Option<u64>,
        limit: usize,
    ) -> Result<Page<Channel>, ReadError> {
        self.groups()
            .channels(server, consistency, after, limit)
            .await
    }

    /// Lists the servers with these ids, by a stale read. The cost does not depend on the number of other
    /// servers.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub async fn servers_among(
        &self,
        ids: &BTreeSet<[u8; 16]>,
        after: Option<u64>,
        limit: usize,
    ) -> Result<Page<Server>, ReadError> {
        self.groups()
            .page_by_ids(ids, after, limit, directory::numbered_server)
            .await
    }

    /// Looks up a server.
    ///
    /// # Errors
    /// `NotFound` for an unknown server. See also [`ReadError`].
    pub async fn server(&self, server: Uuid) -> Result<Server, ReadError> {
        self.groups()
            .find_server(server)
            .await?
            .ok_or(ReadError::NotFound)
    }

    /// Looks up a channel of a server.
    ///
    /// # Errors
    /// `NotFound` if the channel is unknown or belongs to another server. See also [`ReadError`].
    pub async fn channel(&self, server: Uuid, channel: Uuid) -> Result<Arc<Channel>, ReadError> {
        let found = self.groups().find_channel(channel).await?;
        if found.server == *server.as_bytes() {
            Ok(found)
        } else {
            Err(ReadError::NotFound)
        }
    }

    /// Looks up a channel by its id alone.
    ///
    /// # Errors
    /// `NotFound` for an unknown channel. See also [`ReadError`].
    pub async fn find_channel(&self, channel: Uuid) -> Result<Arc<Channel>, ReadError> {
        self.groups().find_channel(channel).await
    }

    /// Reads a range of messages from the local replica, or else from a remote one.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub async fn messages(
        &self,
        channel: &Arc<Channel>,
        range: Range,
        consistency: Consistency,
    ) -> Result<Messages, ReadError> {
        self.query(channel, Query::Range(range), None, consistency)
            .await
    }

    /// Answers a query from the local replica, or else from a remote one. Marks the reactions of `reader`. It reserves
    /// no memory, so the result must be small, or the caller must limit the number of its reads.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub async fn query(
        &self,
        channel: &Arc<Channel>,
        query: Query,
        reader: Option<&str>,
        consistency: Consistency,
    ) -> Result<Messages, ReadError> {
        match self
            .try_query(channel, &query, reader, consistency, None)
            .await?
        {
            Answer::Found(found) => Ok(found),
            Answer::Needs(_) => Err(ReadError::Busy),
        }
    }

    /// Like [`Node::query`], but waits until `memory` holds enough for the result and its JSON.
    ///
    /// # Errors
    /// `Busy` if the memory is not available in time. See also [`ReadError`].
    pub async fn query_within(
        &self,
        memory: &mut ReadMemory,
        channel: &Arc<Channel>,
        query: Query,
        reader: Option<&str>,
        consistency: Consistency,
    ) -> Result<Messages, ReadError> {
        loop {
            let permit = Some(&mut memory.permit);
            match self
                .try_query(channel, &query, reader, consistency, permit)
                .await?
            {
                Answer::Found(found) => return Ok(found),
                Answer::Needs(bytes) => memory.wait_for(bytes).await?,
            }
        }
    }

    /// Returns an empty reservation for [`Node::query_within`].
    #[must_use]
    pub fn read_memory(&self, share: Share, wait_max: Option<Duration>) -> ReadMemory {
        ReadMemory {
            permit: self.responses().permit(share),
            wait_max,
        }
    }

    /// Returns the pool of memory for responses and pages of history.
    #[must_use]
    pub fn responses(&self) -> &Arc<Pool> {
        &self.groups().reads.responses
    }

    /// Returns the usage of the pools that the cluster owns, by name.
    pub fn pools(&self) -> impl Iterator<Item = (&'static str, PoolUsage)> + use<> {
        let repeats = ("quota_repeats", self.services().usage.repeats.usage());
        self.groups().pools().into_iter().chain([repeats])
    }

    async fn try_query(
        &self,
        channel: &Arc<Channel>,
        query: &Query,
        reader: Option<&str>,
        consistency: Consistency,
        mut memory: Option<&mut Permit>,
    ) -> Result<Answer, ReadError> {
        let (group, pools) = (self.group(channel), &self.groups().reads);
        if self.groups().is_opening_overloaded(&group) {
            return Err(ReadError::Busy);
        }
        if let Some(replica) = self.local_replica(&group, consistency).await? {
            let least = self.least_head(&group, consistency);
            let found =
                history::answer(pools, &replica, query, reader, memory.as_deref_mut()).await;
            match found.map_err(|error| self.groups().explain(group.id, error)) {
                Ok(Answer::Found(found)) if found.extent.pos < least => {}
                Err(ReadError::Damaged) => {}
                found => return found,
            }
        }
        let found = self.read_remote(&group, channel, query.clone(), reader, consistency);
        Ok(Answer::within(memory, found.await?))
    }

    /// Returns the channel's head.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub async fn head(
        &self,
        channel: &Arc<Channel>,
        consistency: Consistency,
    ) -> Result<u64, ReadError> {
        Ok(self.extent(channel, consistency).await?.pos.seq)
    }

    /// Returns the bounds of the channel's history, without waking the channel if possible.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub async fn extent(
        &self,
        channel: &Arc<Channel>,
        consistency: Consistency,
    ) -> Result<Extent, ReadError> {
        let group = self.group(channel);
        if group.can_serve_locally()
            && let Some(extent) = unopened_head::of(self.groups(), &group).await
        {
            return Ok(extent);
        }
        if let Some(replica) = self.local_replica(&group, consistency).await? {
            let extent = history::answer_now(&replica, &Query::Extent, None)?.extent;
            if extent.pos >= self.least_head(&group, consistency) {
                return Ok(extent);
            }
        }
        let found = self
            .read_remote(&group, channel, Query::Extent, None, consistency)
            .await?;
        Ok(found.extent)
    }

    /// Returns the local replica once it satisfies `consistency`, or `None` if another replica must serve the read.
    async fn local_replica(
        &self,
        group: &GroupHandle,
        consistency: Consistency,
    ) -> Result<Option<Arc<Replica>>, ReadError> {
        // A replica that has returned to this node may still be applying entries that its predecessor served.
        if consistency == Consistency::Stale
            && self.groups().was_released(group.id)
            && group.can_serve_locally()
        {
            // Ignore the error: a stale read needs no majority.
            let _ = tokio::time::timeout(CONFIRM_WAIT, group.is_caught_up()).await;
            if group.can_serve_locally() {
                self.groups().forget_released(group.id);
            }
        }
        group.caught_up_locally(consistency).await
    }

    /// Returns the head that a local result must reach, because this node has served it from a remote replica.
    /// Compare it with the result, not with the replica's head, which advances before its rows are written.
    fn least_head(&self, group: &Group, consistency: Consistency) -> Pos {
        match consistency {
            Consistency::Linearizable => Pos::default(),
            Consistency::Stale => {
                let era = self.services().witness.channel_era(group.id);
                self.0.heads_seen.of(group.id, era)
            }
        }
    }

    /// Tries the remote replicas in turn. It rejects a head below any that this node has returned, so that
    /// reads through one node are monotonic.
    async fn read_remote(
        &self,
        group: &GroupHandle,
        channel: &Arc<Channel>,
        query: Query,
        reader: Option<&str>,
        consistency: Consistency,
    ) -> Result<Messages, ReadError> {
        // The head of a replica that has moved away is unknown, and only a linearizable read is sure to reach it.
        let store = &self.ctx().store;
        let is_leaving = group
            .placement()
            .is_some_and(|it| it.has_moved && !it.voters.contains(&self.id()))
            && holding::has_replica(store, group.id).unwrap_or(true);
        let has_left = is_leaving || self.groups().was_released(group.id);
        let request = QueryRequest {
            group: channel.group,
            is_linearizable: consistency == Consistency::Linearizable || has_left,
            query,
            reader: reader.map(str::to_owned),
        };
        let deadline = self.deadline();
        // The local replica may have served reads before it fell behind.
        let own = group.open_replica();
        let own = own.map_or(Pos::default(), |replica| replica.tap.pos());
        let era = self.era(channel);
        let least = self.0.heads_seen.of(group.id, era).max(own);
        let is_damaged = store.is_damaged(group.id) || store.loss(group.id).is_some();
        let mut damaged = BTreeSet::from_iter(is_damaged.then(|| self.id()));
        let mut tries = 0;
        loop {
            group.check_exists()?;
            // A node that is down may be repairing its replica.
            let has_halted = |node| self.ctx().is_up(node) && self.ctx().has_halted(group.id, node);
            let is_unreadable = |node| damaged.contains(&node) || has_halted(node);
            if group
                .replicas()
                .is_some_and(|it| it.into_iter().all(is_unreadable))
            {
                return Err(ReadError::Damaged);
            }
            let up = self
                .ctx()
                .readable(group.id, &group.holders().unwrap_or_default());
            let peer = up
                .get(tries % up.len().max(1))
                .and_then(|node| self.ctx().peer(*node));
            if peer.is_none()
                && group.placement().is_some_and(|it| it.voters == [self.id()])
                && let Some(replica) = group.caught_up_locally(Consistency::Linearizable).await?
            {
                // The only replica has moved to this node meanwhile.
                let reader = request.reader.as_deref();
                return history::answer_now(&replica, &request.query, reader);
            }
            if let Some(peer) = peer {
                match request.send(&peer).await {
                    Ok(found) if found.extent.pos < least => {
                        tracing::debug!(node = peer.node(), "a replica is behind the last read")
                    }
                    Ok(found) => {
                        self.0.heads_seen.record(group.id, era, found.extent.pos);
                        if has_left {
                            self.groups().forget_released(group.id);
                        }
                        return Ok(found);
                    }
                    Err(ReadError::Damaged) => drop(damaged.insert(peer.node())),
                    Err(error @ (ReadError::NotFound | ReadError::Trimmed { .. })) => {
                        return Err(error);
                    }
                    Err(
                        error @ (ReadError::NoLeader
                        | ReadError::Busy
                        | ReadError::Stopping
                        | ReadError::Recovering
                        | ReadError::Storage(_)),
                    ) => {
                        tracing::debug!(node = peer.node(), %error, "a read failed on another node")
                    }
                }
            }
            tries += 1;
            if tries >= REMOTE_TRIES_MAX && Instant::now() >= deadline {
                return Err(ReadError::NoLeader);
            }
            // Back off, so that retries do not add load to busy replicas.
            pause(POLL_INTERVAL * (1 << tries.saturating_sub(REMOTE_TRIES_MAX).min(3))).await;
        }
    }

    /// Starts delivering the channel's messages on this node.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub async fn attach(&self, channel: &Arc<Channel>) -> Result<Attachment, ReadError> {
        let group = self.group(channel);
        let local = match group.can_serve_locally() {
            true => match local_head(self.groups(), &group).await {
                Err(ReadError::NoLeader) if !group.has_local_replica() => None,
                Err(ReadError::Damaged) => None,
                head => Some(head?),
            },
            false => None,
        };
        let head = match local {
            Some(head) => head,
            None => {
                let extent = self.extent(channel, Consistency::Linearizable);
                match tokio::time::timeout(CONFIRM_WAIT, extent).await {
                    Ok(Ok(extent)) => extent.pos,
                    Ok(Err(_)) | Err(_) => self.extent(channel, Consistency::Stale).await?.pos,
                }
            }
        };
        // A replica on a full disk falls behind once the others continue, so it needs a feed too.
        if local.is_some() && !disk_space::is_full(self.ctx(), self.id()) {
            return Ok(Attachment { head, _hold: None });
        }
        let (hold, held) = tokio::sync::oneshot::channel();
        let following = self.groups().feed(Arc::clone(channel), head, held);
        tokio::spawn(vital::task("feed", following));
        Ok(Attachment {
            head,
            _hold: Some(hold),
        })
    }
}

/// Returns the position after which the local replica delivers to a new subscriber.
async fn local_head(groups: &Groups, group: &GroupHandle) -> Result<Pos, ReadError> {
    // Subscribing must not wake a channel.
    if let Some(extent) = unopened_head::of(groups, group).await {
        return Ok(extent.pos);
    }
    let replica = group.replica().await?;
    // Messages acknowledged before the socket connected must not appear as new. Without a leader, the local
    // head is the best available.
    let _ = tokio::time::timeout(CONFIRM_WAIT, group.caught_up(Consistency::Linearizable)).await;
    Ok(replica.tap.pos())
}
