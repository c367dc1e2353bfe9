//! Checks that the local cluster's ports are free before any node starts.

use std::io;
use std::net::TcpListener;

use crate::config::node::NodeConfig;

/// A node's port cannot be bound.
#[derive(Debug, thiserror::Error)]
#[error(
    "node {node} cannot listen on {address}: {source}. Stop the process that uses the port (perhaps \
     another `accord dev`), or choose other ports with --api-port and --peer-port"
)]
pub struct PortError {
    node: u64,
    address: String,
    source: io::Error,
}

/// Binds each port and releases it immediately.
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
