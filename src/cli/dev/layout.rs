//! The local cluster's configuration file. It is generated once and then reused, so that a restart gets the
//! same nodes, ports and data.
//!
//! Users may edit the file, so only individual values are replaced here: ports given on the command line, and
//! paths that became stale when the directory was moved. If the file has no absolute paths, the directory can
//! be moved or copied with its data.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::path::PathBuf;

use rustix::fs::FlockOperation;
use rustix::fs::flock;
use serde::Deserialize;
use toml::Spanned;

use super::Options;
use crate::config;
use crate::config::Config;
use crate::config::Overrides;
use crate::config::error::ConfigError;
use crate::config::path::CONFIG_DIR;
use crate::config::supervisor::NODES_MAX;

const FILE_NAME: &str = "cluster.toml";
/// The words in the first line of a generated file, also of older versions.
const GENERATED: &str = "by `accord dev`";
const NODES_DEFAULT: u16 = 3;
/// The highest id that determines a port. Nodes that are added and removed stay far below it.
const PORT_ID_MAX: u64 = 255;
const API_PORT_DEFAULT: u16 = 8081;
const PEER_PORT_DEFAULT: u16 = 9081;

/// The paths and configuration of the local cluster.
#[derive(Clone, Debug)]
pub struct Layout {
    /// The path of the configuration file.
    pub path: PathBuf,
    pub dir: PathBuf,
    pub config: Config,
    /// The contents to write to the file.
    text: String,
}

/// An error in preparing the local cluster's configuration.
#[derive(Debug, thiserror::Error)]
pub enum LayoutError {
    #[error("cannot use {path}: {source}")]
    Io { path: PathBuf, source: io::Error },
    #[error("a local cluster has 1 to {NODES_MAX} nodes, not {0}")]
    Nodes(u16),
    #[error(
        "{dir} holds a cluster of {found} nodes, not {asked}: \
         omit --nodes, or choose another --data-dir"
    )]
    NodeCountMismatch {
        dir: PathBuf,
        found: usize,
        asked: u16,
    },
    #[error("there are not enough ports starting at {0}")]
    Ports(u16),
    #[error(
        "another `accord dev` runs in {0}: stop it, or give this one its own --data-dir, --api-port \
         and --peer-port"
    )]
    InUse(PathBuf),
    #[error(
        "{path} expects the data of node {node} in {data_dir}, but it is neither there nor next to the \
         file: restore the data, or remove the file to start a new cluster"
    )]
    DataGone {
        path: PathBuf,
        node: u64,
        data_dir: PathBuf,
    },
    #[error(
        "cannot find a [[node]] section for node {node} in {path}: remove the node from the file by hand"
    )]
    Section { path: PathBuf, node: u64 },
    #[error("{0}")]
    Config(#[from] ConfigError),
}

/// The replaceable values of the file, with their byte ranges.
#[derive(Debug, Deserialize)]
struct Values {
    node: Vec<NodeValues>,
}

#[derive(Debug, Deserialize)]
struct NodeValues {
    id: u64,
    api: Spanned<String>,
    peer: Spanned<String>,
    data_dir: Spanned<PathBuf>,
}

/// An exclusive lock on the data directory, released on drop.
#[derive(Debug)]
pub struct DirLock(
    #[expect(dead_code, reason = "the lock lives as long as the file is open")] File,
);

/// Creates the directory if needed and locks it. Without the lock, a second supervisor could rewrite the
/// ports of running nodes.
pub fn lock_dir(dir: &Path) -> Result<DirLock, LayoutError> {
    let error = |source| LayoutError::Io {
        path: dir.to_owned(),
        source,
    };
    std::fs::create_dir_all(dir).map_err(error)?;
    let file = File::open(dir).map_err(error)?;
    match flock(&file, FlockOperation::NonBlockingLockExclusive) {
        Err(rustix::io::Errno::WOULDBLOCK) => Err(LayoutError::InUse(dir.to_owned())),
        // Some file systems do not support locks.
        Ok(()) | Err(_) => Ok(DirLock(file)),
    }
}

/// Calls [`plan`] and writes the file.
pub fn prepare(options: &Options) -> Result<Layout, LayoutError> {
    let layout = plan(options)?;
    layout.save()?;
    Ok(layout)
}

/// Reads the data directory's configuration, or generates one. Ports in `options` replace those in the file.
pub fn plan(options: &Options) -> Result<Layout, LayoutError> {
    if let Some(nodes) = options
        .nodes
        .filter(|nodes| !(1..=NODES_MAX).contains(nodes))
    {
        return Err(LayoutError::Nodes(nodes));
    }
    let error = |source| LayoutError::Io {
        path: options.data_dir.clone(),
        source,
    };
    let dir = std::path::absolute(&options.data_dir).map_err(error)?;
    let path = dir.join(FILE_NAME);
    let text = match config::read(&path) {
        Ok(text) => {
            let found = parse(&text, &path)?.nodes.len();
            if let Some(asked) = options.nodes.filter(|asked| usize::from(*asked) != found) {
                return Err(LayoutError::NodeCountMismatch { dir, found, asked });
            }
            apply_overrides(text, &path, options)?
        }
        Err(ConfigError::Read { source, .. }) if source.kind() == io::ErrorKind::NotFound => {
            new_text(options)?
        }
        Err(error) => return Err(error.into()),
    };
    let config = parse(&text, &path)?;
    Ok(Layout {
        path,
        dir,
        config,
        text,
    })
}

impl Layout {
    /// Validates and saves new contents of the file.
    pub fn replace(&mut self, text: String) -> Result<(), LayoutError> {
        let changed = Layout {
            config: parse(&text, &self.path)?,
            text,
            ..self.clone()
        };
        changed.save()?;
        *self = changed;
        Ok(())
    }

    /// Writes the file atomically.
    pub fn save(&self) -> Result<(), LayoutError> {
        let temporary = self.path.with_extension("toml.new");
        let written = std::fs::create_dir_all(&self.dir)
            .and_then(|()| std::fs::write(&temporary, &self.text))
            .and_then(|()| std::fs::rename(&temporary, &self.path));
        written.map_err(|source| LayoutError::Io {
            path: self.path.clone(),
            source,
        })
    }
}

fn parse(text: &str, path: &Path) -> Result<Config, ConfigError> {
    // Node 1 may have been removed. A malformed file gets its error from `Config::parse`.
    let values = toml::from_str::<Values>(text).ok();
    let first = values.and_then(|values| values.node.iter().map(|node| node.id).min());
    Config::parse(text, path, first.unwrap_or(1), &Overrides::default())
}

fn new_text(options: &Options) -> Result<String, LayoutError> {
    let mut text = format!(
        "# Generated {GENERATED}. You can edit this file. --api-port and --peer-port replace its ports.\n\
         [cluster]\n\
         name = \"dev\"\n",
    );
    for index in 0..options.nodes.unwrap_or(NODES_DEFAULT) {
        let api = port(options.api_port.unwrap_or(API_PORT_DEFAULT), index)?;
        let peer = port(options.peer_port.unwrap_or(PEER_PORT_DEFAULT), index)?;
        let (api, peer) = (format!("127.0.0.1:{api}"), format!("127.0.0.1:{peer}"));
        text += &node_section(u64::from(index) + 1, &api, &peer);
    }
    text.push_str(
        "\n[auth]\n\
         anonymous = \"write\"\n\
         anonymous_from = \"loopback\"\n\
         anonymous_manage = true\n\
         reserve_names = true\n\
         token_lifetime_max_ms = 315576000000\n\
         allowed_origins = [\"loopback\"]\n\
         allowed_hosts = [\"loopback\"]\n",
    );
    // Include the built-in agent, so that `/help` works without setup.
    text.push_str("\n[[agent]]\nname = \"accord\"\nkind = \"builtin\"\n");
    Ok(text)
}

/// Returns a generated configuration with a token secret added, or `None` for any other text. A new configuration
/// has no secret, because tokens also enable the rate limits.
pub fn with_token_secret(text: &str) -> Option<String> {
    let (before, after) = text.split_once("\n[auth]\n")?;
    let key = format!("hmac_secret_file = \"${{{CONFIG_DIR}}}/token.secret\"");
    let is_generated = text.lines().next()?.contains(GENERATED);
    is_generated.then(|| format!("{before}\n[auth]\n{key}\n{after}"))
}

pub fn node_section(id: u64, api: &str, peer: &str) -> String {
    let [api, peer, data_dir] = [api, peer, &default_data_dir(id)].map(toml::Value::from);
    format!("\n[[node]]\nid = {id}\napi = {api}\npeer = {peer}\ndata_dir = {data_dir}\n")
}

fn port(first: u16, index: u16) -> Result<u16, LayoutError> {
    first.checked_add(index).ok_or(LayoutError::Ports(first))
}

fn default_data_dir(node: u64) -> String {
    format!("${{{CONFIG_DIR}}}/node-{node}")
}

/// Returns `text` with the requested ports, and with stale data paths pointing next to the file at `path`.
fn apply_overrides(
    mut text: String,
    path: &Path,
    options: &Options,
) -> Result<String, LayoutError> {
    let values: Values = toml::from_str(&text).map_err(|error| ConfigError::Syntax {
        origin: path.display().to_string(),
        place: config::error::Location(None),
        message: error.message().to_owned(),
    })?;
    let mut replaced: Vec<(Range<usize>, String)> = Vec::new();
    let has_small_ids = values
        .node
        .iter()
        .all(|node| (1..=PORT_ID_MAX).contains(&node.id));
    for (position, node) in (0..).zip(&values.node) {
        // A node keeps its port when one before it is removed.
        let index = match u16::try_from(node.id) {
            Ok(id) if has_small_ids => id - 1,
            _ => position,
        };
        for (address, first) in [
            (&node.api, options.api_port),
            (&node.peer, options.peer_port),
        ] {
            if let (Some(first), Some((host, _))) = (first, address.get_ref().rsplit_once(':')) {
                replaced.push((address.span(), format!("{host}:{}", port(first, index)?)));
            }
        }
        if has_stale_data_dir(node, path)? {
            replaced.push((node.data_dir.span(), default_data_dir(node.id)));
        }
    }
    // Replace from the end, so that earlier byte ranges stay valid.
    replaced.sort_by_key(|(place, _)| std::cmp::Reverse(place.start));
    for (place, value) in replaced {
        text.replace_range(place, &toml::Value::String(value).to_string());
    }
    Ok(text)
}

/// Whether the node's `data_dir` is an absolute path from before the directory was moved or copied. Older
/// versions of `accord dev` wrote absolute paths.
fn has_stale_data_dir(node: &NodeValues, path: &Path) -> Result<bool, LayoutError> {
    let data_dir = node.data_dir.get_ref();
    let beside = path.with_file_name(format!("node-{}", node.id));
    if !data_dir.is_absolute() || data_dir.file_name() != beside.file_name() || *data_dir == beside
    {
        return Ok(false);
    }
    match (beside.exists(), data_dir.exists()) {
        (true, _) => Ok(true),
        (false, true) => Ok(false),
        (false, false) => Err(LayoutError::DataGone {
            path: path.to_owned(),
            node: node.id,
            data_dir: data_dir.clone(),
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(dir: &Path, nodes: Option<u16>, api_port: Option<u16>) -> Options {
        Options {
            data_dir: dir.to_owned(),
            nodes,
            api_port,
            peer_port: None,
        }
    }

    fn data_dir(layout: &Layout, node: u64) -> PathBuf {
        let config = Config::load(&layout.path, node, &Overrides::default()).unwrap();
        config.node(node).unwrap().data_dir.clone()
    }

    #[test]
    fn a_layout_is_kept() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path().join("a \"b\"");
        let first = prepare(&options(&dir, Some(5), Some(7_000))).unwrap();
        assert_eq!(first.config.nodes.len(), 5);
        assert_eq!(first.config.nodes[4].api, "127.0.0.1:7004");
        assert_eq!(first.config.nodes[4].peer, "127.0.0.1:9085");
        assert_eq!(data_dir(&first, 5), dir.join("node-5"));
        let again = prepare(&options(&dir, None, None)).unwrap();
        assert_eq!(again.config.nodes, first.config.nodes);
        let moved = prepare(&options(&dir, Some(5), Some(7_100))).unwrap();
        assert_eq!(moved.config.nodes[0].api, "127.0.0.1:7100");
        let peers = Options {
            peer_port: Some(7_200),
            ..options(&dir, None, None)
        };
        let moved = prepare(&peers).unwrap();
        assert_eq!(moved.config.nodes[4].api, "127.0.0.1:7104");
        assert_eq!(moved.config.nodes[4].peer, "127.0.0.1:7204");
        let error = prepare(&options(&dir, Some(3), None)).unwrap_err();
        assert!(
            error.to_string().contains("a cluster of 5 nodes, not 3"),
            "{error}"
        );
    }

    #[test]
    fn other_ports_change_nothing_else() {
        let dir = tempfile::tempdir().unwrap();
        let first = prepare(&options(dir.path(), None, None)).unwrap();
        let text = std::fs::read_to_string(&first.path).unwrap();
        // Some editors begin a file with a mark.
        let text = format!("\u{feff}{text}# mine\n[limits]\nsockets_max = 7\n");
        let text = text.replace("127.0.0.1:8082", "0.0.0.0:8082");
        std::fs::write(&first.path, &text).unwrap();
        prepare(&options(dir.path(), None, Some(7_300))).unwrap();
        let expected = text.replace(":808", ":730");
        let expected = expected.replace(":7301", ":7300").replace(":7302", ":7301");
        let expected = expected.replace(":7303", ":7302");
        assert_eq!(std::fs::read_to_string(&first.path).unwrap(), expected);
    }

    /// A file that holds absolute paths, as older ones do.
    fn with_absolute_paths(layout: &Layout, dir: &Path) {
        let text = std::fs::read_to_string(&layout.path).unwrap();
        let text = text.replace("${ACCORD_CONFIG_DIR}", dir.to_str().unwrap());
        std::fs::write(&layout.path, text).unwrap();
    }

    #[test]
    fn a_moved_folder_keeps_its_data() {
        let dir = tempfile::tempdir().unwrap();
        let (old, new) = (dir.path().join("old"), dir.path().join("new"));
        let layout = prepare(&options(&old, Some(1), None)).unwrap();
        std::fs::create_dir(old.join("node-1")).unwrap();
        for absolute in [false, true] {
            if absolute {
                with_absolute_paths(&layout, &old);
                let kept = prepare(&options(&old, None, None)).unwrap();
                assert_eq!(data_dir(&kept, 1), old.join("node-1"));
            }
            std::fs::rename(&old, &new).unwrap();
            let moved = prepare(&options(&new, None, None)).unwrap();
            assert_eq!(data_dir(&moved, 1), new.join("node-1"));
            std::fs::rename(&new, &old).unwrap();
        }
    }

    #[test]
    fn a_file_without_its_data_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let layout = prepare(&options(dir.path(), Some(1), None)).unwrap();
        let elsewhere = tempfile::tempdir().unwrap();
        with_absolute_paths(&layout, elsewhere.path());
        let error = prepare(&options(dir.path(), None, None)).unwrap_err();
        assert!(matches!(error, LayoutError::DataGone { .. }), "{error}");
        let data = elsewhere.path().join("node-1");
        std::fs::create_dir(&data).unwrap();
        let layout = prepare(&options(dir.path(), None, None)).unwrap();
        assert_eq!(data_dir(&layout, 1), data);
    }

    #[test]
    fn one_supervisor_has_a_directory() {
        let dir = tempfile::tempdir().unwrap();
        let held = lock_dir(dir.path()).unwrap();
        let error = lock_dir(dir.path()).unwrap_err().to_string();
        assert!(error.contains("--data-dir"), "{error}");
        drop(held);
        lock_dir(dir.path()).unwrap();
    }

    #[test]
    fn what_cannot_work_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        for (nodes, api_port) in [(0, 8_000), (10, 8_000), (3, 65_534), (3, 9_080)] {
            let options = options(dir.path(), Some(nodes), Some(api_port));
            assert!(prepare(&options).is_err(), "{nodes} {api_port}");
        }
    }
}
