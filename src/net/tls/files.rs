//! From the files of one port to what its handshakes are made with.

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
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::pki_types::PrivateKeyDer;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::pki_types::UnixTime;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::server::WebPkiClientVerifier;

use crate::config::error::ConfigError;
use crate::config::key_file::read_key_file;

/// Why files cannot be used; each is a sentence.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error(transparent)]
    Read(#[from] ConfigError),
    #[error("{0} holds no whole certificate in PEM (BEGIN CERTIFICATE)")]
    NoCertificate(PathBuf),
    #[error("{0} holds no private key in PEM, or one with a password")]
    NoKey(PathBuf),
    #[error("the certificate {0} has expired")]
    Expired(PathBuf),
    #[error("the key {key} cannot be used with the first certificate in {cert}: {source}")]
    Pair {
        cert: PathBuf,
        key: PathBuf,
        source: rustls::Error,
    },
    #[error(
        "other nodes would refuse the certificate {0}: {1}. It must come from an authority in ca_file, be for \
         servers and clients, and name the host of this node's `peer`"
    )]
    Stranger(PathBuf, rustls::Error),
}

#[derive(Debug)]
pub struct Files {
    pub cert: PathBuf,
    pub key: PathBuf,
    /// Between nodes: the authorities, and the host that this node is dialled as, if it knows.
    pub mutual: Option<(PathBuf, Option<ServerName<'static>>)>,
}

/// What was made of them.
#[derive(Clone, Debug)]
pub struct Loaded {
    pub server: Arc<ServerConfig>,
    /// Between nodes.
    pub client: Option<Arc<ClientConfig>>,
    /// When the certificate ends, in Unix seconds.
    pub until_s: i64,
}

impl Files {
    /// Differs when any file does. Times and sizes would miss a swapped link or a restored file.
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
        let until_s =
            not_after(&chain[0]).ok_or_else(|| TlsError::NoCertificate(self.cert.clone()))?;
        let key = PrivateKeyDer::from_pem_slice(&read_key_file(&self.key)?);
        let key = key.map_err(|_| TlsError::NoKey(self.key.clone()))?;
        let unpaired = |source| TlsError::Pair {
            cert: self.cert.clone(),
            key: self.key.clone(),
            source,
        };
        let Some((ca, host)) = &self.mutual else {
            let mut server = ServerConfig::builder()
                .with_no_client_auth()
                .with_single_cert(chain, key)
                .map_err(unpaired)?;
            server.alpn_protocols = vec![b"http/1.1".to_vec(), b"http/1.0".to_vec()];
            return Ok(Loaded {
                server: Arc::new(server),
                client: None,
                until_s,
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
        // Links outlive their certificates, so a wrong one would otherwise show at the next restart of another node.
        let stranger = |error| TlsError::Stranger(self.cert.clone(), error);
        of_clients
            .verify_client_cert(&chain[0], &chain[1..], UnixTime::now())
            .map_err(stranger)?;
        if let Some(host) = host {
            of_servers
                .verify_server_cert(&chain[0], &chain[1..], host, &[], UnixTime::now())
                .map_err(stranger)?;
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
        // Each link shows a certificate of today.
        server.send_tls13_tickets = 0;
        client.resumption = Resumption::disabled();
        Ok(Loaded {
            server: Arc::new(server),
            client: Some(Arc::new(client)),
            until_s,
        })
    }
}

impl Loaded {
    /// Negative when the certificate has expired.
    pub fn seconds_left(&self) -> i64 {
        self.until_s - UnixTime::now().as_secs().cast_signed()
    }
}

/// Those of a file, at least one.
pub fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&read_key_file(path)?).collect();
    all.ok()
        .filter(|all| !all.is_empty())
        .ok_or_else(|| TlsError::NoCertificate(path.to_owned()))
}

/// The validity is the fifth field of what is signed, and its end the second of that (RFC 5280, section 4.1).
fn not_after(certificate: &[u8]) -> Option<i64> {
    let field = |der: &[u8], place| {
        let fields = yasna::parse_der(der, |all| all.collect_sequence_of(|field| field.read_der()));
        fields.ok()?.into_iter().nth(place)
    };
    let end = field(&field(&field(certificate, 0)?, 4)?, 1)?;
    let before_2050 = yasna::parse_der(&end, |end| Ok(*end.read_utctime()?.datetime()));
    let end = before_2050
        .or_else(|_| yasna::parse_der(&end, |end| Ok(*end.read_generalized_time()?.datetime())));
    Some(end.ok()?.unix_timestamp())
}
