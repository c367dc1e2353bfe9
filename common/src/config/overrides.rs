//! Flags and environment variables that override single keys of `cluster.toml`.
//!
//! A flag takes precedence over a variable, and a variable over the file. The keys of `[[node]]` are
//! overridden only for the local node.

use std::path::PathBuf;

use super::file::File;
use super::file::NodeSection;
use super::node::is_wildcard;

/// One optional value per key.
#[derive(Clone, Debug, Default, clap::Args)]
#[command(next_help_heading = "Configuration overrides")]
pub struct Overrides {
    /// cluster.name
    #[arg(long, env = "ACCORD_CLUSTER_NAME", value_name = "NAME")]
    cluster_name: Option<String>,
    /// cluster.replication: replicas of each channel
    #[arg(long, env = "ACCORD_REPLICATION", value_name = "COUNT")]
    replication: Option<usize>,
    /// cluster.auto_rejoin: rejoin after the loss of the data directory, without `accord rejoin`
    #[arg(long, env = "ACCORD_AUTO_REJOIN", value_name = "BOOL")]
    auto_rejoin: Option<bool>,
    /// cluster.moves_per_second: replica moves that begin each second, or 0 for no throttle
    #[arg(long, env = "ACCORD_MOVES_PER_SECOND", value_name = "COUNT")]
    moves_per_second: Option<u32>,
    /// cluster.move_mb_per_second: the rate of copying to new replicas, or 0 for no limit
    #[arg(long, env = "ACCORD_MOVE_MB_PER_SECOND", value_name = "MIB")]
    move_mb_per_second: Option<u64>,
    /// cluster.drain_ms: the time in which a draining node closes its sockets
    #[arg(long, env = "ACCORD_DRAIN_MS", value_name = "MS")]
    drain_ms: Option<u64>,
    /// cluster.replace_dead_after_ms: the time after which an unreachable node's replicas are re-created, or 0 for never
    #[arg(long, env = "ACCORD_REPLACE_DEAD_AFTER_MS", value_name = "MS")]
    replace_dead_after_ms: Option<u64>,
    /// node.api: the address that clients connect to
    #[arg(long, env = "ACCORD_API", value_name = "HOST:PORT")]
    api: Option<String>,
    /// node.api_listen: the listen address for clients, if it differs
    #[arg(long, env = "ACCORD_API_LISTEN", value_name = "HOST:PORT")]
    api_listen: Option<String>,
    /// node.peer: the address that other nodes connect to
    #[arg(long, env = "ACCORD_PEER", value_name = "HOST:PORT")]
    peer: Option<String>,
    /// node.peer_listen: the listen address for other nodes, if it differs
    #[arg(long, env = "ACCORD_PEER_LISTEN", value_name = "HOST:PORT")]
    peer_listen: Option<String>,
    /// node.data_dir
    #[arg(long, env = "ACCORD_DATA_DIR", value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// node.zone
    #[arg(long, env = "ACCORD_ZONE", value_name = "NAME")]
    zone: Option<String>,
    /// node.fast_path: false runs every group on openraft
    #[arg(long, env = "ACCORD_FAST_PATH", value_name = "BOOL")]
    fast_path: Option<bool>,
    /// limits.message_bytes_max
    #[arg(long, env = "ACCORD_MESSAGE_BYTES_MAX", value_name = "BYTES")]
    message_bytes_max: Option<usize>,
    /// limits.request_bytes_max
    #[arg(long, env = "ACCORD_REQUEST_BYTES_MAX", value_name = "BYTES")]
    request_bytes_max: Option<usize>,
    /// limits.name_chars_min
    #[arg(long, env = "ACCORD_NAME_CHARS_MIN", value_name = "COUNT")]
    name_chars_min: Option<usize>,
    /// limits.socket_unacked_max
    #[arg(long, env = "ACCORD_SOCKET_UNACKED_MAX", value_name = "COUNT")]
    socket_unacked_max: Option<usize>,
    /// limits.sockets_max
    #[arg(long, env = "ACCORD_SOCKETS_MAX", value_name = "COUNT")]
    sockets_max: Option<usize>,
    /// limits.keep_alive_ms: the idle timeout of HTTP connections
    #[arg(long, env = "ACCORD_KEEP_ALIVE_MS", value_name = "MS")]
    keep_alive_ms: Option<u64>,
    /// timing.election_timeout_ms
    #[arg(long, env = "ACCORD_ELECTION_TIMEOUT_MS", value_name = "MS")]
    election_timeout_ms: Option<u64>,
    /// timing.heartbeat_ms
    #[arg(long, env = "ACCORD_HEARTBEAT_MS", value_name = "MS")]
    heartbeat_ms: Option<u64>,
    /// timing.request_timeout_ms
    #[arg(long, env = "ACCORD_REQUEST_TIMEOUT_MS", value_name = "MS")]
    request_timeout_ms: Option<u64>,
    /// snapshots.after_entries
    #[arg(long, env = "ACCORD_SNAPSHOT_AFTER_ENTRIES", value_name = "COUNT")]
    snapshot_after_entries: Option<u64>,
    /// snapshots.keep_entries
    #[arg(long, env = "ACCORD_SNAPSHOT_KEEP_ENTRIES", value_name = "COUNT")]
    snapshot_keep_entries: Option<u64>,
    /// hibernation.idle_ms
    #[arg(long, env = "ACCORD_IDLE_MS", value_name = "MS")]
    idle_ms: Option<u64>,
    /// hibernation.channels_awake_max
    #[arg(long, env = "ACCORD_CHANNELS_AWAKE_MAX", value_name = "COUNT")]
    channels_awake_max: Option<usize>,
    /// storage.block_cache_bytes
    #[arg(long, env = "ACCORD_BLOCK_CACHE_BYTES", value_name = "BYTES")]
    block_cache_bytes: Option<usize>,
    /// storage.free_bytes_min: the free space below which this node gives up leadership
    #[arg(long, env = "ACCORD_FREE_BYTES_MIN", value_name = "BYTES")]
    free_bytes_min: Option<u64>,
    /// storage.erase_within_ms: the time within which removed text leaves this node's files
    #[arg(long, env = "ACCORD_ERASE_WITHIN_MS", value_name = "MS")]
    erase_within_ms: Option<u64>,
    /// storage.scrub_interval_ms: the interval at which this node verifies all its data
    #[arg(long, env = "ACCORD_SCRUB_INTERVAL_MS", value_name = "MS")]
    scrub_interval_ms: Option<u64>,
    /// runtime.worker_threads: threads that serve clients and peers
    #[arg(long, env = "ACCORD_WORKER_THREADS", value_name = "COUNT")]
    worker_threads: Option<usize>,
    /// runtime.memory_bytes: the node's memory limit
    #[arg(long, env = "ACCORD_MEMORY_BYTES", value_name = "BYTES")]
    memory_bytes: Option<usize>,
}

impl Overrides {
    pub(super) fn apply(&self, file: &mut File) {
        let cluster = &mut file.cluster;
        replace(&mut cluster.name, &self.cluster_name);
        replace_optional(&mut cluster.replication, &self.replication);
        replace(&mut cluster.auto_rejoin, &self.auto_rejoin);
        replace(&mut cluster.moves_per_second, &self.moves_per_second);
        replace(&mut cluster.move_mb_per_second, &self.move_mb_per_second);
        replace(&mut cluster.drain_ms, &self.drain_ms);
        replace(
            &mut cluster.replace_dead_after_ms,
            &self.replace_dead_after_ms,
        );
        let limits = &mut file.limits;
        replace(&mut limits.message_bytes_max, &self.message_bytes_max);
        replace(&mut limits.request_bytes_max, &self.request_bytes_max);
        replace(&mut limits.name_chars_min, &self.name_chars_min);
        replace(&mut limits.socket_unacked_max, &self.socket_unacked_max);
        replace(&mut limits.sockets_max, &self.sockets_max);
        replace(&mut limits.keep_alive_ms, &self.keep_alive_ms);
        let timing = &mut file.timing;
        replace(&mut timing.election_timeout_ms, &self.election_timeout_ms);
        replace(&mut timing.heartbeat_ms, &self.heartbeat_ms);
        replace(&mut timing.request_timeout_ms, &self.request_timeout_ms);
        let snapshots = &mut file.snapshots;
        replace(&mut snapshots.after_entries, &self.snapshot_after_entries);
        replace(&mut snapshots.keep_entries, &self.snapshot_keep_entries);
        let hibernation = &mut file.hibernation;
        replace(&mut hibernation.idle_ms, &self.idle_ms);
        replace(
            &mut hibernation.channels_awake_max,
            &self.channels_awake_max,
        );
        let storage = &mut file.storage;
        replace_optional(&mut storage.block_cache_bytes, &self.block_cache_bytes);
        replace(&mut storage.free_bytes_min, &self.free_bytes_min);
        replace(&mut storage.erase_within_ms, &self.erase_within_ms);
        replace(&mut storage.scrub_interval_ms, &self.scrub_interval_ms);
        replace_optional(&mut file.runtime.worker_threads, &self.worker_threads);
        replace_optional(&mut file.runtime.memory_bytes, &self.memory_bytes);
    }

    pub(super) fn apply_to_node(&self, node: &mut NodeSection) {
        replace_address(&mut node.api, &mut node.api_listen, &self.api);
        replace_address(&mut node.peer, &mut node.peer_listen, &self.peer);
        replace(&mut node.data_dir, &self.data_dir);
        replace_optional(&mut node.api_listen, &self.api_listen);
        replace_optional(&mut node.peer_listen, &self.peer_listen);
        replace_optional(&mut node.zone, &self.zone);
        replace_optional(&mut node.fast_path, &self.fast_path);
    }
}

/// Treats a wildcard as a listen address. A node announces its addresses to the cluster, where nobody could dial one.
fn replace_address(address: &mut String, listen: &mut Option<String>, with: &Option<String>) {
    match with {
        Some(with) if is_wildcard(with) => drop(listen.get_or_insert_with(|| with.clone())),
        _ => replace(address, with),
    }
}

fn replace<T: Clone>(value: &mut T, with: &Option<T>) {
    if let Some(with) = with {
        value.clone_from(with);
    }
}

fn replace_optional<T: Clone>(value: &mut Option<T>, with: &Option<T>) {
    if with.is_some() {
        value.clone_from(with);
    }
}
