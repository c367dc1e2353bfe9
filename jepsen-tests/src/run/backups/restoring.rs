//! Verifies a run's backups, and restores some of them into new clusters.

use std::cmp::Reverse;
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use super::command::{self, Listing};
use super::{BackupClient, STEP_WITHIN, contents, folder};
use crate::client::api::post_until_acknowledged;
use crate::client::wire::ChannelRef;
use crate::cluster::{Cluster, ClusterOptions};
use crate::history::backups::{Attempt, Backups, Contents, Gaps, Restore, Source};
use crate::history::{Recorder, RunClock};
use crate::rng::Rng;
use crate::run::Say;
use crate::workload::context::{Context, NodeAddress};
use crate::workload::workers::keeper;

/// The sizes of restored clusters. With four or five nodes, some have no replica of a channel.
const SIZES: [u64; 5] = [1, 2, 3, 4, 5];
/// For each such period of load, one backup and one time are restored. Each restore takes a few seconds.
/// That of a large cluster takes minutes, so it gets only one of each.
const LOAD_PER_RESTORE: Duration = Duration::from_secs(10);
/// One time with gaps is restored for this many without.
const RESTORES_PER_PARTIAL: u64 = 3;

impl BackupClient<'_> {
    /// Needs only the files, so the original nodes may be dead.
    pub async fn restore(mut self, say: Say<'_>) -> (Backups, Vec<Restore>) {
        if let Err(error) = command::verify(self.cluster).await {
            self.record.errors.push(format!("verify: {error}"));
        }
        let listing = command::list(self.cluster).await.unwrap_or_else(|error| {
            self.record.errors.push(format!("list: {error}"));
            Listing::default()
        });
        self.record.listed = listing.backups.iter().map(|it| it.number).collect();
        let mut sizes = SIZES.to_vec();
        sizes.retain(|size| *size != self.context.nodes().len() as u64);
        let mut restores = Vec::new();
        for source in self.choose_sources(&listing) {
            // The first restore has several replicas to compare.
            let nodes = *self.rng.pick(&sizes[usize::from(restores.is_empty())..]);
            say(&format!("restoring {source} on {nodes} nodes"));
            let gaps = listing.gaps(source).unwrap_or_default();
            let result = Box::pin(self.restore_cluster(source, &gaps, nodes)).await;
            restores.push(Restore {
                source,
                gaps,
                nodes,
                result: result.map_err(|error| error.to_string()),
            });
        }
        (self.record, restores)
    }

    /// Chooses the last backup, some increments from under load, and some of the times that `listing` offers.
    fn choose_sources(&mut self, listing: &Listing) -> Vec<Source> {
        let count = match self.settings.is_large() {
            true => 1,
            false => self
                .settings
                .time
                .as_secs()
                .div_ceil(LOAD_PER_RESTORE.as_secs())
                .max(1),
        };
        let numbers = self.record.attempts.iter().filter_map(Attempt::number);
        let increments = numbers.skip(1).map(Source::Backup).collect();
        let times = self.times.iter().copied().map(Source::Time);
        let offered = times.filter(|time| listing.gaps(*time).is_some());
        let (whole, mut partial): (Vec<_>, Vec<_>) =
            offered.partition(|time| listing.gaps(*time) == Some(Gaps::default()));
        let mut sources = Vec::from_iter(self.record.last_number().map(Source::Backup));
        sources.extend(sample(increments, count, &mut self.rng));
        // Slow backups all follow an erasure or a trim, so every time may have gaps.
        // The time with the fewest proves the most: an erasure leaves one in each busy channel.
        if whole.is_empty() {
            let gaps = |time: &Source| listing.gaps(*time).map(|it| it.except_channels.len());
            partial.sort_by_cached_key(|time| Reverse(gaps(time)));
            sources.extend(partial.pop());
        }
        sources.extend(sample(whole, count, &mut self.rng));
        sources.extend(sample(partial, count / RESTORES_PER_PARTIAL, &mut self.rng));
        sources
    }

    /// Restores and starts a cluster, reads it, posts to each channel of the workloads, and tries an old lease.
    async fn restore_cluster(
        &self,
        source: Source,
        gaps: &Gaps,
        nodes: u64,
    ) -> Result<Contents, Box<dyn Error + Send + Sync>> {
        let cluster = Cluster::prepare(ClusterOptions {
            name: "restored".to_owned(),
            binary: Some(self.cluster.binary().to_owned()),
            parent: Some(self.cluster.directory().to_owned()),
            // A cluster shows display names only with `name_claim`.
            extra: self.cluster.open_auth_section(),
            directory_prefix: "restored-".to_owned(),
            ..ClusterOptions::new(nodes)
        })?;
        let ids = cluster.ids();
        for node in &ids {
            command::restore(&cluster, *node, &folder(self.cluster), source, gaps).await?;
        }
        ids.iter().try_for_each(|node| cluster.start_node(*node))?;
        cluster.wait_all_ready().await?;

        let targets = self.context.state.channels();
        let with_state: Vec<_> = targets.iter().map(|it| it.channel.clone()).collect();
        let channels = [self.workload_channels(), with_state.clone()].concat();
        let context = Arc::new(self.context_of(&cluster));
        let mut contents = Box::pin(contents::read(&context, &channels, &with_state)).await?;
        let mut apis = cluster.apis(&ids);
        for channel in &channels {
            if let Some(found) = contents.channels.get_mut(&channel.channel) {
                apis.rotate_left(1);
                let text = "after the restore";
                let post = post_until_acknowledged(&apis, channel, "ann", text, text, STEP_WITHIN);
                found.posted = Some(Box::pin(post).await?.seq);
            }
        }
        contents.old_lease = Box::pin(keeper::probe(self.context, &context)).await?;
        Ok(contents)
    }

    fn workload_channels(&self) -> Vec<ChannelRef> {
        let targets = self.context.changes.channels();
        let changing = targets.iter().map(|target| &target.channel);
        let all = self.context.channels.iter().chain(changing);
        all.cloned()
            .chain(self.context.workers.channels())
            .collect()
    }

    /// Returns a context whose requests go to a restored cluster, and stay out of the run's history.
    fn context_of(&self, cluster: &Cluster) -> Context {
        let address = |id| NodeAddress {
            id,
            api: cluster.api_addr(id),
        };
        Context::new(
            Recorder::new(RunClock::start()),
            cluster.ids().into_iter().map(address).collect(),
            cluster.access(),
            Vec::new(),
            self.context.phase.clone(),
        )
    }
}

/// Removes random sources until at most `count` are left.
fn sample(mut sources: Vec<Source>, count: u64, rng: &mut Rng) -> Vec<Source> {
    while sources.len() as u64 > count {
        let dropped = *rng.pick(&sources);
        sources.retain(|source| *source != dropped);
    }
    sources
}
