//! HTTP/1.1 to other servers: agents, the identity provider, other nodes' ports for clients.
//!
//! Invariant: a connection goes to the endpoint's host and nowhere else; no redirect is followed, no proxy asked.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::BodyExt as _;
use http_body_util::Full;
use http_body_util::Limited;
use hyper::Request;
use hyper::client::conn::http1;
use hyper::http::header;
use hyper_util::rt::TokioIo;
use tokio::io::AsyncRead;
use tokio::io::AsyncWrite;
use tokio::net::TcpStream;
use tokio::task::JoinHandle;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::ClientConfig;
use tokio_rustls::rustls::RootCertStore;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::pki_types::ServerName;

use crate::config::endpoint::Endpoint;

/// Most bytes of an answer that is read as a whole.
const BODY_BYTES_MAX: usize = 256 << 10;
/// Most header lines of an answer.
const HEADERS_MAX: usize = 100;
/// Bytes read ahead; also the longest head of an answer.
const READ_BUFFER_BYTES: usize = 64 << 10;
pub const USER_AGENT: &str = concat!("accord/", env!("CARGO_PKG_VERSION"));

/// Makes connections.
#[derive(Clone)]
pub struct Connector(TlsConnector);

#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    #[error("no connection: {0}")]
    Tcp(io::Error),
    #[error("TLS failed: {0}")]
    Tls(io::Error),
    #[error(transparent)]
    Http(#[from] hyper::Error),
}

/// A connection on which nothing has been asked yet.
#[derive(Debug)]
pub struct Link {
    pub sender: http1::SendRequest<Full<Bytes>>,
    pub connection: Connection,
}

/// Moves the bytes of one connection, until dropped.
#[derive(Debug)]
pub struct Connection(JoinHandle<()>);

impl Drop for Connection {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl Connector {
    /// Trusts the certificate authorities that this machine trusts, and these.
    pub fn new(authorities: impl IntoIterator<Item = CertificateDer<'static>>) -> Connector {
        let found = rustls_native_certs::load_native_certs();
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(found.certs.into_iter().chain(authorities));
        if roots.is_empty() {
            tracing::info!(
                "this machine has no certificate authorities: no https URL can be reached"
            );
        }
        Connector::trusting(roots)
    }

    pub fn trusting(roots: RootCertStore) -> Connector {
        let tls = ClientConfig::builder()
            .with_root_certificates(roots)
            .with_no_client_auth();
        Connector(Arc::new(tls).into())
    }

    pub async fn connect(&self, endpoint: &Endpoint) -> Result<Link, ConnectError> {
        let address = (endpoint.host.as_str(), endpoint.port);
        let tcp = TcpStream::connect(address)
            .await
            .map_err(ConnectError::Tcp)?;
        // Small writes in both directions, and a user waits for each.
        let _ = tcp.set_nodelay(true);
        if !endpoint.tls {
            return handshake(tcp).await;
        }
        let name = ServerName::try_from(endpoint.host.clone());
        let name = name.map_err(|error| ConnectError::Tls(io::Error::other(error)))?;
        handshake(self.0.connect(name, tcp).await.map_err(ConnectError::Tls)?).await
    }

    /// The status and the body of an answer.
    pub async fn get(
        &self,
        endpoint: &Endpoint,
        token: Option<&str>,
        within: Duration,
    ) -> io::Result<(u16, Bytes)> {
        let mut request = Request::get(&endpoint.target)
            .header(header::HOST, &endpoint.authority)
            .header(header::USER_AGENT, USER_AGENT)
            .header(header::CONNECTION, "close");
        if let Some(token) = token {
            request = request.header(header::AUTHORIZATION, format!("Bearer {token}"));
        }
        let exchange = Box::pin(async {
            let mut link = self.connect(endpoint).await?;
            let answer = link
                .sender
                .send_request(request.body(Full::default())?)
                .await?;
            let status = answer.status().as_u16();
            let body = Limited::new(answer.into_body(), BODY_BYTES_MAX)
                .collect()
                .await;
            body.map(|body| (status, body.to_bytes()))
        });
        tokio::time::timeout(within, exchange)
            .await?
            .map_err(io::Error::other)
    }
}

async fn handshake(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
) -> Result<Link, ConnectError> {
    let (sender, connection) = http1::Builder::new()
        .max_headers(HEADERS_MAX)
        .max_buf_size(READ_BUFFER_BYTES)
        .handshake(TokioIo::new(stream))
        .await?;
    let moving = tokio::spawn(async move {
        // Its error is that of the request, too.
        let _ = connection.await;
    });
    Ok(Link {
        sender,
        connection: Connection(moving),
    })
}
