//! A fair scheduler for agent jobs. No I/O, no tasks.
//!
//! Each agent has its own queue, so an unresponsive agent does not block other agents. A job passes two stages. Its
//! channel *offers* it when the channel and the user are below their limits, and its users take turns at that. The
//! agent's [`Ledger`] then shares the slots between servers and users, and its [`Reserve`] keeps some free.
//!
//! Invariants:
//! - An agent runs at most `concurrency` attempts. A server that is its only user can have them all.
//! - A channel uses at most half of them, rounded up, and at most [`ATTEMPTS_PER_CHANNEL_MAX`].
//! - If a channel has several slots, one user gets at most all but one of them.
//! - The attempts on the node that call external services share [`ATTEMPTS_MAX`]. Other agents are exempt from this
//!   limit.
//! - The queued jobs of an agent share [`WAITING_MAX`].
//! - A job has at most one running attempt and one queued attempt.

use std::collections::HashMap;
use std::collections::VecDeque;
use std::sync::Arc;

use accord_raft::Ledger;
use accord_raft::Share;
use accord_raft::Ticket;
use accord_raft::capacity_for_one_user;
use tokio::time::Instant;
use uuid::Uuid;

use super::reserve::Reserve;

/// The maximum number of concurrent attempts on a node that call an external service. Each holds a connection
/// and a reply buffer.
const ATTEMPTS_MAX: usize = 256;
/// The maximum number of concurrent attempts per agent and channel.
const ATTEMPTS_PER_CHANNEL_MAX: usize = 8;
/// The number of jobs that one user can queue for an agent, equal to the job limit of 16 channels. Other users and
/// servers have a quarter as many places again. Further jobs are rejected, and the store offers them again later.
pub const WAITING_MAX: usize = 4_096;

/// The queued and running jobs of all agents. `J` is the caller's payload for a job.
#[derive(Debug)]
pub struct Slots<J> {
    queues: Vec<Queue>,
    /// The queue to check first. It rotates, so that no agent is starved.
    turn: usize,
    running: HashMap<Uuid, Running<J>>,
    /// The running attempts that call external services.
    outward: Ledger<()>,
    outward_reserve: Reserve,
    /// The queued jobs of all agents.
    waiting: HashMap<Uuid, Waiting<J>>,
}

/// The server, channel, user and agent under which a job is scheduled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JobOrigin {
    pub server: Uuid,
    pub channel: Uuid,
    /// The author of the command.
    pub user: Arc<str>,
    /// The agent's index.
    pub agent: usize,
}

/// The limits and queued jobs of one agent.
#[derive(Debug)]
struct Queue {
    /// The running attempts, and the jobs that channels have offered.
    slots: Ledger<Uuid>,
    reserve: Reserve,
    /// The places of all queued jobs.
    places: Ledger<()>,
    /// Whether the agent calls an external service.
    is_external: bool,
    channels: HashMap<Uuid, ChannelJobs>,
    /// The channels that may have more jobs to offer.
    changed: Vec<Uuid>,
}

/// One agent's jobs in one channel.
#[derive(Debug, Default)]
struct ChannelJobs {
    /// The author of each job that is offered or running.
    active: Vec<Arc<str>>,
    /// The other jobs by user, in round-robin order. No user's queue is empty.
    backlog: VecDeque<(Arc<str>, VecDeque<Uuid>)>,
    is_changed: bool,
}

#[derive(Debug)]
struct Waiting<J> {
    origin: JobOrigin,
    attempt: u32,
    kept: J,
    /// Set once the channel has offered the job.
    ticket: Option<Ticket>,
}

#[derive(Debug)]
struct Running<J> {
    origin: JobOrigin,
    /// The running attempt's number. Set to zero on cancellation, so that any later offer counts as newer.
    attempt: u32,
    /// A newer attempt to enqueue when this one ends.
    then: Option<(u32, J)>,
}

impl JobOrigin {
    fn share(&self) -> Share {
        Share::of_server(Some(self.server.as_bytes())).with_user(&*self.user)
    }
}

impl<J> Slots<J> {
    /// Creates a scheduler. Each item gives an agent's concurrency limit and whether it calls an external
    /// service.
    pub fn new(agents: impl IntoIterator<Item = (usize, bool)>) -> Slots<J> {
        let queues = agents.into_iter().map(|(concurrency, is_external)| Queue {
            slots: Ledger::new(concurrency),
            reserve: Reserve::default(),
            places: Ledger::new(capacity_for_one_user(WAITING_MAX)),
            is_external,
            channels: HashMap::new(),
            changed: Vec::new(),
        });
        Slots {
            queues: queues.collect(),
            turn: 0,
            running: HashMap::new(),
            outward: Ledger::new(ATTEMPTS_MAX),
            outward_reserve: Reserve::default(),
            waiting: HashMap::new(),
        }
    }

    /// Enqueues an attempt, unless it is already running. If an earlier attempt of the job is running, the
    /// new one is enqueued when that one ends. Returns false if the job's share of the queue is full.
    pub fn due(&mut self, job: Uuid, origin: JobOrigin, attempt: u32, kept: J) -> bool {
        if let Some(running) = self.running.get_mut(&job) {
            if attempt > running.attempt {
                running.then = Some((attempt, kept));
            }
            return true;
        }
        if let Some(waiting) = self.waiting.get_mut(&job) {
            // The attempt number or the payload may have changed.
            (waiting.attempt, waiting.kept) = (attempt, kept);
            return true;
        }
        let queue = &mut self.queues[origin.agent];
        if !queue.places.allows(origin.share(), 0, 1) {
            return false;
        }
        queue.places.resize(origin.share(), 0, 1);
        queue.change(origin.channel).push(&origin.user, job);
        let waiting = Waiting {
            origin,
            attempt,
            kept,
            ticket: None,
        };
        self.waiting.insert(job, waiting);
        true
    }

    /// Dequeues a runnable job and marks it as running. Picks the agent in round-robin order, and then the server and
    /// the user that hold the fewest of its slots.
    pub fn next(&mut self, now: Instant) -> Option<(Uuid, J)> {
        let count = self.queues.len();
        for agent in (self.turn..self.turn + count).map(|turn| turn % count) {
            for server in self.queues[agent].offer(&mut self.waiting) {
                self.record_use(agent, server, now);
            }
            let Some(share) = self.next_share(&self.queues[agent], now) else {
                continue;
            };
            let job = self.queues[agent].slots.grant_to(share)?;
            let waiting = self.waiting.remove(&job)?;
            self.record_use(agent, waiting.origin.server, now);
            let queue = &mut self.queues[agent];
            queue.places.resize(share, 1, 0);
            self.outward.resize(share, 0, queue.is_external.into());
            let running = Running {
                origin: waiting.origin,
                attempt: waiting.attempt,
                then: None,
            };
            self.running.insert(job, running);
            self.turn = agent + 1;
            return Some((job, waiting.kept));
        }
        None
    }

    /// Frees a job's slot. Enqueues its next attempt if that became due in the meantime.
    pub fn ended(&mut self, job: Uuid) {
        let Some(running) = self.running.remove(&job) else {
            return;
        };
        let Running { origin, then, .. } = running;
        let (queue, share) = (&mut self.queues[origin.agent], origin.share());
        queue.slots.resize(share, 1, 0);
        queue.change(origin.channel).deactivate(&origin.user);
        self.outward.resize(share, queue.is_external.into(), 0);
        if let Some((attempt, kept)) = then {
            self.due(job, origin, attempt, kept);
        }
    }

    /// Removes a job from the queue. A running job is marked as cancelled, and keeps its slot until it ends.
    pub fn forget(&mut self, job: Uuid) {
        if let Some(running) = self.running.get_mut(&job) {
            (running.attempt, running.then) = (0, None);
        }
        let Some(Waiting { origin, ticket, .. }) = self.waiting.remove(&job) else {
            return;
        };
        let queue = &mut self.queues[origin.agent];
        queue.places.resize(origin.share(), 1, 0);
        match ticket {
            Some(ticket) => {
                queue.slots.cancel(ticket);
                queue.change(origin.channel).deactivate(&origin.user);
            }
            None => queue.change(origin.channel).remove(job),
        }
    }

    /// Returns the number of running attempts of an agent.
    pub fn running_of(&self, agent: usize) -> usize {
        self.queues.get(agent).map_or(0, |it| it.slots.taken())
    }

    /// Returns the number of queued jobs.
    pub fn waiting(&self) -> usize {
        self.waiting.len()
    }

    /// Returns the share that gets an agent's next slot. It passes over the servers that have used up their part of
    /// [`ATTEMPTS_MAX`]. They are few, because each holds several of those attempts.
    fn next_share(&self, queue: &Queue, now: Instant) -> Option<Share> {
        if queue.slots.taken() >= queue.slots.capacity()
            || queue.is_external && self.outward.taken() >= ATTEMPTS_MAX
        {
            return None;
        }
        (queue.slots.first_shares())
            .take_while(|share| queue.reserve.admits(&queue.slots, *share, now))
            .find(|share| {
                !queue.is_external || self.outward_reserve.admits(&self.outward, *share, now)
            })
    }

    fn record_use(&mut self, agent: usize, server: Uuid, now: Instant) {
        let queue = &mut self.queues[agent];
        queue.reserve.record_use(server, now);
        if queue.is_external {
            self.outward_reserve.record_use(server, now);
        }
    }
}

impl Queue {
    /// Returns a channel's jobs, and notes that it may have more to offer afterwards.
    fn change(&mut self, channel: Uuid) -> &mut ChannelJobs {
        let jobs = self.channels.entry(channel).or_default();
        if !std::mem::replace(&mut jobs.is_changed, true) {
            self.changed.push(channel);
        }
        jobs
    }

    /// Lets the changed channels offer jobs up to their limits, and forgets those that have none left. Returns the
    /// servers of the offered jobs.
    fn offer<J>(&mut self, waiting: &mut HashMap<Uuid, Waiting<J>>) -> Vec<Uuid> {
        let mut servers = Vec::new();
        // Reserve half of the slots for other channels, unless there is only one slot.
        let active_max = (self.slots.capacity().div_ceil(2)).min(ATTEMPTS_PER_CHANNEL_MAX);
        for channel in self.changed.drain(..) {
            let Some(jobs) = self.channels.get_mut(&channel) else {
                continue;
            };
            jobs.is_changed = false;
            while let Some(job) = jobs.activate(active_max) {
                if let Some(waiting) = waiting.get_mut(&job) {
                    waiting.ticket = Some(self.slots.enqueue(waiting.origin.share(), 1, job));
                    servers.push(waiting.origin.server);
                }
            }
            if jobs.active.is_empty() {
                self.channels.remove(&channel);
            }
        }
        servers
    }
}

impl ChannelJobs {
    fn push(&mut self, user: &Arc<str>, job: Uuid) {
        match self.backlog.iter_mut().find(|(name, _)| name == user) {
            Some((_, jobs)) => jobs.push_back(job),
            None => self.backlog.push_back((Arc::clone(user), [job].into())),
        }
    }

    /// Takes the oldest job of the next user who is below the limit, and moves that user to the back.
    fn activate(&mut self, active_max: usize) -> Option<Uuid> {
        if self.active.len() >= active_max {
            return None;
        }
        // Reserve one of the channel's slots for other users.
        let of_user_max = active_max.saturating_sub(1).max(1);
        let count = |user| self.active.iter().filter(|name| *name == user).count();
        let mut users = self.backlog.iter();
        let place = users.position(|(user, _)| count(user) < of_user_max)?;
        let (user, mut jobs) = self.backlog.remove(place)?;
        let job = jobs.pop_front();
        self.active.push(Arc::clone(&user));
        if !jobs.is_empty() {
            self.backlog.push_back((user, jobs));
        }
        job
    }

    fn deactivate(&mut self, user: &str) {
        if let Some(place) = self.active.iter().position(|name| **name == *user) {
            self.active.swap_remove(place);
        }
    }

    fn remove(&mut self, job: Uuid) {
        self.backlog.retain_mut(|(_, jobs)| {
            jobs.retain(|known| *known != job);
            !jobs.is_empty()
        });
    }
}

#[cfg(test)]
mod tests {
    use super::super::reserve::RESERVE_DURATION;
    use super::*;
    use proptest::prelude::*;
    use std::collections::HashSet;
    use std::ops::Range;

    fn id(id: usize) -> Uuid {
        Uuid::from_u128(id as u128)
    }

    fn origin(channel: usize, agent: usize) -> JobOrigin {
        asked_by("ann", channel, agent)
    }

    fn asked_by(user: &str, channel: usize, agent: usize) -> JobOrigin {
        JobOrigin {
            server: id(1),
            channel: id(channel),
            user: user.into(),
            agent,
        }
    }

    /// All that may start now.
    fn started<J>(slots: &mut Slots<J>) -> Vec<Uuid> {
        started_at(slots, Instant::now())
    }

    fn started_at<J>(slots: &mut Slots<J>, now: Instant) -> Vec<Uuid> {
        std::iter::from_fn(|| slots.next(now))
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
        assert_eq!(slots.next(Instant::now()), Some((id(2), ())));
        assert_eq!(slots.next(Instant::now()), None);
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

    /// Queues jobs of one user in a server, each in a channel of its own.
    fn queue_jobs(slots: &mut Slots<()>, server: usize, agent: usize, jobs: Range<usize>) {
        for job in jobs {
            let origin = JobOrigin {
                server: id(server),
                ..origin(job, agent)
            };
            assert!(slots.due(id(job), origin, 1, ()));
        }
    }

    #[test]
    fn a_lone_server_gets_every_slot_and_another_gets_the_first_that_ends() {
        for concurrency in [1, 8, 100, ATTEMPTS_MAX] {
            let mut slots = Slots::new([(concurrency, true)]);
            queue_jobs(&mut slots, 1, 0, 0..WAITING_MAX);
            assert_eq!(started(&mut slots).len(), concurrency);
            queue_jobs(&mut slots, 2, 0, 10_000..10_001);
            assert!(started(&mut slots).is_empty());
            slots.ended(id(0));
            assert_eq!(started(&mut slots), [id(10_000)]);
        }
    }

    #[test]
    fn a_slot_stays_free_while_another_server_uses_the_agent() {
        let (mut slots, start) = (Slots::new([(8, true), (8, true)]), Instant::now());
        queue_jobs(&mut slots, 2, 0, 100..101);
        assert_eq!(started_at(&mut slots, start), [id(100)]);
        slots.ended(id(100));
        queue_jobs(&mut slots, 1, 0, 0..20);
        queue_jobs(&mut slots, 1, 1, 20..40);
        started_at(&mut slots, start);
        assert_eq!([0, 1].map(|agent| slots.running_of(agent)), [7, 8]);

        let later = start + RESERVE_DURATION / 2;
        queue_jobs(&mut slots, 2, 0, 101..102);
        assert_eq!(started_at(&mut slots, later), [id(101)]);
        slots.ended(id(101));
        slots.ended(id(0));
        assert_eq!(started_at(&mut slots, later), [id(7)]);
        assert!(started_at(&mut slots, start + RESERVE_DURATION).is_empty());
        assert_eq!(started_at(&mut slots, later + RESERVE_DURATION), [id(8)]);
    }

    #[test]
    fn a_server_at_its_limit_of_external_calls_blocks_no_other_server() {
        let mut slots = Slots::new([(ATTEMPTS_MAX, true), (8, true)]);
        queue_jobs(&mut slots, 2, 1, 1_000..1_002);
        assert_eq!(started(&mut slots).len(), 2);
        queue_jobs(&mut slots, 1, 0, 0..ATTEMPTS_MAX);
        assert!(started(&mut slots).len() < ATTEMPTS_MAX - 8);
        // Server 1 is first in the second agent's queue, because it holds none of that agent's slots.
        queue_jobs(&mut slots, 1, 1, 500..501);
        queue_jobs(&mut slots, 2, 1, 1_002..1_003);
        assert_eq!(started(&mut slots), [id(1_002)]);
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
        assert_eq!(slots.next(Instant::now()), Some((id(1), "second")));
        slots.due(id(1), origin(1, 0), 1, "third");
        assert_eq!(slots.waiting(), 0);
        slots.due(id(2), origin(1, 0), 1, "other");
        slots.forget(id(2));
        slots.ended(id(1));
        assert_eq!(slots.next(Instant::now()), None);
    }

    #[test]
    fn what_is_due_again_before_it_has_ended_is_not_forgotten() {
        let mut slots = Slots::new([(1, true)]);
        slots.due(id(1), origin(1, 0), 3, "the third");
        assert_eq!(slots.next(Instant::now()), Some((id(1), "the third")));
        assert!(slots.due(id(1), origin(1, 0), 2, "from a look before it"));
        assert!(slots.due(id(1), origin(1, 0), 4, "the fourth"));
        assert_eq!(slots.next(Instant::now()), None, "it runs");
        slots.ended(id(1));
        assert_eq!(slots.next(Instant::now()), Some((id(1), "the fourth")));
        // Given up, which takes a moment; meanwhile the leader is this node again.
        slots.forget(id(1));
        slots.due(id(1), origin(1, 0), 4, "the fourth was left");
        slots.ended(id(1));
        assert_eq!(
            slots.next(Instant::now()),
            Some((id(1), "the fourth was left"))
        );
        slots.due(id(1), origin(1, 0), 5, "of a job that is over soon");
        slots.forget(id(1));
        slots.ended(id(1));
        assert_eq!(slots.next(Instant::now()), None);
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
                        if let Some((job, kept)) = slots.next(Instant::now()) {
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
                let waiting: usize = slots.queues.iter().map(|queue| queue.places.taken()).sum();
                prop_assert_eq!(slots.waiting(), waiting);
            }
            // Nobody is left behind: all that wait run in the end.
            for job in running.into_keys() {
                slots.ended(job);
            }
            while let Some((job, _)) = slots.next(Instant::now()) {
                slots.ended(job);
            }
            prop_assert_eq!((slots.waiting(), slots.outward.taken()), (0, 0));
            prop_assert!(slots.queues.iter().all(|queue| queue.channels.is_empty()));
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
                    while let Some((_, job)) = slots.next(Instant::now()) {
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
                    let (job, channel) = slots.next(Instant::now()).unwrap();
                    slots.ended(job);
                    left[channel] -= 1;
                    round.push(channel);
                }
                prop_assert!(round.is_sorted_by(|a, b| a < b), "{:?}", round);
            }
        }
    }
}
