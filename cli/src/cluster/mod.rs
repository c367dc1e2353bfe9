//! `accord cluster`: shows and changes a cluster's nodes and its replication factor.

mod add;
mod change;
mod goal;
mod moves;
mod pace;
mod problems;
mod resume;
mod scrub;
pub mod status;
mod stoppable;
mod upgrade;
mod view;
mod wait;

use super::Arguments;
use super::Common;
use super::error::Error;
use super::execute;
use super::output::counted;

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Show the nodes with their states and replicas, and the cluster's problems.
    Status(Common),
    /// Register a new node, and print how to start it.
    ///
    /// The node counts toward no quorum until it has joined, so `remove` undoes a mistake. With --wait, the command
    /// ends when the node is active.
    Add(Arguments<add::Options>),
    /// Move a node's replicas to the other nodes, and remove it permanently.
    ///
    /// The node may be down. With --wait, the command ends when the node is gone. Until then, `undrain` cancels it.
    Remove(Arguments<change::NodeOptions>),
    /// Move a node's clients and leadership to the other nodes. It keeps its replicas.
    ///
    /// With --wait, the command ends when the node has no sockets and leads nothing.
    Drain(Arguments<change::NodeOptions>),
    /// Return a drained node to service, or cancel a removal in progress.
    Undrain(Arguments<change::NodeOptions>),
    /// Check that every channel keeps a majority of complete replicas without a node.
    ///
    /// It needs no token, and reserves nothing, so stop one node at a time. The exit code is 3 while the node is needed.
    Stoppable(Arguments<stoppable::Options>),
    /// Set the number of replicas of each channel.
    Replication(Arguments<change::ReplicationOptions>),
    /// Spread the replicas evenly over the nodes and zones.
    Rebalance(Arguments<change::Mode>),
    /// List the replica moves in progress, with the reason if one is stuck.
    Moves(Arguments<moves::Options>),
    /// Finalize an upgrade. Afterwards no node can return to the previous version.
    Upgrade(Arguments<change::Mode>),
    /// Verify all data on all nodes now, and repair any damage.
    ///
    /// With --wait, the command ends when all damage is repaired. It fails if some cannot be repaired, or if replicas
    /// differ.
    Scrub(Arguments<scrub::Options>),
    /// Start the jobs, schedules and retention of a restored cluster.
    Resume(Common),
}

pub fn run(command: Command) -> Result<(), Error> {
    match command {
        Command::Status(common) => execute(common, status::with_membership),
        Command::Add(arguments) => arguments.execute(add::run),
        Command::Remove(arguments) => arguments.execute(change::remove),
        Command::Drain(arguments) => arguments.execute(change::drain),
        Command::Undrain(arguments) => arguments.execute(change::undrain),
        Command::Stoppable(arguments) => arguments.execute(stoppable::run),
        Command::Replication(arguments) => arguments.execute(change::replication),
        Command::Rebalance(arguments) => arguments.execute(change::rebalance),
        Command::Moves(arguments) => arguments.execute(moves::run),
        Command::Upgrade(arguments) => arguments.execute(upgrade::run),
        Command::Scrub(arguments) => arguments.execute(scrub::run),
        Command::Resume(common) => execute(common, resume::run),
    }
}

fn or_dash(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}
