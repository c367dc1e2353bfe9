//! Records added and removed nodes in the local cluster's directory, so that the next run starts the same nodes.
//!
//! Invariants: the file changes only if the result is valid, and only in the node's own section; no data outside
//! the cluster's directory is deleted.

use std::io;
use std::path::PathBuf;

use serde::Deserialize;
use toml::Spanned;

use super::layout;
use super::layout::Layout;
use super::layout::LayoutError;
use crate::config;
use crate::config::Config;
use crate::config::Overrides;

#[derive(Deserialize)]
struct Sections {
    node: Vec<Section>,
}

#[derive(Deserialize)]
struct Section {
    id: Spanned<u64>,
}

impl Layout {
    /// Appends a node's section to the file, and marks the node as new.
    pub fn add(&mut self, node: u64, api: &str, peer: &str) -> Result<(), LayoutError> {
        let text = config::read(&self.path)? + &layout::node_section(node, api, peer);
        let path = self.marker(node);
        std::fs::write(&path, "").map_err(|source| LayoutError::Io { path, source })?;
        self.replace(text)
    }

    /// Whether the node was added and has not received its share of the replicas yet.
    pub fn is_new(&self, node: u64) -> bool {
        self.marker(node).exists()
    }

    /// Returns the path of the empty file that exists while the node [is new](Layout::is_new).
    pub fn marker(&self, node: u64) -> PathBuf {
        self.dir.join(format!("node-{node}.new"))
    }

    /// Removes a node's section and its data. Returns the data directory if it lies elsewhere and was kept.
    pub fn remove(&mut self, node: u64) -> Result<Option<PathBuf>, LayoutError> {
        let text = config::read(&self.path)?;
        let data_dir = |id| {
            let config = Config::parse(&text, &self.path, id, &Overrides::default()).ok()?;
            config.node(id)?.data_dir.canonicalize().ok()
        };
        let own = data_dir(node);
        let others = self.config.nodes.iter().filter(|other| other.id != node);
        let mut needed: Vec<_> = others.filter_map(|other| data_dir(other.id)).collect();
        let rest = without_section(&text, node).ok_or_else(|| LayoutError::Section {
            path: self.path.clone(),
            node,
        })?;
        self.replace(rest)?;
        // Most nodes have no marker.
        let _ = std::fs::remove_file(self.marker(node));
        let Some(own) = own else {
            return Ok(None);
        };
        let error = |source: io::Error| LayoutError::Io {
            path: own.clone(),
            source,
        };
        let dir = self.dir.canonicalize().map_err(error)?;
        let is_inside = own.starts_with(&dir);
        needed.push(dir);
        if !is_inside || needed.iter().any(|path| path.starts_with(&own)) {
            return Ok(Some(own));
        }
        std::fs::remove_dir_all(&own).map_err(error)?;
        Ok(None)
    }
}

/// Cuts out the lines from a node's `[[node]]` header to its last key. Returns `None` if it has no such header.
fn without_section(text: &str, node: u64) -> Option<String> {
    let sections: Sections = toml::from_str(text).ok()?;
    let section = sections.node.iter().find(|it| *it.id.get_ref() == node)?;
    let id_line = text[..section.id.span().start].matches('\n').count();
    let mut lines: Vec<_> = text.split_inclusive('\n').collect();
    let is_header = |line: &&str| {
        line.trim_start_matches([' ', '\t', '\u{feff}'])
            .starts_with('[')
    };
    let is_key = |line: &&str| !line.trim().is_empty() && !line.trim().starts_with('#');
    let header = lines[..id_line].iter().rposition(is_header)?;
    let body = &lines[header + 1..];
    let body = &body[..body.iter().position(is_header).unwrap_or(body.len())];
    let last = header + 1 + body.iter().rposition(is_key)?;
    let has_blank_before = header > 0 && lines[header - 1].trim().is_empty();
    lines.drain(header - usize::from(has_blank_before)..=last);
    let rest = lines.concat();
    let left: Sections = toml::from_str(&rest).ok()?;
    (left.node.len() + 1 == sections.node.len()).then_some(rest)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::dev::Options;

    #[test]
    fn only_the_nodes_section_and_its_own_data_are_removed() {
        let (dir, elsewhere) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let options = Options {
            data_dir: dir.path().to_owned(),
            nodes: None,
            api_port: Some(7_001),
            peer_port: None,
        };
        let mut layout = layout::prepare(&options).unwrap();
        let text = config::read(&layout.path).unwrap();
        let text = text.replace(
            "${ACCORD_CONFIG_DIR}/node-2",
            elsewhere.path().to_str().unwrap(),
        );
        std::fs::write(&layout.path, text.replace("[auth]", "# mine\n[auth]")).unwrap();
        std::fs::create_dir(dir.path().join("node-1")).unwrap();

        layout.add(4, "127.0.0.1:7004", "127.0.0.1:9084").unwrap();
        assert!(layout.is_new(4) && !layout.is_new(3));
        assert_eq!(layout.remove(1).unwrap(), None);
        assert!(layout.remove(2).unwrap().is_some());
        assert_eq!(layout.remove(3).unwrap(), None);
        assert!(elsewhere.path().exists() && !dir.path().join("node-1").exists());
        assert!(
            config::read(&layout.path)
                .unwrap()
                .contains("\n\n# mine\n[auth]")
        );
        let again = layout::plan(&options).unwrap();
        assert_eq!(again.config.nodes.len(), 1);
        assert_eq!(again.config.nodes[0].api, "127.0.0.1:7004");
    }
}
