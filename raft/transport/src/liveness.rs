//! Failure detection policies: when to ping, when a link counts as dead, when to redial, how often to repeat
//! a log line, and which nodes reach each other. Time and randomness are arguments. Only [`Sightings`], the
//! shared body of our pings, has a lock.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use accord_runtime::beat::Beat;
use accord_runtime::lock::lock;
use bytes::Bytes;
use tokio::time::Instant;

use super::{NODES_MAX, NodeId, Timing};

/// The factor by which the dialing end may ping less often. A dead caller is detected on the connection to
/// it, so an idle pair of nodes need not ping at the full rate on both connections.
pub(super) const CALLERS_SILENCE: u32 = 10;

/// Tracks the idle time of one connection in both directions.
#[derive(Debug)]
pub(super) struct Liveness {
    ping_every: Duration,
    silent_after: Duration,
    look_every: Duration,
    beat: Beat,
    beat_every: Duration,
    sent_at: Instant,
    received_at: Instant,
    looked_at: Instant,
}

impl Liveness {
    /// Returns the state for the accepting end. It pings often, so that the caller detects its failure
    /// quickly.
    pub(super) fn of_callee(timing: &Timing, beat: Beat, now: Instant) -> Self {
        Self {
            ping_every: timing.ping_every,
            silent_after: timing.silent_after * CALLERS_SILENCE,
            look_every: timing.ping_every,
            beat,
            beat_every: timing.ping_every,
            sent_at: now,
            received_at: now,
            looked_at: now,
        }
    }

    /// Returns the state for the dialing end.
    pub(super) fn of_caller(timing: &Timing, beat: Beat, now: Instant) -> Self {
        Self {
            ping_every: timing.ping_every * CALLERS_SILENCE,
            silent_after: timing.silent_after,
            // Less than half of `silent_after`, so a longer gap between two checks means that this process
            // was paused.
            look_every: timing.silent_after * 2 / 5,
            ..Self::of_callee(timing, beat, now)
        }
    }

    pub(super) fn sent(&mut self, now: Instant) {
        self.sent_at = now;
    }

    pub(super) fn received(&mut self, now: Instant) {
        self.received_at = now;
    }

    pub(super) fn must_ping(&self, now: Instant) -> bool {
        now >= self.ping_due()
    }

    /// Returns the last beat within `ping_every` of the last send.
    fn ping_due(&self) -> Instant {
        self.beat
            .last(self.beat_every, self.sent_at + self.ping_every)
    }

    /// Returns whether the peer has timed out. If this process was paused or starved, the peer's data may be
    /// waiting unread, so the peer gets another half timeout.
    pub(super) fn is_silent(&mut self, now: Instant) -> bool {
        let grace = self.silent_after / 2;
        if now.saturating_duration_since(self.looked_at.max(self.received_at)) >= grace {
            let forgiven = now.checked_sub(self.silent_after - grace).unwrap_or(now);
            self.received_at = self.received_at.max(forgiven);
        }
        self.looked_at = now;
        now.saturating_duration_since(self.received_at) >= self.silent_after
    }

    /// Returns the time of the next check, on a beat if possible. It is at most `look_every` after the last
    /// check or received data. It is always later than both, so that an overdue ping on a blocked socket
    /// causes no busy loop.
    pub(super) fn due(&self) -> Instant {
        let ping = Some(self.ping_due()).filter(|ping| *ping > self.looked_at);
        let looked_at = self.looked_at.max(self.received_at);
        let latest = (looked_at + self.look_every).min(self.received_at + self.silent_after);
        let on_beat = Some(self.beat.last(self.beat_every, latest));
        let look = on_beat.filter(|beat| *beat > looked_at).unwrap_or(latest);
        ping.map_or(look, |ping| ping.min(look))
    }
}

/// Exponential backoff between connection attempts.
#[derive(Debug)]
pub(super) struct Backoff {
    min: Duration,
    max: Duration,
    next: Duration,
}

impl Backoff {
    pub(super) fn new(timing: &Timing) -> Self {
        Self {
            min: timing.redial_min,
            max: timing.redial_max,
            next: timing.redial_min,
        }
    }

    pub(super) fn reset(&mut self) {
        self.next = self.min;
    }

    /// Returns a delay between half a step and a full step. The jitter keeps nodes from redialing in
    /// lockstep.
    pub(super) fn pause(&mut self, random: u64) -> Duration {
        let step = self.next;
        self.next = (step * 2).min(self.max);
        let share = u32::try_from(random % 1_001).expect("at most 1,000");
        step / 2 + step / 2 * share / 1_000
    }
}

/// Rate-limits log lines, because a peer that cannot connect retries forever.
#[derive(Debug, Default)]
pub(super) struct LogLimit {
    said: VecDeque<(String, Instant)>,
}

impl LogLimit {
    /// The minimum interval between two equal lines.
    const REPEAT_AFTER: Duration = Duration::from_secs(30);
    /// The maximum number of different lines per interval, so that varied input cannot fill the disk.
    const TEXTS_MAX: usize = 64;

    pub(super) fn allows(&mut self, text: &str, now: Instant) -> bool {
        let is_old =
            |(_, at): &(String, Instant)| now.saturating_duration_since(*at) >= Self::REPEAT_AFTER;
        while self.said.front().is_some_and(is_old) {
            self.said.pop_front();
        }
        if self.said.len() == Self::TEXTS_MAX || self.said.iter().any(|(said, _)| said == text) {
            return false;
        }
        self.said.push_back((text.to_owned(), now));
        true
    }
}

/// The connectivity of this node and of the peers that it reaches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct View {
    /// This node's id.
    pub node: NodeId,
    /// The peers whose outgoing link is up, ordered by id.
    pub sightings: Vec<Sighting>,
}

/// A peer that this node reaches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sighting {
    pub node: NodeId,
    /// The nodes that the peer last reported reaching, or `None` before its first report.
    pub sees: Option<Arc<[NodeId]>>,
}

impl View {
    /// Returns whether this node reaches `node`.
    pub fn sees(&self, node: NodeId) -> bool {
        self.sightings.iter().any(|sighting| sighting.node == node)
    }

    /// Returns whether `from` reports reaching `to`.
    pub fn reaches(&self, from: NodeId, to: NodeId) -> bool {
        let report = self.sightings.iter().find(|sighting| sighting.node == from);
        match report.and_then(|it| it.sees.as_ref()) {
            Some(sees) => sees.contains(&to),
            None => from == self.node && self.sees(to),
        }
    }

    /// Counts the nodes, including this one, that report reaching `node`. Its own report is ignored.
    pub fn seen_by(&self, node: NodeId) -> usize {
        let others = self
            .others(node)
            .filter(|sees| sees.contains(&node))
            .count();
        others + usize::from(self.sees(node))
    }

    /// Counts the nodes, including this one, that report not reaching `node`. Nodes without a report are
    /// ignored.
    #[cfg(test)]
    pub fn missed_by(&self, node: NodeId) -> usize {
        let others = self
            .others(node)
            .filter(|sees| !sees.contains(&node))
            .count();
        others + usize::from(!self.sees(node) && node != self.node)
    }

    fn others(&self, node: NodeId) -> impl Iterator<Item = &Arc<[NodeId]>> {
        let witnesses = self
            .sightings
            .iter()
            .filter(move |sighting| sighting.node != node);
        witnesses.filter_map(|sighting| sighting.sees.as_ref())
    }
}

/// Whether a peer that this node reaches can also connect to this node. Both ends dial, so a wrong address or
/// a firewall can break one direction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    /// The peer reports a working link, or did so recently.
    Yes,
    /// The peer has not had time to dial yet.
    NotYet,
    No,
}

/// A peer's reports about its link to this node, since this node connected to it.
#[derive(Clone, Copy, Debug)]
pub(super) struct WayBack {
    is_up: bool,
    was_up: bool,
    since: Instant,
}

impl WayBack {
    /// Longer than a reconnect takes: one backoff delay and a handshake.
    const MISSED_AFTER: Duration = Duration::from_secs(5);

    pub(super) fn new(now: Instant) -> Self {
        Self {
            is_up: false,
            was_up: false,
            since: now,
        }
    }

    pub(super) fn said(&mut self, sees_us: bool, now: Instant) {
        if self.is_up != sees_us {
            *self = Self {
                is_up: sees_us,
                was_up: true,
                since: now,
            };
        }
    }

    pub(super) fn reach(&self, now: Instant) -> Reach {
        let is_recent = now.saturating_duration_since(self.since) < Self::MISSED_AFTER;
        match (self.is_up, self.was_up) {
            (true, _) => Reach::Yes,
            (false, true) if is_recent => Reach::Yes,
            (false, false) if is_recent => Reach::NotYet,
            (false, _) => Reach::No,
        }
    }
}

/// The body of this node's pings, encoded once per change.
#[derive(Debug, Default)]
pub(super) struct Sightings {
    version: AtomicU64,
    body: Mutex<Bytes>,
}

impl Sightings {
    pub(super) fn set(&self, nodes: impl Iterator<Item = NodeId>) {
        let mut body = lock(&self.body);
        *body = encode_nodes(nodes);
        self.version.fetch_add(1, Ordering::Release);
    }

    /// Returns a counter that rises with each change. A link that sent an older version must send an update.
    pub(super) fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    pub(super) fn ping_body(&self) -> Bytes {
        lock(&self.body).clone()
    }
}

pub(super) fn encode_nodes(nodes: impl Iterator<Item = NodeId>) -> Bytes {
    nodes.flat_map(u64::to_le_bytes).collect()
}

/// Decodes a list of node ids, or returns `None` if it is invalid.
pub(super) fn decode_nodes(body: &[u8]) -> Option<Arc<[NodeId]>> {
    let (nodes, rest) = body.as_chunks::<8>();
    let valid = rest.is_empty() && nodes.len() <= NODES_MAX;
    valid.then(|| {
        nodes
            .iter()
            .map(|bytes| u64::from_le_bytes(*bytes))
            .collect()
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const TIMING: Timing = Timing {
        ping_every: Duration::from_millis(200),
        silent_after: Duration::from_secs(1),
        redial_min: Duration::from_millis(50),
        redial_max: Duration::from_secs(1),
        handshake_timeout: Duration::from_secs(3),
    };

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn silence_is_noticed_in_time() {
        let start = Instant::now();
        let mut liveness = Liveness::of_caller(&TIMING, Beat::new(start), start);
        let mut now = start;
        // Nothing can be sent either.
        while !liveness.is_silent(now) {
            assert!(now < start + ms(1_000) && liveness.due() > now);
            now = liveness.due();
        }
        assert_eq!(now, start + ms(1_000));
    }

    #[test]
    fn our_own_absence_is_not_the_peers_silence() {
        let start = Instant::now();
        let mut liveness = Liveness::of_caller(&TIMING, Beat::new(start), start);
        let back = start + ms(60_000);
        assert!(!liveness.is_silent(back));
        assert!(!liveness.is_silent(back + ms(200)));
        assert!(!liveness.is_silent(back + ms(499)));
        assert!(liveness.is_silent(back + ms(500)));
    }

    #[test]
    fn a_ping_is_due_on_the_next_beat_after_anything_was_sent() {
        let start = Instant::now();
        let mut liveness = Liveness::of_callee(&TIMING, Beat::new(start), start);
        assert!(!liveness.must_ping(start + ms(199)));
        assert!(liveness.must_ping(start + ms(200)));
        liveness.sent(start + ms(201));
        assert!(!liveness.must_ping(start + ms(399)));
        assert!(liveness.must_ping(start + ms(400)));
    }

    #[test]
    fn links_that_have_nothing_to_say_wake_up_together() {
        let start = Instant::now();
        let beat = Beat::new(start);
        let mut callee = Liveness::of_callee(&TIMING, beat, start + ms(30));
        let mut caller = Liveness::of_caller(&TIMING, beat, start + ms(70));
        for round in 1..20 {
            let now = start + ms(200 * round);
            // What was sent a little late does not move the next beat.
            callee.sent(now + ms(3));
            assert!(!callee.is_silent(now));
            assert_eq!(callee.due(), now + ms(200));
            caller.sent(now);
            caller.received(now + ms(110));
            assert!(!caller.is_silent(now + ms(110)));
            assert_eq!(caller.due(), now + ms(400));
        }
    }

    proptest! {
        /// Whatever happens in between, a task that looks when due never waits longer than it may, and a link that
        /// received bytes less than `silent_after` ago is not silent.
        #[test]
        fn looks_are_often_enough(
            is_caller: bool,
            offset in 0_u64..1_000,
            events in prop::collection::vec((0_u64..300, 0_u8..3), 0..100),
        ) {
            let beat = Beat::new(Instant::now());
            let mut now = Instant::now() + ms(offset);
            let (mut liveness, look_every) = match is_caller {
                true => (Liveness::of_caller(&TIMING, beat, now), ms(400)),
                false => (Liveness::of_callee(&TIMING, beat, now), ms(200)),
            };
            let mut received_at = now;
            for (wait, event) in events {
                now += ms(wait);
                match event {
                    0 => liveness.sent(now),
                    1 => { liveness.received(now); received_at = now; }
                    _ => {
                        let silent = liveness.is_silent(now);
                        prop_assert!(!silent || now - received_at >= TIMING.silent_after);
                        prop_assert!(liveness.due() <= now + look_every);
                        prop_assert!(silent || liveness.due() > now);
                    }
                }
            }
        }

        #[test]
        fn pauses_stay_in_bounds(randoms in prop::collection::vec(any::<u64>(), 1..20)) {
            let mut backoff = Backoff::new(&TIMING);
            let mut step = TIMING.redial_min;
            for random in randoms {
                let pause = backoff.pause(random);
                prop_assert!(step / 2 <= pause && pause <= step);
                step = (step * 2).min(TIMING.redial_max);
            }
            backoff.reset();
            prop_assert!(backoff.pause(0) <= TIMING.redial_min);
        }

        #[test]
        fn nodes_round_trip(nodes in prop::collection::vec(any::<u64>(), 0..20), odd in 1_usize..8) {
            let body = encode_nodes(nodes.iter().copied());
            let decoded = decode_nodes(&body);
            prop_assert_eq!(decoded.as_deref(), Some(nodes.as_slice()));
            prop_assert_eq!(decode_nodes(&[body.to_vec(), vec![0; odd]].concat()), None);
        }
    }

    #[test]
    fn too_many_nodes_are_no_list() {
        assert!(decode_nodes(&vec![0; NODES_MAX * 8]).is_some());
        assert!(decode_nodes(&vec![0; NODES_MAX * 8 + 8]).is_none());
    }

    #[test]
    fn a_log_line_is_repeated_only_after_a_while() {
        let (mut limit, start) = (LogLimit::default(), Instant::now());
        assert!(limit.allows("a", start));
        assert!(!limit.allows("a", start + ms(29_999)));
        assert!(limit.allows("b", start + ms(10_000)));
        assert!(limit.allows("a", start + ms(30_000)));
        let many = (0..1_000)
            .filter(|i| limit.allows(&i.to_string(), start + ms(30_000)))
            .count();
        assert_eq!(many, LogLimit::TEXTS_MAX - 2);
    }

    #[test]
    fn a_node_that_loses_us_for_a_moment_reaches_us_still() {
        let start = Instant::now();
        let mut back = WayBack::new(start);
        assert_eq!(back.reach(start + ms(4_999)), Reach::NotYet);
        assert_eq!(back.reach(start + ms(5_000)), Reach::No);
        back.said(false, start + ms(4_000));
        assert_eq!(back.reach(start + ms(5_000)), Reach::No, "nothing new");
        back.said(true, start + ms(6_000));
        assert_eq!(back.reach(start + ms(60_000)), Reach::Yes);
        back.said(false, start + ms(60_000));
        back.said(false, start + ms(64_000));
        assert_eq!(back.reach(start + ms(64_999)), Reach::Yes);
        assert_eq!(back.reach(start + ms(65_000)), Reach::No);
    }

    #[test]
    fn witnesses_are_counted() {
        let sighting = |node, sees: Option<&[NodeId]>| Sighting {
            node,
            sees: sees.map(Arc::from),
        };
        // Node 5 is down, node 4 is seen by us alone, node 3 has not spoken yet.
        let sightings = vec![
            sighting(2, Some(&[1, 3])),
            sighting(3, None),
            sighting(4, Some(&[1, 2, 3])),
        ];
        let view = View { node: 1, sightings };
        assert_eq!((view.seen_by(5), view.missed_by(5)), (0, 3));
        assert_eq!((view.seen_by(4), view.missed_by(4)), (1, 1));
        assert_eq!((view.seen_by(3), view.missed_by(3)), (3, 0));
        assert_eq!((view.seen_by(2), view.missed_by(2)), (2, 0));
        assert_eq!((view.seen_by(1), view.missed_by(1)), (2, 0));
    }
}
