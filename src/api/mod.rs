//! The HTTP API: paths, methods, and what all answers have in common.
//!
//! Any node answers any request; forwarding happens below, in the store. Everything that is not a
//! success is a [`problem::Problem`].

mod agents;
mod browsers;
mod channels;
mod cluster;
mod conditions;
pub mod era;
mod events;
pub mod extract;
mod guard;
mod health;
mod jobs;
mod memory;
mod messages;
mod metrics;
mod paging;
mod presence;
pub mod problem;
mod process_metrics;
pub mod query;
mod routes;
mod rules;
mod scheduled;
mod servers;
mod web;

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::extract::State;
use axum::http::HeaderValue;
use axum::http::header;
use axum::middleware;
use axum::middleware::Next;
use axum::response::IntoResponse;
use axum::response::Response;

use crate::app::App;
pub use events::EVENT_STREAMS_MAX;
use problem::Kind;
use problem::Problem;

/// All paths of the node.
pub fn router(app: Arc<App>) -> Router {
    routes::all(&app)
        .fallback(unknown_path)
        .method_not_allowed_fallback(method_not_allowed)
        .layer(middleware::from_fn_with_state(app.clone(), finish))
        .layer(middleware::from_fn_with_state(app.clone(), browsers::mind))
        .with_state(app)
}

async fn root() -> Response {
    json(b"{\"api\":true}".to_vec())
}

async fn unknown_path() -> Problem {
    Problem::new(Kind::UnknownPath, "There is nothing at this path.")
}

/// The router adds `Allow`.
async fn method_not_allowed() -> Problem {
    Problem::new(
        Kind::MethodNotAllowed,
        "This path exists, but not for this method; see the header Allow.",
    )
}

/// What every answer has in common: it is counted, and says what is wrong with the cluster if that is why it
/// is an error.
async fn finish(State(app): State<Arc<App>>, request: Request, next: Next) -> Response {
    let uri = request.uri().clone();
    let mut response = next.run(request).await;
    if let Some(problem) = response.extensions_mut().remove::<Problem>() {
        let problem = problem.explained(&app.node, extract::channel_in(uri.path()));
        app.counters.http_answered(problem.status().as_u16());
        let is_final = problem.is_refusal() && !problem.passes();
        return match events::is_stream(uri.path()) && !is_final {
            true => events::later(&problem),
            false => problem.into_response(),
        };
    }
    app.counters.http_answered(response.status().as_u16());
    response
}

/// An answer of JSON that is encoded already. It ends its line, for those who read it at a prompt.
fn json(mut bytes: Vec<u8>) -> Response {
    bytes.push(b'\n');
    json_body(bytes.into())
}

fn json_body(body: Body) -> Response {
    let mut response = Response::new(body);
    let value = HeaderValue::from_static("application/json");
    response.headers_mut().insert(header::CONTENT_TYPE, value);
    response
}

/// An answer of a value that has a JSON form.
fn json_of<T: serde::Serialize>(value: &T) -> Response {
    let mut out = Vec::with_capacity(256);
    crate::delivery::encode::write_json(&mut out, value);
    json(out)
}

/// Adds `Link: <path?…>; rel="next"`.
fn link_next(response: &mut Response, path: &str, query: &str) {
    // Paths have come through the parser of HTTP and queries are numbers and words of ours.
    if let Ok(value) = HeaderValue::try_from(format!("<{path}?{query}>; rel=\"next\"")) {
        response.headers_mut().insert(header::LINK, value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links() {
        let mut response = json(Vec::new());
        link_next(&mut response, "/api/servers", "cursor=7&limit=2");
        assert_eq!(
            response.headers()["link"],
            "</api/servers?cursor=7&limit=2>; rel=\"next\""
        );
    }
}
