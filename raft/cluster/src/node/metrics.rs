//! Collects this crate's metrics for `/metrics`.

use std::collections::BTreeMap;

use accord_storage::LatencyHistogram;
use accord_transport::NodeId;
use accord_transport::Reason;

use super::health;
use crate::api::Metrics;
use crate::api::NodeGauge;
use crate::context::Context;
use crate::groups::group::GroupHandle;
use crate::health::vitals::report::LinkReport;
use crate::node::services::Services;

const MICROS_PER_SECOND: f64 = 1_000_000.0;

#[expect(clippy::cast_precision_loss, reason = "Prometheus values are floats")]
pub(super) fn gather(services: &Services, open: &[GroupHandle]) -> Metrics {
    let ctx = &services.ctx;
    let store = ctx.store.stats();
    let links = ctx
        .transport()
        .map(|transport| transport.stats())
        .unwrap_or_default();
    let leading = open
        .iter()
        .filter(|group| group.status().leader == Some(ctx.node()))
        .count();
    let on_fast_path = open
        .iter()
        .filter_map(|group| group.open_replica())
        .filter(|replica| replica.consensus.is_on_fast_path())
        .count();
    let (woken, slept) = services.groups.opened_and_closed();
    let mut values = Vec::new();
    let mut put =
        |name, help, counter, value: u64| values.push((name, help, counter, value as f64));
    put(
        "storage_batches_total",
        "Batches written to the store.",
        true,
        store.batches,
    );
    put(
        "storage_fsyncs_total",
        "Batches that were synced to the disk.",
        true,
        store.fsyncs,
    );
    put(
        "storage_entries_total",
        "Raft log entries written.",
        true,
        store.entries,
    );
    put(
        "storage_directory_reads_total",
        "Lookups and scans in this node's copy of the directory.",
        true,
        store.cached_group_reads,
    );
    put(
        "storage_written_bytes_total",
        "Bytes submitted to the store.",
        true,
        store.bytes_written,
    );
    put(
        "storage_queue_length",
        "Writes that are queued or in progress.",
        false,
        store.queue_length as u64,
    );
    put(
        "storage_queue_bytes",
        "Bytes of the writes that are queued or in progress.",
        false,
        store.queue_bytes as u64,
    );
    put(
        "storage_wal_bytes",
        "Size of the write-ahead log.",
        false,
        store.wal_bytes,
    );
    put(
        "storage_disk_bytes",
        "Size of all files of the store.",
        false,
        store.disk_bytes,
    );
    put(
        "storage_free_bytes",
        "Free bytes of the file system.",
        false,
        store.free_bytes,
    );
    put(
        "storage_cache_bytes",
        "Memory used by the block cache.",
        false,
        store.cache_bytes,
    );
    put(
        "storage_memtable_bytes",
        "Memory used by memtables.",
        false,
        store.memtable_bytes,
    );
    put(
        "groups_open",
        "Raft groups with an open replica.",
        false,
        open.len() as u64,
    );
    put(
        "groups_steady",
        "Raft groups with an open replica that replicates without openraft.",
        false,
        on_fast_path as u64,
    );
    put(
        "groups_woken_total",
        "Replicas that were opened.",
        true,
        woken,
    );
    put(
        "feed_polls_total",
        "Requests for the new messages of channels that have subscribers here, but no replica.",
        true,
        services.groups.feeds.polls(),
    );
    put(
        "groups_slept_total",
        "Replicas that were closed because they were idle.",
        true,
        slept,
    );
    put(
        "deletions_pending",
        "Deleted channels whose data this node has not destroyed yet.",
        false,
        crate::controllers::deletion::pending(&services.groups).unwrap_or(0),
    );
    put(
        "trims_total",
        "Retention trims that this node has committed.",
        true,
        services.groups.trims(),
    );
    let (deliveries, late_ms) = services.groups.timers.deliveries();
    put(
        "scheduled_delivered_total",
        "Scheduled messages that this node has delivered.",
        true,
        deliveries,
    );
    put(
        "groups_leading",
        "Raft groups that this node leads.",
        false,
        leading as u64,
    );
    put(
        "groups_recovering",
        "Raft groups that have not recovered after this node lost its disk.",
        false,
        if services.recovery.is_complete() {
            0
        } else {
            services.recovery.groups_left()
        },
    );
    put(
        "peer_frames_in_total",
        "Frames received from peers.",
        true,
        links.frames_in,
    );
    put(
        "peer_frames_out_total",
        "Frames sent to peers.",
        true,
        links.frames_out,
    );
    put(
        "peer_received_bytes_total",
        "Bytes received from peers.",
        true,
        links.bytes_in,
    );
    put(
        "peer_sent_bytes_total",
        "Bytes sent to peers.",
        true,
        links.bytes_out,
    );
    put(
        "peer_connects_total",
        "Peer connections established.",
        true,
        links.connects,
    );
    put(
        "peer_reconnects_total",
        "Connections that replaced a lost one.",
        true,
        links.reconnects,
    );
    put(
        "channel_replicas_missing",
        "Channel replicas that are incomplete, or on a node that is down or has a full disk, as this node sees it. \
         If only one node is affected, this is the number of under-replicated channels.",
        false,
        health::replicas_missing(services),
    );
    put(
        "writes_overloaded_total",
        "Posts that were rejected because the cluster was overloaded.",
        true,
        services.groups.refused_writes(),
    );
    let [by_size, by_rate] = services.usage.refusals();
    put(
        "writes_over_quota_total",
        "Writes that were rejected because their server had reached its quota of bytes or channels.",
        true,
        by_size,
    );
    put(
        "writes_over_quota_rate_total",
        "Writes that were rejected because their server exceeded its quota of bytes per second.",
        true,
        by_rate,
    );
    let erasure = services.erasure.status(ctx.node());
    put(
        "erasures_pending",
        "Replicas on this node whose files may hold removed text. At least 1 until a requested erasure ends.",
        false,
        erasure.map_or(0, |status| status.pending),
    );
    put(
        "erasure_age_seconds",
        "Time since the start of the last complete erasure on this node.",
        false,
        services.erasure.age().as_secs(),
    );
    let scrub = services.scrub.status(ctx.node()).unwrap_or_default();
    put(
        "scrub_last_timestamp_seconds",
        "The Unix time at which this node's last complete scrub began, or 0.",
        false,
        scrub.last_ms.unwrap_or(0) / 1_000,
    );
    put(
        "scrub_interval_seconds",
        "The configured interval between scrubs.",
        false,
        ctx.options.scrub_interval.as_secs(),
    );
    put(
        "scrub_bytes_total",
        "The size of the table files that scrubs have verified.",
        true,
        services.scrub.verified_bytes(),
    );
    put(
        "files_damaged",
        "Damaged table files on this node.",
        false,
        scrub.files_damaged,
    );
    put(
        "replicas_damaged",
        "Replicas on this node that are damaged or are being fetched again. At least 1 while a file is damaged.",
        false,
        scrub.replicas_damaged,
    );
    put(
        "replicas_diverged",
        "Replicas on this node whose content differs from that of the next replica.",
        false,
        scrub.diverged.len() as u64,
    );
    put(
        "files_repaired_total",
        "Damaged table files that this store has removed since it was created.",
        true,
        scrub.files_repaired,
    );
    put(
        "replicas_repaired_total",
        "Damaged replicas that this store has fetched again since it was created.",
        true,
        scrub.replicas_repaired,
    );
    let refused = Reason::ALL
        .iter()
        .map(|reason| (reason.name(), links.refused.of(*reason)));
    values.push((
        "scheduled_lateness_seconds_total",
        "Total delay of delivered scheduled messages past their due time, by this node's clock.",
        true,
        late_ms as f64 / 1_000.0,
    ));
    Metrics {
        values,
        by_node: by_node(ctx, open),
        peer_refused: refused.collect(),
        controllers: services.runner.stats(),
        clock_offsets: ctx.clocks.skews(),
        fsync_seconds: histogram(&store.fsync_latency),
    }
}

#[expect(clippy::cast_precision_loss, reason = "Prometheus values are floats")]
fn by_node(ctx: &Context, open: &[GroupHandle]) -> Vec<NodeGauge> {
    let others = ctx.nodes().into_iter().filter(|node| *node != ctx.node());
    let mut lags: BTreeMap<NodeId, u64> = others.map(|node| (node, 0)).collect();
    let replicas = open.iter().filter_map(|group| group.open_replica());
    for (node, lag) in replicas.flat_map(|replica| replica.consensus.lags()) {
        *lags.entry(node).or_default() += lag;
    }
    let up = lags
        .keys()
        .map(|node| (*node, f64::from(u8::from(ctx.is_up(*node)))));
    let own = ctx.vitals.of(ctx.node()).unwrap_or_default();
    let of_links = |value: fn(&LinkReport) -> Option<f64>| {
        let links = own.links.iter();
        links
            .filter_map(|link| Some((link.node, value(link)?)))
            .collect()
    };
    let is_slow = |node| {
        (
            node,
            f64::from(u8::from(ctx.vitals.slowness(node).is_some())),
        )
    };
    vec![
        (
            "node_slow",
            "Whether a node is much slower than its peers, which then take over its leadership.",
            ctx.nodes().into_iter().map(is_slow).collect(),
        ),
        (
            "peer_round_trip_seconds",
            "The round trip to another node, without queueing.",
            of_links(|link| Some(f64::from(link.distance_us?) / MICROS_PER_SECOND)),
        ),
        (
            "peer_link_saturated",
            "Whether data was queued for the link to a peer during most of the last few seconds.",
            of_links(|link| Some(u8::from(link.is_saturated).into())),
        ),
        (
            "peer_queued_bytes",
            "Bytes queued for the link to another node.",
            of_links(|link| Some(link.queued_bytes as f64)),
        ),
        (
            "peer_up",
            "Whether a peer is reachable from this node.",
            up.collect(),
        ),
        (
            "replication_lag_entries",
            "Log entries that a peer has not acknowledged, summed over the open groups that this node leads.",
            lags.iter()
                .map(|(node, lag)| (*node, *lag as f64))
                .collect(),
        ),
    ]
}

/// Converts a histogram to Prometheus's cumulative buckets. The last bucket is unbounded.
#[expect(clippy::cast_precision_loss, reason = "Prometheus values are floats")]
fn histogram(latency: &LatencyHistogram) -> (Vec<(f64, u64)>, f64) {
    let mut sum = 0;
    let buckets = latency.counts.iter().enumerate().map(|(bucket, count)| {
        sum += count;
        let upper = LatencyHistogram::upper_micros(bucket);
        (
            upper.map_or(f64::INFINITY, |micros| micros as f64 / MICROS_PER_SECOND),
            sum,
        )
    });
    (
        buckets.collect(),
        latency.sum_micros as f64 / MICROS_PER_SECOND,
    )
}
