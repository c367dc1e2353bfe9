//! Reports the node's state to a service manager, with the protocol of `sd_notify(3)`.
//!
//! Sending never blocks. A state that could not be sent is sent again with the next report.

use std::ffi::OsStr;
use std::io;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::SocketAddr;
use std::os::unix::net::UnixDatagram;
use std::time::Duration;

use tokio::time::Instant;

/// The number of keep-alive messages in one watchdog timeout, so that a late one does no harm.
const KEEP_ALIVES_PER_TIMEOUT: u32 = 4;

/// The connection to the service manager. It does nothing if `NOTIFY_SOCKET` is not set.
#[derive(Debug)]
pub struct Notifier {
    manager: Option<(UnixDatagram, SocketAddr)>,
    /// The last state that was sent.
    state: String,
    keep_alive_interval: Option<Duration>,
    kept_alive_at: Instant,
}

impl Notifier {
    pub fn from_environment() -> Notifier {
        let name = std::env::var_os("NOTIFY_SOCKET").filter(|name| !name.is_empty());
        let manager = name.and_then(|name| {
            open(&name)
                .inspect_err(|error| tracing::warn!(%error, "cannot use NOTIFY_SOCKET"))
                .ok()
        });
        Notifier {
            manager,
            state: String::new(),
            keep_alive_interval: watchdog_timeout().map(|time| time / KEEP_ALIVES_PER_TIMEOUT),
            kept_alive_at: Instant::now(),
        }
    }

    /// Reports readiness, or the reason for its absence. Call this about once a second. A drained node is never ready,
    /// but `systemctl start` must return once it `has_started`.
    ///
    /// The watchdog is also reset while the node is not ready, because a restart does not bring its peers back.
    pub fn report(&mut self, readiness: &Result<(), String>, has_started: bool) {
        if self.manager.is_none() {
            return;
        }
        let state = match readiness {
            Ok(()) => "READY=1\nSTATUS=Ready\n".to_owned(),
            Err(reason) => {
                let started = if has_started { "READY=1\n" } else { "" };
                format!("{started}STATUS=Not ready: {}\n", reason.replace('\n', " "))
            }
        };
        if state != self.state && self.send(&state) {
            self.state = state;
        }
        let is_due = |interval| self.kept_alive_at.elapsed() >= interval;
        if self.keep_alive_interval.is_some_and(is_due) && self.send("WATCHDOG=1\n") {
            self.kept_alive_at = Instant::now();
        }
    }

    pub fn stopping(&self) {
        self.send("STOPPING=1\nSTATUS=Stopping\n");
    }

    /// Returns whether the message was sent.
    fn send(&self, message: &str) -> bool {
        self.manager.as_ref().is_some_and(|(socket, address)| {
            socket.send_to_addr(message.as_bytes(), address).is_ok()
        })
    }
}

/// Creates a socket for the manager's address: a path, or an abstract name after `@`.
fn open(name: &OsStr) -> io::Result<(UnixDatagram, SocketAddr)> {
    let address = match name.as_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(name)?,
    };
    let socket = UnixDatagram::unbound()?;
    socket.set_nonblocking(true)?;
    Ok((socket, address))
}

/// Returns the watchdog timeout, unless there is none or it applies to another process.
fn watchdog_timeout() -> Option<Duration> {
    let micros = std::env::var("WATCHDOG_USEC").ok()?.parse().ok()?;
    let is_own = match std::env::var("WATCHDOG_PID") {
        Ok(pid) => pid.parse() == Ok(std::process::id()),
        Err(_) => true,
    };
    (is_own && micros > 0).then(|| Duration::from_micros(micros))
}
