//! Serves HTTP/2 on a TLS connection that negotiated it.
//!
//! WebSockets over HTTP/2 (RFC 8441) are not offered, so a browser opens an HTTP/1.1 connection for each socket.
//!
//! Invariants:
//! - A connection's first stream uses the connection's slot. Each further concurrent stream counts as another
//!   connection, for the node and for the client's address. HTTP/2 therefore raises no limit.
//! - A connection without streams closes like an idle HTTP/1.1 connection.
//! - Handlers see the same request as with HTTP/1.1: a `Host` header, and a URI without scheme and authority.

mod streams;

use std::convert::Infallible;
use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use futures_util::FutureExt as _;
use hyper::Request;
use hyper::body::Incoming;
use hyper::header;
use hyper::header::HeaderValue;
use hyper::server::conn::http2;
use hyper::service::Service as _;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use tokio::sync::OwnedSemaphorePermit;
use tokio::sync::Semaphore;

use super::REQUEST_HEAD_BYTES_MAX;
use super::STALL_MAX;
use super::slash;
use super::slots::Occupant;
use super::wait_to_close;
use crate::access::Refusal;
use crate::access::rates::ConnectionGuard;
use crate::net::Remote;
use crate::net::stall::Client;
use crate::net::stall::StallGuard;
use crate::net::tls::Stream;
use crate::ops::app::App;
use crate::protocol::problem::Kind;
use crate::protocol::problem::Problem;
use streams::PacedBody;
use streams::Streams;

/// The maximum number of concurrent streams per connection. RFC 9113 recommends no less, and browsers assume
/// it until they have received the server's settings.
const STREAMS_MAX: u32 = 100;
/// The limits on unread request bodies, per stream and per connection.
const STREAM_WINDOW_BYTES: u32 = 64 << 10;
const CONNECTION_WINDOW_BYTES: u32 = 256 << 10;
/// The time that a closing connection without streams waits for the client to acknowledge GOAWAY.
const LINGER: Duration = Duration::from_secs(1);

/// A stream's share of the connection limits.
struct StreamSlot {
    _permit: OwnedSemaphorePermit,
    _counted: Option<ConnectionGuard>,
}

pub async fn serve(
    stream: Stream,
    remote: Remote,
    app: &App,
    router: Router,
    free_slots: Arc<Semaphore>,
    occupant: Arc<Occupant>,
) {
    let guarded = StallGuard::new(stream, Arc::clone(&occupant.client), STALL_MAX);
    let router = TowerToHyperService::new(router);
    let own_slot = Arc::new(Semaphore::new(1));
    let service = service_fn(|mut request: Request<Incoming>| {
        move_authority_to_host(&mut request);
        slash::trim_trailing_slashes(request.uri_mut());
        let extensions = request.extensions_mut();
        extensions.insert(remote);
        // A client ends an event stream by resetting it. The handler must not watch the shared connection.
        extensions.insert(Arc::new(Client::default()));
        let slot = take_slot(app, remote.0, &own_slot, &free_slots);
        // The router's middleware responds with this problem.
        let slot = slot.map_err(|problem| extensions.insert(problem)).ok();
        router.call(request).map(|response| {
            let Ok(response) = response;
            Ok::<_, Infallible>(response.map(|body| PacedBody::new(body, slot)))
        })
    });
    let streams = Streams::new(STALL_MAX);
    let connection = http2::Builder::new(streams.clone())
        .max_concurrent_streams(STREAMS_MAX)
        .max_header_list_size(REQUEST_HEAD_BYTES_MAX as u32)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_send_buf_size(streams::SEND_BUFFER_BYTES)
        .serve_connection(TokioIo::new(guarded), service);
    let mut connection = pin!(connection);
    let closing = async {
        tokio::select! {
            () = wait_to_close(app, occupant, || streams.is_empty()) => {}
            () = streams.wait_idle(app.limits.keep_alive) => {}
        }
    };
    let served = tokio::select! {
        served = connection.as_mut() => served,
        () = streams.wait_stalled() => Ok(()),
        () = closing => {
            // Let the open streams finish.
            connection.as_mut().graceful_shutdown();
            tokio::select! {
                served = connection => served,
                () = streams.wait_stalled() => Ok(()),
                () = streams.wait_idle(LINGER) => Ok(()),
            }
        }
    };
    if let Err(error) = served {
        tracing::debug!(%error, "an HTTP/2 connection ended with an error");
    }
}

fn take_slot(
    app: &App,
    address: IpAddr,
    own_slot: &Arc<Semaphore>,
    free_slots: &Arc<Semaphore>,
) -> Result<StreamSlot, Problem> {
    if let Ok(permit) = own_slot.clone().try_acquire_owned() {
        return Ok(StreamSlot {
            _permit: permit,
            _counted: None,
        });
    }
    let counted = app.access.accept(address, false).map_err(|limit| {
        app.counters.http_rejected_address.one();
        Refusal::ConnectionLimit("address", limit)
    })?;
    let permit = free_slots.clone().try_acquire_owned().map_err(|_| {
        let detail = "This node has reached its limit of concurrent requests. Nothing was changed. Retry soon, \
                      preferably on another node.";
        Problem::new(Kind::OVERLOADED, detail)
    })?;
    Ok(StreamSlot {
        _permit: permit,
        _counted: counted,
    })
}

/// Replaces `Host` with `:authority`, as RFC 9113, section 8.3.1, requires of a translation to HTTP/1.1.
fn move_authority_to_host<B>(request: &mut Request<B>) {
    let uri = request.uri();
    let host = uri
        .authority()
        .map(|host| HeaderValue::from_str(host.as_str()));
    if let (Some(Ok(host)), Some(target)) = (host, uri.path_and_query().cloned()) {
        request.headers_mut().insert(header::HOST, host);
        *request.uri_mut() = target.into();
    }
}
