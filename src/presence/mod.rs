//! Tracks the users who are connected to each channel (docs/adr/0032).
//!
//! ```text
//! sockets ──enter, leave──▶ Roster ──rate-limited notices──▶ this node's sockets
//!                            │  ▲
//!                       Replication: updates to and from each peer
//! ```
//! Every node tracks the users of every channel, in memory only. Presence writes no log entries and wakes no
//! hibernating channel.

mod names;
mod notice;
mod replication;
mod roster;

use std::sync::Mutex;
use std::time::Duration;

use accord_raft::GroupId;
use accord_raft::Node;
use accord_raft::NodeId;
use accord_raft::lock;
use accord_raft::names::Username;
use accord_raft::pause;
use futures_util::future::join_all;
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio::time::timeout_at;
use uuid::Uuid;

pub use names::DisplayNames;
pub use notice::Named;
pub use notice::Notice;
pub use notice::Occupancy;
use replication::PEERS_MAX;
use replication::Replication;
pub use roster::Name;
use roster::Tick;

/// The roster's unit of time. Changes within one tick are sent to sockets and peers as a batch.
const TICK: Duration = Duration::from_millis(1_000 / roster::SECOND as u64);

/// The presence service of one node.
#[derive(Debug)]
pub struct Presence {
    state: Mutex<Replication>,
    /// The signals that wake the send loops, one for each peer slot.
    senders: Vec<Notify>,
    changed: Notify,
    began: Instant,
}

impl Presence {
    /// Creates the service. It tracks `members_per_node` (channel, user) pairs for each node of the cluster;
    /// further users are not shown.
    pub fn new(members_per_node: usize) -> Presence {
        let random = Uuid::now_v7().as_u64_pair().1;
        Presence {
            state: Mutex::new(Replication::new(members_per_node, random)),
            senders: (0..PEERS_MAX).map(|_| Notify::new()).collect(),
            changed: Notify::new(),
            began: Instant::now(),
        }
    }

    /// Registers a socket of `user`. Returns `None` if the roster is full. Otherwise the caller must later
    /// pass the returned name to [`Presence::leave`].
    pub fn enter(&self, channel: GroupId, user: &Username) -> Option<Name> {
        let mut state = lock(&self.state);
        self.wake();
        state.enter(channel, user).then(|| state.roster.name(user))
    }

    pub fn leave(&self, channel: GroupId, user: &Username) {
        lock(&self.state).leave(channel, user, self.now());
        self.wake();
    }

    /// Returns the user count and all names. The names are omitted if the channel has too many users to list.
    pub fn occupancy(&self, channel: GroupId) -> Occupancy {
        lock(&self.state).roster.occupancy(channel)
    }

    /// Returns the user count and as many names as the listing limit allows.
    pub fn sample(&self, channel: GroupId) -> Occupancy {
        lock(&self.state).roster.sample(channel)
    }

    /// Applies an update from a peer. Returns false to make the peer restart its update stream.
    pub fn receive(&self, from: NodeId, update: &[u8]) -> bool {
        let Ok(update) = serde_json::from_slice(update) else {
            return false;
        };
        let mut state = lock(&self.state);
        let peer = state.slot_of(from);
        let is_accepted = peer.is_some_and(|peer| state.receive(peer, update, self.now()));
        self.changed.notify_one();
        is_accepted
    }

    /// Sends updates to peers and passes notices to `notify`. Runs until the future is dropped.
    pub async fn run(&self, node: &Node, notify: impl Fn(GroupId, &Notice)) {
        tokio::join!(self.send_to_peers(node), self.publish(node, notify));
    }

    /// Runs a send loop for each peer, and restarts the loops when the cluster's nodes change. If that cancels an
    /// update, the peer rejects the next one, and the stream restarts.
    async fn send_to_peers(&self, node: &Node) {
        let mut changes = node.roster();
        loop {
            let members = changes.borrow_and_update().nodes(|_| true);
            let others: Vec<_> = members
                .iter()
                .copied()
                .filter(|id| *id != node.id())
                .collect();
            let peers = lock(&self.state).set_peers(&others, self.now());
            let sending = peers
                .into_iter()
                .map(|(peer, id)| self.send(node, peer, id));
            let sending = async {
                join_all(sending).await;
                std::future::pending().await
            };
            tokio::select! {
                () = sending => {}
                // The sender lives as long as `node`.
                _ = changes.wait_for(|roster| roster.nodes.keys().ne(&members)) => {}
            }
        }
    }

    async fn publish(&self, node: &Node, notify: impl Fn(GroupId, &Notice)) {
        loop {
            let (notices, is_settled) = {
                let mut state = lock(&self.state);
                (state.tick(self.now()), state.roster.is_settled())
            };
            for (channel, notice) in &notices {
                notify(*channel, notice);
                tokio::task::consume_budget().await;
            }
            match notices.is_empty() && is_settled {
                true => drop(timeout_at(node.next_beat(), self.changed.notified()).await),
                false => pause(TICK).await,
            }
        }
    }

    async fn send(&self, node: &Node, peer: usize, id: NodeId) {
        let changed = &self.senders[peer];
        loop {
            let update = lock(&self.state).next_update(peer);
            let Some(update) = update else {
                changed.notified().await;
                continue;
            };
            let body = serde_json::to_vec(&update).expect("strings and numbers always serialize");
            let is_accepted = node.send_presence(id, body.into()).await;
            lock(&self.state).handle_response(peer, is_accepted);
            if !is_accepted {
                tokio::time::sleep_until(node.next_beat()).await;
            } else if update.is_heartbeat() {
                let _ = timeout_at(node.next_beat(), changed.notified()).await;
            } else if !update.has_more() {
                pause(TICK).await;
            }
        }
    }

    fn wake(&self) {
        self.changed.notify_one();
        self.senders.iter().for_each(Notify::notify_one);
    }

    /// Returns the ticks since startup. The value saturates after 13 years.
    fn now(&self) -> Tick {
        let ticks = self.began.elapsed().as_millis() / TICK.as_millis();
        Tick::try_from(ticks).unwrap_or(Tick::MAX)
    }
}
