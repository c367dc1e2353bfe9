//! Extends the model to replicas whose log is damaged.
//!
//! A replica that cannot read a part of its log discards all of it. What else it can read decides how it recovers:
//!
//! | readable | recovery |
//! |---|---|
//! | Nothing | As after a lost disk. |
//! | Its vote | It skips the inquiry, and reports its term. It neither votes nor campaigns until it has caught up. |
//! | Its vote and its last entry's id | The same, but it votes for a candidate whose log reaches that id. |
//!
//! Safety needs no limit on the number of replicas that keep their votes, so the schedules damage majorities too.

use super::ALL;
use super::Losses;
use super::Node;
use super::Precautions;
use super::RecoveryPhase;
use super::Violation;
use super::World;
use super::explore;
use super::led_by;

/// Whether a damaged replica can read the id of its last entry.
#[derive(Clone, Copy, PartialEq)]
enum LogEnd {
    Known,
    Unknown,
}

/// How often the schedules reached the cases that matter.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Counts {
    pub(super) finished: usize,
    /// Votes that damaged replicas granted.
    pub(super) votes: usize,
    /// Damage to a replica that was still recovering.
    repeated: usize,
    /// Damage that left fewer than a majority intact.
    to_majority: usize,
}

impl Counts {
    pub(super) fn add(&mut self, other: Counts) {
        self.finished += other.finished;
        self.votes += other.votes;
        self.repeated += other.repeated;
        self.to_majority += other.to_majority;
    }
}

impl World {
    /// Makes a node lose its disk or its log, unless it is the last intact one.
    pub(super) fn lose_data(&mut self, node: Node) {
        let is_intact = self.nodes[node].phase == RecoveryPhase::Ordinary;
        let intact = self.intact();
        // A group without an intact majority often stops for good, and the rest of its schedule then proves nothing.
        let is_spared = intact <= self.majority() && self.roll(4) > 0;
        if is_spared || (is_intact && intact == 1) {
            return;
        }
        match self.roll(4) {
            0 => self.forget(node),
            1 => self.damage(node, LogEnd::Unknown),
            _ => self.damage(node, LogEnd::Known),
        }
    }

    fn intact(&self) -> usize {
        let phases = self.nodes.iter().map(|replica| &replica.phase);
        phases.filter(|it| **it == RecoveryPhase::Ordinary).count()
    }

    /// Restarts a node with its durable vote and an empty log.
    fn damage(&mut self, node: Node, end: LogEnd) {
        let old = self.nodes[node].clone();
        let earlier_last = match old.phase {
            // It has neither a log nor a vote yet.
            RecoveryPhase::Inquiring(_) => return self.crash(node),
            RecoveryPhase::CatchingUp(..) if self.rules.remember_earlier_loss => {
                old.remembered_last
            }
            RecoveryPhase::CatchingUp(..) | RecoveryPhase::Ordinary => Some(None),
        };
        let present_last = (end == LogEnd::Known).then(|| old.disk.last());
        self.restart_empty(node, RecoveryPhase::CatchingUp(0, None));
        let replica = &mut self.nodes[node];
        (replica.disk.term, replica.disk.voted) = (old.disk.term, old.disk.voted);
        replica.memory.clone_from(&replica.disk);
        replica.is_damaged = true;
        replica.remembered_last = earlier_last.zip(present_last).map(|(a, b)| a.max(b));
        self.repairs.repeated += usize::from(old.phase != RecoveryPhase::Ordinary);
        self.repairs.to_majority += usize::from(self.intact() < self.majority());
    }

    /// Lets `candidate` campaign with all messages delivered. Returns whether it leads.
    fn elect(&mut self, candidate: Node) -> Result<bool, Violation> {
        self.campaign(candidate);
        self.sync(candidate)?;
        self.deliver_all(|_| true)?;
        Ok(self.nodes[candidate].leads)
    }
}

/// The nodes of `three_with_a_lagging_replica`.
const LEADER: Node = 0;
const CURRENT: Node = 1;
const LAGGING: Node = 2;

/// Three nodes that have committed two entries. `LAGGING` lacks the second.
fn three_with_a_lagging_replica(rules: Precautions) -> Result<World, Violation> {
    let mut world = led_by(LEADER, 3, rules)?;
    world.propose(LEADER);
    world.sync(LEADER)?;
    world.send_log(LEADER, CURRENT, 2);
    world.deliver_all(|_| true)?;
    assert_eq!(world.committed.len(), 2);
    Ok(world)
}

#[test]
fn damage_and_lost_disks_lose_nothing() {
    let explored = explore(ALL, Losses::DisksAndLogs, 30_000);
    assert_eq!(explored.wrong, None);
    let repairs = explored.repairs;
    // Schedules in which nothing happens would prove nothing.
    assert!(repairs.finished > 5_000, "{explored:?}");
    assert!(repairs.votes > 5_000, "{explored:?}");
    assert!(repairs.repeated > 5_000, "{explored:?}");
    assert!(repairs.to_majority > 5_000, "{explored:?}");
    assert!(
        explored.recovered > repairs.finished + 1_000,
        "{explored:?}"
    );
    assert!(explored.committed > 100_000, "{explored:?}");
}

#[test]
fn one_intact_replica_of_three_repairs_the_others() -> Result<(), Violation> {
    // One vote is enough, so one of the two may know nothing about its log.
    for end in [LogEnd::Known, LogEnd::Unknown] {
        let mut world = three_with_a_lagging_replica(ALL)?;
        let committed = world.committed.clone();
        world.damage(LEADER, end);
        world.damage(LAGGING, LogEnd::Known);
        assert!(world.elect(CURRENT)?);
        world.sync(CURRENT)?;
        for node in [LEADER, LAGGING] {
            world.recover_from(node, CURRENT)?;
            assert_eq!(world.nodes[node].phase, RecoveryPhase::Ordinary);
            assert_eq!(world.nodes[node].memory.log, world.committed);
        }
        assert!(world.committed.starts_with(&committed));
    }
    Ok(())
}

#[test]
fn an_intact_leader_repairs_two_replicas_that_cannot_vote() -> Result<(), Violation> {
    let mut world = three_with_a_lagging_replica(ALL)?;
    world.damage(CURRENT, LogEnd::Unknown);
    world.damage(LAGGING, LogEnd::Unknown);
    for node in [CURRENT, LAGGING] {
        world.recover_from(node, LEADER)?;
        assert_eq!(world.nodes[node].phase, RecoveryPhase::Ordinary);
        assert_eq!(world.nodes[node].memory.log, world.committed);
    }
    Ok(())
}

#[test]
fn a_group_waits_if_its_only_intact_replica_lags() -> Result<(), Violation> {
    let mut world = three_with_a_lagging_replica(ALL)?;
    world.damage(LEADER, LogEnd::Known);
    world.damage(CURRENT, LogEnd::Known);
    for candidate in [LAGGING, LEADER, CURRENT] {
        assert!(!world.elect(candidate)?);
    }
    Ok(())
}

/// Checks that the faulty rules elect the lagging replica after `lose`, that the correct ones do not, and that
/// random schedules find the bug too.
#[track_caller]
fn check_is_caught(faulty: Precautions, lose: impl Fn(&mut World)) {
    let elect_lagging = |rules| {
        let mut world = three_with_a_lagging_replica(rules)?;
        lose(&mut world);
        world.elect(LAGGING)
    };
    let wrong = elect_lagging(faulty);
    assert!(matches!(wrong, Err(Violation::IncompleteLeader { .. })));
    assert_eq!(elect_lagging(ALL), Ok(false));
    assert!(
        explore(faulty, Losses::DisksAndLogs, 30_000)
            .wrong
            .is_some()
    );
}

#[test]
fn a_replica_that_votes_too_early_is_caught() {
    let faulty = Precautions {
        abstain: false,
        ..ALL
    };
    check_is_caught(faulty, |world| world.damage(CURRENT, LogEnd::Unknown));
}

#[test]
fn a_replica_that_compares_only_with_its_emptied_log_is_caught() {
    let faulty = Precautions {
        compare_with_lost_log: false,
        ..ALL
    };
    check_is_caught(faulty, |world| world.damage(CURRENT, LogEnd::Known));
}

#[test]
fn a_replica_that_forgets_an_earlier_loss_is_caught() {
    let faulty = Precautions {
        remember_earlier_loss: false,
        ..ALL
    };
    for first in [LogEnd::Known, LogEnd::Unknown] {
        check_is_caught(faulty, |world| {
            world.damage(CURRENT, first);
            world.damage(CURRENT, LogEnd::Known);
        });
    }
    check_is_caught(faulty, |world| {
        world.forget(CURRENT);
        world.recover_until(CURRENT, |it| matches!(it, RecoveryPhase::CatchingUp(..)));
        world.damage(CURRENT, LogEnd::Known);
    });
}
