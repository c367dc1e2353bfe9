//! Middleware that limits the memory used by in-flight requests and responses.
//!
//! A request reserves memory before its body is read. A response holds its reservation until the client has
//! read it. A request that cannot get memory in time is rejected as overloaded, and the client can retry.
//! Reads and large bodies are charged to the share of their server and user.

use std::pin::Pin;
use std::sync::Arc;
use std::task::Context;
use std::task::Poll;
use std::time::Duration;

use accord_raft::Budget;
use accord_raft::Permit;
use accord_raft::Reservation;
use accord_raft::Share;
use axum::body::Body;
use axum::body::HttpBody;
use axum::extract::Request;
use axum::extract::State;
use axum::http::Method;
use axum::middleware::Next;
use axum::response::IntoResponse as _;
use axum::response::Response;
use bytes::Bytes;
use hyper::body::Frame;
use hyper::body::SizeHint;

use crate::api::changes::HoldsMessage;
use crate::api::extract;
use crate::api::shares;
use crate::ops::app::App;
use crate::protocol::problem::Kind;
use crate::protocol::problem::Problem;

/// The maximum wait for memory. It is longer than a typical request takes, but leaves the client time to try
/// another node.
const WAIT_MAX: Duration = Duration::from_secs(1);
/// Bodies up to this size are not charged to a share, because the connection limit keeps their total small.
const SMALL_BYTES: usize = 4 << 10;

/// The memory of a request body.
pub struct BodyMemory {
    _command: Reservation,
    _share: Option<Permit>,
}

/// Reserves memory for a request and its response, or rejects the request.
pub async fn reserve_memory(State(app): State<Arc<App>>, request: Request, next: Next) -> Response {
    let (is_read, share) = (
        *request.method() == Method::GET,
        shares::of(request.extensions()),
    );
    let _memory = match request.body().is_end_stream() {
        true => None,
        false => match reserve_body(
            &app,
            share,
            body_bytes(
                request.body(),
                extract::body_bytes_max(&app, request.extensions()),
            ),
        )
        .await
        {
            Ok(memory) => Some(memory),
            Err(problem) => {
                extract::discard(request.into_body()).await;
                return problem.into_response();
            }
        },
    };
    if request.method().is_safe() {
        let share = shares::for_pacing(&app, request.extensions().get(), share);
        drop(app.pools.reads.turn(share).await);
    }
    let response = next.run(request).await;
    // The responses to other writes are about as small as their requests, and are never rejected.
    match is_read {
        true => {
            attach_memory(&app, share, response).unwrap_or_else(|| overloaded().into_response())
        }
        false if response.extensions().get::<HoldsMessage>().is_some() => {
            let detail =
                "The change was saved, but this node has no memory left to return the message.";
            let refusal = || Problem::new(Kind::OVERLOADED, detail).into_response();
            attach_memory(&app, share, response).unwrap_or_else(refusal)
        }
        false => response,
    }
}

/// Reserves memory for a request body.
pub async fn reserve_body(app: &App, share: Share, bytes: usize) -> Result<BodyMemory, Problem> {
    let share = match bytes > SMALL_BYTES {
        true => {
            let permit = Box::pin(app.pools.uploads.take_within(share, bytes, WAIT_MAX));
            Some(permit.await.ok_or_else(overloaded)?)
        }
        false => None,
    };
    let command = hold(app.node.commands(), bytes).await;
    Ok(BodyMemory {
        _command: command.ok_or_else(overloaded)?,
        _share: share,
    })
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
pub fn body_bytes(body: &Body, bytes_max: usize) -> usize {
    let bytes = body.size_hint().exact();
    let bytes = bytes.and_then(|bytes| usize::try_from(bytes).ok());
    bytes.map_or(bytes_max, |bytes| bytes.min(bytes_max))
}

fn overloaded() -> Problem {
    let detail = "This node has no memory left for the request, because too many are in flight. Nothing was \
                  changed. Retry soon, preferably on another node.";
    Problem::new(Kind::OVERLOADED, detail)
}

/// Charges a response to its share until the client has read it. Returns `None` if the share has no memory left.
fn attach_memory(app: &App, share: Share, mut response: Response) -> Option<Response> {
    let kept = shares::take_kept(&mut response);
    let bytes = response.body().size_hint().exact();
    // A body without a known length is streamed, and reserves the memory of each part itself.
    let bytes = bytes.and_then(|bytes| usize::try_from(bytes).ok());
    let Some(bytes) = bytes.filter(|bytes| *bytes > SMALL_BYTES) else {
        return Some(response);
    };
    let memory = match kept {
        Some(mut memory) => {
            memory.force_resize(bytes);
            memory
        }
        None => app.node.responses().try_take(share, bytes)?,
    };
    let memory = Arc::new(memory);
    Some(response.map(|body| Body::new(ReservedBody { body, memory })))
}

/// A response body whose data carries its memory reservation. The HTTP server drops a body as soon as it has taken the
/// last frame, long before a slow client has received that frame.
struct ReservedBody {
    body: Body,
    memory: Arc<Permit>,
}

struct ReservedData {
    data: Bytes,
    _memory: Arc<Permit>,
}

impl AsRef<[u8]> for ReservedData {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

impl HttpBody for ReservedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let frame = Pin::new(&mut self.body).poll_frame(context);
        let reserve = |data| {
            Bytes::from_owner(ReservedData {
                data,
                _memory: Arc::clone(&self.memory),
            })
        };
        frame.map_ok(|frame| frame.map_data(reserve))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
