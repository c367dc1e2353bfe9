//! Lets a node detect that `accord dev` started it, and send commands to that supervisor.
//!
//! A command is a line on the node's standard output, which is a pipe to the supervisor. No port is opened.

use std::io;
use std::io::Write as _;
use std::os::unix::process::parent_id;

/// The environment variable that holds the supervisor's PID. It must match the parent's PID, so setting it by
/// accident enables nothing.
pub const VARIABLE: &str = "ACCORD_DEV_SUPERVISOR";

/// The line that a node writes to standard output to tell its supervisor that it is ready. Probing the port
/// would be unreliable, because another program may be listening on it.
pub const READY: &str = "ready";

/// The maximum number of nodes in a local cluster, so that one digit key controls each node of a new cluster.
pub const NODES_MAX: u16 = 9;

/// Proof that the parent process is a supervisor that accepts commands.
#[derive(Clone, Copy, Debug)]
pub struct Supervisor(());

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SupervisorCommand {
    Kill(u64),
    Start(u64),
    /// Starts a node that the cluster has just registered.
    Join {
        node: u64,
        api: String,
        peer: String,
    },
    /// Forgets a node that the cluster has removed.
    Removed(u64),
}

impl Supervisor {
    pub fn of_this_process() -> Option<Supervisor> {
        let named: u32 = std::env::var(VARIABLE).ok()?.parse().ok()?;
        (named == parent_id()).then_some(Supervisor(()))
    }

    pub fn send(self, order: &SupervisorCommand) -> io::Result<()> {
        match order {
            SupervisorCommand::Kill(node) => writeln!(io::stdout(), "kill {node}"),
            SupervisorCommand::Start(node) => writeln!(io::stdout(), "start {node}"),
            SupervisorCommand::Join { node, api, peer } => {
                writeln!(io::stdout(), "join {node} {api} {peer}")
            }
            SupervisorCommand::Removed(node) => writeln!(io::stdout(), "removed {node}"),
        }
    }
}

impl SupervisorCommand {
    pub fn parse(line: &str) -> Option<SupervisorCommand> {
        match line.split(' ').collect::<Vec<_>>()[..] {
            ["kill", node] => node.parse().ok().map(SupervisorCommand::Kill),
            ["start", node] => node.parse().ok().map(SupervisorCommand::Start),
            ["removed", node] => node.parse().ok().map(SupervisorCommand::Removed),
            ["join", node, api, peer] => Some(SupervisorCommand::Join {
                node: node.parse().ok()?,
                api: api.to_owned(),
                peer: peer.to_owned(),
            }),
            _ => None,
        }
    }
}

/// Returns the number of nodes that must stay up to accept a command to restart the others. Checking the
/// `manage` right needs a quorum, but an open cluster skips that check.
pub fn running_min(nodes: usize, is_open: bool) -> usize {
    if is_open { 1 } else { nodes / 2 + 1 }
}
