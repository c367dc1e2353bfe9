//! The key `proxy` of `[auth]` and `[[agent]]`: an HTTP proxy for outbound requests.

use data_encoding::BASE64;
use hyper::http::HeaderValue;
use percent_encoding::percent_decode_str;

use super::endpoint::Endpoint;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OutboundProxy {
    /// The proxy's URL, without user and password.
    pub endpoint: Endpoint,
    /// The value of `Proxy-Authorization`. It is marked as sensitive, so `Debug` hides it.
    pub authorization: Option<HeaderValue>,
}

/// The message follows the key's name. It does not repeat the URL, which may hold a password.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "must be an http:// URL without a path, such as \"http://proxy.example:3128\". Requests to https:// URLs stay \
     encrypted through such a proxy"
)]
pub struct ProxyError;

impl OutboundProxy {
    pub fn parse(text: &str) -> Result<OutboundProxy, ProxyError> {
        let rest = text.strip_prefix("http://").ok_or(ProxyError)?;
        let (credentials, address) = match rest.rsplit_once('@') {
            Some((credentials, address)) => (Some(credentials), address),
            None => (None, rest),
        };
        let endpoint = Endpoint::parse(&format!("http://{address}")).ok();
        let endpoint = endpoint.filter(|endpoint| endpoint.target == "/");
        Ok(OutboundProxy {
            endpoint: endpoint.ok_or(ProxyError)?,
            authorization: credentials.map(basic_authorization),
        })
    }
}

fn basic_authorization(credentials: &str) -> HeaderValue {
    let mut decoded: Vec<u8> = percent_decode_str(credentials).collect();
    if !credentials.contains(':') {
        decoded.push(b':');
    }
    let mut value = HeaderValue::try_from(format!("Basic {}", BASE64.encode(&decoded)))
        .expect("base64 is visible ASCII");
    value.set_sensitive(true);
    value
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_become_a_hidden_header() {
        let proxy = OutboundProxy::parse("http://ada:p%40ss@[::1]:3128/").unwrap();
        assert_eq!(proxy.endpoint.to_string(), "http://[::1]:3128/");
        let encoded = BASE64.encode(b"ada:p@ss");
        assert!(!format!("{proxy:?}").contains(&encoded));
        assert_eq!(proxy.authorization.unwrap(), format!("Basic {encoded}"));
        let plain = OutboundProxy::parse("http://proxy.test").unwrap();
        assert_eq!((plain.endpoint.port, plain.authorization), (80, None));
    }

    #[test]
    fn other_urls_are_rejected() {
        for text in [
            "",
            "a:1",
            "http://",
            "https://a",
            "socks5://a",
            "http://a/b",
            "http://a:0",
        ] {
            assert_eq!(OutboundProxy::parse(text), Err(ProxyError), "{text}");
        }
    }
}
