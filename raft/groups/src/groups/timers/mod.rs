//! Collects the replicas' notifications for the agenda task, and tracks the jobs dispatched to the executor.
//!
//! Invariant: [`Executor::ended`] is called exactly once for each dispatched job, when this node is no longer
//! responsible for it. That includes jobs that this node completed, because a job's row does not record which
//! node ended it.

mod queues;
pub mod waits;

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering;

use accord_runtime::lock::lock;
use accord_storage::GroupId;
use tokio::sync::Notify;
use tokio::time::Instant;
use uuid::Uuid;

use crate::api::Channel;
use crate::api::Executor;
use crate::api::Job;
use crate::api::Route;
use crate::api::Topic;
use crate::groups::offers::Offers;
pub use queues::QueuedJob;
use queues::Queues;

pub struct Timers {
    executor: Arc<dyn Executor>,
    /// The dispatched jobs that wait for a worker. `offers` is updated under this lock.
    queues: Mutex<Queues>,
    pub offers: Offers,
    /// Lets one search for jobs to cancel read at a time.
    pub cancellations: tokio::sync::Mutex<()>,
    /// The latest pending notification of each group. Bounded by the number of open groups.
    notifications: Mutex<BTreeMap<GroupId, Notification>>,
    arrived: Notify,
    /// The live jobs dispatched to the executor, for each channel that this node leads.
    dispatched: Mutex<BTreeMap<GroupId, DispatchedJobs>>,
    /// The number of scheduled messages that this node has delivered. `late_ms` is their total delay.
    deliveries: AtomicU64,
    late_ms: AtomicU64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Notification {
    /// The group's agenda changed. Carries the earliest due time.
    Due(Option<u64>),
    /// This node became the group's leader.
    BecameLeader,
    /// The executor dropped one of the group's jobs.
    JobDropped,
}

struct DispatchedJobs {
    channel: Uuid,
    jobs: BTreeSet<Uuid>,
}

impl Timers {
    pub fn new(executor: Arc<dyn Executor>) -> Self {
        Timers {
            executor,
            queues: Mutex::default(),
            offers: Offers::default(),
            cancellations: tokio::sync::Mutex::default(),
            notifications: Mutex::default(),
            arrived: Notify::new(),
            dispatched: Mutex::default(),
            deliveries: AtomicU64::new(0),
            late_ms: AtomicU64::new(0),
        }
    }

    /// Reports that a group's agenda changed, with its earliest due time.
    pub fn set_due(&self, group: GroupId, due_ms: Option<u64>) {
        if due_ms.is_none() {
            // All of the group's jobs have ended.
            self.release_jobs(group);
        }
        lock(&self.notifications).insert(group, Notification::Due(due_ms));
        self.arrived.notify_one();
    }

    /// Reports that this node became the group's leader.
    pub fn became_leader(&self, group: GroupId) {
        let mut notifications = lock(&self.notifications);
        let known = notifications
            .entry(group)
            .or_insert(Notification::BecameLeader);
        if *known == Notification::JobDropped {
            *known = Notification::BecameLeader;
        }
        drop(notifications);
        self.arrived.notify_one();
    }

    /// Reports that the executor dropped a job of the group after accepting it.
    pub fn left(&self, group: GroupId) {
        // Keep any pending notification: it causes the job to be offered sooner.
        lock(&self.notifications)
            .entry(group)
            .or_insert(Notification::JobDropped);
        self.arrived.notify_one();
    }

    /// Releases all of a group's dispatched jobs, because this node is no longer responsible for them.
    pub(crate) fn release_jobs(&self, group: GroupId) {
        let dispatched = lock(&self.dispatched).remove(&group);
        if let Some(dispatched) = dispatched {
            for job in dispatched.jobs {
                self.end_job(group, dispatched.channel, job);
            }
        }
    }

    /// Returns the groups that have dispatched jobs.
    pub fn with_jobs(&self) -> Vec<GroupId> {
        lock(&self.dispatched).keys().copied().collect()
    }

    /// Releases jobs that a client has cancelled.
    pub fn cancelled(&self, group: GroupId, jobs: &[[u8; 16]]) {
        for job in jobs {
            let job = Uuid::from_bytes(*job);
            let mut all = lock(&self.dispatched);
            let Some(dispatched) = all.get_mut(&group) else {
                return;
            };
            let (channel, was_handed) = (dispatched.channel, dispatched.jobs.remove(&job));
            drop(all);
            if was_handed {
                self.end_job(group, channel, job);
            }
        }
    }

    /// See [`Executor::is_serial`].
    pub fn is_serial(&self, channel: &Channel, agent: &str) -> Option<bool> {
        self.executor.is_serial(channel, agent)
    }

    /// Dispatches a job to the executor. Returns whether the executor accepted it.
    pub fn dispatch_job(&self, group: GroupId, channel: &Arc<Channel>, job: Job) -> bool {
        {
            let mut all = lock(&self.dispatched);
            let dispatched = all.entry(group).or_insert_with(|| DispatchedJobs {
                channel: Uuid::from_bytes(channel.id),
                jobs: BTreeSet::new(),
            });
            dispatched.jobs.insert(job.id);
        }
        let route = self.executor.route(channel, &job);
        let Route::Workers(topic) = route else {
            self.dequeue(group, job.id);
            return self.executor.due(channel, job);
        };
        let queued = QueuedJob {
            server: channel.server,
            channel: channel.id,
            group: group.0,
            id: job.id.into_bytes(),
            seq: job.seq,
            claims: job.claims(),
        };
        let mut queues = lock(&self.queues);
        let is_queued = queues.add(topic, &job.username, queued, Instant::now());
        self.offers.set(topic, queues.has_jobs(topic));
        is_queued
    }

    /// Takes the next job of a topic for a worker.
    pub fn take_job(&self, topic: Topic) -> Option<QueuedJob> {
        let mut queues = lock(&self.queues);
        let job = queues.take(topic, Instant::now());
        self.offers.set(topic, queues.has_jobs(topic));
        drop(queues);
        // The worker's node may fail before it has claimed the job.
        job.inspect(|job| self.left(GroupId(job.group)))
    }

    pub fn unclaimed_jobs(&self) -> usize {
        lock(&self.queues).len()
    }

    fn end_job(&self, group: GroupId, channel: Uuid, job: Uuid) {
        self.dequeue(group, job);
        self.executor.ended(channel, job);
    }

    fn dequeue(&self, group: GroupId, job: Uuid) {
        let mut queues = lock(&self.queues);
        if let Some(topic) = queues.remove((group.0, job)) {
            self.offers.set(topic, queues.has_jobs(topic));
        }
    }

    /// Releases a group's dispatched jobs that are not in `live`.
    pub fn release_ended_jobs(&self, group: GroupId, live: &BTreeSet<Uuid>) {
        let mut all = lock(&self.dispatched);
        let Some(dispatched) = all.get_mut(&group) else {
            return;
        };
        let channel = dispatched.channel;
        let ended: Vec<Uuid> = dispatched.jobs.difference(live).copied().collect();
        dispatched.jobs.retain(|job| live.contains(job));
        if dispatched.jobs.is_empty() {
            all.remove(&group);
        }
        drop(all);
        for job in ended {
            self.end_job(group, channel, job);
        }
    }

    /// Records the delivery of a scheduled message, `late_ms` after its due time.
    pub fn delivered(&self, late_ms: u64) {
        self.deliveries.fetch_add(1, Ordering::Relaxed);
        self.late_ms.fetch_add(late_ms, Ordering::Relaxed);
    }

    /// Returns the number of scheduled messages that this node has delivered, and their total delay in
    /// milliseconds.
    pub fn deliveries(&self) -> (u64, u64) {
        let count = self.deliveries.load(Ordering::Relaxed);
        (count, self.late_ms.load(Ordering::Relaxed))
    }

    /// Waits for the next notification.
    pub async fn arrived(&self) {
        self.arrived.notified().await;
    }

    pub fn take_notifications(&self) -> BTreeMap<GroupId, Notification> {
        std::mem::take(&mut *lock(&self.notifications))
    }
}

#[cfg(test)]
mod tests {
    use accord_machine::names::AgentName;

    use super::*;
    use crate::api::JobState;

    #[derive(Default)]
    struct Recorder(Mutex<Vec<(&'static str, Uuid)>>);

    impl Executor for Recorder {
        fn due(&self, _: &Arc<Channel>, job: Job) -> bool {
            self.0.lock().unwrap().push(("due", job.id));
            true
        }

        fn ended(&self, _: Uuid, job: Uuid) {
            self.0.lock().unwrap().push(("ended", job));
        }
    }

    fn job(id: u128) -> Job {
        Job {
            id: Uuid::from_u128(id),
            seq: 1,
            agent: AgentName::parse("ask").unwrap(),
            username: "ada".to_owned(),
            command: "/ask".to_owned(),
            state: JobState::Pending,
            attempt: 0,
            attempts_max: 1,
            due_ms: 0,
            created_ms: 0,
            last_error: None,
            work: None,
        }
    }

    fn channel() -> Arc<Channel> {
        Arc::new(Channel {
            id: [1; 16],
            server: [2; 16],
            name: "general".to_owned(),
            group: 7,
            replicas: vec![1],
            created_ms: 0,
        })
    }

    #[test]
    fn the_executor_is_notified_once_of_each_job_that_it_loses() {
        let recorder = Arc::new(Recorder::default());
        let timers = Timers::new(Arc::clone(&recorder) as Arc<dyn Executor>);
        let (group, channel) = (GroupId(7), channel());
        for id in [1, 2, 3, 4] {
            timers.dispatch_job(group, &channel, job(id));
        }
        recorder.0.lock().unwrap().clear();
        timers.cancelled(group, &[*Uuid::from_u128(1).as_bytes(), [9; 16]]);
        timers.cancelled(group, &[*Uuid::from_u128(1).as_bytes()]);
        // Two is done, whichever node has settled it.
        let live = [3, 4].map(Uuid::from_u128).into();
        timers.release_ended_jobs(group, &live);
        timers.release_ended_jobs(group, &live);
        timers.set_due(group, Some(0));
        timers.release_jobs(group);
        timers.release_jobs(group);
        // The last one is done, and nothing is left to do.
        timers.dispatch_job(group, &channel, job(5));
        timers.set_due(group, None);
        timers.set_due(group, None);
        let ended = |id| ("ended", Uuid::from_u128(id));
        let expected = [
            ended(1),
            ended(2),
            ended(3),
            ended(4),
            ("due", Uuid::from_u128(5)),
            ended(5),
        ];
        assert_eq!(*recorder.0.lock().unwrap(), expected);
    }

    #[test]
    fn the_latest_report_of_a_group_counts() {
        let timers = Timers::new(Arc::new(Recorder::default()));
        timers.set_due(GroupId(1), Some(5));
        timers.became_leader(GroupId(1));
        timers.became_leader(GroupId(2));
        timers.set_due(GroupId(2), None);
        timers.left(GroupId(2));
        timers.left(GroupId(3));
        timers.became_leader(GroupId(3));
        timers.left(GroupId(4));
        let notifications = timers.take_notifications();
        assert_eq!(notifications[&GroupId(1)], Notification::Due(Some(5)));
        assert_eq!(notifications[&GroupId(2)], Notification::Due(None));
        assert_eq!(notifications[&GroupId(3)], Notification::BecameLeader);
        assert_eq!(notifications[&GroupId(4)], Notification::JobDropped);
        assert!(timers.take_notifications().is_empty());
    }
}
