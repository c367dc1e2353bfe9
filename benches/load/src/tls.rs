//! Client-side TLS for the HTTP client and for the threads that do their own socket I/O.

use std::io;
use std::io::BufRead as _;
use std::io::Read;
use std::io::Write;
use std::net::TcpStream;
use std::path::Path;
use std::sync::Arc;

use tokio_rustls::rustls;
use tokio_rustls::rustls::ClientConfig;
use tokio_rustls::rustls::ClientConnection;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;

/// The authority whose certificates the nodes have, for their IP addresses. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Trust(Arc<ClientConfig>);

/// The TLS of one socket. Boxed, so that a socket without TLS stays small.
#[derive(Debug)]
pub struct Cipher(Box<ClientConnection>);

impl Trust {
    pub fn read(ca_file: &Path) -> io::Result<Trust> {
        let authority = CertificateDer::from_pem_file(ca_file).map_err(io::Error::other)?;
        let mut roots = rustls::RootCertStore::empty();
        roots.add(authority).map_err(io::Error::other)?;
        Ok(Trust::with_roots(roots))
    }

    /// Trusts no certificate.
    pub fn empty() -> Trust {
        Trust::with_roots(rustls::RootCertStore::empty())
    }

    fn with_roots(roots: rustls::RootCertStore) -> Trust {
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let config = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("ring supports the default protocol versions")
            .with_root_certificates(roots)
            .with_no_client_auth();
        Trust(Arc::new(config))
    }

    pub fn config(&self) -> ClientConfig {
        ClientConfig::clone(&self.0)
    }

    pub fn connector(&self) -> tokio_rustls::TlsConnector {
        Arc::clone(&self.0).into()
    }

    pub fn cipher(&self, stream: &TcpStream) -> io::Result<Cipher> {
        let connection = ClientConnection::new(self.0.clone(), stream.peer_addr()?.ip().into());
        Ok(Cipher(Box::new(connection.map_err(io::Error::other)?)))
    }
}

impl Cipher {
    /// For a socket that still blocks. The first write makes the handshake.
    pub fn blocking<'a>(&'a mut self, stream: &'a mut TcpStream) -> impl Read + Write + 'a {
        rustls::Stream::new(&mut *self.0, stream)
    }

    /// Appends to `plain` all that can be read now that `received` has come. No whole record stays
    /// behind: no event of the socket would announce it.
    pub fn decrypt(&mut self, mut received: &[u8], plain: &mut Vec<u8>) -> io::Result<()> {
        loop {
            self.0.process_new_packets().map_err(io::Error::other)?;
            let mut reader = self.0.reader();
            while let Ok(chunk @ [_, ..]) = reader.fill_buf() {
                let length = chunk.len();
                plain.extend_from_slice(chunk);
                reader.consume(length);
            }
            if received.is_empty() || self.0.read_tls(&mut received)? == 0 {
                return Ok(());
            }
        }
    }

    /// Takes as much of `plain` as the bounded buffer of records holds, and returns how much.
    pub fn encrypt(&mut self, plain: &[u8]) -> io::Result<usize> {
        self.0.writer().write(plain)
    }

    pub fn has_records_to_send(&self) -> bool {
        self.0.wants_write()
    }

    /// One write of the records that wait.
    pub fn send(&mut self, mut stream: &TcpStream) -> io::Result<usize> {
        self.0.write_tls(&mut stream)
    }
}
