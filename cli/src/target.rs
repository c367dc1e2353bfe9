//! The flags that select a configuration file and a node.

use std::path::Path;
use std::path::PathBuf;

use accord_common::config::Config;
use accord_common::config::Overrides;
use accord_common::config::error::ConfigError;
use accord_common::config::error::invalid;
use accord_common::config::node::NodeConfig;
use accord_common::config::node::host_of;
use accord_common::config::path;
use accord_common::config::source::ConfigSource;
use accord_common::config::source::LoadedConfig;

#[derive(Debug, clap::Args)]
pub struct ConfigFile {
    /// The cluster's configuration file
    #[arg(
        long,
        env = "ACCORD_CONFIG",
        value_name = "FILE",
        default_value = "cluster.toml",
        value_parser = path::parser()
    )]
    pub config: PathBuf,
}

impl ConfigFile {
    /// Loads the configuration without selecting a node.
    pub fn load(&self) -> Result<Config, ConfigError> {
        Config::load_common(&self.config)
    }
}

/// The configuration in the working directory.
const LOCAL_CONFIG: &str = "cluster.toml";
/// The configuration of `accord dev` with its default data directory.
pub const DEV_CONFIG: &str = "data/dev/cluster.toml";
/// The configuration of the Debian package and the container image.
const SYSTEM_CONFIG: &str = "/etc/accord/cluster.toml";

/// The working directory of the packaged service.
const SYSTEM_STATE: &str = "/var/lib/accord";

/// A configuration file that is looked for in the usual places.
#[derive(Debug, clap::Args)]
pub struct FoundConfig {
    /// The cluster's configuration file [default: cluster.toml, data/dev/cluster.toml (from `accord dev`) or
    /// /etc/accord/cluster.toml]
    #[arg(long, env = "ACCORD_CONFIG", value_name = "FILE", value_parser = path::parser())]
    pub config: Option<PathBuf>,
}

impl FoundConfig {
    /// Returns the given path, or else the first usual one that exists.
    pub fn path(&self) -> PathBuf {
        // Test only the system's directory, because this user may not be allowed to look inside it.
        let has_system = || Path::new(SYSTEM_CONFIG).with_file_name("").is_dir();
        let usual = [LOCAL_CONFIG, DEV_CONFIG]
            .into_iter()
            .find(|path| Path::new(path).exists())
            .or_else(|| has_system().then_some(SYSTEM_CONFIG));
        let default = || usual.unwrap_or(LOCAL_CONFIG).into();
        self.config.clone().unwrap_or_else(default)
    }
}

/// The file with the host name of the process that reads it.
const HOST_NAME_FILE: &str = "/proc/sys/kernel/hostname";

/// The value of `--node`.
#[derive(Clone, Copy, Debug)]
pub enum NodeChoice {
    Id(u64),
    /// The node whose `peer` address names this machine.
    HostName,
}

impl NodeChoice {
    pub fn parse(text: &str) -> Result<NodeChoice, &'static str> {
        match (text, text.parse()) {
            ("hostname", _) => Ok(NodeChoice::HostName),
            (_, Ok(id)) => Ok(NodeChoice::Id(id)),
            (_, Err(_)) => Err("expected a node's id, or \"hostname\""),
        }
    }

    /// Returns the node's id.
    ///
    /// # Errors
    /// If the host name must select a node of the file `config`, and selects none or several.
    pub fn resolve(self, config: &Path) -> Result<u64, ConfigError> {
        match self {
            NodeChoice::Id(id) => Ok(id),
            NodeChoice::HostName => {
                let name = accord_common::config::read(Path::new(HOST_NAME_FILE))?;
                node_named(&Config::load_common(config)?.nodes, name.trim())
            }
        }
    }
}

/// Finds the node whose `peer` has this host. Either name may lack the other's domain.
fn node_named(nodes: &[NodeConfig], name: &str) -> Result<u64, ConfigError> {
    let with_dot = |name: &str| format!("{}.", name.trim_end_matches('.').to_ascii_lowercase());
    let own = with_dot(name);
    let named = nodes.iter().filter(|node| {
        let host = with_dot(host_of(&node.peer));
        host.starts_with(&own) || own.starts_with(&host)
    });
    match named.map(|node| node.id).collect::<Vec<_>>()[..] {
        [id] => Ok(id),
        ref ids => {
            let nodes = accord_raft::nodes_named(ids);
            let reason = format!(
                "needs exactly one [[node]] whose peer address has the host name {name:?}, but found {nodes}"
            );
            Err(invalid("--node hostname", reason))
        }
    }
}

#[derive(Debug, clap::Args)]
pub struct Target {
    #[command(flatten)]
    pub file: ConfigFile,
    /// The id of a node in the configuration, or "hostname" for the node whose peer address has this machine's name
    #[arg(long, env = "ACCORD_NODE", value_name = "ID", value_parser = NodeChoice::parse)]
    node: NodeChoice,
    #[command(flatten)]
    overrides: Overrides,
}

impl Target {
    /// Loads the configuration and the selected node's section.
    ///
    /// # Errors
    /// If the file is unreadable or invalid, or has no such node.
    pub fn load(&self) -> Result<(Config, NodeConfig), ConfigError> {
        self.read().map(|loaded| (loaded.config, loaded.own))
    }

    /// Like [`Target::load`], but keeps what a reload needs.
    pub fn read(&self) -> Result<LoadedConfig, ConfigError> {
        let source = ConfigSource {
            node: self.node.resolve(&self.file.config)?,
            path: self.file.config.clone(),
            overrides: self.overrides.clone(),
        };
        source.load()
    }

    /// Checks that a new store would be where the node looks for it. A relative `data_dir` depends on the working
    /// directory, and a service has another one than an operator's shell.
    ///
    /// # Errors
    /// If nothing suggests that the node runs in this working directory.
    pub fn check_data_dir(&self, own: &NodeConfig) -> Result<(), String> {
        let dir = &own.data_dir;
        if !own.is_data_dir_relative || self.overrides.data_dir.is_some() || dir.exists() {
            return Ok(());
        }
        let here = std::env::current_dir().unwrap_or_default();
        let file = self.file.config.canonicalize().unwrap_or_default();
        let has_file =
            file.starts_with(&here) && here.parent().is_some() && !here.starts_with("/etc");
        let has_parent = dir.parent().is_some_and(|it| it != here && it.is_dir());
        if has_file || has_parent || here == Path::new(SYSTEM_STATE) {
            return Ok(());
        }
        Err(format!(
            "the data_dir of node {} is a relative path, which here means {}. That directory does not exist, so the node \
             may use another one. Run this command in the node's working directory ({SYSTEM_STATE} \
             for the packaged service), or name the directory with --data-dir",
            own.id,
            dir.display()
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_name_selects_exactly_one_node() {
        let hosts = ["accord-1.nodes", "accord-10.nodes", "b", "c.east", "c.west"];
        let section = |(id, host)| {
            format!("[[node]]\nid = {id}\napi = '{host}:1'\npeer = '{host}:2'\ndata_dir = 'd'\n")
        };
        let text: String = (1..).zip(hosts).map(section).collect();
        let config = Config::parse_common(&text, Path::new("test.toml")).unwrap();
        let find = |name| node_named(&config.nodes, name).map_err(|error| error.to_string());
        for (name, id) in [
            ("accord-1", 1),
            ("accord-10", 2),
            ("B.example", 3),
            ("c.west", 5),
        ] {
            assert_eq!(find(name), Ok(id));
        }
        assert!(find("accord").unwrap_err().ends_with("found no node"));
        assert!(find("c").unwrap_err().ends_with("found nodes 4 and 5"));
    }
}
