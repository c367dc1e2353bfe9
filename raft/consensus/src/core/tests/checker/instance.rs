//! The bounds of a search. Within them every order of steps is tried; delays cost nothing.

use super::node_set::NodeSet;
use super::planted::Bug;
use super::script;
use super::script::Script;

#[derive(Clone, Debug)]
pub struct Instance {
    /// The voters at the bootstrap.
    pub voters: NodeSet,
    /// The voters after the membership change. Equals `voters` if there is none.
    pub target: NodeSet,
    /// The steps before the search.
    pub script: Script,
    pub budget: Budget,
    /// The highest term.
    pub terms: u64,
    /// What the budget of faults may be spent on.
    pub kinds: Vec<Fault>,
    /// Whether every deferred task and every write of rows is a step of its own, and the writer may find the replica
    /// locked. Else they follow their cause at once, and of the two timers only the lull ends.
    pub has_late_tasks: bool,
    /// Whether answers take their time, and so does the lull. Else only requests and disks do, which leaves far fewer
    /// states.
    pub has_late_answers: bool,
    pub has_reads: bool,
    pub bug: Option<Bug>,
}

/// How many of these a schedule may have yet.
#[derive(Clone, Copy, Debug, Default, Hash)]
pub struct Budget {
    /// Proposals; the blank entries of new leaders come on top.
    pub entries: u8,
    /// Campaigns of either kind; those of restarted leaders come on top.
    pub elections: u8,
    pub faults: u8,
    /// Returns of single replicas from full Raft to the fast path.
    pub returns: u8,
}

impl Budget {
    /// Whether a replica on full Raft can still reach the fast path.
    pub fn may_reopen(self) -> bool {
        self.faults > 0 || self.returns > 0
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// A call fails, and its request is lost or still arrives.
    Loss,
    /// A message overtakes others on its link.
    Reordering,
    Duplicate,
    Crash,
    /// One that the core has not asked for.
    FallBack,
    /// At any moment, which is more than the product does.
    Hibernation,
    /// A follower is re-admitted by an end that its log no longer has.
    StaleEnd,
    /// A follower is left behind at a proposal, and catches up from the log.
    Lag,
    /// Full Raft sends only a prefix of its log.
    PartialAppend,
}

const FAULTS: [(&str, Fault); 9] = [
    ("loss", Fault::Loss),
    ("reordering", Fault::Reordering),
    ("duplicate", Fault::Duplicate),
    ("crash", Fault::Crash),
    ("fall_back", Fault::FallBack),
    ("hibernation", Fault::Hibernation),
    ("stale_end", Fault::StaleEnd),
    ("lag", Fault::Lag),
    ("partial_append", Fault::PartialAppend),
];

#[derive(Clone, Copy, Debug)]
pub enum Cost {
    Free,
    Entry,
    Election,
    Return,
    Fault(Fault),
    EntryWith(Fault),
}

impl Instance {
    /// Such as `entries=2 elections=1 terms=3 faults=2 crash loss late_tasks`. Faults are of all kinds if none is named.
    pub fn parse(text: &str) -> Instance {
        let mut instance = Instance {
            voters: NodeSet::of(1..=3),
            target: NodeSet::EMPTY,
            script: Script::new(),
            budget: Budget::default(),
            terms: 3,
            kinds: Vec::new(),
            has_late_tasks: false,
            has_late_answers: false,
            has_reads: false,
            bug: None,
        };
        let mut starts_joint = false;
        for setting in text.split_whitespace() {
            let number = setting
                .split_once('=')
                .map(|(name, value)| (name, value.parse::<u8>()));
            let fault = FAULTS.iter().find(|(name, _)| *name == setting);
            match (number, fault) {
                (Some(("entries", Ok(count))), _) => instance.budget.entries = count,
                (Some(("elections", Ok(count))), _) => instance.budget.elections = count,
                (Some(("faults", Ok(count))), _) => instance.budget.faults = count,
                (Some(("returns", Ok(count))), _) => instance.budget.returns = count,
                (Some(("terms", Ok(count))), _) => instance.terms = count.into(),
                (Some(("voters", Ok(count))), _) => instance.voters = NodeSet::of(1..=count.into()),
                (Some(("target", _)), _) => {
                    let ids = setting.split(['=', ',']).skip(1);
                    let ids = ids.map(|id| id.parse().expect("`target` lists node ids"));
                    instance.target = NodeSet::of(ids);
                }
                (_, Some((_, fault))) => instance.kinds.push(*fault),
                _ if setting == "late_tasks" => instance.has_late_tasks = true,
                _ if setting == "late_answers" => instance.has_late_answers = true,
                _ if setting == "reads" => instance.has_reads = true,
                _ if setting == "joint" => starts_joint = true,
                _ if setting == "fallen_back" => instance.script = script::fallen_back(),
                _ if setting == "figure_8" => {
                    instance.voters = NodeSet::of(1..=5);
                    instance.script = script::figure_8();
                }
                _ => panic!("`{setting}` is no setting of an instance: see jepsen-tests/README.md"),
            }
        }
        if instance.kinds.is_empty() {
            instance.kinds = FAULTS.map(|(_, fault)| fault).to_vec();
        }
        if instance.target == NodeSet::EMPTY {
            instance.target = instance.voters;
        }
        if starts_joint {
            instance.script = script::joint(instance.voters, instance.target);
        }
        instance
    }

    pub fn has_crashes(&self) -> bool {
        self.budget.faults > 0 && self.kinds.contains(&Fault::Crash)
    }

    /// Returns all nodes, from 1 to the highest id in the instance.
    pub fn nodes(&self) -> NodeSet {
        NodeSet::of(1..=self.voters.union(self.target).iter().max().unwrap())
    }

    /// What is left of a budget after a step; none if the step is out of bounds.
    pub fn pay(&self, mut budget: Budget, cost: Cost) -> Option<Budget> {
        match cost {
            Cost::Free => {}
            Cost::Entry => budget.entries = budget.entries.checked_sub(1)?,
            Cost::EntryWith(fault) => {
                budget = self.pay(self.pay(budget, Cost::Entry)?, Cost::Fault(fault))?;
            }
            Cost::Election => budget.elections = budget.elections.checked_sub(1)?,
            Cost::Return => budget.returns = budget.returns.checked_sub(1)?,
            Cost::Fault(fault) => {
                budget.faults = budget
                    .faults
                    .checked_sub(1)
                    .filter(|_| self.kinds.contains(&fault))?
            }
        }
        Some(budget)
    }
}
