//! Which node of which configuration a command is about.

use std::path::PathBuf;

use crate::config::Config;
use crate::config::Overrides;
use crate::config::error::ConfigError;
use crate::config::node::NodeConfig;
use crate::config::path;

#[derive(Debug, clap::Args)]
pub struct ConfigFile {
    /// The cluster's configuration, the same for all nodes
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
    /// For a command that is about no node in particular.
    pub fn load(&self) -> Result<Config, ConfigError> {
        Config::load_common(&self.config)
    }
}

#[derive(Debug, clap::Args)]
pub struct Target {
    #[command(flatten)]
    pub file: ConfigFile,
    /// Which node of it
    #[arg(long, env = "ACCORD_NODE", value_name = "ID")]
    pub node: u64,
    #[command(flatten)]
    overrides: Overrides,
}

impl Target {
    /// The whole configuration, and the node's own part of it.
    ///
    /// # Errors
    /// If the file cannot be read, is not sound, or does not know the node.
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
