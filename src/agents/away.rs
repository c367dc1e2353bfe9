//! Agents that cannot be reached, and the jobs that wait for them. No I/O, no tasks.
//!
//! A job that found nobody holds no slot and has spent no attempt; it tries to connect again after a pause.
//!
//! Invariants: at most [`JOBS_MAX`] jobs are here; a channel is notified once that an agent is away, and not at once:
//! an operator who restarts a server need not explain it to everybody.

use std::collections::HashMap;
use std::collections::HashSet;
use std::time::Duration;

use tokio::time::Instant;
use uuid::Uuid;

use super::slots::WAITING_MAX;

/// As many as may wait for the slots of one agent. Others are refused, and offered again.
const JOBS_MAX: usize = WAITING_MAX;
/// Most channels that are remembered as notified. Beyond them a channel may be notified again.
const NOTIFIED_MAX: usize = 4 * JOBS_MAX;

/// See the module; `J` is what is kept of a job.
#[derive(Debug)]
pub struct Away<J> {
    /// By the agents' places among all; `None` for those that were there the last time.
    outages: Vec<Option<Outage>>,
    jobs: HashMap<Uuid, (usize, J)>,
}

#[derive(Debug)]
struct Outage {
    since: Instant,
    notified: HashSet<Uuid>,
}

/// What there is to say when nobody could be reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Audience {
    /// It is the first time: those who look after the agent.
    Operators,
    /// People in the channel.
    Channel,
    Nobody,
}

impl<J> Away<J> {
    pub fn new(agents: usize) -> Away<J> {
        Away {
            outages: std::iter::repeat_with(|| None).take(agents).collect(),
            jobs: HashMap::new(),
        }
    }

    /// An agent could not be reached for a job of this channel, which is notified after so long.
    pub fn missed(
        &mut self,
        agent: usize,
        channel: Uuid,
        notify_after: Duration,
        now: Instant,
    ) -> Audience {
        let Some(outage) = &mut self.outages[agent] else {
            self.outages[agent] = Some(Outage {
                since: now,
                notified: HashSet::new(),
            });
            return Audience::Operators;
        };
        if now.duration_since(outage.since) < notify_after {
            return Audience::Nobody;
        }
        if outage.notified.len() >= NOTIFIED_MAX {
            outage.notified.clear();
        }
        match outage.notified.insert(channel) {
            true => Audience::Channel,
            false => Audience::Nobody,
        }
    }

    /// An agent was reached. True if it had been away.
    pub fn met(&mut self, agent: usize) -> bool {
        self.outages[agent].take().is_some()
    }

    /// A job waits from now on. False if there is no place for it.
    pub fn wait(&mut self, job: Uuid, agent: usize, kept: J) -> bool {
        let has_place = self.jobs.len() < JOBS_MAX;
        if has_place {
            self.jobs.insert(job, (agent, kept));
        }
        has_place
    }

    pub fn has(&self, job: Uuid) -> bool {
        self.jobs.contains_key(&job)
    }

    /// A job waits no longer, if it did.
    pub fn take(&mut self, job: Uuid) -> Option<J> {
        self.jobs.remove(&job).map(|(_, kept)| kept)
    }

    /// How many jobs wait for an agent.
    pub fn waiting_for(&self, agent: usize) -> usize {
        self.jobs.values().filter(|(of, _)| *of == agent).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(id: usize) -> Uuid {
        Uuid::from_u128(id as u128)
    }

    #[test]
    fn a_channel_is_notified_once_and_not_at_once() {
        let mut away: Away<()> = Away::new(2);
        let (begin, minute) = (Instant::now(), Duration::from_secs(60));
        let mut missed = |agent, channel, seconds| {
            let now = begin + Duration::from_secs(seconds);
            away.missed(agent, id(channel), minute, now)
        };
        assert_eq!(missed(0, 1, 0), Audience::Operators);
        assert_eq!(missed(0, 1, 59), Audience::Nobody);
        assert_eq!(missed(0, 1, 60), Audience::Channel);
        assert_eq!(missed(0, 1, 70), Audience::Nobody);
        assert_eq!(missed(0, 2, 70), Audience::Channel);
        assert_eq!(missed(1, 1, 70), Audience::Operators, "another agent");
        assert!(away.met(0) && !away.met(0));
        assert_eq!(away.missed(0, id(1), minute, begin), Audience::Operators);
    }

    #[test]
    fn jobs_are_bounded_and_counted() {
        let mut away = Away::new(2);
        for job in 0..JOBS_MAX {
            assert!(away.wait(id(job), job % 2, job));
        }
        assert!(!away.wait(id(JOBS_MAX), 0, 0));
        assert_eq!(away.waiting_for(1), JOBS_MAX / 2);
        assert_eq!((away.take(id(7)), away.take(id(7))), (Some(7), None));
        assert!(!away.has(id(7)) && away.has(id(8)));
    }
}
