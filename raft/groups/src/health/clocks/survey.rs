//! Decides which clocks to read, and which readings may change the cluster's time. Pure.
//!
//! Clocks are read at different times. A stale reading of a clock that has since been corrected could form a
//! majority with a clock that jumped later, although the two were never wrong at the same time. So every jump
//! starts a new *generation*. A reading is *confirmed* only if it was requested in the current generation and
//! agrees with the previous reading. All confirmed readings, and this node's clock, were therefore valid when
//! the generation started.

use std::collections::BTreeMap;

use accord_transport::NodeId;

use super::reading::Reading;

/// The smallest change in offset that counts as a jump. Smaller changes are drift or measurement error.
const JUMP_US: u64 = 500_000;
/// The maximum number of requests to one peer per period. It lets the nodes of a large cluster start one
/// after another, and bounds the traffic caused by a clock that keeps jumping.
const REQUESTS_MAX: u32 = 16;

#[derive(Debug, Default)]
pub struct ClockSamples {
    generation: u64,
    /// This node's offset after its last jump.
    own: i64,
    peers: BTreeMap<NodeId, PeerClock>,
}

#[derive(Clone, Copy, Debug)]
pub struct ClockRequest {
    pub node: NodeId,
    generation: u64,
}

#[derive(Clone, Copy, Debug)]
pub enum ClockResponse {
    Read(Reading),
    TimedOut,
    /// The link failed, or the peer's version does not support the request.
    Failed,
}

#[derive(Debug, Default)]
struct PeerClock {
    reading: Option<Reading>,
    /// The generation in which the reading was requested.
    generation: u64,
    is_asked: bool,
    /// The number of requests in the current period.
    requests: u32,
    last_answer: Option<ClockResponse>,
}

impl ClockSamples {
    /// Starts a new period, in which every peer is polled again.
    pub fn start_period(&mut self) {
        for peer in self.peers.values_mut() {
            peer.requests = 0;
        }
    }

    /// Records this node's offset and the live peers, and returns the requests to send now.
    pub fn poll(&mut self, own: i64, up: &[NodeId]) -> Vec<ClockRequest> {
        if own.abs_diff(self.own) > JUMP_US {
            self.own = own;
            self.generation += 1;
        }
        self.peers.retain(|node, _| up.contains(node));
        let (generation, knows_none) = (self.generation, self.readings().next().is_none());
        let mut requests = Vec::new();
        for &node in up {
            let peer = self.peers.entry(node).or_default();
            let needs_another = match peer.last_answer {
                Some(ClockResponse::Read(_)) => peer.generation != generation,
                // Retry: until it has read a peer's clock, this node uses its own clock unchecked.
                Some(ClockResponse::TimedOut) => knows_none,
                Some(ClockResponse::Failed) | None => false,
            };
            let is_due = peer.requests == 0 || needs_another && peer.requests < REQUESTS_MAX;
            if is_due && !peer.is_asked {
                peer.is_asked = true;
                peer.requests += 1;
                requests.push(ClockRequest { node, generation });
            }
        }
        requests
    }

    pub fn record(&mut self, request: ClockRequest, answer: ClockResponse) {
        let Some(peer) = self.peers.get_mut(&request.node) else {
            return;
        };
        peer.is_asked = false;
        peer.last_answer = Some(answer);
        let ClockResponse::Read(newer) = answer else {
            return;
        };
        // A first reading counts as a jump: the clock may have been set a moment ago.
        let has_jumped = |older: Reading| newer.off_us(older.offset_us()) > JUMP_US;
        if peer.reading.is_none_or(has_jumped) {
            self.generation += 1;
        }
        peer.reading = Some(peer.reading.map_or(newer, |older| older.refined_by(newer)));
        peer.generation = request.generation;
    }

    /// Returns each peer's latest reading, confirmed or not.
    pub fn readings(&self) -> impl Iterator<Item = (NodeId, Reading)> {
        let peers = self.peers.iter();
        peers.filter_map(|(node, peer)| Some((*node, peer.reading?)))
    }

    /// Returns the peers' offsets, substituting `agreed` for each unconfirmed one. Without an agreed offset,
    /// unconfirmed readings are used as they are.
    pub fn offsets(&self, agreed: Option<i64>) -> Vec<i64> {
        let offset = |peer: &PeerClock| {
            let offset = peer.reading?.offset_us();
            let substitute = agreed.filter(|_| peer.generation != self.generation);
            Some(substitute.unwrap_or(offset))
        };
        self.peers.values().filter_map(offset).collect()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::sample::Index;

    use super::super::judge::OffsetTracker;
    use super::super::judge::effective_offset;
    use super::*;

    const HOUR: i64 = 3_600_000_000;

    /// Node 0 and the clocks of its cluster. The true offset is 0.
    struct Cluster {
        clocks: Vec<i64>,
        survey: ClockSamples,
        judge: OffsetTracker,
        /// Questions in flight, each with the peer's offset once it has arrived there.
        in_flight: Vec<(ClockRequest, Option<i64>)>,
        answers: u32,
    }

    impl Cluster {
        fn new(nodes: usize) -> Cluster {
            let mut cluster = Cluster {
                clocks: vec![0; nodes],
                survey: ClockSamples::default(),
                judge: OffsetTracker::new(false),
                in_flight: Vec::new(),
                answers: 0,
            };
            cluster.run_period();
            cluster
        }

        fn poll(&mut self) {
            let up: Vec<_> = (1..self.clocks.len() as u64).collect();
            let requests = self.survey.poll(self.clocks[0], &up);
            self.in_flight
                .extend(requests.into_iter().map(|request| (request, None)));
            let offsets = self.survey.offsets(self.judge.agreed());
            self.judge.judge(self.clocks[0], &offsets, 0);
        }

        /// Moves a question to its peer, or its answer back.
        fn deliver(&mut self, index: usize) {
            match self.in_flight[index] {
                (request, None) => {
                    self.in_flight[index].1 = Some(self.clocks[request.node as usize]);
                }
                (_, Some(offset)) => {
                    self.answer(index, ClockResponse::Read(Reading::new(offset, 0, 0)))
                }
            }
        }

        fn answer(&mut self, index: usize, answer: ClockResponse) {
            self.survey.record(self.in_flight.remove(index).0, answer);
            self.answers += 1;
            self.poll();
        }

        fn run_period(&mut self) {
            self.survey.start_period();
            self.poll();
            while !self.in_flight.is_empty() {
                self.deliver(0);
            }
        }

        fn error(&self) -> i64 {
            effective_offset(self.clocks[0], self.judge.agreed())
        }
    }

    #[test]
    fn a_corrected_clock_forms_no_majority_with_one_that_jumps_later() {
        for (first, second) in [(1, 0), (0, 1), (1, 2), (2, 1)] {
            let mut cluster = Cluster::new(3);
            cluster.clocks[first] = HOUR;
            cluster.run_period();
            cluster.clocks.swap(first, second);
            cluster.survey.start_period();
            assert_eq!(cluster.error(), 0);
            cluster.poll();
            while !cluster.in_flight.is_empty() {
                cluster.deliver(0);
                assert_eq!(cluster.error(), 0, "{first}, then {second}");
            }
        }
    }

    #[test]
    fn the_time_follows_a_majority_that_is_set() {
        for clocks in [[HOUR, HOUR, HOUR], [HOUR, HOUR, 0], [0, HOUR, HOUR]] {
            let mut cluster = Cluster::new(3);
            cluster.clocks = clocks.to_vec();
            cluster.run_period();
            assert_eq!(cluster.error(), HOUR, "{clocks:?}");
        }
    }

    #[test]
    fn steady_clocks_are_read_once_a_period_and_erratic_ones_a_bounded_number_of_times() {
        let mut cluster = Cluster::new(3);
        cluster.answers = 0;
        cluster.run_period();
        assert_eq!(cluster.answers, 2);
        cluster.answers = 0;
        cluster.survey.start_period();
        cluster.poll();
        while !cluster.in_flight.is_empty() {
            cluster.clocks[1] += HOUR;
            cluster.deliver(0);
            assert!(cluster.answers <= 2 * REQUESTS_MAX);
        }
        assert_eq!(cluster.error(), 0);
    }

    #[test]
    fn a_node_that_knows_no_clock_repeats_a_question_that_timed_out() {
        for (answer, repeats) in [(ClockResponse::TimedOut, 1), (ClockResponse::Failed, 0)] {
            let mut survey = ClockSamples::default();
            let request = survey.poll(0, &[1])[0];
            survey.record(request, answer);
            assert_eq!(survey.poll(0, &[1]).len(), repeats, "{answer:?}");
        }
    }

    proptest! {
        /// The wrong clocks change while questions and answers are delayed or lost. Each jump has a size of its own:
        /// a clock that leaves a value and returns to it between two readings cannot be seen to have moved.
        #[test]
        fn the_time_is_right_while_a_minority_is_wrong_at_any_moment(
            nodes in prop_oneof![Just(3_usize), Just(5)],
            direction in prop_oneof![Just(1), Just(-1)],
            steps in proptest::collection::vec((0..12, any::<Index>()), 0..300),
        ) {
            let mut cluster = Cluster::new(nodes);
            let mut wrong = Vec::new();
            for (hours, (action, choice)) in (1..).zip(steps) {
                match (action, cluster.in_flight.len()) {
                    (0 | 1, _) => {
                        if wrong.len() == nodes / 2 {
                            cluster.clocks[wrong.remove(0)] = 0;
                        }
                        let node = choice.index(nodes);
                        wrong.push(node);
                        cluster.clocks[node] = direction * hours * HOUR;
                    }
                    (2, _) | (_, 0) => {
                        cluster.survey.start_period();
                        cluster.poll();
                    }
                    (3, count) => cluster.answer(choice.index(count), ClockResponse::TimedOut),
                    (_, count) => cluster.deliver(choice.index(count)),
                }
                prop_assert_eq!(cluster.error(), 0);
            }
        }
    }
}
