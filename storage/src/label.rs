//! The label: a small text file that names the cluster and node to which a store belongs.
//!
//! The database holds the same values and is authoritative when the store is opened. The label identifies a
//! store that is too damaged to open. A store that only older releases have opened has no label.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;

use crate::options::Options;

/// The label's file name in the data directory.
pub const NAME: &str = "accord-store";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Label {
    pub cluster: String,
    pub node: u64,
}

impl Label {
    pub fn of(options: &Options) -> Label {
        Label {
            cluster: options.cluster.clone(),
            node: options.node,
        }
    }

    /// Reads the label in `dir`. Returns `None` if it is missing or corrupt.
    pub fn read(dir: &Path) -> Option<Label> {
        Label::decode(&fs::read_to_string(dir.join(NAME)).ok()?)
    }

    /// Writes and fsyncs the label, unless an identical label exists.
    ///
    /// # Errors
    /// Fails on an I/O error.
    #[cfg_attr(
        feature = "sim",
        expect(dead_code, reason = "a simulated disk has no files")
    )]
    pub fn write(&self, dir: &Path) -> io::Result<()> {
        if Label::read(dir).as_ref() == Some(self) {
            return Ok(());
        }
        let mut file = File::create(dir.join(NAME))?;
        file.write_all(self.encode().as_bytes())?;
        file.sync_all()?;
        File::open(dir)?.sync_all()
    }

    fn encode(&self) -> String {
        let fields = format!("version 1\nnode {}\ncluster {}", self.node, self.cluster);
        let checksum = crc32fast::hash(fields.as_bytes());
        format!("{fields}\nchecksum {checksum:08x}\n")
    }

    fn decode(text: &str) -> Option<Label> {
        let (fields, _) = text.rsplit_once("\nchecksum ")?;
        let fields = fields.strip_prefix("version 1\nnode ")?;
        let (node, cluster) = fields.split_once("\ncluster ")?;
        let label = Label {
            cluster: cluster.to_owned(),
            node: node.parse().ok()?,
        };
        (label.encode() == text).then_some(label)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn golden_bytes() {
        let text = "version 1\nnode 3\ncluster chat\nchecksum 87298d62\n";
        let label = Label {
            cluster: "chat".into(),
            node: 3,
        };
        assert_eq!(label.encode(), text);
        assert_eq!(Label::decode(&text.replace("node 3", "node 2")), None);
    }

    proptest! {
        #[test]
        fn a_label_comes_back_as_it_went(cluster: String, node: u64) {
            let label = Label { cluster, node };
            prop_assert_eq!(Label::decode(&label.encode()), Some(label));
        }
    }
}
