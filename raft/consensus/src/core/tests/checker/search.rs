//! Visits every state that an instance can reach, depth first.

use std::collections::HashSet;
use std::fmt;
use std::hash::BuildHasher;

use accord_types::NodeId;

use super::instance::Budget;
use super::instance::Cost;
use super::instance::Fault;
use super::instance::Instance;
use super::invariants::History;
use super::invariants::Invariant;
use super::invariants::check_convergence;
use super::memo::Input;
use super::memo::Memo;
use super::message::Body;
use super::node::Node;
use super::node::Step;
use super::node_set::PerNode;
use super::numbered::Mixed;
use super::read::StaleRead;
use super::shell::Shell;

/// A schedule that breaks an invariant.
pub struct Counterexample {
    pub invariant: Invariant,
    /// The last one first.
    moves: Vec<String>,
}

/// Returns the number of states.
pub fn search(instance: &Instance) -> Result<usize, Counterexample> {
    let mut memo = Memo::default();
    let bootstrap = |id| memo.add_node(Shell::bootstrap(id, instance), instance);
    let nodes = instance.nodes().iter().map(bootstrap).collect();
    let empty = memo.histories.number(History::default());
    let history = memo.check(empty, nodes).unwrap();
    let mut search = Search {
        instance,
        memo,
        seen: HashSet::default(),
    };
    let mut world = World {
        nodes,
        network: Vec::new(),
        history,
        read: None,
        budget: instance.budget,
    };
    search.run_script(&mut world);
    search.visit(&world).map_err(|mut found| {
        let script = instance.script.iter().rev();
        let script = script.map(|(node, step)| format!("node {node}: {step:?} (script)"));
        found.moves.extend(script);
        found
    })?;
    Ok(search.seen.len())
}

/// In the numbers of the [`Memo`].
#[derive(Clone, Hash)]
struct World {
    nodes: PerNode,
    /// Sorted by link, and within a link by age.
    network: Vec<u32>,
    history: u32,
    read: Option<StaleRead>,
    budget: Budget,
}

#[derive(Clone, Copy)]
enum Move {
    Node(NodeId, Step),
    /// With the message's place in the network.
    Network(Fate, usize),
    /// A read starts, or one more voter confirms it.
    Read(StaleRead),
}

#[derive(Clone, Copy, Debug)]
enum Fate {
    Arrives,
    /// And a copy stays on its way.
    ArrivesTwice,
    IsLost,
    /// The call fails, and the request stays on its way.
    TimesOut,
}

struct Search<'a> {
    instance: &'a Instance,
    memo: Memo,
    /// Hashes of states: among ten million, two are taken for one with a chance of 3 in a million.
    seen: HashSet<u64, Mixed>,
}

impl Search<'_> {
    fn run_script(&mut self, world: &mut World) {
        for &(node, step) in &self.instance.script {
            let mut is_possible = false;
            self.list_moves(world, |next, _| {
                is_possible |= matches!(next, Move::Node(by, it) if (by, it) == (node, step));
            });
            assert!(is_possible, "node {node} cannot take the scripted {step:?}");
            let made = self.make(Move::Node(node, step), world);
            made.expect("a script keeps the invariants");
        }
    }

    fn visit(&mut self, world: &World) -> Result<(), Counterexample> {
        if !self.seen.insert(Mixed::default().hash_one(world)) || self.is_past_the_core(world) {
            return Ok(());
        }
        for (next, budget) in self.moves(world) {
            let mut after = World {
                budget,
                ..world.clone()
            };
            let visited = match self.make(next, &mut after) {
                Ok(()) => self.visit(&after),
                Err(invariant) => Err(Counterexample {
                    invariant,
                    moves: Vec::new(),
                }),
            };
            if let Err(mut found) = visited {
                found.moves.push(match next {
                    Move::Node(node, step) => format!("node {node}: {step:?}"),
                    Move::Network(fate, place) => {
                        format!("{fate:?}: {:?}", self.memo.messages[world.network[place]])
                    }
                    Move::Read(read) => format!("{read:?}"),
                });
                return Err(found);
            }
        }
        Ok(())
    }

    /// Whether only the model of full Raft is left: no core runs, none can be opened, and no request of one is on its way.
    /// Reads are checked under full Raft too.
    fn is_past_the_core(&self, world: &World) -> bool {
        let has_fallen_back = |node| self.memo.nodes[node].core().is_none();
        !world.budget.may_reopen()
            && !self.instance.has_reads
            && world.network.is_empty()
            && world.nodes.iter().all(has_fallen_back)
    }

    fn moves(&self, world: &World) -> Vec<(Move, Budget)> {
        let mut moves = Vec::with_capacity(16);
        self.list_moves(world, |next, cost| {
            if let Some(budget) = self.instance.pay(world.budget, cost) {
                moves.push((next, budget));
            }
        });
        moves
    }

    /// Passes every possible move to `add`, whatever it costs.
    fn list_moves(&self, world: &World, mut add: impl FnMut(Move, Cost)) {
        let mut link = None;
        for (place, message) in world.network.iter().enumerate() {
            let message = &self.memo.messages[*message];
            let mut add = |fate, cost| add(Move::Network(fate, place), cost);
            if link.replace(message.link()) == Some(message.link()) {
                add(Fate::Arrives, Cost::Fault(Fault::Reordering));
                continue;
            }
            add(Fate::Arrives, Cost::Free);
            add(Fate::IsLost, Cost::Fault(Fault::Loss));
            if !matches!(message.body, Body::Answer(..)) {
                add(Fate::TimesOut, Cost::Fault(Fault::Loss));
                add(Fate::ArrivesTwice, Cost::Fault(Fault::Duplicate));
            }
        }
        for number in world.nodes.iter() {
            let node = &self.memo.nodes[number];
            if let Some(read) = self.advance_read(world, node) {
                add(Move::Read(read), Cost::Free);
            }
            let mut add = |step, cost| add(Move::Node(node.id, step), cost);
            if node.leads() {
                add(Step::Propose(world.budget.entries), Cost::Entry);
            }
            if let Some(core) = node.core().filter(|_| node.leads()) {
                for &other in core.voters().iter().filter(|other| **other != node.id) {
                    add(
                        Step::ProposeWithout(world.budget.entries, other),
                        Cost::EntryWith(Fault::Lag),
                    );
                }
            }
            for &node in node.detached() {
                let last = self.memo.nodes[world.nodes.get(node)].disk.visible().last();
                add(Step::Readmit { node, last }, Cost::Free);
            }
            for (step, cost) in self.memo.steps(number) {
                add(*step, *cost);
            }
        }
    }

    fn advance_read(&self, world: &World, node: &Node) -> Option<StaleRead> {
        match world.read {
            _ if !self.instance.has_reads => None,
            Some(read) => read.ask(node),
            None => StaleRead::start(node, self.memo.histories[world.history].commit_index()),
        }
    }

    fn make(&mut self, next: Move, world: &mut World) -> Result<(), Invariant> {
        match next {
            Move::Node(node, step) => self.run(node, Input::Step(step), world)?,
            Move::Network(fate, place) => self.befall(fate, place, world)?,
            Move::Read(read) => world.read.insert(read).check(self.instance.bug)?,
        }
        self.forget_dead_messages(world);
        match world.network.is_empty() {
            true => check_convergence(world.nodes.iter().map(|node| &self.memo.nodes[node])),
            false => Ok(()),
        }
    }

    /// Makes one of states that differ only in calls of a program that has ended, or in requests that can have no effect.
    fn forget_dead_messages(&mut self, world: &mut World) {
        let (nodes, messages) = (&self.memo.nodes, &mut self.memo.messages);
        let node = |id| &nodes[world.nodes.get(id)];
        world.network.retain_mut(|number| {
            if let Some(call) = messages[*number].call() {
                if node(call.caller).waits_for(call) {
                    return true;
                }
                let Some(request) = messages[*number].orphaned() else {
                    return false;
                };
                *number = messages.number(request);
            }
            world.budget.may_reopen()
                || !node(messages[*number].to).ignores(&messages[*number].body)
        });
    }

    fn befall(&mut self, fate: Fate, place: usize, world: &mut World) -> Result<(), Invariant> {
        let messages = &mut self.memo.messages;
        let number = world.network.remove(place);
        if let Fate::ArrivesTwice | Fate::TimesOut = fate {
            let copy = messages[number].orphaned().unwrap();
            world.network.insert(place, messages.number(copy));
        }
        let arriving = match fate {
            Fate::Arrives | Fate::ArrivesTwice => Some(number),
            Fate::IsLost | Fate::TimesOut => messages[number].lost().map(|it| messages.number(it)),
        };
        match (arriving, fate) {
            (None, _) => Ok(()),
            // The caller may notice a loss much later.
            (Some(failure), Fate::IsLost) => self.send(failure, world),
            (Some(message), _) => self.run(
                self.memo.messages[message].to,
                Input::Message(message),
                world,
            ),
        }
    }

    fn run(&mut self, node: NodeId, input: Input, world: &mut World) -> Result<(), Invariant> {
        let (after, sent) = self.memo.run(world.nodes.get(node), input, self.instance)?;
        world.nodes.set(node, after);
        world.history = self.memo.check(world.history, world.nodes)?;
        sent.iter()
            .try_for_each(|message| self.send(*message, world))
    }

    fn send(&mut self, number: u32, world: &mut World) -> Result<(), Invariant> {
        let message = &self.memo.messages[number];
        let is_prompt = match message.body {
            Body::FullRaft(_) => true,
            Body::Answer(call, _) => {
                !self.instance.has_late_answers
                    && self.memo.nodes[world.nodes.get(message.to)].waits_for(call)
            }
            Body::Append(..) | Body::Vote(..) => false,
        };
        if is_prompt {
            return self.run(message.to, Input::Message(number), world);
        }
        let place = world
            .network
            .partition_point(|it| self.memo.messages[*it].link() <= message.link());
        world.network.insert(place, number);
        Ok(())
    }
}

impl fmt::Display for Counterexample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{:?} is broken after", self.invariant)?;
        self.moves
            .iter()
            .rev()
            .try_for_each(|made| writeln!(f, "  {made}"))
    }
}
