//! Tracks the users who are connected to each channel (docs/adr/0032).
//!
//! ```text
//! sockets ──enter, leave──▶ Roster ──rate-limited notices──▶ this node's sockets
//!                            │  ▲
//!                       Replication: updates to and from each peer
//! ```
//! Every node tracks the users of every channel, in memory only. Presence writes no log entries and wakes no
//! hibernating channel.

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

pub use notice::Notice;
pub use notice::Occupancy;
use replication::Replication;
pub use roster::Name;
use roster::Tick;

/// The roster's unit of time. Changes within one tick are sent to sockets and peers as a batch.
const TICK: Duration = Duration::from_millis(1_000 / roster::SECOND as u64);

/// The presence service of one node.
#[derive(Debug)]
pub struct Presence {
    state: Mutex<Replication>,
    /// The peers, each with the signal that wakes its send loop. The roster identifies a peer by its index
    /// here.
    peers: Vec<(NodeId, Notify)>,
    changed: Notify,
    began: Instant,
}

impl Presence {
    /// Creates the service. `members_max` limits the number of (channel, user) pairs; further users are not
    /// shown.
    pub fn new(peers: impl IntoIterator<Item = NodeId>, members_max: usize) -> Presence {
        let peers: Vec<_> = peers.into_iter().map(|id| (id, Notify::new())).collect();
        let random = Uuid::now_v7().as_u64_pair().1;
        Presence {
            state: Mutex::new(Replication::new(peers.len(), members_max, random)),
            peers,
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
        let peer = self.peers.iter().position(|(id, _)| *id == from);
        let (Some(peer), Ok(update)) = (peer, serde_json::from_slice(update)) else {
            return false;
        };
        let is_accepted = lock(&self.state).receive(peer, update, self.now());
        self.changed.notify_one();
        is_accepted
    }

    /// Sends updates to peers and passes notices to `notify`. Runs until the future is dropped.
    pub async fn run(&self, node: &Node, notify: impl Fn(GroupId, &Notice)) {
        let sending = (0..self.peers.len()).map(|peer| self.send(node, peer));
        tokio::join!(join_all(sending), self.publish(node, notify));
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

    async fn send(&self, node: &Node, peer: usize) {
        let (id, changed) = &self.peers[peer];
        loop {
            let update = lock(&self.state).next_update(peer);
            let Some(update) = update else {
                changed.notified().await;
                continue;
            };
            let body = serde_json::to_vec(&update).expect("strings and numbers always serialize");
            let is_accepted = node.send_presence(*id, body.into()).await;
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
        self.peers
            .iter()
            .for_each(|(_, changed)| changed.notify_one());
    }

    /// Returns the ticks since startup. The value saturates after 13 years.
    fn now(&self) -> Tick {
        let ticks = self.began.elapsed().as_millis() / TICK.as_millis();
        Tick::try_from(ticks).unwrap_or(Tick::MAX)
    }
}
