//! Looks up the display names that messages, presence and member lists show beside user names.

use std::collections::BTreeMap;
use std::collections::HashMap;
use std::fmt;
use std::sync::Mutex;
use std::sync::OnceLock;

use accord_raft::Node;
use accord_raft::lock;

/// The maximum number of cached names, which take a few megabytes. A full cache is emptied.
const CACHED_MAX: usize = 16_384;

/// Knows no names until [`DisplayNames::enable`], so a cluster without `name_claim` pays for no lookup.
#[derive(Default)]
pub struct DisplayNames {
    node: OnceLock<Node>,
    cache: Mutex<Cache>,
}

/// The names that were read since the directory last changed.
#[derive(Default)]
struct Cache {
    version: u64,
    names: HashMap<Box<str>, Option<String>>,
}

impl Cache {
    /// Forgets the names if the directory has changed, or if there are too many.
    fn validate(&mut self, version: u64) {
        if version > self.version || self.names.len() >= CACHED_MAX {
            self.version = self.version.max(version);
            self.names = HashMap::new();
        }
    }
}

impl DisplayNames {
    pub fn enable(&self, node: &Node) {
        self.node.get_or_init(|| node.clone());
    }

    /// Returns a user's current display name. A failed read counts as none, because a name is only a label.
    pub fn of(&self, user: &str) -> Option<String> {
        let profile = self.node.get()?.profile(user).ok()??;
        Some(profile.display_name)
    }

    /// Returns the display names of those users that have one. It reads each name once.
    pub fn of_each<'a>(
        &self,
        users: impl IntoIterator<Item = &'a str>,
    ) -> BTreeMap<&'a str, String> {
        if self.node.get().is_none() {
            return BTreeMap::new();
        }
        let mut users: Vec<_> = users.into_iter().collect();
        users.sort_unstable();
        users.dedup();
        let named = users
            .into_iter()
            .filter_map(|user| Some((user, self.of(user)?)));
        named.collect()
    }

    /// Like [`DisplayNames::of_each`], for a list of present users. Every join lists them again, so their names are
    /// cached.
    pub fn of_listed<'a>(
        &self,
        users: impl IntoIterator<Item = &'a str>,
    ) -> BTreeMap<&'a str, String> {
        match self.node.get().map(Node::directory_version) {
            Some(Ok(version)) => self.through_cache(version, users, |user| self.of(user)),
            Some(Err(_)) | None => BTreeMap::new(),
        }
    }

    /// `read` must see at least this version of the directory. It runs without the lock, because it may wait for the
    /// disk.
    fn through_cache<'a>(
        &self,
        version: u64,
        users: impl IntoIterator<Item = &'a str>,
        read: impl Fn(&str) -> Option<String>,
    ) -> BTreeMap<&'a str, String> {
        let (mut found, mut missing) = (Vec::new(), Vec::new());
        {
            let mut cache = lock(&self.cache);
            cache.validate(version);
            for user in users {
                match cache.names.get(user) {
                    Some(name) => found.push((user, name.clone())),
                    None => missing.push(user),
                }
            }
        }
        for user in missing {
            let name = read(user);
            let mut cache = lock(&self.cache);
            if cache.version == version {
                cache.names.insert(user.into(), name.clone());
            }
            found.push((user, name));
        }
        let named = found
            .into_iter()
            .filter_map(|(user, name)| Some((user, name?)));
        named.collect()
    }
}

impl fmt::Debug for DisplayNames {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("DisplayNames")
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn a_listed_name_is_read_once_for_each_version_of_the_directory() {
        let (names, reads) = (DisplayNames::default(), Cell::new(0));
        let list = |version: u64| {
            let found = names.through_cache(version, ["ada", "bea"], |user| {
                reads.set(reads.get() + 1);
                (user == "ada").then(|| format!("Ada {version}"))
            });
            (Vec::from_iter(found.into_values()).join(","), reads.get())
        };
        assert_eq!(list(1), ("Ada 1".to_owned(), 2));
        assert_eq!(list(1), ("Ada 1".to_owned(), 2));
        assert_eq!(list(2), ("Ada 2".to_owned(), 4));
    }
}
