//! Turns a procedure into steps, and adds an operator's mistakes. A plan depends only on its arguments.

use std::time::Duration;

use super::history::Backup;
use crate::rng::Rng;

/// The replication factor, and therefore the smallest cluster.
const NODES_MIN: usize = 3;
/// Fewer than the nodes, so that mistakes cannot start all of them empty. That would be a valid new cluster.
const MISTAKES_MAX: u64 = 2;
/// An interruption comes within 4 ms, doubled up to this many times, so it hits both fast and slow commands.
const DELAY_DOUBLINGS_MAX: u64 = 8;

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
#[value(rename_all = "snake_case")]
pub enum Procedure {
    Backup,
    PruneDamaged,
    Restore,
    RestoreAgain,
    RestoreOne,
    RestoreRolling,
    RestoreMixed,
    Recover,
    Rejoin,
    Add,
    Remove,
    Restart,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    Start(u64),
    Stop(u64),
    Kill(u64),
    /// Kills the node and empties its data directory.
    Wipe(u64),
    /// Gives the running nodes a few seconds to become ready.
    Wait,
    Backup {
        full: bool,
    },
    /// Flips a bit in the newest backup.
    Damage {
        seed: u64,
    },
    Prune {
        keep: u64,
    },
    Restore(u64, Backup),
    Recover(u64),
    RecoverChannels(u64),
    Rejoin {
        node: u64,
        delete: bool,
    },
    Add(u64),
    Remove(u64),
    Rebalance,
    Resume,
}

impl Step {
    pub fn rejoin(node: u64) -> Self {
        Self::Rejoin {
            node,
            delete: false,
        }
    }

    fn starts_process(self) -> bool {
        !matches!(
            self,
            Self::Stop(_) | Self::Kill(_) | Self::Wipe(_) | Self::Wait | Self::Damage { .. }
        )
    }
}

/// A step, and the time after which its process is killed.
pub type Attempt = (Step, Option<Duration>);

pub struct Situation {
    pub members: Vec<u64>,
    /// The id for a new node.
    pub spare: u64,
    /// Two intact backups, if the procedure restores.
    pub backups: Vec<Backup>,
}

impl Procedure {
    pub fn restores(self) -> bool {
        matches!(
            self,
            Self::Restore
                | Self::RestoreAgain
                | Self::RestoreOne
                | Self::RestoreRolling
                | Self::RestoreMixed
        )
    }

    pub fn steps(self, situation: &Situation, rng: &mut Rng) -> Vec<Step> {
        let Situation {
            members,
            spare,
            backups,
        } = situation;
        let nodes = rng.shuffled(members);
        let (first, majority) = (nodes[0], nodes.len() / 2 + 1);
        let stop = *rng.pick(&[Step::Stop, Step::Kill]);
        let restore = |node| [Step::Wipe(node), Step::Restore(node, backups[0])];
        let replace = |node| {
            [
                Step::Wipe(node),
                Step::Restore(node, backups[0]),
                Step::Start(node),
            ]
        };
        let stop_all = each(&rng.shuffled(members), |node| [stop(node)]);
        let start =
            |nodes: &[u64]| [each(nodes, |node| [Step::Start(node)]), vec![Step::Wait]].concat();
        let (full, increment) = (Step::Backup { full: true }, Step::Backup { full: false });
        let prune = Step::Prune {
            keep: 1 + rng.below(2),
        };
        match self {
            Self::Backup => vec![
                increment,
                stop(first),
                *rng.pick(&[full, increment]),
                prune,
                Step::Start(first),
                increment,
            ],
            Self::PruneDamaged => {
                let damage = Step::Damage {
                    seed: rng.next_u64(),
                };
                vec![
                    full,
                    *rng.pick(&[full, full, increment]),
                    damage,
                    increment,
                    prune,
                    increment,
                    prune,
                ]
            }
            Self::Restore => [
                stop_all,
                each(&nodes, restore),
                start(&nodes),
                vec![Step::Resume],
            ]
            .concat(),
            // Two majorities start in turn, and share only the node that is restored twice.
            Self::RestoreAgain => [
                each(&nodes, restore),
                start(&nodes[..majority]),
                each(&nodes[..majority], |node| [stop(node)]),
                replace(first).to_vec(),
                start(&nodes[majority..]),
            ]
            .concat(),
            Self::RestoreOne => replace(first).to_vec(),
            Self::RestoreRolling => each(&nodes, replace),
            Self::RestoreMixed => {
                let (odd, rest) = nodes.split_at(count(majority, rng));
                let other = each(odd, |node| {
                    [Step::Wipe(node), Step::Restore(node, backups[1])]
                });
                [other, each(rest, restore), start(&rng.shuffled(members))].concat()
            }
            Self::Recover => {
                let lost = *rng.pick(&[majority - 1, majority, majority]);
                let wipes = each(&nodes[1..=lost], |node| [Step::Wipe(node)]);
                let mut starts = each(&rng.shuffled(&nodes[1..]), |node| {
                    [Step::rejoin(node), Step::Start(node)]
                });
                starts.insert(*rng.pick(&[0, starts.len()]), Step::Start(first));
                [stop_all, wipes, vec![Step::Recover(first)], starts].concat()
            }
            Self::Rejoin => {
                let (lose, most) =
                    *rng.pick(&[(stop, nodes.len() - majority), (Step::Wipe, majority)]);
                let (lost, delete) = (&nodes[..count(most, rng)], rng.below(3) == 0);
                each(lost, |node| {
                    [lose(node), Step::Rejoin { node, delete }, Step::Start(node)]
                })
            }
            Self::Add => vec![
                Step::Add(*spare),
                Step::Start(*spare),
                Step::Wait,
                Step::Rebalance,
                stop(first),
            ],
            Self::Remove => {
                let mut steps = Vec::new();
                if nodes.len() == NODES_MIN {
                    steps.extend([Step::Add(*spare), Step::Start(*spare), Step::Wait]);
                }
                steps.extend(rng.shuffled(&[Step::Remove(first), stop(nodes[1])]));
                steps.extend((rng.below(2) == 0).then_some(stop(first)));
                steps
            }
            Self::Restart => [stop_all, start(&nodes[..count(nodes.len(), rng)])].concat(),
        }
    }
}

/// Repeats, interrupts, swaps or omits some steps.
pub fn with_mistakes(steps: &[Step], rng: &mut Rng) -> Vec<Attempt> {
    let mut plan: Vec<Attempt> = steps.iter().map(|step| (*step, None)).collect();
    for _ in 0..rng.below(MISTAKES_MAX + 1) {
        let at = count(plan.len(), rng) - 1;
        let next_process = (at..plan.len()).find(|it| plan[*it].0.starts_process());
        let delay_ms_max = 4 << rng.below(DELAY_DOUBLINGS_MAX + 1);
        let delay = Some(Duration::from_millis(rng.below(delay_ms_max)));
        match (rng.below(6), next_process) {
            (0, Some(at)) => plan[at].1 = delay,
            (1, Some(at)) => plan.insert(at, (plan[at].0, delay)),
            (2, Some(at)) => plan.insert(at, plan[at]),
            (3, _) if at > 0 => plan.swap(at - 1, at),
            (4, _) => {
                plan.remove(at);
            }
            _ => plan.insert(at + count(plan.len() - at, rng), plan[at]),
        }
    }
    plan
}

pub fn each<const N: usize>(nodes: &[u64], steps: impl Fn(u64) -> [Step; N]) -> Vec<Step> {
    nodes.iter().copied().flat_map(steps).collect()
}

/// Returns a number from 1 to `most`.
fn count(most: usize, rng: &mut Rng) -> usize {
    1 + rng.below(most as u64) as usize
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::ValueEnum;

    #[test]
    fn the_seed_determines_the_plan_at_every_size() {
        for seed in 0..200 {
            let situation = Situation {
                members: (1..=3 + seed % 4).collect(),
                spare: 9,
                backups: [1, 2].map(|number| Backup { target: 0, number }).to_vec(),
            };
            for procedure in Procedure::value_variants() {
                let plan =
                    |mut rng| with_mistakes(&procedure.steps(&situation, &mut rng), &mut rng);
                assert_eq!(plan(Rng::new(seed)), plan(Rng::new(seed)));
            }
        }
    }
}
