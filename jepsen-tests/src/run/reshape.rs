//! An episode that follows a script of membership changes instead of a plan of faults.
//!
//! The episode's clients and checker cover safety. A step that fails is a breach of contract, and ends the script.

use std::path::PathBuf;
use std::time::Duration;

use super::Say;
use super::upgrade::{Failure, finalize};
use crate::history::{Bite, FaultRecord, Nanos};
use crate::nemesis::FaultKind;
use crate::wait::moment;
use crate::workload::context::Context;
use crate::workload::names::duration_text;
use crate::world::World;

/// The size of the cluster after the fixed part of the script.
pub const NODES_AFTER_SCRIPT: u64 = 3;
const STOPS_WITHIN: Duration = Duration::from_secs(30);

/// The fixed part. It begins with node 1 and one replica, and ends with the nodes 5, 6 and 7.
const SCRIPT: [Step; 18] = [
    Step::Add,
    Step::Add,
    Step::Replication(3),
    Step::Add,
    Step::Add,
    Step::Replication(5),
    Step::Replication(3),
    Step::Rebalance,
    Step::Remove(1),
    Step::Remove(2),
    Step::Add,
    Step::Remove(3),
    Step::Add,
    Step::Rebalance,
    Step::RemoveDead(4),
    Step::Readdress(&[5]),
    Step::Readdress(&[6]),
    Step::Readdress(&[5, 6, 7]),
];

#[derive(Debug, Clone)]
pub struct Reshape {
    /// An older program that writes the first data. It is upgraded before the script begins.
    pub old: Option<PathBuf>,
    /// The cluster grows to this many nodes after the fixed part.
    pub grow_to: u64,
    /// How long the load runs before each step, and after the last.
    pub dwell: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Add,
    Replication(u64),
    Rebalance,
    Remove(u64),
    RemoveDead(u64),
    Readdress(&'static [u64]),
}

impl Reshape {
    pub(super) fn spares(&self) -> u64 {
        self.steps().filter(|step| *step == Step::Add).count() as u64
    }

    /// The options that repeat this script.
    pub(super) fn arguments(&self) -> Vec<String> {
        let mut arguments = vec![format!("--dwell {}", duration_text(self.dwell))];
        arguments.extend(
            self.old
                .iter()
                .map(|old| format!("--old {}", old.display())),
        );
        if self.grow_to > NODES_AFTER_SCRIPT {
            arguments.push(format!("--grow-to {}", self.grow_to));
        }
        arguments
    }

    /// Returns one record for each step.
    pub(super) async fn run(
        &self,
        world: &World,
        context: &Context,
        say: Say<'_>,
    ) -> Vec<FaultRecord> {
        let mut script = Script {
            world,
            context,
            say,
            records: Vec::new(),
        };
        if let Err(error) = script.follow(self).await {
            context.odd(format!("the script failed: {error}"));
        }
        script.records
    }

    fn steps(&self) -> impl Iterator<Item = Step> + use<> {
        let growth = (NODES_AFTER_SCRIPT..self.grow_to).map(|_| Step::Add);
        let rebalance = (self.grow_to > NODES_AFTER_SCRIPT).then_some(Step::Rebalance);
        SCRIPT.into_iter().chain(growth).chain(rebalance)
    }
}

struct Script<'a> {
    world: &'a World,
    context: &'a Context,
    say: Say<'a>,
    records: Vec<FaultRecord>,
}

impl Script<'_> {
    async fn follow(&mut self, reshape: &Reshape) -> Result<(), Failure> {
        if reshape.old.is_some() {
            moment(reshape.dwell).await;
            self.upgrade().await?;
        }
        for step in reshape.steps() {
            moment(reshape.dwell).await;
            let taken = Box::pin(self.take(step)).await;
            taken.map_err(|error| format!("{step:?}: {error}"))?;
        }
        moment(reshape.dwell).await;
        Ok(())
    }

    async fn upgrade(&mut self) -> Result<(), Failure> {
        let (cluster, began) = (self.world.cluster(), self.context.clock.now());
        let status = cluster.stop(1, STOPS_WITHIN).await?.status;
        if !status.success() {
            return Err(format!("the old program stopped with {status}").into());
        }
        cluster.start_node(1)?;
        cluster.wait_ready(1).await?;
        finalize(cluster, self.say).await?;
        self.context.changes.enable();
        self.record("upgrade", "node 1 was upgraded".to_owned(), vec![1], began);
        Ok(())
    }

    /// Takes one step, and waits until its moves have finished.
    async fn take(&mut self, step: Step) -> Result<(), Failure> {
        let (operator, began) = (self.world.operator(), self.context.clock.now());
        let (kind, nodes, detail) = match step {
            Step::Add => {
                let node = operator.add().await?;
                (
                    FaultKind::AddNode,
                    vec![node],
                    format!("node {node} was added"),
                )
            }
            Step::Replication(replicas) => {
                let had_one = operator.replication() == 1;
                let moves = operator.set_replication(replicas).await?;
                let kind = match had_one {
                    true => FaultKind::FewReplicas,
                    false => FaultKind::Replication,
                };
                (
                    kind,
                    Vec::new(),
                    format!("replication was set to {replicas}, about {moves} moves"),
                )
            }
            Step::Rebalance => {
                let moves = operator.rebalance().await?;
                (
                    FaultKind::Rebalance,
                    Vec::new(),
                    format!("a rebalance, about {moves} moves"),
                )
            }
            Step::Remove(node) => {
                let moves = operator.remove(node).await?;
                (
                    FaultKind::RemoveNode,
                    vec![node],
                    format!("node {node} was removed, about {moves} moves"),
                )
            }
            Step::RemoveDead(node) => {
                let moves = operator.remove_dead(node).await?;
                let detail = format!("node {node} was killed and removed, about {moves} moves");
                (FaultKind::RemoveDead, vec![node], detail)
            }
            Step::Readdress(nodes) => {
                operator.readdress(nodes).await?;
                (
                    FaultKind::Readdress,
                    nodes.to_vec(),
                    format!("nodes {nodes:?} got new addresses"),
                )
            }
        };
        operator.wait_settled().await?;
        self.record(kind.name(), detail, nodes, began);
        Ok(())
    }

    fn record(&mut self, kind: &str, detail: String, nodes: Vec<u64>, began: Nanos) {
        let (operator, now) = (self.world.operator(), self.context.clock.now());
        let evidence = format!(
            "replication {} on nodes {:?} after {:.1?}",
            operator.replication(),
            operator.members(),
            Duration::from_nanos(now - began)
        );
        (self.say)(&format!("{detail}: {evidence}"));
        // The channels had one replica from the start.
        let is_from_start = kind == FaultKind::FewReplicas.name();
        self.records.push(FaultRecord {
            kind: kind.to_owned(),
            detail,
            nodes,
            began: if is_from_start { 0 } else { began },
            ended: Some(now),
            clock_offsets_ms: Vec::new(),
            bite: Bite::Yes { evidence },
        });
        self.records.sort_by_key(|record| record.began);
    }
}
