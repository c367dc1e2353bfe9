//! Where a node listens.
//!
//! `api` and `peer` say where others find the node. That need not be an address of its machine: a port can
//! be published under another number, a name belong to a load balancer, and Debian maps a machine's own
//! name to 127.0.1.1, where nobody else gets in. `api_listen` and `peer_listen` say where the node listens;
//! without them that is found out here, and every refusal names the key that helps.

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

/// Why a node cannot listen; each is a sentence.
#[derive(Debug, thiserror::Error)]
pub enum ListenError {
    #[error(
        "cannot resolve {written}: {source}. With {key}_listen = \"0.0.0.0:{port}\" the node listens \
         whatever its name is"
    )]
    Resolve {
        written: String,
        key: &'static str,
        port: u16,
        source: io::Error,
    },
    #[error(
        "{written} is no address of this machine. With {key}_listen = \"0.0.0.0:{port}\" the node listens \
         on all that it has, wherever others find it"
    )]
    Elsewhere {
        written: String,
        key: &'static str,
        port: u16,
    },
    #[error("cannot listen on {address} for {whom}: {source}")]
    Listen {
        address: SocketAddr,
        whom: &'static str,
        source: io::Error,
    },
}

/// One of a node's two ports.
struct Port<'a> {
    key: &'static str,
    whom: &'static str,
    /// Where others find it.
    found_at: &'a str,
    listen: Option<&'a str>,
}

/// Listens for clients, on each address of this machine that the node's name stands for.
///
/// # Errors
/// There is none, or one is in use.
pub async fn for_clients(
    config: &Config,
    own: &NodeConfig,
) -> Result<Vec<TcpListener>, ListenError> {
    let port = Port {
        key: "api",
        whom: "clients",
        found_at: &own.api,
        listen: own.api_listen.as_deref(),
    };
    let addresses = port.addresses().await?;
    if port.is_shut_in(&addresses) && is_spread(config, own).await {
        // It stays so, since a proxy on this machine may be all that is to get in.
        tracing::warn!(
            "api = \"{}\" is {} on this machine: no client on another one can connect, unless \
             api_listen = \"0.0.0.0:{}\" lets them in",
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

/// Where to listen for the other nodes; nobody else does.
///
/// # Errors
/// There is no such place, or it is in use.
pub async fn for_peers(config: &Config, own: &NodeConfig) -> Result<SocketAddr, ListenError> {
    let port = Port {
        key: "peer",
        whom: "the other nodes",
        found_at: &own.peer,
        listen: own.peer_listen.as_deref(),
    };
    let addresses = port.addresses().await?;
    let mut address = addresses[0];
    let is_unsure = port.is_named() && addresses.len() > 1 || port.is_shut_in(&addresses);
    if is_unsure && is_spread(config, own).await {
        address.set_ip(every_address());
        let here: Vec<_> = addresses.iter().map(|here| here.ip().to_string()).collect();
        tracing::info!(
            "peer = \"{}\" is {} on this machine, and may be another address to others: listening on \
             {address}, unless peer_listen says otherwise",
            own.peer,
            here.join(", "),
        );
    }
    try_address(address).map_err(|source| port.error(address, source))?;
    Ok(address)
}

impl Port<'_> {
    /// The addresses of this machine that it stands for; at least one.
    async fn addresses(&self) -> Result<Vec<SocketAddr>, ListenError> {
        let key = self.key;
        let (address, written) = match self.listen {
            Some(listen) => (listen, format!("{key}_listen = \"{listen}\"")),
            None => (self.found_at, format!("{key} = \"{}\"", self.found_at)),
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
        for address in found.filter(|address| is_here(*address)) {
            // A list of hosts may name one twice.
            if !here.contains(&address) {
                here.push(address);
            }
        }
        match here.is_empty() {
            true => Err(ListenError::Elsewhere { written, key, port }),
            false => Ok(here),
        }
    }

    /// Nobody said where to listen, and what others find it by is a name. `localhost` says that nobody
    /// else is meant.
    fn is_named(&self) -> bool {
        let host = self.found_at.rsplit_once(':').map_or("", |(host, _)| host);
        let is_address =
            self.found_at.parse::<SocketAddr>().is_ok() || host.parse::<IpAddr>().is_ok();
        self.listen.is_none() && !is_address && host.split('.').next() != Some("localhost")
    }

    /// The name of this machine means only itself here.
    fn is_shut_in(&self, addresses: &[SocketAddr]) -> bool {
        self.is_named() && addresses.iter().all(|address| address.ip().is_loopback())
    }

    fn error(&self, address: SocketAddr, source: io::Error) -> ListenError {
        ListenError::Listen {
            address,
            whom: self.whom,
            source,
        }
    }
}

/// Whether another node is on another machine. One whose name this machine does not know, or not yet, is.
async fn is_spread(config: &Config, own: &NodeConfig) -> bool {
    for node in config.nodes.iter().filter(|node| node.id != own.id) {
        let found = lookup_host(&node.peer).await;
        if !found.is_ok_and(|mut found| found.any(is_here)) {
            return true;
        }
    }
    false
}

/// Whether this machine has the address: the system lets nobody use another's. The port does not
/// matter, nor whether this process may use it.
fn is_here(mut address: SocketAddr) -> bool {
    address.set_port(0);
    match UdpSocket::bind(address) {
        Ok(_) => true,
        Err(error) => error.kind() == io::ErrorKind::PermissionDenied,
    }
}

/// IPv6's means those of IPv4 too, where there is IPv6.
fn every_address() -> IpAddr {
    let every = Ipv6Addr::UNSPECIFIED;
    match is_here((every, 0).into()) {
        true => every.into(),
        false => Ipv4Addr::UNSPECIFIED.into(),
    }
}

pub(super) fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    bind(address)?.listen(ACCEPT_QUEUE)
}

/// Fails as listening would, before anything is opened that would have to be closed.
fn try_address(address: SocketAddr) -> io::Result<()> {
    bind(address).map(drop)
}

fn bind(address: SocketAddr) -> io::Result<TcpSocket> {
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
    };
    // Connections of the node that ran here before may still be closing.
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    Ok(socket)
}
