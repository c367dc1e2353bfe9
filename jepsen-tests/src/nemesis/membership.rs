//! Changes of the membership. Most return once the cluster has accepted the change, so that its moves meet the next
//! change and the faults of the other tracks.
//!
//! Invariants:
//! - Each strike adds at most one node, and leaves at least three.
//! - Outside `few_replicas`, every channel has at least three replicas. A node's data is lost only then.

use std::time::Duration;

use super::strike::{Strike, StrikeError, Struck, judged};
use crate::history::Bite;
use crate::wait::wait_until;
use crate::world::LOOK_MAX;

/// The fewest replicas that survive the loss of a node.
const REPLICATION_MIN: u64 = 3;
const REPLICATION_MAX: u64 = 5;
/// More nodes fit no test machine. Leaving nodes and one new node come on top.
const MEMBERS_MAX: usize = 5;
/// The time that a strike waits for the faults of other tracks to leave a node alone.
const CALM_WITHIN: Duration = Duration::from_secs(60);

pub async fn add_node(strike: &mut Strike<'_>) -> Result<Struck, StrikeError> {
    let _turn = begin(strike).await?;
    let mut log = Log::default();
    log.add(strike).await?;
    if strike.rng.below(2) == 0 {
        log.rebalance(strike).await?;
    }
    log.limit_size(strike).await?;
    Ok(log.struck())
}

pub async fn remove_node(strike: &mut Strike<'_>) -> Result<Struck, StrikeError> {
    let _turn = begin(strike).await?;
    let mut log = Log::default();
    log.allow_removal(strike).await?;
    let node = strike.member();
    log.remove(strike, node).await?;
    Ok(log.struck())
}

pub async fn remove_dead(strike: &mut Strike<'_>) -> Result<Struck, StrikeError> {
    let _turn = begin(strike).await?;
    let mut log = Log::default();
    log.allow_removal(strike).await?;
    let node = undisturbed_member(strike).await?;
    strike.begin();
    let moves = strike.world.operator().remove_dead(node).await?;
    log.note(
        format!("node {node} was killed and removed"),
        format!("about {moves} moves finished, and node {node} exited when it was started again"),
    );
    Ok(Struck {
        nodes: vec![node],
        ..log.struck()
    })
}

pub async fn replace_node(strike: &mut Strike<'_>) -> Result<Struck, StrikeError> {
    let _turn = begin(strike).await?;
    let mut log = Log::default();
    log.add(strike).await?;
    log.remove(strike, strike.world.operator().members()[0])
        .await?;
    Ok(log.struck())
}

pub async fn replication(strike: &mut Strike<'_>) -> Result<Struck, StrikeError> {
    let _turn = begin(strike).await?;
    let (operator, mut log) = (strike.world.operator(), Log::default());
    if operator.members().len() as u64 <= REPLICATION_MIN {
        log.add(strike).await?;
    }
    let most = REPLICATION_MAX.min(operator.members().len() as u64);
    let others = (REPLICATION_MIN..=most).filter(|it| *it != operator.replication());
    let replicas = *strike.rng.pick(&others.collect::<Vec<_>>());
    log.set_replication(strike, replicas).await?;
    Ok(log.struck())
}

/// The factor rises again after the planned time, even if the first moves have not finished.
pub async fn few_replicas(strike: &mut Strike<'_>) -> Result<Struck, StrikeError> {
    let _turn = begin(strike).await?;
    let mut log = Log::default();
    let replicas = strike.within((1, REPLICATION_MIN - 1));
    log.set_replication(strike, replicas).await?;
    strike.last(strike.step.lasts).await;
    log.set_replication(strike, REPLICATION_MIN).await?;
    strike.world.operator().wait_settled().await?;
    Ok(log.struck())
}

pub async fn rebalance(strike: &mut Strike<'_>) -> Result<Struck, StrikeError> {
    let _turn = begin(strike).await?;
    let mut log = Log::default();
    let node = log.add(strike).await?;
    let away = log.rebalance(strike).await?;
    // Otherwise the removal interrupts the rebalance.
    if strike.rng.below(3) > 0 {
        strike.world.operator().wait_settled().await?;
    }
    strike.last(strike.step.lasts).await;
    let back = log.remove(strike, node).await?;
    Ok(Struck {
        bite: judged(away + back > 0, log.evidence.join("; ")),
        ..log.struck()
    })
}

pub async fn drain(strike: &mut Strike<'_>) -> Result<Struck, StrikeError> {
    let _turn = begin(strike).await?;
    let (operator, node) = (strike.world.operator(), strike.member());
    operator.drain(node).await?;
    strike.last(strike.step.lasts).await;
    operator.undrain(node).await?;
    let evidence = "it reported that it drains and was not ready, and then it was ready".to_owned();
    Ok(Struck {
        detail: format!("node {node} was drained and undrained"),
        nodes: vec![node],
        bite: Bite::Yes { evidence },
    })
}

pub async fn readdress(strike: &mut Strike<'_>) -> Result<Struck, StrikeError> {
    let _turn = begin(strike).await?;
    let node = undisturbed_member(strike).await?;
    strike.begin();
    strike.world.operator().readdress(&[node]).await?;
    let new = strike.world.cluster().addresses(node);
    let evidence = format!("every member reports it at {} and {}", new.api, new.peer);
    Ok(Struck {
        detail: format!("node {node} was restarted with new addresses"),
        nodes: vec![node],
        bite: Bite::Yes { evidence },
    })
}

/// Takes the membership turn, and restores the invariants if an earlier strike failed halfway.
async fn begin<'a>(
    strike: &mut Strike<'a>,
) -> Result<tokio::sync::MutexGuard<'a, ()>, StrikeError> {
    let world = strike.world;
    let turn = world.membership_turn().await;
    let operator = world.operator();
    operator.finish().await?;
    if operator.replication() < REPLICATION_MIN {
        operator.set_replication(REPLICATION_MIN).await?;
        operator.wait_settled().await?;
    }
    strike.begin();
    Ok(turn)
}

/// A member that no other fault is acting on, so that killing it spoils no other fault's evidence.
async fn undisturbed_member(strike: &mut Strike<'_>) -> Result<u64, StrikeError> {
    let (world, node) = (strike.world, strike.member());
    wait_until(
        "other faults to leave a node alone",
        CALM_WITHIN,
        || async {
            let _turn = world
                .disk_turn(LOOK_MAX)
                .await
                .map_err(|why| why.to_string())?;
            match world.is_undisturbed(node) {
                true => Ok(node),
                false => Err(format!("node {node} is down or paused")),
            }
        },
    )
    .await
    .map_err(StrikeError::from)
}

/// The changes that one strike has made.
#[derive(Debug, Default)]
struct Log {
    nodes: Vec<u64>,
    details: Vec<String>,
    evidence: Vec<String>,
}

impl Log {
    async fn add(&mut self, strike: &Strike<'_>) -> Result<u64, StrikeError> {
        let node = strike.world.operator().add().await?;
        self.nodes.push(node);
        self.note(
            format!("node {node} was added"),
            format!("node {node} became ready"),
        );
        Ok(node)
    }

    async fn remove(&mut self, strike: &Strike<'_>, node: u64) -> Result<u64, StrikeError> {
        let moves = strike.world.operator().remove(node).await?;
        if !self.nodes.contains(&node) {
            self.nodes.push(node);
        }
        Ok(self.accepted(format!("node {node} was removed"), moves))
    }

    async fn set_replication(
        &mut self,
        strike: &Strike<'_>,
        replicas: u64,
    ) -> Result<u64, StrikeError> {
        let moves = strike.world.operator().set_replication(replicas).await?;
        Ok(self.accepted(format!("replication was set to {replicas}"), moves))
    }

    async fn rebalance(&mut self, strike: &Strike<'_>) -> Result<u64, StrikeError> {
        let moves = strike.world.operator().rebalance().await?;
        Ok(self.accepted("the replicas were rebalanced".to_owned(), moves))
    }

    /// Makes the members outnumber the replication factor.
    async fn allow_removal(&mut self, strike: &Strike<'_>) -> Result<(), StrikeError> {
        let operator = strike.world.operator();
        let (members, replicas) = (operator.members().len() as u64, operator.replication());
        if members <= REPLICATION_MIN {
            self.add(strike).await?;
        } else if members <= replicas {
            self.set_replication(strike, members - 1).await?;
        }
        Ok(())
    }

    async fn limit_size(&mut self, strike: &Strike<'_>) -> Result<(), StrikeError> {
        let members = strike.world.operator().members();
        if members.len() > MEMBERS_MAX {
            self.remove(strike, members[0]).await?;
        }
        Ok(())
    }

    fn accepted(&mut self, detail: String, moves: u64) -> u64 {
        self.note(detail, format!("202 with about {moves} moves"));
        moves
    }

    fn note(&mut self, detail: String, evidence: String) {
        self.details.push(detail);
        self.evidence.push(evidence);
    }

    fn struck(self) -> Struck {
        Struck {
            detail: self.details.join(", "),
            nodes: self.nodes,
            bite: Bite::Yes {
                evidence: self.evidence.join("; "),
            },
        }
    }
}
