//! The sections `[tls]`, `[tls.public]` and `[tls.peer]` of `cluster.toml`.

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
    pub public: Option<PublicConfig>,
    pub peer: Option<PeerConfig>,
}

/// A second certificate of the client port, for the clients that ask for one of its names.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PublicConfig {
    pub cert_file: PathBuf,
    pub key_file: PathBuf,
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
        if self.public.is_some() && self.cert_file.is_none() {
            return Err(invalid(
                "tls.public",
                "needs tls.cert_file: a node's only certificate belongs in [tls]",
            ));
        }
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
