//! Chooses the addresses that a node listens on.
//!
//! `api` and `peer` are the advertised addresses, which need not be local. A port may be published under
//! another number, or a name may belong to a load balancer. Debian also maps the machine's own name to
//! 127.0.1.1, which other machines cannot reach.
//!
//! `api_listen` and `peer_listen` set the listen addresses explicitly. Without them, this module derives the
//! addresses, and its errors name the key to set.

use std::io;
use std::net::IpAddr;
use std::net::Ipv4Addr;
use std::net::Ipv6Addr;
use std::net::SocketAddr;
use std::net::UdpSocket;

use tokio::net::TcpListener;
use tokio::net::TcpSocket;
use tokio::net::lookup_host;

use super::ACCEPT_QUEUE;
use crate::config::Config;
use crate::config::node::NodeConfig;

/// An error in resolving or binding a listen address.
#[derive(Debug, thiserror::Error)]
pub enum ListenError {
    #[error(
        "cannot resolve {written}: {source}. Set {key}_listen = \"0.0.0.0:{port}\" to listen \
         without resolving the name"
    )]
    Resolve {
        written: String,
        key: &'static str,
        port: u16,
        source: io::Error,
    },
    #[error(
        "{written} is not an address of this machine. Set {key}_listen = \"0.0.0.0:{port}\" to listen \
         on all interfaces and keep advertising that address"
    )]
    NotLocal {
        written: String,
        key: &'static str,
        port: u16,
    },
    #[error("cannot listen on {address} for {audience}: {source}")]
    Listen {
        address: SocketAddr,
        audience: &'static str,
        source: io::Error,
    },
}

/// The configuration of the client port or the peer port.
struct Port<'a> {
    key: &'static str,
    audience: &'static str,
    /// The advertised address.
    advertised: &'a str,
    listen: Option<&'a str>,
}

/// Listens for clients on every local address that `api_listen` or `api` resolves to.
///
/// # Errors
/// Fails if no resolved address is local, or if one cannot be bound.
pub async fn for_clients(
    config: &Config,
    own: &NodeConfig,
) -> Result<Vec<TcpListener>, ListenError> {
    let port = Port::api(own);
    let addresses = port.addresses().await?;
    if port.resolves_only_to_loopback(&addresses) && has_remote_peers(config, own).await {
        // Only warn: the operator may want just a local proxy to connect.
        tracing::warn!(
            "api = \"{}\" resolves to {} on this machine, so remote clients cannot connect; set \
             api_listen = \"0.0.0.0:{}\" to accept them",
            own.api,
            addresses[0].ip(),
            addresses[0].port(),
        );
    }
    addresses
        .into_iter()
        .map(|address| listen(address).map_err(|source| port.error(address, source)))
        .collect()
}

/// Returns the address to listen on for peers, after checking that it can be bound.
///
/// # Errors
/// Fails if no resolved address is local, or if the address cannot be bound.
pub async fn for_peers(config: &Config, own: &NodeConfig) -> Result<SocketAddr, ListenError> {
    let port = Port::peer(own);
    let addresses = port.addresses().await?;
    let mut address = addresses[0];
    let is_unsure =
        port.is_named() && addresses.len() > 1 || port.resolves_only_to_loopback(&addresses);
    if is_unsure && has_remote_peers(config, own).await {
        address.set_ip(wildcard_address());
        let here: Vec<_> = addresses.iter().map(|here| here.ip().to_string()).collect();
        tracing::info!(
            "peer = \"{}\" resolves to {} on this machine, but may resolve differently on peers: listening on \
             {address}; set peer_listen to override this",
            own.peer,
            here.join(", "),
        );
    }
    try_address(address).map_err(|source| port.error(address, source))?;
    Ok(address)
}

/// Returns the errors in resolving the node's listen addresses. Does not bind their ports.
pub async fn check(own: &NodeConfig) -> Vec<ListenError> {
    let mut errors = Vec::new();
    for port in [Port::api(own), Port::peer(own)] {
        errors.extend(port.addresses().await.err());
    }
    errors
}

impl<'a> Port<'a> {
    fn api(own: &'a NodeConfig) -> Port<'a> {
        Port {
            key: "api",
            audience: "clients",
            advertised: &own.api,
            listen: own.api_listen.as_deref(),
        }
    }

    fn peer(own: &'a NodeConfig) -> Port<'a> {
        Port {
            key: "peer",
            audience: "the other nodes",
            advertised: &own.peer,
            listen: own.peer_listen.as_deref(),
        }
    }

    /// Resolves the configured address and returns the local results. Fails if there are none.
    async fn addresses(&self) -> Result<Vec<SocketAddr>, ListenError> {
        let key = self.key;
        let (address, written) = match self.listen {
            Some(listen) => (listen, format!("{key}_listen = \"{listen}\"")),
            None => (self.advertised, format!("{key} = \"{}\"", self.advertised)),
        };
        let port = address.rsplit_once(':').map_or("", |(_, port)| port);
        let port = port.parse().unwrap_or_default();
        let found = match lookup_host(address).await {
            Ok(found) => found,
            Err(source) => {
                return Err(ListenError::Resolve {
                    written,
                    key,
                    port,
                    source,
                });
            }
        };
        let mut here = Vec::new();
        for address in found.filter(|address| is_local(*address)) {
            // A hosts file may list an address twice.
            if !here.contains(&address) {
                here.push(address);
            }
        }
        match here.is_empty() {
            true => Err(ListenError::NotLocal { written, key, port }),
            false => Ok(here),
        }
    }

    /// Whether the listen address is derived from a host name. `localhost` does not count, because it is
    /// deliberately local.
    fn is_named(&self) -> bool {
        let host = self
            .advertised
            .rsplit_once(':')
            .map_or("", |(host, _)| host);
        let is_address =
            self.advertised.parse::<SocketAddr>().is_ok() || host.parse::<IpAddr>().is_ok();
        self.listen.is_none() && !is_address && host.split('.').next() != Some("localhost")
    }

    /// Whether the advertised host name resolves only to loopback addresses on this machine.
    fn resolves_only_to_loopback(&self, addresses: &[SocketAddr]) -> bool {
        self.is_named() && addresses.iter().all(|address| address.ip().is_loopback())
    }

    fn error(&self, address: SocketAddr, source: io::Error) -> ListenError {
        ListenError::Listen {
            address,
            audience: self.audience,
            source,
        }
    }
}

/// Whether any peer is on another machine. A peer whose name does not resolve counts as remote.
async fn has_remote_peers(config: &Config, own: &NodeConfig) -> bool {
    for node in config.nodes.iter().filter(|node| node.id != own.id) {
        let found = lookup_host(&node.peer).await;
        if !found.is_ok_and(|mut found| found.any(is_local)) {
            return true;
        }
    }
    false
}

/// Whether the IP address is local, tested by binding to it. The port is ignored, and a permission error
/// counts as local.
fn is_local(mut address: SocketAddr) -> bool {
    address.set_port(0);
    match UdpSocket::bind(address) {
        Ok(_) => true,
        Err(error) => error.kind() == io::ErrorKind::PermissionDenied,
    }
}

/// Returns the wildcard address: `::` if IPv6 is available, since it also accepts IPv4, and otherwise
/// `0.0.0.0`.
fn wildcard_address() -> IpAddr {
    let every = Ipv6Addr::UNSPECIFIED;
    match is_local((every, 0).into()) {
        true => every.into(),
        false => Ipv4Addr::UNSPECIFIED.into(),
    }
}

pub(super) fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    bind(address)?.listen(ACCEPT_QUEUE)
}

/// Checks that the address can be bound, so that startup fails before the store is opened.
fn try_address(address: SocketAddr) -> io::Result<()> {
    bind(address).map(drop)
}

fn bind(address: SocketAddr) -> io::Result<TcpSocket> {
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
    };
    // Connections of the previous process may still be in TIME_WAIT.
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    Ok(socket)
}
