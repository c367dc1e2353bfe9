//! Establishes that the other nodes have intact copies, before `accord rejoin --delete` destroys this one. Their
//! positions do not show that, and a store that cannot be opened has none to compare.

use std::time::Duration;

use tokio::time::Instant;

use super::consult;
use crate::cli::members::Contact;
use crate::cli::members::Overview;
use crate::cli::members::overview;
use crate::cli::probe::Probe;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The time for which a scrubbing node may be silent or lack a majority. Its scrub may then never end.
const STALL_MAX: Duration = Duration::from_secs(30);

/// Scrubs `others`, and checks that their replicas are complete without `node`.
///
/// # Errors
/// The reason why the node's store may be needed.
#[expect(clippy::print_stdout, reason = "the warning is the command's output")]
pub async fn verify_copies(probe: &Probe, others: &[Contact], node: u64) -> Result<(), String> {
    for Contact { id, api } in others {
        match probe.post(api, "/api/cluster/scrub").await {
            Ok((202, _)) => {}
            // In a cluster without credentials, nobody may request a scrub.
            Ok((401, _)) => println!(
                "Node {id} starts no scrub without a token, so only the damage that it knows of counts."
            ),
            Ok((status, _)) => {
                return Err(format!("Node {id} refuses a scrub with status {status}."));
            }
            Err(_) => return Err(format!("Node {id} does not respond.")),
        }
    }
    for other in others {
        wait_until_verified(probe, other).await?;
    }
    let asked = others.first().ok_or("There is no other node.")?;
    consult::check_stoppable(probe, asked, node).await
}

async fn wait_until_verified(probe: &Probe, node: &Contact) -> Result<(), String> {
    let (id, mut working_at) = (node.id, Instant::now());
    while working_at.elapsed() < STALL_MAX {
        let view = overview(probe, node).await;
        match view.as_ref().and_then(|it| it.node(id)?.scrub) {
            Some(scrub) if scrub.replicas_damaged > 0 => {
                return Err(format!("Node {id} has damaged replicas."));
            }
            Some(scrub) if !scrub.pending => return Ok(()),
            Some(_) if view.as_ref().is_some_and(Overview::has_quorum) => {
                working_at = Instant::now()
            }
            _ => {}
        }
        accord_raft::pause(POLL_INTERVAL).await;
    }
    Err(format!("Node {id} has not finished its scrub."))
}
