//! The sections `[tls]` and `[tls.peer]` of `cluster.toml`.

use std::path::PathBuf;

use serde::Deserialize;

use super::error::ConfigError;
use super::error::invalid;

/// The two files are for clients; either port may be encrypted without the other.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TlsConfig {
    pub cert_file: Option<PathBuf>,
    pub key_file: Option<PathBuf>,
    pub peer: Option<PeerConfig>,
}

#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PeerConfig {
    pub cert_file: PathBuf,
    pub key_file: PathBuf,
    pub ca_file: PathBuf,
    /// Nodes without TLS are still talked to: for the restarts that switch it on, or off.
    #[serde(default)]
    pub allow_plain: bool,
}

impl TlsConfig {
    pub fn check(self) -> Result<TlsConfig, ConfigError> {
        match self.cert_file.is_some() == self.key_file.is_some() {
            true => Ok(self),
            false => Err(invalid("tls.cert_file", "and tls.key_file go together")),
        }
    }

    /// Of the URLs of clients.
    pub fn scheme(&self) -> &'static str {
        if self.cert_file.is_some() {
            "https"
        } else {
            "http"
        }
    }
}
