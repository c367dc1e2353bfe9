//! Checks that each subscription's mirror ends with the channels, messages and state of a fresh read.

use std::collections::BTreeMap;
use std::fmt::Debug;

use uuid::Uuid;

use crate::features::history::History;

pub(super) fn check(history: &History) -> Result<(), String> {
    for comparison in &history.comparisons {
        let (mirror, fresh) = (&comparison.mirror, &comparison.fresh);
        for id in mirror.keys().chain(fresh.keys()) {
            let found = match (mirror.get(id), fresh.get(id)) {
                (Some(held), Some(read)) => difference(&held.messages, &read.messages)
                    .or_else(|| difference(&held.state, &read.state)),
                (Some(_), None) => Some("it does not exist".to_owned()),
                (None, _) => Some("it was never delivered".to_owned()),
            };
            if let Some(what) = found {
                let (source, id) = (&comparison.source, Uuid::from_bytes(*id));
                return Err(format!("the mirror of {source} differs in {id}: {what}"));
            }
        }
    }
    Ok(())
}

fn difference<K: Ord + Debug, V: PartialEq + Debug>(
    held: &BTreeMap<K, V>,
    read: &BTreeMap<K, V>,
) -> Option<String> {
    let mut keys = held.keys().chain(read.keys());
    let key = keys.find(|key| held.get(key) != read.get(key))?;
    let (held, read) = (held.get(key), read.get(key));
    Some(format!("{key:?} is {held:?}, but a read returns {read:?}"))
}
