//! Vitals: measures the speed of each node and each link (docs/adr/0035).
//!
//! Every node measures its own disk, pauses and links (`gauges`, `link`), and sends a `report` to all peers
//! once a second (`monitor`). Each node compares itself with its peers' reports (`verdict`) and declares in
//! its own report whether it is slow, so all nodes agree on which are slow. `health::vitals` stores the reports for
//! the leadership policy, `problems` and the metrics.

mod gauges;
mod link;
pub(crate) mod monitor;
mod probes;
mod stragglers;
mod verdict;
