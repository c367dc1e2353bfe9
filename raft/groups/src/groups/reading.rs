//! Reads one channel for this node's clients, from the local replica or else from a remote one.
//!
//! Every result passes the node's watermarks, so a stale read never goes back, whichever replica serves it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use accord_machine::Extent;
use accord_machine::Pos;
use accord_runtime::lock::lock;
use accord_runtime::pause;
use accord_transport::NodeId;
use accord_transport::Peer;
use tokio::time::Instant;

use super::Groups;
use super::agenda::find_bounded;
use super::history::Answer;
use super::history::answer;
use super::unopened_head;
use super::watermarks::Origin;
use super::watermarks::Seen;
use super::watermarks::Subject;
use super::watermarks::Ticket;
use crate::api::Consistency;
use crate::api::Query;
use crate::api::ReadError;
use crate::fair::Permit;
use crate::groups::group::GroupHandle;
use crate::groups::group::Replica;
use crate::rpc;
use crate::rpc::CLIENT_DEADLINE;
use crate::rpc::Request;
use crate::rpc::agenda::AgendaQuery;
use crate::rpc::agenda::AgendaRequest;
use crate::rpc::agenda::QueryResult;
use crate::rpc::agenda::ReadAgenda;
use crate::rpc::agenda::ReadBoundedAgenda;
use crate::rpc::query::QueryRequest;

/// The minimum number of rounds, with different remote replicas, even past the deadline.
const ROUNDS_MIN: usize = 3;
/// The pause after each of those rounds. It then grows, so that retries do not add load to busy replicas.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// Answers a query about messages or state. See [`answer`] for `memory`.
///
/// # Errors
/// See [`ReadError`].
pub async fn history(
    groups: &Groups,
    group: &GroupHandle,
    query: &Query,
    reader: Option<&str>,
    consistency: Consistency,
    mut memory: Option<&mut Permit>,
) -> Result<Answer, ReadError> {
    let mut read = Read::begin(groups, group, Subject::History, consistency);
    let mut delivered = None;
    loop {
        let found = match read.next_source().await? {
            Source::Local(replica) => {
                answer(
                    &groups.reads,
                    &replica,
                    query,
                    reader,
                    memory.as_deref_mut(),
                )
                .await
            }
            Source::Remote(peer) => {
                // This node's sockets may have had events from a replica that has since stopped serving.
                let own = || {
                    group
                        .open_replica()
                        .map_or(Pos::default(), |it| it.tap.pos())
                };
                let least = *delivered.get_or_insert_with(own);
                let request = QueryRequest {
                    group: group.id.0,
                    is_linearizable: read.consistency == Consistency::Linearizable,
                    query: query.clone(),
                    reader: reader.map(str::to_owned),
                };
                match request.send(&peer).await {
                    Ok(found) if found.extent.pos < least => continue,
                    found => found.map(|it| Answer::within(memory.as_deref_mut(), it)),
                }
            }
        };
        match found {
            Ok(Answer::Found(found)) if !read.accept(Seen::History(found.extent)) => {}
            Ok(found) => return Ok(found),
            Err(error) => read.tolerate(error)?,
        }
    }
}

/// Returns the bounds of the channel's history, without waking the channel if possible.
///
/// # Errors
/// See [`ReadError`].
pub async fn extent(
    groups: &Groups,
    group: &GroupHandle,
    consistency: Consistency,
) -> Result<Extent, ReadError> {
    if group.open_replica().is_none() && group.can_serve_locally() {
        let read = Read::begin(groups, group, Subject::History, Consistency::Linearizable);
        if let Some(extent) = unopened_head::of(groups, group).await
            && read.accept(Seen::History(extent))
        {
            return Ok(extent);
        }
    }
    match history(groups, group, &Query::Extent, None, consistency, None).await? {
        Answer::Found(found) => Ok(found.extent),
        Answer::Needs(_) => Err(ReadError::Busy),
    }
}

/// Answers a query about jobs, scheduled messages or stored results.
///
/// # Errors
/// See [`ReadError`].
pub async fn agenda(
    groups: &Groups,
    group: &GroupHandle,
    what: &AgendaQuery,
    consistency: Consistency,
) -> Result<QueryResult, ReadError> {
    let mut read = Read::begin(groups, group, Subject::Agenda, consistency);
    let request = |consistency| AgendaRequest::new(group.id.0, consistency, what.clone());
    let bounded = |(found, (least, most))| (found, Seen::Agenda { least, most });
    loop {
        let found = match read.next_source().await? {
            Source::Local(replica) => find_bounded(&replica, what).map(bounded),
            Source::Remote(peer) => {
                let call =
                    ReadBoundedAgenda::call(&peer, &request(read.consistency), CLIENT_DEADLINE);
                match call.await {
                    Ok(found) => found.map(bounded),
                    Err(rpc::Error::Unsupported(_)) => {
                        read.consistency = Consistency::Linearizable;
                        let call =
                            ReadAgenda::call(&peer, &request(read.consistency), CLIENT_DEADLINE);
                        let found = call.await.unwrap_or(Err(ReadError::NoLeader));
                        found.map(|found| (found, Seen::Unknown))
                    }
                    Err(_) => Err(ReadError::NoLeader),
                }
            }
        };
        match found {
            Ok((found, seen)) if read.accept(seen) => return Ok(found),
            Ok(_) => {}
            Err(error) => read.tolerate(error)?,
        }
    }
}

/// The attempts of one read. Each round tries the local replica, and then one remote replica.
struct Read<'a> {
    groups: &'a Groups,
    group: &'a GroupHandle,
    ticket: Ticket,
    requested: Consistency,
    /// The node and the consistency of the current attempt.
    node: NodeId,
    consistency: Consistency,
    has_tried_local: bool,
    rounds: usize,
    /// Set when the local replica has first failed to serve the read.
    deadline: Option<Instant>,
    /// The nodes on which this read has met damage.
    damaged: BTreeSet<NodeId>,
}

enum Source {
    Local(Arc<Replica>),
    Remote(Peer),
}

impl<'a> Read<'a> {
    fn begin(
        groups: &'a Groups,
        group: &'a GroupHandle,
        subject: Subject,
        consistency: Consistency,
    ) -> Read<'a> {
        let era = groups.witness.channel_era(group.id);
        Read {
            groups,
            group,
            ticket: lock(&groups.watermarks).begin(group.id, subject, era),
            requested: consistency,
            node: groups.ctx.node(),
            consistency,
            has_tried_local: false,
            rounds: 0,
            deadline: None,
            damaged: BTreeSet::new(),
        }
    }

    /// Returns the replica for the next attempt. A local one already satisfies the attempt's consistency.
    async fn next_source(&mut self) -> Result<Source, ReadError> {
        let (ctx, group) = (&self.groups.ctx, self.group);
        loop {
            if !self.has_tried_local {
                self.back_off().await?;
                self.has_tried_local = true;
                self.turn_to(ctx.node());
                if !self.damaged.contains(&self.node)
                    && let Some(replica) = group.caught_up_locally(self.consistency).await?
                {
                    return Ok(Source::Local(replica));
                }
            }
            self.check_readable()?;
            let timeout = ctx.options.timing.request_timeout;
            self.deadline
                .get_or_insert_with(|| Instant::now() + timeout);
            let up = ctx.readable(group.id, &group.holders().unwrap_or_default());
            let node = up.get(self.rounds % up.len().max(1));
            (self.has_tried_local, self.rounds) = (false, self.rounds + 1);
            if let Some(peer) = node.and_then(|node| ctx.peer(*node)) {
                self.turn_to(peer.node());
                return Ok(Source::Remote(peer));
            }
        }
    }

    /// Returns whether the current attempt's result may be served.
    fn accept(&self, seen: Seen) -> bool {
        lock(&self.groups.watermarks).accept(&self.ticket, self.origin(), self.consistency, seen)
    }

    /// Returns the current attempt's error, unless another attempt may succeed.
    fn tolerate(&mut self, error: ReadError) -> Result<(), ReadError> {
        let error = match self.origin() {
            Origin::Local => self.groups.explain(self.group.id, error),
            Origin::Remote => error,
        };
        let is_final = match error {
            ReadError::NotFound => true,
            ReadError::Trimmed { oldest } => self.accept(Seen::Trimmed { oldest }),
            ReadError::Damaged => {
                self.damaged.insert(self.node);
                false
            }
            ReadError::NoLeader
            | ReadError::Busy
            | ReadError::Stopping
            | ReadError::Recovering
            | ReadError::Storage(_) => self.origin() == Origin::Local,
        };
        if is_final {
            return Err(error);
        }
        tracing::debug!(group = self.group.id.0, node = self.node, %error, "a read failed on one replica");
        Ok(())
    }

    fn turn_to(&mut self, node: NodeId) {
        self.node = node;
        let is_stale = self.requested == Consistency::Stale
            && !lock(&self.groups.watermarks).needs_leader(&self.ticket, self.origin());
        self.consistency = match is_stale {
            true => Consistency::Stale,
            false => Consistency::Linearizable,
        };
    }

    fn origin(&self) -> Origin {
        match self.node == self.groups.ctx.node() {
            true => Origin::Local,
            false => Origin::Remote,
        }
    }

    async fn back_off(&self) -> Result<(), ReadError> {
        let Some(deadline) = self.deadline else {
            return Ok(());
        };
        if self.rounds >= ROUNDS_MIN && Instant::now() >= deadline {
            return Err(ReadError::NoLeader);
        }
        pause(RETRY_PAUSE * (1 << self.rounds.saturating_sub(ROUNDS_MIN).min(3))).await;
        Ok(())
    }

    /// Fails if the channel is deleted, or all its replicas are damaged.
    fn check_readable(&self) -> Result<(), ReadError> {
        self.group.check_exists()?;
        let (ctx, id) = (&self.groups.ctx, self.group.id);
        let is_own_damaged = ctx.store.is_damaged(id) || ctx.store.loss(id).is_some();
        let is_unreadable = |node| {
            self.damaged.contains(&node)
                || (node == ctx.node() && is_own_damaged)
                // A node that is down may be repairing its replica.
                || (ctx.is_up(node) && ctx.has_halted(id, node))
        };
        let replicas = self.group.replicas();
        match replicas.is_some_and(|it| it.into_iter().all(is_unreadable)) {
            true => Err(ReadError::Damaged),
            false => Ok(()),
        }
    }
}
