//! Takes backups while the load and the faults run, and restores some of them afterward.
//!
//! This module only records what the commands and the restored clusters did. The checker judges it (P25 to P27).

mod command;
mod contents;
mod restoring;

use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::timeout;

use super::ending::changes::unix_ms;
use super::settings::Settings;
use crate::cluster::Cluster;
use crate::history::backups::{Attempt, Backups, Survey, Time};
use crate::rng::Rng;
use crate::wait::moment;
use crate::workload::Phase;
use crate::workload::context::Context;
use crate::world::LOOK_MAX;

/// The longest pause before and after each recorded time. Erasure runs every 4 s, so some increments follow one,
/// and the others can be restored to a time.
const PAUSE_MS_MAX: u64 = 1_000;
/// A large episode pauses for up to a quarter of its time between two erasures.
const PAUSE_MS_PER_REST_SECOND: u64 = 250;
/// One command in this many is killed, within the time that a backup takes on a busy machine.
const KILLED_EVERY: u64 = 8;
const KILLED_WITHIN_MS: u64 = 100;
/// Shorter than many faults, so that some commands fail and others outlast a fault.
const RETRIES_UNDER_LOAD: &str = "3s";
/// A command that waits for a paused node is killed after this time.
const CREATE_WITHIN: Duration = Duration::from_secs(8);
const RETRIES_AFTER_HEALING: &str = "30s";
/// The limit on each command after healing, and on a backup of a large cluster.
const COMMAND_WITHIN: Duration = Duration::from_secs(180);
/// The limit on each other step after healing.
const STEP_WITHIN: Duration = Duration::from_secs(60);
/// A node logs this after each erasure that removed something.
const ERASED: &str = "erased removed text from the files";

/// The backups of one run.
pub struct BackupClient<'a> {
    cluster: &'a Cluster,
    context: &'a Arc<Context>,
    settings: &'a Settings,
    rng: Rng,
    record: Backups,
    /// The candidates for `--at`, one between each two attempts.
    times: Vec<Time>,
}

impl<'a> BackupClient<'a> {
    pub fn new(cluster: &'a Cluster, context: &'a Arc<Context>, settings: &'a Settings) -> Self {
        Self {
            cluster,
            context,
            settings,
            rng: Rng::new(settings.seed ^ 0xbac4),
            record: Backups::default(),
            times: Vec::new(),
        }
    }

    /// Takes one backup after the other. Dropping the future kills the command in progress.
    pub async fn take_under_load(&mut self) -> Infallible {
        loop {
            let within = match self.rng.below(KILLED_EVERY) {
                0 => Duration::from_millis(self.rng.below(KILLED_WITHIN_MS)),
                _ if self.settings.is_large() => COMMAND_WITHIN,
                _ => CREATE_WITHIN,
            };
            let attempt = self.create(RETRIES_UNDER_LOAD, within).await;
            let has_succeeded = attempt.result.is_ok();
            self.record.attempts.push(attempt);
            // A request for a placement wakes the channel, which would spoil a lull.
            if has_succeeded && *self.context.phase.borrow() == Phase::Running {
                self.survey().await;
            }
            self.pause().await;
            self.times.push(Time {
                before: self.context.clock.now(),
                unix_ms: unix_ms(),
                after: self.context.clock.now(),
            });
            self.pause().await;
        }
    }

    /// Takes the last backup, and reads the cluster. Call it when nothing changes any more.
    pub async fn take_last(&mut self) {
        self.survey().await;
        self.record.last = Some(self.create(RETRIES_AFTER_HEALING, COMMAND_WITHIN).await);
        match Box::pin(contents::read(self.context, &[], &[])).await {
            Ok(contents) => self.record.original = Some(contents),
            Err(error) => self.record.errors.push(format!("the original: {error}")),
        }
    }

    async fn create(&mut self, retries: &str, within: Duration) -> Attempt {
        let scheme = self.context.access.scheme();
        let nodes = self.context.nodes().into_iter();
        let mut urls: Vec<String> = nodes.map(|it| format!("{scheme}://{}", it.api)).collect();
        let first = self.rng.next_u64() % urls.len().max(1) as u64;
        urls.rotate_left(usize::try_from(first).unwrap_or(0));
        let invoked = self.context.clock.now();
        let result = command::create(self.cluster, &urls.join(","), retries, within).await;
        Attempt {
            invoked,
            returned: self.context.clock.now(),
            result,
        }
    }

    async fn survey(&mut self) {
        let api = &self.context.api(self.context.pick_node(&mut self.rng));
        let placements = self.context.channels.iter().map(|it| async move {
            let view = timeout(LOOK_MAX, Box::pin(api.channel_view(&it.channel))).await;
            let mut replicas = view.ok()?.ok()?.replicas;
            replicas.sort_unstable();
            (!replicas.is_empty()).then(|| (it.channel.clone(), replicas))
        });
        let placements = join_all(placements).await.into_iter().flatten().collect();
        let logs = self.cluster.slot_ids().into_iter();
        let erasures = logs.map(|node| self.cluster.log(node).matches(ERASED).count() as u64);
        self.record.surveys.push(Survey {
            erasures: erasures.sum(),
            placements,
        });
    }

    async fn pause(&mut self) {
        let pause_ms_max =
            PAUSE_MS_MAX.max(self.settings.rest().as_secs() * PAUSE_MS_PER_REST_SECOND);
        moment(Duration::from_millis(self.rng.below(pause_ms_max))).await;
    }
}

/// The folder that holds a cluster's backups.
pub fn folder(cluster: &Cluster) -> PathBuf {
    cluster.directory().join("backups")
}
