//! The origin of a node's configuration, from which it is read at startup and on SIGHUP.

use std::collections::BTreeSet;
use std::path::PathBuf;

use toml::Table;
use toml::Value;

use super::Config;
use super::Overrides;
use super::error::ConfigError;
use super::node::NodeConfig;

/// A configuration file, with the node and the overrides that the command line selects.
#[derive(Clone, Debug)]
pub struct ConfigSource {
    pub path: PathBuf,
    pub node: u64,
    pub overrides: Overrides,
}

/// The result of reading a [`ConfigSource`] once.
#[derive(Clone)]
pub struct LoadedConfig {
    pub source: ConfigSource,
    pub config: Config,
    pub own: NodeConfig,
    /// The keys as the file has them.
    written: Table,
}

impl ConfigSource {
    /// # Errors
    /// If the file is unreadable or invalid, or has no such node.
    pub fn load(&self) -> Result<LoadedConfig, ConfigError> {
        self.parse(&super::read(&self.path)?)
    }

    /// Like [`ConfigSource::load`], with the file's text given.
    pub fn parse(&self, text: &str) -> Result<LoadedConfig, ConfigError> {
        let config = Config::parse(text, &self.path, self.node, &self.overrides)?;
        let own = config.node(self.node).cloned();
        Ok(LoadedConfig {
            source: self.clone(),
            own: own.expect("parsing checks that the node exists"),
            config,
            written: text.parse().expect("a valid configuration is valid TOML"),
        })
    }
}

impl LoadedConfig {
    /// Names the keys whose values differ in the two files, such as `limits.sockets_max`. A list of sections counts as
    /// one key, such as `agent`.
    pub fn changed_keys(&self, other: &LoadedConfig) -> Vec<String> {
        changed_keys(&self.written, &other.written)
    }
}

fn changed_keys(one: &Table, other: &Table) -> Vec<String> {
    let (names, empty) = (one.keys().chain(other.keys()), Table::new());
    let mut changed = Vec::new();
    for name in names.collect::<BTreeSet<_>>() {
        let values = [one.get(name), other.get(name)];
        let tables = values.map(|value| value.map_or(Some(&empty), Value::as_table));
        match tables {
            [Some(one), Some(other)] => {
                let keys = changed_keys(one, other).into_iter();
                changed.extend(keys.map(|key| format!("{name}.{key}")));
            }
            _ if values[0] != values[1] => changed.push(name.clone()),
            _ => {}
        }
    }
    changed
}
