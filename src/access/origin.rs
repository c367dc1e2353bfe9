//! Checks of the `Origin` and `Host` headers, which decide which web pages may send requests.

use std::net::IpAddr;
use std::sync::Arc;

use accord_raft::Node;
use accord_raft::NodeState;
use accord_raft::Roster;
use axum::http::HeaderMap;
use axum::http::Uri;
use axum::http::header;
use serde::Serialize;
use tokio::sync::watch;

use crate::config::hosts::Host;
use crate::config::hosts::Hosts;
use crate::config::origins::Origins;
use crate::config::origins::normalize_origin;

/// The trust level of a request's `Origin` header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// No header: the client is not a browser, or the request is a navigation or a same-origin read.
    Absent,
    /// The node's own host or a listed origin. Cookies are accepted.
    Trusted,
    /// An origin that matches `*` or belongs to another node. The request is allowed, but cookies are
    /// ignored.
    Any,
    Foreign,
}

pub fn classify(origins: &Origins, headers: &HeaderMap, has_tls: bool) -> Origin {
    let Some(origin) = headers.get(header::ORIGIN).map(|origin| origin.as_bytes()) else {
        return Origin::Absent;
    };
    match (
        is_same_origin(headers, has_tls) || origins.lists(origin),
        origins.lists(b"*"),
    ) {
        (true, _) => Origin::Trusted,
        (false, true) => Origin::Any,
        (false, false) => Origin::Foreign,
    }
}

/// Whether every host that the request names is allowed. A request without one is not from a browser, and
/// passes.
pub fn admits_host(hosts: &Hosts, uri: &Uri, headers: &HeaderMap, node: &Node) -> bool {
    let in_headers = headers.get_all(header::HOST).iter();
    let mut named = in_headers
        .map(|host| host.to_str().unwrap_or_default())
        .chain(uri.authority().map(|authority| authority.as_str()));
    let is_ip_address = |host| Host::parse(host).is_some_and(|host| host.is_ip_address());
    let is_allowed = |host| hosts.allow(host) || is_member_host(node, host);
    match uri.path() {
        // Load balancers send arbitrary hosts in health checks.
        "/livez" | "/readyz" => true,
        // Prometheus and a pod's hook use IP addresses, which DNS rebinding cannot produce.
        "/metrics" | "/stoppable" => named.all(|host| is_allowed(host) || is_ip_address(host)),
        _ => named.all(is_allowed),
    }
}

/// The origins at which the nodes serve the web page. A page loaded from one node may connect to all nodes.
#[derive(Debug)]
pub struct Siblings {
    scheme: &'static str,
    /// `None` if the page is disabled.
    roster: Option<watch::Receiver<Arc<Roster>>>,
}

#[derive(Debug, Serialize)]
pub struct Sibling {
    pub id: u64,
    /// The node's origins. Clients connect to the first.
    pub origins: Vec<String>,
}

impl Siblings {
    pub fn new(scheme: &'static str, roster: Option<watch::Receiver<Arc<Roster>>>) -> Siblings {
        Siblings { scheme, roster }
    }

    /// Returns all nodes if the request's `Host` is a node's own address, and none otherwise. This hides the
    /// internal addresses from the clients of a proxy.
    pub fn visible_to(&self, headers: &HeaderMap) -> Vec<Sibling> {
        let own =
            host(headers).and_then(|host| normalize_origin(&format!("{}://{host}", self.scheme)));
        let Some((own, roster)) = own.zip(self.roster.as_ref()) else {
            return Vec::new();
        };
        let roster = Arc::clone(&roster.borrow());
        // The address of a joining node may be mistyped.
        let joined = roster.nodes.iter();
        let joined = joined.filter(|(_, member)| member.state != NodeState::Joining);
        let nodes = joined.map(|(id, member)| Sibling {
            id: *id,
            origins: origins_of(self.scheme, &member.api),
        });
        let nodes: Vec<_> = nodes.collect();
        match include(&nodes, own.as_bytes()) {
            true => nodes,
            false => Vec::new(),
        }
    }

    pub fn is_sibling_page(&self, headers: &HeaderMap) -> bool {
        let page = headers.get(header::ORIGIN);
        page.is_some_and(|page| include(&self.visible_to(headers), page.as_bytes()))
    }
}

fn include(nodes: &[Sibling], origin: &[u8]) -> bool {
    let mut origins = nodes.iter().flat_map(|node| &node.origins);
    origins.any(|known| known.as_bytes() == origin)
}

/// Whether `Origin` matches `Host`. An `http` origin never matches if the node uses TLS.
pub fn is_same_origin(headers: &HeaderMap, has_tls: bool) -> bool {
    let page = headers.get(header::ORIGIN).and_then(|origin| {
        let origin = origin.as_bytes();
        let clear = origin.strip_prefix(b"http://").filter(|_| !has_tls);
        origin.strip_prefix(b"https://").or(clear)
    });
    page.zip(host(headers))
        .is_some_and(|(page, node)| page.eq_ignore_ascii_case(node.as_bytes()))
}

/// Whether `Host` is a loopback address or `localhost`, as it is with port forwarding.
pub fn is_for_loopback(headers: &HeaderMap) -> bool {
    let address = host(headers).unwrap_or_default();
    let name = address.rsplit_once(':').map_or(address, |(name, _)| name);
    name == "localhost"
        || name
            .trim_matches(['[', ']'])
            .parse()
            .is_ok_and(|ip: IpAddr| ip.is_loopback())
}

/// Whether `host` names the `api` address of a node in the roster, on any port.
fn is_member_host(node: &Node, host: &str) -> bool {
    let Some(host) = Host::parse(host) else {
        return false;
    };
    let roster = node.roster();
    let roster = roster.borrow();
    let mut apis = roster
        .nodes
        .iter()
        .filter(|(id, it)| **id == node.id() || it.state != NodeState::Joining)
        .filter_map(|(_, it)| Host::parse(&it.api));
    apis.any(|api| api.has_name_of(&host))
}

fn host(headers: &HeaderMap) -> Option<&str> {
    headers.get(header::HOST)?.to_str().ok()
}

fn origins_of(scheme: &str, api: &str) -> Vec<String> {
    let (host, port) = api.rsplit_once(':').unwrap_or_default();
    let hosts: &[&str] = match host {
        "127.0.0.1" => &[host, "localhost"],
        "localhost" => &[host, "127.0.0.1"],
        "[::1]" => &["localhost"],
        "0.0.0.0" => &[],
        // A content security policy cannot name an IPv6 address, or a host with an underscore.
        _ if host.contains([':', '_']) => &[],
        _ => &[host],
    };
    hosts
        .iter()
        .filter_map(|host| normalize_origin(&format!("{scheme}://{host}:{port}")))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_origin_matches_as_a_whole() {
        let classify = |listed: &str, origin: &str| {
            let headers = [(header::HOST, "node.test:8081"), (header::ORIGIN, origin)];
            let headers =
                HeaderMap::from_iter(headers.map(|(name, value)| (name, value.parse().unwrap())));
            classify(
                &Origins::parse(&[listed.to_owned()]).unwrap(),
                &headers,
                true,
            )
        };
        for origin in ["https://chat.test", "https://node.test:8081"] {
            assert_eq!(classify("HTTPS://Chat.test:443/", origin), Origin::Trusted);
        }
        for origin in [
            "https://chat.test.other.test",
            "http://chat.test",
            "http://node.test:8081",
            "https://node.test",
            "null",
        ] {
            assert_eq!(classify("https://chat.test", origin), Origin::Foreign);
            assert_eq!(classify("*", origin), Origin::Any);
        }
        for origin in [
            "http://localhost:5173",
            "https://127.0.0.1",
            "http://[::1]:3000",
        ] {
            assert_eq!(classify("loopback", origin), Origin::Trusted);
            assert_eq!(classify("https://chat.test", origin), Origin::Foreign);
        }
        for origin in [
            "http://localhost.other.test",
            "http://127.0.0.1.other.test:5173",
            "http://localhost:5173.other.test",
            "other://localhost",
            "loopback",
            "null",
        ] {
            assert_eq!(classify("loopback", origin), Origin::Foreign);
        }
    }
}
