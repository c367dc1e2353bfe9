//! Tracks unreachable agents and the jobs that wait for them. No I/O.
//!
//! A waiting job holds no slot and has used no attempt. It reconnects after a backoff.
//!
//! Invariants: at most [`JOBS_MAX`] jobs wait; a channel is notified once per outage, and only after a delay,
//! so that a quick restart of an agent goes unnoticed.

use std::collections::HashMap;
use std::collections::HashSet;
use std::time::Duration;

use tokio::time::Instant;
use uuid::Uuid;

use super::slots::WAITING_MAX;

/// The same limit as for one agent's queue. Further jobs are rejected and offered again later.
const JOBS_MAX: usize = WAITING_MAX;
/// The maximum number of channels remembered as notified. Beyond it, a channel may be notified twice.
const NOTIFIED_MAX: usize = 4 * JOBS_MAX;

/// The current outages and the waiting jobs. `J` is the state stored for each job.
#[derive(Debug)]
pub struct Away<J> {
    /// The outage of each agent, by index. `None` if the last connection succeeded.
    outages: Vec<Option<Outage>>,
    jobs: HashMap<Uuid, (usize, J)>,
}

#[derive(Debug)]
struct Outage {
    since: Instant,
    notified: HashSet<Uuid>,
}

/// The audience to notify of a failed connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Audience {
    /// The operators, through the log: this is the first failure of the outage.
    Operators,
    /// The users in the channel.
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

    /// Records a failed connection for a job in `channel`, and returns the audience to notify. A channel is
    /// notified once the outage has lasted `notify_after`.
    pub fn record_failure(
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

    /// Records a successful connection. Returns whether it ended an outage.
    pub fn record_success(&mut self, agent: usize) -> bool {
        self.outages[agent].take().is_some()
    }

    /// Adds a waiting job. Returns `false` if the limit is reached.
    pub fn wait(&mut self, job: Uuid, agent: usize, kept: J) -> bool {
        let has_room = self.jobs.len() < JOBS_MAX;
        if has_room {
            self.jobs.insert(job, (agent, kept));
        }
        has_room
    }

    pub fn has(&self, job: Uuid) -> bool {
        self.jobs.contains_key(&job)
    }

    /// Removes a job and returns its state, if it was waiting.
    pub fn take(&mut self, job: Uuid) -> Option<J> {
        self.jobs.remove(&job).map(|(_, kept)| kept)
    }

    /// Returns the number of jobs that wait for an agent.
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
            away.record_failure(agent, id(channel), minute, now)
        };
        assert_eq!(missed(0, 1, 0), Audience::Operators);
        assert_eq!(missed(0, 1, 59), Audience::Nobody);
        assert_eq!(missed(0, 1, 60), Audience::Channel);
        assert_eq!(missed(0, 1, 70), Audience::Nobody);
        assert_eq!(missed(0, 2, 70), Audience::Channel);
        assert_eq!(missed(1, 1, 70), Audience::Operators, "another agent");
        assert!(away.record_success(0) && !away.record_success(0));
        assert_eq!(
            away.record_failure(0, id(1), minute, begin),
            Audience::Operators
        );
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
