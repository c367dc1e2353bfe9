//! Raft by the book, for three voters, in the place of openraft, whose tasks cannot be taken apart into steps.
//!
//! It is here for what it does to the fast path: it takes over a store, deposes leaders, truncates logs, and leaves a
//! store behind. It is not under test, so a request of its own, the fsync and the answer are one step.

use accord_storage::Entry;
use accord_storage::LogId;
use accord_storage::Vote;
use accord_transport::NodeId;
use bytes::Bytes;

use super::super::FIRST;
use super::super::id;
use super::disk::Disk;
use super::message::Rpc;
use crate::payload::BLANK;

/// It applies at once, so its commit index is the applied index of the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Textbook {
    pub leads: bool,
}

impl Textbook {
    pub fn start(leads: bool, disk: &mut Disk) -> Textbook {
        if leads && disk.visible().last().term != disk.visible().vote.term {
            Textbook::propose(BLANK, disk);
        }
        Textbook { leads }
    }

    pub fn propose(payload: Bytes, disk: &mut Disk) {
        disk.write_and_sync(|it| {
            it.log.push(Entry {
                log_id: id(it.vote.term, it.last().index + 1),
                payload,
            })
        });
    }

    pub fn campaign(node: NodeId, disk: &mut Disk) -> Rpc {
        let vote = Vote {
            term: disk.visible().vote.term + 1,
            node,
            committed: false,
        };
        disk.write_and_sync(|it| it.vote = vote);
        Rpc::Vote {
            vote,
            last: disk.visible().last(),
        }
    }

    pub fn replicate(disk: &Disk) -> Rpc {
        let own = disk.visible();
        Rpc::Append {
            vote: own.vote,
            log: own.log[1..].to_vec(),
            commit: own.applied,
        }
    }

    pub fn handle(&mut self, rpc: &Rpc, disk: &mut Disk) -> Option<Rpc> {
        match rpc {
            Rpc::Vote { vote, last } => {
                if vote.term > disk.visible().vote.term && *last >= disk.visible().last() {
                    self.leads = false;
                    disk.write_and_sync(|it| it.vote = *vote);
                    return Some(Rpc::Granted);
                }
            }
            Rpc::Granted => {
                disk.write_and_sync(|it| it.vote.committed = true);
                *self = Textbook::start(true, disk);
            }
            Rpc::Append { vote, log, commit } => {
                return self
                    .append(*vote, FIRST, log, *commit, disk)
                    .map(Rpc::Matched);
            }
            Rpc::Matched(matched) => {
                if matched.term == disk.visible().vote.term {
                    disk.write(|it| it.applied = it.applied.max(matched.index));
                }
            }
        }
        None
    }

    /// Returns up to where the logs match now, unless the request is refused.
    pub fn append(
        &mut self,
        vote: Vote,
        prev: LogId,
        entries: &[Entry],
        commit: u64,
        disk: &mut Disk,
    ) -> Option<LogId> {
        if vote.term < disk.visible().vote.term {
            return None;
        }
        self.leads = false;
        disk.write_and_sync(|it| it.vote = vote);
        if disk.visible().id_at(prev.index) != Some(prev) {
            return None;
        }
        disk.write_and_sync(|it| {
            for entry in entries {
                if it.id_at(entry.log_id.index) != Some(entry.log_id) {
                    it.log.truncate(entry.log_id.index as usize);
                    it.log.push(entry.clone());
                }
            }
        });
        let matched = entries.last().map_or(prev, |entry| entry.log_id);
        disk.write(|it| it.applied = it.applied.max(commit.min(matched.index)));
        Some(matched)
    }
}
