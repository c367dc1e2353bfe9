//! The flags that select a configuration file and a node.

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
}
