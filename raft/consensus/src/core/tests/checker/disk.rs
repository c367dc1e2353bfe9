//! A group's store: writes become durable in their order, and a crash takes any suffix of those that are not.

use std::collections::VecDeque;

use accord_types::Entry;
use accord_types::LogId;
use accord_types::Vote;

use super::super::FIRST;
use super::configuration::Configuration;
use super::message::Call;
use super::node_set::NodeSet;
use crate::core::LearnsOfCommits;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Contents {
    pub vote: Vote,
    /// From index 0.
    pub log: Vec<Entry>,
    pub applied: u64,
}

impl Contents {
    pub fn last(&self) -> LogId {
        self.log.last().unwrap().log_id
    }

    pub fn id_at(&self, index: u64) -> Option<LogId> {
        self.from(index).first().map(|entry| entry.log_id)
    }

    pub fn from(&self, index: u64) -> &[Entry] {
        self.log.get(index as usize..).unwrap_or_default()
    }

    /// Returns the configuration in effect, which may be uncommitted.
    pub fn configuration(&self) -> Configuration {
        Configuration::last_in(&self.log)
    }

    pub fn applied_configuration(&self) -> Configuration {
        Configuration::last_in(&self.log[..=self.applied as usize])
    }

    pub fn has_unapplied_configuration(&self) -> bool {
        let mut unapplied = self.from(self.applied + 1).iter();
        unapplied.any(|entry| Configuration::decode(entry).is_some())
    }
}

/// What the store's writer does after a write. All but rows wait for an fsync.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Completion {
    OwnEntry(LogId),
    Entries(LogId, LearnsOfCommits, Option<Call>),
    OwnVote,
    Vote(Option<Call>),
    Rows,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Disk {
    /// What is durable, then the contents after each later write. A crash leaves one of them.
    pub versions: Vec<Contents>,
    /// Each with the place of its version.
    pub completions: VecDeque<(usize, Completion)>,
}

impl Disk {
    /// As after the bootstrap: node 1 leads term 1. A node that joins later starts with the same contents.
    pub fn new(voters: NodeSet) -> Disk {
        Disk::holding(Contents {
            vote: Vote {
                term: 1,
                node: 1,
                committed: true,
            },
            log: vec![Entry {
                log_id: FIRST,
                payload: Configuration::single(voters).encode(),
            }],
            applied: 0,
        })
    }

    pub fn holding(contents: Contents) -> Disk {
        Disk {
            versions: vec![contents],
            completions: VecDeque::new(),
        }
    }

    pub fn durable(&self) -> &Contents {
        &self.versions[0]
    }

    pub fn visible(&self) -> &Contents {
        self.versions.last().unwrap()
    }

    /// Returns whether anything has changed.
    pub fn write(&mut self, change: impl FnOnce(&mut Contents)) -> bool {
        let mut next = self.visible().clone();
        change(&mut next);
        let changes = next != *self.visible();
        self.versions.extend(changes.then_some(next));
        changes
    }

    pub fn write_and_sync(&mut self, change: impl FnOnce(&mut Contents)) {
        if self.write(change) {
            self.sync(self.versions.len() - 1);
        }
    }

    /// Drops older versions that only a crash could reveal, which merges states in an instance without crashes.
    pub fn forget_versions(&mut self) {
        if self.completions.is_empty() && self.durable().log == self.visible().log {
            self.sync(self.versions.len() - 1);
        }
    }

    pub fn after_last_write(&mut self, completion: Completion) {
        self.completions
            .push_back((self.versions.len() - 1, completion));
    }

    pub fn complete_next(&mut self) -> Option<Completion> {
        let (version, completion) = self.completions.pop_front()?;
        if completion != Completion::Rows {
            self.sync(version);
        }
        Some(completion)
    }

    fn sync(&mut self, version: usize) {
        self.versions.drain(..version);
        for (later, _) in &mut self.completions {
            *later -= version;
        }
    }
}
