//! Determines a client's address behind trusted proxies.

use std::net::IpAddr;
use std::net::Ipv4Addr;

use hyper::http::HeaderMap;
use hyper::http::HeaderName;
use hyper::http::header;
use ipnet::IpNet;

/// The trusted proxy networks, and the header that carries the client's address.
#[derive(Clone, Debug, PartialEq)]
pub struct Proxies {
    pub header: HeaderName,
    pub networks: Vec<IpNet>,
}

impl Proxies {
    pub fn include(&self, address: IpAddr) -> bool {
        self.networks
            .iter()
            .any(|network| network.contains(&address))
    }

    /// Returns the client's address. Each proxy appends the address that it sees, so the header is read from
    /// right to left. Reading stops at the first untrusted address, because that client could have forged the
    /// earlier entries.
    ///
    /// An unreadable entry yields the address of the proxy that wrote it, or `0.0.0.0` if that is a loopback
    /// address. Otherwise the unknown client would get the rights of a local one.
    pub fn client(&self, mut address: IpAddr, headers: &HeaderMap) -> IpAddr {
        let values = headers.get_all(&self.header).iter();
        for hop in values
            .rev()
            .flat_map(|value| rsplit_unquoted(value.as_bytes(), b','))
        {
            if !self.include(address) {
                break;
            }
            let node = match self.header == header::FORWARDED {
                true => forwarded_for(hop),
                false => Some(hop),
            };
            match node.and_then(parse_address) {
                Some(before) => address = before.to_canonical(),
                None if address.is_loopback() => return Ipv4Addr::UNSPECIFIED.into(),
                None => break,
            }
        }
        address
    }
}

/// Splits at each `separator` outside quotes, from the right. A quote that the client left open therefore
/// cannot hide the entries that proxies appended.
fn rsplit_unquoted(text: &[u8], separator: u8) -> impl Iterator<Item = &[u8]> {
    let mut is_quoted = false;
    text.rsplit(move |byte| {
        is_quoted ^= *byte == b'"';
        *byte == separator && !is_quoted
    })
}

/// Returns the only `for` parameter of an element of `Forwarded` (RFC 7239).
fn forwarded_for(element: &[u8]) -> Option<&[u8]> {
    let mut nodes = rsplit_unquoted(element, b';').filter_map(|pair| {
        let (name, node) = pair.trim_ascii().split_at_checked("for=".len())?;
        name.eq_ignore_ascii_case(b"for=").then_some(node)
    });
    // No address needs an escape, and an escaped quote could disguise a client's text as a parameter.
    let node = nodes.next().filter(|_| !element.contains(&b'\\'));
    node.filter(|_| nodes.next().is_none())
}

/// Parses an IP address with optional quotes, brackets, zone and port.
fn parse_address(node: &[u8]) -> Option<IpAddr> {
    let node = str::from_utf8(node).ok()?.trim().trim_matches('"');
    let without_zone = |host: &str| host.split('%').next()?.parse().ok();
    match node.strip_prefix('[') {
        Some(bracketed) => without_zone(bracketed.split_once(']')?.0),
        // Some proxies append a port to an IPv6 address without brackets.
        None => without_zone(node).or_else(|| without_zone(node.rsplit_once(':')?.0)),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Returns the client's address as a trusted proxy on loopback reports it in these header lines.
    fn reported(header: &'static str, lines: &[&str]) -> String {
        let proxies = Proxies {
            header: HeaderName::from_static(header),
            networks: vec!["127.0.0.1/32".parse().unwrap()],
        };
        let lines = lines
            .iter()
            .map(|line| (proxies.header.clone(), line.parse().unwrap()));
        let client = proxies.client(Ipv4Addr::LOCALHOST.into(), &lines.collect());
        client.to_string()
    }

    #[test]
    fn the_usual_forms_of_an_address_are_read() {
        for (node, client) in [
            ("203.0.113.1:4711", "203.0.113.1"),
            ("\"203.0.113.1:_hidden\"", "203.0.113.1"),
            ("::ffff:203.0.113.1", "203.0.113.1"),
            ("2001:db8::1", "2001:db8::1"),
            ("[2001:db8::1]", "2001:db8::1"),
            ("\"[2001:db8::1]:4711\"", "2001:db8::1"),
            ("2001:db8:0:0:0:0:0:1:4711", "2001:db8::1"),
            ("[fe80::1%eth0]:4711", "fe80::1"),
            ("_hidden", "0.0.0.0"),
        ] {
            assert_eq!(reported("x-real-ip", &[node]), client, "{node}");
            let element = format!("by=192.0.2.9; For={node};proto=https");
            assert_eq!(reported("forwarded", &[&element]), client, "{node}");
        }
    }

    #[test]
    fn forwarded_is_read_from_the_right() {
        for (lines, client) in [
            (
                &["for=192.0.2.1, for=203.0.113.1", "for=127.0.0.1"][..],
                "203.0.113.1",
            ),
            (
                &[r#"for=203.0.113.1;host="a, for=192.0.2.1;b""#],
                "203.0.113.1",
            ),
            (
                &[r#"for=203.0.113.1;host="a\";for=192.0.2.1;b=\"""#],
                "0.0.0.0",
            ),
            (&["for=203.0.113.1;for=192.0.2.1"], "0.0.0.0"),
            (&["for=192.0.2.1, proto=https"], "0.0.0.0"),
        ] {
            assert_eq!(reported("forwarded", lines), client, "{lines:?}");
        }
    }

    proptest! {
        #[test]
        fn a_client_cannot_change_the_entry_of_its_proxy(forged in r#"(for=|::1|[ -~]|[",;\\\[\]%:]){0,20}"#) {
            for (header, entry) in [("forwarded", "for=\"[2001:db8::1]\""), ("x-forwarded-for", "2001:db8::1")] {
                reported(header, &[&forged]);
                prop_assert_eq!(reported(header, &[&format!("{forged}, {entry}")]), "2001:db8::1");
            }
        }
    }

    #[test]
    fn only_proxies_are_believed() {
        let header = HeaderName::from_static("x-forwarded-for");
        let proxies = Proxies {
            header: header.clone(),
            networks: ["192.0.2.0/24", "127.0.0.1/32"]
                .map(|network| network.parse().unwrap())
                .into(),
        };
        for (peer, said, client) in [
            ("203.0.113.1", "127.0.0.1", "203.0.113.1"),
            (
                "192.0.2.1",
                "127.0.0.1, 203.0.113.1, 192.0.2.2",
                "203.0.113.1",
            ),
            ("192.0.2.1", "ü, [2001:db8::1]:4711", "2001:db8::1"),
            ("192.0.2.1", "127.0.0.1, unknown", "192.0.2.1"),
            ("127.0.0.1", "127.0.0.1, unknown", "0.0.0.0"),
            ("127.0.0.1", "unix:, 127.0.0.1", "0.0.0.0"),
            ("127.0.0.1", "", "0.0.0.0"),
        ] {
            let headers = HeaderMap::from_iter([(header.clone(), said.parse().unwrap())]);
            assert_eq!(
                proxies.client(peer.parse().unwrap(), &headers).to_string(),
                client
            );
        }
    }
}
