//! The key `auth.allowed_origins`.

use super::error::ConfigError;
use super::error::invalid;
use super::hosts::Host;
use super::hosts::LOOPBACK;

/// The allowed origins, normalized to the form that browsers send.
#[derive(Clone, Debug, PartialEq)]
pub struct Origins {
    allows_loopback: bool,
    entries: Vec<String>,
}

impl Origins {
    pub fn parse(listed: &[String]) -> Result<Origins, ConfigError> {
        let is_loopback = |text: &String| text.trim() == LOOPBACK;
        let origins = listed.iter().filter(|text| !is_loopback(text)).map(|text| {
            let reason = format!(
                "must be \"loopback\", \"*\", or origins such as \"https://chat.example.org\", not {text:?}"
            );
            normalize_origin(text).ok_or_else(|| invalid("auth.allowed_origins", reason))
        });
        Ok(Origins {
            allows_loopback: listed.iter().any(is_loopback),
            entries: origins.collect::<Result<_, _>>()?,
        })
    }

    pub fn lists(&self, origin: &[u8]) -> bool {
        self.entries
            .iter()
            .any(|listed| listed.as_bytes() == origin)
            || self.allows_loopback && web_host(origin).is_some_and(|host| host.is_loopback())
    }
}

/// Returns the host of an `http` or `https` origin.
fn web_host(origin: &[u8]) -> Option<Host> {
    match str::from_utf8(origin).ok()?.split_once("://")? {
        ("http" | "https", host) => Host::parse(host),
        _ => None,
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
