//! A fair scheduler for agent jobs. No I/O, no tasks.
//!
//! Each agent has its own queue, so an unresponsive agent does not block other agents. A queue is round-robin
//! over channels and, within a channel, over users. A channel gets at most half of an agent's slots, so it
//! cannot block other channels, and a user who sends twenty commands does not block the next user.
//!
//! Invariants:
//! - An agent runs at most `concurrency` attempts.
//! - A channel uses at most half of them, rounded up, and at most [`ATTEMPTS_PER_CHANNEL_MAX`].
//! - If a channel has several slots, one user gets at most all but one of them.
//! - At most [`ATTEMPTS_MAX`] attempts on the node call external services. Other agents are exempt from this
//!   limit.
//! - At most [`WAITING_MAX`] jobs are queued per agent.
//! - A job has at most one running attempt and one queued attempt.

use std::collections::HashMap;
use std::collections::VecDeque;
use std::sync::Arc;

use uuid::Uuid;

/// The maximum number of concurrent attempts on a node that call an external service. Each holds a connection
/// and a reply buffer.
const ATTEMPTS_MAX: usize = 256;
/// The maximum number of concurrent attempts per agent and channel.
const ATTEMPTS_PER_CHANNEL_MAX: usize = 8;
/// The maximum number of queued jobs per agent, equal to the job limit of 16 channels. Further jobs are
/// rejected, and the store offers them again later.
pub const WAITING_MAX: usize = 4_096;

/// The queued and running jobs of all agents. `J` is the caller's payload for a job.
#[derive(Debug)]
pub struct Slots<J> {
    queues: Vec<Queue<J>>,
    /// The queue to check first. It rotates, so that no agent is starved.
    turn: usize,
    running: HashMap<Uuid, Running<J>>,
    running_outward: usize,
    /// The queued jobs of all agents.
    waiting: HashMap<Uuid, JobOrigin>,
}

/// The channel, user and agent under which a job is scheduled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JobOrigin {
    pub channel: Uuid,
    /// The author of the command.
    pub user: Arc<str>,
    /// The agent's index.
    pub agent: usize,
}

/// The limits and queued jobs of one agent.
#[derive(Debug)]
struct Queue<J> {
    /// The maximum number of concurrent attempts.
    concurrency: usize,
    /// Whether the agent calls an external service.
    is_external: bool,
    running: usize,
    /// The number of running attempts, by channel and user.
    running_in: HashMap<Uuid, HashMap<Arc<str>, usize>>,
    /// The users with queued jobs, by channel, in round-robin order.
    waiting: HashMap<Uuid, VecDeque<UserQueue<J>>>,
    /// The channels with queued jobs, in round-robin order.
    turns: VecDeque<Uuid>,
    waiting_count: usize,
}

/// One user's queued jobs in a channel. The queue is never empty.
#[derive(Debug)]
struct UserQueue<J> {
    name: Arc<str>,
    jobs: VecDeque<Waiting<J>>,
}

#[derive(Debug)]
struct Waiting<J> {
    job: Uuid,
    attempt: u32,
    kept: J,
}

#[derive(Debug)]
struct Running<J> {
    origin: JobOrigin,
    /// The running attempt's number. Set to zero on cancellation, so that any later offer counts as newer.
    attempt: u32,
    /// A newer attempt to enqueue when this one ends.
    then: Option<(u32, J)>,
}

impl<J> Slots<J> {
    /// Creates a scheduler. Each item gives an agent's concurrency limit and whether it calls an external
    /// service.
    pub fn new(agents: impl IntoIterator<Item = (usize, bool)>) -> Slots<J> {
        let queues = agents.into_iter().map(|(concurrency, is_external)| Queue {
            concurrency,
            is_external,
            running: 0,
            running_in: HashMap::new(),
            waiting: HashMap::new(),
            turns: VecDeque::new(),
            waiting_count: 0,
        });
        Slots {
            queues: queues.collect(),
            turn: 0,
            running: HashMap::new(),
            running_outward: 0,
            waiting: HashMap::new(),
        }
    }

    /// Enqueues an attempt, unless it is already running. If an earlier attempt of the job is running, the
    /// new one is enqueued when that one ends. Returns false if the queue is full.
    pub fn due(&mut self, job: Uuid, origin: JobOrigin, attempt: u32, kept: J) -> bool {
        if let Some(running) = self.running.get_mut(&job) {
            if attempt > running.attempt {
                running.then = Some((attempt, kept));
            }
            return true;
        }
        let waiting = Waiting { job, attempt, kept };
        let queue = &mut self.queues[origin.agent];
        if self.waiting.contains_key(&job) {
            // The attempt number or the payload may have changed.
            queue.replace(&origin, waiting);
            return true;
        }
        if queue.waiting_count >= WAITING_MAX {
            return false;
        }
        queue.push(&origin, waiting);
        self.waiting.insert(job, origin);
        true
    }

    /// Dequeues a runnable job and marks it as running. Picks the agent, channel and user in round-robin
    /// order, then takes that user's oldest job.
    pub fn next(&mut self) -> Option<(Uuid, J)> {
        let count = self.queues.len();
        let outward_may = self.running_outward < ATTEMPTS_MAX;
        for step in 0..count {
            let agent = (self.turn + step) % count;
            let queue = &mut self.queues[agent];
            if queue.is_external && !outward_may {
                continue;
            }
            if let Some((channel, user, waiting)) = queue.next() {
                self.turn = agent + 1;
                self.running_outward += usize::from(queue.is_external);
                let Waiting { job, attempt, kept } = waiting;
                self.waiting.remove(&job);
                let running = Running {
                    origin: JobOrigin {
                        channel,
                        user,
                        agent,
                    },
                    attempt,
                    then: None,
                };
                self.running.insert(job, running);
                return Some((job, kept));
            }
        }
        None
    }

    /// Frees a job's slot. Enqueues its next attempt if that became due in the meantime.
    pub fn ended(&mut self, job: Uuid) {
        let Some(running) = self.running.remove(&job) else {
            return;
        };
        let Running { origin, then, .. } = running;
        let queue = &mut self.queues[origin.agent];
        queue.ended(&origin);
        self.running_outward -= usize::from(queue.is_external);
        if let Some((attempt, kept)) = then {
            self.due(job, origin, attempt, kept);
        }
    }

    /// Removes a job from the queue. A running job is marked as cancelled, and keeps its slot until it ends.
    pub fn forget(&mut self, job: Uuid) {
        if let Some(running) = self.running.get_mut(&job) {
            (running.attempt, running.then) = (0, None);
        }
        if let Some(origin) = self.waiting.remove(&job) {
            self.queues[origin.agent].remove(&origin, job);
        }
    }

    /// Returns the number of running attempts of an agent.
    pub fn running_of(&self, agent: usize) -> usize {
        self.queues.get(agent).map_or(0, |queue| queue.running)
    }

    /// Returns the number of queued jobs.
    pub fn waiting(&self) -> usize {
        self.waiting.len()
    }
}

impl<J> Queue<J> {
    fn push(&mut self, origin: &JobOrigin, waiting: Waiting<J>) {
        let users = self.waiting.entry(origin.channel).or_default();
        if users.is_empty() {
            self.turns.push_back(origin.channel);
        }
        self.waiting_count += 1;
        match users.iter_mut().find(|user| user.name == origin.user) {
            Some(user) => user.jobs.push_back(waiting),
            None => users.push_back(UserQueue {
                name: Arc::clone(&origin.user),
                jobs: VecDeque::from([waiting]),
            }),
        }
    }

    fn replace(&mut self, origin: &JobOrigin, waiting: Waiting<J>) {
        let users = self.waiting.get_mut(&origin.channel).into_iter().flatten();
        let mut jobs = users.flat_map(|user| &mut user.jobs);
        if let Some(known) = jobs.find(|known| known.job == waiting.job) {
            *known = waiting;
        }
    }

    /// Dequeues the next runnable job, and moves its channel and user to the back of their queues.
    fn next(&mut self) -> Option<(Uuid, Arc<str>, Waiting<J>)> {
        if self.running >= self.concurrency {
            return None;
        }
        // Channels and users at their limit are skipped but keep their position. Each has a running attempt,
        // so the agent's concurrency bounds the number skipped.
        let (turn, at) = self.turns.iter().enumerate().find_map(|(turn, channel)| {
            let users = self.waiting.get(channel)?;
            let may = |user: &UserQueue<J>| self.may_run(channel, &user.name);
            Some((turn, users.iter().position(may)?))
        })?;
        let channel = self.turns.remove(turn)?;
        let users = self.waiting.get_mut(&channel)?;
        let mut user = users.remove(at)?;
        let waiting = user.jobs.pop_front()?;
        let name = Arc::clone(&user.name);
        if !user.jobs.is_empty() {
            users.push_back(user);
        }
        match users.is_empty() {
            true => drop(self.waiting.remove(&channel)),
            false => self.turns.push_back(channel),
        }
        self.waiting_count -= 1;
        self.running += 1;
        let running = self.running_in.entry(channel).or_default();
        *running.entry(Arc::clone(&name)).or_insert(0) += 1;
        Some((channel, name, waiting))
    }

    /// Returns true if both the channel and the user are below their limits.
    fn may_run(&self, channel: &Uuid, user: &str) -> bool {
        // Reserve half of the slots for other channels, unless there is only one slot.
        let of_channel = self.concurrency.div_ceil(2).min(ATTEMPTS_PER_CHANNEL_MAX);
        // Reserve one of the channel's slots for other users.
        let of_person = of_channel.saturating_sub(1).max(1);
        self.running_in.get(channel).is_none_or(|running| {
            running.values().sum::<usize>() < of_channel
                && running.get(user).is_none_or(|count| *count < of_person)
        })
    }

    fn ended(&mut self, origin: &JobOrigin) {
        self.running -= 1;
        let Some(running) = self.running_in.get_mut(&origin.channel) else {
            return;
        };
        if let Some(count) = running.get_mut(&origin.user) {
            *count -= 1;
        }
        running.retain(|_, count| *count > 0);
        if running.is_empty() {
            self.running_in.remove(&origin.channel);
        }
    }

    fn remove(&mut self, origin: &JobOrigin, job: Uuid) {
        let Some(users) = self.waiting.get_mut(&origin.channel) else {
            return;
        };
        for user in users.iter_mut() {
            let before = user.jobs.len();
            user.jobs.retain(|known| known.job != job);
            self.waiting_count -= before - user.jobs.len();
        }
        users.retain(|user| !user.jobs.is_empty());
        if users.is_empty() {
            self.waiting.remove(&origin.channel);
            self.turns.retain(|turn| *turn != origin.channel);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::HashSet;

    fn id(id: usize) -> Uuid {
        Uuid::from_u128(id as u128)
    }

    fn origin(channel: usize, agent: usize) -> JobOrigin {
        asked_by("ann", channel, agent)
    }

    fn asked_by(user: &str, channel: usize, agent: usize) -> JobOrigin {
        JobOrigin {
            channel: id(channel),
            user: user.into(),
            agent,
        }
    }

    /// All that may start now.
    fn started<J>(slots: &mut Slots<J>) -> Vec<Uuid> {
        std::iter::from_fn(|| slots.next())
            .map(|(job, _)| job)
            .collect()
    }

    #[test]
    fn an_agent_that_hangs_holds_up_only_itself() {
        let mut slots = Slots::new([(6, true), (2, true), (1, false)]);
        for job in 0..5 {
            assert!(slots.due(id(job), origin(1, 0), 1, ()));
        }
        slots.due(id(5), origin(1, 1), 1, ());
        slots.due(id(6), origin(1, 2), 1, ());
        let all = started(&mut slots);
        assert_eq!(all, [id(0), id(5), id(6), id(1)]);
        assert_eq!((slots.running_of(0), slots.waiting()), (2, 3));
        slots.ended(id(1));
        assert_eq!(slots.next(), Some((id(2), ())));
        assert_eq!(slots.next(), None);
    }

    #[test]
    fn a_queue_that_is_full_is_that_of_one_agent() {
        let mut slots = Slots::new([(1, true), (1, false)]);
        for job in 0..WAITING_MAX {
            assert!(slots.due(id(job), origin(job / 200, 0), 1, ()));
        }
        let more = id(WAITING_MAX);
        assert!(!slots.due(more, origin(0, 0), 1, ()), "there is no place");
        assert!(slots.due(id(7), origin(0, 0), 1, ()), "it has one");
        assert!(slots.due(more, origin(0, 1), 1, ()));
        assert_eq!(started(&mut slots), [id(0), more]);
    }

    #[test]
    fn one_channel_does_not_take_all() {
        let mut slots = Slots::new([(100, true), (5, false), (1, true)]);
        for job in 0..20 {
            slots.due(id(job), origin(job / 19, 0), 1, ());
            slots.due(id(100 + job), origin(job / 19, 1), 1, ());
            slots.due(id(200 + job), origin(job / 19, 2), 1, ());
        }
        started(&mut slots);
        let running = [0, 1, 2].map(|agent| slots.running_of(agent));
        assert_eq!(running, [ATTEMPTS_PER_CHANNEL_MAX - 1 + 1, 2 + 1, 1]);
        // What one person leaves of a channel is another's.
        for job in 300..320 {
            slots.due(id(job), asked_by("bea", 0, 0), 1, ());
        }
        started(&mut slots);
        assert_eq!(slots.running_of(0), ATTEMPTS_PER_CHANNEL_MAX + 1);
    }

    #[test]
    fn twenty_questions_of_one_hold_up_nobody_else() {
        for (concurrency, first, next) in [(8, &[0, 20, 1, 2][..], 3), (1, &[0], 20)] {
            let mut slots = Slots::new([(concurrency, true)]);
            for job in 0..20 {
                slots.due(id(job), origin(1, 0), 1, ());
            }
            slots.due(id(20), asked_by("bea", 1, 0), 1, ());
            let expected: Vec<Uuid> = first.iter().copied().map(id).collect();
            assert_eq!(started(&mut slots), expected);
            slots.ended(id(0));
            assert_eq!(started(&mut slots), [id(next)]);
        }
    }

    #[test]
    fn channels_take_turns() {
        let mut slots = Slots::new([(2, true)]);
        for job in 0..3 {
            slots.due(id(job), origin(1, 0), 1, ());
        }
        slots.due(id(3), origin(2, 0), 1, ());
        assert_eq!(started(&mut slots), [id(0), id(3)]);
        slots.due(id(4), origin(3, 0), 1, ());
        // It was the first one's turn before the third came, but its half is taken.
        slots.ended(id(3));
        assert_eq!(started(&mut slots), [id(4)]);
        slots.ended(id(0));
        assert_eq!(started(&mut slots), [id(1)]);
    }

    #[test]
    fn a_job_is_in_here_once() {
        let mut slots = Slots::new([(1, true)]);
        slots.due(id(1), origin(1, 0), 1, "first");
        slots.due(id(1), origin(1, 0), 1, "second");
        assert_eq!(slots.next(), Some((id(1), "second")));
        slots.due(id(1), origin(1, 0), 1, "third");
        assert_eq!(slots.waiting(), 0);
        slots.due(id(2), origin(1, 0), 1, "other");
        slots.forget(id(2));
        slots.ended(id(1));
        assert_eq!(slots.next(), None);
    }

    #[test]
    fn what_is_due_again_before_it_has_ended_is_not_forgotten() {
        let mut slots = Slots::new([(1, true)]);
        slots.due(id(1), origin(1, 0), 3, "the third");
        assert_eq!(slots.next(), Some((id(1), "the third")));
        assert!(slots.due(id(1), origin(1, 0), 2, "from a look before it"));
        assert!(slots.due(id(1), origin(1, 0), 4, "the fourth"));
        assert_eq!(slots.next(), None, "it runs");
        slots.ended(id(1));
        assert_eq!(slots.next(), Some((id(1), "the fourth")));
        // Given up, which takes a moment; meanwhile the leader is this node again.
        slots.forget(id(1));
        slots.due(id(1), origin(1, 0), 4, "the fourth was left");
        slots.ended(id(1));
        assert_eq!(slots.next(), Some((id(1), "the fourth was left")));
        slots.due(id(1), origin(1, 0), 5, "of a job that is over soon");
        slots.forget(id(1));
        slots.ended(id(1));
        assert_eq!(slots.next(), None);
    }

    #[derive(Debug, Clone, Copy)]
    enum SlotEvent {
        Due {
            job: usize,
            channel: usize,
            agent: usize,
            attempt: u32,
        },
        Next,
        Ended {
            job: usize,
        },
        Forget {
            job: usize,
        },
    }

    fn step() -> impl Strategy<Value = SlotEvent> {
        let due = (0..60_usize, 0..4_usize, 0..3_usize, 1..4_u32);
        let due = due.prop_map(|(job, channel, agent, attempt)| SlotEvent::Due {
            job,
            channel,
            agent,
            attempt,
        });
        prop_oneof![
            3 => due,
            3 => Just(SlotEvent::Next),
            2 => (0..60_usize).prop_map(|job| SlotEvent::Ended { job }),
            1 => (0..60_usize).prop_map(|job| SlotEvent::Forget { job }),
        ]
    }

    proptest! {
        #[test]
        fn the_bounds_hold(steps in prop::collection::vec(step(), 0..200)) {
            let concurrency = [10, 30, 3];
            let mut slots = Slots::new([(10, true), (30, true), (3, false)]);
            let mut running: HashMap<Uuid, JobOrigin> = HashMap::new();
            let mut places: HashMap<Uuid, JobOrigin> = HashMap::new();
            for step in steps {
                match step {
                    SlotEvent::Due { job, channel, agent, attempt } => {
                        let origin = asked_by(["ann", "bea", "cid"][job % 3], channel, agent);
                        let origin = places.entry(id(job)).or_insert(origin).clone();
                        prop_assert!(slots.due(id(job), origin, attempt, id(job)));
                    }
                    SlotEvent::Next => {
                        if let Some((job, kept)) = slots.next() {
                            prop_assert_eq!(job, kept);
                            prop_assert!(running.insert(job, places[&job].clone()).is_none());
                        }
                    }
                    SlotEvent::Ended { job } => {
                        slots.ended(id(job));
                        running.remove(&id(job));
                    }
                    SlotEvent::Forget { job } => slots.forget(id(job)),
                }
                for (agent, most) in concurrency.iter().enumerate() {
                    let of_agent = running.values().filter(|origin| origin.agent == agent);
                    let count = of_agent.clone().count();
                    prop_assert_eq!(count, slots.running_of(agent));
                    prop_assert!(count <= *most);
                    for channel in 0..4 {
                        let here = of_agent.clone().filter(|origin| origin.channel == id(channel));
                        let most = most.div_ceil(2).min(ATTEMPTS_PER_CHANNEL_MAX);
                        prop_assert!(here.clone().count() <= most);
                        let of_ann = here.filter(|origin| *origin.user == *"ann");
                        prop_assert!(of_ann.count() < most.max(2));
                    }
                }
                let waiting: usize = slots.queues.iter().map(|queue| queue.waiting_count).sum();
                prop_assert_eq!(slots.waiting(), waiting);
                for queue in &slots.queues {
                    prop_assert_eq!(queue.turns.len(), queue.waiting.len());
                    let users = queue.waiting.values().flatten();
                    let jobs: usize = users.map(|user| user.jobs.len()).sum();
                    prop_assert_eq!(jobs, queue.waiting_count);
                }
            }
            // Nobody is left behind: all that wait run in the end.
            for job in running.into_keys() {
                slots.ended(job);
            }
            while let Some((job, _)) = slots.next() {
                slots.ended(job);
            }
            prop_assert_eq!(slots.waiting(), 0);
        }

        /// What one agent is asked and how slow it is does not change what another one does.
        #[test]
        fn agents_are_nothing_to_each_other(steps in prop::collection::vec(step(), 0..150)) {
            let bounds = [(5, true), (2, true), (3, false)];
            let mut all = Slots::new(bounds);
            let mut alone = Slots::new(bounds);
            let mut running = [HashSet::new(), HashSet::new()];
            for step in steps {
                let [both, one] = &mut running;
                for (slots, running, is_alone) in [(&mut all, both, false), (&mut alone, one, true)] {
                    match step {
                        // Jobs of three agents, told apart by their numbers; the last never answers.
                        SlotEvent::Due { job, attempt, .. } if !is_alone || job % 3 != 2 => {
                            slots.due(id(job), origin(job / 3 % 4, job % 3), attempt, job);
                        }
                        SlotEvent::Ended { job } if job % 3 != 2 => {
                            slots.ended(id(job));
                            running.remove(&job);
                        }
                        SlotEvent::Forget { job } => slots.forget(id(job)),
                        SlotEvent::Due { .. } | SlotEvent::Ended { .. } | SlotEvent::Next => {}
                    }
                    while let Some((_, job)) = slots.next() {
                        running.insert(job);
                    }
                }
                let of_others: HashSet<_> =
                    running[0].iter().copied().filter(|job| job % 3 != 2).collect();
                prop_assert_eq!(&of_others, &running[1]);
            }
        }

        /// Between two turns of a channel every other one that waits has one.
        #[test]
        fn no_channel_is_passed_over(counts in prop::collection::vec(1..9_usize, 1..9)) {
            let mut slots = Slots::new([(1, true)]);
            for (channel, count) in counts.iter().enumerate() {
                for job in 0..*count {
                    slots.due(id(channel * 100 + job), origin(channel, 0), 1, channel);
                }
            }
            let mut left = counts.clone();
            while slots.waiting() > 0 {
                let mut round = Vec::new();
                for _ in 0..left.iter().filter(|left| **left > 0).count() {
                    let (job, channel) = slots.next().unwrap();
                    slots.ended(job);
                    left[channel] -= 1;
                    round.push(channel);
                }
                prop_assert!(round.is_sorted_by(|a, b| a < b), "{:?}", round);
            }
        }
    }
}
