//! Lets a node detect that `accord dev` started it, and send commands to that supervisor.
//!
//! A command is a line on the node's standard output, which is a pipe to the supervisor. No port is opened.

use std::io;
use std::io::Write as _;
use std::os::unix::process::parent_id;

/// The environment variable that holds the supervisor's PID. It must match the parent's PID, so setting it by
/// accident enables nothing.
pub const VARIABLE: &str = "ACCORD_DEV_SUPERVISOR";

/// Proof that the parent process is a supervisor that accepts commands.
#[derive(Clone, Copy, Debug)]
pub struct Supervisor(());

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SupervisorCommand {
    Kill(u64),
    Start(u64),
}

impl Supervisor {
    pub fn of_this_process() -> Option<Supervisor> {
        let named: u32 = std::env::var(VARIABLE).ok()?.parse().ok()?;
        (named == parent_id()).then_some(Supervisor(()))
    }

    pub fn send(self, order: SupervisorCommand) -> io::Result<()> {
        match order {
            SupervisorCommand::Kill(node) => writeln!(io::stdout(), "kill {node}"),
            SupervisorCommand::Start(node) => writeln!(io::stdout(), "start {node}"),
        }
    }
}

impl SupervisorCommand {
    pub fn parse(line: &str) -> Option<SupervisorCommand> {
        match line.split_once(' ')? {
            ("kill", node) => node.parse().ok().map(SupervisorCommand::Kill),
            ("start", node) => node.parse().ok().map(SupervisorCommand::Start),
            _ => None,
        }
    }
}

/// Returns the number of nodes that must stay up to accept a command to restart the others. Checking the
/// `manage` right needs a quorum, but an open cluster skips that check.
pub fn running_min(nodes: usize, is_open: bool) -> usize {
    if is_open { 1 } else { nodes / 2 + 1 }
}
