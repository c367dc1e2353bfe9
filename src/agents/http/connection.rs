//! Opens a connection to an agent without sending a request.
//!
//! The executor connects before it claims a job, so that an unreachable agent costs no attempt and no log write.
//! reqwest connects only as part of a request, which is why agents use hyper directly.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use http_body_util::Full;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use tokio::io::AsyncRead;
use tokio::io::AsyncWrite;
use tokio::net::TcpStream;
use tokio::task::JoinHandle;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::ClientConfig;
use tokio_rustls::rustls::pki_types::ServerName;

use crate::config::endpoint::Endpoint;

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

    pub async fn connect(&self, endpoint: &Endpoint) -> Result<Connection, ConnectError> {
        let address = (endpoint.host.as_str(), endpoint.port);
        let tcp = TcpStream::connect(address)
            .await
            .map_err(ConnectError::Tcp)?;
        // Writes are small in both directions, and a user waits for each.
        let _ = tcp.set_nodelay(true);
        if !endpoint.tls {
            return handshake(tcp).await;
        }
        let name = ServerName::try_from(endpoint.host.clone());
        let name = name.map_err(|error| ConnectError::Tls(io::Error::other(error)))?;
        handshake(self.0.connect(name, tcp).await.map_err(ConnectError::Tls)?).await
    }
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
    let task = tokio::spawn(async move {
        // hyper also reports this error through the request.
        let _ = connection.await;
    });
    Ok(Connection {
        sender,
        task: ConnectionTask(task),
    })
}
