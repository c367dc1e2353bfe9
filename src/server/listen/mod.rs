//! From accepted connections to requests.
//!
//! Invariants: the number of connections that are not WebSockets is bounded, and so are the bytes
//! and the time that each may take before it has sent a whole request head, and the time that it may
//! leave an answer unread. What is no HTTP is counted and closed, and nothing else. A client that ends its
//! side after its request gets its answer (RFC 9112 has no rule against it, and probes and `nc -N` do so). Where all
//! places are taken, those who use theirs keep it.

pub mod address;
mod slash;

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use futures_util::future::join_all;
use hyper::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::Service as _;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use hyper_util::rt::TokioTimer;
use hyper_util::service::TowerToHyperService;
use tokio::io::AsyncReadExt as _;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpListener;
use tokio::net::TcpStream;
use tokio::sync::OwnedSemaphorePermit;
use tokio::sync::Semaphore;
use tokio::sync::watch;

use crate::net::Accepted;
use crate::net::Remote;
use crate::net::stall::Client;
use crate::net::stall::StallGuard;
use crate::net::tls::Stream;
use crate::ops::app::App;
use crate::ops::app::Phase;

/// Most connections that are not, or not yet, WebSockets; more wait in the kernel. Sockets have a
/// bound of their own (`sockets_max`) and free their place here when they are upgraded.
const CONNECTIONS_MAX: usize = 4_096;
/// How many may wait there, or fewer if the system's `somaxconn` says so. When a node dies all its clients come to
/// the others at once, and one that finds the queue full gets in a second later: TCP's first repetition.
const ACCEPT_QUEUE: u32 = 4_096;
/// Where there is no place left, connections on which nothing came for this long, or up to twice as long, are closed.
const REST_IN_A_CROWD: Duration = Duration::from_secs(1);
/// Most bytes of a request line and headers, which bounds paths and queries too.
const REQUEST_HEAD_BYTES_MAX: usize = 16 << 10;
/// Pause after a failed accept: out of file descriptors, most likely, and trying at once would only
/// burn time until a connection closes.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);
/// How long an answer may make no progress because its client does not read.
const STALL_MAX: Duration = Duration::from_secs(30);
/// How long the handshake of TLS may take.
const HANDSHAKE_MAX: Duration = Duration::from_secs(10);
const NOT_TLS: &[u8] =
    b"HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain\r\nConnection: close\r\n\r\n\
    This port speaks TLS: use https:// or wss://.\n";

/// Serves until the phase is no longer [`Phase::Running`]; connections that are open then go on.
pub async fn serve(listeners: Vec<TcpListener>, app: Arc<App>, router: Router) {
    let places = Places {
        free: Arc::new(Semaphore::new(CONNECTIONS_MAX)),
        wanted: watch::Sender::new(()),
    };
    let accepting = listeners
        .iter()
        .map(|listener| accept(listener, &places, &app, &router));
    join_all(accepting).await;
}

/// Those of connections that are no WebSockets.
struct Places {
    free: Arc<Semaphore>,
    /// Changes while a new client waits for one.
    wanted: watch::Sender<()>,
}

impl Places {
    async fn take(&self) -> OwnedSemaphorePermit {
        loop {
            let place = self.free.clone().acquire_owned();
            if let Ok(place) = tokio::time::timeout(REST_IN_A_CROWD, place).await {
                return place.expect("the semaphore is never closed");
            }
            self.wanted.send_replace(());
        }
    }
}

async fn accept(listener: &TcpListener, places: &Places, app: &Arc<App>, router: &Router) {
    let mut phase = app.phase.clone();
    let mut stopping = pin!(phase.wait_for(|phase| *phase != Phase::Running));
    loop {
        let accepted = async {
            let place = places.take().await;
            (place, listener.accept().await)
        };
        let (place, accepted) = tokio::select! {
            biased;
            _ = &mut stopping => return,
            accepted = accepted => accepted,
        };
        match accepted {
            Ok((tcp, remote)) => {
                let remote = Remote(remote.ip().to_canonical());
                let Ok(counted) = app.access.accept(remote.0, app.tls.clients.is_some()) else {
                    app.counters.http_rejected_address.one();
                    continue;
                };
                let (app, router) = (app.clone(), router.clone());
                let mut wanted = places.wanted.subscribe();
                tokio::spawn(async move {
                    if let Some(stream) = handshake(tcp, &app, &mut wanted).await {
                        let _open = app.open.enter();
                        serve_connection(stream, remote, &app, router, wanted).await;
                    }
                    drop((place, counted));
                });
            }
            Err(error) if belongs_to_the_connection(&error) => {}
            Err(error) => {
                tracing::warn!(%error, "cannot accept connections");
                #[expect(clippy::disallowed_methods, reason = "the system says no sooner")]
                tokio::time::sleep(ACCEPT_RETRY).await;
            }
        }
    }
}

/// The connection, encrypted if the port is; `None` if nothing is to be served on it.
async fn handshake(
    tcp: TcpStream,
    app: &App,
    place_wanted: &mut watch::Receiver<()>,
) -> Option<Stream> {
    // Frames are small and go out whole; waiting for more would only delay them. If it cannot be
    // set the connection is ending anyway.
    let _ = tcp.set_nodelay(true);
    let Some(port) = &app.tls.clients else {
        return Some(Stream::Plain(tcp));
    };
    let handshake = async {
        match port.accept(tcp).await? {
            Stream::Plain(mut tcp) => {
                tcp.write_all(NOT_TLS).await?;
                tcp.shutdown().await?;
                // Closed with its request unread, the connection would be reset before the answer is read.
                tokio::io::copy(
                    &mut tcp.take(REQUEST_HEAD_BYTES_MAX as u64),
                    &mut tokio::io::sink(),
                )
                .await?;
                Err(io::Error::other("the client speaks no TLS"))
            }
            encrypted => Ok(encrypted),
        }
    };
    let error = tokio::select! {
        done = tokio::time::timeout(HANDSHAKE_MAX, handshake) => match done {
            Ok(Ok(stream)) => return Some(stream),
            // A balancer's probe.
            Ok(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => return None,
            Ok(Err(error)) => error,
            Err(late) => late.into(),
        },
        _ = place_wanted.changed() => return None,
    };
    app.counters.http_rejected_tls.one();
    tracing::debug!(%error, "no TLS with a client");
    None
}

async fn serve_connection(
    stream: Stream,
    remote: Remote,
    app: &App,
    router: Router,
    mut place_wanted: watch::Receiver<()>,
) {
    let client = Arc::new(Client::default());
    let guarded: Accepted = StallGuard::new(stream, client.clone(), STALL_MAX);
    let router = TowerToHyperService::new(router);
    let answer = service_fn(|mut request: Request<Incoming>| {
        slash::tidy(request.uri_mut());
        request.extensions_mut().insert(client.clone());
        request.extensions_mut().insert(remote);
        router.call(request)
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        // For a request head, and for the idle time before it.
        .header_read_timeout(app.limits.keep_alive)
        .max_buf_size(REQUEST_HEAD_BYTES_MAX)
        .half_close(true)
        .serve_connection(TokioIo::new(guarded), answer)
        .with_upgrades();
    let mut connection = pin!(connection);
    let mut phase = app.phase.clone();
    let stopping = async {
        // It cannot fail while the process lives; what it answers is a lock, not to be kept.
        let _ = phase.wait_for(|phase| *phase >= Phase::Closing).await;
    };
    let unused = async {
        // The sender outlives the accepting of connections only.
        while place_wanted.changed().await.is_ok() {
            if client.rests() {
                return;
            }
        }
        std::future::pending().await
    };
    let served = tokio::select! {
        served = connection.as_mut() => served,
        // An answer that is under way is finished.
        () = async { tokio::select! { () = stopping => {}, () = unused => {} } } => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    if let Err(error) = served {
        count(app, &error, client.has_spoken());
    }
}

fn count(app: &App, error: &hyper::Error, has_spoken: bool) {
    let counters = &app.counters;
    if error.is_parse() {
        counters.http_rejected_malformed.one();
    } else if error.is_timeout() {
        // Who was silent has been refused nothing.
        if has_spoken {
            counters.http_rejected_slow.one();
        }
    } else if error.is_incomplete_message() {
        counters.http_rejected_incomplete.one();
    }
    tracing::debug!(%error, "a connection of a client ended");
}

/// Whether a failed accept says something about that connection only.
fn belongs_to_the_connection(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::ConnectionRefused
            | io::ErrorKind::ConnectionAborted
            | io::ErrorKind::ConnectionReset
            | io::ErrorKind::Interrupted
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// More than the 128 that wait by default: the next one's connection would not come about.
    const CLIENTS: usize = 400;

    #[tokio::test]
    async fn all_clients_of_a_dead_node_may_come_at_once() {
        let listener = address::listen(([127, 0, 0, 1], 0).into()).unwrap();
        let address = listener.local_addr().unwrap();
        let connect = || tokio::time::timeout(STALL_MAX, TcpStream::connect(address));
        let mut waiting = Vec::new();
        while waiting.len() < CLIENTS {
            waiting.push(connect().await.expect("the queue has room").unwrap());
        }
    }
}
