//! Determines a client's address behind trusted proxies.

use std::net::IpAddr;
use std::net::Ipv4Addr;
use std::net::SocketAddr;

use axum::http::HeaderMap;
use axum::http::HeaderName;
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
            .flat_map(|value| value.as_bytes().split(|byte| *byte == b','))
            .rev()
        {
            if !self.include(address) {
                break;
            }
            match parse(hop) {
                Some(before) => address = before.to_canonical(),
                None if address.is_loopback() => return Ipv4Addr::UNSPECIFIED.into(),
                None => break,
            }
        }
        address
    }
}

fn parse(hop: &[u8]) -> Option<IpAddr> {
    let hop = str::from_utf8(hop).ok()?.trim();
    hop.parse()
        .or_else(|_| hop.parse().map(|with_port: SocketAddr| with_port.ip()))
        .ok()
}

#[cfg(test)]
mod tests {
    use super::*;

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
