//! Which pages may have a browser ask. Pure.

use axum::http::HeaderMap;
use axum::http::header;

use crate::config::error::ConfigError;
use crate::config::error::invalid;

/// `allowed_origins`, as browsers write them.
#[derive(Clone, Debug, PartialEq)]
pub struct Origins(Vec<String>);

/// What the header `Origin` says of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// No browser, or one that only follows a link or reads from the page's own host.
    Absent,
    /// The node's own host, or one that is listed: the browser's cookie counts.
    Trusted,
    /// Allowed by `*` alone.
    Any,
    Foreign,
}

impl Origins {
    pub fn parse(listed: &[String]) -> Result<Origins, ConfigError> {
        let origins = listed.iter().map(|text| {
            let reason = format!(
                "must be \"*\" or origins such as \"https://chat.example.org\", not {text:?}"
            );
            normal(text).ok_or_else(|| invalid("auth.allowed_origins", reason))
        });
        origins.collect::<Result<_, _>>().map(Origins)
    }

    /// A page that came in the clear is not the own one of a node that `has_tls`.
    pub fn judge(&self, headers: &HeaderMap, has_tls: bool) -> Origin {
        let Some(origin) = headers.get(header::ORIGIN).map(|origin| origin.as_bytes()) else {
            return Origin::Absent;
        };
        let clear = origin.strip_prefix(b"http://").filter(|_| !has_tls);
        let hosts = origin
            .strip_prefix(b"https://")
            .or(clear)
            .zip(headers.get(header::HOST));
        let is_own = hosts.is_some_and(|(page, node)| page.eq_ignore_ascii_case(node.as_bytes()));
        let lists = |origin: &[u8]| self.0.iter().any(|listed| listed.as_bytes() == origin);
        match (is_own || lists(origin), lists(b"*")) {
            (true, _) => Origin::Trusted,
            (false, true) => Origin::Any,
            (false, false) => Origin::Foreign,
        }
    }
}

/// People copy an origin from the address bar, with a slash, and browsers leave the usual port out.
fn normal(text: &str) -> Option<String> {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_origin_matches_as_a_whole() {
        let judge = |listed: &str, origin: &str| {
            let headers = [(header::HOST, "node.test:8081"), (header::ORIGIN, origin)];
            let headers =
                HeaderMap::from_iter(headers.map(|(name, value)| (name, value.parse().unwrap())));
            Origins::parse(&[listed.to_owned()])
                .unwrap()
                .judge(&headers, true)
        };
        for origin in ["https://chat.test", "https://node.test:8081"] {
            assert_eq!(judge("HTTPS://Chat.test:443/", origin), Origin::Trusted);
        }
        for origin in [
            "https://chat.test.other.test",
            "http://chat.test",
            "http://node.test:8081",
            "https://node.test",
            "null",
        ] {
            assert_eq!(judge("https://chat.test", origin), Origin::Foreign);
            assert_eq!(judge("*", origin), Origin::Any);
        }
    }
}
