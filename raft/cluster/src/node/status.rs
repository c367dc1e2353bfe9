//! The status of a node and its channels, for operators.

use std::sync::Arc;

use accord_machine::Pos;
use accord_machine::directory::CHANGES_LEVEL;
use accord_transport::NodeId;

use super::Node;
use super::health;
use super::metrics;
use super::state_hash;
use crate::api::Channel;
use crate::api::ChannelStatus;
use crate::api::Consistency;
use crate::api::LeaderChange;
use crate::api::Metrics;
use crate::api::NodeRecord;
use crate::api::NodeState;
use crate::api::NodeStatus;
use crate::api::ReadError;
use crate::api::Replacement;
use crate::api::Roster;
use crate::api::StateHash;
use crate::api::Status;
use crate::api::WriteError;
use crate::controllers::erasure::ErasureStatus;
use crate::controllers::moves;
use crate::controllers::profiles::Profile;
use crate::rpc;
use crate::rpc::CLIENT_DEADLINE;

impl Node {
    pub fn status(&self) -> Status {
        let open = self.groups().open();
        let leading = open
            .iter()
            .filter(|group| group.status().leader == Some(self.id()));
        // The roster is read second, so that it includes every change up to the reported index.
        let directory_status = self.groups().directory().status();
        let roster = self.ctx().roster.latest();
        let directory = self.groups().directory().open_replica();
        let pending =
            directory.and_then(|it| moves::status::pending(self.ctx(), &it, &roster).ok());
        let not_ready = self.ready().err();
        Status {
            cluster: self.ctx().options.cluster.clone(),
            node: self.id(),
            nodes: self.nodes(&roster),
            replication: roster.replication as usize,
            moves_pending: pending.unwrap_or(u64::from(roster.plan.is_some())),
            groups_leading: leading.count(),
            groups_open: open.len(),
            directory: directory_status,
            problems: health::problems(self.services(), not_ready.as_ref()),
            not_ready: not_ready.map(|why| why.to_string()),
        }
    }

    /// Sets the version and the settings that this node compares with its peers'.
    pub fn publish_profile(&self, profile: Profile) {
        self.services().profiles.publish(profile);
    }

    fn nodes(&self, roster: &Roster) -> Vec<NodeStatus> {
        let directory = self.groups().directory().open_replica();
        let voters = directory
            .map(|it| it.consensus.voters())
            .unwrap_or_default();
        let held = health::channels_by_node(self.services());
        let replacements = self.services().moves.board.replacements(self.ctx(), roster);
        let is_voter = |node, state| match voters.is_empty() {
            true => state != NodeState::Joining,
            false => voters.contains(&node),
        };
        let nodes = roster.nodes.iter().map(|(&node, record)| NodeStatus {
            record: NodeRecord {
                node,
                api: record.api.clone(),
                peer: record.peer.clone(),
                zone: record.zone.clone(),
            },
            up: self.ctx().is_up(node),
            version: self.services().profiles.version(node),
            state: match (record.state, replacements.get(&node)) {
                (_, Some(Replacement::Done(earlier))) if !self.ctx().is_up(node) => *earlier,
                (NodeState::Active, _)
                    if self.ctx().is_up(node) && !is_voter(node, record.state) =>
                {
                    NodeState::Joining
                }
                (state, _) => state,
            },
            is_voter: is_voter(node, record.state),
            replacement: replacements.get(&node).cloned(),
            replicas: held.iter().find(|it| it.0 == node).map_or(0, |it| it.1),
        });
        nodes.collect()
    }

    /// Returns a channel's Raft status from the local replica, or else from a remote one.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub async fn channel_status(&self, channel: &Arc<Channel>) -> Result<ChannelStatus, ReadError> {
        let group = self.group(channel);
        let replicas = group.replicas().unwrap_or_default();
        if group.can_serve_locally() {
            let replica = group.replica().await?;
            return Ok(ChannelStatus {
                channel: Arc::clone(channel),
                replicas,
                raft: group.status(),
                head: replica.tap.pos(),
            });
        }
        let up = replicas
            .iter()
            .find(|node| **node != self.id() && self.ctx().takes_part(group.id, **node));
        let call = up
            .and_then(|node| group.ask::<rpc::replica::Status>(*node, CLIENT_DEADLINE))
            .ok_or(ReadError::NoLeader)?;
        let answer = call.await.map_err(|_| ReadError::NoLeader)?;
        // The status has only a `seq`.
        let extent = self.extent(channel, Consistency::Stale).await;
        let head = extent
            .map_or(Pos::default(), |it| it.pos)
            .max(Pos::of(answer.head));
        Ok(ChannelStatus {
            channel: Arc::clone(channel),
            replicas,
            raft: answer.status(),
            head,
        })
    }

    /// Hashes the channel's applied state on this node, or returns `None` without an open replica. It reads
    /// the whole history.
    ///
    /// # Errors
    /// `Busy` if too many computations are running, `Storage` if the state cannot be read.
    pub async fn state_hash(&self, channel: &Arc<Channel>) -> Result<Option<StateHash>, ReadError> {
        match self.group(channel).open_replica() {
            Some(replica) => {
                let may_be_blanked = self.feature_level() >= CHANGES_LEVEL;
                state_hash::of(&self.0.hashes, &replica, may_be_blanked).await
            }
            None => Ok(None),
        }
    }

    /// Makes all nodes erase removed text from their files now, or when they return.
    ///
    /// # Errors
    /// `LevelTooLow`, `NoLeader` if the level cannot be confirmed, or `Stopping`.
    pub async fn erase(&self) -> Result<(), WriteError> {
        self.require_level(CHANGES_LEVEL).await?;
        let requested = self.services().erasure.request().await;
        requested.map_err(|_| WriteError::Stopping)
    }

    /// Returns the progress of a node's erasure, or `None` if that node is down.
    pub fn erasure_status(&self, node: NodeId) -> Option<ErasureStatus> {
        self.services().erasure.status(node)
    }

    /// Returns the offset of each node's clock from the median, in seconds. The list is empty until a peer's
    /// clock is known.
    pub fn clock_offsets(&self) -> Vec<(NodeId, f64)> {
        self.ctx().clocks.skews()
    }

    /// Returns the most recent leader changes that this node has observed, oldest first.
    pub fn leader_changes(&self) -> Vec<LeaderChange> {
        self.groups().elections.log.recent()
    }

    pub fn metrics(&self) -> Metrics {
        metrics::gather(self.services(), &self.groups().open())
    }
}
