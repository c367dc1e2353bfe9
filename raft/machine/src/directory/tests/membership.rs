//! The roster, the moves, and the planner that chooses them.

use std::collections::BTreeSet;

use super::*;
use crate::directory::planner::{Decision, Planner, Rebalance};
use crate::directory::roster::{ClusterChange, ClusterRejection, NodeState, Roster};

impl Directory {
    /// Returns a directory with a roster of nodes in these zones, and one server with `channels` channels.
    fn with_roster(replication: u32, zones: &[Option<&str>], channels: u8) -> Self {
        let mut directory = Directory::new();
        let nodes: Vec<_> = (1..).zip(zones.iter().copied()).collect();
        let addresses = nodes.iter().map(|(node, _)| Addresses {
            node: *node,
            api: format!("a:{node}"),
            peer: format!("p:{node}"),
        });
        let roster = Command::Reconcile(Reconcile::CreateRoster(addresses.collect()));
        directory.ask(&[
            Command::SetNodes(SetNodes { replication, nodes }),
            roster,
            create_server(1, "team"),
        ]);
        for channel in 0..channels {
            directory.ask(&[create_channel(channel, 1, "general")]);
        }
        directory
    }

    fn roster(&self) -> Roster {
        roster::of(self.rows()).unwrap().unwrap()
    }

    fn change_with(
        &mut self,
        key: &str,
        change: ClusterChange,
    ) -> Result<Option<u64>, ClusterRejection> {
        match &self.ask(&[Command::Cluster(Cluster { key, change })])[0] {
            Response::Applied(result) => result.decode::<Cluster<'_>>().unwrap(),
            other => panic!("{other:?}"),
        }
    }

    fn change(&mut self, change: ClusterChange) -> Result<Option<u64>, ClusterRejection> {
        self.change_with(&self.sent.to_string(), change)
    }

    fn step(&mut self, step: Reconcile) {
        self.ask(&[Command::Reconcile(step)]);
    }

    fn join(&mut self, zone: Option<&str>) -> u64 {
        let node = self
            .change(add(None, &self.sent.to_string(), zone))
            .unwrap()
            .unwrap();
        self.step(Reconcile::Activate(node));
        node
    }

    fn placement(&self, group: u64) -> moves::Placement {
        moves::placed_channel(self.rows(), group)
            .unwrap()
            .unwrap()
            .1
    }

    fn counts(&self) -> Vec<u64> {
        nodes(self.rows())
            .unwrap()
            .iter()
            .map(|it| it.channels)
            .collect()
    }

    fn planner(&self, unfit: &[u64]) -> Planner {
        let (nodes, moving) = (
            nodes(self.rows()).unwrap(),
            moves::in_progress(self.rows()).unwrap(),
        );
        Planner::new(
            &self.roster(),
            nodes,
            &moving,
            unfit.iter().copied().collect(),
        )
        .replacing(replaced(self.rows()).unwrap().into_keys())
    }

    fn replace(&mut self, node: u64, step: ReplaceStep) {
        let revision = self.roster().revision;
        self.ask(&[Command::Replace(Replace {
            revision,
            node,
            step,
        })]);
    }

    fn undrain(&mut self, key: &str, node: u64) -> Result<Option<u64>, ClusterRejection> {
        match &self.ask(&[Command::Undrain(Undrain { key, node })])[0] {
            Response::Applied(result) => result.decode::<Undrain<'_>>().unwrap(),
            other => panic!("{other:?}"),
        }
    }

    fn end_plan(&mut self) -> bool {
        self.step(Reconcile::EndPlan(self.roster().plan.unwrap().id));
        self.roster().plan.is_none()
    }

    /// Moves channels until none needs a move, and returns the number of moves.
    fn settle(&mut self, rebalance: Rebalance) -> u64 {
        let mut total = 0;
        loop {
            let before = total;
            for group in 1..next_group(self.rows()).unwrap() {
                let placement = self.placement(group);
                if let Decision::Move(target) =
                    self.planner(&[]).decide(&placement.voters, rebalance)
                {
                    self.step(Reconcile::BeginMoves(vec![(
                        group,
                        placement.epoch,
                        target,
                    )]));
                    self.step(Reconcile::FinishMoves(vec![(group, placement.epoch + 1)]));
                    total += 1;
                }
            }
            assert!(total < 10_000, "the moves never end");
            if total == before {
                return total;
            }
        }
    }
}

fn add(id: Option<u64>, host: &str, zone: Option<&str>) -> ClusterChange {
    ClusterChange::Add {
        id,
        api: format!("{host}:1"),
        peer: format!("{host}:2"),
        zone: zone.map(str::to_owned),
    }
}

#[test]
fn a_joining_node_gets_no_replica_and_its_id_never_returns() {
    let mut directory = Directory::with_roster(3, &[None; 3], 0);
    assert_eq!(
        directory.change_with("k", add(None, "new", None)),
        Ok(Some(4))
    );
    assert_eq!(
        directory.change_with("k", add(None, "new", None)),
        Ok(Some(4))
    );
    assert_eq!(
        directory.change_with("k", ClusterChange::Rebalance),
        Err(ClusterRejection::KeyReused)
    );
    directory.ask(&[create_channel(1, 1, "a"), create_channel(2, 1, "b")]);
    assert_eq!(directory.counts(), [2, 2, 2]);
    assert_eq!(directory.change(ClusterChange::Remove(4)), Ok(Some(4)));
    directory.step(Reconcile::Activate(4));
    assert_eq!(
        (directory.roster().state(4), directory.roster().plan),
        (None, None)
    );
    assert_eq!(
        directory.change(add(Some(4), "new", None)),
        Err(ClusterRejection::IdRemoved(4))
    );
    assert_eq!(directory.change(add(None, "new", None)), Ok(Some(5)));
}

#[test]
fn an_impossible_change_names_its_reason_and_changes_nothing() {
    let mut directory = Directory::with_roster(3, &[None; 3], 1);
    directory.change(add(None, "new", None)).unwrap();
    directory.change(ClusterChange::Drain(1)).unwrap();
    directory.change(ClusterChange::Drain(2)).unwrap();
    let before = directory.roster();
    for (change, reason) in [
        (
            ClusterChange::Remove(1),
            "3 replicas need 3 nodes; 2 would be left",
        ),
        (ClusterChange::Remove(9), "the cluster has no node 9"),
        (
            ClusterChange::SetReplication(4),
            "4 replicas need 4 nodes; the cluster has 3",
        ),
        (
            ClusterChange::SetReplication(0),
            "the replication factor must be from 1 to 31",
        ),
        (ClusterChange::Drain(4), "node 4 has not finished joining"),
        (ClusterChange::Drain(3), "node 3 is the last active node"),
        (add(Some(2), "other", None), "node 2 is already a member"),
        (add(Some(0), "other", None), "a node id must be from 1"),
        (
            add(None, "NEW", None),
            "node 4 already has the address NEW:2",
        ),
        (
            add(None, &"x".repeat(300), None),
            "an address may have 260 bytes",
        ),
    ] {
        let rejection = directory.change(change).unwrap_err().to_string();
        assert!(rejection.starts_with(reason), "{rejection}");
    }
    assert_eq!(directory.roster(), before);
}

#[test]
fn the_configuration_sets_the_replication_factor_until_an_operator_does() {
    let mut directory = Directory::with_roster(3, &[None; 3], 0);
    let configured = || {
        let nodes = vec![(1, Some("a")), (9, None)];
        Command::SetNodes(SetNodes {
            replication: 1,
            nodes,
        })
    };
    directory.ask(&[configured()]);
    let roster = directory.roster();
    assert_eq!(
        (roster.replication, roster.nodes(|_| true)),
        (1, vec![1, 2, 3])
    );
    assert_eq!(
        nodes(directory.rows()).unwrap()[0].zone.as_deref(),
        Some("a")
    );
    directory.change(ClusterChange::SetReplication(2)).unwrap();
    directory.ask(&[configured()]);
    assert_eq!(replication(directory.rows()).unwrap(), 2);
}

#[test]
fn a_node_stays_until_no_move_can_have_given_it_a_replica() {
    let mut directory = Directory::with_roster(1, &[None; 3], 1);
    directory.change(ClusterChange::Rebalance).unwrap();
    directory.step(Reconcile::BeginMoves(vec![(1, 0, vec![2])]));
    directory.change(ClusterChange::Remove(2)).unwrap();
    let plan = directory.roster().plan.unwrap();
    // An outdated epoch, a leaving node, a repeated node and an empty target.
    for (epoch, target) in [(0, vec![3]), (1, vec![2]), (1, vec![3, 3]), (1, vec![])] {
        directory.step(Reconcile::BeginMoves(vec![(1, epoch, target)]));
        assert_eq!(directory.placement(1).epoch, 1);
    }
    directory.step(Reconcile::BeginMoves(vec![(1, 1, vec![3])]));
    directory.step(Reconcile::FinishMoves(vec![(1, 1)]));
    directory.step(Reconcile::Retire(2));
    directory.step(Reconcile::EndPlan(plan.id));
    assert_eq!(Vec::from_iter(directory.placement(1).holders()), [1, 2, 3]);
    assert_eq!(
        (directory.roster().state(2), directory.roster().plan),
        (Some(NodeState::Leaving), Some(plan))
    );

    directory.step(Reconcile::FinishMoves(vec![(1, 2)]));
    directory.step(Reconcile::Retire(2));
    directory.step(Reconcile::EndPlan(plan.id - 1));
    assert_eq!(
        (directory.counts(), directory.roster().plan),
        (vec![0, 1], Some(plan))
    );
    directory.step(Reconcile::EndPlan(plan.id));
    assert_eq!(directory.roster().plan, None);
    assert_eq!(
        channel_of_group(directory.rows(), 1)
            .unwrap()
            .unwrap()
            .replicas,
        [1]
    );
    let changed = (1..=4).map(|revision| moves::changed(directory.rows(), revision).unwrap());
    assert_eq!(Vec::from_iter(changed), [Some(1), Some(1), Some(1), None]);
}

#[test]
fn a_deletion_ends_a_move_and_counts_all_its_holders() {
    let mut directory = Directory::with_roster(3, &[None; 4], 1);
    directory.step(Reconcile::BeginMoves(vec![(1, 0, vec![4])]));
    let object = channel_of_group(directory.rows(), 1)
        .unwrap()
        .unwrap()
        .object();
    directory.ask(&[Command::Delete(Delete { object, key: None })]);
    directory.step(Reconcile::FinishMoves(vec![(1, 1)]));
    let holders = deletion::holders(directory.rows(), object).unwrap();
    assert_eq!((holders.nodes.len(), holders.replicas_min), (4, Some(1)));
    assert_eq!(
        (
            directory.counts(),
            moves::moving_groups(directory.rows()).unwrap()
        ),
        (vec![0; 4], vec![])
    );
}

#[test]
fn a_new_node_gets_its_share_with_the_estimated_number_of_moves() {
    let mut directory = Directory::with_roster(3, &[None; 3], 120);
    directory.join(None);
    assert_eq!(directory.settle(Rebalance::No), 0);
    directory.change(ClusterChange::Rebalance).unwrap();
    assert_eq!(
        directory
            .planner(&[])
            .estimate(directory.roster().plan.unwrap(), 120),
        90
    );
    assert_eq!(directory.settle(Rebalance::TowardShares), 90);
    assert_eq!(directory.counts(), [90; 4]);
    let leaders = nodes(directory.rows()).unwrap();
    assert!(
        leaders.iter().all(|it| it.preferred.abs_diff(30) <= 2),
        "{leaders:?}"
    );
}

#[test]
fn a_replacement_waits_for_its_zone() {
    let mut directory = Directory::with_roster(3, &[Some("a"), Some("b"), Some("c")], 1);
    let (same_zone, other_zone) = (directory.join(Some("c")), directory.join(Some("a")));
    directory.change(ClusterChange::Remove(3)).unwrap();
    let decide = |unfit| {
        directory
            .planner(&[unfit])
            .decide(&[1, 2, 3], Rebalance::No)
    };
    assert_eq!(decide(same_zone), Decision::Wait(vec![same_zone]));
    assert_eq!(decide(other_zone), Decision::Move(vec![1, 2, same_zone]));
}

#[test]
fn only_the_new_undrain_cancels_a_removal() {
    let mut directory = Directory::with_roster(3, &[None; 4], 4);
    directory.change(ClusterChange::Remove(4)).unwrap();
    assert_eq!(
        directory.change(ClusterChange::Undrain(4)),
        Err(ClusterRejection::IsLeaving(4))
    );
    directory.settle(Rebalance::No);
    assert_eq!(directory.undrain("k", 4), Ok(Some(4)));
    directory.step(Reconcile::Retire(4));
    assert_eq!(directory.roster().state(4), Some(NodeState::Active));
    assert!(directory.end_plan());

    directory.change(ClusterChange::Remove(4)).unwrap();
    assert_eq!(directory.undrain("k", 4), Ok(Some(4)));
    assert_eq!(
        directory.roster().state(4),
        Some(NodeState::Leaving),
        "a repeat changes nothing"
    );
    let in_place = ClusterChange::Add {
        id: None,
        api: "a:4".into(),
        peer: "p:5".into(),
        zone: None,
    };
    directory.change(in_place).unwrap();
    let refusal = directory.undrain("l", 4).unwrap_err().to_string();
    assert_eq!(refusal, "node 5 already has the address a:4");
}

#[test]
fn a_dead_node_is_emptied_and_suspended_and_gets_its_share_when_it_returns() {
    let mut directory = Directory::with_roster(3, &[None; 5], 10);
    directory.change(ClusterChange::Drain(5)).unwrap();
    directory.replace(5, ReplaceStep::Begin);
    let roster = directory.roster();
    assert!(!roster.is_managed);
    assert_eq!(directory.planner(&[]).estimate(roster.plan.unwrap(), 10), 6);
    directory.replace(5, ReplaceStep::Suspend);
    assert_eq!(directory.roster(), roster, "it still holds replicas");

    assert_eq!(directory.settle(Rebalance::No), 6);
    assert!(!directory.end_plan(), "a new channel may be placed on it");
    directory.replace(5, ReplaceStep::Suspend);
    assert_eq!(directory.roster().state(5), Some(NodeState::Joining));
    assert!(directory.end_plan());

    directory.replace(5, ReplaceStep::End);
    let roster = directory.roster();
    assert_eq!(roster.state(5), Some(NodeState::Draining));
    assert!(roster.plan.unwrap().rebalances);
    directory.settle(Rebalance::Fully);
    assert_eq!(directory.counts(), [6; 5]);
}

#[test]
fn a_delayed_step_of_a_replacement_changes_nothing() {
    let mut directory = Directory::with_roster(3, &[None; 4], 0);
    directory.replace(4, ReplaceStep::Begin);
    let (revision, step) = (directory.roster().revision, ReplaceStep::Suspend);
    directory.replace(4, ReplaceStep::End);
    directory.replace(4, ReplaceStep::Begin);
    let before = directory.roster();
    directory.ask(&[Command::Replace(Replace {
        revision,
        node: 4,
        step,
    })]);
    assert_eq!(directory.roster(), before);
}

#[test]
fn a_restored_cluster_replaces_no_node() {
    let mut directory = Directory::with_roster(3, &[None; 4], 1);
    directory.replace(4, ReplaceStep::Begin);
    let mut rows = Overlay::new(directory.rows());
    let mut relocation = restore::Relocation::new(&[(4, None)], 1, 0);
    assert!(relocation.step(&mut rows).unwrap());
    assert!(replaced(&rows).unwrap().is_empty());
}

#[test]
fn the_replica_of_a_dead_node_stays_in_its_zone() {
    let mut directory = Directory::with_roster(3, &["a", "b", "c", "a"].map(Some), 1);
    directory.replace(3, ReplaceStep::Begin);
    let decide = |it: &Directory| it.planner(&[]).decide(&[1, 2, 3], Rebalance::No);
    assert_eq!(decide(&directory), Decision::Wait(vec![3]));
    directory.join(Some("c"));
    assert_eq!(decide(&directory), Decision::Move(vec![1, 2, 5]));
}

#[test]
fn a_rebalance_keeps_the_healthy_replicas_of_a_degraded_channel() {
    let mut directory = Directory::with_roster(3, &[None; 3], 8);
    directory.join(None);
    for (dead, target) in [(1, [4, 2, 3]), (2, [4, 1, 3])] {
        let decision = directory
            .planner(&[dead])
            .decide(&[1, 2, 3], Rebalance::Fully);
        assert_eq!(decision, Decision::Move(target.into()));
    }
}

#[test]
fn a_move_to_a_lost_node_goes_elsewhere_or_back() {
    let mut directory = Directory::with_roster(3, &[None; 5], 1);
    directory.change(ClusterChange::Remove(3)).unwrap();
    directory.step(Reconcile::BeginMoves(vec![(1, 0, vec![1, 2, 4])]));
    let reconsider = |it: &Directory, unfit: &[u64], given_up: &[u64]| {
        let given_up = given_up.iter().copied().collect();
        it.planner(unfit).reconsider(&it.placement(1), &given_up)
    };
    assert_eq!(reconsider(&directory, &[4], &[]), Decision::Stay);
    assert_eq!(reconsider(&directory, &[2], &[2]), Decision::Stay);
    assert_eq!(reconsider(&directory, &[4, 5], &[4]), Decision::Stay);
    let Decision::Move(target) = reconsider(&directory, &[4], &[4]) else {
        panic!("node 5 can take the replica");
    };
    assert_eq!(BTreeSet::from_iter(target), [1, 2, 5].into());
    directory.undrain("k", 3).unwrap();
    assert_eq!(
        reconsider(&directory, &[4], &[4]),
        Decision::Move(vec![1, 2, 3])
    );
}

#[test]
fn golden_replacement() {
    let undrain = Command::Undrain(Undrain { key: "k", node: 3 });
    assert_eq!(codec::encode(&undrain), b"\x14\x01k\x03");
    let steps = [ReplaceStep::Begin, ReplaceStep::Suspend, ReplaceStep::End];
    for (tag, step) in (0..).zip(steps) {
        let replace = Command::Replace(Replace {
            revision: 7,
            node: 3,
            step,
        });
        assert_eq!(codec::encode(&replace), [21, 7, 3, tag]);
    }
    let mut directory = Directory::with_roster(3, &[None; 4], 0);
    directory.replace(4, ReplaceStep::Begin);
    assert_eq!(directory.rows().state[&vec![0x3e]], [1, 1, 4, 1]);
}

#[test]
fn golden_commands_and_rows() {
    let mut directory = Directory::with_roster(1, &[None, Some("z")], 1);
    let change = Command::Cluster(Cluster {
        key: "k",
        change: add(Some(7), "h", None),
    });
    assert_eq!(
        codec::encode(&change),
        b"\x09\x01k\x00\x01\x07\x03h:1\x03h:2\x00"
    );
    let begin = Reconcile::BeginMoves(vec![(1, 0, vec![2])]);
    assert_eq!(
        codec::encode(&Command::Reconcile(begin.clone())),
        [10, 4, 1, 1, 0, 1, 2]
    );
    directory.step(begin);
    let first = |tag: u8| [&[tag][..], &1_u64.to_be_bytes()].concat();
    let roster =
        b"\x01\x01\x00\x01\x02\x01\x03a:1\x03p:1\x00\x01\x02\x03a:2\x03p:2\x01\x01z\x01\x00\x00";
    let expected = [
        (vec![0x27], roster.to_vec()),
        (first(0x29), vec![1, 1, 0, 1, 1, 1, 1, 2, 1, 2, 1]),
        (vec![0x2a], vec![1, 1, 1]),
        (vec![0x2b], vec![1, 1]),
        (first(0x2c), vec![1, 1, 1]),
    ];
    let rows = directory.rows().state.clone().split_off(&vec![0x27]);
    assert_eq!(Vec::from_iter(rows), expected);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    /// After any changes and a rebalance, each channel is spread over as many zones as possible, and the nodes of one
    /// zone are even.
    #[test]
    fn rebalancing_ends_with_spread_channels_and_even_nodes(changes in prop::collection::vec((0..3_u8, 0..8_u32), 1..8)) {
        let mut directory = Directory::with_roster(1, &[Some("a"), Some("a")], 24);
        for (kind, value) in changes {
            match kind {
                0 => drop(directory.join([Some("a"), Some("b"), Some("c"), None][value as usize % 4])),
                1 => drop(directory.change(ClusterChange::Remove(value.into()))),
                _ => drop(directory.change(ClusterChange::SetReplication(value))),
            }
            directory.settle(Rebalance::No);
        }
        directory.settle(Rebalance::TowardShares);
        directory.settle(Rebalance::Fully);
        let roster = directory.roster();
        let staying = roster.nodes(NodeState::holds_replicas);
        let zone = |node: &u64| roster.nodes[node].zone.clone().ok_or(*node);
        let zones = |nodes: &[u64]| nodes.iter().map(zone).collect::<BTreeSet<_>>().len();
        let mut counts: BTreeMap<u64, u64> = staying.iter().map(|node| (*node, 0)).collect();
        for group in 1..=24 {
            let voters = directory.placement(group).voters;
            prop_assert_eq!(voters.len(), roster.replication as usize);
            prop_assert_eq!(zones(&voters), zones(&staying).min(voters.len()));
            voters.iter().for_each(|node| *counts.get_mut(node).unwrap() += 1);
        }
        for node in nodes(directory.rows()).unwrap() {
            prop_assert_eq!(node.channels, counts.get(&node.id).copied().unwrap_or(0));
            let same_zone = counts.iter().filter(|(other, _)| staying.contains(&node.id) && zone(other) == zone(&node.id));
            prop_assert!(same_zone.into_iter().all(|(_, count)| count.abs_diff(node.channels) <= 1));
        }
    }
}
