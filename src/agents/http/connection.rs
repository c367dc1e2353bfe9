//! Opens a connection to an agent without sending a request.
//!
//! The executor connects before it claims a job, so that an unreachable agent costs no attempt and no log write.
//! reqwest connects only as part of a request, which is why agents use hyper directly.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use http_body_util::Full;
use hyper::Request;
use hyper::client::conn::http1;
use hyper::header;
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use tokio::io::AsyncRead;
use tokio::io::AsyncWrite;
use tokio::net::TcpStream;
use tokio::task::JoinHandle;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::ClientConfig;
use tokio_rustls::rustls::pki_types::ServerName;

use crate::config::endpoint::Endpoint;
use crate::config::outbound_proxy::OutboundProxy;

/// The maximum number of response headers.
const HEADERS_MAX: usize = 100;
/// The size of the read buffer, which also limits the size of a response head.
const READ_BUFFER_BYTES: usize = 64 << 10;

#[derive(Clone)]
pub struct Connector(TlsConnector);

#[derive(Debug)]
pub enum ConnectError {
    Tcp(io::Error),
    Tls(io::Error),
    Http(hyper::Error),
    /// The proxy refused a tunnel with this status.
    Tunnel(u16),
}

/// An open connection that has not carried a request yet.
#[derive(Debug)]
pub struct Connection {
    pub sender: http1::SendRequest<Full<Bytes>>,
    pub task: ConnectionTask,
}

/// The task that does a connection's I/O. Dropping it closes the connection.
#[derive(Debug)]
pub struct ConnectionTask(JoinHandle<()>);

impl Drop for ConnectionTask {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl Connector {
    pub fn new(tls: ClientConfig) -> Connector {
        Connector(Arc::new(tls).into())
    }

    /// Connects to the endpoint. With a proxy, an https endpoint gets a tunnel, and an http endpoint gets a
    /// connection to the proxy itself, because most proxies allow tunnels only to port 443.
    pub async fn connect(&self, endpoint: &Endpoint) -> Result<Connection, ConnectError> {
        let next_hop = endpoint
            .proxy
            .as_ref()
            .map_or(endpoint, |proxy| &proxy.endpoint);
        let tcp = TcpStream::connect((next_hop.host.as_str(), next_hop.port))
            .await
            .map_err(ConnectError::Tcp)?;
        // Writes are small in both directions, and a user waits for each.
        let _ = tcp.set_nodelay(true);
        match (endpoint.tls, &endpoint.proxy) {
            (false, _) => handshake(tcp).await,
            (true, None) => self.encrypt(tcp, endpoint).await,
            (true, Some(proxy)) => {
                let tunnel = Box::pin(tunnel(tcp, proxy, endpoint)).await?;
                Box::pin(self.encrypt(TokioIo::new(tunnel), endpoint)).await
            }
        }
    }

    async fn encrypt(
        &self,
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        endpoint: &Endpoint,
    ) -> Result<Connection, ConnectError> {
        let name = ServerName::try_from(endpoint.host.clone());
        let name = name.map_err(|error| ConnectError::Tls(io::Error::other(error)))?;
        handshake(
            self.0
                .connect(name, stream)
                .await
                .map_err(ConnectError::Tls)?,
        )
        .await
    }
}

async fn tunnel(
    tcp: TcpStream,
    proxy: &OutboundProxy,
    endpoint: &Endpoint,
) -> Result<Upgraded, ConnectError> {
    let authority = match endpoint.host.contains(':') {
        true => format!("[{}]:{}", endpoint.host, endpoint.port),
        false => format!("{}:{}", endpoint.host, endpoint.port),
    };
    let mut request = Request::connect(&authority).header(header::HOST, &authority);
    if let Some(authorization) = &proxy.authorization {
        request = request.header(header::PROXY_AUTHORIZATION, authorization);
    }
    let request = request.body(Full::default());
    let request = request.map_err(|error| ConnectError::Tcp(io::Error::other(error)))?;
    let mut connection = handshake(tcp).await?;
    let response = connection.sender.send_request(request).await;
    let response = response.map_err(ConnectError::Http)?;
    if !response.status().is_success() {
        return Err(ConnectError::Tunnel(response.status().as_u16()));
    }
    hyper::upgrade::on(response)
        .await
        .map_err(ConnectError::Http)
}

async fn handshake(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
) -> Result<Connection, ConnectError> {
    let (sender, connection) = http1::Builder::new()
        .max_headers(HEADERS_MAX)
        .max_buf_size(READ_BUFFER_BYTES)
        .handshake(TokioIo::new(stream))
        .await
        .map_err(ConnectError::Http)?;
    let task = accord_raft::spawn(async move {
        // hyper also reports this error through the request.
        let _ = connection.with_upgrades().await;
    });
    Ok(Connection {
        sender,
        task: ConnectionTask(task),
    })
}
