//! Manages durable subscriptions, pulls their batches and acknowledges them (docs/adr/0054).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use accord_machine::channel::Acknowledge;
use accord_machine::directory;
use accord_machine::directory::AcknowledgeDeletion;
use accord_machine::directory::Subscribe;
use accord_machine::directory::Unsubscribe;
use accord_machine::directory::subscriptions;
use accord_machine::directory::subscriptions::AcknowledgeRejection;
use accord_machine::directory::subscriptions::Selection;
use accord_machine::directory::subscriptions::SubscriptionId;
use accord_storage::GroupId;
use accord_transport::NodeId;
use futures_util::Stream;
use futures_util::future::join_all;
use tokio::time::Instant;

use super::Node;
use crate::api::BatchAction;
use crate::api::Channel;
use crate::api::Consistency;
use crate::api::EventBatch;
use crate::api::ExecuteError;
use crate::api::ExecuteResult;
use crate::api::Lag;
use crate::api::Pull;
use crate::api::ReadError;
use crate::api::Receipt;
use crate::api::Subscription;
use crate::api::SubscriptionStats;
use crate::api::Topic;
use crate::api::WriteError;
use crate::api::storage_error;
use crate::controllers::subscriptions::control;
use crate::controllers::subscriptions::eras;
use crate::controllers::subscriptions::lag;
use crate::controllers::subscriptions::take;
use crate::controllers::subscriptions::take::IsLeased;
use crate::controllers::subscriptions::take::ReturnBatches;
use crate::controllers::subscriptions::take::Returned;
use crate::controllers::subscriptions::take::TakeBatches;
use crate::fair::Permit;
use crate::groups::offers;
use crate::rpc::Request;
use crate::rpc::agenda::AgendaQuery;
use crate::rpc::agenda::QueryResult;

/// The memory that is reserved before another node is asked for batches, whose size is not known yet.
const REMOTE_BYTES: usize = 256 << 10;
/// The time that a request needs besides the work of its receiver.
const ROUND_TRIP_MAX: Duration = Duration::from_secs(2);
const EXPIRED: ExecuteError<AcknowledgeRejection> =
    ExecuteError::Rejected(AcknowledgeRejection::Expired);

impl Node {
    /// Lists the subscriptions of a server or of the cluster, from this node's copy of the directory.
    ///
    /// # Errors
    /// If the directory cannot be read.
    pub fn subscriptions(&self, server: Option<[u8; 16]>) -> Result<Vec<Subscription>, ReadError> {
        subscriptions::list(&self.ctx().directory_rows(), server).map_err(storage_error)
    }

    /// Yields the subscriptions of all scopes, at once and after each change.
    pub fn watch_subscriptions(&self) -> impl Stream<Item = Vec<Subscription>> + Send + use<> {
        let mut changes = self.groups().backlog.watch_subscriptions();
        changes.mark_changed();
        futures_util::stream::unfold(changes, |mut changes| async move {
            changes.changed().await.ok()?;
            let all = Arc::clone(&changes.borrow_and_update());
            Some((all.iter().cloned().collect(), changes))
        })
    }

    /// Creates a subscription or replaces its selection, and waits briefly until the other nodes have applied that.
    ///
    /// # Errors
    /// The operation's rejection, or a [`WriteError`].
    pub async fn subscribe<'a>(
        &self,
        (server, name): (Option<[u8; 16]>, &'a str),
        has_history: Option<bool>,
        selection: Selection,
    ) -> ExecuteResult<Subscribe<'a>> {
        let id = u128::from(accord_runtime::random()) << 64 | u128::from(accord_runtime::random());
        let operation = Subscribe {
            server,
            name,
            id: id.to_le_bytes(),
            now_ms: self.now_ms(),
            has_history,
            selection,
        };
        (self.execute_in(&self.groups().directory(), &operation)).await?;
        Ok(self.publish_subscriptions().await?)
    }

    /// Deletes a subscription, if it exists.
    ///
    /// # Errors
    /// See [`WriteError`].
    pub async fn unsubscribe(
        &self,
        server: Option<[u8; 16]>,
        name: &str,
    ) -> Result<(), WriteError> {
        let (directory, operation) = (self.groups().directory(), Unsubscribe { server, name });
        let step = || self.execute_in(&directory, &operation);
        let mut is_done = step().await.map_err(ExecuteError::into_write)?;
        while !is_done {
            is_done = step().await.map_err(|_| WriteError::OutcomeUnknown)?;
        }
        self.publish_subscriptions().await
    }

    /// Waits until any node has batches, and leases them. Returns none at the deadline, or if the subscription has changed. `memory` grows before batches
    /// arrive from another node, and the caller corrects it.
    pub async fn pull(
        &self,
        subscription: &Subscription,
        pull: Pull,
        deadline: Instant,
        memory: &mut Permit,
    ) -> Vec<EventBatch> {
        let (groups, topic) = (self.groups(), Topic(subscription.id));
        while let Some(offer) =
            offers::wait(self.ctx(), &groups.timers.offers, topic, deadline).await
        {
            // An outdated selection would skip events that the new one has.
            if !(self.subscriptions(subscription.server))
                .is_ok_and(|all| all.contains(subscription))
            {
                break;
            }
            // The next worker of this node gets its turn once this one has asked.
            let batches = match self.ctx().peer(offer.node) {
                None => {
                    let picked = take::pick(groups, subscription, pull);
                    drop(offer);
                    take::lease(groups, subscription, pull, picked).await
                }
                Some(peer) => {
                    let left = deadline.saturating_duration_since(Instant::now());
                    if !memory.resize_within(REMOTE_BYTES, left).await {
                        break;
                    }
                    let request = (subscription.clone(), pull);
                    let taken = TakeBatches::call(&peer, &request, take::WAIT_MAX + ROUND_TRIP_MAX);
                    drop(offer);
                    taken.await.unwrap_or_default()
                }
            };
            if !batches.is_empty() {
                return batches;
            }
            memory.force_resize(0);
        }
        Vec::new()
    }

    /// Waits until this node's own queue has a channel for the subscription.
    pub async fn wait_for_own_batches(&self, subscription: &Subscription) {
        let offers = &self.groups().timers.offers;
        offers.wait_for_own(Topic(subscription.id)).await;
    }

    /// Like [`Node::pull`], but takes its channels at once, and only from this node's own queue.
    pub fn take_own_batches(
        &self,
        subscription: &Arc<Subscription>,
        pull: Pull,
    ) -> impl Future<Output = Vec<EventBatch>> + Send + use<> {
        let (groups, subscription) = (Arc::clone(self.groups()), Arc::clone(subscription));
        let picked = take::pick(&groups, &subscription, pull);
        async move { take::lease(&groups, &subscription, pull, picked).await }
    }

    /// Commits the acknowledgement of a batch, even after its lease. Repeating it is safe, and that of
    /// a deleted channel succeeds.
    ///
    /// It writes only to advance a cursor or to end a lease, so a worker cannot cause more writes than it has received batches.
    ///
    /// # Errors
    /// `Expired` if the era has ended, or a [`WriteError`].
    pub async fn acknowledge(
        &self,
        subscription: &Subscription,
        receipt: Receipt,
    ) -> Result<(), ExecuteError<AcknowledgeRejection>> {
        self.end_batch(subscription, receipt, true).await
    }

    /// Acknowledges the batches that are reported as failing, and returns the result for each receipt. A repeat succeeds.
    /// Any other receipt is `Expired`: its batch may have been halved since, and then has events that do not fail.
    pub async fn skip(
        &self,
        subscription: &Subscription,
        receipts: &[Receipt],
    ) -> Vec<Result<(), ExecuteError<AcknowledgeRejection>>> {
        let failing = control::failing(self.groups(), subscription.id).await;
        let mut requests = Vec::new();
        for &receipt in receipts {
            let mut reported = failing.iter().map(|it| it.batch.receipt);
            let is_reported =
                reported.any(|it| (it.group, it.pos()) == (receipt.group, receipt.pos()));
            requests.push(self.end_batch(subscription, receipt, is_reported));
        }
        join_all(requests).await
    }

    /// Acknowledges a batch. Unless it `may_advance` the channel's cursor, only a repeat succeeds.
    async fn end_batch(
        &self,
        subscription: &Subscription,
        receipt: Receipt,
        may_advance: bool,
    ) -> Result<(), ExecuteError<AcknowledgeRejection>> {
        let (groups, id) = (self.groups(), GroupId(receipt.group));
        let Some(cursor) = receipt.cursor else {
            return self.acknowledge_deletion(subscription, receipt).await;
        };
        let find = || directory::channel_of_group(&self.ctx().directory_rows(), id.0);
        if matches!(find(), Ok(None)) {
            let caught_up = groups.directory().is_caught_up().await;
            caught_up.map_err(|_| WriteError::NoLeader)?;
        }
        if cursor.era != eras(groups, id).channel {
            // A leader that has outlived a channel's repair would keep the batch until its deadline.
            self.return_batches(subscription, &[receipt], Some(0), None)
                .await;
            return Err(EXPIRED);
        }
        let operation = take::acknowledgement(subscription, cursor, receipt.lease);
        let result = match find().map_err(|_| WriteError::NoLeader)? {
            Some(channel) => {
                self.advance_cursor(&Arc::new(channel), &operation, receipt, may_advance)
                    .await
            }
            None => Err(WriteError::Deleted.into()),
        };
        match result {
            Err(ExecuteError::Write(WriteError::Deleted)) => {
                // The channel's deletion may be waiting for this lease.
                self.return_batches(subscription, &[receipt], Some(0), None)
                    .await;
                Ok(())
            }
            result => result,
        }
    }

    /// Ends leases without an acknowledgement. Their batches are sent again after `delay_ms`, or else with backoff. A node
    /// that cannot be reached loses its leases anyway.
    pub async fn return_batches(
        &self,
        subscription: &Subscription,
        receipts: &[Receipt],
        delay_ms: Option<u32>,
        error: Option<&str>,
    ) {
        let mut by_node = BTreeMap::<NodeId, Vec<_>>::new();
        for receipt in receipts {
            let leases = by_node.entry(receipt.node).or_default();
            leases.push((receipt.group, receipt.lease));
        }
        let send = |(node, leases)| async move {
            let returned = Returned {
                subscription: subscription.id,
                leases,
                delay_ms,
                error: error.map(str::to_owned),
            };
            match self.ctx().peer(node) {
                Some(peer) => drop(ReturnBatches::call(&peer, &returned, ROUND_TRIP_MAX).await),
                None => drop(take::serve_return(self.groups(), node, returned)),
            }
        };
        join_all(by_node.into_iter().map(send)).await;
    }

    /// Changes batches that were handed out, and returns the receipts of those that were still current.
    pub async fn act_on_batches(
        &self,
        subscription: &Subscription,
        receipts: &[Receipt],
        action: BatchAction,
    ) -> Vec<Receipt> {
        control::act(self.groups(), subscription.id, receipts, action).await
    }

    /// Returns the lag of subscriptions of one scope, in their order. It covers the channels in this node's copy of the
    /// directory.
    ///
    /// # Errors
    /// If the directory cannot be read.
    pub async fn lag(&self, subscriptions: &[Subscription]) -> Result<Vec<Lag>, ReadError> {
        match subscriptions {
            [] => Ok(Vec::new()),
            _ => {
                lag::of(
                    self.groups(),
                    subscriptions.iter().map(|it| it.id).collect(),
                )
                .await
            }
        }
    }

    pub fn subscription_stats(&self) -> SubscriptionStats {
        self.groups().backlog.stats()
    }

    /// Waits until a majority of the nodes is available, and the cluster is not paused after a restore.
    pub async fn wait_until_resumed(&self) {
        self.groups().wait_until_resumed().await;
    }

    async fn advance_cursor(
        &self,
        channel: &Arc<Channel>,
        operation: &Acknowledge,
        receipt: Receipt,
        may_advance: bool,
    ) -> Result<(), ExecuteError<AcknowledgeRejection>> {
        let consistency = match may_advance {
            // A stale read can only miss a repeat, which then costs a write.
            true => Consistency::Stale,
            false => Consistency::Linearizable,
        };
        let checked = self.agenda(channel, consistency, AgendaQuery::IsStored(*operation));
        let is_stored = match checked.await {
            Ok(QueryResult::Checked(false)) if !may_advance => return Err(EXPIRED),
            Ok(QueryResult::Checked(is_stored)) => is_stored,
            Err(ReadError::NotFound) => return Err(WriteError::Deleted.into()),
            Ok(_) | Err(_) => return Err(WriteError::NoLeader.into()),
        };
        match is_stored && !self.is_leased(operation.subscription, receipt).await {
            true => Ok(()),
            false => self.execute(channel, operation).await,
        }
    }

    async fn acknowledge_deletion(
        &self,
        subscription: &Subscription,
        receipt: Receipt,
    ) -> Result<(), ExecuteError<AcknowledgeRejection>> {
        let directory = self.groups().directory();
        let replica = directory.caught_up(Consistency::Linearizable).await;
        let rows = &replica.map_err(|_| WriteError::NoLeader)?.rows;
        let found = subscriptions::deleted_channel(rows, subscription, receipt.group);
        let operation = AcknowledgeDeletion {
            server: subscription.server,
            subscription: subscription.id,
            group: receipt.group,
            is_expired: false,
        };
        match found.map_err(|_| WriteError::NoLeader)? {
            None => Ok(()),
            // This receipt has no era. After a restore, a later deletion can have the same group.
            Some(it)
                if receipt.expires_ms < it.deleted_ms.min(self.now_ms())
                    && !self.is_leased(subscription.id, receipt).await =>
            {
                Err(EXPIRED)
            }
            Some(_) => self.execute_in(&directory, &operation).await,
        }
    }

    /// Asks the receipt's node whether it still has the lease. One that cannot be reached loses its leases anyway.
    async fn is_leased(&self, subscription: SubscriptionId, receipt: Receipt) -> bool {
        let lease = (subscription, receipt.group, receipt.lease);
        match self.ctx().peer(receipt.node) {
            Some(peer) => matches!(
                IsLeased::call(&peer, &lease, ROUND_TRIP_MAX).await,
                Ok(true)
            ),
            None => matches!(
                take::serve_is_leased(self.groups(), receipt.node, lease),
                Ok(true)
            ),
        }
    }

    async fn publish_subscriptions(&self) -> Result<(), WriteError> {
        let applied = self.groups().directory().is_caught_up().await;
        applied.map_err(|_| WriteError::OutcomeUnknown)?;
        self.spread_directory().await;
        Ok(())
    }
}
