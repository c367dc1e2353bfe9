//! The router, and the middleware that every response passes through.

use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use axum::extract::State;
use axum::middleware;
use axum::middleware::Next;
use axum::response::IntoResponse;
use axum::response::Response;

use super::browsers;
use super::routes;
use crate::api::events;
use crate::ops::app::App;
use crate::protocol::path;
use crate::protocol::problem::Kind;
use crate::protocol::problem::Problem;
use crate::telemetry::proxy::Mistake;

/// Builds the router with all routes and middleware.
pub fn router(app: Arc<App>) -> Router {
    routes::all(&app)
        .fallback(unknown_path)
        .method_not_allowed_fallback(method_not_allowed)
        .layer(middleware::from_fn_with_state(app.clone(), finish))
        .layer(middleware::from_fn_with_state(
            app.clone(),
            browsers::add_browser_headers,
        ))
        .with_state(app)
}

async fn unknown_path(State(app): State<Arc<App>>, request: Request) -> Problem {
    let problem = Problem::new(Kind::UNKNOWN_PATH, "There is nothing at this path.");
    let Some(mistake) = Mistake::of_unknown_path(request.uri().path(), request.headers()) else {
        return problem;
    };
    app.proxy_mistakes.report(mistake, request.headers());
    problem.and("A proxy must serve Accord at the root of its own host, without a path prefix.")
}

/// The router adds the `Allow` header.
async fn method_not_allowed() -> Problem {
    Problem::new(
        Kind::METHOD_NOT_ALLOWED,
        "This path does not support this method. The Allow header lists the supported ones.",
    )
}

/// Counts every response. If the state of the cluster caused an error, adds that explanation to the problem.
async fn finish(State(app): State<Arc<App>>, mut request: Request, next: Next) -> Response {
    let uri = request.uri().clone();
    // The listener attaches a problem to an HTTP/2 request that exceeds a connection limit.
    let mut response = match request.extensions_mut().remove::<Problem>() {
        Some(problem) => problem.into_response(),
        None => next.run(request).await,
    };
    if let Some(problem) = response.extensions_mut().remove::<Problem>() {
        let problem = problem.with_diagnosis(&app.node, path::channel_in(uri.path()));
        app.counters.count_http_response(problem.status().as_u16());
        let is_final = problem.is_refusal() && !problem.is_transient();
        return match events::is_stream(uri.path()) && !is_final {
            true => events::retry_stream(&problem),
            false => problem.into_response(),
        };
    }
    app.counters.count_http_response(response.status().as_u16());
    response
}
