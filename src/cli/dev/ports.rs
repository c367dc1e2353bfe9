//! Whether the local cluster's ports are free, asked before anything starts.

use std::io;
use std::net::TcpListener;

use crate::config::node::NodeConfig;

/// A port that no node could use; a sentence.
#[derive(Debug, thiserror::Error)]
#[error(
    "node {node} cannot listen on {address}: {source}. Stop what uses the port, perhaps another \
     `accord dev`, or choose other ports with --api-port and --peer-port"
)]
pub struct PortError {
    node: u64,
    address: String,
    source: io::Error,
}

/// Takes each port for a moment.
pub fn check(nodes: &[NodeConfig]) -> Result<(), PortError> {
    for node in nodes {
        for address in [node.api_listens_at(), node.peer_listens_at()] {
            TcpListener::bind(address).map_err(|source| PortError {
                node: node.id,
                address: address.to_owned(),
                source,
            })?;
        }
    }
    Ok(())
}
