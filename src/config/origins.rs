//! The key `auth.allowed_origins`.

use super::error::ConfigError;
use super::error::invalid;

/// The allowed origins, normalized to the form that browsers send.
#[derive(Clone, Debug, PartialEq)]
pub struct Origins(Vec<String>);

impl Origins {
    pub fn parse(listed: &[String]) -> Result<Origins, ConfigError> {
        let origins = listed.iter().map(|text| {
            let reason = format!(
                "must be \"*\" or origins such as \"https://chat.example.org\", not {text:?}"
            );
            normalize_origin(text).ok_or_else(|| invalid("auth.allowed_origins", reason))
        });
        origins.collect::<Result<_, _>>().map(Origins)
    }

    pub fn lists(&self, origin: &[u8]) -> bool {
        self.0.iter().any(|listed| listed.as_bytes() == origin)
    }
}

/// Normalizes an origin: converts it to lower case, and removes a trailing slash and a default port. Returns
/// `None` if it is invalid.
pub fn normalize_origin(text: &str) -> Option<String> {
    let text = text.trim().trim_end_matches('/').to_ascii_lowercase();
    if text == "*" {
        return Some(text);
    }
    let (scheme, host) = text.split_once("://")?;
    let host = match (scheme, host.rsplit_once(':')) {
        ("http", Some((host, "80"))) | ("https", Some((host, "443"))) => host,
        _ => host,
    };
    let is_host = host
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b"-_.:[]".contains(&byte));
    is_host.then(|| format!("{scheme}://{host}"))
}
