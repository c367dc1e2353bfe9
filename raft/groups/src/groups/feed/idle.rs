//! The feeds of this node that wait for an idle channel's next event.
//!
//! An idle feed sends no requests. It has a watch on each replica, so it needs no failover: the first replica that
//! has an event wakes it. One task and one long poll per peer serve all watches.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::Mutex;
use std::time::Duration;

use accord_runtime::lock::lock;
use accord_runtime::pause;
use accord_runtime::vital;
use accord_storage::GroupId;
use accord_transport::NodeId;
use accord_transport::Peer;
use futures_util::future::try_join;
use tokio::sync::Notify;
use tokio::sync::oneshot;

use super::wire::BATCH_MAX;
use super::wire::PollWatches;
use super::wire::UpdateWatches;
use super::wire::Watch;
use super::wire::WatchId;
use super::wire::WatchUpdate;
use crate::context::Context;
use crate::rpc;
use crate::rpc::CLIENT_DEADLINE;
use crate::rpc::Request;
use crate::rpc::feed::WAIT_MAX;

/// The delay before a failed list is replaced. A replica that returns may be a channel's only one, so it is short.
const RETRY_DELAY: Duration = Duration::from_millis(200);

#[derive(Default)]
pub(super) struct IdleFeeds(Mutex<State>);

#[derive(Default)]
struct State {
    next_id: WatchId,
    /// Dropping a sender wakes its feed.
    waiting: BTreeMap<WatchId, oneshot::Sender<NodeId>>,
    by_group: BTreeSet<(u64, WatchId)>,
    /// A peer has an entry for as long as its task runs.
    lists: BTreeMap<NodeId, List>,
}

#[derive(Default)]
struct List {
    watches: BTreeMap<WatchId, Watch>,
    /// The changes that the peer has not received.
    unsent: BTreeMap<WatchId, Option<Watch>>,
    changed: Arc<Notify>,
}

/// One wait of a feed. Dropping it removes its watches.
pub(super) struct Wait<'a> {
    feeds: &'a IdleFeeds,
    id: WatchId,
    group: u64,
    woken: oneshot::Receiver<NodeId>,
}

impl IdleFeeds {
    /// Starts a wait that [`IdleFeeds::wake`] can end. Read the group's placement only after this call.
    pub(super) fn begin(&self, group: GroupId) -> Wait<'_> {
        let (sender, woken) = oneshot::channel();
        let mut state = lock(&self.0);
        let id = state.next_id;
        state.next_id += 1;
        state.waiting.insert(id, sender);
        state.by_group.insert((group.0, id));
        Wait {
            feeds: self,
            id,
            group: group.0,
            woken,
        }
    }

    /// Ends the waits for a group.
    pub(super) fn wake(&self, group: GroupId) {
        let state = &mut *lock(&self.0);
        for (_, id) in state.by_group.range((group.0, 0)..=(group.0, WatchId::MAX)) {
            state.waiting.remove(id);
        }
    }

    /// Adds a watch to a peer's list, and starts the peer's task if necessary.
    pub(super) fn watch(
        self: &Arc<Self>,
        ctx: &Arc<Context>,
        node: NodeId,
        wait: &Wait<'_>,
        watch: Watch,
    ) {
        let mut state = lock(&self.0);
        let list = state.lists.entry(node).or_insert_with(|| {
            let (feeds, ctx) = (Arc::clone(self), Arc::clone(ctx));
            let running = async move { ctx.until_stopping(feeds.maintain(&ctx, node)).await };
            tokio::spawn(vital::task("watches", running));
            List::default()
        });
        list.watches.insert(wait.id, watch);
        list.unsent.insert(wait.id, Some(watch));
        list.changed.notify_one();
    }

    /// Keeps a list on the peer. Ends when the peer has failed and no feed watches it.
    async fn maintain(&self, ctx: &Context, node: NodeId) {
        loop {
            if let Some(peer) = ctx.peer(node).filter(Peer::is_up) {
                let Err(error) = self.keep_list(&peer).await;
                tracing::debug!(node, %error, "a peer's watch list failed");
            }
            pause(RETRY_DELAY).await;
            let lists = &mut lock(&self.0).lists;
            if lists.get(&node).is_none_or(|list| list.watches.is_empty()) {
                lists.remove(&node);
                return;
            }
        }
    }

    async fn keep_list(&self, peer: &Peer) -> Result<Infallible, rpc::Error> {
        let first = WatchUpdate {
            list: accord_runtime::random(),
            is_first: true,
            changes: Vec::new(),
        };
        UpdateWatches::call(peer, &first, CLIENT_DEADLINE).await?;
        let changed = self.with_list(peer, |list| {
            let all = list.watches.iter().map(|(id, watch)| (*id, Some(*watch)));
            list.unsent = all.collect();
            Arc::clone(&list.changed)
        });
        let sending = self.send_changes(peer, first.list, &changed);
        let (never, _) = try_join(sending, self.poll(peer, first.list)).await?;
        Ok(never)
    }

    async fn send_changes(
        &self,
        peer: &Peer,
        list: u64,
        changed: &Notify,
    ) -> Result<Infallible, rpc::Error> {
        loop {
            let changes: Vec<_> = self.with_list(peer, |list| {
                let unsent = std::iter::from_fn(|| list.unsent.pop_first());
                unsent.take(BATCH_MAX).collect()
            });
            if changes.is_empty() {
                changed.notified().await;
                continue;
            }
            let update = WatchUpdate {
                list,
                is_first: false,
                changes,
            };
            UpdateWatches::call(peer, &update, CLIENT_DEADLINE).await?;
        }
    }

    async fn poll(&self, peer: &Peer, list: u64) -> Result<Infallible, rpc::Error> {
        loop {
            let fired = PollWatches::call(peer, &list, WAIT_MAX + CLIENT_DEADLINE).await?;
            for id in fired {
                self.with_list(peer, |list| list.watches.remove(&id));
                if let Some(feed) = lock(&self.0).waiting.remove(&id) {
                    // The feed may just have ended.
                    let _ = feed.send(peer.node());
                }
            }
        }
    }

    fn with_list<T>(&self, peer: &Peer, with: impl FnOnce(&mut List) -> T) -> T {
        let mut state = lock(&self.0);
        let list = state.lists.get_mut(&peer.node());
        with(list.expect("only a list's own task removes it"))
    }
}

impl Wait<'_> {
    /// Returns the node whose watch has fired, or `None` after [`IdleFeeds::wake`].
    pub(super) async fn woken(mut self) -> Option<NodeId> {
        (&mut self.woken).await.ok()
    }
}

impl Drop for Wait<'_> {
    fn drop(&mut self) {
        let mut state = lock(&self.feeds.0);
        state.waiting.remove(&self.id);
        state.by_group.remove(&(self.group, self.id));
        for list in state.lists.values_mut() {
            // A watch that was never sent needs no removal. So `unsent` does not grow while the peer is down.
            if list.watches.remove(&self.id).is_some() && list.unsent.remove(&self.id).is_none() {
                list.unsent.insert(self.id, None);
                list.changed.notify_one();
            }
        }
    }
}
