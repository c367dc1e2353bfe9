//! Reaches hosts that the system resolves but the URL standard rejects: names that end in a number, such as
//! `accord.1`, and IPv6 addresses with a zone. reqwest sees an alias for such a host, and the resolver undoes it.

use data_encoding::HEXLOWER;
use reqwest::Method;
use reqwest::RequestBuilder;
use reqwest::Url;
use reqwest::dns::Addrs;
use reqwest::dns::Name;
use reqwest::dns::Resolve;
use reqwest::dns::Resolving;
use reqwest::header;

use crate::config::endpoint::Endpoint;

/// `.invalid` is reserved, so no real host has this suffix.
const ALIAS_SUFFIX: &str = ".alias.invalid";

/// Starts a request to `endpoint`. `client` must use [`Resolver`].
pub fn request(client: &reqwest::Client, method: Method, endpoint: &Endpoint) -> RequestBuilder {
    match url(endpoint) {
        (url, false) => client.request(method, url),
        (url, true) => client
            .request(method, url)
            .header(header::HOST, &endpoint.authority),
    }
}

/// Returns the URL that reqwest uses for `endpoint`, and whether its host is an alias.
pub fn url(endpoint: &Endpoint) -> (String, bool) {
    let url = endpoint.to_string();
    if Url::parse(&url).is_ok() {
        return (url, false);
    }
    let aliased = Endpoint {
        authority: format!(
            "{}{ALIAS_SUFFIX}:{}",
            HEXLOWER.encode(endpoint.host.as_bytes()),
            endpoint.port
        ),
        ..endpoint.clone()
    };
    (aliased.to_string(), true)
}

/// The system's resolver, with support for aliases.
pub struct Resolver;

impl Resolve for Resolver {
    fn resolve(&self, name: Name) -> Resolving {
        let host = original_host(name.as_str()).unwrap_or_else(|| name.as_str().to_owned());
        // reqwest replaces port 0 with the URL's port.
        Box::pin(async move { Ok(Box::new(tokio::net::lookup_host((host, 0)).await?) as Addrs) })
    }
}

fn original_host(alias: &str) -> Option<String> {
    let encoded = alias.strip_suffix(ALIAS_SUFFIX)?;
    String::from_utf8(HEXLOWER.decode(encoded.as_bytes()).ok()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::outbound::{build_client, tls_config};

    #[tokio::test]
    async fn hosts_that_are_not_valid_in_urls_get_an_alias() {
        let client = build_client(tls_config([]), |builder| builder);
        for (authority, aliased) in [
            ("accord.1:8081", Some("accord.1")),
            ("[fe80::1%eth0]:8081", Some("fe80::1%eth0")),
            ("node_1:8081", None),
            ("[::1]:8081", None),
        ] {
            let endpoint = Endpoint::parse(&format!("http://{authority}/readyz?a=b")).unwrap();
            let request = request(&client, Method::GET, &endpoint).build().unwrap();
            let url = request.url();
            assert_eq!(original_host(url.host_str().unwrap()).as_deref(), aliased);
            assert_eq!(
                (url.port(), url.path(), url.query()),
                (Some(8081), "/readyz", Some("a=b"))
            );
            let host_header = request.headers().get(header::HOST);
            assert_eq!(
                host_header.map(|host| host.to_str().unwrap()),
                aliased.and(Some(authority))
            );
        }
    }

    #[tokio::test]
    async fn the_resolver_undoes_an_alias() {
        let alias = format!("{}{ALIAS_SUFFIX}", HEXLOWER.encode(b"127.0.0.1"));
        let addresses = Resolver.resolve(alias.parse().unwrap()).await.unwrap();
        assert_eq!(addresses.collect::<Vec<_>>(), [([127, 0, 0, 1], 0).into()]);
    }
}
