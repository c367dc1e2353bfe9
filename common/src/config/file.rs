//! The serde schema of `cluster.toml`, and its validation into a [`Config`].

use std::ops::RangeInclusive;
use std::path::Path;
use std::path::PathBuf;
use std::time::Duration;

use accord_raft::MoveOptions;
use accord_raft::names::NAME_CHARS_MAX;
use serde::Deserialize;

use super::Config;
use super::Limits;
use super::MEMORY_BYTES_MIN;
use super::NODES_MAX;
use super::REPLICATION_MAX;
use super::WORKER_THREADS_MAX;
use super::access::AccessConfig;
use super::access::ApiKeySection;
use super::access::AuditSection;
use super::access::Auth;
use super::access::RatesSection;
use super::agents::AgentSection;
use super::agents::check_agents;
use super::error::ConfigError;
use super::error::Location;
use super::error::invalid;
use super::error::within;
use super::mistakes;
use super::node::NodeConfig;
use super::node::is_wildcard;
use super::path;
use super::path::CONFIG_DIR;
use super::path::NODE;
use super::push::PushSection;
use super::push::check_endpoints;
use super::tls::TlsConfig;
use super::web::WebSection;

const NODE_IDS: RangeInclusive<u64> = 1..=u32::MAX as u64;

/// The whole file. Missing sections and keys take their defaults.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct File {
    #[serde(default)]
    pub cluster: ClusterSection,
    #[serde(default)]
    pub node: Vec<NodeSection>,
    #[serde(default)]
    pub agent: Vec<AgentSection>,
    #[serde(default)]
    pub endpoint: Vec<PushSection>,
    pub auth: Option<Auth>,
    #[serde(default)]
    pub api_key: Vec<ApiKeySection>,
    pub rates: Option<RatesSection>,
    #[serde(default)]
    pub audit: AuditSection,
    #[serde(default)]
    pub tls: TlsConfig,
    #[serde(default)]
    pub web: WebSection,
    #[serde(default)]
    pub limits: LimitsSection,
    #[serde(default)]
    pub timing: TimingSection,
    #[serde(default)]
    pub snapshots: SnapshotsSection,
    #[serde(default)]
    pub hibernation: HibernationSection,
    #[serde(default)]
    pub storage: StorageSection,
    #[serde(default)]
    pub runtime: RuntimeSection,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ClusterSection {
    pub name: String,
    /// Defaults to three, or to the number of nodes if that is smaller.
    pub replication: Option<usize>,
    pub auto_rejoin: bool,
    /// 0 turns the throttle off.
    pub moves_per_second: u32,
    /// 0 turns the limit off.
    pub move_mb_per_second: u64,
    pub drain_ms: u64,
    /// 0 turns the replacement off.
    pub replace_dead_after_ms: u64,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodeSection {
    pub id: u64,
    pub api: String,
    pub api_listen: Option<String>,
    pub peer: String,
    pub peer_listen: Option<String>,
    pub data_dir: PathBuf,
    #[serde(skip)]
    pub is_data_dir_relative: bool,
    pub zone: Option<String>,
    pub fast_path: Option<bool>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct LimitsSection {
    pub message_bytes_max: usize,
    pub request_bytes_max: usize,
    pub name_chars_min: usize,
    pub socket_unacked_max: usize,
    pub sockets_max: usize,
    pub keep_alive_ms: u64,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct TimingSection {
    pub election_timeout_ms: u64,
    pub heartbeat_ms: u64,
    pub request_timeout_ms: u64,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct SnapshotsSection {
    pub after_entries: u64,
    pub keep_entries: u64,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct HibernationSection {
    pub idle_ms: u64,
    pub channels_awake_max: usize,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct StorageSection {
    /// Defaults to a fraction of the node's memory.
    pub block_cache_bytes: Option<usize>,
    pub free_bytes_min: u64,
    pub erase_within_ms: u64,
    pub scrub_interval_ms: u64,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct RuntimeSection {
    /// Defaults to this node's part of the machine's cores.
    pub worker_threads: Option<usize>,
    /// Defaults to this node's part of the container's or machine's memory.
    pub memory_bytes: Option<usize>,
}

impl Default for ClusterSection {
    fn default() -> Self {
        ClusterSection {
            name: "accord".to_owned(),
            replication: None,
            auto_rejoin: false,
            moves_per_second: 40,
            move_mb_per_second: 32,
            drain_ms: 10_000,
            replace_dead_after_ms: 0,
        }
    }
}

impl Default for LimitsSection {
    fn default() -> Self {
        let limits = Limits::default();
        LimitsSection {
            message_bytes_max: limits.message_bytes_max,
            request_bytes_max: limits.request_bytes_max,
            name_chars_min: limits.name_chars_min,
            socket_unacked_max: limits.socket_unacked_max,
            sockets_max: limits.sockets_max,
            keep_alive_ms: 75_000,
        }
    }
}

impl Default for TimingSection {
    fn default() -> Self {
        TimingSection {
            election_timeout_ms: 6_000,
            heartbeat_ms: 2_000,
            // A client must learn within five seconds that a write was rejected.
            request_timeout_ms: 4_500,
        }
    }
}

impl Default for SnapshotsSection {
    fn default() -> Self {
        SnapshotsSection {
            after_entries: 10_000,
            keep_entries: 1_000,
        }
    }
}

impl Default for HibernationSection {
    fn default() -> Self {
        HibernationSection {
            idle_ms: 10_000,
            channels_awake_max: 2_000,
        }
    }
}

impl Default for StorageSection {
    fn default() -> Self {
        StorageSection {
            block_cache_bytes: None,
            // RocksDB can fail to reopen on a full disk, and compaction needs space too.
            free_bytes_min: 512 << 20,
            erase_within_ms: 86_400_000,
            scrub_interval_ms: 7 * 86_400_000,
        }
    }
}

/// The keys that flags and environment variables can override. `--node` selects `node.id` instead. The keys
/// of `[[agent]]` and `[[endpoint]]` are excluded because there may be several. Access, TLS and `[web]` are excluded so
/// that a stray variable cannot weaken security.
#[cfg(test)]
pub const KEYS: &[&str] = &[
    "cluster.name",
    "cluster.replication",
    "cluster.auto_rejoin",
    "cluster.moves_per_second",
    "cluster.move_mb_per_second",
    "cluster.drain_ms",
    "cluster.replace_dead_after_ms",
    "node.api",
    "node.api_listen",
    "node.peer",
    "node.peer_listen",
    "node.data_dir",
    "node.zone",
    "node.fast_path",
    "limits.message_bytes_max",
    "limits.request_bytes_max",
    "limits.name_chars_min",
    "limits.socket_unacked_max",
    "limits.sockets_max",
    "limits.keep_alive_ms",
    "timing.election_timeout_ms",
    "timing.heartbeat_ms",
    "timing.request_timeout_ms",
    "snapshots.after_entries",
    "snapshots.keep_entries",
    "hibernation.idle_ms",
    "hibernation.channels_awake_max",
    "storage.block_cache_bytes",
    "storage.free_bytes_min",
    "storage.erase_within_ms",
    "storage.scrub_interval_ms",
    "runtime.worker_threads",
    "runtime.memory_bytes",
];

/// Returns the flag that overrides a key: the key's name, prefixed where it would be ambiguous.
#[cfg(test)]
pub fn flag_of(key: &str) -> String {
    let (section, name) = key.split_once('.').expect("keys have a section");
    let flag = match (section, name) {
        ("cluster", "name") => "cluster-name".to_owned(),
        ("snapshots", name) => format!("snapshot-{name}"),
        (_, name) => name.to_owned(),
    };
    flag.replace('_', "-")
}

impl File {
    pub fn parse(text: &str, origin: &str) -> Result<File, ConfigError> {
        toml::from_str(text).map_err(|error: toml::de::Error| {
            let message = without_value(error.message());
            let place = error.span().map(|span| place(text, span.start));
            let message = match place {
                Some((line, column)) => {
                    let line = text.lines().nth(line - 1).unwrap_or_default();
                    mistakes::explain(line, column, message)
                }
                None => message,
            };
            ConfigError::Syntax {
                origin: origin.to_owned(),
                place: Location(place),
                message,
            }
        })
    }

    /// Rejects a wildcard `peer` address in a cluster of several nodes, because peers cannot dial it.
    pub fn check_peers_are_dialable(&self) -> Result<(), ConfigError> {
        let nowhere = self.node.iter().find(|node| is_wildcard(&node.peer));
        match nowhere {
            Some(NodeSection { id, peer, .. }) if self.node.len() > 1 => {
                let reason = format!(
                    "of node {id} is \"{peer}\", which other nodes cannot dial: use the machine's address, \
                     and listen on all interfaces with peer_listen = \"{peer}\""
                );
                Err(invalid("node.peer", reason))
            }
            _ => Ok(()),
        }
    }

    /// Expands variables in the paths that `node` uses, or only in the shared secret's path if there is no
    /// node. `path` is the location of the configuration file.
    pub fn expand_paths(&mut self, node: Option<u64>, path: &Path) -> Result<(), ConfigError> {
        let variable = |name: &str| match name {
            CONFIG_DIR => Some(std::path::absolute(path).ok()?.parent()?.into()),
            NODE if node.is_some() => node.map(|node| node.to_string().into()),
            _ => std::env::var_os(name),
        };
        let expand = |key: &str, path: &mut PathBuf| {
            *path = path::expand(path, variable)
                .map_err(|error| invalid(key, format!("is not a valid path: {error}")))?;
            Ok(())
        };
        let expand_some = |key: &str, path: &mut Option<PathBuf>| {
            path.as_mut().map_or(Ok(()), |path| expand(key, path))
        };
        if let Some(auth) = &mut self.auth {
            expand_some("auth.hmac_secret_file", &mut auth.hmac_secret_file)?;
        }
        let Some(node) = node else {
            return Ok(());
        };
        if let Some(auth) = &mut self.auth {
            expand_some("auth.public_key_file", &mut auth.public_key_file)?;
            let second = &mut auth.hmac_second_secret_file;
            expand_some("auth.hmac_second_secret_file", second)?;
        }
        expand_some("web.dir", &mut self.web.dir)?;
        expand_some("audit.file", &mut self.audit.file)?;
        expand_some("tls.cert_file", &mut self.tls.cert_file)?;
        expand_some("tls.key_file", &mut self.tls.key_file)?;
        if let Some(public) = &mut self.tls.public {
            expand("tls.public.cert_file", &mut public.cert_file)?;
            expand("tls.public.key_file", &mut public.key_file)?;
        }
        if let Some(peer) = &mut self.tls.peer {
            expand("tls.peer.cert_file", &mut peer.cert_file)?;
            expand("tls.peer.key_file", &mut peer.key_file)?;
            expand("tls.peer.ca_file", &mut peer.ca_file)?;
        }
        for section in self.node.iter_mut().filter(|section| section.id == node) {
            expand("node.data_dir", &mut section.data_dir)?;
            section.is_data_dir_relative = section.data_dir.is_relative();
            // An absolute path makes later messages unambiguous. An empty path stays empty and is rejected
            // later.
            if let Ok(whole) = std::path::absolute(&section.data_dir) {
                section.data_dir = whole;
            }
        }
        for agent in &mut self.agent {
            for (key, path) in [
                ("api_key_file", &mut agent.api_key_file),
                ("secret_file", &mut agent.secret_file),
            ] {
                let key = format!("agent \"{}\": {key}", agent.name.escape_debug());
                expand_some(&key, path)?;
            }
        }
        for endpoint in &mut self.endpoint {
            let key = format!("endpoint \"{}\": secret_file", endpoint.name.escape_debug());
            expand_some(&key, &mut endpoint.secret_file)?;
        }
        Ok(())
    }

    /// Validates ranges, names and addresses.
    pub fn check(self) -> Result<Config, ConfigError> {
        let nodes = check_nodes(self.node)?;
        let replication = self.cluster.replication;
        // The file of a node in a running cluster need not list all nodes, so startup checks that there are enough.
        if let Some(replication) = replication {
            within("cluster.replication", replication, 1..=REPLICATION_MAX)?;
        }
        let moves = check_moves(&self.cluster)?;
        check_name("cluster.name", &self.cluster.name)?;
        let limits = check_limits(&self.limits)?;
        let timing = &self.timing;
        within(
            "timing.election_timeout_ms",
            timing.election_timeout_ms,
            50..=60_000,
        )?;
        // Two heartbeats must fit, or one lost frame would cause an election.
        let heartbeat_most = timing.election_timeout_ms / 2;
        within(
            "timing.heartbeat_ms",
            timing.heartbeat_ms,
            5..=heartbeat_most,
        )?;
        within(
            "timing.request_timeout_ms",
            timing.request_timeout_ms,
            100..=60_000,
        )?;
        let snapshots = &self.snapshots;
        within(
            "snapshots.after_entries",
            snapshots.after_entries,
            1..=10_000_000,
        )?;
        within(
            "snapshots.keep_entries",
            snapshots.keep_entries,
            0..=10_000_000,
        )?;
        let hibernation = &self.hibernation;
        within("hibernation.idle_ms", hibernation.idle_ms, 100..=86_400_000)?;
        within(
            "hibernation.channels_awake_max",
            hibernation.channels_awake_max,
            1..=10_000_000,
        )?;
        let storage = &self.storage;
        if let Some(bytes) = storage.block_cache_bytes {
            within("storage.block_cache_bytes", bytes, 1 << 20..=1 << 40)?;
        }
        within(
            "storage.free_bytes_min",
            storage.free_bytes_min,
            0..=1 << 50,
        )?;
        within(
            "storage.erase_within_ms",
            storage.erase_within_ms,
            1_000..=30 * 86_400_000,
        )?;
        within(
            "storage.scrub_interval_ms",
            storage.scrub_interval_ms,
            100..=3_650 * 86_400_000,
        )?;
        let worker_threads = self.runtime.worker_threads;
        if let Some(threads) = worker_threads {
            within("runtime.worker_threads", threads, 1..=WORKER_THREADS_MAX)?;
        }
        let memory_bytes = self.runtime.memory_bytes;
        if let Some(bytes) = memory_bytes {
            within("runtime.memory_bytes", bytes, MEMORY_BYTES_MIN..=1 << 50)?;
        }
        Ok(Config {
            cluster: self.cluster.name,
            replication,
            auto_rejoin: self.cluster.auto_rejoin,
            moves,
            agents: check_agents(self.agent)?,
            endpoints: check_endpoints(self.endpoint)?,
            access: AccessConfig::check(self.auth, self.api_key, self.rates, self.audit, &nodes)?,
            nodes,
            tls: self.tls.check()?,
            web: self.web.check()?,
            limits,
            election_timeout: Duration::from_millis(timing.election_timeout_ms),
            heartbeat: Duration::from_millis(timing.heartbeat_ms),
            request_timeout: Duration::from_millis(timing.request_timeout_ms),
            snapshot_after_entries: snapshots.after_entries,
            snapshot_keep_entries: snapshots.keep_entries,
            idle: Duration::from_millis(hibernation.idle_ms),
            channels_awake_max: hibernation.channels_awake_max,
            block_cache_bytes: storage.block_cache_bytes,
            free_bytes_min: storage.free_bytes_min,
            scrub_interval: Duration::from_millis(storage.scrub_interval_ms),
            erase_within: Duration::from_millis(storage.erase_within_ms),
            worker_threads,
            memory_bytes,
        })
    }
}

/// Checks a node that is added to a running cluster. The rules are those for a `[[node]]`, but neither address may
/// be a wildcard, because listen addresses are not part of the roster.
pub fn check_new_node(
    id: Option<u64>,
    api: &str,
    peer: &str,
    zone: Option<&str>,
) -> Result<(), ConfigError> {
    id.map_or(Ok(()), |id| within("id", id, NODE_IDS))?;
    for (key, address) in [("api", api), ("peer", peer)] {
        let is_any_host = matches!(address.rsplit_once(':'), Some(("" | "*", _)));
        if is_any_host || is_wildcard(address) {
            let address = address.escape_debug();
            let reason = format!("must name the machine, because nobody can dial \"{address}\"");
            return Err(invalid(key, reason));
        }
        check_address(key, address)?;
    }
    if api.eq_ignore_ascii_case(peer) {
        return Err(invalid("peer", "must differ from api"));
    }
    zone.map_or(Ok(()), |zone| check_name("zone", zone))
}

/// Returns the 1-based line and character column of a byte offset.
fn place(text: &str, at: usize) -> (usize, usize) {
    let before = text.get(..at).unwrap_or(text);
    let line_start = before.rfind('\n').map_or(0, |newline| newline + 1);
    let line = before.matches('\n').count() + 1;
    (line, before[line_start..].chars().count() + 1)
}

/// Removes the quoted value from a serde error message, because it may be a secret.
fn without_value(message: &str) -> String {
    let is_about_one = ["invalid type: ", "invalid value: "]
        .iter()
        .any(|begin| message.starts_with(begin));
    let (quote, end) = (message.find(['"', '`']), message.rfind(", expected "));
    match (quote, end) {
        (Some(quote), Some(end)) if is_about_one && quote < end => {
            format!("{}{}", message[..quote].trim_end(), &message[end..])
        }
        _ => message.to_owned(),
    }
}

fn check_moves(cluster: &ClusterSection) -> Result<MoveOptions, ConfigError> {
    let (moves, megabytes) = (cluster.moves_per_second, cluster.move_mb_per_second);
    within("cluster.moves_per_second", moves, 0..=100_000)?;
    within("cluster.move_mb_per_second", megabytes, 0..=100_000)?;
    within("cluster.drain_ms", cluster.drain_ms, 0..=3_600_000)?;
    let dead_ms = cluster.replace_dead_after_ms;
    within(
        "cluster.replace_dead_after_ms",
        dead_ms,
        0..=365 * 86_400_000,
    )?;
    Ok(MoveOptions {
        per_second: (moves > 0).then_some(moves),
        bytes_per_second: (megabytes > 0).then_some(megabytes << 20),
        drain_time: Duration::from_millis(cluster.drain_ms),
        replace_dead_after: (dead_ms > 0).then(|| Duration::from_millis(dead_ms)),
    })
}

fn check_limits(limits: &LimitsSection) -> Result<Limits, ConfigError> {
    // A message must fit into one part, which holds at most 1 MiB.
    let message = limits.message_bytes_max;
    within("limits.message_bytes_max", message, 1..=256 << 10)?;
    let request = limits.request_bytes_max;
    within(
        "limits.request_bytes_max",
        request,
        message.max(1_024)..=16 << 20,
    )?;
    within(
        "limits.socket_unacked_max",
        limits.socket_unacked_max,
        1..=10_000,
    )?;
    within(
        "limits.name_chars_min",
        limits.name_chars_min,
        1..=NAME_CHARS_MAX,
    )?;
    within("limits.sockets_max", limits.sockets_max, 1..=1_000_000)?;
    within(
        "limits.keep_alive_ms",
        limits.keep_alive_ms,
        1_000..=3_600_000,
    )?;
    Ok(Limits {
        message_bytes_max: message,
        request_bytes_max: request,
        name_chars_min: limits.name_chars_min,
        socket_unacked_max: limits.socket_unacked_max,
        sockets_max: limits.sockets_max,
        keep_alive: Duration::from_millis(limits.keep_alive_ms),
    })
}

fn check_nodes(sections: Vec<NodeSection>) -> Result<Vec<NodeConfig>, ConfigError> {
    if sections.is_empty() {
        return Err(invalid(
            "[[node]]",
            "is missing: `accord init` writes a whole file",
        ));
    }
    if sections.len() > NODES_MAX {
        return Err(invalid(
            "node",
            format!("may appear {NODES_MAX} times at most"),
        ));
    }
    let mut nodes: Vec<NodeConfig> = Vec::with_capacity(sections.len());
    for section in sections {
        within("node.id", section.id, NODE_IDS)?;
        if nodes.iter().any(|node| node.id == section.id) {
            return Err(invalid("node", format!("has id {} twice", section.id)));
        }
        if section.data_dir.as_os_str().is_empty() {
            return Err(invalid("node.data_dir", "must not be empty"));
        }
        if let Some(zone) = &section.zone {
            check_name("node.zone", zone)?;
        }
        nodes.push(NodeConfig {
            id: section.id,
            api: section.api,
            api_listen: section.api_listen,
            peer: section.peer,
            peer_listen: section.peer_listen,
            data_dir: section.data_dir,
            is_data_dir_relative: section.is_data_dir_relative,
            zone: section.zone,
            fast_path: section.fast_path.unwrap_or(true),
        });
    }
    check_addresses(&nodes)?;
    Ok(nodes)
}

/// Checks that no two nodes advertise the same address, and that each node's two listen addresses differ.
/// Listen addresses of different nodes may be equal, since the nodes may run on different machines.
fn check_addresses(nodes: &[NodeConfig]) -> Result<(), ConfigError> {
    let mut taken: Vec<&str> = Vec::with_capacity(2 * nodes.len());
    for node in nodes {
        let (api, peer) = (node.api_listens_at(), node.peer_listens_at());
        for (key, address) in [
            ("node.api", node.api.as_str()),
            ("node.peer", &node.peer),
            ("node.api_listen", api),
            ("node.peer_listen", peer),
        ] {
            check_address(key, address)?;
        }
        // Nodes with their own `api_listen` may advertise one address, such as a load balancer's.
        let api_is_shared = node.api_listen.is_some() || is_wildcard(&node.api);
        for (key, address, is_shared) in [
            ("node.api", &node.api, api_is_shared),
            ("node.peer", &node.peer, is_wildcard(&node.peer)),
        ] {
            if !is_shared && taken.contains(&address.as_str()) {
                return Err(invalid(key, format!("uses {address} a second time")));
            }
            taken.push(address);
        }
        let port = |address: &str| address.rsplit_once(':').map(|(_, port)| port.to_owned());
        if api == peer || (port(api) == port(peer) && (is_wildcard(api) || is_wildcard(peer))) {
            let reason = format!(
                "needs another port: node {} listens for clients at {api}, for nodes at {peer}",
                node.id
            );
            return Err(invalid("node.peer", reason));
        }
    }
    Ok(())
}

fn check_address(key: &str, address: &str) -> Result<(), ConfigError> {
    let (host, port) = address.rsplit_once(':').unwrap_or((address, ""));
    let is_host = |c: char| c.is_alphanumeric() || "-_.:%[]".contains(c);
    if port.parse::<u16>().is_ok_and(|port| port > 0) {
        match host {
            "" | "*" => {
                let reason = format!(
                    "must name a host, not \"{address}\"; for all addresses of the machine write \
                     \"0.0.0.0:{port}\", or \"[::]:{port}\" with IPv6"
                );
                return Err(invalid(key, reason));
            }
            _ if host.chars().all(is_host) => return Ok(()),
            _ => {}
        }
    }
    let address = address.escape_debug();
    let reason = format!("must be host:port with a port of 1 to 65535, not \"{address}\"");
    Err(invalid(key, reason))
}

fn check_name(key: &str, name: &str) -> Result<(), ConfigError> {
    let visible = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    if (1..=64).contains(&name.len()) && name.chars().all(visible) {
        return Ok(());
    }
    let reason = "must be 1 to 64 letters, digits, dots, hyphens or underscores";
    Err(invalid(key, reason))
}
