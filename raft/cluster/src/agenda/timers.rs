//! Collects the replicas' notifications for the agenda task, and tracks the jobs dispatched to the executor.
//!
//! Invariant: [`Executor::ended`] is called exactly once for each dispatched job, when this node is no longer
//! responsible for it. That includes jobs that this node completed, because a job's row does not record which
//! node ended it.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering;

use accord_runtime::lock::lock;
use accord_storage::GroupId;
use tokio::sync::Notify;
use uuid::Uuid;

use crate::api::Channel;
use crate::api::Executor;
use crate::api::Job;

pub(crate) struct Timers {
    executor: Arc<dyn Executor>,
    /// The latest pending notification of each group. Bounded by the number of open groups.
    news: Mutex<BTreeMap<GroupId, News>>,
    arrived: Notify,
    /// The live jobs dispatched to the executor, for each channel that this node leads.
    handed: Mutex<BTreeMap<GroupId, Handed>>,
    /// The number of scheduled messages that this node has delivered. `late_ms` is their total delay.
    deliveries: AtomicU64,
    late_ms: AtomicU64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum News {
    /// The group's agenda changed. Carries the earliest due time.
    Due(Option<u64>),
    /// This node became the group's leader.
    Leads,
    /// The executor dropped one of the group's jobs.
    Left,
}

struct Handed {
    channel: Uuid,
    jobs: BTreeSet<Uuid>,
}

impl Timers {
    pub(crate) fn new(executor: Arc<dyn Executor>) -> Self {
        Timers {
            executor,
            news: Mutex::default(),
            arrived: Notify::new(),
            handed: Mutex::default(),
            deliveries: AtomicU64::new(0),
            late_ms: AtomicU64::new(0),
        }
    }

    /// Reports that a group's agenda changed, with its earliest due time.
    pub(crate) fn note(&self, group: GroupId, due_ms: Option<u64>) {
        if due_ms.is_none() {
            // All of the group's jobs have ended.
            self.lost(group);
        }
        lock(&self.news).insert(group, News::Due(due_ms));
        self.arrived.notify_one();
    }

    /// Reports that this node became the group's leader.
    pub(crate) fn look(&self, group: GroupId) {
        let mut news = lock(&self.news);
        let known = news.entry(group).or_insert(News::Leads);
        if *known == News::Left {
            *known = News::Leads;
        }
        drop(news);
        self.arrived.notify_one();
    }

    /// Reports that the executor dropped a job of the group after accepting it.
    pub(crate) fn left(&self, group: GroupId) {
        // Keep any pending notification: it causes the job to be offered sooner.
        lock(&self.news).entry(group).or_insert(News::Left);
        self.arrived.notify_one();
    }

    /// Releases all of a group's dispatched jobs, because this node is no longer responsible for them.
    pub(crate) fn lost(&self, group: GroupId) {
        let handed = lock(&self.handed).remove(&group);
        if let Some(handed) = handed {
            for job in handed.jobs {
                self.executor.ended(handed.channel, job);
            }
        }
    }

    /// Releases jobs that a client has cancelled.
    pub(crate) fn cancelled(&self, group: GroupId, jobs: &[[u8; 16]]) {
        for job in jobs {
            let job = Uuid::from_bytes(*job);
            let mut all = lock(&self.handed);
            let Some(handed) = all.get_mut(&group) else {
                return;
            };
            let (channel, was_handed) = (handed.channel, handed.jobs.remove(&job));
            drop(all);
            if was_handed {
                self.executor.ended(channel, job);
            }
        }
    }

    /// Dispatches a job to the executor. Returns whether the executor accepted it.
    pub(super) fn hand(&self, group: GroupId, channel: &Arc<Channel>, job: Job) -> bool {
        {
            let mut all = lock(&self.handed);
            let handed = all.entry(group).or_insert_with(|| Handed {
                channel: Uuid::from_bytes(channel.id),
                jobs: BTreeSet::new(),
            });
            handed.jobs.insert(job.id);
        }
        self.executor.due(channel, job)
    }

    /// Releases a group's dispatched jobs that are not in `live`.
    pub(super) fn keep_live(&self, group: GroupId, live: &BTreeSet<Uuid>) {
        let mut all = lock(&self.handed);
        let Some(handed) = all.get_mut(&group) else {
            return;
        };
        let channel = handed.channel;
        let ended: Vec<Uuid> = handed.jobs.difference(live).copied().collect();
        handed.jobs.retain(|job| live.contains(job));
        if handed.jobs.is_empty() {
            all.remove(&group);
        }
        drop(all);
        for job in ended {
            self.executor.ended(channel, job);
        }
    }

    /// Records the delivery of a scheduled message, `late_ms` after its due time.
    pub(super) fn delivered(&self, late_ms: u64) {
        self.deliveries.fetch_add(1, Ordering::Relaxed);
        self.late_ms.fetch_add(late_ms, Ordering::Relaxed);
    }

    /// Returns the number of scheduled messages that this node has delivered, and their total delay in
    /// milliseconds.
    pub(crate) fn deliveries(&self) -> (u64, u64) {
        let count = self.deliveries.load(Ordering::Relaxed);
        (count, self.late_ms.load(Ordering::Relaxed))
    }

    /// Waits for the next notification.
    pub(super) async fn arrived(&self) {
        self.arrived.notified().await;
    }

    pub(super) fn take_news(&self) -> BTreeMap<GroupId, News> {
        std::mem::take(&mut *lock(&self.news))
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
            timers.hand(group, &channel, job(id));
        }
        recorder.0.lock().unwrap().clear();
        timers.cancelled(group, &[*Uuid::from_u128(1).as_bytes(), [9; 16]]);
        timers.cancelled(group, &[*Uuid::from_u128(1).as_bytes()]);
        // Two is done, whichever node has settled it.
        let live = [3, 4].map(Uuid::from_u128).into();
        timers.keep_live(group, &live);
        timers.keep_live(group, &live);
        timers.note(group, Some(0));
        timers.lost(group);
        timers.lost(group);
        // The last one is done, and nothing is left to do.
        timers.hand(group, &channel, job(5));
        timers.note(group, None);
        timers.note(group, None);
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
        timers.note(GroupId(1), Some(5));
        timers.look(GroupId(1));
        timers.look(GroupId(2));
        timers.note(GroupId(2), None);
        timers.left(GroupId(2));
        timers.left(GroupId(3));
        timers.look(GroupId(3));
        timers.left(GroupId(4));
        let news = timers.take_news();
        assert_eq!(news[&GroupId(1)], News::Due(Some(5)));
        assert_eq!(news[&GroupId(2)], News::Due(None));
        assert_eq!(news[&GroupId(3)], News::Leads);
        assert_eq!(news[&GroupId(4)], News::Left);
        assert!(timers.take_news().is_empty());
    }
}
