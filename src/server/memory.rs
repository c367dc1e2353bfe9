//! Middleware that limits the memory used by in-flight requests and responses.
//!
//! A request reserves memory before its body is read. A response holds its reservation until the client has
//! read it. A request that cannot get memory in time is rejected as overloaded, and the client can retry.

use std::pin::Pin;
use std::sync::Arc;
use std::task::Context;
use std::task::Poll;
use std::time::Duration;

use accord_raft::Budget;
use accord_raft::Reservation;
use axum::body::Body;
use axum::body::HttpBody;
use axum::extract::Request;
use axum::extract::State;
use axum::http::Method;
use axum::http::header::UPGRADE;
use axum::middleware::Next;
use axum::response::IntoResponse as _;
use axum::response::Response;
use bytes::Bytes;
use hyper::body::Frame;
use hyper::body::SizeHint;

use crate::api::changes::HoldsMessage;
use crate::api::extract;
use crate::ops::app::App;
use crate::protocol::problem::Kind;
use crate::protocol::problem::Problem;

/// The maximum wait for memory. It is longer than a typical request takes, but leaves the client time to try
/// another node.
const WAIT_MAX: Duration = Duration::from_secs(1);
/// Responses up to this size are not counted, because the connection limit keeps their total small.
const SMALL_BYTES: usize = 4 << 10;

/// Reserves memory for a request and its response, or rejects the request.
pub async fn reserve_memory(State(app): State<Arc<App>>, request: Request, next: Next) -> Response {
    // Exempt WebSocket upgrades, because sockets have their own memory limits.
    let is_read = *request.method() == Method::GET && !request.headers().contains_key(UPGRADE);
    let memory = match request.body().is_end_stream() {
        // The response size is not known yet, so only wait until the budget is not exhausted.
        true if is_read => hold(&app.responses, 0).await,
        true => return next.run(request).await,
        false => hold(app.node.commands(), body_bytes(&app, request.body())).await,
    };
    let Some(_memory) = memory else {
        extract::discard(request.into_body()).await;
        return refusal();
    };
    let response = next.run(request).await;
    // The responses to other writes are about as small as their requests, and are never rejected.
    match is_read {
        true => attach_reservation(&app.responses, response).unwrap_or_else(refusal),
        false if response.extensions().get::<HoldsMessage>().is_some() => {
            let detail =
                "The change was saved, but this node has no memory left to return the message.";
            let refusal = || Problem::new(Kind::OVERLOADED, detail).into_response();
            attach_reservation(&app.responses, response).unwrap_or_else(refusal)
        }
        false => response,
    }
}

/// Reserves memory for a body that is read before [`reserve_memory`] runs.
pub fn reserve_body<'a>(
    app: &'a App,
    body: &Body,
) -> impl Future<Output = Result<Reservation, Problem>> + use<'a> {
    let memory = hold(app.node.commands(), body_bytes(app, body));
    async { memory.await.ok_or_else(overloaded) }
}

/// Reserves `bytes`. Returns `None` on timeout.
async fn hold(budget: &Arc<Budget>, bytes: usize) -> Option<Reservation> {
    let hold = budget.try_hold(bytes);
    if hold.is_some() {
        return hold;
    }
    let hold = Arc::clone(budget).hold(bytes);
    tokio::time::timeout(WAIT_MAX, hold).await.ok()
}

/// Returns an upper bound on the number of body bytes that the handler will read.
fn body_bytes(app: &App, body: &Body) -> usize {
    let bytes = body.size_hint().exact();
    let bytes = bytes.and_then(|bytes| usize::try_from(bytes).ok());
    let bytes_max = app.limits.request_bytes_max;
    bytes.map_or(bytes_max, |bytes| bytes.min(bytes_max))
}

fn refusal() -> Response {
    overloaded().into_response()
}

fn overloaded() -> Problem {
    let detail = "This node has no memory left for the request, because too many are in flight. Nothing was \
                  changed. Retry soon, preferably on another node.";
    Problem::new(Kind::OVERLOADED, detail)
}

/// Attaches a memory reservation to the response until the client has read it. Returns `None` if the budget
/// is exhausted.
fn attach_reservation(responses: &Arc<Budget>, response: Response) -> Option<Response> {
    let bytes = response.body().size_hint().exact();
    // A body without a known length is streamed, and is not counted.
    let bytes = bytes.and_then(|bytes| usize::try_from(bytes).ok());
    match bytes.filter(|bytes| *bytes > SMALL_BYTES) {
        None => Some(response),
        Some(bytes) => {
            let memory = responses.try_hold(bytes)?;
            Some(response.map(|body| {
                Body::new(ReservedBody {
                    body,
                    _memory: memory,
                })
            }))
        }
    }
}

/// A response body with its memory reservation.
struct ReservedBody {
    body: Body,
    _memory: Reservation,
}

impl HttpBody for ReservedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        Pin::new(&mut self.body).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
