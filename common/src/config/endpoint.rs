//! Parses the absolute URLs of other servers.
//!
//! Invariant: an [`Endpoint`] has a host, a port and a path, and no user or password. Hosts come only from the
//! configuration, never from a message, a response or a redirect. This prevents server-side request forgery.

use std::fmt;

use hyper::http::Uri;
use hyper::http::uri::Scheme;

use super::outbound_proxy::OutboundProxy;
use super::outbound_proxy::ProxyError;

const URL_BYTES_MAX: usize = 2_048;

/// A parsed `http` or `https` URL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    /// Whether the scheme is `https`.
    pub tls: bool,
    /// A host name or an IP address. IPv6 addresses have no brackets.
    pub host: String,
    pub port: u16,
    /// The value of the `Host` header, as written in the URL.
    pub authority: String,
    /// The path and query, starting with a slash.
    pub target: String,
    /// The proxy through which an agent or an identity provider is reached.
    pub proxy: Option<Box<OutboundProxy>>,
}

/// The reason why a URL is invalid. Each message follows the name of a configuration key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EndpointError {
    #[error("must be an absolute URL such as \"http://127.0.0.1:11434/v1\"")]
    NotAbsolute,
    #[error("must begin with http:// or https://")]
    Scheme,
    #[error(
        "must not contain a user or a password; put the secret in an environment variable or a file"
    )]
    UserInfo,
    #[error("must have a port from 1 to 65535, or none")]
    Port,
    #[error("must be at most 2048 bytes long")]
    TooLong,
}

impl Endpoint {
    pub fn parse(text: &str) -> Result<Endpoint, EndpointError> {
        if text.len() > URL_BYTES_MAX {
            return Err(EndpointError::TooLong);
        }
        let uri: Uri = text.parse().map_err(|_| EndpointError::NotAbsolute)?;
        let (Some(scheme), Some(authority)) = (uri.scheme(), uri.authority()) else {
            return Err(EndpointError::NotAbsolute);
        };
        let tls = match scheme {
            _ if *scheme == Scheme::HTTP => false,
            _ if *scheme == Scheme::HTTPS => true,
            _ => return Err(EndpointError::Scheme),
        };
        if authority.as_str().contains('@') {
            return Err(EndpointError::UserInfo);
        }
        let host = authority.host();
        if host.is_empty() {
            return Err(EndpointError::NotAbsolute);
        }
        let port = match &authority.as_str()[host.len()..] {
            "" if tls => 443,
            "" => 80,
            text => {
                let port = text.strip_prefix(':').and_then(|text| text.parse().ok());
                port.filter(|port| *port > 0).ok_or(EndpointError::Port)?
            }
        };
        let bare = host
            .strip_prefix('[')
            .and_then(|host| host.strip_suffix(']'));
        let target = uri.path_and_query().map_or("/", |target| target.as_str());
        Ok(Endpoint {
            tls,
            host: bare.unwrap_or(host).to_owned(),
            port,
            authority: authority.as_str().to_owned(),
            target: target.to_owned(),
            proxy: None,
        })
    }

    /// Sets the proxy, from the value of a `proxy` key.
    pub fn through(self, proxy: Option<&str>) -> Result<Endpoint, ProxyError> {
        let proxy = proxy.map(OutboundProxy::parse).transpose()?.map(Box::new);
        Ok(Endpoint { proxy, ..self })
    }

    /// Appends `path` to this URL's path. Keeps the query, which may hold an API version.
    pub fn below(&self, path: &str) -> Endpoint {
        let (base, query) = match self.target.split_once('?') {
            Some((base, query)) => (base, format!("?{query}")),
            None => (self.target.as_str(), String::new()),
        };
        let base = base.trim_end_matches('/');
        Endpoint {
            target: format!("{base}/{path}{query}"),
            ..self.clone()
        }
    }

    /// Returns whether the host is this machine, in which case TLS is unnecessary.
    pub fn is_loopback(&self) -> bool {
        let address = self.host.parse::<std::net::IpAddr>();
        self.host.eq_ignore_ascii_case("localhost")
            || address.is_ok_and(|address| address.is_loopback())
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = if self.tls { "https" } else { "http" };
        write!(f, "{scheme}://{}{}", self.authority, self.target)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[track_caller]
    fn parts(text: &str, tls: bool, host: &str, port: u16, target: &str) {
        let found = Endpoint::parse(text).unwrap();
        assert_eq!(
            (found.tls, found.host.as_str(), found.port),
            (tls, host, port)
        );
        assert_eq!(found.target, target);
    }

    #[test]
    fn urls_are_taken_apart() {
        parts(
            "http://127.0.0.1:11434/v1",
            false,
            "127.0.0.1",
            11_434,
            "/v1",
        );
        parts("https://api.example", true, "api.example", 443, "/");
        parts("http://[::1]:80/hook?a=1", false, "::1", 80, "/hook?a=1");
        parts("http://[::1]/", false, "::1", 80, "/");
        for (bad, error) in [
            ("", EndpointError::NotAbsolute),
            ("/v1", EndpointError::NotAbsolute),
            ("127.0.0.1:80", EndpointError::NotAbsolute),
            ("http://", EndpointError::NotAbsolute),
            ("ftp://a/", EndpointError::Scheme),
            ("http://me:secret@a/", EndpointError::UserInfo),
            ("http://a:0/", EndpointError::Port),
        ] {
            assert_eq!(Endpoint::parse(bad), Err(error), "{bad}");
        }
    }

    #[test]
    fn paths_go_below_a_base() {
        for base in ["http://a/v1", "http://a/v1/"] {
            let base = Endpoint::parse(base).unwrap();
            let below = base.below("chat/completions");
            assert_eq!(below.to_string(), "http://a/v1/chat/completions");
        }
        let bare = Endpoint::parse("http://a").unwrap();
        assert_eq!(bare.below("x").to_string(), "http://a/x");
        let query = Endpoint::parse("http://a/v1/?api-version=1").unwrap();
        assert_eq!(query.below("x").to_string(), "http://a/v1/x?api-version=1");
    }

    #[test]
    fn loopback_is_recognised() {
        let loopback = |text| Endpoint::parse(text).unwrap().is_loopback();
        assert!(loopback("http://localhost:1/") && loopback("http://[::1]/"));
        assert!(loopback("http://127.3.2.1/") && !loopback("http://10.0.0.1/"));
        assert!(!loopback("http://localhost.example/"));
    }

    proptest! {
        #[test]
        fn no_text_panics(text in any::<String>(), tail in "[a-z0-9:/@\\[\\].?#%-]{0,40}") {
            let _ = Endpoint::parse(&text);
            let _ = Endpoint::parse(&format!("http://{tail}"));
        }
    }
}
