//! The flags that select a configuration file and a node.

use std::path::Path;
use std::path::PathBuf;

use crate::config::Config;
use crate::config::Overrides;
use crate::config::error::ConfigError;
use crate::config::node::NodeConfig;
use crate::config::path;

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

#[derive(Debug, clap::Args)]
pub struct Target {
    #[command(flatten)]
    pub file: ConfigFile,
    /// The id of a node in the configuration
    #[arg(long, env = "ACCORD_NODE", value_name = "ID")]
    pub node: u64,
    #[command(flatten)]
    overrides: Overrides,
}

impl Target {
    /// Loads the configuration and the selected node's section.
    ///
    /// # Errors
    /// If the file is unreadable or invalid, or has no such node.
    pub fn load(&self) -> Result<(Config, NodeConfig), ConfigError> {
        let config = Config::load(&self.file.config, self.node, &self.overrides)?;
        let own = config.node(self.node).cloned();
        let own = own.ok_or(ConfigError::NoSuchNode {
            node: self.node,
            known: String::new(),
        })?;
        Ok((config, own))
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
