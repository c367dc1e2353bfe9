//! Mutual TLS between nodes. Any peer with a certificate from the cluster's CA is trusted as a node. The
//! accepting node's certificate must also match the host that was dialed.

use std::io;
use std::io::ErrorKind;
use std::sync::Arc;

use accord_raft::Encryption;
use accord_raft::Stream;
use futures_util::future::BoxFuture;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::ServerName;

use super::Port;
use super::explained;
use crate::config::node::host_of;

const PEER_WITHOUT_TLS: &str =
    "the peer does not use TLS; set tls.peer.allow_plain until all nodes do";

#[derive(Debug)]
pub struct MutualTls {
    pub port: Arc<Port>,
    pub allows_plain: bool,
}

impl Encryption for MutualTls {
    fn dial<'a>(
        &'a self,
        addr: &'a str,
        tcp: TcpStream,
    ) -> BoxFuture<'a, io::Result<Option<Stream>>> {
        Box::pin(async move {
            let client = self
                .port
                .loaded()
                .client
                .expect("the peer port has a client configuration");
            match TlsConnector::from(client)
                .connect(server_name(addr)?, tcp)
                .await
            {
                Ok(tls) => Ok(Some(Stream::Encrypted(Box::new(tls) as _))),
                // Never fall back to plain TCP after a certificate error, so that it is noticed while the
                // other nodes can still serve.
                Err(error) if error.kind() == ErrorKind::InvalidData => Err(explained(error)),
                // A node without TLS closes the connection when it receives a handshake.
                Err(_) if self.allows_plain => Ok(None),
                Err(error) => Err(io::Error::other(format!(
                    "{error}; perhaps {PEER_WITHOUT_TLS}"
                ))),
            }
        })
    }

    fn accept(&self, tcp: TcpStream) -> BoxFuture<'_, io::Result<Stream>> {
        Box::pin(async move {
            match self.port.accept(tcp).await? {
                Stream::Encrypted(tls) => Ok(Stream::Encrypted(tls as _)),
                Stream::Plain(tcp) if self.allows_plain => Ok(Stream::Plain(tcp)),
                Stream::Plain(_) => Err(io::Error::new(ErrorKind::InvalidData, PEER_WITHOUT_TLS)),
            }
        })
    }
}

/// Returns the server name that the certificate at `host:port` must match.
pub fn server_name(address: &str) -> io::Result<ServerName<'static>> {
    ServerName::try_from(host_of(address).to_owned()).map_err(io::Error::other)
}
