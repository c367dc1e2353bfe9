//! How a node knows that `accord dev` started it, and what it may ask of that supervisor.
//!
//! An order is a line on the node's standard output, which is a pipe to the supervisor: no port is opened for it.

use std::io;
use std::io::Write as _;
use std::os::unix::process::parent_id;

/// Holds the supervisor's process id, so that a value which is set by accident switches nothing on.
pub const VARIABLE: &str = "ACCORD_DEV_SUPERVISOR";

/// Proof that the parent of this process takes orders.
#[derive(Clone, Copy, Debug)]
pub struct Supervisor(());

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    Kill(u64),
    Start(u64),
}

impl Supervisor {
    pub fn of_this_process() -> Option<Supervisor> {
        let named: u32 = std::env::var(VARIABLE).ok()?.parse().ok()?;
        (named == parent_id()).then_some(Supervisor(()))
    }

    pub fn send(self, order: Order) -> io::Result<()> {
        match order {
            Order::Kill(node) => writeln!(io::stdout(), "kill {node}"),
            Order::Start(node) => writeln!(io::stdout(), "start {node}"),
        }
    }
}

impl Order {
    pub fn parse(line: &str) -> Option<Order> {
        match line.split_once(' ')? {
            ("kill", node) => node.parse().ok().map(Order::Kill),
            ("start", node) => node.parse().ok().map(Order::Start),
            _ => None,
        }
    }
}

/// How many of so many `nodes` must run to take the order that starts the others. Checking a user's right to
/// manage takes a majority, which an open cluster does not need.
pub fn running_min(nodes: usize, is_open: bool) -> usize {
    if is_open { 1 } else { nodes / 2 + 1 }
}
