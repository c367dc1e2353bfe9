//! Ports for the nodes of a cluster.
//!
//! A node is killed and started again on its port, and nobody may take the port meanwhile. So ports come from below
//! the range that the kernel gives to outgoing connections, and a process reserves each TCP port by binding the UDP
//! port of the same number. The Python and JavaScript tests follow the same rule, so all suites can run at once.

use std::collections::VecDeque;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::ops::Range;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Mutex, PoisonError};

use super::ClusterError;

/// Above the well-known services, and below the ports of `accord bench`.
const PORTS: Range<u32> = 12_000..20_000;
/// Bounds the open files of a long campaign. Older reservations belong to clusters that have ended.
const RESERVED_MAX: usize = 256;

static TRIED: AtomicU32 = AtomicU32::new(0);
static RESERVED: Mutex<VecDeque<UdpSocket>> = Mutex::new(VecDeque::new());

/// Reserves a loopback port that nobody listens on. Returns `None` if all ports are in use.
pub fn free_port() -> Option<u16> {
    let count = PORTS.end - PORTS.start;
    let start = std::process::id().wrapping_mul(211) % count;
    (0..count).find_map(|_| {
        let step = TRIED.fetch_add(1, Ordering::Relaxed);
        let port = u16::try_from(PORTS.start + (start + step) % count).ok()?;
        reserve_port(port).then_some(port)
    })
}

/// Reserves this loopback port, and returns whether it was free.
fn reserve_port(port: u16) -> bool {
    let address = (Ipv4Addr::LOCALHOST, port);
    let Ok(reservation) = UdpSocket::bind(address) else {
        return false;
    };
    if TcpListener::bind(address).is_err() {
        return false;
    }
    let mut reserved = RESERVED.lock().unwrap_or_else(PoisonError::into_inner);
    if reserved.len() == RESERVED_MAX {
        reserved.pop_front();
    }
    reserved.push_back(reservation);
    true
}

/// Returns a loopback address with a [`free_port`].
pub fn free_address() -> Result<SocketAddr, ClusterError> {
    let port = free_port().ok_or(ClusterError::NoPort)?;
    Ok(SocketAddr::from((Ipv4Addr::LOCALHOST, port)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_are_handed_out_once_and_lie_below_the_ephemeral_range() {
        let mut ports: Vec<u16> = (0..50).map(|_| free_port().unwrap()).collect();
        assert!(ports.iter().all(|port| PORTS.contains(&u32::from(*port))));
        ports.sort_unstable();
        ports.dedup();
        assert_eq!(ports.len(), 50);
    }

    #[test]
    fn a_reserved_port_accepts_a_listener_but_no_second_reservation() {
        let port = free_port().unwrap();
        assert!(!reserve_port(port));
        TcpListener::bind((Ipv4Addr::LOCALHOST, port)).unwrap();
    }

    #[test]
    fn a_port_with_a_listener_is_not_free() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        assert!(!reserve_port(listener.local_addr().unwrap().port()));
    }
}
