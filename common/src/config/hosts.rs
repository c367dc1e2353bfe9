//! The key `auth.allowed_hosts`.
//!
//! It prevents DNS rebinding: a site resolves its own name to a node's address, and the browser then treats the
//! node as part of that site. `Origin` cannot reveal this, but `Host` still holds the site's name.

use std::net::IpAddr;
use std::net::Ipv6Addr;

use super::error::ConfigError;
use super::error::invalid;

/// The entry of `allowed_hosts` or `allowed_origins` that stands for [`LOOPBACK_NAMES`] on any port.
pub const LOOPBACK: &str = "loopback";
const LOOPBACK_NAMES: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

/// The hosts that requests may name.
#[derive(Clone, Debug, PartialEq)]
pub struct Hosts {
    allows_any: bool,
    /// An entry without a port matches every port.
    entries: Vec<Host>,
}

/// A host name or IP address in canonical form, with an optional port.
#[derive(Clone, Debug, PartialEq)]
pub struct Host {
    name: String,
    port: Option<u16>,
}

impl Hosts {
    /// Parses the key. The hosts of the nodes' `apis` are added for every port, because ports may be forwarded.
    pub fn parse<'a>(
        listed: &[String],
        apis: impl Iterator<Item = &'a str>,
    ) -> Result<Hosts, ConfigError> {
        let on_any_port = |name: String| Host { name, port: None };
        let apis = apis.filter_map(Host::parse);
        let mut hosts = Hosts {
            allows_any: false,
            entries: apis.map(|api| on_any_port(api.name)).collect(),
        };
        for text in listed {
            match text.trim() {
                "*" => hosts.allows_any = true,
                LOOPBACK => hosts
                    .entries
                    .extend(LOOPBACK_NAMES.map(|name| on_any_port(name.to_owned()))),
                host => hosts.entries.push(Host::parse(host).ok_or_else(|| {
                    let reason = format!(
                        "must be \"loopback\", \"*\", or hosts such as \"chat.example.org\" or \"[2001:db8::1]:8081\", not {text:?}"
                    );
                    invalid("auth.allowed_hosts", reason)
                })?),
            }
        }
        Ok(hosts)
    }

    /// Whether a request may have this value in its `Host` header.
    pub fn allow(&self, value: &str) -> bool {
        let is_listed = |host: Host| self.entries.iter().any(|entry| entry.covers(&host));
        self.allows_any || Host::parse(value).is_some_and(is_listed)
    }
}

impl Host {
    /// Parses `name` or `name:port`. An IPv6 address must be in brackets.
    pub fn parse(text: &str) -> Option<Host> {
        let (name, port) = match text.rsplit_once(':') {
            Some((name, port)) if !text.ends_with(']') => (name, Some(port.parse().ok()?)),
            _ => (text, None),
        };
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
        let name = match name.strip_prefix('[').and_then(|it| it.strip_suffix(']')) {
            Some(address) => address.parse::<Ipv6Addr>().ok()?.to_string(),
            None if !name.is_empty() && name.bytes().all(is_allowed) => name.to_ascii_lowercase(),
            None => return None,
        };
        Some(Host { name, port })
    }

    pub fn is_loopback(&self) -> bool {
        LOOPBACK_NAMES.contains(&self.name.as_str())
    }

    pub fn is_ip_address(&self) -> bool {
        self.name.parse::<IpAddr>().is_ok()
    }

    /// Whether both have the same name, whatever their ports.
    pub fn has_name_of(&self, other: &Host) -> bool {
        self.name == other.name
    }

    fn covers(&self, asked: &Host) -> bool {
        self.name == asked.name
            && match (self.port, asked.port) {
                // Clients omit the scheme's default port.
                (None, _) | (Some(80 | 443), None) => true,
                (listed, asked) => listed == asked,
            }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_matches_as_a_whole() {
        let listed = ["loopback", "Chat.test", "one.test:443", "[2001:DB8:0::1]"].map(String::from);
        let hosts = Hosts::parse(&listed, ["node1:8081"].into_iter()).unwrap();
        for host in [
            "localhost",
            "LOCALHOST:5173",
            "127.0.0.1:1",
            "[::1]",
            "[::1]:8081",
            "chat.test:8443",
            "one.test",
            "one.test:443",
            "[2001:db8::1]:8081",
            "node1:18081",
        ] {
            assert!(hosts.allow(host), "{host}");
        }
        for host in [
            "",
            "loopback",
            "localhost.other.test",
            "127.0.0.1.other.test:8081",
            "localhost:8081@other.test",
            "localhost:",
            "::1",
            "[localhost]",
            "www.chat.test",
            "one.test:8443",
            "192.0.2.1",
        ] {
            assert!(!hosts.allow(host), "{host}");
        }
        let any = Hosts::parse(&["*".to_owned()], [].into_iter()).unwrap();
        assert!(any.allow("other.test"));
    }
}
