//! openraft's network over the node's links to its peers.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use accord_transport::CallError;
use accord_transport::NodeId;
use accord_transport::Peer;
use accord_transport::Traffic;
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::Stream;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use openraft::AnyError;
use openraft::RaftNetworkFactory;
use openraft::errors::NetworkError;
use openraft::errors::RPCError;
use openraft::errors::ReplicationClosed;
use openraft::errors::StreamingError;
use openraft::errors::Unreachable;
use openraft::impls::EmptyNode;
use openraft::network::Backoff;
use openraft::network::RPCOption;
use openraft::network::v2::RaftNetworkV2;
use openraft::raft::AppendEntriesRequest;
use openraft::raft::SnapshotResponse;
use openraft::raft::TransferLeaderRequest;
use openraft::raft::TransferLeaderResponse;
use openraft::raft::VoteRequest;
use openraft::raft::VoteResponse;
use openraft::type_config::alias::SnapshotOf;
use tokio::sync::watch;

use super::pipeline::Answer;
use super::pipeline::Pipeline;
use super::pipeline::Sent;
use super::pipeline::has_committed_entry;
use super::snapshot::SnapshotData;
use super::snapshot::send_snapshot;
use super::types::TypeConfig;
use super::types::Vote;
use super::wire;
use crate::copies::Copies;
use crate::kind;
use crate::parts::PeerOf;
use crate::parts::ReplicaParts;

/// Creates the clients of one group.
#[derive(Clone)]
pub struct Network {
    group: u64,
    overdue_purge: Arc<AtomicU64>,
    copies: Copies,
    peer: PeerOf,
    /// The term that this node led when it fell back.
    led_term: Option<u64>,
    /// Set when openraft has stopped.
    stopped: watch::Receiver<bool>,
}

impl Network {
    pub fn new(
        parts: &ReplicaParts,
        led_term: Option<u64>,
        stopped: watch::Receiver<bool>,
    ) -> Self {
        Network {
            group: parts.group.id().0,
            overdue_purge: Arc::clone(&parts.overdue_purge),
            copies: parts.copies.clone(),
            peer: Arc::clone(&parts.peer),
            led_term,
            stopped,
        }
    }
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Client;

    async fn new_client(&mut self, target: NodeId, _node: &EmptyNode) -> Client {
        Client {
            group: self.group,
            target,
            network: self.clone(),
        }
    }
}

/// Sends one group's requests to one other node.
pub struct Client {
    group: u64,
    target: NodeId,
    network: Network,
}

impl Client {
    /// Looks the peer up for each use, because the log may name a node before this node has learned of it.
    fn peer(&self) -> Result<Peer, RPCError<TypeConfig>> {
        let peer = (self.network.peer)(self.target);
        peer.ok_or_else(|| unreachable("the node is not a member of the cluster"))
    }

    async fn call(
        &self,
        kind: u8,
        body: Bytes,
        deadline: Duration,
    ) -> Result<Bytes, RPCError<TypeConfig>> {
        self.peer()?
            .call(kind, body, deadline)
            .await
            .map_err(rpc_error)
    }
}

impl RaftNetworkV2<TypeConfig> for Client {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Answer {
        let mut sent = Sent::new(
            self.group,
            &self.peer()?,
            Traffic::Live(self.group),
            request,
        );
        sent.answer().await
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Answer>, RPCError<TypeConfig>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
    {
        Box::pin(async move {
            let pipeline = Pipeline::new(
                self.group,
                self.peer()?,
                Arc::clone(&self.network.overdue_purge),
                self.network.copies.clone(),
                input,
            );
            // openraft polls a stream to its end even after a shutdown, and holds the group's store meanwhile. A
            // follower that does not respond would keep the replica from reopening.
            let stopped = self.network.stopped.wait_for(|stopped| *stopped).map(drop);
            Ok(pipeline.answers().take_until(stopped).boxed())
        })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let previous_term = request.vote.leader_id.term.checked_sub(1);
        let mut candidacy = wire::Candidacy::from(request);
        // A leader that falls back transfers leadership to itself. Without the flag, an older follower would reject
        // it because of its own lease.
        candidacy.is_transfer |= self
            .network
            .led_term
            .is_some_and(|led| Some(led) == previous_term);
        let body = wire::encode_vote_request(self.group, &candidacy);
        let answer = self.call(kind::VOTE, body, option.soft_ttl()).await?;
        wire::decode_vote_response(&answer).map_err(|error| unreachable(&error.to_string()))
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let body = wire::encode_vote_request(self.group, &request.into());
        let answer = self.call(kind::PRE_VOTE, body, option.soft_ttl()).await?;
        wire::decode_vote_response(&answer).map_err(|error| unreachable(&error.to_string()))
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: SnapshotOf<TypeConfig, SnapshotData>,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let peer = self.peer()?;
        let sending = async {
            // openraft probes only with entries. If its whole log is purged, it asks for a snapshot even though the
            // follower may be up to date.
            if has_committed_entry(self.group, &peer, vote, snapshot.meta.last_log_id).await {
                return Ok(vote);
            }
            send_snapshot(peer, self.group, &self.network.copies, vote, snapshot).await
        };
        tokio::select! {
            closed = cancel => Err(StreamingError::Closed(closed)),
            result = sending => match result {
                Ok(vote) => Ok(SnapshotResponse::new(vote)),
                Err(error) => {
                    tracing::warn!(group = self.group, %error, "a snapshot was not taken");
                    Err(unreachable(&error.to_string()).into())
                }
            },
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        let body = crate::wire::encode(&crate::wire::Transfer {
            group: self.group,
            from: request.from_leader().into(),
            to: *request.to_node_id(),
            last: request.last_log_id().map(Into::into),
        });
        self.call(kind::TRANSFER_LEADER, body, option.soft_ttl())
            .await?;
        Ok(Ok(()))
    }

    fn backoff(&self) -> Option<Backoff> {
        // Three attempts per second are cheap, and soon detect a restored link.
        Some(Backoff::new(std::iter::repeat(Duration::from_millis(300))))
    }
}

pub(super) fn rpc_error(error: CallError) -> RPCError<TypeConfig> {
    match error {
        // openraft retries these a few times without a pause, because only one request has failed.
        CallError::Lost | CallError::TimedOut => {
            RPCError::Network(NetworkError::new(&AnyError::error(error)))
        }
        CallError::Down | CallError::Full | CallError::Refused(_) => {
            unreachable(&error.to_string())
        }
    }
}

/// Returns an error that makes openraft back off.
pub(super) fn unreachable(why: &str) -> RPCError<TypeConfig> {
    RPCError::Unreachable(Unreachable::new(&AnyError::error(why)))
}
