//! Replicates this node's users to the rosters of its peers. No I/O; time is an argument.
//!
//! Each peer receives a stream of numbered updates, with one update in flight at a time. After any failure, a
//! new stream replaces the old one and resends all local users. An empty update is a heartbeat. The users of
//! a peer that sends nothing for [`LINGER`] are removed.

use std::sync::Arc;

use accord_raft::GroupId;
use accord_raft::NodeId;
use accord_raft::names::Username;
use serde::Deserialize;
use serde::Serialize;

use super::ServerId;
use super::backlog::Backlog;
use super::roster::LINGER;
use super::roster::Name;
use super::roster::Roster;
use super::roster::Tick;

/// The maximum number of changes per update. Applying them blocks the receiver's link for under a
/// millisecond.
const UPDATE_CHANGES_MAX: usize = 512;
/// The number of changes by which a peer's queue may exceed a full resend. Beyond it, the stream restarts.
const BACKLOG_MAX: usize = 16_384;

/// The maximum number of peers: a member has one bit for each.
pub const PEERS_MAX: usize = u64::BITS as usize;

/// A presence update for a peer, encoded as JSON.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Update {
    /// The sequence number. It starts at a random value and increases by one per update.
    serial: u64,
    /// Whether this update opens a new stream. Such an update is empty, so that no user list is built for a
    /// peer that is down.
    is_first: bool,
    /// Each change holds the channel's group id, the username, and whether the user has a socket in that
    /// channel on the sending node.
    changes: Vec<(u64, String, bool)>,
}

impl Update {
    pub fn is_heartbeat(&self) -> bool {
        !self.is_first && self.changes.is_empty()
    }

    /// Returns true if more changes are likely to be queued after this update.
    pub fn has_more(&self) -> bool {
        self.is_first || self.changes.len() == UPDATE_CHANGES_MAX
    }
}

/// The roster, and the state of the update streams to and from each peer.
#[derive(Debug)]
pub struct Replication {
    pub roster: Roster,
    /// The slots, whose indexes identify the peers. The slot of a removed node is used again.
    peers: Vec<Peer>,
    members_per_node: usize,
    /// The number of roster members with a socket on this node.
    local: usize,
}

#[derive(Debug)]
struct Peer {
    node: Option<NodeId>,
    stream: Stream,
    sent: u64,
    /// The serial and arrival time of the last update from this peer.
    received: Option<(u64, Tick)>,
}

#[derive(Debug)]
enum Stream {
    Closed,
    Opening,
    Open(Backlog<(GroupId, Name, bool)>),
}

impl Replication {
    /// Creates the state of a node without peers.
    pub fn new(members_per_node: usize, random: u64) -> Replication {
        let peer = |_| Peer {
            node: None,
            stream: Stream::Closed,
            sent: random,
            received: None,
        };
        Replication {
            roster: Roster::new(members_per_node),
            peers: (0..PEERS_MAX).map(peer).collect(),
            members_per_node,
            local: 0,
        }
    }

    /// Replaces the peers, and returns each with its slot. A node keeps its slot for as long as it is a peer.
    pub fn set_peers(&mut self, nodes: &[NodeId], now: Tick) -> Vec<(usize, NodeId)> {
        for (slot, peer) in self.peers.iter_mut().enumerate() {
            if peer.node.take_if(|node| !nodes.contains(node)).is_some() {
                (peer.stream, peer.received) = (Stream::Closed, None);
                self.roster.disconnect_peer(slot, now);
            }
        }
        for node in nodes {
            if self.slot_of(*node).is_none()
                && let Some(free) = self.peers.iter_mut().find(|peer| peer.node.is_none())
            {
                free.node = Some(*node);
            }
        }
        self.roster.members_max = self.members_per_node.saturating_mul(nodes.len() + 1);
        let slots = self.peers.iter().enumerate();
        slots
            .filter_map(|(slot, peer)| Some((slot, peer.node?)))
            .collect()
    }

    pub fn slot_of(&self, node: NodeId) -> Option<usize> {
        self.peers.iter().position(|peer| peer.node == Some(node))
    }

    /// Registers a local socket. Returns false if the roster is full.
    pub fn enter(&mut self, server: ServerId, channel: GroupId, user: &Username) -> bool {
        let sockets = self.roster.enter(server, channel, user);
        if sockets == 1 {
            self.local += 1;
            self.enqueue(server, channel, user, true);
        }
        sockets > 0
    }

    pub fn leave(&mut self, server: ServerId, channel: GroupId, user: &Username, now: Tick) {
        if self.roster.leave(channel, user, now) {
            self.local -= 1;
            self.enqueue(server, channel, user, false);
        }
    }

    /// Returns the next update for a peer; report the result with [`Replication::handle_response`]. Returns `None`
    /// if this node has no users and no queued changes.
    pub fn next_update(&mut self, peer: usize) -> Option<Update> {
        let Peer { stream, sent, .. } = &mut self.peers[peer];
        *sent = sent.wrapping_add(1);
        let mut update = Update {
            serial: *sent,
            ..Update::default()
        };
        match stream {
            Stream::Open(waiting) if self.local > 0 || waiting.count() > 0 => {
                let changes = std::iter::from_fn(|| waiting.pop()).take(UPDATE_CHANGES_MAX);
                let changes = changes
                    .map(|(channel, name, is_here)| (channel.0, name.as_str().to_owned(), is_here));
                update.changes = changes.collect();
            }
            _ if self.local > 0 => (*stream, update.is_first) = (Stream::Opening, true),
            _ => {
                *stream = Stream::Closed;
                return None;
            }
        }
        Some(update)
    }

    pub fn handle_response(&mut self, peer: usize, is_accepted: bool) {
        let stream = &mut self.peers[peer].stream;
        if !is_accepted {
            *stream = Stream::Closed;
        } else if matches!(stream, Stream::Opening) {
            let mut waiting = Backlog::default();
            for (server, channel, name) in self.roster.local() {
                waiting.push(server, (channel, Arc::clone(name), true));
            }
            *stream = Stream::Open(waiting);
        }
    }

    /// Applies an update from a peer. Returns false if the update is out of sequence.
    pub fn receive(&mut self, peer: usize, update: Update, now: Tick) -> bool {
        let received = &mut self.peers[peer].received;
        match (*received, update.is_first) {
            (Some(_), true) => self.roster.disconnect_peer(peer, now),
            (None, true) => {}
            (Some((last, _)), false) if update.serial == last.wrapping_add(1) => {}
            (_, false) => return false,
        }
        *received = Some((update.serial, now));
        for (channel, user, is_there) in update.changes {
            match (Username::parse_subject(user), is_there) {
                (Ok(user), true) => self.roster.enter_remote(peer, GroupId(channel), &user),
                (Ok(user), false) => self.roster.leave_remote(peer, GroupId(channel), &user, now),
                (Err(_), _) => {}
            }
        }
        true
    }

    /// Expires silent peers and returns the channels that have become due for a report.
    pub fn tick(&mut self, now: Tick) -> Vec<GroupId> {
        for (index, peer) in self.peers.iter_mut().enumerate() {
            if let Some((_, at)) = peer
                .received
                .take_if(|(_, at)| now.saturating_sub(*at) > LINGER)
            {
                self.roster.disconnect_peer(index, at);
            }
        }
        self.roster.tick(now)
    }

    fn enqueue(&mut self, server: ServerId, channel: GroupId, user: &Username, is_here: bool) {
        let name = self.roster.name(user);
        for Peer { stream, .. } in &mut self.peers {
            match stream {
                Stream::Open(waiting) if waiting.count() > self.local + BACKLOG_MAX => {
                    *stream = Stream::Closed
                }
                Stream::Open(waiting) => {
                    waiting.push(server, (channel, Arc::clone(&name), is_here))
                }
                Stream::Closed | Stream::Opening => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::roster::tests::user;
    use super::*;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;
    use std::collections::BTreeSet;

    const SERVER: ServerId = [1; 16];
    const CHANNEL: GroupId = GroupId(7);

    fn with_peer(random: u64) -> Replication {
        let mut state = Replication::new(100, random);
        state.set_peers(&[2], 0);
        state
    }

    fn exchange(from: &mut Replication, to: &mut Replication, now: Tick) {
        if let Some(update) = from.next_update(0) {
            from.handle_response(0, to.receive(0, update, now));
        }
    }

    #[test]
    fn a_new_peer_inherits_nothing_with_a_slot() {
        let (mut from, mut to) = (with_peer(1), with_peer(2));
        from.enter(SERVER, CHANNEL, &user(1));
        (0..2).for_each(|now| exchange(&mut from, &mut to, now));
        assert_eq!(to.set_peers(&[9, 2], 2), [(0, 2), (1, 9)]);
        assert_eq!(to.set_peers(&[70, 9], 2), [(0, 70), (1, 9)]);
        let users = |to: &Replication| to.roster.occupancy(CHANNEL).users.unwrap().len();
        assert_eq!(users(&to), 1);
        to.tick(2 * LINGER);
        assert_eq!(users(&to), 0);
    }

    #[test]
    fn a_change_overtakes_the_backlog_of_another_server() {
        let mut from = Replication::new(10_000, 1);
        from.set_peers(&[2], 0);
        (0..5_000).for_each(|number| assert!(from.enter(SERVER, CHANNEL, &user(number))));
        exchange(&mut from, &mut with_peer(2), 0);
        from.enter([2; 16], GroupId(8), &user(1));
        let changes = from.next_update(0).unwrap().changes;
        assert_eq!(changes.len(), UPDATE_CHANGES_MAX);
        assert_eq!(changes[1], (8, "u1".to_owned(), true));
    }

    #[test]
    fn an_update_on_the_wire() {
        let update = Update {
            serial: 9,
            is_first: false,
            changes: vec![(7, "ann".to_owned(), true)],
        };
        let json = serde_json::to_string(&update).unwrap();
        assert_eq!(
            json,
            r#"{"serial":9,"is_first":false,"changes":[[7,"ann",true]]}"#
        );
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(36), ..ProptestConfig::default() })]

        #[test]
        fn a_peer_ends_with_the_senders_users_whatever_was_lost(
            steps in prop::collection::vec((0..12_u8, 0..5_usize), 0..80),
        ) {
            let node = |now| with_peer(u64::from(now) << 32);
            let (mut from, mut to, mut now) = (node(0_u32), node(0), 0);
            let (mut here, mut delayed) = (BTreeSet::new(), Vec::new());
            for (step, number) in steps {
                now += 1;
                match step {
                    0..=2 if here.remove(&number) => from.leave(SERVER, CHANNEL, &user(number), now),
                    0..=2 => prop_assert!(here.insert(number) && from.enter(SERVER, CHANNEL, &user(number))),
                    3 => {
                        delayed.extend(from.next_update(0));
                        from.handle_response(0, false);
                    }
                    4 => drop(delayed.pop().map(|update| to.receive(0, update, now))),
                    5 => to = node(now),
                    6 => (from, here) = (node(now), BTreeSet::new()),
                    7 => now += LINGER,
                    _ => exchange(&mut from, &mut to, now),
                }
                to.tick(now);
            }
            for now in (now..now + 2 * LINGER).step_by(9) {
                exchange(&mut from, &mut to, now);
                to.tick(now);
            }
            let expected = here.iter().map(|number| format!("u{number}")).collect();
            prop_assert_eq!(to.roster.occupancy(CHANNEL).users, Some(expected));
        }
    }
}
