//! Checks the safety argument of docs/adr/0012 on a small model of Raft.
//!
//! Messages are delayed, reordered and dropped. Nodes crash and lose unsynced state, including a candidate's
//! own vote and a leader's last entries. Nodes also lose their whole disk, but never more than a minority at
//! a time. `damage` adds replicas that lose their log and keep their vote.
//!
//! No random schedule may produce two leaders in one term, a leader that lacks a committed entry, or two
//! different commits at one index. With any one safeguard removed, the same schedules must produce a
//! violation, which shows that the model can detect one.

mod damage;

use std::collections::BTreeMap;
use std::collections::BTreeSet;

use accord_storage::LogId;

use super::rules;
use super::rules::NoTerm;
use super::rules::Report;

/// The enabled safeguards.
#[derive(Clone, Copy)]
struct Precautions {
    /// Ask all others for their terms first.
    inquire: bool,
    /// Ask for the terms again after another voter has reported a lost disk.
    ask_again: bool,
    /// The number of read indexes to reach before voting.
    confirmations: usize,
    /// Do not lead until the node's own vote is durable.
    durable_vote: bool,
    /// After damage, do not vote if the end of the lost log is unknown.
    abstain: bool,
    /// After damage, compare a candidate with the end of the lost log.
    compare_with_lost_log: bool,
    /// After damage during a recovery, remember the earlier loss too.
    remember_earlier_loss: bool,
}

const ALL: Precautions = Precautions {
    inquire: true,
    ask_again: true,
    confirmations: rules::CONFIRMATIONS,
    durable_vote: true,
    abstain: true,
    compare_with_lost_log: true,
    remember_earlier_loss: true,
};

/// The ways in which the replicas of a schedule lose data.
#[derive(Clone, Copy, PartialEq)]
enum Losses {
    Disks,
    DisksAndLogs,
}

type Node = usize;
/// An entry's term and unique id.
type Entry = (u64, u64);

/// A safety property of Raft that does not hold.
#[derive(Debug, PartialEq, thiserror::Error)]
enum Violation {
    #[error("{other} and {node} lead term {term}")]
    TwoLeaders { other: Node, node: Node, term: u64 },
    #[error("leader {node} lacks the committed {entry:?}")]
    IncompleteLeader { node: Node, entry: Entry },
    #[error("committed entries are cut off on {node}")]
    Truncated { node: Node },
    #[error("{known:?} and {entry:?} are committed at {index}")]
    Diverged {
        known: Entry,
        entry: Entry,
        index: usize,
    },
}

/// A round of inquiry. The answers arrive one by one, with any steps between them.
#[derive(Clone, Debug, Default, PartialEq)]
struct Round {
    known_lost: Vec<u64>,
    reported: BTreeMap<u64, Report>,
}

#[derive(Clone, Debug, PartialEq)]
enum RecoveryPhase {
    Inquiring(Round),
    /// Confirmations reached, and the length that the next one asks for.
    CatchingUp(usize, Option<usize>),
    Ordinary,
}

/// A node's persistent state.
#[derive(Clone, Debug, Default, PartialEq)]
struct Memory {
    term: u64,
    voted: Option<Node>,
    log: Vec<Entry>,
}

impl Memory {
    fn last(&self) -> Option<LogId> {
        let index = self.log.len() as u64;
        self.log.last().map(|&(term, _)| LogId { term, index })
    }
}

#[derive(Clone, Debug)]
struct Replica {
    phase: RecoveryPhase,
    /// Whether it is recovering from damage that left its vote intact.
    is_damaged: bool,
    /// The end of the log that the damage destroyed, if that is known.
    remembered_last: Option<Option<LogId>>,
    /// The restart count. A response reaches only the process that sent the request.
    life: u64,
    memory: Memory,
    /// The state on disk.
    disk: Memory,
    commit: usize,
    votes: BTreeSet<Node>,
    leads: bool,
    matching: Vec<usize>,
    /// The log length when the node became leader.
    began: usize,
}

#[derive(Clone, Debug)]
enum Body {
    Vote {
        last: Option<LogId>,
    },
    Granted,
    Append {
        from: usize,
        entries: Vec<Entry>,
        commit: usize,
    },
    Matches(usize),
    Conflicts,
}

#[derive(Clone, Debug)]
struct Message {
    from: Node,
    to: Node,
    term: u64,
    /// The requester's restart count when it sent the request.
    life: u64,
    /// Whether the sender has lost its log since.
    is_outdated: bool,
    body: Body,
}

struct World {
    rules: Precautions,
    losses: Losses,
    nodes: Vec<Replica>,
    messages: Vec<Message>,
    leaders: BTreeMap<u64, Node>,
    committed: Vec<Entry>,
    made: u64,
    recovered: usize,
    /// Inquiries that ended although another voter had lost its disk.
    overlapped: usize,
    /// Candidates that have lost their own votes.
    bereft: usize,
    repairs: damage::Counts,
    dice: u64,
}

impl Replica {
    fn new(count: usize, phase: RecoveryPhase) -> Self {
        Replica {
            phase,
            is_damaged: false,
            remembered_last: None,
            life: 0,
            memory: Memory::default(),
            disk: Memory::default(),
            commit: 0,
            votes: BTreeSet::new(),
            leads: false,
            matching: vec![0; count],
            began: 0,
        }
    }

    fn may_campaign(&self, rules: Precautions) -> bool {
        match self.phase {
            RecoveryPhase::Ordinary => true,
            RecoveryPhase::CatchingUp(..) => rules.confirmations == 0,
            RecoveryPhase::Inquiring(_) => false,
        }
    }

    fn may_vote(&self, rules: Precautions, candidate_last: Option<LogId>) -> bool {
        let remembered_last = match self.remembered_last {
            None if !rules.abstain => Some(None),
            Some(_) if !rules.compare_with_lost_log => Some(None),
            remembered_last => remembered_last,
        };
        self.may_campaign(rules)
            || (self.is_damaged && rules::may_vote(remembered_last, candidate_last))
    }

    fn has_lost_vote(&self) -> bool {
        self.phase != RecoveryPhase::Ordinary && !self.is_damaged
    }

    fn follow(&mut self, term: u64) {
        if term > self.memory.term {
            (self.memory.term, self.memory.voted) = (term, None);
            self.leads = false;
            self.votes.clear();
        }
    }
}

impl World {
    fn new(count: usize, rules: Precautions, seed: u64) -> Self {
        World {
            rules,
            losses: Losses::Disks,
            nodes: vec![Replica::new(count, RecoveryPhase::Ordinary); count],
            messages: Vec::new(),
            leaders: BTreeMap::new(),
            committed: Vec::new(),
            made: 0,
            recovered: 0,
            overlapped: 0,
            bereft: 0,
            repairs: damage::Counts::default(),
            dice: seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1,
        }
    }

    /// Returns a pseudorandom number below `n` (xorshift), so that the seed determines the schedule.
    fn roll(&mut self, n: usize) -> usize {
        self.dice ^= self.dice << 13;
        self.dice ^= self.dice >> 7;
        self.dice ^= self.dice << 17;
        usize::try_from(self.dice >> 33).unwrap() % n
    }

    fn majority(&self) -> usize {
        self.nodes.len() / 2 + 1
    }

    fn step(&mut self) -> Result<(), Violation> {
        let node = self.roll(self.nodes.len());
        match self.roll(100) {
            0..4 => self.campaign(node),
            4..14 => self.propose(node),
            14..32 => self.replicate(node),
            32..35 if self.losses == Losses::Disks => self.forget(node),
            32..35 => self.lose_data(node),
            35..50 => self.recover(node)?,
            50..58 => self.sync(node)?,
            58..59 => self.crash(node),
            59..62 if !self.messages.is_empty() => {
                let lost = self.roll(self.messages.len());
                self.messages.swap_remove(lost);
            }
            _ if !self.messages.is_empty() => {
                let next = self.roll(self.messages.len());
                let message = self.messages.swap_remove(next);
                self.deliver(message)?;
            }
            _ => {}
        }
        Ok(())
    }

    fn send(&mut self, from: Node, to: Node, body: Body) {
        let life = self.nodes[from].life;
        self.put(from, to, life, body);
    }

    /// Persists this node's state, then responds to the process `life` of node `to`.
    fn answer(&mut self, from: Node, to: Node, life: u64, body: Body) -> Result<(), Violation> {
        self.sync(from)?;
        self.put(from, to, life, body);
        Ok(())
    }

    fn put(&mut self, from: Node, to: Node, life: u64, body: Body) {
        let term = self.nodes[from].memory.term;
        self.messages.push(Message {
            from,
            to,
            term,
            life,
            is_outdated: false,
            body,
        });
    }

    /// Persists a node's state.
    fn sync(&mut self, node: Node) -> Result<(), Violation> {
        let replica = &mut self.nodes[node];
        replica.disk.clone_from(&replica.memory);
        if !replica.leads {
            return self.lead_if_elected(node);
        }
        let length = replica.memory.log.len();
        self.holds(node, node, length)
    }

    /// Crashes and restarts a process. Its requests may still arrive, but their responses are dropped.
    fn crash(&mut self, node: Node) {
        let replica = &mut self.nodes[node];
        let is_candidate = replica.memory.voted == Some(node) && !replica.leads;
        self.bereft += usize::from(is_candidate && replica.memory.term > replica.disk.term);
        replica.life += 1;
        replica.memory.clone_from(&replica.disk);
        replica.commit = replica.commit.min(replica.memory.log.len());
        replica.leads = false;
        replica.votes.clear();
        replica.phase = match replica.phase {
            RecoveryPhase::Inquiring(_) => RecoveryPhase::Inquiring(Round::default()),
            RecoveryPhase::CatchingUp(..) => RecoveryPhase::CatchingUp(0, None),
            RecoveryPhase::Ordinary => RecoveryPhase::Ordinary,
        };
        self.messages.retain(|message| message.to != node);
    }

    /// Requests votes before its own vote is durable.
    fn campaign(&mut self, node: Node) {
        let replica = &mut self.nodes[node];
        if !replica.may_campaign(self.rules) || replica.leads {
            return;
        }
        let term = replica.memory.term + 1;
        replica.follow(term);
        replica.memory.voted = Some(node);
        replica.votes.insert(node);
        let last = replica.memory.last();
        for other in (0..self.nodes.len()).filter(|other| *other != node) {
            self.send(node, other, Body::Vote { last });
        }
    }

    fn propose(&mut self, node: Node) {
        let replica = &mut self.nodes[node];
        if replica.leads {
            self.made += 1;
            let entry = (replica.memory.term, self.made);
            replica.memory.log.push(entry);
        }
    }

    fn replicate(&mut self, node: Node) {
        if !self.nodes[node].leads {
            return;
        }
        for other in (0..self.nodes.len()).filter(|other| *other != node) {
            let replica = &self.nodes[node];
            let (from, length) = (replica.matching[other], replica.memory.log.len());
            // A request is bounded, so it may stop short of the end.
            let upto = from + self.roll(length - from + 1);
            self.send_log(node, other, upto);
        }
    }

    fn send_log(&mut self, node: Node, other: Node, upto: usize) {
        let replica = &self.nodes[node];
        let body = Body::Append {
            from: replica.matching[other],
            entries: replica.memory.log[..upto].to_vec(),
            commit: replica.commit,
        };
        self.send(node, other, body);
    }

    /// Wipes a node's disk, unless a majority would then be without its votes.
    fn forget(&mut self, node: Node) {
        let without = self.nodes.iter().filter(|other| other.has_lost_vote());
        let minority = self.nodes.len() - self.majority();
        if self.nodes[node].has_lost_vote() || without.count() >= minority {
            return;
        }
        let phase = match self.rules.inquire {
            true => RecoveryPhase::Inquiring(Round::default()),
            false => RecoveryPhase::CatchingUp(0, None),
        };
        self.restart_empty(node, phase);
    }

    /// Restarts a node without any state, and closes its connections. Messages that it has sent may still arrive.
    fn restart_empty(&mut self, node: Node, phase: RecoveryPhase) {
        let life = self.nodes[node].life + 1;
        self.nodes[node] = Replica::new(self.nodes.len(), phase);
        self.nodes[node].life = life;
        self.messages.retain(|message| message.to != node);
        for message in &mut self.messages {
            message.is_outdated |= message.from == node;
        }
    }

    /// Drops the messages that a node's old connection to `peer` still held. A peer ends it before it uses a new one.
    fn reconnect(&mut self, node: Node, peer: Node) {
        let is_dropped = |it: &Message| it.is_outdated && (it.from, it.to) == (node, peer);
        self.messages.retain(|message| !is_dropped(message));
    }

    /// An inquiring node gets the answer of `other`.
    fn inquire(&mut self, node: Node, other: Node) {
        let RecoveryPhase::Inquiring(mut round) = self.nodes[node].phase.clone() else {
            return;
        };
        if other == node || round.reported.contains_key(&(other as u64)) {
            return;
        }
        let report = match self.nodes[other].has_lost_vote() {
            true => Report::DiskLost,
            false => Report::Term(self.nodes[other].memory.term),
        };
        round.reported.insert(other as u64, report);
        self.reconnect(node, other);
        let others = (0..self.nodes.len()).filter(|other| *other != node);
        let others: Vec<u64> = others.map(|other| other as u64).collect();
        let inquiry = rules::Inquiry {
            others: &others,
            known_lost: match self.rules.ask_again {
                true => &round.known_lost,
                false => &others,
            },
            source: None,
        };
        let replica = &mut self.nodes[node];
        replica.phase = match inquiry.promised_term(|other| round.reported.get(&other).copied()) {
            Ok(term) => {
                (replica.memory.term, replica.memory.voted) = (term, Some(node));
                replica.disk.clone_from(&replica.memory);
                let mut reports = round.reported.values();
                self.overlapped += usize::from(reports.any(|it| *it == Report::DiskLost));
                RecoveryPhase::CatchingUp(0, None)
            }
            Err(NoTerm::Silent(_)) => RecoveryPhase::Inquiring(round),
            Err(NoTerm::NeedsSecondRound(known_lost)) => RecoveryPhase::Inquiring(Round {
                known_lost,
                ..Round::default()
            }),
            Err(NoTerm::MajorityLost) => RecoveryPhase::Inquiring(Round::default()),
        };
    }

    fn recover(&mut self, node: Node) -> Result<(), Violation> {
        match self.nodes[node].phase.clone() {
            RecoveryPhase::Inquiring(_) => {
                for _ in 0..2 {
                    let other = self.roll(self.nodes.len());
                    self.inquire(node, other);
                }
            }
            RecoveryPhase::CatchingUp(reached, None) => {
                let wanted = self.confirmed_length(node);
                self.nodes[node].phase = RecoveryPhase::CatchingUp(reached, wanted);
            }
            RecoveryPhase::CatchingUp(reached, Some(wanted))
                if self.nodes[node].commit >= wanted =>
            {
                let reached = reached + 1;
                if reached >= self.rules.confirmations {
                    self.recovered += 1;
                    let replica = &mut self.nodes[node];
                    self.repairs.finished += usize::from(replica.is_damaged);
                    (replica.is_damaged, replica.remembered_last) = (false, None);
                    replica.phase = RecoveryPhase::Ordinary;
                } else {
                    self.nodes[node].phase = RecoveryPhase::CatchingUp(reached, None);
                }
            }
            RecoveryPhase::CatchingUp(..) | RecoveryPhase::Ordinary => {}
        }
        Ok(())
    }

    /// The read index of some leader that a majority confirms.
    fn confirmed_length(&mut self, asks: Node) -> Option<usize> {
        let leader = self.roll(self.nodes.len());
        let replica = &self.nodes[leader];
        if leader == asks || !replica.leads || replica.commit < replica.began {
            return None;
        }
        let (term, length) = (replica.memory.term, replica.commit);
        let confirms = |other: &&Replica| {
            !matches!(other.phase, RecoveryPhase::Inquiring(_)) && other.memory.term <= term
        };
        let confirming = self.nodes.iter().filter(confirms).count();
        (confirming >= self.majority()).then_some(length)
    }

    fn deliver(&mut self, message: Message) -> Result<(), Violation> {
        let Message {
            from,
            to,
            term,
            life,
            is_outdated,
            body,
        } = message;
        if is_outdated {
            // The receiver still uses the old connection, so nothing that it has sent so far reaches the new process.
            self.messages.retain(|it| (it.from, it.to) != (to, from));
        } else {
            self.reconnect(from, to);
            self.reconnect(to, from);
        }
        if matches!(self.nodes[to].phase, RecoveryPhase::Inquiring(_)) {
            return Ok(());
        }
        let is_answer = matches!(body, Body::Granted | Body::Matches(_) | Body::Conflicts);
        if is_answer && life != self.nodes[to].life {
            return Ok(());
        }
        match body {
            Body::Vote { last } => {
                let may_vote = self.nodes[to].may_vote(self.rules, last);
                let replica = &mut self.nodes[to];
                if !may_vote {
                    return Ok(());
                }
                replica.follow(term);
                let voted = replica.memory.voted;
                let free = voted.is_none_or(|voted| voted == from);
                if term == replica.memory.term && free && last >= replica.memory.last() {
                    self.repairs.votes += usize::from(replica.is_damaged);
                    replica.memory.voted = Some(from);
                    return self.answer(to, from, life, Body::Granted);
                }
                Ok(())
            }
            Body::Granted => {
                let replica = &mut self.nodes[to];
                if term == replica.memory.term && replica.memory.voted == Some(to) {
                    replica.votes.insert(from);
                    return self.lead_if_elected(to);
                }
                Ok(())
            }
            Body::Append {
                from: start,
                entries,
                commit,
            } => {
                let replica = &mut self.nodes[to];
                if term < replica.memory.term || (term == replica.memory.term && replica.leads) {
                    return Ok(());
                }
                replica.follow(term);
                let log = &mut replica.memory.log;
                let fits = log.len() >= start && log[..start] == entries[..start];
                if !fits {
                    return self.answer(to, from, life, Body::Conflicts);
                }
                let same = log.iter().zip(&entries);
                let same = same.take_while(|(ours, theirs)| ours == theirs).count();
                if same < entries.len() {
                    log.truncate(same);
                    log.extend_from_slice(&entries[same..]);
                }
                let length = entries.len();
                let commit = commit.min(length).max(replica.commit);
                self.answer(to, from, life, Body::Matches(length))?;
                self.commit(to, commit)
            }
            Body::Matches(length) => {
                let replica = &self.nodes[to];
                match term == replica.memory.term && replica.leads {
                    true => self.holds(to, from, length),
                    false => Ok(()),
                }
            }
            Body::Conflicts => {
                let replica = &mut self.nodes[to];
                if term == replica.memory.term && replica.leads {
                    replica.matching[from] = 0;
                }
                Ok(())
            }
        }
    }

    /// As leader, counts what a node has on its disk.
    fn holds(&mut self, leader: Node, node: Node, length: usize) -> Result<(), Violation> {
        let majority = self.majority();
        let replica = &mut self.nodes[leader];
        replica.matching[node] = replica.matching[node].max(length);
        let mut lengths = replica.matching.clone();
        lengths.sort_unstable();
        let reached = lengths[lengths.len() - majority];
        let log = &replica.memory.log;
        let own = reached > 0 && log[reached - 1].0 == replica.memory.term;
        match own && reached > replica.commit {
            true => self.commit(leader, reached),
            false => Ok(()),
        }
    }

    /// Leads with the votes of a majority, its own among them, which counts from the disk only.
    fn lead_if_elected(&mut self, node: Node) -> Result<(), Violation> {
        let replica = &self.nodes[node];
        let on_disk = (replica.disk.term, replica.disk.voted) == (replica.memory.term, Some(node));
        let own = replica.votes.contains(&node) && (on_disk || !self.rules.durable_vote);
        let elected = own && !replica.leads && replica.votes.len() >= self.majority();
        match elected {
            true => self.lead(node),
            false => Ok(()),
        }
    }

    fn lead(&mut self, node: Node) -> Result<(), Violation> {
        let count = self.nodes.len();
        let replica = &mut self.nodes[node];
        let term = replica.memory.term;
        if let Some(other) = self.leaders.insert(term, node)
            && other != node
        {
            return Err(Violation::TwoLeaders { other, node, term });
        }
        let log = &replica.memory.log;
        let lost = self.committed.iter().find(|entry| !log.contains(entry));
        if let Some(entry) = lost.filter(|entry| entry.0 < term) {
            return Err(Violation::IncompleteLeader {
                node,
                entry: *entry,
            });
        }
        replica.leads = true;
        replica.matching = vec![0; count];
        self.propose(node);
        self.nodes[node].began = self.nodes[node].memory.log.len();
        Ok(())
    }

    fn commit(&mut self, node: Node, length: usize) -> Result<(), Violation> {
        let replica = &mut self.nodes[node];
        if replica.memory.log.len() < length {
            return Err(Violation::Truncated { node });
        }
        replica.commit = length;
        for (index, entry) in replica.memory.log[..length].iter().enumerate() {
            match self.committed.get(index) {
                Some(known) if known != entry => {
                    return Err(Violation::Diverged {
                        known: *known,
                        entry: *entry,
                        index,
                    });
                }
                Some(_) => {}
                None => self.committed.push(*entry),
            }
        }
        Ok(())
    }
}

/// The combined result of many schedules.
#[derive(Debug, Default)]
struct Explored {
    /// The first violation.
    wrong: Option<String>,
    recovered: usize,
    overlapped: usize,
    committed: usize,
    bereft: usize,
    repairs: damage::Counts,
}

fn explore(rules: Precautions, losses: Losses, schedules: u64) -> Explored {
    let mut explored = Explored::default();
    for seed in 1..=schedules {
        let count = if seed % 3 == 0 { 5 } else { 3 };
        let mut world = World::new(count, rules, seed);
        world.losses = losses;
        for _ in 0..1_000 {
            if let Err(wrong) = world.step() {
                explored.wrong = Some(format!("seed {seed}: {wrong}"));
                return explored;
            }
        }
        explored.recovered += world.recovered;
        explored.overlapped += world.overlapped;
        explored.committed += world.committed.len();
        explored.bereft += world.bereft;
        explored.repairs.add(world.repairs);
    }
    explored
}

#[test]
fn nothing_is_lost_and_no_term_has_two_leaders() {
    let explored = explore(ALL, Losses::Disks, 40_000);
    assert_eq!(explored.wrong, None);
    // Schedules in which nothing happens would prove nothing.
    assert!(explored.recovered > 5_000, "{explored:?}");
    assert!(explored.overlapped > 5_000, "{explored:?}");
    assert!(explored.committed > 200_000, "{explored:?}");
    assert!(explored.bereft > 8_000, "{explored:?}");
}

/// Checks that the same schedules cause a violation without one of the safeguards.
#[track_caller]
fn check_is_seen(without: Precautions) {
    assert!(explore(without, Losses::Disks, 20_000).wrong.is_some());
}

#[test]
fn without_the_inquiry_the_model_sees_it() {
    check_is_seen(Precautions {
        inquire: false,
        ..ALL
    });
}

#[test]
fn without_catching_up_the_model_sees_it() {
    check_is_seen(Precautions {
        confirmations: 0,
        ..ALL
    });
}

#[test]
fn a_candidate_that_leads_by_a_vote_that_it_may_lose_is_seen() {
    check_is_seen(Precautions {
        durable_vote: false,
        ..ALL
    });
}

impl World {
    /// Delivers the messages that match `wanted`, including newly sent ones, until none is left.
    fn deliver_all(&mut self, wanted: impl Fn(&Message) -> bool) -> Result<(), Violation> {
        while let Some(next) = self.messages.iter().position(&wanted) {
            let message = self.messages.swap_remove(next);
            self.deliver(message)?;
        }
        Ok(())
    }

    /// Advances the recovery of `node` until it reaches the given state.
    fn recover_until(&mut self, node: Node, stands: impl Fn(&RecoveryPhase) -> bool) {
        for _ in 0..10_000 {
            if stands(&self.nodes[node].phase) {
                return;
            }
            self.recover(node).unwrap();
        }
        panic!("{:?}", self.nodes[node].phase);
    }
}

/// The schedule for which one confirmation is not enough: between it and the moment in which the
/// leader finds out how short the log has become, the leader commits with a forgotten
/// acknowledgement.
fn commit_with_a_forgotten_acknowledgement(confirmations: usize) -> Result<(), Violation> {
    let rules = Precautions {
        confirmations,
        ..ALL
    };
    let (leader, forgets, holds, candidate, votes) = (0, 1, 2, 3, 4);
    let mut world = led_by(leader, 5, rules)?;
    world.propose(leader);
    world.sync(leader)?;
    world.send_log(leader, forgets, 2);
    world.deliver_all(|_| true)?;
    world.forget(forgets);
    let wants = |phase: &RecoveryPhase| matches!(phase, RecoveryPhase::CatchingUp(0, Some(_)));
    world.recover_until(forgets, wants);

    world.send_log(leader, holds, 2);
    world.deliver_all(|_| true)?;
    assert_eq!(
        world.committed.len(),
        2,
        "with an acknowledgement that is gone"
    );
    world.send_log(leader, forgets, 2);
    world.deliver_all(|_| true)?;
    world.send_log(leader, forgets, 1);
    world.deliver_all(|_| true)?;
    let reached = |phase: &RecoveryPhase| !matches!(phase, RecoveryPhase::CatchingUp(0, _));
    world.recover_until(forgets, reached);

    world.campaign(candidate);
    world.sync(candidate)?;
    world.deliver_all(|message| {
        let ends = [message.from, message.to];
        !ends.contains(&leader) && !ends.contains(&holds) && ends.contains(&candidate)
    })?;
    assert!(world.nodes[votes].memory.voted == Some(candidate));
    Ok(())
}

#[test]
fn one_confirmation_is_not_enough() {
    let wrong = commit_with_a_forgotten_acknowledgement(1);
    assert!(matches!(wrong, Err(Violation::IncompleteLeader { .. })));
    assert_eq!(
        commit_with_a_forgotten_acknowledgement(rules::CONFIRMATIONS),
        Ok(())
    );
}

/// `count` nodes, of which `leader` leads term 1 and all hold its first entry.
fn led_by(leader: Node, count: usize, rules: Precautions) -> Result<World, Violation> {
    let mut world = World::new(count, rules, 1);
    world.campaign(leader);
    world.sync(leader)?;
    world.deliver_all(|_| true)?;
    world.sync(leader)?;
    for _ in 0..2 {
        for other in (0..count).filter(|other| *other != leader) {
            world.send_log(leader, other, 1);
        }
        world.deliver_all(|_| true)?;
    }
    Ok(world)
}

impl World {
    /// Lets `node` inquire and catch up with `leader` as far as it can.
    fn recover_from(&mut self, node: Node, leader: Node) -> Result<(), Violation> {
        for _ in 0..200 {
            self.recover(node)?;
            self.send_log(leader, node, self.nodes[leader].memory.log.len());
            self.deliver_all(|message| message.from == node || message.to == node)?;
        }
        Ok(())
    }
}

#[test]
fn two_lost_disks_of_five_recover() -> Result<(), Violation> {
    let mut world = led_by(0, 5, ALL)?;
    world.forget(1);
    world.forget(2);
    for node in [1, 2] {
        world.recover_from(node, 0)?;
        assert_eq!(world.nodes[node].phase, RecoveryPhase::Ordinary);
        assert_eq!(world.nodes[node].memory.log, world.committed);
    }
    Ok(())
}

/// The schedule for which one round is not enough: a candidate wins with a forgotten vote after the intact voters
/// have answered, and loses its own disk before it answers.
fn win_and_forget_during_an_inquiry(ask_again: bool) -> Result<(), Violation> {
    let (winner, voter, witness, leader, rival) = (0, 1, 2, 3, 4);
    let mut world = led_by(leader, 5, Precautions { ask_again, ..ALL })?;
    world.campaign(winner);
    world.sync(winner)?;
    world.deliver_all(|message| [voter, winner].contains(&message.to))?;
    world.forget(voter);
    for intact in [witness, leader, rival] {
        world.inquire(voter, intact);
    }
    world.deliver_all(|message| [witness, winner].contains(&message.to))?;
    assert!(world.nodes[winner].leads);
    world.forget(winner);
    world.messages.clear();
    world.inquire(voter, winner);
    world.recover_from(voter, leader)?;
    world.campaign(rival);
    world.sync(rival)?;
    world.deliver_all(|_| true)
}

#[test]
fn terms_from_before_a_reported_loss_are_not_enough() {
    let wrong = win_and_forget_during_an_inquiry(false);
    assert!(matches!(wrong, Err(Violation::TwoLeaders { .. })));
    assert_eq!(win_and_forget_during_an_inquiry(true), Ok(()));
}
