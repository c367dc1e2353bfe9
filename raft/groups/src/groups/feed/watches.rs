//! The watch lists that peers keep on this node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::Mutex;
use std::time::Duration;

use accord_runtime::lock::lock;
use accord_transport::NodeId;
use accord_transport::Rejection;
use futures_util::future::AbortHandle;
use futures_util::future::abortable;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::wire::BATCH_MAX;
use super::wire::Watch;
use super::wire::WatchId;
use super::wire::WatchUpdate;
use crate::rpc::feed::WAIT_MAX;

/// The maximum number of watches in a list. Each takes about a kilobyte. Further ones fire at once, so their feeds
/// keep polling.
const WATCHES_MAX: usize = 65_536;
/// The time after which a list that is not polled is removed. It spans several long polls.
const LIST_RETENTION: Duration = Duration::from_secs(60);
const UNKNOWN_LIST: &str = "this node has no such watch list";

#[derive(Default)]
pub(crate) struct WatchLists(Mutex<BTreeMap<NodeId, List>>);

struct List {
    id: u64,
    /// The watches that are waiting, or have fired and were not polled yet.
    tasks: BTreeMap<WatchId, Task>,
    fire: mpsc::UnboundedSender<WatchId>,
    fired: Arc<tokio::sync::Mutex<mpsc::UnboundedReceiver<WatchId>>>,
    polled_at: Instant,
}

/// Dropping it ends the task.
struct Task(AbortHandle);

impl Drop for Task {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl WatchLists {
    /// Applies a peer's update. A watch fires when its future from `wait` completes.
    ///
    /// # Errors
    /// If the update continues an unknown list.
    pub fn update<F: Future<Output = ()> + Send + 'static>(
        &self,
        from: NodeId,
        update: WatchUpdate,
        wait: impl Fn(Watch) -> F,
    ) -> Result<(), Rejection> {
        let mut lists = lock(&self.0);
        if update.is_first {
            lists.insert(from, List::new(update.list));
        }
        let list = find(&mut lists, from, update.list)?;
        for (id, watch) in update.changes {
            match watch {
                Some(watch) => list.add(id, wait(watch)),
                None => drop(list.tasks.remove(&id)),
            }
        }
        Ok(())
    }

    /// Waits for watches to fire, and removes and returns them. Returns none after a timeout.
    ///
    /// # Errors
    /// If the list is unknown, or is replaced meanwhile.
    pub async fn poll(&self, from: NodeId, list: u64) -> Result<Vec<WatchId>, Rejection> {
        let fired = Arc::clone(&find(&mut lock(&self.0), from, list)?.fired);
        let mut ids = Vec::new();
        let receiving = async { fired.lock().await.recv_many(&mut ids, BATCH_MAX).await };
        let _ = tokio::time::timeout(WAIT_MAX, receiving).await;
        let mut lists = lock(&self.0);
        let list = find(&mut lists, from, list)?;
        list.polled_at = Instant::now();
        for id in &ids {
            list.tasks.remove(id);
        }
        Ok(ids)
    }

    /// Removes the lists of the peers that have stopped polling.
    pub(super) fn prune(&self, now: Instant) {
        lock(&self.0).retain(|_, list| now < list.polled_at + LIST_RETENTION);
    }
}

fn find(lists: &mut BTreeMap<NodeId, List>, from: NodeId, id: u64) -> Result<&mut List, Rejection> {
    let list = lists.get_mut(&from).filter(|list| list.id == id);
    list.ok_or_else(|| UNKNOWN_LIST.into())
}

impl List {
    fn new(id: u64) -> List {
        #[expect(
            clippy::disallowed_methods,
            reason = "the queue holds each of the list's watches at most once"
        )]
        let (fire, fired) = mpsc::unbounded_channel();
        List {
            id,
            tasks: BTreeMap::new(),
            fire,
            fired: Arc::new(fired.into()),
            polled_at: Instant::now(),
        }
    }

    fn add(&mut self, id: WatchId, wait: impl Future<Output = ()> + Send + 'static) {
        let (fire, has_room) = (self.fire.clone(), self.tasks.len() < WATCHES_MAX);
        let (watching, task) = abortable(async move {
            if has_room {
                wait.await;
            }
            // The list may have been removed.
            let _ = fire.send(id);
        });
        self.tasks.insert(id, Task(task));
        accord_runtime::spawn(watching);
    }
}

#[cfg(test)]
mod tests {
    use accord_machine::Pos;
    use tokio::sync::watch;

    use super::*;

    const PEER: NodeId = 2;

    /// Sends an update in which each added watch waits until `head` exceeds its id.
    fn update(
        lists: &WatchLists,
        head: &watch::Sender<u64>,
        (list, is_first): (u64, bool),
        changes: &[(WatchId, bool)],
    ) -> Result<(), Rejection> {
        let change = |(id, is_added): &(WatchId, bool)| {
            let after = Pos::of(*id);
            (*id, is_added.then_some(Watch { group: 7, after }))
        };
        let update = WatchUpdate {
            list,
            is_first,
            changes: changes.iter().map(change).collect(),
        };
        lists.update(PEER, update, |watch| {
            let mut head = head.subscribe();
            async move { drop(head.wait_for(|head| *head > watch.after.seq).await) }
        })
    }

    #[tokio::test(start_paused = true)]
    async fn a_watch_fires_once_unless_it_was_removed() {
        let (lists, head) = (WatchLists::default(), watch::Sender::new(0));
        update(&lists, &head, (9, true), &[(1, true), (2, true), (5, true)]).unwrap();
        assert_eq!(lists.poll(PEER, 9).await, Ok(Vec::new()));
        update(&lists, &head, (9, false), &[(1, false)]).unwrap();
        head.send_replace(3);
        assert_eq!(lists.poll(PEER, 9).await, Ok(vec![2]));
        assert_eq!(lists.poll(PEER, 9).await, Ok(Vec::new()));
        assert_eq!(head.receiver_count(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_replaced_or_abandoned_list_is_refused_and_frees_its_watches() {
        let (lists, head) = (WatchLists::default(), watch::Sender::new(0));
        update(&lists, &head, (9, true), &[(1, true)]).unwrap();
        let replace = async { update(&lists, &head, (10, true), &[(2, true)]).unwrap() };
        let (polled, ()) = tokio::join!(biased; lists.poll(PEER, 9), replace);
        assert!(polled.is_err());
        assert!(update(&lists, &head, (9, false), &[]).is_err());
        lists.prune(Instant::now() + LIST_RETENTION);
        assert!(lists.poll(PEER, 10).await.is_err());
        head.closed().await;
    }
}
