//! Verifies the certificates of other servers.
//!
//! A server may present a certificate that is itself in the trust store. `openssl req -x509` marks a self-signed
//! certificate as a CA, which rustls rejects for a server, while curl and most other clients accept it.

use std::collections::HashSet;
use std::sync::Arc;

use sha2::Digest as _;
use sha2::Sha256;
use tokio_rustls::rustls::CertificateError;
use tokio_rustls::rustls::ClientConfig;
use tokio_rustls::rustls::DigitallySignedStruct;
use tokio_rustls::rustls::Error;
use tokio_rustls::rustls::RootCertStore;
use tokio_rustls::rustls::SignatureScheme;
use tokio_rustls::rustls::client::WebPkiServerVerifier;
use tokio_rustls::rustls::client::danger::HandshakeSignatureValid;
use tokio_rustls::rustls::client::danger::ServerCertVerified;
use tokio_rustls::rustls::client::danger::ServerCertVerifier;
use tokio_rustls::rustls::client::verify_server_name;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::pki_types::UnixTime;
use tokio_rustls::rustls::server::ParsedCertificate;

use crate::net::tls::Validity;

/// Returns a TLS configuration that trusts the system's certificate authorities and `authorities`.
pub fn tls_config(authorities: impl IntoIterator<Item = CertificateDer<'static>>) -> ClientConfig {
    let system = rustls_native_certs::load_native_certs();
    let trusted = system.certs.into_iter().chain(authorities).collect();
    let builder = ClientConfig::builder();
    let builder = match Verifier::new(trusted) {
        Some(verifier) => builder
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier)),
        None => {
            tracing::info!(
                "this machine has no certificate authorities, so https requests will fail"
            );
            builder.with_root_certificates(RootCertStore::empty())
        }
    };
    builder.with_no_client_auth()
}

#[derive(Debug)]
struct Verifier {
    standard: Arc<WebPkiServerVerifier>,
    /// The SHA-256 hashes of the trusted certificates.
    trusted: HashSet<[u8; 32]>,
}

impl Verifier {
    /// Returns `None` if no certificate is usable.
    fn new(certificates: Vec<CertificateDer<'static>>) -> Option<Verifier> {
        let trusted = certificates.iter().map(fingerprint).collect();
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(certificates);
        let standard = WebPkiServerVerifier::builder(Arc::new(roots))
            .build()
            .ok()?;
        Some(Verifier { standard, trusted })
    }

    fn trusts_directly(&self, certificate: &CertificateDer<'_>, now: UnixTime) -> bool {
        self.trusted.contains(&fingerprint(certificate))
            && Validity::of(certificate).is_some_and(|it| it.includes(now.as_secs().cast_signed()))
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let standard = &self.standard;
        match standard.verify_server_cert(certificate, intermediates, name, ocsp, now) {
            Err(Error::InvalidCertificate(CertificateError::Other(_)))
                if self.trusts_directly(certificate, now) =>
            {
                verify_server_name(&ParsedCertificate::try_from(certificate)?, name)?;
                Ok(ServerCertVerified::assertion())
            }
            verified => verified,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.standard
            .verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.standard
            .verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.standard.supported_verify_schemes()
    }
}

fn fingerprint(certificate: &CertificateDer<'_>) -> [u8; 32] {
    Sha256::digest(certificate).into()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair, date_time_ymd};

    use super::*;
    use crate::net::tls::explain;

    const YEAR_S: u64 = 365 * 86_400;

    /// Returns a certificate of `id.test` that is valid from 2000 to 2010.
    fn self_signed(is_ca: IsCa) -> CertificateDer<'static> {
        let mut params = CertificateParams::new(["id.test".to_owned()]).unwrap();
        params.is_ca = is_ca;
        params.not_before = date_time_ymd(2000, 1, 1);
        params.not_after = date_time_ymd(2010, 1, 1);
        let key = KeyPair::generate().unwrap();
        params.self_signed(&key).unwrap().into()
    }

    #[test]
    fn a_self_signed_certificate_must_be_trusted_current_and_for_the_host() {
        let [trusted, other] =
            [(); 2].map(|()| self_signed(IsCa::Ca(BasicConstraints::Unconstrained)));
        let leaf = self_signed(IsCa::NoCa);
        let verifier = Verifier::new(vec![trusted.clone()]).unwrap();
        for (certificate, host, year, cause) in [
            (&trusted, "id.test", 2005, None),
            (&trusted, "other.test", 2005, Some("not valid for name")),
            (&trusted, "id.test", 2015, Some("expired at 2010-01-01")),
            (
                &trusted,
                "id.test",
                1995,
                Some("not valid before 2000-01-01"),
            ),
            (&other, "id.test", 2005, Some("CA:TRUE")),
            (
                &leaf,
                "id.test",
                2005,
                Some("another CA with the same name"),
            ),
        ] {
            let now = UnixTime::since_unix_epoch(Duration::from_secs((year - 1970) * YEAR_S));
            let name = host.try_into().unwrap();
            let verified = verifier.verify_server_cert(certificate, &[], &name, &[], now);
            let error = verified.err().as_ref().map(explain);
            assert_eq!(error.is_some(), cause.is_some(), "{error:?}");
            let error = error.unwrap_or_default();
            assert!(error.contains(cause.unwrap_or_default()), "{error}");
        }
    }
}
