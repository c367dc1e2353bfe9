//! What is wrong with the links between nodes, and how often it showed.
//!
//! Several faults may be on at once: each adds its own rules, and a link suffers the worst of all
//! of them and of its own [`LinkProfile`]. A link is an ordered pair: what travels from the first
//! node to the second.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tokio::sync::watch;

use crate::rng::Rng;

/// What travels from the first node to the second.
pub type Link = (u64, u64);

/// The round trip and bandwidth between two nodes. The default adds no delay and no limit.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LinkProfile {
    pub round_trip: Duration,
    /// In each direction.
    pub bytes_per_s: Option<u64>,
}

impl LinkProfile {
    pub const fn round_trip_ms(ms: u64) -> Self {
        Self {
            round_trip: Duration::from_millis(ms),
            bytes_per_s: None,
        }
    }

    pub const fn mbit_per_s(self, mbit: u64) -> Self {
        Self {
            bytes_per_s: Some(mbit * 125_000),
            ..self
        }
    }

    /// The rule for each of the two directions.
    pub(crate) fn rule(self) -> Rule {
        Rule {
            delay: self.round_trip / 2,
            bytes_per_s: self.bytes_per_s,
            ..Rule::default()
        }
    }
}

/// What one link suffers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Rule {
    /// Nothing gets through. A proxy stalls, as TCP does while its segments are lost.
    pub cut: bool,
    /// A proxy ends connections and refuses new ones instead of stalling. Frames are just lost.
    pub reset: bool,
    pub loss_percent: u8,
    pub delay: Duration,
    /// Added to the delay, between nothing and this.
    pub jitter: Duration,
    /// The bandwidth that all connections of the link share.
    pub bytes_per_s: Option<u64>,
}

impl Rule {
    pub const CUT: Self = Self {
        cut: true,
        reset: false,
        loss_percent: 0,
        delay: Duration::ZERO,
        jitter: Duration::ZERO,
        bytes_per_s: None,
    };

    fn worst(self, other: Self) -> Self {
        Self {
            cut: self.cut || other.cut,
            reset: self.reset || other.reset,
            loss_percent: self.loss_percent.max(other.loss_percent),
            delay: self.delay.max(other.delay),
            jitter: self.jitter.max(other.jitter),
            bytes_per_s: self.bytes_per_s.into_iter().chain(other.bytes_per_s).min(),
        }
    }

    /// What happens to the next frame or chunk.
    pub fn fate(self, rng: &mut Rng) -> Fate {
        if self.cut || self.reset {
            return Fate::Cut;
        }
        if rng.below(100) < u64::from(self.loss_percent) {
            return Fate::Lost;
        }
        let jitter_us = u64::try_from(self.jitter.as_micros()).unwrap_or(u64::MAX - 1);
        let late = self.delay + Duration::from_micros(rng.below(jitter_us + 1));
        if late.is_zero() {
            Fate::Passes
        } else {
            Fate::Late(late)
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fate {
    Passes,
    Cut,
    Lost,
    Late(Duration),
}

/// How many frames (of a switch) or chunks (of a proxy) had which fate.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counts {
    pub passed: u64,
    pub cut: u64,
    pub lost: u64,
    pub late: u64,
    /// Bytes that were sent into the link.
    pub bytes: u64,
}

#[derive(Debug, Default)]
struct Counters {
    passed: AtomicU64,
    cut: AtomicU64,
    lost: AtomicU64,
    late: AtomicU64,
    bytes: AtomicU64,
}

/// Names a fault's rules until it takes them away.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct RuleId(u64);

#[derive(Debug, Default)]
struct Active {
    next: u64,
    rules: BTreeMap<RuleId, Vec<(Link, Rule)>>,
    /// Not faults: healing leaves them.
    profiles: BTreeMap<Link, LinkProfile>,
    /// When a link of limited bandwidth will have sent all that it was given.
    idle_at: BTreeMap<Link, Instant>,
}

/// The rules of all links among nodes 1 to `nodes`.
#[derive(Debug)]
pub struct Rules {
    nodes: u64,
    active: Mutex<Active>,
    counters: Vec<Counters>,
    /// Rises with every change, so that what was held back by a rule notices its end.
    version: watch::Sender<u64>,
}

impl Rules {
    pub fn new(nodes: u64) -> Self {
        Self {
            nodes,
            active: Mutex::default(),
            counters: (0..nodes * nodes).map(|_| Counters::default()).collect(),
            version: watch::Sender::new(0),
        }
    }

    pub fn add(&self, rules: Vec<(Link, Rule)>) -> RuleId {
        let id = {
            let mut active = self.active();
            active.next += 1;
            let id = RuleId(active.next);
            active.rules.insert(id, rules);
            id
        };
        self.version.send_modify(|version| *version += 1);
        id
    }

    /// Taking away what is gone already is no error.
    pub fn remove(&self, id: RuleId) {
        self.active().rules.remove(&id);
        self.version.send_modify(|version| *version += 1);
    }

    pub fn clear(&self) {
        self.active().rules.clear();
        self.version.send_modify(|version| *version += 1);
    }

    pub fn set_profile(&self, link: Link, profile: LinkProfile) {
        self.active().profiles.insert(link, profile);
    }

    pub fn of(&self, link: Link) -> Rule {
        let active = self.active();
        let profile = active.profiles.get(&link).copied().unwrap_or_default();
        active
            .rules
            .values()
            .flatten()
            .filter(|(of, _)| *of == link)
            .fold(profile.rule(), |worst, (_, rule)| worst.worst(*rule))
    }

    /// Queues and counts `bytes`. Returns when the last of them will have left the sender; the
    /// link's delay comes on top.
    pub fn transmit(&self, link: Link, bytes: usize, now: Instant) -> Instant {
        if let Some(counters) = self.counters(link) {
            counters.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        }
        let Some(bytes_per_s) = self.of(link).bytes_per_s else {
            return now;
        };
        let takes = Duration::from_secs_f64(bytes as f64 / bytes_per_s.max(1) as f64);
        let mut active = self.active();
        let idle_at = active.idle_at.entry(link).or_insert(now);
        *idle_at = now.max(*idle_at) + takes;
        *idle_at
    }

    /// How long the link needs to send what is queued.
    pub fn backlog(&self, link: Link, now: Instant) -> Duration {
        let idle_at = self.active().idle_at.get(&link).copied();
        idle_at.map_or(Duration::ZERO, |at| at.saturating_duration_since(now))
    }

    /// Whether all links are whole.
    pub fn are_none(&self) -> bool {
        self.active().rules.is_empty()
    }

    /// Reports every change from now on.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.version.subscribe()
    }

    pub fn count(&self, link: Link, fate: Fate) {
        let Some(counters) = self.counters(link) else {
            return;
        };
        let counter = match fate {
            Fate::Passes => &counters.passed,
            Fate::Cut => &counters.cut,
            Fate::Lost => &counters.lost,
            Fate::Late(_) => &counters.late,
        };
        counter.fetch_add(1, Ordering::Relaxed);
    }

    /// The sum over these links, since the beginning.
    pub fn counts(&self, links: &[Link]) -> Counts {
        let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        links.iter().filter_map(|link| self.counters(*link)).fold(
            Counts::default(),
            |sum, counters| Counts {
                passed: sum.passed + load(&counters.passed),
                cut: sum.cut + load(&counters.cut),
                lost: sum.lost + load(&counters.lost),
                late: sum.late + load(&counters.late),
                bytes: sum.bytes + load(&counters.bytes),
            },
        )
    }

    /// Every ordered pair of different nodes.
    pub fn links(&self) -> Vec<Link> {
        let nodes = 1..=self.nodes;
        nodes
            .clone()
            .flat_map(|from| nodes.clone().map(move |to| (from, to)))
            .filter(|(from, to)| from != to)
            .collect()
    }

    /// The links from and to `node`.
    pub fn links_of(&self, node: u64) -> Vec<Link> {
        let mut links = self.links();
        links.retain(|(from, to)| *from == node || *to == node);
        links
    }

    fn counters(&self, (from, to): Link) -> Option<&Counters> {
        let known = |node: u64| (1..=self.nodes).contains(&node);
        if !known(from) || !known(to) {
            return None;
        }
        let place = (from - 1) * self.nodes + (to - 1);
        self.counters.get(usize::try_from(place).ok()?)
    }

    /// Each change of the rules is one call, so a panic leaves none half done.
    fn active(&self) -> MutexGuard<'_, Active> {
        self.active.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn loss(percent: u8) -> Rule {
        Rule {
            loss_percent: percent,
            ..Rule::default()
        }
    }

    #[test]
    fn a_link_suffers_the_worst_of_all_faults_until_each_ends() {
        let rules = Rules::new(3);
        let changes = rules.changes();
        let loss = rules.add(vec![((1, 2), loss(30)), ((2, 1), loss(10))]);
        let cut = rules.add(vec![((1, 2), Rule::CUT)]);
        assert!(rules.of((1, 2)).cut && rules.of((1, 2)).loss_percent == 30);
        assert!(!rules.of((2, 1)).cut);
        rules.remove(loss);
        assert_eq!(rules.of((1, 2)), Rule::CUT);
        rules.remove(cut);
        rules.remove(cut);
        assert_eq!(rules.of((1, 2)), Rule::default());
        assert!(changes.has_changed().unwrap());
        rules.add(vec![((3, 1), Rule::CUT)]);
        rules.clear();
        assert_eq!(rules.of((3, 1)), Rule::default());
    }

    #[test]
    fn fates_follow_the_rule() {
        let mut rng = Rng::new(5);
        assert_eq!(Rule::CUT.fate(&mut rng), Fate::Cut);
        assert_eq!(Rule::default().fate(&mut rng), Fate::Passes);
        let lost = (0..1000)
            .filter(|_| loss(30).fate(&mut rng) == Fate::Lost)
            .count();
        assert!((200..400).contains(&lost), "{lost}");
        let slow = Rule {
            delay: Duration::from_millis(20),
            jitter: Duration::from_millis(5),
            ..Rule::default()
        };
        for _ in 0..100 {
            let Fate::Late(late) = slow.fate(&mut rng) else {
                panic!("a delay that is not");
            };
            assert!((20..=25).contains(&late.as_millis()), "{late:?}");
        }
    }

    #[test]
    fn bytes_queue_at_the_lowest_bandwidth_and_a_profile_outlasts_faults() {
        let (rules, now, second) = (Rules::new(2), Instant::now(), Duration::from_secs(1));
        let mbit = |mbit| LinkProfile::default().mbit_per_s(mbit);
        rules.set_profile((1, 2), mbit(8));
        assert_eq!(rules.transmit((1, 2), 1_000_000, now), now + second);
        rules.add(vec![((1, 2), mbit(4).rule())]);
        assert_eq!(rules.transmit((1, 2), 1_000_000, now), now + second * 3);
        assert_eq!(rules.backlog((1, 2), now + second), second * 2);
        assert_eq!(rules.transmit((2, 1), 7, now), now);
        assert_eq!(rules.counts(&rules.links()).bytes, 2_000_007);
        rules.clear();
        let later = now + second * 10;
        assert_eq!(rules.transmit((1, 2), 1_000_000, later), later + second);
    }

    #[test]
    fn counts_are_kept_by_link() {
        let rules = Rules::new(2);
        rules.count((1, 2), Fate::Cut);
        rules.count((1, 2), Fate::Late(Duration::ZERO));
        rules.count((2, 1), Fate::Lost);
        rules.count((7, 1), Fate::Lost);
        assert_eq!(rules.links(), [(1, 2), (2, 1)]);
        let one = rules.counts(&[(1, 2)]);
        assert_eq!((one.cut, one.late, one.lost, one.passed), (1, 1, 0, 0));
        assert_eq!(rules.counts(&rules.links()).lost, 1);
    }
}
