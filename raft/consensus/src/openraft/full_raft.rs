//! A replica that openraft runs.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use accord_storage as storage;
use accord_transport::NodeId;
use accord_transport::Rejection;
use bytes::Bytes;
use openraft::Raft;
use openraft::ReadPolicy;
use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::ClientWriteError;
use openraft::metrics::RaftServerMetrics;
use openraft::raft::AppendEntriesResponse;
use openraft::raft::ClientWriteResult;
use openraft::raft::TransferLeaderRequest;
use openraft::raft::VoteRequest;
use openraft::raft::linearizable_read::LinearizerOption;
use openraft::type_config::alias::WatchReceiverOf;
use tokio::task::JoinSet;

use super::config::config;
use super::incoming::StagedSnapshot;
use super::log_store::LogStore;
use super::network::Network;
use super::state_machine::StateMachine;
use super::types;
use super::types::BatchBytes;
use super::types::Callback;
use super::types::TypeConfig;
use super::wire::AppendRequest;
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
    /// Aborts the purging task when the last handle is dropped.
    _purging: Arc<JoinSet<()>>,
}

impl FullRaft {
    /// # Errors
    /// If the group's state cannot be read.
    pub(crate) async fn start(parts: &ReplicaParts, may_campaign: bool) -> io::Result<FullRaft> {
        let group = parts.group.id().0;
        let machine = StateMachine::new(parts.load_applier()?)?;
        let mut config = config(&parts.options, group)?;
        config.enable_elect = may_campaign;
        // openraft's own policy asserts that no purge beyond its target is pending, which `purge_through` violates.
        let keep_entries = std::mem::replace(&mut config.max_in_snapshot_log_to_keep, u64::MAX);
        config.enable_leader_restore = Some(parts.knowledge().resumes);
        let network = Network::new(parts);
        let log = LogStore::new(parts.group.clone());
        let raft = Raft::new(parts.options.node, Arc::new(config), network, log, machine).await;
        let raft = raft.map_err(io::Error::other)?;
        let mut purging = JoinSet::new();
        purging.spawn(purge_after_snapshots(raft.clone(), keep_entries));
        Ok(FullRaft {
            raft,
            _purging: Arc::new(purging),
        })
    }

    pub(crate) async fn stop(&self) {
        let _ = self.raft.shutdown().await;
    }

    pub(crate) async fn initialize(&self, voters: &[NodeId]) -> io::Result<()> {
        let voters: BTreeSet<NodeId> = voters.iter().copied().collect();
        self.raft.initialize(voters).await.map_err(io::Error::other)
    }

    pub(crate) fn reports(&self) -> Reports {
        Reports(self.raft.server_metrics())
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

    /// Whether a quorum has answered this leader, which renews the lease that its writes need.
    pub(crate) async fn confirm_leader(&self, within: Duration) -> bool {
        let option = LinearizerOption::from(ReadPolicy::ReadIndex).with_wait_timeout(within);
        self.raft.get_read_log_id(option).await.is_ok()
    }

    pub(crate) async fn propose(&self, batch: Bytes, responder: Responder) {
        let callback = Callback::new(move |result| responder.give(proposal(result)));
        // A stopped replica drops the responder, which answers.
        let _ = self
            .raft
            .client_write_ff(BatchBytes(batch), Some(callback))
            .await;
    }

    pub(crate) async fn on_append(&self, request: AppendRequest) -> Result<Bytes, Rejection> {
        let answer = self.raft.append_entries(request).await;
        Ok(encode_appended(&answer.map_err(Rejection::of)?))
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
            // openraft finds no commit out by itself.
            AppendEntriesResponse::Success => Ok(LearnsOfCommits::Notified.encode()),
            _ => Err("this replica's log ends elsewhere".into()),
        }
    }

    pub(crate) async fn on_vote(
        &self,
        mut request: VoteRequest<TypeConfig>,
        ignores_lease: bool,
    ) -> Result<Bytes, Rejection> {
        self.end_lease_of_candidate(&request).await;
        request.leadership_transfer |= ignores_lease;
        let answer = self.raft.vote(request).await.map_err(Rejection::of)?;
        Ok(encode_vote_response(&answer))
    }

    /// Handles a fast-path candidate's request as a Raft vote request, ignoring the leader's lease.
    pub(crate) async fn on_fast_vote(&self, request: &FastVoteRequest) -> Result<(), Rejection> {
        let last = Some(types::log_id(request.last));
        let mut request = VoteRequest::new(types::vote(request.vote()), last);
        request.leadership_transfer = true;
        let response = self.raft.vote(request).await.map_err(Rejection::of)?;
        match response.vote_granted {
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
        let mut request = VoteRequest::new(vote, last.map(types::log_id));
        request.leadership_transfer = true;
        // A stopped replica does not lead.
        let _ = self.raft.vote(request).await;
    }

    pub(crate) async fn on_pre_vote(
        &self,
        request: VoteRequest<TypeConfig>,
    ) -> Result<Bytes, Rejection> {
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

/// Purges all but `keep_entries` of the entries that each new snapshot covers, until the replica stops.
async fn purge_after_snapshots(raft: Raft<TypeConfig, StateMachine>, keep_entries: u64) {
    let mut metrics = raft.data_metrics();
    let mut handled = metrics.borrow_watched().snapshot;
    while metrics.changed().await.is_ok() {
        let snapshot = metrics.borrow_watched().snapshot;
        if std::mem::replace(&mut handled, snapshot) != snapshot
            && let Some(index) = snapshot.and_then(|last| last.index.checked_sub(keep_entries))
        {
            let _ = raft.trigger().purge_log(index).await;
        }
    }
}

/// What openraft reports of its vote and its role.
pub(crate) struct Reports(WatchReceiverOf<TypeConfig, RaftServerMetrics<TypeConfig>>);

impl Reports {
    /// False once the replica has stopped.
    pub(crate) async fn changed(&mut self) -> bool {
        self.0.changed().await.is_ok()
    }

    pub(crate) fn view(&self) -> FullRaftView {
        let metrics = self.0.borrow_watched();
        FullRaftView {
            vote: types::stored_vote(&metrics.vote),
            leader: metrics.current_leader,
            leads: metrics.state == ServerState::Leader,
        }
    }
}

fn proposal(result: ClientWriteResult<TypeConfig>) -> Proposal {
    match result {
        Ok(response) => Ok(response.data.by_part()),
        // openraft gives this one only before the entry was appended.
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
