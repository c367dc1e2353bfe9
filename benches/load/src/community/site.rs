//! The connections of a user to the nodes, over TLS.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use accord_jepsen::Cluster;
use serde::{Deserialize, Serialize};
use tokio::net::{TcpSocket, TcpStream};
use tokio_rustls::client::TlsStream;
use tokio_tungstenite::tungstenite::{ClientRequestBuilder, protocol::WebSocketConfig};
use tokio_tungstenite::{WebSocketStream, client_async_with_config};

use super::Error;
use super::model::Place;
use crate::http::{self, Failure, Request, Response};
use crate::tls::Trust;

/// Small, because a process has thousands of sockets.
const READ_BUFFER_BYTES: usize = 4 << 10;

pub type Socket = WebSocketStream<TlsStream<TcpStream>>;

/// The addresses of the nodes that users may connect to, and the authority of their certificates.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Site {
    pub nodes: Vec<SocketAddr>,
    pub ca_file: PathBuf,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Person {
    /// Unique in the cluster.
    pub number: u32,
    pub name: String,
    pub token: String,
    pub channels: Vec<Place>,
    /// The code with which a visitor enters the server of these channels.
    pub invitation: Option<String>,
}

/// A person's way to one node.
#[derive(Debug)]
pub struct Line {
    node: SocketAddr,
    source: IpAddr,
    token: String,
    trust: Trust,
    http: http::Client,
}

impl Site {
    pub fn of(cluster: &Cluster, ca_file: PathBuf) -> Self {
        let nodes = cluster.ids().into_iter().map(|node| cluster.api_addr(node));
        Self {
            nodes: nodes.collect(),
            ca_file,
        }
    }
}

impl Line {
    /// Gives the person a loopback address of their own. So the rate limits per address keep their defaults, and no
    /// address runs out of ports.
    pub fn new(person: &Person, node: SocketAddr, trust: &Trust) -> Self {
        let source = IpAddr::V4((0x7f01_0000 + person.number).into());
        Self {
            node,
            source,
            token: person.token.clone(),
            trust: trust.clone(),
            http: http::Client::from_source(Some(source), 0, node, Some(trust)),
        }
    }

    /// Repeats a request once if its connection breaks, as browsers do: a node may close an idle one at any time.
    pub async fn request(&self, request: &Request) -> Result<Response, Failure> {
        let token = (request.target != "/readyz").then_some(self.token.as_str());
        match self.http.request(request, token).await {
            Err(Failure::Broken(_)) => self.http.request(request, token).await,
            result => result,
        }
    }

    pub async fn open(&self, target: &str) -> Result<Socket, Error> {
        self.upgrade(self.bind()?, target).await
    }

    /// Opens a socket whose kernel buffer has a fixed size, so that the node notices a slow reader.
    pub async fn open_narrow(&self, target: &str, buffer_bytes: u32) -> Result<Socket, Error> {
        let tcp = self.bind()?;
        tcp.set_recv_buffer_size(buffer_bytes)?;
        self.upgrade(tcp, target).await
    }

    fn bind(&self) -> io::Result<TcpSocket> {
        let tcp = TcpSocket::new_v4()?;
        tcp.set_nodelay(true)?;
        tcp.bind(SocketAddr::new(self.source, 0))?;
        Ok(tcp)
    }

    async fn upgrade(&self, tcp: TcpSocket, target: &str) -> Result<Socket, Error> {
        let request = ClientRequestBuilder::new(format!("wss://{}{target}", self.node).parse()?)
            .with_sub_protocol("accord.v1")
            .with_sub_protocol(format!("accord.token.{}", self.token));
        let config = WebSocketConfig::default().read_buffer_size(READ_BUFFER_BYTES);
        // Boxed, so that an open socket's task does not keep the memory of the handshakes.
        Box::pin(async {
            let tcp = tcp.connect(self.node).await?;
            let tls = self
                .trust
                .connector()
                .connect(self.node.ip().into(), tcp)
                .await?;
            Ok(client_async_with_config(request, tls, Some(config))
                .await?
                .0)
        })
        .await
    }
}
