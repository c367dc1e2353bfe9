//! A machine in `accord init --hosts`.

use std::fmt;
use std::net::IpAddr;
use std::net::Ipv4Addr;

use tokio_rustls::rustls::pki_types::DnsName;

/// An IP address or a DNS name. It is safe to use in a file name, in TOML and in a shell command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Host {
    Address(IpAddr),
    Name(String),
}

impl Host {
    pub fn parse(text: &str) -> Result<Host, &'static str> {
        let text = text.trim();
        let unbracketed = text
            .strip_prefix('[')
            .and_then(|rest| rest.strip_suffix(']'));
        if let Ok(address) = unbracketed.unwrap_or(text).parse::<IpAddr>() {
            let address = address.to_canonical();
            return match address.is_unspecified() || address.is_multicast() {
                true => Err("expected the address of one machine"),
                false => Ok(Host::Address(address)),
            };
        }
        if text.contains([':', '/', '@']) {
            return Err(
                "expected only a host name or an IP address; --api-port and --peer-port set the ports",
            );
        }
        let name = text.strip_suffix('.').unwrap_or(text);
        match DnsName::try_from(name).is_ok() && !name.ends_with('.') {
            true => Ok(Host::Name(name.to_ascii_lowercase())),
            false => Err("expected a host name or an IP address"),
        }
    }

    pub fn is_loopback(&self) -> bool {
        match self {
            Host::Address(address) => address.is_loopback(),
            Host::Name(name) => name == "localhost",
        }
    }

    /// Whether both hosts are known to be one machine.
    pub fn is_same(&self, other: &Host) -> bool {
        let resolved = |host: &Host| match host {
            Host::Name(_) if host.is_loopback() => Host::Address(Ipv4Addr::LOCALHOST.into()),
            other => other.clone(),
        };
        resolved(self) == resolved(other)
    }

    pub fn with_port(&self, port: u16) -> String {
        match self {
            Host::Address(IpAddr::V6(address)) => format!("[{address}]:{port}"),
            _ => format!("{self}:{port}"),
        }
    }

    /// Returns the name of the machine's folder. It has no colon, because scp would take that for a host.
    pub fn folder(&self) -> String {
        self.to_string().replace(':', "_")
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Host::Address(address) => address.fmt(f),
            Host::Name(name) => name.fmt(f),
        }
    }
}
