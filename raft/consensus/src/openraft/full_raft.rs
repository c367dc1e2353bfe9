//! A replica that openraft runs.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use accord_storage as storage;
use accord_transport::NodeId;
use accord_transport::Rejection;
use bytes::Bytes;
use openraft::Raft;
use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::ClientWriteError;
use openraft::metrics::RaftDataMetrics;
use openraft::metrics::RaftServerMetrics;
use openraft::raft::ClientWriteResult;
use openraft::raft::TransferLeaderRequest;
use openraft::raft::VoteRequest;
use openraft::raft::VoteResponse;
use openraft::type_config::alias::WatchReceiverOf;
use tokio::sync::watch;

use super::config::config;
use super::incoming::StagedSnapshot;
use super::log_store::LogStore;
use super::network::Network;
use super::pipeline::last_of;
use super::state_machine::StateMachine;
use super::types;
use super::types::BatchBytes;
use super::types::Callback;
use super::types::TypeConfig;
use super::wire::AppendRequest;
use super::wire::Appended;
use super::wire::Candidacy;
use super::wire::encode_appended;
use super::wire::encode_vote_response;
use crate::core::FastAppend;
use crate::core::FastVoteRequest;
use crate::core::FullRaftView;
use crate::core::LearnsOfCommits;
use crate::membership::Membership;
use crate::parts::ReplicaParts;
use crate::proposal::Proposal;
use crate::proposal::ProposeError;
use crate::proposal::Responder;
use crate::wire;

/// A cheap handle. Commands without a result fail only when the replica has stopped, and then nothing needs them.
#[derive(Clone)]
pub(crate) struct FullRaft {
    pub(super) raft: Raft<TypeConfig, StateMachine>,
    /// The stored vote at the start. openraft reports it as uncommitted until the leader's first request.
    start_vote: Option<storage::Vote>,
    /// Ends the append streams.
    stopped: watch::Sender<bool>,
    /// Closes when openraft has dropped the state machine.
    machine: watch::Receiver<()>,
}

impl FullRaft {
    /// # Errors
    /// If the group's state cannot be read.
    pub(crate) async fn start(parts: &ReplicaParts, may_campaign: bool) -> io::Result<FullRaft> {
        let state_machine = StateMachine::new(parts.load_applier()?)?;
        let config = config(&parts.options, parts.group.id().0)?;
        let (stopped, machine) = (watch::Sender::new(false), state_machine.watch_drop());
        let start_vote = parts.group.vote();
        let led = start_vote.filter(|_| may_campaign && parts.knowledge().resumes);
        let network = Network::new(parts, led.map(|vote| vote.term), stopped.subscribe());
        let log = LogStore::new(parts.group.clone()).without_lease();
        let raft = Raft::new(
            parts.options.node,
            Arc::new(config),
            network,
            log,
            state_machine,
        )
        .await;
        let full_raft = FullRaft {
            raft: raft.map_err(io::Error::other)?,
            start_vote,
            stopped,
            machine,
        };
        if led.is_some() {
            // openraft leads only a term that it has won itself. A pre-vote would fail on this node's own lease.
            full_raft.campaign(false).await;
        }
        if may_campaign {
            full_raft.allow_elections();
        }
        Ok(full_raft)
    }

    /// Stops openraft. When this returns, it queues no more writes.
    pub(crate) async fn stop(&self) {
        let _ = self.raft.shutdown().await;
        self.stopped.send_replace(true);
        // The state machine has a task of its own, which outlives the shutdown while it has entries to apply.
        let _ = self.machine.clone().changed().await;
    }

    pub(crate) async fn initialize(&self, voters: &[NodeId]) -> io::Result<()> {
        let voters: BTreeSet<NodeId> = voters.iter().copied().collect();
        self.raft.initialize(voters).await.map_err(io::Error::other)
    }

    pub(crate) fn reports(&self) -> Reports {
        Reports {
            metrics: self.raft.server_metrics(),
            start_vote: self.start_vote,
        }
    }

    /// Returns the last membership in the log. It comes from the same report as the role, so it is never older than
    /// a leadership that the caller has already seen.
    pub(crate) fn membership(&self) -> Membership {
        let metrics = self.raft.server_metrics();
        let stored = Arc::clone(&metrics.borrow_watched().membership_config);
        types::membership_of(&stored)
    }

    pub(crate) fn lags(&self) -> Vec<(NodeId, u64)> {
        let metrics = self.raft.data_metrics();
        let metrics = metrics.borrow_watched();
        let index = |id: Option<types::LogId>| id.map_or(0, |id| id.index);
        let lag = |matched| index(metrics.last_log).saturating_sub(index(matched));
        let matched = metrics.replication.iter().flatten();
        matched
            .map(|(node, matched)| (*node, lag(*matched)))
            .collect()
    }

    /// Waits until all earlier proposals are applied, and returns the last index. Returns `None` if this node stops
    /// leading.
    pub(crate) async fn wait_until_applied(&self) -> Option<u64> {
        // This request follows the proposals in openraft's queue.
        let last = self
            .raft
            .with_raft_state(|state| state.log_ids.last().copied());
        let last = last.await.ok()??;
        let is_applied = self.wait_as_leader(|metrics| metrics.last_applied >= Some(last));
        is_applied.await.then(|| last.index())
    }

    /// Waits until every replica has stored the entry `index`. Returns false if this node stops leading.
    pub(crate) async fn wait_until_stored_by_all(&self, index: u64) -> bool {
        self.wait_as_leader(|metrics| {
            let mut matched = metrics.replication.iter().flatten();
            matched.all(|(_, last)| last.is_some_and(|last| last.index() >= index))
        })
        .await
    }

    async fn wait_as_leader(
        &self,
        condition: impl Fn(&RaftDataMetrics<TypeConfig>) -> bool,
    ) -> bool {
        let mut metrics = self.raft.data_metrics();
        loop {
            let (leads, is_met) = {
                let metrics = metrics.borrow_watched();
                (metrics.replication.is_some(), condition(&metrics))
            };
            if !leads || is_met || metrics.changed().await.is_err() {
                return leads && is_met;
            }
        }
    }

    pub(crate) fn may_campaign(&self) -> bool {
        self.raft.runtime_config().is_elect_enabled()
    }

    pub(crate) fn allow_elections(&self) {
        self.raft.runtime_config().elect(true);
    }

    pub(crate) async fn campaign(&self, pre_vote: bool) {
        let _ = self.raft.trigger().elect(pre_vote).await;
    }

    pub(crate) async fn heartbeat(&self) {
        let _ = self.raft.trigger().heartbeat().await;
    }

    /// Starts purging the log through `index`. openraft purges only what a snapshot covers, and builds that
    /// snapshot later, so the call must be repeated.
    pub(crate) async fn purge_through(&self, index: u64) {
        let _ = self.raft.trigger().snapshot().await;
        let _ = self.raft.trigger().purge_log(index).await;
    }

    pub(crate) async fn transfer_leader(&self, to: NodeId) {
        let _ = self.raft.trigger().transfer_leader(to).await;
    }

    pub(crate) async fn propose(&self, batch: Bytes, responder: Responder) {
        let callback = Callback::new(move |result| responder.give(proposal(result)));
        // A stopped replica drops the responder, which then reports an unknown outcome.
        let _ = self
            .raft
            .client_write_ff(BatchBytes(batch), Some(callback))
            .await;
    }

    pub(crate) async fn on_append(
        &self,
        request: AppendRequest,
        may_hint: bool,
    ) -> Result<Bytes, Rejection> {
        let last = last_of(&request);
        let result = self.raft.append_entries(request).await;
        Ok(encode_appended(&Appended::of(
            &result.map_err(Rejection::of)?,
            last,
            may_hint,
        )))
    }

    pub(crate) async fn on_fast_append(&self, request: &FastAppend) -> Result<Bytes, Rejection> {
        let entries: io::Result<_> = request.entries().map(types::entry).collect();
        let request = AppendRequest {
            vote: types::vote(request.vote()),
            prev_log_id: Some(types::log_id(request.prev)),
            leader_commit: Some(types::log_id(request.commit)),
            entries: entries.map_err(Rejection::of)?,
        };
        match self
            .raft
            .append_entries(request)
            .await
            .map_err(Rejection::of)?
        {
            // openraft does not infer the commit index.
            Ok(_) => Ok(LearnsOfCommits::Notified.encode()),
            Err(_) => Err("this replica's log ends elsewhere".into()),
        }
    }

    pub(crate) async fn on_vote(
        &self,
        candidacy: Candidacy,
        ignores_lease: bool,
    ) -> Result<Bytes, Rejection> {
        self.end_lease_of_candidate(&candidacy.request).await;
        let response = match candidacy.is_transfer || ignores_lease {
            true => self.vote_despite_lease(candidacy.request).await?,
            false => self
                .raft
                .vote(candidacy.request)
                .await
                .map_err(Rejection::of)?,
        };
        Ok(encode_vote_response(&response))
    }

    /// Handles a vote request as if the current leader had authorized it. Reads do not rely on the lease, so
    /// ignoring it is safe.
    async fn vote_despite_lease(
        &self,
        mut request: VoteRequest<TypeConfig>,
    ) -> Result<VoteResponse<TypeConfig>, Rejection> {
        // The reported vote may be outdated.
        let current = self.raft.with_raft_state(|state| *state.vote_ref()).await;
        request.leadership_transfer_from = Some(current.map_err(Rejection::of)?);
        self.raft.vote(request).await.map_err(Rejection::of)
    }

    /// Handles a fast-path candidate's request as a Raft vote request, ignoring the leader's lease.
    pub(crate) async fn on_fast_vote(&self, request: &FastVoteRequest) -> Result<(), Rejection> {
        let last = Some(types::log_id(request.last));
        let request = VoteRequest::new(types::vote(request.vote()), last);
        match self.vote_despite_lease(request).await?.vote_granted {
            true => Ok(()),
            false => Err("openraft rejected the vote request".into()),
        }
    }

    /// Votes for `node` in `term`, if that is later than the own term. `last` is the end of the own log.
    pub(crate) async fn vote_unasked(&self, term: u64, node: NodeId, last: Option<storage::LogId>) {
        let vote = types::vote(storage::Vote {
            term,
            node,
            committed: false,
        });
        let request = VoteRequest::new(vote, last.map(types::log_id));
        // A stopped replica does not lead.
        let _ = self.vote_despite_lease(request).await;
    }

    pub(crate) async fn on_pre_vote(&self, candidacy: Candidacy) -> Result<Bytes, Rejection> {
        let request = candidacy.request;
        self.end_lease_of_candidate(&request).await;
        let answer = self.raft.pre_vote(request).await.map_err(Rejection::of)?;
        Ok(encode_vote_response(&answer))
    }

    /// Ends the leader's lease if that leader campaigns for a later term, and so has stepped down. With more than three
    /// voters, the followers that still honour the lease could otherwise block every candidate until it expires.
    async fn end_lease_of_candidate(&self, request: &VoteRequest<TypeConfig>) {
        let own = self.raft.server_metrics().borrow_watched().vote;
        let (held, asked) = (types::stored_vote(&own), types::stored_vote(&request.vote));
        if held.committed && held.node == asked.node && held.term < asked.term {
            // A transfer to another node only ends the lease. It fails only if the replica has stopped.
            let transfer = TransferLeaderRequest::new(own, held.node, None);
            let _ = self.raft.handle_transfer_leader(transfer).await;
        }
    }

    pub(crate) async fn on_transfer_leader(
        &self,
        transfer: wire::Transfer,
    ) -> Result<Bytes, Rejection> {
        let request = TransferLeaderRequest::new(
            transfer.from.into(),
            transfer.to,
            transfer.last.map(Into::into),
        );
        let answer = self.raft.handle_transfer_leader(request).await;
        answer.map_err(Rejection::of)?.map_err(Rejection::of)?;
        Ok(Bytes::new())
    }

    pub(crate) async fn install(&self, staged: StagedSnapshot) -> Result<Bytes, Rejection> {
        let answer = self
            .raft
            .install_full_snapshot(staged.vote, staged.snapshot)
            .await;
        let vote = answer.map_err(Rejection::of)?.vote;
        Ok(wire::encode(&wire::WireVote::from(&vote)))
    }
}

/// openraft's reports of its vote and role.
pub(crate) struct Reports {
    metrics: WatchReceiverOf<TypeConfig, RaftServerMetrics<TypeConfig>>,
    start_vote: Option<storage::Vote>,
}

impl Reports {
    /// Waits for the next report. Returns false once openraft has stopped.
    pub(crate) async fn changed(&mut self) -> bool {
        self.metrics.changed().await.is_ok()
    }

    pub(crate) fn view(&self) -> FullRaftView {
        let metrics = self.metrics.borrow_watched();
        let vote = types::stored_vote(&metrics.vote);
        // Restore the leader that `LogStore::without_lease` hides.
        let hidden = self.start_vote.filter(|start| {
            let is_current = (start.term, start.node) == (vote.term, vote.node);
            is_current && start.committed && !vote.committed && start.node != metrics.id
        });
        let leader = hidden.map(|start| start.node).or(metrics.current_leader);
        FullRaftView {
            vote: hidden.unwrap_or(vote),
            leader,
            // A shutdown is not a change of leader.
            leads: leader == Some(metrics.id)
                && matches!(metrics.state, ServerState::Leader | ServerState::Shutdown),
        }
    }
}

fn proposal(result: ClientWriteResult<TypeConfig>) -> Proposal {
    match result {
        Ok(response) => Ok(response.data.by_part()),
        // openraft returns this error only before the entry was appended.
        Err(ClientWriteError::ForwardToLeader(forward)) => Err(ProposeError::NotLeader {
            leader: forward.leader_id,
        }),
        Err(
            ClientWriteError::LogEntryDiscarded(_)
            | ClientWriteError::ChangeMembershipError(_)
            | ClientWriteError::PreconditionFailed(_),
        ) => Err(ProposeError::Unknown),
    }
}
