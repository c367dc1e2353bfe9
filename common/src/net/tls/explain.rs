//! Describes TLS errors in words. rustls prints most certificate errors only as the name of a variant.

use std::error::Error;
use std::io;
use std::time::Duration;
use std::time::UNIX_EPOCH;

use tokio_rustls::rustls;
use tokio_rustls::rustls::AlertDescription;
use tokio_rustls::rustls::CertificateError;

/// The last second that RFC 3339 can express.
const YEAR_9999_END_S: u64 = 253_402_300_799;

/// Describes the TLS error among the causes of `error`, if there is one.
pub fn explain_cause(mut error: &(dyn Error + 'static)) -> Option<String> {
    loop {
        if let Some(error) = error.downcast_ref() {
            return Some(explain(error));
        }
        error = match error.downcast_ref::<io::Error>() {
            // `source` would skip the wrapped error.
            Some(error) => error.get_ref()?,
            None => error.source()?,
        };
    }
}

/// Replaces a TLS error's message with its description, and keeps its kind.
pub fn explained(error: io::Error) -> io::Error {
    match explain_cause(&error) {
        Some(cause) => io::Error::new(error.kind(), cause),
        None => error,
    }
}

pub fn explain(error: &rustls::Error) -> String {
    match error {
        rustls::Error::InvalidCertificate(error) => explain_certificate(error),
        rustls::Error::InconsistentKeys(_) => "the key belongs to another certificate. In a chain, the node's \
                                               own certificate must come first"
            .to_owned(),
        rustls::Error::General(text) if text.contains("private key") => {
            "the key's type is not supported: use ECDSA with P-256 or P-384, Ed25519, or RSA with 2048 to 4096 \
             bits"
                .to_owned()
        }
        rustls::Error::AlertReceived(AlertDescription::UnknownCA) => {
            "the other side does not trust the CA that issued this node's certificate".to_owned()
        }
        rustls::Error::AlertReceived(AlertDescription::CertificateExpired) => {
            "the other side says that this node's certificate has expired, or is not valid yet".to_owned()
        }
        rustls::Error::InvalidMessage(_) => format!("{error}; the port may not use TLS"),
        error => error.to_string(),
    }
}

/// Formats Unix seconds as RFC 3339.
pub fn date(unix_s: u64) -> String {
    let time = UNIX_EPOCH + Duration::from_secs(unix_s.min(YEAR_9999_END_S));
    humantime::format_rfc3339_seconds(time).to_string()
}

fn explain_certificate(error: &CertificateError) -> String {
    let text = match error {
        CertificateError::ExpiredContext { not_after, .. } => {
            return format!("the certificate expired at {}", date(not_after.as_secs()));
        }
        CertificateError::NotValidYetContext { not_before, .. } => {
            let start = date(not_before.as_secs());
            return format!("the certificate is not valid before {start}: check the clocks");
        }
        CertificateError::Expired => "the certificate has expired",
        CertificateError::UnknownIssuer => {
            "the certificate is not issued by a trusted CA, or its chain lacks an intermediate certificate"
        }
        CertificateError::BadSignature => {
            "the certificate's signature is wrong; another CA with the same name may have issued it"
        }
        CertificateError::BadEncoding => "the certificate is not valid DER",
        CertificateError::UnsupportedSignatureAlgorithmContext { .. }
        | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            "the certificate is signed with an unsupported algorithm, such as SHA-1 or P-521"
        }
        // rustls passes these on as errors of webpki, whose types it does not export.
        CertificateError::Other(other) => match other.0.to_string().as_str() {
            "CaUsedAsEndEntity" => {
                "the certificate is a CA certificate (CA:TRUE). A self-signed one works only for https, if it is \
                 itself among the trusted certificates"
            }
            "UnsupportedCertVersion" => {
                "the certificate has X.509 version 1, but version 3 is required: issue it with a subjectAltName \
                 extension"
            }
            "UnsupportedCriticalExtension" => {
                "the certificate has an unsupported critical extension"
            }
            "EndEntityUsedAsCa" => "the certificate's issuer is not a CA (it lacks CA:TRUE)",
            name => return format!("the certificate is invalid ({name})"),
        },
        error => return error.to_string(),
    };
    text.to_owned()
}
