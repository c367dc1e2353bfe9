//! The due jobs that wait on their leader for a worker. No I/O; time is an argument.
//!
//! Servers take turns in each topic, and users in each server. A queue is only a cache of the channels' rows: the agenda
//! offers a job again if it was lost or taken in vain.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::time::Duration;

use bincode::Decode;
use bincode::Encode;
use tokio::time::Instant;
use uuid::Uuid;

use crate::api::Topic;

/// The maximum number of queued jobs on a node, and in one server's part of a topic. Each takes about 300 bytes.
const JOBS_MAX: usize = 131_072;
const SERVER_JOBS_MAX: usize = 16_384;
/// The time for which a taken job is not queued again, so that its claim can commit.
const TAKEN: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct QueuedJob {
    pub server: [u8; 16],
    pub channel: [u8; 16],
    pub group: u64,
    pub id: [u8; 16],
    pub seq: u64,
    pub claims: u32,
}

/// A job's group and id. A client that imports messages can give two channels' commands the same id.
type Key = (u64, Uuid);

#[derive(Default)]
pub(super) struct Queues {
    topics: BTreeMap<Topic, Turns<[u8; 16], ServerQueue>>,
    jobs: BTreeMap<Key, Entry>,
    next_number: u64,
}

#[derive(Default)]
struct ServerQueue {
    /// Each user's jobs in order of arrival.
    users: Turns<String, BTreeMap<u64, Key>>,
    len: usize,
}

struct Entry {
    job: QueuedJob,
    topic: Topic,
    user: String,
    number: u64,
    taken_at: Option<Instant>,
}

struct Turns<K, V> {
    items: BTreeMap<K, V>,
    last: Option<K>,
}

impl Queues {
    /// Queues a job, unless it is queued or was just taken. Returns false if the agenda should offer it again soon.
    pub(super) fn add(&mut self, topic: Topic, user: &str, job: QueuedJob, now: Instant) -> bool {
        let key = (job.group, Uuid::from_bytes(job.id));
        match self
            .jobs
            .get(&key)
            .filter(|it| (it.job, it.topic) == (job, topic))
        {
            Some(Entry { taken_at: None, .. }) => return true,
            Some(Entry {
                taken_at: Some(at), ..
            }) if now < *at + TAKEN => return false,
            Some(_) | None => drop(self.remove(key)),
        }
        let queued = self
            .topics
            .get(&topic)
            .and_then(|it| it.items.get(&job.server));
        if self.jobs.len() >= JOBS_MAX || queued.is_some_and(|it| it.len >= SERVER_JOBS_MAX) {
            return false;
        }
        self.next_number += 1;
        let servers = &mut self.topics.entry(topic).or_default().items;
        let server = servers.entry(job.server).or_default();
        server.len += 1;
        let of_user = server.users.items.entry(user.to_owned()).or_default();
        of_user.insert(self.next_number, key);
        let entry = Entry {
            job,
            topic,
            user: user.to_owned(),
            number: self.next_number,
            taken_at: None,
        };
        self.jobs.insert(key, entry);
        true
    }

    pub(super) fn take(&mut self, topic: Topic, now: Instant) -> Option<QueuedJob> {
        let server = self.topics.get_mut(&topic)?.next()?;
        let key = *server.users.next()?.values().next()?;
        let mut entry = self.jobs.remove(&key)?;
        self.dequeue(&entry);
        entry.taken_at = Some(now);
        Some(self.jobs.entry(key).or_insert(entry).job)
    }

    /// Forgets a job. Returns its topic if it was known.
    pub(super) fn remove(&mut self, key: Key) -> Option<Topic> {
        let entry = self.jobs.remove(&key)?;
        if entry.taken_at.is_none() {
            self.dequeue(&entry);
        }
        Some(entry.topic)
    }

    pub(super) fn has_jobs(&self, topic: Topic) -> bool {
        self.topics.contains_key(&topic)
    }

    /// Returns the number of jobs that no worker has taken.
    pub(super) fn len(&self) -> usize {
        let servers = self.topics.values().flat_map(|it| it.items.values());
        servers.map(|server| server.len).sum()
    }

    fn dequeue(&mut self, entry: &Entry) {
        let Some(servers) = self.topics.get_mut(&entry.topic) else {
            return;
        };
        if let Some(server) = servers.items.get_mut(&entry.job.server)
            && let Some(of_user) = server.users.items.get_mut(&entry.user)
        {
            of_user.remove(&entry.number);
            if of_user.is_empty() {
                server.users.items.remove(&entry.user);
            }
            server.len -= 1;
            if server.len == 0 {
                servers.items.remove(&entry.job.server);
            }
        }
        if servers.items.is_empty() {
            self.topics.remove(&entry.topic);
        }
    }
}

impl<K, V> Default for Turns<K, V> {
    fn default() -> Self {
        Turns {
            items: BTreeMap::new(),
            last: None,
        }
    }
}

impl<K: Ord + Clone, V> Turns<K, V> {
    fn next(&mut self) -> Option<&mut V> {
        let after = self.last.as_ref().map_or(Bound::Unbounded, Bound::Excluded);
        let later = self.items.range::<K, _>((after, Bound::Unbounded));
        let key = later.chain(&self.items).next()?.0.clone();
        self.items.get_mut(self.last.insert(key))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOPIC: Topic = Topic([1; 16]);

    fn job(server: u8, seq: u8) -> QueuedJob {
        QueuedJob {
            server: [server; 16],
            channel: [server; 16],
            group: server.into(),
            id: [seq; 16],
            seq: seq.into(),
            claims: 0,
        }
    }

    #[test]
    fn servers_and_then_users_take_turns() {
        let (mut queues, now) = (Queues::default(), Instant::now());
        for (server, user, seq) in [
            (1, "a", 1),
            (1, "a", 2),
            (1, "a", 3),
            (1, "b", 4),
            (2, "a", 5),
            (2, "a", 6),
        ] {
            assert!(queues.add(TOPIC, user, job(server, seq), now));
        }
        assert_eq!(queues.take(Topic([2; 16]), now), None);
        let taken = std::iter::from_fn(|| queues.take(TOPIC, now));
        assert_eq!(
            taken.map(|it| it.seq).collect::<Vec<_>>(),
            [1, 5, 4, 6, 2, 3]
        );
        assert!(!queues.has_jobs(TOPIC));
    }

    #[test]
    fn a_taken_job_returns_after_a_delay_or_after_its_next_lease() {
        let (mut queues, now, job) = (Queues::default(), Instant::now(), job(1, 1));
        assert!(queues.add(TOPIC, "a", job, now) && queues.add(TOPIC, "a", job, now));
        assert_eq!((queues.take(TOPIC, now), queues.len()), (Some(job), 0));
        assert!(!queues.add(TOPIC, "a", job, now));
        assert!(queues.add(TOPIC, "a", job, now + TAKEN));
        assert_eq!(queues.take(TOPIC, now), Some(job));
        assert!(queues.add(TOPIC, "a", QueuedJob { claims: 1, ..job }, now));
        assert_eq!(queues.remove((1, Uuid::from_bytes(job.id))), Some(TOPIC));
        assert!(queues.jobs.is_empty() && queues.topics.is_empty());
    }
}
