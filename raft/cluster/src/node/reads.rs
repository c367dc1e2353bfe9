//! Reads the directory and messages, and subscribes to new messages.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use accord_machine::Extent;
use accord_machine::Pos;
use accord_machine::directory;
use accord_runtime::vital;
use uuid::Uuid;

use super::Node;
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
use crate::groups::group::GroupHandle;
use crate::groups::history::Answer;
use crate::groups::history::ReadMemory;
use crate::groups::reading;
use crate::groups::unopened_head;

/// The wait for the leader to confirm a head, where a stale head is better than an error.
const CONFIRM_WAIT: Duration = Duration::from_secs(2);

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
        memory: Option<&mut Permit>,
    ) -> Result<Answer, ReadError> {
        let group = self.group(channel);
        if self.groups().is_opening_overloaded(&group) {
            return Err(ReadError::Busy);
        }
        reading::history(self.groups(), &group, query, reader, consistency, memory).await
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
        reading::extent(self.groups(), &self.group(channel), consistency).await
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
