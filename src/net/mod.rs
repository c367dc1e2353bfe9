//! TLS, client connections and outbound HTTP.

pub mod outbound;
pub mod stall;
pub mod tls;

use std::net::IpAddr;

use stall::StallGuard;
use tls::Stream;

/// A connection as hyper has it, and gives it back when it is upgraded.
pub type Accepted = StallGuard<Stream>;

/// The other end of a request's connection, among its extensions.
#[derive(Clone, Copy, Debug)]
pub struct Remote(pub IpAddr);
