//! Raft by the book, with joint consensus, in the place of openraft, whose tasks cannot be taken apart into steps.
//!
//! It is here for what it does to the fast path: it takes over a store, deposes leaders, truncates logs, and leaves a
//! store behind. It is not under test, so a request of its own, the fsync and the answer are one step.

use accord_types::Entry;
use accord_types::LogId;
use accord_types::NodeId;
use accord_types::Vote;
use bytes::Bytes;

use super::super::FIRST;
use super::super::id;
use super::disk::Disk;
use super::message::Rpc;
use super::node_set::NODES_MAX;
use super::node_set::NodeSet;
use crate::payload::BLANK;

/// It applies at once, so its commit index is the applied index of the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Textbook {
    node: NodeId,
    pub leads: bool,
    /// The other nodes that granted the last campaign, until it is won.
    votes: NodeSet,
    /// The match index of each follower, if that is an uncommitted entry of this leader's term. Otherwise 0.
    matched: [u64; NODES_MAX],
}

impl Textbook {
    pub fn follower(node: NodeId) -> Textbook {
        Textbook {
            node,
            leads: false,
            votes: NodeSet::EMPTY,
            matched: [0; NODES_MAX],
        }
    }

    pub fn start(node: NodeId, leads: bool, disk: &mut Disk) -> Textbook {
        let mut raft = Textbook {
            leads,
            ..Textbook::follower(node)
        };
        if leads && disk.visible().last().term != disk.visible().vote.term {
            raft.propose(BLANK, disk);
        }
        raft
    }

    pub fn propose(&mut self, payload: Bytes, disk: &mut Disk) {
        disk.write_and_sync(|it| {
            it.log.push(Entry {
                log_id: id(it.vote.term, it.last().index + 1),
                payload,
            })
        });
        self.commit(disk);
    }

    pub fn campaign(&mut self, disk: &mut Disk) -> Rpc {
        let node = self.node;
        *self = Textbook::follower(node);
        let vote = Vote {
            term: disk.visible().vote.term + 1,
            node,
            committed: false,
        };
        disk.write_and_sync(|it| it.vote = vote);
        let last = disk.visible().last();
        self.count_votes(disk);
        Rpc::Vote { vote, last }
    }

    pub fn replicate(upto: u64, disk: &Disk) -> Rpc {
        let own = disk.visible();
        Rpc::Append {
            vote: own.vote,
            log: own.log[1..=upto as usize].to_vec(),
            commit: own.applied,
        }
    }

    pub fn handle(&mut self, from: NodeId, rpc: &Rpc, disk: &mut Disk) -> Option<Rpc> {
        match rpc {
            Rpc::Vote { vote, last } => {
                if vote.term > disk.visible().vote.term && *last >= disk.visible().last() {
                    *self = Textbook::follower(self.node);
                    disk.write_and_sync(|it| it.vote = *vote);
                    return Some(Rpc::Granted);
                }
            }
            Rpc::Granted => {
                self.votes = self.votes.with(from);
                self.count_votes(disk);
            }
            Rpc::Append { vote, log, commit } => {
                return self
                    .append(*vote, FIRST, log, *commit, disk)
                    .map(Rpc::Matched);
            }
            Rpc::Matched(matched) => {
                if matched.term == disk.visible().vote.term {
                    let known = &mut self.matched[from as usize - 1];
                    *known = matched.index.max(*known);
                    self.commit(disk);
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
        *self = Textbook::follower(self.node);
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

    fn count_votes(&mut self, disk: &mut Disk) {
        let configuration = disk.visible().configuration();
        if configuration.is_quorum(self.votes.with(self.node)) {
            disk.write_and_sync(|it| it.vote.committed = true);
            *self = Textbook::start(self.node, true, disk);
        }
    }

    /// Commits the last entry of this term that a quorum holds.
    fn commit(&mut self, disk: &mut Disk) {
        let own = disk.visible();
        let is_held = |index: &u64| {
            let followers = (1..).zip(self.matched).filter(|(_, upto)| upto >= index);
            let holders = NodeSet::of(followers.map(|(node, _)| node)).with(self.node);
            own.configuration().is_quorum(holders)
        };
        let ids = own.from(own.applied + 1).iter().map(|entry| entry.log_id);
        let of_term = ids.filter(|id| id.term == own.vote.term);
        let held = of_term.map(|id| id.index).rfind(is_held);
        let committed = held.unwrap_or(own.applied);
        disk.write(|it| it.applied = committed);
        // Forgetting these merges states that behave alike.
        self.matched = self.matched.map(|it| if it > committed { it } else { 0 });
    }
}
