//! The sections `[tls]` and `[tls.peer]` of `cluster.toml`.

use std::path::PathBuf;

use serde::Deserialize;

use super::error::ConfigError;
use super::error::invalid;

/// TLS settings. `cert_file` and `key_file` are for the client port. The client and peer ports are configured
/// independently.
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
    /// Whether to allow unencrypted peer connections, for a rolling restart that enables or disables TLS.
    #[serde(default)]
    pub allow_plain: bool,
}

impl TlsConfig {
    pub fn check(self) -> Result<TlsConfig, ConfigError> {
        match self.cert_file.is_some() == self.key_file.is_some() {
            true => Ok(self),
            false => Err(invalid(
                "tls.cert_file",
                "and tls.key_file must be set together",
            )),
        }
    }

    /// Returns the URL scheme of the client port.
    pub fn scheme(&self) -> &'static str {
        if self.cert_file.is_some() {
            "https"
        } else {
            "http"
        }
    }
}
