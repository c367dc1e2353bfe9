//! Finds a node that has work for a waiting client. Each channel's leader offers its own work, so a client waits for
//! all nodes at once.
//!
//! Waiting takes nothing. The caller then asks the node for the work, and waits again if another client was faster.
//!
//! Invariant: a node has at most one poll in flight for each topic and peer, however many of its clients wait.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::Mutex;
use std::time::Duration;

use accord_machine::directory::WORK_LEVEL;
use accord_runtime::lock::lock;
use accord_runtime::pause;
use accord_transport::NodeId;
use futures_util::FutureExt as _;
use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use tokio::sync::OwnedMutexGuard;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio::time::timeout;
use tokio::time::timeout_at;

use crate::api::Topic;
use crate::context::Context;
use crate::rpc::Request;
use crate::rpc::format::Bincode;

/// The length of one poll.
const POLL: Duration = Duration::from_secs(5);
/// The interval at which a waiting client looks for nodes that have come up, and the delay after a failed poll.
const RECHECK: Duration = Duration::from_millis(250);
/// The number of topics below which unused ones are kept.
const TOPICS_MIN: usize = 64;

/// Waits until the receiver has work for a topic. The response is false if it has none after [`POLL`].
pub struct AwaitOffer;

impl Request for AwaitOffer {
    const KIND: u8 = 51;
    const LEVEL: u32 = WORK_LEVEL;
    type Body = Bincode<Topic, 64>;
    type Response = Bincode<bool, 64>;
}

#[derive(Default)]
pub struct Offers {
    topics: Mutex<Topics>,
}

#[derive(Default)]
struct Topics {
    slots: BTreeMap<Topic, Slot>,
    /// The number of slots that the last sweep has left.
    kept: usize,
}

struct Slot {
    has_work: watch::Sender<bool>,
    /// The clients of this node take turns, and each continues the polls of the one before.
    polls: Arc<tokio::sync::Mutex<Polls>>,
}

#[derive(Default)]
struct Polls {
    nodes: BTreeSet<NodeId>,
    in_flight: FuturesUnordered<BoxFuture<'static, (NodeId, bool)>>,
}

/// A node that had work a moment ago. The topic's other clients on this node wait until this is dropped.
pub struct Offer {
    pub node: NodeId,
    _turn: OwnedMutexGuard<Polls>,
}

impl Offers {
    /// Records whether this node has work for a topic.
    pub fn set(&self, topic: Topic, has_work: bool) {
        self.with_slot(topic, |slot| {
            (slot.has_work).send_if_modified(|old| std::mem::replace(old, has_work) != has_work)
        });
    }

    /// Returns whether this node has work for the topic within [`POLL`].
    pub fn poll(&self, topic: Topic) -> impl Future<Output = bool> + use<> {
        let mut has_work = self.with_slot(topic, |slot| slot.has_work.subscribe());
        async move {
            let waited = timeout(POLL, has_work.wait_for(|it| *it)).await;
            waited.is_ok_and(|found| found.is_ok())
        }
    }

    /// Waits until this node has work for the topic.
    pub async fn wait_for_own(&self, topic: Topic) {
        let mut has_work = self.with_slot(topic, |slot| slot.has_work.subscribe());
        // A slot with a receiver is never removed.
        let _ = has_work.wait_for(|it| *it).await;
    }

    fn with_slot<T>(&self, topic: Topic, use_slot: impl FnOnce(&Slot) -> T) -> T {
        let mut topics = lock(&self.topics);
        if topics.slots.len() >= TOPICS_MIN.max(2 * topics.kept) {
            topics.slots.retain(|_, slot| slot.is_used());
            topics.kept = topics.slots.len();
        }
        use_slot(topics.slots.entry(topic).or_insert_with(|| Slot {
            has_work: watch::Sender::new(false),
            polls: Arc::default(),
        }))
    }
}

impl Slot {
    /// Drops the polls that no client continues.
    fn is_used(&self) -> bool {
        if Arc::strong_count(&self.polls) > 1 {
            return true;
        }
        if let Ok(mut polls) = self.polls.try_lock() {
            *polls = Polls::default();
        }
        *self.has_work.borrow() || self.has_work.receiver_count() > 0
    }
}

/// Waits until any node has work for a topic. Returns `None` at the deadline.
pub async fn wait(
    ctx: &Context,
    offers: &Offers,
    topic: Topic,
    deadline: Instant,
) -> Option<Offer> {
    let polls = offers.with_slot(topic, |it| Arc::clone(&it.polls));
    let find = async {
        let mut turn = polls.lock_owned().await;
        loop {
            start_polls(ctx, offers, topic, &mut turn);
            if let Ok(Some((node, has_work))) = timeout(RECHECK, turn.in_flight.next()).await {
                turn.nodes.remove(&node);
                if has_work {
                    return Offer { node, _turn: turn };
                }
            }
        }
    };
    // A source that offers work and then refuses it must not keep the caller past its deadline.
    if Instant::now() >= deadline {
        return None;
    }
    timeout_at(deadline, find).await.ok()
}

fn start_polls(ctx: &Context, offers: &Offers, topic: Topic, polls: &mut Polls) {
    let own = ctx.node();
    if polls.nodes.insert(own) {
        let poll = offers.poll(topic);
        (polls.in_flight).push(poll.map(move |found| (own, found)).boxed());
    }
    for peer in ctx.peers().iter() {
        if peer.is_up() && polls.nodes.insert(peer.node()) {
            let peer = peer.clone();
            let poll = async move {
                let answer = AwaitOffer::call(&peer, &topic, 2 * POLL).await;
                if answer.is_err() {
                    pause(RECHECK).await;
                }
                (peer.node(), answer.unwrap_or(false))
            };
            polls.in_flight.push(poll.boxed());
        }
    }
}
