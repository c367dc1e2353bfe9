//! Tracks the users who are connected to each channel (docs/adr/0032).
//!
//! ```text
//! sockets ──enter, leave──▶ Roster ──changed channels──▶ Pacer ──reports──▶ this node's sockets
//!                            │  ▲
//!                       Replication: updates to and from each peer
//! ```
//! Every node tracks the users of every channel, in memory only. Presence writes no log entries and wakes no
//! hibernating channel.

mod backlog;
mod names;
mod notice;
mod pacer;
mod replication;
mod roster;

use std::sync::Mutex;
use std::time::Duration;

use accord_raft::Channel;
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
#[cfg(test)]
pub use notice::PresenceEvent;
pub use notice::Report;
pub use pacer::Audience;
use pacer::Pacer;
use replication::PEERS_MAX;
use replication::Replication;
pub use roster::Name;
use roster::Tick;

/// The roster's unit of time. Changes within one tick are sent to sockets and peers as a batch.
const TICK: Duration = Duration::from_millis(1_000 / roster::SECOND as u64);

type ServerId = [u8; 16];

/// The connections that receive presence on this node.
pub trait Listeners {
    /// Returns `None` if the channel has no subscribers.
    fn audience(&self, channel: GroupId) -> Option<Audience>;
    fn notify(&self, channel: GroupId, report: &Report);
}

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
    pub fn enter(&self, channel: &Channel, user: &Username) -> Option<Name> {
        let name = {
            let mut state = lock(&self.state);
            let has_entered = state.enter(channel.server, GroupId(channel.group), user);
            has_entered.then(|| state.roster.name(user))
        };
        self.wake();
        name
    }

    pub fn leave(&self, channel: &Channel, user: &Username) {
        lock(&self.state).leave(channel.server, GroupId(channel.group), user, self.now());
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

    /// Sends updates to peers and reports to `listeners`. Runs until the future is dropped. `is_joining` tells
    /// whether a server has joins that wait for their turn.
    pub async fn run(
        &self,
        node: &Node,
        listeners: &impl Listeners,
        is_joining: impl Fn(&ServerId) -> bool,
    ) {
        tokio::join!(
            self.send_to_peers(node),
            self.publish(node, listeners, is_joining)
        );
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

    async fn publish(
        &self,
        node: &Node,
        listeners: &impl Listeners,
        is_joining: impl Fn(&ServerId) -> bool,
    ) {
        let mut pacer = Pacer::default();
        loop {
            match self.report_due(&mut pacer, listeners, &is_joining).await {
                true => pause(TICK).await,
                false => drop(timeout_at(node.next_beat(), self.changed.notified()).await),
            }
        }
    }

    /// Sends the reports of one tick. Returns false if there were none, and none is waiting.
    async fn report_due(
        &self,
        pacer: &mut Pacer,
        listeners: &impl Listeners,
        is_joining: impl Fn(&ServerId) -> bool,
    ) -> bool {
        let (changed, mut unheard) = (lock(&self.state).tick(self.now()), Vec::new());
        for channel in changed {
            match listeners.audience(channel) {
                Some(audience) => pacer.push(channel, audience),
                None => unheard.push(channel),
            }
        }
        let is_busy = !(pacer.is_idle() && unheard.is_empty());
        // A channel without an audience is reported too, because it may have gained one since.
        for channel in pacer.tick(is_joining).into_iter().chain(unheard) {
            let report = lock(&self.state).roster.report(channel, self.now());
            listeners.notify(channel, &report);
            tokio::task::consume_budget().await;
        }
        is_busy || !lock(&self.state).roster.is_settled()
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

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::cell::RefCell;
    use std::collections::BTreeMap;
    use std::collections::BTreeSet;

    use super::roster::tests::user;
    use super::*;

    const SERVER: ServerId = [1; 16];

    /// Multiplexed sockets. Each keeps the list of its channel's users, as a client does.
    #[derive(Default)]
    struct Sockets {
        lists: RefCell<BTreeMap<GroupId, Vec<BTreeSet<String>>>>,
        frames: Cell<usize>,
    }

    impl Listeners for Sockets {
        fn audience(&self, channel: GroupId) -> Option<Audience> {
            Some(Audience {
                server: SERVER,
                subscribers: self.lists.borrow().get(&channel)?.len(),
            })
        }

        fn notify(&self, channel: GroupId, report: &Report) {
            for list in self.lists.borrow_mut().entry(channel).or_default() {
                for notice in report.for_multiplexed() {
                    self.frames.set(self.frames.get() + 1);
                    match notice.clone() {
                        Notice::Occupancy(it) => *list = it.users.into_iter().flatten().collect(),
                        Notice::Presence { username, event } => match event {
                            PresenceEvent::Join => drop(list.insert(username)),
                            PresenceEvent::Leave => drop(list.remove(&username)),
                        },
                    }
                }
            }
        }
    }

    /// Models one of three nodes. Within three seconds, 90 users join each of 600 channels. A frame for each change
    /// would make 45 for each subscription.
    #[tokio::test(start_paused = true)]
    async fn a_reconnect_storm_costs_a_few_frames_for_each_subscription() {
        let (presence, sockets) = (Presence::new(100_000), Sockets::default());
        let mut pacer = Pacer::default();
        for tick in 0..30 {
            for channel in (0..600).map(GroupId) {
                let roster = &mut lock(&presence.state).roster;
                roster.enter_remote(0, channel, &user(3 * tick));
                roster.enter_remote(1, channel, &user(3 * tick + 1));
                roster.enter(SERVER, channel, &user(3 * tick + 2));
                let joined = roster.occupancy(channel).users.into_iter().flatten();
                let mut lists = sockets.lists.borrow_mut();
                lists.entry(channel).or_default().push(joined.collect());
            }
            presence.report_due(&mut pacer, &sockets, |_| false).await;
        }
        while presence.report_due(&mut pacer, &sockets, |_| false).await {}
        let lists = sockets.lists.take();
        assert!(lists.values().flatten().all(|list| list.len() == 90));
        let frames = sockets.frames.get();
        assert!(frames <= 6 * 600 * 30, "{frames} frames");
    }
}
