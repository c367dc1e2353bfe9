//! Accepts client connections and serves HTTP/1.1 on them, or HTTP/2 if the TLS handshake selects it.
//!
//! Invariants:
//! - The number of non-WebSocket connections is limited. Near the limit, idle connections are closed and active
//!   ones are kept.
//! - The size of a request head, the time to send it, and the time that a response may stay unread are all
//!   limited.
//! - A connection that does not speak HTTP is only counted and closed.
//! - A client that half-closes after its request still gets the response. RFC 9112 allows this, and health
//!   checks and `nc -N` do it.

pub mod address;
mod http2;
mod pacing;
mod slash;
mod slots;

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use accord_raft::Share;
use axum::Router;
use futures_util::FutureExt as _;
use futures_util::future::join_all;
use hyper::Request;
use hyper::body::Incoming;
use hyper::header::UPGRADE;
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
use tokio::sync::Semaphore;

use self::pacing::Pacing;
use self::slots::Occupant;
use self::slots::Slots;
use crate::access::rates::LimitKey;
use crate::net::Accepted;
use crate::net::Remote;
use crate::net::stall::StallGuard;
use crate::net::tls::Stream;
use crate::net::tls::is_http2;
use crate::ops::app::App;
use crate::ops::app::Phase;

/// The maximum number of HTTP connections, including additional HTTP/2 streams. Further connections wait in the
/// listen backlog. A WebSocket releases its slot on upgrade, and then counts against `sockets_max`.
const CONNECTIONS_MAX: usize = 4_096;
/// The listen backlog, which the kernel caps at `somaxconn`. When a node dies, all its clients reconnect to
/// the other nodes at once. A client that finds the backlog full waits one second for the SYN retransmission.
const ACCEPT_QUEUE: u32 = 4_096;
/// The maximum size of the request line and headers. This also limits paths and query strings.
const REQUEST_HEAD_BYTES_MAX: usize = 32 << 10;
/// The delay after a failed accept. The usual cause is running out of file descriptors, so an immediate retry
/// would only spin.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);
/// The maximum time that a response may stall because the client is not reading.
const STALL_MAX: Duration = Duration::from_secs(30);
/// The TLS handshake timeout.
const HANDSHAKE_MAX: Duration = Duration::from_secs(10);
/// The time for which a handshake keeps its slot while others are free. A crowd that reconnects makes handshakes slow.
const HANDSHAKE_SLOW: Duration = Duration::from_secs(5);
const NOT_TLS: &[u8] =
    b"HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain\r\nConnection: close\r\n\r\n\
    This port requires TLS: use https:// or wss://.\n";

/// Accepts connections until the node leaves [`Phase::Running`]. Open connections are still served after
/// that.
pub async fn serve(listeners: Vec<TcpListener>, app: Arc<App>, router: Router) {
    let slots = Slots::new(CONNECTIONS_MAX);
    let pacing = Arc::new(Pacing::new(&app.pools.reads));
    let accepting = listeners
        .iter()
        .map(|listener| accept(listener, &slots, &pacing, &app, &router));
    join_all(accepting).await;
}

async fn accept(
    listener: &TcpListener,
    slots: &Slots,
    pacing: &Arc<Pacing>,
    app: &Arc<App>,
    router: &Router,
) {
    let mut phase = app.phase.clone();
    let mut stopping = pin!(phase.wait_for(|phase| *phase != Phase::Running));
    loop {
        let accepted = async {
            let slot = slots.take().await;
            (slot, listener.accept().await)
        };
        let (slot, accepted) = tokio::select! {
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
                let (app, router, pacing) = (app.clone(), router.clone(), pacing.clone());
                let (free, occupant) = (slots.free.clone(), slots.enter());
                accord_raft::spawn(async move {
                    if let Some(stream) = handshake(tcp, &app, &pacing, &occupant, &free).await {
                        let _open = app.open.enter();
                        match is_http2(&stream) {
                            // Boxed, so that an HTTP/1.1 connection does not pay for the larger state.
                            true => {
                                Box::pin(http2::serve(stream, remote, &app, router, free, occupant))
                                    .await
                            }
                            false => serve_http1(stream, remote, &app, router, occupant).await,
                        }
                    }
                    drop((slot, counted));
                });
            }
            Err(error) if is_connection_error(&error) => {}
            Err(error) => {
                tracing::warn!(%error, "cannot accept connections");
                #[expect(
                    clippy::disallowed_methods,
                    reason = "no event signals a free descriptor"
                )]
                tokio::time::sleep(ACCEPT_RETRY).await;
            }
        }
    }
}

/// Performs the TLS handshake if the port uses TLS. Returns `None` if the connection should be closed.
async fn handshake(
    tcp: TcpStream,
    app: &App,
    pacing: &Pacing,
    occupant: &Occupant,
    free: &Semaphore,
) -> Option<Stream> {
    // Disable Nagle's algorithm, which would only delay small, complete frames. If this fails, the
    // connection is already closing.
    let _ = tcp.set_nodelay(true);
    let Some(port) = &app.tls.clients else {
        return Some(Stream::Plain(tcp));
    };
    let address = tcp.peer_addr().ok()?.ip().to_canonical();
    let handshake = async {
        // The server is not known yet. Connected users count as one more, so that a crowd of newcomers does not delay
        // their requests.
        let server = app.access.has_stream_from(address).then_some(&[0; 16]);
        let share = Share::of_server(server).with_user(LimitKey::at(address));
        pacing.wait(&tcp, share).await?;
        match port.accept(tcp).await? {
            Stream::Plain(mut tcp) => {
                tcp.write_all(NOT_TLS).await?;
                tcp.shutdown().await?;
                // Drain the request. Closing with unread data would reset the connection before the client
                // reads the response.
                tokio::io::copy(
                    &mut tcp.take(REQUEST_HEAD_BYTES_MAX as u64),
                    &mut tokio::io::sink(),
                )
                .await?;
                Err(io::Error::other("the client does not use TLS"))
            }
            encrypted => Ok(encrypted),
        }
    };
    let began = tokio::time::Instant::now();
    let may_close = || free.available_permits() == 0 || began.elapsed() >= HANDSHAKE_SLOW;
    let error = tokio::select! {
        done = tokio::time::timeout(HANDSHAKE_MAX, handshake) => match done {
            Ok(Ok(stream)) => return Some(stream),
            // A load balancer's health check, or a client that has given up.
            Ok(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => return None,
            Ok(Err(error)) => error,
            Err(late) => late.into(),
        },
        () = occupant.slot_wanted(may_close) => return None,
    };
    app.counters.http_rejected_tls.one();
    tracing::debug!(%error, "TLS handshake with a client failed");
    None
}

async fn serve_http1(
    stream: Stream,
    remote: Remote,
    app: &App,
    router: Router,
    occupant: Arc<Occupant>,
) {
    let client = Arc::clone(&occupant.client);
    let guarded: Accepted = StallGuard::new(stream, client.clone(), STALL_MAX);
    let router = TowerToHyperService::new(router);
    // A graceful shutdown would add `Connection: close` to the 101 response, which clients reject.
    let is_upgrading = &AtomicBool::new(false);
    let service = service_fn(|mut request: Request<Incoming>| {
        slash::trim_trailing_slashes(request.uri_mut());
        request.extensions_mut().insert(client.clone());
        request.extensions_mut().insert(remote);
        is_upgrading.store(request.headers().contains_key(UPGRADE), Relaxed);
        let response = router.call(request);
        response.inspect(move |_| is_upgrading.store(false, Relaxed))
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        // This also limits the idle time between requests.
        .header_read_timeout(app.limits.keep_alive)
        .max_buf_size(REQUEST_HEAD_BYTES_MAX)
        .half_close(true)
        .serve_connection(TokioIo::new(guarded), service)
        .with_upgrades();
    let mut connection = pin!(connection);
    let served = tokio::select! {
        served = connection.as_mut() => served,
        // Let an in-flight response finish.
        () = wait_to_close(app, occupant, || !is_upgrading.load(Relaxed)) => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    if let Err(error) = served {
        count(app, &error, client.has_sent_bytes());
    }
}

/// Waits until the node closes its connections, or until it needs the slot of an idle one.
async fn wait_to_close(app: &App, occupant: Arc<Occupant>, may_close: impl Fn() -> bool) {
    let mut phase = app.phase.clone();
    let stopping = async {
        // This cannot fail while the node runs. Drop the result immediately, because it holds a read lock.
        let _ = phase.wait_for(|phase| *phase >= Phase::Closing).await;
    };
    tokio::select! {
        () = stopping => {}
        () = occupant.slot_wanted(may_close) => {}
    }
}

fn count(app: &App, error: &hyper::Error, has_sent_bytes: bool) {
    let counters = &app.counters;
    if error.is_parse() {
        counters.http_rejected_malformed.one();
    } else if error.is_timeout() {
        // An idle keep-alive timeout is not a rejected request.
        if has_sent_bytes {
            counters.http_rejected_slow.one();
        }
    } else if error.is_incomplete_message() {
        counters.http_rejected_incomplete.one();
    }
    tracing::debug!(%error, "a client connection ended with an error");
}

/// Whether an accept error affects only that connection, not the listener.
fn is_connection_error(error: &io::Error) -> bool {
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
