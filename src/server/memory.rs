//! The memory that requests and answers take up on their way.
//!
//! A body is read when there is memory for it, and a page is given to its client when there is some for as long
//! as the client takes to read it. Who would wait for that too long is asked to come again.

use std::pin::Pin;
use std::sync::Arc;
use std::task::Context;
use std::task::Poll;
use std::time::Duration;

use accord_raft::Budget;
use accord_raft::Hold;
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

use crate::api::extract;
use crate::ops::app::App;
use crate::protocol::problem::Kind;
use crate::protocol::problem::Problem;

/// How long a request may wait for memory: longer than what is under way usually takes, and so short that its
/// client has time left to ask another node.
const WAIT_MAX: Duration = Duration::from_secs(1);
/// Smaller answers are not counted: all connections together do not keep much of them.
const SMALL_BYTES: usize = 4 << 10;

/// Has a request wait until there is memory for it and its answer, or refuses it.
pub async fn bound(State(app): State<Arc<App>>, request: Request, next: Next) -> Response {
    // A socket's connection is no request for long, and looks after itself.
    let is_read = *request.method() == Method::GET && !request.headers().contains_key(UPGRADE);
    let memory = match request.body().is_end_stream() {
        // What the answer takes is known when it is there.
        true if is_read => hold(&app.answers, 0).await,
        true => return next.run(request).await,
        false => hold(app.node.commands(), body_bytes(&app, &request)).await,
    };
    let Some(_memory) = memory else {
        extract::discard(request.into_body()).await;
        return refusal();
    };
    let response = next.run(request).await;
    // What was written is not unwritten by another answer, and its answer is no longer than it was.
    match is_read {
        true => counted(&app.answers, response).unwrap_or_else(refusal),
        false => response,
    }
}

/// None if there is nothing left for too long.
async fn hold(budget: &Arc<Budget>, bytes: usize) -> Option<Hold> {
    let hold = budget.try_hold(bytes);
    if hold.is_some() {
        return hold;
    }
    let hold = Arc::clone(budget).hold(bytes);
    tokio::time::timeout(WAIT_MAX, hold).await.ok()
}

/// At most as many as are read.
fn body_bytes(app: &App, request: &Request) -> usize {
    let bytes = request.body().size_hint().exact();
    let bytes = bytes.and_then(|bytes| usize::try_from(bytes).ok());
    let bytes_max = app.limits.request_bytes_max;
    bytes.map_or(bytes_max, |bytes| bytes.min(bytes_max))
}

fn refusal() -> Response {
    let detail = "This node has no memory left for the request: others are under way. Nothing was done; try \
                  again soon, best on another node.";
    Problem::new(Kind::Overloaded, detail).into_response()
}

/// The answer, which takes up memory until its client has it. None if there is not enough.
fn counted(answers: &Arc<Budget>, response: Response) -> Option<Response> {
    let bytes = response.body().size_hint().exact();
    // One without a length is made as it is read.
    let bytes = bytes.and_then(|bytes| usize::try_from(bytes).ok());
    match bytes.filter(|bytes| *bytes > SMALL_BYTES) {
        None => Some(response),
        Some(bytes) => {
            let memory = answers.try_hold(bytes)?;
            Some(response.map(|body| {
                Body::new(Counted {
                    body,
                    _memory: memory,
                })
            }))
        }
    }
}

/// A body in memory that is counted.
struct Counted {
    body: Body,
    _memory: Hold,
}

impl HttpBody for Counted {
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
