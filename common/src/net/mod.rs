//! TLS, client connections and outbound HTTP.

pub mod outbound;
pub mod stall;
pub mod tls;

use std::net::IpAddr;

use stall::StallGuard;
use tls::Stream;

/// The stream type that hyper serves, and returns after an upgrade.
pub type Accepted = StallGuard<Stream>;

/// The remote address of a request's connection, stored in the request extensions.
#[derive(Clone, Copy, Debug)]
pub struct Remote(pub IpAddr);
