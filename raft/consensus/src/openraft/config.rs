//! openraft's settings for one group.

use std::io;
use std::time::Duration;

use openraft::Config;
use openraft::SnapshotPolicy;

use crate::opening::ConsensusOptions;

/// The capacity of a group's queues in openraft. The lane bounds proposals and the leader's pipeline bounds append
/// requests, so a healthy group never fills them.
const QUEUE_MAX: u64 = 4_096;
/// The maximum number of entries in an append request. The log store bounds their size.
const ENTRIES_PER_REQUEST_MAX: u64 = 300;

pub(super) fn config(options: &ConsensusOptions, group: u64) -> io::Result<Config> {
    let millis = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    let config = Config {
        cluster_name: format!("group {group}"),
        heartbeat_interval: millis(options.heartbeat),
        election_timeout_min: millis(options.election_timeout),
        election_timeout_max: millis(options.election_timeout) * 2,
        enable_pre_vote: Some(true),
        // `FullRaft::start` enables elections after the campaign of a leader that has fallen back.
        enable_elect: false,
        // A replica that lost its disk returns with a shorter log (docs/adr/0012). Allowing that only once is not
        // enough, because responses to older requests may report the loss again. Lowering a match index is always
        // safe. Storage identities and marks detect an unintended loss.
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
