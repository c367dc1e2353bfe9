//! Tracks the open groups, in order to inspect only those that have changed.

use std::collections::BTreeMap;
use std::collections::BTreeSet;

use accord_machine::DIRECTORY;
use accord_storage::GroupId;
use accord_storage::LogId;

use crate::groups::Groups;
use crate::groups::group::Group;

#[derive(Default)]
pub(super) struct Awake(BTreeMap<GroupId, Seen>);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Seen {
    Nothing,
    /// The last entry that was applied when the group was inspected.
    Applied(Option<LogId>),
    NoPolicy,
}

impl Awake {
    /// Forgets all findings, because a policy may have changed.
    pub(super) fn reset(&mut self, groups: &Groups) {
        let awake = groups.registry.survey(|group| group.id);
        // Keep the groups that have just closed: they still need their last inspection.
        let all = self.0.keys().copied().chain(awake);
        self.0 = all.map(|id| (id, Seen::Nothing)).collect();
    }

    /// Skips a group until it reopens or a policy changes.
    pub(super) fn ignore(&mut self, id: GroupId) {
        if let Some(seen) = self.0.get_mut(&id) {
            *seen = Seen::NoPolicy;
        }
    }

    /// Returns the groups that have opened, applied entries or closed since the last call.
    pub(super) fn changed(&mut self, groups: &Groups, opened: BTreeSet<GroupId>) -> Vec<GroupId> {
        self.0
            .extend(opened.into_iter().map(|id| (id, Seen::Nothing)));
        self.0.remove(&DIRECTORY);
        let mut changed = Vec::new();
        self.0.retain(|id, seen| {
            let replica = groups.registry.look(*id, Group::open_replica).flatten();
            let now = replica.map(|replica| Seen::Applied(replica.consensus.group().applied()));
            if *seen != Seen::NoPolicy && now != Some(*seen) {
                changed.push(*id);
                *seen = now.unwrap_or(Seen::Nothing);
            }
            now.is_some()
        });
        changed
    }
}
