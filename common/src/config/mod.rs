//! Loads and validates `cluster.toml`.
//!
//! Loading has three steps. The text is parsed into a [`File`], and an unknown key is an error. Environment
//! variables and flags then override single keys ([`Overrides`]). Finally the result is validated and becomes
//! a [`Config`], so every `Config` is valid.
//!
//! Paths are relative to the working directory, and may contain the variables of [`path::expand`].

pub mod access;
pub mod agents;
pub mod algorithm;
pub mod claims;
pub mod endpoint;
pub mod error;
pub mod file;
pub mod hosts;
pub mod key_file;
pub mod memory;
mod mistakes;
pub mod node;
pub mod origins;
pub mod outbound_proxy;
mod overrides;
pub mod path;
pub mod proxies;
pub mod push;
pub mod rights;
pub mod secret;
pub mod sign_in;
pub mod source;
pub mod supervisor;
pub mod tls;
pub mod web;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use accord_raft::Encryption;
use accord_raft::Hibernation;
use accord_raft::MoveOptions;
use accord_raft::NodeOptions;
use accord_raft::NodeRecord;
use accord_raft::SnapshotPolicy;
use accord_raft::Timing;

pub use overrides::Overrides;

use access::AccessConfig;
use agents::AgentConfig;
use error::ConfigError;
use error::Location;
use file::File;
use memory::MemoryLimits;
use node::NodeConfig;
use tls::TlsConfig;
use web::WebConfig;

/// The maximum number of nodes. Every pair is connected, and all nodes replicate the directory.
pub const NODES_MAX: usize = 64;
/// The maximum replication factor. More replicas would only make each commit wait for more disks.
pub const REPLICATION_MAX: usize = 7;
/// The minimum memory limit. With less, a node has no memory left for requests.
pub const MEMORY_BYTES_MIN: usize = 64 << 20;
/// The maximum number of worker threads.
pub const WORKER_THREADS_MAX: usize = 1_024;

/// The validated configuration of a node.
#[derive(Clone, Debug, PartialEq)]
pub struct Config {
    /// The cluster name. It must be equal on all nodes.
    pub cluster: String,
    /// The number of replicas of each channel. It must be equal on all nodes, until an operator changes the roster.
    pub replication: Option<usize>,
    pub moves: MoveOptions,
    /// Whether a member whose store is empty, or too damaged to open, rejoins by itself.
    pub auto_rejoin: bool,
    /// The nodes of a new cluster. In a running cluster, the roster lists the nodes, and these are addresses to try.
    pub nodes: Vec<NodeConfig>,
    pub agents: Vec<AgentConfig>,
    pub endpoints: Vec<push::PushConfig>,
    pub access: AccessConfig,
    pub tls: TlsConfig,
    pub web: WebConfig,
    pub limits: Limits,
    pub election_timeout: Duration,
    pub heartbeat: Duration,
    pub request_timeout: Duration,
    pub snapshot_after_entries: u64,
    pub snapshot_keep_entries: u64,
    pub idle: Duration,
    pub channels_awake_max: usize,
    /// Defaults to a fraction of the node's memory.
    pub block_cache_bytes: Option<usize>,
    pub free_bytes_min: u64,
    pub erase_within: Duration,
    pub scrub_interval: Duration,
    /// See [`Config::memory`].
    pub memory_bytes: Option<usize>,
    /// See [`Config::worker_threads`].
    pub worker_threads: Option<usize>,
}

/// The limits for the clients of one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The maximum size of a message body, in UTF-8 bytes.
    pub message_bytes_max: usize,
    /// The maximum size of a request body or a client's frame.
    pub request_bytes_max: usize,
    /// The minimum number of code points in a new name of a server or channel.
    pub name_chars_min: usize,
    /// The maximum number of unacknowledged sends on a socket. At the limit, the node stops reading from it.
    pub socket_unacked_max: usize,
    /// The maximum number of WebSockets on this node.
    pub sockets_max: usize,
    /// The idle timeout of an HTTP connection.
    pub keep_alive: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Limits {
            message_bytes_max: 16_384,
            request_bytes_max: 65_536,
            name_chars_min: 3,
            socket_unacked_max: 100,
            sockets_max: 50_000,
            // Longer than the usual 60 s of load balancers, which could otherwise reuse a connection as it
            // closes.
            keep_alive: Duration::from_secs(75),
        }
    }
}

impl Config {
    /// Reads `path` and applies `overrides`. Per-node overrides apply to `node`.
    pub fn load(path: &Path, node: u64, overrides: &Overrides) -> Result<Config, ConfigError> {
        let text = read(path)?;
        Config::parse(&text, path, node, overrides)
    }

    /// Reads `path` without selecting a node, for commands that may run on any machine.
    pub fn load_common(path: &Path) -> Result<Config, ConfigError> {
        Config::parse_common(&read(path)?, path)
    }

    /// Like [`Config::load_common`], with the file's text given.
    pub fn parse_common(text: &str, path: &Path) -> Result<Config, ConfigError> {
        let mut file = File::parse(text, &path.display().to_string())?;
        file.expand_paths(None, path)?;
        file.check()
    }

    /// Like [`Config::load`], with the file's text given. The file need not exist yet.
    pub fn parse(
        text: &str,
        path: impl AsRef<Path>,
        node: u64,
        overrides: &Overrides,
    ) -> Result<Config, ConfigError> {
        let path = path.as_ref();
        let mut file = File::parse(text, &path.display().to_string())?;
        // Check before overrides: other nodes dial the address in the file.
        file.check_peers_are_dialable()?;
        let Some(own) = file.node.iter_mut().find(|section| section.id == node) else {
            return Err(ConfigError::NoSuchNode {
                node,
                known: list(file.node.iter().map(|section| section.id)),
            });
        };
        overrides.apply_to_node(own);
        overrides.apply(&mut file);
        file.expand_paths(Some(node), path)?;
        file.check()
    }

    /// Returns whether the process holds a key or a token in its memory or environment.
    pub fn has_secrets(&self) -> bool {
        let calls_out = self
            .agents
            .iter()
            .any(|agent| agent.kind.endpoint().is_some());
        calls_out
            || !self.endpoints.is_empty()
            || self.access.has_credentials()
            || self.tls != TlsConfig::default()
    }

    /// Returns the section of a node.
    pub fn node(&self, id: u64) -> Option<&NodeConfig> {
        self.nodes.iter().find(|node| node.id == id)
    }

    /// Returns the number of worker threads. By default, nodes at the same address divide the machine's
    /// `cores` among them, because threads without a core of their own cost more in wakeups than they gain.
    pub fn worker_threads(&self, own: &NodeConfig, cores: usize) -> usize {
        let share = cores / self.colocated_nodes(own);
        self.worker_threads.unwrap_or(share.max(1))
    }

    /// Returns the node's memory budgets. By default, nodes at the same address divide the memory of the
    /// container or machine among them.
    pub fn memory(&self, own: &NodeConfig) -> MemoryLimits {
        let default_for_nodes = || MemoryLimits::default_for_nodes(self.colocated_nodes(own));
        self.memory_bytes
            .map_or_else(default_for_nodes, MemoryLimits::of)
    }

    /// Counts the nodes at this node's peer host, including itself.
    fn colocated_nodes(&self, own: &NodeConfig) -> usize {
        let host = |node: &NodeConfig| node.peer.rsplit_once(':').map(|(host, _)| host.to_owned());
        let here = self.nodes.iter().filter(|node| host(node) == host(own));
        here.count().max(1)
    }

    /// Builds the options for `Node::start`. `listen` is the resolved peer address.
    pub fn node_options(
        &self,
        own: &NodeConfig,
        listen: std::net::SocketAddr,
        memory: &MemoryLimits,
        encryption: Option<Arc<dyn Encryption>>,
    ) -> NodeOptions {
        NodeOptions {
            cluster: self.cluster.clone(),
            node: own.id,
            nodes: self.nodes.iter().map(member).collect(),
            replication: self.replication,
            join: false,
            moves: self.moves,
            data_dir: own.data_dir.clone(),
            listen,
            encryption,
            timing: Timing {
                election_timeout: self.election_timeout,
                heartbeat: self.heartbeat,
                request_timeout: self.request_timeout,
            },
            snapshots: SnapshotPolicy {
                after_entries: self.snapshot_after_entries,
                keep_entries: self.snapshot_keep_entries,
            },
            hibernation: Hibernation {
                idle: self.idle,
                awake_max: self.channels_awake_max,
            },
            block_cache_bytes: self.block_cache_bytes.unwrap_or(memory.block_cache),
            memory: memory.store,
            free_bytes_min: self.free_bytes_min,
            erase_within: self.erase_within,
            scrub_interval: self.scrub_interval,
            fast_path: own.fast_path,
        }
    }
}

/// Reads and decodes a configuration file.
pub fn read(path: &Path) -> Result<String, ConfigError> {
    let bytes = std::fs::read(path).map_err(|source| ConfigError::Read {
        path: path.to_owned(),
        source,
    })?;
    mistakes::decode(bytes).map_err(|(line, reason)| ConfigError::Syntax {
        origin: path.display().to_string(),
        place: Location(Some((line, 1))),
        message: reason.to_owned(),
    })
}

fn member(node: &NodeConfig) -> NodeRecord {
    NodeRecord {
        api: node.api.clone(),
        node: node.id,
        peer: node.peer.clone(),
        zone: node.zone.clone(),
    }
}

fn list(ids: impl Iterator<Item = u64>) -> String {
    let ids: Vec<String> = ids.map(|id| id.to_string()).collect();
    if ids.is_empty() {
        return "none".to_owned();
    }
    ids.join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Args as _;
    use clap::Parser as _;
    use std::path::PathBuf;

    const THREE: &str = r#"
[cluster]
name = "test"

[[node]]
id = 1
api = "127.0.0.1:8081"
peer = "127.0.0.1:9081"
data_dir = "data/node-1"
zone = "a"

[[node]]
id = 2
api = "127.0.0.1:8082"
peer = "127.0.0.1:9082"
data_dir = "data/node-2"

[[node]]
id = 3
api = "[::1]:8083"
peer = "peer-3.example:9083"
data_dir = "data/node-3"
"#;

    fn parse(text: &str) -> Result<Config, String> {
        Config::parse(text, "test.toml", 1, &Overrides::default()).map_err(|e| e.to_string())
    }

    #[track_caller]
    fn refused(text: &str, part: &str) {
        let error = parse(text).expect_err("it should be refused");
        assert!(error.contains(part), "{error:?} does not say {part:?}");
    }

    #[test]
    fn nodes_of_one_machine_share_its_cores() {
        let config = parse(THREE).unwrap();
        let threads = |node, cores| config.worker_threads(config.node(node).unwrap(), cores);
        assert_eq!((threads(1, 8), threads(2, 8)), (4, 4));
        assert_eq!(threads(3, 8), 8, "alone at its address");
        assert_eq!(threads(1, 1), 1);
        let set = parse(&format!("{THREE}\n[runtime]\nworker_threads = 3")).unwrap();
        assert_eq!(set.worker_threads(set.node(1).unwrap(), 8), 3);
        refused(
            &format!("{THREE}\n[runtime]\nworker_threads = 0"),
            "runtime.worker_threads",
        );
    }

    #[test]
    fn the_design_s_example_is_enough() {
        let config = parse(THREE).unwrap();
        assert_eq!(config.cluster, "test");
        assert_eq!(config.replication, None);
        assert_eq!(config.limits, Limits::default());
        assert_eq!(config.node(1).unwrap().zone.as_deref(), Some("a"));
        assert_eq!(config.node(3).unwrap().api, "[::1]:8083");
    }

    #[test]
    fn zero_turns_the_throttles_of_moves_off() {
        assert_eq!(parse(THREE).unwrap().moves, MoveOptions::default());
        let keys = "moves_per_second = 0\nmove_mb_per_second = 0";
        let moves = parse(&THREE.replace("name = \"test\"", keys))
            .unwrap()
            .moves;
        assert_eq!((moves.per_second, moves.bytes_per_second), (None, None));
    }

    #[test]
    fn a_single_node_replicates_to_itself() {
        let one = "[[node]]\nid = 1\napi = \"h:1\"\npeer = \"h:2\"\ndata_dir = \"d\"\n";
        let config = parse(one).unwrap();
        assert_eq!(
            (config.replication, config.cluster.as_str()),
            (None, "accord")
        );
    }

    #[test]
    fn unknown_keys_are_named() {
        refused(&format!("{THREE}\nzona = \"a\"\n"), "zona");
        refused(
            &format!("{THREE}\n[limits]\nmessage_max = 1\n"),
            "message_max",
        );
        refused(&format!("{THREE}\n[clutser]\n"), "clutser");
        refused(
            "[cluster]\nname = 3\n",
            "line 2, column 8: invalid type: integer, expected a string",
        );
    }

    #[test]
    fn errors_say_where_they_are_and_nothing_of_the_line() {
        let error = parse("[cluster]\nname = \"ü\" zona = \"sk-secret\"\n").unwrap_err();
        assert!(error.contains("test.toml"), "{error}");
        assert!(error.contains("line 2, column 12: "), "{error}");
        assert!(!error.contains("secret"), "{error}");
        refused(
            "[cluster]\n\n  zona = 1\n",
            "line 3, column 3: unknown field `zona`",
        );
        for other_type in [
            "[limits]\nsockets_max = \"sk-secret\"\n",
            "[limits]\nsockets_max = \"sk-\\\"secret\"\n",
            "[cluster]\nname = [\"sk-secret\"]\n",
            "[cluster]\nname = \"sk-secret\n",
        ] {
            let error = parse(other_type).unwrap_err();
            assert!(!error.contains("secret"), "{error}");
        }
    }

    #[test]
    fn ranges_are_checked_and_named() {
        let with = |section: &str| format!("{THREE}\n{section}\n");
        refused(
            &with("[limits]\nmessage_bytes_max = 0"),
            "limits.message_bytes_max",
        );
        refused(
            &with("[limits]\nname_chars_min = 0"),
            "limits.name_chars_min",
        );
        refused(
            &with("[limits]\nrequest_bytes_max = 10"),
            "limits.request_bytes_max",
        );
        refused(
            &with("[limits]\nsocket_unacked_max = 0"),
            "limits.socket_unacked_max",
        );
        refused(&with("[limits]\nsockets_max = 0"), "limits.sockets_max");
        refused(
            &with("[timing]\nheartbeat_ms = 3001"),
            "timing.heartbeat_ms",
        );
        refused(
            &with("[timing]\nelection_timeout_ms = 1"),
            "timing.election_timeout_ms",
        );
        refused(
            &with("[snapshots]\nafter_entries = 0"),
            "snapshots.after_entries",
        );
        refused(
            &with("[storage]\nblock_cache_bytes = 1"),
            "storage.block_cache_bytes",
        );
    }

    #[test]
    fn nodes_must_make_sense() {
        refused(&THREE.replace("id = 2", "id = 1"), "id 1 twice");
        refused(&THREE.replace("id = 2", "id = 0"), "node.id");
        refused(&THREE.replace("127.0.0.1:8082", "127.0.0.1"), "node.api");
        refused(
            &THREE.replace("127.0.0.1:9082", "127.0.0.1:8081"),
            "127.0.0.1:8081",
        );
        refused(&THREE.replace("127.0.0.1:9082", ":9082"), "node.peer");
        refused(&THREE.replace("data/node-2", ""), "node.data_dir");
        refused(
            &THREE.replace("name = \"test\"", "name = \"a b\""),
            "cluster.name",
        );
        refused(
            &THREE.replace("name = \"test\"", "replication = 8"),
            "cluster.replication",
        );
        refused("[cluster]\n", "there is no [[node]] with id 1");
        let error = Config::parse(THREE, "test.toml", 7, &Overrides::default()).unwrap_err();
        assert!(error.to_string().contains("1, 2, 3"), "{error}");
    }

    /// Three nodes with these keys, in which `{}` is a node's number.
    fn three(keys: &str) -> String {
        let node = |id| {
            let keys = keys.replace("{}", &format!("{id}"));
            format!("[[node]]\nid = {id}\ndata_dir = \"d\"\n{keys}\n")
        };
        (1..=3).map(node).collect()
    }

    #[test]
    fn each_node_listens_for_itself() {
        for keys in [
            r#"api = "0.0.0.0:81", peer = "n{}:91""#,
            r#"api = "[::]:81", peer = "n{}:91""#,
            r#"api = "n{}:81", api_listen = "0.0.0.0:81", peer = "n{}:91", peer_listen = "[::]:91""#,
            r#"api = "chat:443", api_listen = "127.0.0.1:81", peer = "n{}:91""#,
            r#"api = "a:8{}", peer = "a:9{}", peer_listen = "0.0.0.0:91""#,
        ] {
            parse(&three(&keys.replace(", ", "\n"))).unwrap();
        }
        let keys = "api = \"n{}:81\"\napi_listen = \"[::]:80\"\npeer = \"n{}:91\"";
        let config = parse(&three(keys)).unwrap();
        let node = config.node(3).unwrap();
        assert_eq!(
            (node.api.as_str(), node.api_listens_at()),
            ("n3:81", "[::]:80")
        );
        assert_eq!(node.peer_listens_at(), "n3:91");
    }

    #[test]
    fn nodes_must_be_found_and_their_ports_be_free() {
        for (keys, says) in [
            (
                r#"api = "n{}:81", peer = "0.0.0.0:91""#,
                "peer_listen = \"0.0.0.0:91\"",
            ),
            (r#"api = "n{}:81", peer = "[::]:9{}""#, "of node 1"),
            (
                r#"api = "n{}:81", peer = "n:91""#,
                "node.peer uses n:91 a second time",
            ),
            (
                r#"api = "n:81", peer = "n{}:91""#,
                "node.api uses n:81 a second time",
            ),
            (
                r#"api = "0.0.0.0:81", peer = "n{}:81""#,
                "node.peer needs another port",
            ),
            (
                r#"api = "n{}:81", api_listen = "a:1", peer = "n{}:91", peer_listen = "a:1""#,
                "node.peer needs another port",
            ),
            (
                r#"api = "http://n{}:81", peer = "n{}:91""#,
                "node.api must be host:port",
            ),
            (r#"api = ":81", peer = "n{}:91""#, "write \"0.0.0.0:81\""),
            (
                r#"api = "n{}:81", api_listen = "*:80", peer = "n{}:91""#,
                "node.api_listen must name a host",
            ),
        ] {
            refused(&three(&keys.replace(", ", "\n")), says);
        }
    }

    /// Nobody dials the address that a node is started with, other than that in the file.
    #[test]
    fn a_flag_may_say_everywhere() {
        let cli = Cli::try_parse_from(["test", "--api=0.0.0.0:80", "--peer=0.0.0.0:90"]).unwrap();
        let config = Config::parse(THREE, "test.toml", 2, &cli.overrides).unwrap();
        assert_eq!(config.node(2).unwrap().peer_listens_at(), "0.0.0.0:90");
        assert_eq!(config.node(2).unwrap().peer, "127.0.0.1:9082");
        let alone = three("api = \"0.0.0.0:81\"\npeer = \"0.0.0.0:91\"");
        let alone = alone.split("[[node]]\nid = 2").next().unwrap();
        parse(alone).unwrap();
    }

    #[test]
    fn paths_of_this_node_are_expanded() {
        let text = THREE.replace("\"data/node-1\"", "\"${ACCORD_CONFIG_DIR}/1\"");
        let text = text.replace("\"data/node-2\"", "\"$ACCORD_NO_SUCH/2\"")
            + "[[agent]]\nname = \"a\"\nkind = \"webhook\"\nurl = \"http://a/\"\n";
        let text = format!("{text}secret_file = \"~/key\"");
        let of = |node| {
            Config::parse(
                &text,
                "/etc/accord/cluster.toml",
                node,
                &Overrides::default(),
            )
        };
        let config = of(1).unwrap();
        assert_eq!(
            config.node(1).unwrap().data_dir,
            PathBuf::from("/etc/accord/1")
        );
        assert!(!format!("{:?}", config.agents).contains('~'));
        let error = of(2).unwrap_err().to_string();
        assert!(
            error.contains("node.data_dir") && error.contains("ACCORD_NO_SUCH"),
            "{error}"
        );
        refused(
            &text.replace("~/key", "~bob/key"),
            "agent \"a\": secret_file",
        );
    }

    #[derive(clap::Parser)]
    struct Cli {
        #[command(flatten)]
        overrides: Overrides,
    }

    #[test]
    fn flags_replace_keys() {
        let cli = Cli::try_parse_from([
            "test",
            "--cluster-name=other",
            "--api=0.0.0.0:80",
            "--zone=b",
            "--fast-path=false",
            "--data-dir=/tmp/x",
            "--socket-unacked-max=7",
            "--snapshot-after-entries=50",
        ])
        .unwrap();
        let config = Config::parse(THREE, "test.toml", 2, &cli.overrides).unwrap();
        assert_eq!(config.cluster, "other");
        assert_eq!(config.limits.socket_unacked_max, 7);
        assert_eq!(config.snapshot_after_entries, 50);
        let own = config.node(2).unwrap();
        assert_eq!(
            (own.api_listens_at(), own.zone.as_deref()),
            ("0.0.0.0:80", Some("b"))
        );
        assert_eq!(own.data_dir, PathBuf::from("/tmp/x"));
        assert!(!own.fast_path && config.node(1).unwrap().fast_path);
        assert_eq!(config.node(1).unwrap().api, "127.0.0.1:8081");
    }

    /// Each key of the file has a flag and an environment variable, and there are no others.
    #[test]
    fn every_key_has_a_flag_and_a_variable() {
        let command = Overrides::augment_args(clap::Command::new("test"));
        let flags: Vec<String> = command
            .get_arguments()
            .map(|arg| {
                let flag = arg
                    .get_long()
                    .expect("overrides have long flags")
                    .to_owned();
                let variable = arg.get_env().expect("overrides have variables");
                let expected = format!("ACCORD_{}", flag.to_uppercase().replace('-', "_"));
                assert_eq!(variable.to_str(), Some(expected.as_str()));
                flag
            })
            .collect();
        let mut expected: Vec<String> = file::KEYS.iter().map(|key| file::flag_of(key)).collect();
        expected.sort();
        let mut found = flags;
        found.sort();
        assert_eq!(found, expected);
    }
}
