//! A node's section of the configuration.

use std::net::IpAddr;
use std::path::PathBuf;

/// One `[[node]]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeConfig {
    pub id: u64,
    /// The `host:port` that clients connect to.
    pub api: String,
    /// The listen address for clients, if it differs from `api`.
    pub api_listen: Option<String>,
    /// The `host:port` that other nodes connect to.
    pub peer: String,
    /// The listen address for other nodes, if it differs from `peer`.
    pub peer_listen: Option<String>,
    /// The data directory. Variables are expanded only for the local node, because their values depend on the
    /// machine.
    pub data_dir: PathBuf,
    /// Whether `data_dir` was resolved against the working directory.
    pub is_data_dir_relative: bool,
    pub zone: Option<String>,
    /// If false, the node runs every group on openraft.
    pub fast_path: bool,
}

impl NodeConfig {
    /// Returns the listen address for clients.
    pub fn api_listens_at(&self) -> &str {
        self.api_listen.as_deref().unwrap_or(&self.api)
    }

    /// Returns the listen address for other nodes.
    pub fn peer_listens_at(&self) -> &str {
        self.peer_listen.as_deref().unwrap_or(&self.peer)
    }
}

/// Returns whether the address is a wildcard: `0.0.0.0` or `[::]`.
pub fn is_wildcard(address: &str) -> bool {
    host_of(address)
        .parse()
        .is_ok_and(|ip: IpAddr| ip.is_unspecified())
}

/// Returns whether the address is `localhost`, a name below it, or a loopback IP address.
pub fn is_loopback(address: &str) -> bool {
    let host = host_of(address);
    host.rsplit('.').next() == Some("localhost")
        || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

/// Returns the `api_listen` for a generated section, if `api` has a host name. Debian resolves a machine's own name
/// to 127.0.1.1, and a node handles that only for its peer port.
pub fn suggested_api_listen(api: &str) -> Option<String> {
    let (_, port) = api.rsplit_once(':')?;
    let is_name = host_of(api).parse::<IpAddr>().is_err();
    (is_name && !is_loopback(api)).then(|| format!("0.0.0.0:{port}"))
}

/// Returns the host of `host:port`, without IPv6 brackets.
pub fn host_of(address: &str) -> &str {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    host.trim_start_matches('[').trim_end_matches(']')
}
