//! Builds the rustls configuration of one port from its certificate and key files.

use std::path::Path;
use std::path::PathBuf;
use std::sync::Arc;

use tokio_rustls::rustls;
use tokio_rustls::rustls::ClientConfig;
use tokio_rustls::rustls::RootCertStore;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::client::Resumption;
use tokio_rustls::rustls::client::WebPkiServerVerifier;
use tokio_rustls::rustls::client::danger::ServerCertVerifier as _;
use tokio_rustls::rustls::client::verify_server_name;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::pki_types::PrivateKeyDer;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::pki_types::UnixTime;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::server::ParsedCertificate;
use tokio_rustls::rustls::server::WebPkiClientVerifier;

use super::explain;
use super::validity::Validity;
use crate::config::error::ConfigError;
use crate::config::key_file::read_key_file;

/// The ALPN name of HTTP/2.
pub const HTTP2: &[u8] = b"h2";

/// An error in loading a certificate or key.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error(transparent)]
    Read(#[from] ConfigError),
    #[error("{0} contains no complete PEM certificate (BEGIN CERTIFICATE)")]
    NoCertificate(PathBuf),
    #[error("{0} contains no private key in PEM format, or the key is password-protected")]
    NoKey(PathBuf),
    #[error("the certificate {0} {1}")]
    Outdated(PathBuf, String),
    #[error("the key {key} cannot be used with the first certificate in {cert}: {}", explain(.cause))]
    Pair {
        cert: PathBuf,
        key: PathBuf,
        cause: rustls::Error,
    },
    #[error(
        "other nodes would reject the certificate {cert}: {}. It must be issued by a CA in ca_file, allow \
         server and client authentication, and match the host of this node's `peer`",
        explain(.cause)
    )]
    Untrusted { cert: PathBuf, cause: rustls::Error },
}

#[derive(Debug)]
pub struct Files {
    pub cert: PathBuf,
    pub key: PathBuf,
    /// For the peer port: the CA file, and the host name that peers use to reach this node, if known.
    pub mutual: Option<(PathBuf, Option<ServerName<'static>>)>,
}

/// The rustls configuration loaded from a port's files.
#[derive(Clone, Debug)]
pub struct Loaded {
    pub server: Arc<ServerConfig>,
    /// The configuration for outgoing connections. Only the peer port has one.
    pub client: Option<Arc<ClientConfig>>,
    pub validity: Validity,
    leaf: Arc<CertificateDer<'static>>,
}

impl Loaded {
    /// Whether the certificate is valid for `name`, which a wildcard may match.
    pub fn covers(&self, name: &ServerName<'_>) -> bool {
        ParsedCertificate::try_from(&*self.leaf)
            .is_ok_and(|leaf| verify_server_name(&leaf, name).is_ok())
    }

    /// Whether the certificate contains exactly this name. rustls does not list the names, so this searches for
    /// the DER encoding: the length, and then the text.
    pub fn lists(&self, name: &str) -> bool {
        self.leaf.windows(1 + name.len()).any(|field| {
            usize::from(field[0]) == name.len() && field[1..].eq_ignore_ascii_case(name.as_bytes())
        })
    }
}

impl Files {
    /// Hashes the files' contents to detect changes. Modification times and sizes would miss a swapped
    /// symlink or a restored file.
    pub fn digest(&self) -> Vec<u8> {
        let mut digest = ring::digest::Context::new(&ring::digest::SHA256);
        for path in [&self.cert, &self.key]
            .into_iter()
            .chain(self.mutual.as_ref().map(|(ca, _)| ca))
        {
            digest.update(&read_key_file(path).unwrap_or_default());
        }
        digest.finish().as_ref().to_vec()
    }

    pub fn load(&self) -> Result<Loaded, TlsError> {
        let chain = certificates(&self.cert)?;
        let leaf = Arc::new(chain[0].clone());
        let validity =
            Validity::of(&chain[0]).ok_or_else(|| TlsError::NoCertificate(self.cert.clone()))?;
        let key = PrivateKeyDer::from_pem_slice(&read_key_file(&self.key)?);
        let key = key.map_err(|_| TlsError::NoKey(self.key.clone()))?;
        let unpaired = |cause| TlsError::Pair {
            cert: self.cert.clone(),
            key: self.key.clone(),
            cause,
        };
        let Some((ca, host)) = &self.mutual else {
            let mut server = ServerConfig::builder()
                .with_no_client_auth()
                .with_single_cert(chain, key)
                .map_err(unpaired)?;
            server.alpn_protocols = [HTTP2, b"http/1.1", b"http/1.0"].map(<[u8]>::to_vec).into();
            return Ok(Loaded {
                server: Arc::new(server),
                client: None,
                validity,
                leaf,
            });
        };
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(certificates(ca)?);
        let roots = Arc::new(roots);
        let no_roots = |_| TlsError::NoCertificate(ca.clone());
        let of_clients = WebPkiClientVerifier::builder(Arc::clone(&roots))
            .build()
            .map_err(no_roots)?;
        let of_servers = WebPkiServerVerifier::builder(roots)
            .build()
            .map_err(no_roots)?;
        // Verify this node's own certificate now. Open links are not verified again, so a bad certificate
        // would otherwise go unnoticed until a peer restarts.
        let untrusted = |cause| TlsError::Untrusted {
            cert: self.cert.clone(),
            cause,
        };
        of_clients
            .verify_client_cert(&chain[0], &chain[1..], UnixTime::now())
            .map_err(untrusted)?;
        if let Some(host) = host {
            of_servers
                .verify_server_cert(&chain[0], &chain[1..], host, &[], UnixTime::now())
                .map_err(untrusted)?;
        }
        let versions = &[&rustls::version::TLS13];
        let server = ServerConfig::builder_with_protocol_versions(versions)
            .with_client_cert_verifier(of_clients);
        let mut server = server
            .with_single_cert(chain.clone(), key.clone_key())
            .map_err(unpaired)?;
        let client =
            ClientConfig::builder_with_protocol_versions(versions).with_webpki_verifier(of_servers);
        let mut client = client.with_client_auth_cert(chain, key).map_err(unpaired)?;
        // Disable session resumption, so that every new link presents the current certificate.
        server.send_tls13_tickets = 0;
        client.resumption = Resumption::disabled();
        Ok(Loaded {
            server: Arc::new(server),
            client: Some(Arc::new(client)),
            validity,
            leaf,
        })
    }
}

/// Reads all certificates in a PEM file. Fails if there are none.
pub fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&read_key_file(path)?).collect();
    all.ok()
        .filter(|all| !all.is_empty())
        .ok_or_else(|| TlsError::NoCertificate(path.to_owned()))
}
