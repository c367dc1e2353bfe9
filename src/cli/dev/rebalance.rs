//! Gives a node that was added to the local cluster its share of the replicas.

use std::time::Duration;

use super::layout::Layout;
use super::show::print_line;
use crate::cli::probe::Probe;

/// The attempts cover an election of the directory's leader.
const ATTEMPTS_MAX: usize = 5;
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Requests a rebalance through the new node. If that fails, the node stays new, so its next start tries again.
pub async fn after_join(layout: Layout, node: u64, api: String) {
    let probe = Probe::new(&layout.config);
    let mut failure = String::new();
    for _ in 0..ATTEMPTS_MAX {
        match probe.post(&api, "/api/cluster/rebalance").await {
            Ok((202, _)) => {
                // A marker that remains only causes another rebalance.
                let _ = std::fs::remove_file(layout.marker(node));
                return print_line(&format!("accord | moving replicas to node {node}"));
            }
            Ok((status, _)) => failure = format!("status {status}"),
            Err(error) => failure = error.to_string(),
        }
        accord_raft::pause(RETRY_DELAY).await;
    }
    print_line(&format!(
        "accord | cannot move replicas to node {node} ({failure}); run `accord cluster rebalance`"
    ));
}
