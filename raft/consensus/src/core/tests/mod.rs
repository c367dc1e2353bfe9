//! The core without a store: single transitions by example, and all schedules of a small group in `checker`.

mod checker;
mod election;
mod follower;
mod leader;
mod leadership;

use std::time::Duration;

use accord_types::Entry;
use accord_types::LogId;
use accord_types::Vote;

use super::*;
use crate::membership::Membership;
use crate::payload::BLANK;

const VOTERS: [NodeId; 3] = [1, 2, 3];
const FIVE: [NodeId; 5] = [1, 2, 3, 4, 5];
const FIRST: LogId = id(0, 0);

const fn id(term: u64, index: u64) -> LogId {
    LogId { term, index }
}

fn vote(term: u64, node: NodeId, committed: bool) -> Vote {
    Vote {
        term,
        node,
        committed,
    }
}

fn entry(log_id: LogId) -> Entry {
    Entry {
        log_id,
        payload: BLANK,
    }
}

/// Of a leader that knows nothing to be committed or durable.
fn request(leader: NodeId, term: u64, prev: LogId, entries: usize) -> FastAppend {
    FastAppend {
        leader,
        term,
        prev,
        commit: FIRST,
        durable: 0,
        payloads: vec![BLANK; entries],
    }
}

/// After the bootstrap: node 1 leads term 1.
fn stored(voters: &[NodeId]) -> Stored {
    Stored {
        membership: Membership::single(voters),
        vote: vote(1, 1, true),
        applied: FIRST,
        last: FIRST,
        unapplied: Vec::new(),
    }
}

#[derive(Default)]
struct Given {
    now: Duration,
    down: Vec<NodeId>,
    slow: Vec<NodeId>,
    congested: Vec<NodeId>,
    has_listeners: bool,
}

impl Facts for Given {
    fn now(&self) -> Duration {
        self.now
    }

    fn presence(&self, node: NodeId) -> Presence {
        match self.down.contains(&node) {
            true => Presence::Down,
            false if self.slow.contains(&node) => Presence::Slow,
            false => Presence::TakesPart,
        }
    }

    fn is_congested(&self, node: NodeId) -> bool {
        self.congested.contains(&node)
    }

    fn has_listeners(&self) -> bool {
        self.has_listeners
    }
}

struct Replica {
    core: Core,
    facts: Given,
}

impl Replica {
    fn open(node: NodeId, voters: &[NodeId]) -> Replica {
        let facts = Given::default();
        Replica {
            core: Core::open(node, stored(voters), true, &facts).unwrap(),
            facts,
        }
    }

    #[track_caller]
    fn takes(&mut self, event: Event<'_>) -> Vec<Action> {
        let mut actions = Vec::new();
        self.core.handle(event, &self.facts, &mut actions).unwrap();
        actions
    }

    #[track_caller]
    fn declines(&mut self, event: Event<'_>) {
        let (before, mut actions) = (self.core.clone(), Vec::new());
        let handled = self.core.handle(event, &self.facts, &mut actions);
        assert_eq!((handled, actions), (Err(Declined), vec![]), "{event:?}");
        assert_eq!(self.core, before);
    }
}
