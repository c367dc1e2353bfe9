//! The promises, checked after every step of the simulation, each against what all replicas together
//! show and not against what one of them says.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::sync::Arc;

use accord_consensus::Membership;
use accord_raft::Node;
use accord_raft::NodeId;
use accord_raft::machine::Batch;
use accord_raft::machine::Committed;
use accord_raft::machine::Message;
use accord_raft::machine::Pos;
use accord_raft::machine::channel::Command;
use accord_raft::sim::Probe;
use accord_storage::Entry;
use accord_storage::GroupId;
use accord_storage::LogId;
use accord_storage::Vote;
use accord_storage::sim::Disk;

use crate::features::workers;
use crate::trace::Trace;
use crate::trace::hash;

/// First byte of a batch of commands in an entry.
const BATCH: u8 = 1;
/// The group of servers and channels.
const DIRECTORY: u64 = 0;
/// Steps between two looks at all rows of a replica.
const DIGEST_EVERY_STEPS: u64 = 1_024;
/// Violations kept; the first is what matters.
const VIOLATIONS_MAX: usize = 16;

/// A message that was acknowledged to a client.
#[derive(Debug, Clone, Copy)]
pub struct Acknowledged {
    pub group: u64,
    pub seq: u64,
    pub id: [u8; 16],
    pub timestamp_ms: u64,
}

/// What a node delivered to its sockets.
pub enum Delivered {
    Attached { group: u64, head: Pos },
    Committed { group: u64, batch: Arc<Committed> },
    Skipped { group: u64, head: Pos },
}

/// What clients have asked of a channel for later, and what came of it. Messages that were acknowledged
/// are looked for by what they are about.
#[derive(Default)]
struct Agenda {
    /// Commands that are in the channel, or will be, and that nobody has cancelled.
    commands: BTreeSet<[u8; 16]>,
    /// Scheduled messages that nobody has cancelled, and their times.
    scheduled: BTreeMap<[u8; 16], u64>,
    /// Where each command was answered.
    replies: BTreeMap<[u8; 16], u64>,
}

/// The committed log of one group, as the first replica to apply each entry had it.
#[derive(Default)]
struct Log {
    entries: Vec<Entry>,
    /// Where each message was first proposed, by id.
    messages: BTreeMap<[u8; 16], u64>,
    leaders: BTreeMap<u64, NodeId>,
    digests: BTreeMap<u64, [u8; 32]>,
    /// Which message has a seq, and when it was stamped.
    seqs: BTreeMap<u64, ([u8; 16], u64)>,
    ids: BTreeMap<[u8; 16], u64>,
    acknowledged: BTreeMap<u64, u64>,
    agenda: Agenda,
    /// Newest seq that a reader has to see: acknowledged, or read before.
    floor: u64,
    /// Entries of which an operator has taken copies away.
    unsafe_below: u64,
    /// The longest committed log whose membership was recorded, in a run that does not compare logs.
    membership_at: u64,
    /// The committed voters, and those that a leader has proposed after them without a joint configuration.
    direct_change: Option<(Vec<NodeId>, Vec<NodeId>)>,
}

/// What is known of one replica.
#[derive(Default)]
struct Replica {
    /// Entries compared with the common log in this life of the node.
    compared: u64,
    /// Entries of the common log that a loss of power would leave.
    durable: u64,
    /// The length of the common log when the disk was last compared with it.
    disk_compared_at: Option<usize>,
    vote: Option<Vote>,
    leads: Option<u64>,
    /// Whether the next start sets it aside, which may change its vote.
    is_damaged: bool,
}

/// What the sockets of a node know of a channel.
#[derive(Clone, Copy)]
enum Known {
    /// Messages up to here are read, those above are delivered; so may be some of the former.
    UpTo(Pos),
    /// The last position delivered.
    Delivered(Pos),
}

#[derive(Default)]
struct NodeState {
    /// How far each group was shown by stale reads.
    shown: BTreeMap<u64, u64>,
    replicas: BTreeMap<u64, Replica>,
    disk_version: Option<u64>,
    /// What its sockets know, by group.
    delivered: BTreeMap<u64, Known>,
    /// Its disk was full once, or replicas move or halt. It may then repeat what other nodes have fed it.
    may_repeat: bool,
}

/// How much a run has covered.
#[derive(Debug, Default, Clone, Copy)]
pub struct Coverage {
    pub acknowledged: u64,
    pub unknown: u64,
    pub refused: u64,
    pub reads: u64,
    pub leaders: u64,
    pub entries: u64,
    pub snapshots: u64,
    pub digests: u64,
    pub scheduled: u64,
    pub replies: u64,
    /// The number of committed membership changes.
    pub memberships: u64,
    pub damaged: u64,
    pub rejoins: u64,
}

pub struct Checker {
    pub trace: Trace,
    pub coverage: Coverage,
    violations: Vec<String>,
    logs: BTreeMap<u64, Log>,
    nodes: BTreeMap<NodeId, NodeState>,
    /// The last committed membership of each group.
    memberships: BTreeMap<u64, Membership>,
    /// The nodes whose sockets must receive every message.
    in_use: BTreeSet<NodeId>,
    acknowledged: Vec<Acknowledged>,
    steps: u64,
    /// False if erasure and retention rewrite the logs.
    compares_logs: bool,
}

impl Checker {
    pub fn new(nodes: &[NodeId], compares_logs: bool) -> Self {
        Checker {
            trace: Trace::new(),
            coverage: Coverage::default(),
            violations: Vec::new(),
            logs: BTreeMap::new(),
            nodes: nodes
                .iter()
                .map(|node| (*node, NodeState::default()))
                .collect(),
            memberships: BTreeMap::from([(DIRECTORY, Membership::single(nodes))]),
            in_use: nodes.iter().copied().collect(),
            acknowledged: Vec::new(),
            steps: 0,
            compares_logs,
        }
    }

    pub fn violation(&mut self, what: String) {
        self.trace.note(format_args!("VIOLATION {what}"));
        if self.violations.len() < VIOLATIONS_MAX {
            self.violations
                .push(format!("at {} ms: {what}", self.trace.now_ms()));
        }
    }

    pub fn violations(&self) -> &[String] {
        &self.violations
    }

    /// Says where a channel's replicas are.
    pub fn placed(&mut self, group: u64, replicas: &[NodeId]) {
        self.memberships
            .entry(group)
            .or_insert_with(|| Membership::single(replicas));
    }

    pub fn set_in_use(&mut self, node: NodeId, is_in_use: bool) {
        match is_in_use {
            true => self.in_use.insert(node),
            false => self.in_use.remove(&node),
        };
    }

    /// Returns a group's last committed membership.
    pub fn membership(&self, group: u64) -> Membership {
        self.memberships.get(&group).cloned().unwrap_or_default()
    }

    /// The newest seq that a linearizable read which begins now has to see.
    pub fn floor(&self, group: u64) -> u64 {
        self.logs.get(&group).map_or(0, |log| log.floor)
    }

    /// A message was acknowledged to a client. Checked when the step has ended.
    pub fn acknowledge(&mut self, ack: Acknowledged) {
        self.trace
            .note(format_args!("ack {} {} {:x?}", ack.group, ack.seq, ack.id));
        self.coverage.acknowledged += 1;
        self.acknowledged.push(ack);
    }

    /// A linearizable read that began when the floor was `floor` found `head`.
    pub fn read(&mut self, group: u64, floor: u64, head: u64) {
        self.trace.note(format_args!("read {group} {floor} {head}"));
        self.coverage.reads += 1;
        if head < floor {
            self.violation(format!(
                "a linearizable read of group {group} saw {head} although {floor} was acknowledged or read before"
            ));
        }
        let log = self.logs.entry(group).or_default();
        log.floor = log.floor.max(head);
    }

    /// How far a node has shown a group to clients that read its own replica, since it was started.
    pub fn shown_at(&self, node: NodeId, group: u64) -> u64 {
        let shown = self
            .nodes
            .get(&node)
            .and_then(|state| state.shown.get(&group));
        shown.copied().unwrap_or(0)
    }

    /// A stale read on a node, which had shown `before` when it began, found `head`.
    pub fn read_stale(&mut self, node: NodeId, group: u64, before: u64, head: u64) {
        if head < before {
            self.violation(format!(
                "a stale read of group {group} on node {node} saw {head} after {before}"
            ));
        }
        let state = self.nodes.entry(node).or_default();
        let shown = state.shown.entry(group).or_default();
        *shown = head.max(*shown);
    }

    /// When the newest message of any channel was stamped.
    pub fn newest_ms(&self) -> u64 {
        let newest = self.logs.values().flat_map(|log| log.seqs.values().last());
        newest
            .map(|(_, timestamp_ms)| *timestamp_ms)
            .max()
            .unwrap_or(0)
    }

    /// A message was shown by any read or delivery.
    pub fn shown(&mut self, group: u64, seq: u64, id: [u8; 16], timestamp_ms: u64) {
        let log = self.logs.entry(group).or_default();
        let known = *log.seqs.entry(seq).or_insert((id, timestamp_ms));
        let place = *log.ids.entry(id).or_insert(seq);
        let before = log.seqs.range(..seq).next_back().map(|(_, known)| known.1);
        let after = log.seqs.range(seq + 1..).next().map(|(_, known)| known.1);
        if known != (id, timestamp_ms) {
            self.violation(format!("two messages of group {group} have seq {seq}"));
        }
        if place != seq {
            self.violation(format!(
                "a message of group {group} has the seqs {place} and {seq}"
            ));
        }
        if before.is_some_and(|before| before > timestamp_ms)
            || after.is_some_and(|after| after < timestamp_ms)
        {
            self.violation(format!("time goes back at seq {seq} of group {group}"));
        }
    }

    pub fn delivered(&mut self, node: NodeId, delivered: Delivered) {
        let (group, last, problem) = {
            let state = self.nodes.entry(node).or_default();
            let (received, may_repeat) = (&mut state.delivered, state.may_repeat);
            match &delivered {
                Delivered::Attached { group, head } => {
                    let known = received.entry(*group).or_insert(Known::UpTo(*head));
                    // A feed begins at the others' head, wherever this node's replica stopped before it had sockets.
                    if may_repeat {
                        let (Known::UpTo(before) | Known::Delivered(before)) = *known;
                        *known = Known::Delivered(before.max(*head));
                    }
                    (*group, *head, false)
                }
                Delivered::Skipped { group, head } => {
                    let before = match received.get(group) {
                        Some(Known::Delivered(before)) if may_repeat => *before,
                        _ => Pos::default(),
                    };
                    received.insert(*group, Known::Delivered(before.max(*head)));
                    self.coverage.snapshots += 1;
                    (*group, *head, false)
                }
                Delivered::Committed { group, batch } => {
                    let (after, last) = (batch.after, batch.through);
                    let (has_gap, before) = match received.get(group) {
                        None => (false, Pos::default()),
                        Some(Known::UpTo(head)) => (after > *head, Pos::default()),
                        Some(Known::Delivered(before)) if may_repeat => (after > *before, *before),
                        Some(Known::Delivered(before)) => (after != *before, *before),
                    };
                    received.insert(*group, Known::Delivered(last.max(before)));
                    (*group, last, has_gap)
                }
            }
        };
        self.trace
            .note(format_args!("told {node} {group} up to {last}"));
        if problem {
            self.violation(format!(
                "node {node} did not deliver group {group} without a gap, at {last}"
            ));
        }
        if let Delivered::Committed { group, batch } = delivered {
            for message in &batch.messages {
                self.shown(group, message.seq, message.id, message.timestamp_ms);
                self.answers(group, message);
                self.is_in_time(group, message);
            }
        }
    }

    /// A client was answered that its message is a command and has its place, or will be one.
    pub fn commanded(&mut self, group: u64, id: [u8; 16]) {
        self.logs
            .entry(group)
            .or_default()
            .agenda
            .commands
            .insert(id);
    }

    /// A client was answered that its message comes later.
    pub fn scheduled(&mut self, group: u64, id: [u8; 16], deliver_at_ms: u64) {
        self.coverage.scheduled += 1;
        let agenda = &mut self.logs.entry(group).or_default().agenda;
        agenda.scheduled.insert(id, deliver_at_ms);
    }

    /// A client wants a command or a scheduled message no more: whether it is in time is open.
    pub fn cancelled(&mut self, group: u64, id: [u8; 16]) {
        let agenda = &mut self.logs.entry(group).or_default().agenda;
        agenda.commands.remove(&id);
        agenda.scheduled.remove(&id);
    }

    /// Any command or scheduled message that a client may cancel.
    pub fn pending(&self, group: u64) -> Vec<[u8; 16]> {
        let Some(log) = self.logs.get(&group) else {
            return Vec::new();
        };
        let Agenda {
            commands,
            scheduled,
            replies,
        } = &log.agenda;
        let commands = commands.iter().filter(|id| !replies.contains_key(*id));
        let scheduled = scheduled.keys().filter(|id| !log.ids.contains_key(*id));
        commands.chain(scheduled).copied().collect()
    }

    /// A scheduled message that has not come, or a command that has no answer.
    pub fn unserved(&self) -> Option<String> {
        self.logs.iter().find_map(|(group, log)| {
            let late = log.agenda.scheduled.iter();
            let mut late = late.filter(|(id, _)| !log.ids.contains_key(*id));
            if let Some((id, at)) = late.next() {
                return Some(format!(
                    "message {id:x?} of group {group} was due at {at} and has not come"
                ));
            }
            let mut open = log.agenda.commands.iter();
            let open = open.find(|id| !log.agenda.replies.contains_key(*id))?;
            Some(format!("command {open:x?} of group {group} has no answer"))
        })
    }

    /// A reply is about a command, and the only one.
    fn answers(&mut self, group: u64, message: &Message) {
        // Workers also ask questions, and post a notice if retention removes their answer. `features` checks them.
        if (message.agent.as_deref()).is_none_or(|agent| agent == workers::AGENT) {
            return;
        }
        let log = self.logs.entry(group).or_default();
        let is_there = |id: &[u8; 16]| log.ids.contains_key(id) || log.messages.contains_key(id);
        let Some(command) = message.reply_to.filter(is_there) else {
            return self.violation(format!(
                "the reply at {} of group {group} is about no message",
                message.seq
            ));
        };
        let first = *log.agenda.replies.entry(command).or_insert(message.seq);
        self.coverage.replies = self
            .logs
            .values()
            .map(|log| log.agenda.replies.len() as u64)
            .sum();
        if first != message.seq {
            self.violation(format!(
                "a command of group {group} was answered at {first} and at {}",
                message.seq
            ));
        }
    }

    fn is_in_time(&mut self, group: u64, message: &Message) {
        let log = self.logs.entry(group).or_default();
        let due_ms = log.agenda.scheduled.get(&message.id).copied();
        if due_ms.is_some_and(|due_ms| message.timestamp_ms < due_ms) {
            self.violation(format!(
                "message {} of group {group} came before its time",
                message.seq
            ));
        }
    }

    /// Allows `node` to deliver messages twice, because other nodes feed it for a while.
    pub fn may_repeat(&mut self, node: NodeId) {
        self.nodes.entry(node).or_default().may_repeat = true;
    }

    /// `node` has lost its memory, and its disk perhaps what was not synced.
    pub fn crashed(&mut self, node: NodeId) {
        let state = self.nodes.entry(node).or_default();
        state.shown.clear();
        state.delivered.clear();
        state.disk_version = None;
        for replica in state.replicas.values_mut() {
            replica.compared = 0;
            replica.durable = 0;
            replica.leads = None;
        }
    }

    /// An older copy or an empty disk takes the place of `node`'s disk.
    pub fn went_back(&mut self, node: NodeId, disks: &BTreeMap<NodeId, Disk>) {
        self.crashed(node);
        self.nodes.entry(node).or_default().replicas.clear();
        for (group, log) in &mut self.logs {
            let held = disks
                .values()
                .filter_map(|disk| disk.held(GroupId(*group)).ok());
            // The last of them may be committed already, though nobody has said so.
            log.unsafe_below = held.map(|held| index(held.last())).max().unwrap_or(0);
        }
    }

    /// `node` will lose its log of a group when it starts.
    pub fn damaged(&mut self, node: NodeId, group: u64, disks: &BTreeMap<NodeId, Disk>) {
        self.coverage.damaged += 1;
        self.may_repeat(node);
        self.replica(node, group).is_damaged = true;
        let held = disks[&node]
            .held(GroupId(group))
            .map_or(0, |held| index(held.last()));
        let log = self.logs.entry(group).or_default();
        log.unsafe_below = log.unsafe_below.max(held);
    }

    /// Checks everything between two steps.
    pub fn step(&mut self, nodes: &BTreeMap<NodeId, Node>, disks: &BTreeMap<NodeId, Disk>) {
        self.steps += 1;
        let probes: Vec<(NodeId, Probe)> = nodes
            .iter()
            .flat_map(|(id, node)| node.probe().into_iter().map(|probe| (*id, probe)))
            .collect();
        for (node, probe) in &probes {
            self.check_leader(*node, probe);
            if self.compares_logs {
                self.check_log(*node, probe);
            } else {
                self.record_membership(probe);
            }
        }
        for (_, probe) in probes.iter().filter(|(_, probe)| probe.leads().is_some()) {
            self.record_direct_change(probe);
        }
        for (node, disk) in disks {
            self.check_disk(*node, disk);
        }
        self.check_majorities();
        self.check_acknowledged(disks);
        if self.steps.is_multiple_of(DIGEST_EVERY_STEPS) {
            for (node, probe) in &probes {
                self.check_rows(*node, probe);
            }
        }
    }

    /// The groups of which a replica is open anywhere, and how long their common logs are.
    pub fn lengths(&self) -> BTreeMap<u64, u64> {
        let lengths = self.logs.iter();
        lengths
            .map(|(group, log)| (*group, log.entries.len() as u64))
            .collect()
    }

    /// Where a group's replicas are.
    pub fn replicas(&self, group: u64) -> Vec<NodeId> {
        self.membership(group).voters().to_vec()
    }

    /// What the sockets of some node have not received, though a client was shown it. Every node has sockets for
    /// every channel.
    pub fn untold(&self) -> Option<String> {
        let channels = self.logs.iter().filter(|(group, _)| **group != 0);
        for (group, log) in channels {
            let last = log.seqs.keys().next_back().copied().unwrap_or(0);
            for (node, state) in self.nodes.iter().filter(|it| self.in_use.contains(it.0)) {
                let delivered = match state.delivered.get(group) {
                    Some(Known::UpTo(pos) | Known::Delivered(pos)) => pos.seq,
                    None => 0,
                };
                if delivered < last {
                    return Some(format!(
                        "node {node} has delivered group {group} up to {delivered}, not up to {last}"
                    ));
                }
            }
        }
        None
    }

    fn check_leader(&mut self, node: NodeId, probe: &Probe) {
        let leads = probe.leads();
        let replica = self.replica(node, probe.group());
        if replica.leads == leads {
            return;
        }
        replica.leads = leads;
        let group = probe.group();
        self.trace
            .note(format_args!("leads {node} {group} {leads:?}"));
        let Some(term) = leads else {
            return;
        };
        self.coverage.leaders += 1;
        let log = self.logs.entry(group).or_default();
        let first = *log.leaders.entry(term).or_insert(node);
        if first != node {
            self.violation(format!(
                "nodes {first} and {node} both lead group {group} in term {term}"
            ));
        }
    }

    /// What this replica takes for committed is the same everywhere.
    fn check_log(&mut self, node: NodeId, probe: &Probe) {
        let group = probe.group();
        let next = probe.computed_next();
        // A replica that has moved away and back starts again.
        let from = Some(self.replica(node, group).compared)
            .filter(|from| *from <= next)
            .unwrap_or(0);
        for index in from..next {
            let entry = match probe.entry(index) {
                Ok(Some(entry)) => entry,
                Ok(None) => {
                    return self.violation(format!(
                        "node {node} has applied {index} of group {group} and does not hold it"
                    ));
                }
                Err(error) => {
                    return self.violation(format!("node {node} cannot read: {error}"));
                }
            };
            self.replica(node, group).compared = index + 1;
            let log = self.logs.entry(group).or_default();
            let position = usize::try_from(index).unwrap_or(usize::MAX);
            match log.entries.get(position) {
                Some(known) if *known == entry => {}
                Some(known) => {
                    let (found, known) = (fingerprint(&entry), fingerprint(known));
                    self.violation(format!(
                        "entry {index} of group {group}: node {node} has applied {found:x?}, another {known:x?}"
                    ));
                }
                None => {
                    let found = fingerprint(&entry);
                    log.entries.push(entry.clone());
                    for id in messages_of(group, &entry.payload) {
                        log.messages.entry(id).or_insert(index);
                    }
                    if let Some(membership) = accord_raft::sim::membership_in(entry) {
                        self.trace
                            .note(format_args!("membership {group} {membership:?}"));
                        self.coverage.memberships += u64::from(index > 0);
                        self.memberships.insert(group, membership);
                    }
                    self.coverage.entries += 1;
                    self.trace
                        .note(format_args!("commit {node} {group} {index} {found:x?}"));
                }
            }
        }
    }

    /// Takes a group's membership from the replica that is furthest ahead, because erasure may delete its entry.
    fn record_membership(&mut self, probe: &Probe) {
        let (group, committed) = (probe.group(), probe.computed_next());
        let log = self.logs.entry(group).or_default();
        if committed > log.membership_at {
            log.membership_at = committed;
            let membership = Membership::clone(&probe.membership());
            let before = self.memberships.insert(group, membership.clone());
            self.coverage.memberships += u64::from(before.is_some_and(|it| it != membership));
        }
    }

    /// openraft omits the joint configuration if every old majority intersects every new one. The new voters then
    /// commit from the moment that the leader appends the change, also the entries before it.
    fn record_direct_change(&mut self, leader: &Probe) {
        let (group, proposed) = (leader.group(), leader.membership());
        let Some(committed) = self.memberships.get(&group) else {
            return;
        };
        let (old, new) = (committed.voters(), proposed.voters());
        if old == new || committed.voter_sets().len() > 1 || proposed.voter_sets().len() > 1 {
            return;
        }
        let all: BTreeSet<&NodeId> = old.iter().chain(new).collect();
        if (old.len() / 2 + 1) + (new.len() / 2 + 1) > all.len() {
            self.logs.entry(group).or_default().direct_change = Some((old.to_vec(), new.to_vec()));
        }
    }

    /// What a loss of power would leave on this disk.
    fn check_disk(&mut self, node: NodeId, disk: &Disk) {
        let version = Some(disk.version());
        let grows = self.steps.is_multiple_of(DIGEST_EVERY_STEPS);
        let state = self.nodes.entry(node).or_default();
        let is_same = state.disk_version == version && !grows;
        state.disk_version = version;
        // An entry may be on the disk long before it is known to be committed.
        let is_compared = |group: &u64, log: &Log| {
            let replica = state.replicas.get(group);
            replica.is_some_and(|replica| replica.disk_compared_at == Some(log.entries.len()))
        };
        let groups: Vec<u64> = self
            .logs
            .iter()
            .filter(|(group, log)| !is_same || !is_compared(group, log))
            .map(|(group, _)| *group)
            .collect();
        for group in groups {
            let durable = match disk.durable(GroupId(group)) {
                Ok(durable) => durable,
                Err(error) => {
                    self.violation(format!("node {node}'s disk: {error}"));
                    continue;
                }
            };
            let last = durable.last();
            if index(durable.applied) > index(last) {
                self.violation(format!(
                    "node {node}'s disk has applied {:?} of group {group} and ends at {last:?}",
                    durable.applied
                ));
            }
            let replica = self.replica(node, group);
            let before = replica.vote.filter(|_| !replica.is_damaged);
            replica.is_damaged &= last.is_some();
            if goes_back(before, durable.vote) {
                self.violation(format!(
                    "node {node}'s vote in group {group} went from {before:?} to {:?}",
                    durable.vote
                ));
            }
            let mut matched = self.replica(node, group).durable;
            if grows || matched > index(last) {
                matched = 0;
            }
            if let Some(log) = self.logs.get(&group) {
                while let Some(wanted) = usize::try_from(matched)
                    .ok()
                    .and_then(|position| log.entries.get(position))
                    && let Some(held) = durable.entry(matched)
                    && held == *wanted
                    && matched < index(last)
                {
                    matched += 1;
                }
            }
            let length = self.logs.get(&group).map(|log| log.entries.len());
            let replica = self.replica(node, group);
            replica.disk_compared_at = length;
            replica.vote = durable.vote;
            replica.durable = matched;
        }
    }

    /// Whatever anybody takes for committed, a loss of power on all nodes would leave on a majority.
    fn check_majorities(&mut self) {
        let mut missing = Vec::new();
        for (group, log) in &self.logs {
            // The entries after a joint configuration may commit together with its successor, by the new voters alone.
            let Some(replicas) = self
                .memberships
                .get(group)
                .and_then(|it| it.voter_sets().last())
            else {
                continue;
            };
            let length = log.entries.len() as u64;
            if length <= log.unsafe_below {
                continue;
            }
            if length == 1 && *group != DIRECTORY {
                // How a channel begins is written in the directory.
                continue;
            }
            let holds = |node: &&NodeId| {
                let state = self.nodes.get(*node);
                let replica = state.and_then(|state| state.replicas.get(group));
                replica.is_some_and(|replica| replica.durable >= length)
            };
            let count = replicas.iter().filter(holds).count();
            let has_new_majority = log.direct_change.as_ref().is_some_and(|(old, new)| {
                replicas.iter().eq(old) && new.iter().filter(holds).count() > new.len() / 2
            });
            if count <= replicas.len() / 2 && !has_new_majority {
                missing.push(format!(
                    "entry {} of group {group} is committed and durable on {count} of {replicas:?} only",
                    length - 1
                ));
            }
        }
        for what in missing {
            self.violation(what);
        }
    }

    fn check_acknowledged(&mut self, disks: &BTreeMap<NodeId, Disk>) {
        for ack in std::mem::take(&mut self.acknowledged) {
            let log = self.logs.entry(ack.group).or_default();
            let is_committed = !self.compares_logs || log.messages.contains_key(&ack.id);
            log.floor = log.floor.max(ack.seq);
            log.acknowledged.insert(ack.seq, ack.timestamp_ms);
            if !is_committed && !self.is_durable_unapplied(ack.group, &ack.id, disks) {
                self.violation(format!(
                    "message {} of group {} was acknowledged and no replica has it in its log",
                    ack.seq, ack.group
                ));
            }
            self.shown(ack.group, ack.seq, ack.id, ack.timestamp_ms);
        }
    }

    /// Whether a majority has fsynced a message that no running replica has applied. A leader that is stopping can no
    /// longer be probed, but still acknowledges the writes in flight.
    fn is_durable_unapplied(
        &self,
        group: u64,
        id: &[u8; 16],
        disks: &BTreeMap<NodeId, Disk>,
    ) -> bool {
        let known = self
            .logs
            .get(&group)
            .map_or(0, |log| log.entries.len() as u64);
        let holds = |node: NodeId| {
            disks[&node].durable(GroupId(group)).is_ok_and(|durable| {
                let mut entries = (known..index(durable.last())).filter_map(|at| durable.entry(at));
                entries.any(|entry| messages_of(group, &entry.payload).contains(id))
            })
        };
        self.membership(group).is_quorum(holds)
    }

    fn check_rows(&mut self, node: NodeId, probe: &Probe) {
        let Some(applied) = probe.applied().filter(|_| self.compares_logs) else {
            return;
        };
        let digest = match probe.digest() {
            Ok(digest) => digest,
            Err(error) => return self.violation(format!("node {node} cannot read: {error}")),
        };
        self.coverage.digests += 1;
        let group = probe.group();
        let log = self.logs.entry(group).or_default();
        let known = *log.digests.entry(applied.index).or_insert(digest);
        if known != digest {
            self.violation(format!(
                "node {node}'s rows of group {group} differ from another's at {applied}"
            ));
        }
    }

    /// At the end, when all replicas have applied the same: every acknowledged message was shown, no seq is missing,
    /// all sockets received all messages, and all rows are equal.
    pub fn finish(&mut self, nodes: &BTreeMap<NodeId, Node>) {
        for (id, node) in nodes {
            for probe in node.probe() {
                self.check_rows(*id, &probe);
            }
        }
        let mut missing: Vec<String> = self.untold().into_iter().collect();
        for (group, log) in &self.logs {
            let seqs: BTreeSet<u64> = log.seqs.keys().copied().collect();
            let last = seqs.last().copied().unwrap_or(0);
            missing.extend(
                (1..=last)
                    .filter(|seq| !seqs.contains(seq))
                    .map(|seq| format!("nobody was ever shown seq {seq} of group {group}")),
            );
        }
        for what in missing {
            self.violation(what);
        }
    }

    fn replica(&mut self, node: NodeId, group: u64) -> &mut Replica {
        let state = self.nodes.entry(node).or_default();
        state.replicas.entry(group).or_default()
    }
}

/// The term of an entry and the hash of its payload, for traces and errors.
fn fingerprint(entry: &Entry) -> (u64, u64) {
    (entry.log_id.term, hash(&entry.payload))
}

/// The index behind a position; 0 for none.
fn index(position: Option<LogId>) -> u64 {
    position.map_or(0, |position| position.index + 1)
}

/// A vote must not be for an earlier term. In one term it may only give way to the leader that a
/// majority has elected, and that one stays.
fn goes_back(before: Option<Vote>, now: Option<Vote>) -> bool {
    match (before, now) {
        (None, _) => false,
        (Some(_), None) => true,
        (Some(before), Some(now)) if now.term == before.term => {
            let is_other = now.node != before.node;
            (before.committed && (is_other || !now.committed)) || (is_other && !now.committed)
        }
        (Some(before), Some(now)) => now.term < before.term,
    }
}

/// The ids of the messages that an entry proposes.
fn messages_of(group: u64, payload: &[u8]) -> Vec<[u8; 16]> {
    if group == 0 || payload.first() != Some(&BATCH) {
        return Vec::new();
    }
    let Ok(batch) = Batch::read(payload) else {
        return Vec::new();
    };
    let commands = batch.parts().iter().filter_map(|part| part.commands());
    commands
        .flat_map(|commands: Vec<Command<'_>>| commands)
        .filter_map(|command| command.content().map(|message| message.id))
        .collect()
}
