//! The problems that a node reports to operators.

use accord_transport::NodeId;

/// A condition that makes the cluster degraded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HealthProblem {
    pub code: ProblemCode,
    /// The node that has the problem, if it is a single one.
    pub node: Option<NodeId>,
    pub message: String,
}

impl ProblemCode {
    /// Describes a problem of one node. Other nodes may describe it in other words.
    pub fn of_node(self, node: NodeId, message: String) -> HealthProblem {
        HealthProblem {
            node: Some(node),
            ..self.of_cluster(message)
        }
    }

    pub fn of_cluster(self, message: String) -> HealthProblem {
        HealthProblem {
            code: self,
            node: None,
            message,
        }
    }

    pub fn named(name: &str) -> Option<ProblemCode> {
        Self::ALL.iter().copied().find(|code| code.name() == name)
    }

    /// Removes the problems that another one explains or repeats. `identify` returns a problem's code, if that is known,
    /// and its node. A problem that outlasts its presumed cause appears then.
    pub fn keep_causes<T>(
        problems: &mut Vec<T>,
        identify: impl Fn(&T) -> Option<(ProblemCode, Option<NodeId>)>,
    ) {
        let known = |problems: &[T]| Vec::from_iter(problems.iter().filter_map(&identify));
        let all = known(problems);
        problems.retain(|problem| {
            identify(problem).is_none_or(|(code, node)| {
                !all.iter()
                    .any(|it| it.1 == node && it.0.effects_on_its_node().contains(&code))
            })
        });
        let causes = known(problems);
        problems.retain(|problem| {
            identify(problem).is_none_or(|(code, node)| !code.follows_from(node, &causes))
        });
        Self::remove_repeats(problems, identify);
    }

    /// Removes the problems that repeat an earlier one.
    pub fn remove_repeats<T>(
        problems: &mut Vec<T>,
        identify: impl Fn(&T) -> Option<(ProblemCode, Option<NodeId>)>,
    ) {
        let mut kept = Vec::new();
        problems.retain(|problem| {
            let Some((code, node)) = identify(problem) else {
                return true;
            };
            let is_repeated = |it: &(ProblemCode, _)| it.0 == code && code.repeats(it.1 == node);
            let is_kept = !kept.iter().any(is_repeated);
            kept.extend(is_kept.then_some((code, node)));
            is_kept
        });
    }

    /// No chain of effects returns to its start.
    fn effects_on_its_node(self) -> &'static [ProblemCode] {
        use ProblemCode::*;
        match self {
            NodeEmptied => &[
                NodeDown,
                NodeUnreached,
                ReplacementBlocked,
                NodeReplacing,
                NodeReplaced,
            ],
            ClusterIncomplete => &[NodeDown, NodeUnreached],
            NodeNotJoined => &[NodeDown, NotReady, ClusterIncomplete],
            NodeReplacing | NodeReplaced | ReplacementBlocked => {
                &[NodeDown, NotReady, NodeCatchingUp]
            }
            NodeUnreached => &[NodeDown, NoMajority, NotReady, NodeCatchingUp],
            ChannelsLost | Repairing => &[NodeRecovering, NodeCatchingUp],
            RepairBlocked => &[DataDamaged, ReloadFailed],
            DataDamaged | DiskFull => &[NodeCatchingUp],
            NodeRecovering => &[NodeCatchingUp, NotReady],
            _ => &[],
        }
    }

    /// Whether the problems of any nodes explain this one.
    fn follows_from(self, node: Option<NodeId>, causes: &[(ProblemCode, Option<NodeId>)]) -> bool {
        use ProblemCode::*;
        let has = |codes: &[ProblemCode]| causes.iter().any(|it| codes.contains(&it.0));
        match (self, node) {
            // Any further missing node takes the majority of other channels away.
            (NoMajority, None) => {
                has(&[ChannelsLost])
                    && !has(&[
                        NodeDown,
                        NodeUnreached,
                        NodeEmptied,
                        NodeReplacing,
                        ReplacementBlocked,
                        DiskFull,
                    ])
            }
            (Comparing, _) => has(&[Repairing, NodeRecovering, NodeCatchingUp]),
            _ => false,
        }
    }

    /// Whether a second problem with this code needs no action of its own.
    fn repeats(self, is_same_node: bool) -> bool {
        use ProblemCode::*;
        match self {
            ClusterIncomplete | NoMajority | ChannelsLost | ReplicationMismatch | MovesStuck
            | ProviderUnreachable | PlainPeers => true,
            // Every node lists all names.
            ReservedName => !is_same_node,
            // Each is about another port, link, group or setting.
            Certificate | LinkSaturated | NoIntactCopy | ReplicasDiffer | SettingsDiffer => false,
            _ => is_same_node,
        }
    }
}

impl HealthProblem {
    /// Returns the operator's next step.
    pub fn action(&self) -> String {
        let node = self.node.map_or("ID".to_owned(), |node| node.to_string());
        self.code.action().replace("{node}", &node)
    }
}

macro_rules! codes {
    ($($code:ident $name:literal: $action:literal,)*) => {
        /// The kind of a problem. Alerts and scripts match on its name, so that never changes.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum ProblemCode {
            $($code),*
        }

        impl ProblemCode {
            pub const ALL: &[ProblemCode] = &[$(ProblemCode::$code),*];

            pub fn name(self) -> &'static str {
                match self {
                    $(ProblemCode::$code => $name),*
                }
            }

            fn action(self) -> &'static str {
                match self {
                    $(ProblemCode::$code => $action),*
                }
            }
        }
    };
}

codes! {
    NotReady "not-ready": "Send clients to other nodes. If this lasts, read the log of node {node}.",
    ClusterIncomplete "cluster-incomplete": "Start every node, and let all nodes connect to each other's peer ports.",
    NodeDown "node-down": "Stop no other node. Start node {node}. If it exits, take the step at the end of its log. If it runs, check its peer port. If its disk or machine is lost, see docs/operate/recovery.md.",
    NodeUnreached "node-unreached": "If node {node} is refused, take the step in the message. Otherwise let it and the other nodes connect: check their peer addresses, firewalls and certificates.",
    NodeEmptied "node-emptied": "Mount the disk of node {node} and restart it. If the disk is lost, run `accord rejoin --config FILE --node {node}` on its machine, as the node's user.",
    NodeRecovering "node-recovering": "Keep all other nodes running until node {node} has copied its data. If most nodes have lost theirs, follow docs/operate/recovery.md.",
    NodeCatchingUp "node-catching-up": "Stop no other node until node {node} has caught up.",
    Comparing "comparing": "Stop no node until the comparison has ended.",
    NodeDraining "node-draining": "After the maintenance, run `accord cluster undrain {node}`.",
    NodeLeaving "node-leaving": "Keep node {node} running until it exits. `accord cluster moves` shows the progress.",
    NodeNotJoined "node-not-joined": "Start node {node} with --join. If it runs, check its log and its peer port.",
    NodeReplacing "node-replacing": "Stop no other node, and wait for the moves. `accord cluster moves` shows their progress.",
    NodeReplaced "node-replaced": "Start node {node}, or run `accord cluster remove {node}`.",
    ReplacementBlocked "replacement-blocked": "Stop no other node. Start node {node}. If it is gone for good, follow \"Replacing a node\" in docs/operate/nodes.md.",
    NodeSlow "node-slow": "Check the disk, the CPU and the network of node {node}.",
    NoMajority "no-majority": "Start or reconnect the missing nodes, and free any full disk. If their disks are lost, see docs/operate/recovery.md.",
    ChannelsLost "channels-lost": "Start any node that is down. If all run, follow \"Recovering individual channels\" in docs/operate/recovery.md.",
    DiskLow "disk-low": "Enlarge the disk of node {node}, or free space on it.",
    DiskFull "disk-full": "Enlarge the disk of node {node}, or free space on it.",
    LinkSaturated "link-saturated": "Add bandwidth. If replicas are moving, lower cluster.move_mb_per_second on node {node}, and restart it.",
    ClockOff "clock-off": "Fix the time synchronization of node {node}.",
    DataDamaged "data-damaged": "Keep all nodes running, so that node {node} can repair itself. Its log says what the repair waits for. Then check its disk.",
    Repairing "repairing": "Keep all other nodes running until node {node} has fetched its replicas.",
    RepairBlocked "repair-blocked": "Fix what `accord check` reports on node {node}. It tries again within ten minutes.",
    NoIntactCopy "no-intact-copy": "Start any node that is down. If all run, follow \"When no copy is intact\" in docs/operate/recovery.md.",
    ReplicasDiffer "replicas-differ": "Follow \"When replicas differ\" in docs/operate/recovery.md.",
    ReplicationMismatch "replication-mismatch": "Run `accord cluster rebalance`.",
    MovesStuck "moves-stuck": "Remove that obstacle, and the moves continue. `accord cluster moves` lists those that have begun.",
    RestorePaused "restore-paused": "Check the restored data, and then run `accord cluster resume`.",
    SettingsDiffer "settings-differ": "Give all nodes the same cluster.toml and secrets. Reload the changed nodes, and restart those that then ask for it.",
    ReloadFailed "reload-failed": "Fix what this message and `accord check` report on node {node}, and reload it.",
    RestartNeeded "restart-needed": "Run `accord cluster stoppable --node {node} --wait`, and then restart node {node}.",
    ProviderUnreachable "provider-unreachable": "Let every node connect to auth.jwks_url. If you correct it or auth.proxy, restart the nodes one at a time.",
    ReservedName "reserved-name": "Set auth.reserve_names on all nodes, and restart them one at a time.",
    Certificate "certificate": "Install a valid certificate and its key on node {node}: see \"Renewing certificates\" in docs/operate/network.md.",
    PlainPeers "plain-peers": "Once all nodes use TLS, remove tls.peer.allow_plain on all of them, and restart them one at a time.",
}

#[cfg(test)]
mod tests {
    use super::ProblemCode::*;
    use super::*;

    fn causes(problems: &[(ProblemCode, NodeId)]) -> Vec<(ProblemCode, NodeId)> {
        let mut problems = problems.to_vec();
        ProblemCode::keep_causes(&mut problems, |it| Some((it.0, Some(it.1))));
        problems
    }

    #[test]
    fn one_cause_is_one_problem() {
        for problems in [
            &[(ReplacementBlocked, 3), (NodeDown, 3)][..],
            &[(Repairing, 1), (Repairing, 1), (NodeRecovering, 1)],
            &[(RepairBlocked, 2), (DataDamaged, 2), (NodeCatchingUp, 2)],
            &[(ChannelsLost, 4), (ChannelsLost, 5), (NodeRecovering, 5)],
            &[
                (ClusterIncomplete, 1),
                (ClusterIncomplete, 2),
                (NodeUnreached, 2),
            ],
        ] {
            assert_eq!(causes(problems), problems[..1]);
        }
    }

    #[test]
    fn separate_causes_stay() {
        for problems in [
            [(ReplacementBlocked, 3), (NodeDown, 2)],
            [(ClusterIncomplete, 1), (NodeDown, 3)],
            [(ChannelsLost, 1), (NoMajority, 2)],
            [(DiskFull, 1), (DiskFull, 2)],
            [(Certificate, 1), (Certificate, 1)],
        ] {
            assert_eq!(causes(&problems), problems);
        }
        let stray = [(NodeNotJoined, 4), (NodeDown, 3), (ClusterIncomplete, 4)];
        assert_eq!(causes(&stray), stray[..2]);
    }

    #[test]
    fn lost_channels_explain_a_missing_majority_unless_a_node_is_down() {
        let all = [
            (ChannelsLost, Some(1)),
            (NoMajority, None),
            (NodeDown, Some(3)),
        ];
        for (reported, shown) in [(2, 1), (3, 3)] {
            let mut problems = all[..reported].to_vec();
            ProblemCode::keep_causes(&mut problems, |it| Some(*it));
            assert_eq!(problems, all[..shown]);
        }
    }

    #[test]
    fn problems_never_hide_each_other() {
        let mut left = Vec::from_iter(ProblemCode::ALL.iter().map(|code| (*code, 1)));
        while !left.is_empty() {
            let shown = causes(&left);
            assert!(!shown.is_empty(), "{left:?}");
            left.retain(|it| !shown.contains(it));
        }
    }
}
