//! openraft's settings for one group.

use std::io;
use std::time::Duration;

use openraft::Config;
use openraft::SnapshotPolicy;

use crate::opening::ConsensusOptions;

/// Messages queued for one group's Raft task: proposals are bounded by the lane and append requests
/// by the leader's pipeline, so a queue this long is never full in a healthy group.
const QUEUE_MAX: u64 = 4_096;
/// Log entries in one append request; its bytes are bounded as well.
const ENTRIES_PER_REQUEST_MAX: u64 = 300;

pub(super) fn config(options: &ConsensusOptions, group: u64) -> io::Result<Config> {
    let millis = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    let config = Config {
        cluster_name: format!("group {group}"),
        heartbeat_interval: millis(options.heartbeat),
        election_timeout_min: millis(options.election_timeout),
        election_timeout_max: millis(options.election_timeout) * 2,
        enable_pre_vote: Some(true),
        // A replica that lost its disk comes back with a shorter log (docs/adr/0012). openraft offers
        // to allow that once, but answers to older requests may report it again: it would then count
        // entries that the replica no longer holds, or stop in a debug build. Going back is always
        // safe; that no replica forgets by mistake is what storage identities and marks are for.
        allow_log_reversion: Some(true),
        max_payload_entries: ENTRIES_PER_REQUEST_MAX,
        api_channel_size: Some(QUEUE_MAX),
        notification_channel_size: Some(QUEUE_MAX),
        snapshot_policy: SnapshotPolicy::LogsSinceLast(options.snapshot_after_entries),
        max_in_snapshot_log_to_keep: options.snapshot_keep_entries,
        replication_lag_threshold: options.snapshot_after_entries.saturating_mul(2),
        ..Config::default()
    };
    config.validate().map_err(io::Error::other)
}
