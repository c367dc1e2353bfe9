//! One node of the configuration, and its addresses.

use std::net::IpAddr;
use std::path::PathBuf;

/// One `[[node]]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeConfig {
    pub id: u64,
    /// `host:port` where clients find it.
    pub api: String,
    /// `host:port` where it listens for them, if that is not where they find it.
    pub api_listen: Option<String>,
    /// `host:port` where the other nodes find it.
    pub peer: String,
    /// `host:port` where it listens for them, if that is not where they find it.
    pub peer_listen: Option<String>,
    /// As it is written, but for the node that the configuration was read for: only its machine knows
    /// what a variable in it stands for.
    pub data_dir: PathBuf,
    pub zone: Option<String>,
    /// If false, the node runs every group on openraft.
    pub fast_path: bool,
}

impl NodeConfig {
    /// `host:port` where it listens for clients.
    pub fn api_listens_at(&self) -> &str {
        self.api_listen.as_deref().unwrap_or(&self.api)
    }

    /// `host:port` where it listens for the other nodes.
    pub fn peer_listens_at(&self) -> &str {
        self.peer_listen.as_deref().unwrap_or(&self.peer)
    }
}

/// Whether this is the address that means all of a machine's, `0.0.0.0` or `[::]`.
pub fn is_everywhere(address: &str) -> bool {
    host_of(address)
        .parse()
        .is_ok_and(|ip: IpAddr| ip.is_unspecified())
}

/// Of `host:port`, without the brackets of IPv6.
pub fn host_of(address: &str) -> &str {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    host.trim_start_matches('[').trim_end_matches(']')
}
