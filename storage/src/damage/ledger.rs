//! The file `damage`, which lists the damaged files and groups. It is outside the database, which may be unreadable.
//!
//! Each line is `file NAME` or `group ID`, followed by `due` if the next start must repair it. The last line is a
//! checksum of the others and of the store's label. A line that is lost does no harm, because the damage is found again.

use std::collections::BTreeMap;

#[cfg(not(feature = "sim"))]
use crate::label::Label;
use crate::types::GroupId;

/// The file's name in the data directory.
pub const NAME: &str = "damage";

/// Each item maps to whether its repair is due.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Ledger {
    pub files: BTreeMap<String, bool>,
    /// The groups whose data is missing or malformed although its checksums are correct.
    pub groups: BTreeMap<GroupId, bool>,
}

impl Ledger {
    pub fn decode(text: &str) -> Ledger {
        let mut ledger = Ledger::default();
        for line in text.lines() {
            let item = line.strip_suffix(" due");
            let is_due = item.is_some();
            match item.unwrap_or(line).split_once(' ') {
                Some(("file", name)) => drop(ledger.files.insert(name.to_owned(), is_due)),
                Some(("group", id)) => ledger
                    .groups
                    .extend(id.parse().map(|id| (GroupId(id), is_due))),
                _ => {}
            }
        }
        ledger
    }

    pub fn encode(&self) -> String {
        let end = |is_due: &bool| if *is_due { " due\n" } else { "\n" };
        let files = self
            .files
            .iter()
            .map(|(name, due)| format!("file {name}{}", end(due)));
        let groups = self
            .groups
            .iter()
            .map(|(id, due)| format!("group {id}{}", end(due)));
        files.chain(groups).collect()
    }

    pub fn is_due(&self) -> bool {
        self.files
            .values()
            .chain(self.groups.values())
            .any(|it| *it)
    }
}

/// Appends the checksum.
#[cfg(not(feature = "sim"))]
pub fn seal(text: &str, owner: &Label) -> String {
    let checksum = crc32fast::hash(format!("{} {}\n{text}", owner.node, owner.cluster).as_bytes());
    format!("{text}checksum {checksum:08x}\n")
}

/// Removes the checksum. A garbled or foreign ledger could discard intact replicas, so only the names of its files are
/// kept, which the store verifies.
#[cfg(not(feature = "sim"))]
pub fn unseal(sealed: &str, owner: &Label) -> String {
    match sealed.rsplit_once("checksum ") {
        Some((text, _)) if seal(text, owner) == sealed => text.to_owned(),
        _ => {
            let names = Ledger::decode(sealed).files.into_keys();
            let (files, groups) = (names.map(|it| (it, false)).collect(), BTreeMap::new());
            Ledger { files, groups }.encode()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_format_is_stable_and_other_lines_are_ignored() {
        let text = "file 000012.sst due\nfile 000013.sst\ngroup 7\n";
        let ledger = Ledger::decode(&format!("group x due\n\u{0}\n{text}"));
        assert_eq!(ledger.groups, BTreeMap::from([(GroupId(7), false)]));
        assert!(ledger.is_due());
        assert_eq!(ledger.encode(), text);
    }

    #[test]
    fn a_garbled_or_foreign_ledger_discards_nothing() {
        let owner = |node| Label {
            cluster: "chat".into(),
            node,
        };
        let text = "file 000012.sst due\ngroup 7 due\n";
        let sealed = seal(text, &owner(1));
        assert_eq!(sealed, format!("{text}checksum 82ae68e0\n"));
        assert_eq!(unseal(&sealed, &owner(1)), text);
        for doubtful in [text, &seal(text, &owner(2)), &sealed.replace("p 7", "p 6")] {
            assert_eq!(unseal(doubtful, &owner(1)), "file 000012.sst\n");
        }
    }
}
