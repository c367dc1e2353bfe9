//! How fast each node and each link is (docs/adr/0035).
//!
//! Every node measures its own disk, pauses and links (`gauges`, `link`), and sends a `report` to all others once a
//! second (`monitor`). It compares itself with their reports (`verdict`), and says in its own whether it is slow. So
//! all nodes agree on that. `board` holds the reports for the leadership policy, `problems` and the metrics.

pub(crate) mod board;
mod gauges;
mod link;
pub(crate) mod monitor;
mod probes;
pub(crate) mod report;
mod stragglers;
mod verdict;
