//! TLS for the client and peer ports, with certificates that are reloaded while the node runs.
//!
//! Invariants:
//! - If the new files are invalid, the last valid certificate stays in use.
//! - A reload affects only new connections, and closes none.

mod explain;
mod files;
mod peer;
mod validity;

use std::io;
use std::sync::Arc;
use std::sync::Mutex;

use accord_raft::Encryption;
use accord_raft::Node;
use accord_raft::ProblemCode;
use accord_raft::lock;
use tokio::net::TcpStream;
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::pki_types::UnixTime;
use tokio_rustls::rustls::server::Acceptor;
use tokio_rustls::server::TlsStream;

use crate::config::node::NodeConfig;
use crate::config::node::is_wildcard;
use crate::config::tls::TlsConfig;
pub use explain::explain;
pub use explain::explain_cause;
pub use explain::explained;
use files::Files;
use files::Loaded;
pub use files::TlsError;
pub use files::certificates;
use peer::MutualTls;
pub use validity::Validity;

/// A client connection, plain or encrypted.
pub type Stream = accord_raft::Stream<TlsStream<TcpStream>>;

/// The first byte of a TLS ClientHello record (RFC 8446, section 5.1).
const HANDSHAKE_RECORD: u8 = 22;

pub struct Tls {
    pub clients: Option<Arc<Port>>,
    peers: Option<Arc<MutualTls>>,
}

/// The reloadable certificate of one port.
#[derive(Debug)]
pub struct Port {
    /// `api`, `public` or `peer`.
    pub name: &'static str,
    files: Files,
    /// The second certificate of the `api` port.
    public: Option<Arc<Port>>,
    state: Mutex<PortState>,
    /// Held during a reload, so that a slow one cannot overwrite a later one.
    reloading: Mutex<()>,
}

#[derive(Debug)]
struct PortState {
    loaded: Loaded,
    /// The hash of the files that `loaded` came from.
    digest: Vec<u8>,
    /// The hash of the current files, if they failed to load.
    failure: Option<Vec<u8>>,
}

impl Tls {
    pub fn load(config: &TlsConfig, own: &NodeConfig) -> Result<Tls, TlsError> {
        let mut tls = Tls {
            clients: None,
            peers: None,
        };
        if let Some((cert, key)) = config.cert_file.clone().zip(config.key_file.clone()) {
            let files = |cert, key| Files {
                cert,
                key,
                mutual: None,
            };
            let public = config
                .public
                .clone()
                .map(|public| Port::load("public", files(public.cert_file, public.key_file), None));
            tls.clients = Some(Port::load("api", files(cert, key), public.transpose()?)?);
        }
        if let Some(peer) = config.peer.clone() {
            let host = peer::server_name(&own.peer)
                .ok()
                .filter(|_| !is_wildcard(&own.peer));
            let files = Files {
                cert: peer.cert_file,
                key: peer.key_file,
                mutual: Some((peer.ca_file, host)),
            };
            tls.peers = Some(Arc::new(MutualTls {
                port: Port::load("peer", files, None)?,
                allows_plain: peer.allow_plain,
            }));
        }
        Ok(tls)
    }

    pub fn peer_encryption(&self) -> Option<Arc<dyn Encryption>> {
        self.peers.clone().map(|peers| peers as _)
    }

    pub fn ports(&self) -> impl Iterator<Item = &Arc<Port>> {
        self.clients
            .iter()
            .chain(self.clients.iter().flat_map(|api| &api.public))
            .chain(self.peers.as_ref().map(|peers| &peers.port))
    }

    /// Returns a description of each TLS problem that needs an operator's attention.
    pub fn problems(&self) -> Vec<(ProblemCode, String)> {
        let mut problems = Vec::new();
        for port in self.ports() {
            let name = port.name;
            if port.is_failing() {
                problems.push(format!(
                    "the new certificate of this node's {name} port cannot be used: see its log"
                ));
            }
            if let Some(problem) = port.loaded().validity.problem(now_s()) {
                problems.push(format!(
                    "the certificate of this node's {name} port {problem}"
                ));
            }
        }
        let certificates = problems
            .into_iter()
            .map(|it| (ProblemCode::Certificate, it));
        let plain = self.peers.iter().filter(|it| it.allows_plain).map(|_| {
            let message = "tls.peer.allow_plain accepts peers without a certificate";
            (ProblemCode::PlainPeers, message.to_owned())
        });
        certificates.chain(plain).collect()
    }

    /// Reloads changed files on every beat. Returns only if no port uses TLS.
    pub async fn watch(&self, node: &Node) {
        let ports: Vec<_> = self.ports().cloned().collect();
        if ports.is_empty() {
            return;
        }
        loop {
            tokio::time::sleep_until(node.next_beat()).await;
            reload(&ports).await;
        }
    }
}

/// Whether the client chose HTTP/2 in the TLS handshake.
pub fn is_http2(stream: &Stream) -> bool {
    match stream {
        Stream::Plain(_) => false,
        Stream::Encrypted(tls) => tls.get_ref().1.alpn_protocol() == Some(files::HTTP2),
    }
}

/// Reloads the certificates whose files have changed.
pub async fn reload(ports: &[Arc<Port>]) {
    let ports = ports.to_vec();
    // A panic has already been logged, and the old certificate stays in use.
    let _ = accord_raft::blocking(move || ports.iter().for_each(|port| port.reload())).await;
}

impl Port {
    /// Performs the TLS handshake if the client starts one. Otherwise returns the plain stream.
    pub async fn accept(&self, tcp: TcpStream) -> io::Result<Stream> {
        let mut first = [0];
        match (tcp.peek(&mut first).await?, first) {
            (0, _) => Err(io::ErrorKind::UnexpectedEof.into()),
            (_, [HANDSHAKE_RECORD]) => {
                let handshake = Box::pin(self.handshake(tcp));
                Ok(Stream::Encrypted(Box::new(
                    handshake.await.map_err(explained)?,
                )))
            }
            _ => Ok(Stream::Plain(tcp)),
        }
    }

    /// Returns the seconds until the certificate expires, or a negative number if it has expired.
    pub fn seconds_left(&self) -> i64 {
        self.loaded().validity.until_s - now_s()
    }

    /// Whether the files have changed and failed to load.
    pub fn is_failing(&self) -> bool {
        lock(&self.state).failure.is_some()
    }

    /// Whether a client that connects to `host:port` gets a certificate for that host.
    pub fn covers(&self, address: &str) -> bool {
        peer::server_name(address).is_ok_and(|name| self.select(Some(&name)).covers(&name))
    }

    async fn handshake(&self, tcp: TcpStream) -> io::Result<TlsStream<TcpStream>> {
        if self.public.is_none() {
            return TlsAcceptor::from(self.loaded().server).accept(tcp).await;
        }
        let start = LazyConfigAcceptor::new(Acceptor::default(), tcp).await?;
        let selected = {
            let hello = start.client_hello();
            let name = hello
                .server_name()
                .and_then(|name| ServerName::try_from(name).ok());
            self.select(name.as_ref())
        };
        start.into_stream(selected.server).await
    }

    /// Selects the certificate for the name that a client asks for. Clients never send an IP address.
    ///
    /// A public wildcard does not take over the node's own names, whose clients may trust only the cluster's CA.
    fn select(&self, name: Option<&ServerName<'_>>) -> Loaded {
        let own = self.loaded();
        let (Some(public), Some(name @ ServerName::DnsName(text))) = (&self.public, name) else {
            return own;
        };
        let public = public.loaded();
        match public.covers(name) && (!own.covers(name) || public.lists(text.as_ref())) {
            true => public,
            false => own,
        }
    }

    fn load(
        name: &'static str,
        files: Files,
        public: Option<Arc<Port>>,
    ) -> Result<Arc<Port>, TlsError> {
        let state = PortState {
            digest: files.digest(),
            loaded: files.load()?,
            failure: None,
        };
        // Start anyway: the node can serve its peers, and loads a renewed certificate without a restart.
        if let Some(problem) = state.loaded.validity.problem(now_s()) {
            tracing::warn!(
                port = name,
                "the certificate {} {problem}",
                files.cert.display()
            );
        }
        Ok(Arc::new(Port {
            name,
            files,
            public,
            state: Mutex::new(state),
            reloading: Mutex::default(),
        }))
    }

    fn loaded(&self) -> Loaded {
        lock(&self.state).loaded.clone()
    }

    fn reload(&self) {
        let _reloading = lock(&self.reloading);
        let digest = self.files.digest();
        if lock(&self.state).digest == digest {
            lock(&self.state).failure = None;
            return;
        }
        let loaded = self.files.load().and_then(|loaded| {
            // Keep the old certificate until the new one is valid. Every beat tries again.
            let (validity, now_s) = (loaded.validity, now_s());
            match validity
                .problem(now_s)
                .filter(|_| !validity.includes(now_s))
            {
                None => Ok(loaded),
                Some(problem) => Err(TlsError::Outdated(self.files.cert.clone(), problem)),
            }
        });
        let mut state = lock(&self.state);
        match loaded {
            Ok(loaded) => {
                *state = PortState {
                    loaded,
                    digest,
                    failure: None,
                };
                tracing::info!(port = self.name, "a new certificate is in use");
            }
            Err(error) => {
                if state.failure.replace(digest.clone()) != Some(digest) {
                    tracing::warn!(port = self.name, %error, "the old certificate stays in use");
                }
            }
        }
    }
}

fn now_s() -> i64 {
    UnixTime::now().as_secs().cast_signed()
}
