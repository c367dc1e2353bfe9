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
    NodeDown "node-down": "Stop no other node. Start node {node}, or check its log and its peer port. If its disk or machine is lost, see docs/operate/recovery.md.",
    NodeUnreached "node-unreached": "Let all nodes connect to the peer port of node {node}.",
    NodeEmptied "node-emptied": "Mount the disk of node {node} and restart it. If the disk is lost, run `accord rejoin --config FILE --node {node}` on its machine, as the node's user.",
    NodeRecovering "node-recovering": "Keep all other nodes running until node {node} has copied its data.",
    NodeCatchingUp "node-catching-up": "Stop no other node until node {node} has caught up.",
    Comparing "comparing": "Stop no node until the comparison has ended.",
    NodeDraining "node-draining": "After the maintenance, run `accord cluster undrain {node}`.",
    NodeNotJoined "node-not-joined": "Start node {node} with --join.",
    NodeReplacing "node-replacing": "Wait for the moves. `accord cluster moves` shows their progress.",
    NodeReplaced "node-replaced": "Start node {node}, or run `accord cluster remove {node}`.",
    ReplacementBlocked "replacement-blocked": "Start node {node}, or provide another one with `accord cluster add`.",
    NodeSlow "node-slow": "Check the disk, the CPU and the network of node {node}.",
    NoMajority "no-majority": "Start or reconnect the missing nodes. If their disks are lost, see docs/operate/recovery.md.",
    ChannelsLost "channels-lost": "Start any node that is down. If all run, follow \"Recovering individual channels\" in docs/operate/recovery.md.",
    DiskLow "disk-low": "Enlarge the disk of node {node}, or free space on it.",
    DiskFull "disk-full": "Enlarge the disk of node {node}, or free space on it.",
    LinkSaturated "link-saturated": "Add bandwidth, or lower cluster.move_mb_per_second during moves.",
    ClockOff "clock-off": "Fix the time synchronization of node {node}.",
    DataDamaged "data-damaged": "Start any node that is down, and keep all running, so that node {node} can repair itself. Then check its disk.",
    Repairing "repairing": "Keep all other nodes running until node {node} has fetched its replicas.",
    RepairBlocked "repair-blocked": "Fix what `accord check` reports on node {node}.",
    NoIntactCopy "no-intact-copy": "Start any node that is down. If all run, follow \"When no copy is intact\" in docs/operate/recovery.md.",
    ReplicasDiffer "replicas-differ": "Follow \"When replicas differ\" in docs/operate/recovery.md.",
    ReplicationMismatch "replication-mismatch": "Run `accord cluster rebalance`.",
    MovesStuck "moves-stuck": "`accord cluster moves` lists the moves and their obstacles.",
    RestorePaused "restore-paused": "Check the restored data, and then run `accord cluster resume`.",
    SettingsDiffer "settings-differ": "Give all nodes the same cluster.toml and secrets. Reload the changed nodes, and restart those that then ask for it.",
    ReloadFailed "reload-failed": "Fix what `accord check` reports on node {node}, and reload it.",
    RestartNeeded "restart-needed": "Restart node {node}.",
    ProviderUnreachable "provider-unreachable": "Check auth.jwks_url, and that node {node} can connect to it.",
    ReservedName "reserved-name": "Set auth.reserve_names on all nodes, and restart them one at a time.",
    Certificate "certificate": "Install a valid certificate and its key on node {node}.",
    PlainPeers "plain-peers": "Once all nodes use TLS, remove tls.peer.allow_plain and restart node {node}.",
}
