//! Middleware that handles CORS and adds browser security headers to every response.

use std::sync::Arc;

use axum::extract::Request;
use axum::extract::State;
use axum::http::HeaderMap;
use axum::http::HeaderName;
use axum::http::HeaderValue;
use axum::http::Method;
use axum::http::StatusCode;
use axum::http::header;
use axum::middleware::Next;
use axum::response::IntoResponse as _;
use axum::response::Response;

use crate::access::Refusal;
use crate::access::origin;
use crate::access::origin::Origin;
use crate::ops::app::App;
use crate::protocol::problem::Problem;

const EXPOSED: &str = "Accord-Era, Accord-Ignored, Accord-Pos, Accord-Seq, ETag, Link, Location, Retry-After, WWW-Authenticate";

pub async fn add_browser_headers(
    State(app): State<Arc<App>>,
    request: Request,
    next: Next,
) -> Response {
    let origin = origin(&app, request.headers());
    let page = request.headers().get(header::ORIGIN).cloned();
    let is_preflight = request.method() == Method::OPTIONS
        && request
            .headers()
            .contains_key(header::ACCESS_CONTROL_REQUEST_METHOD);
    let mut response = match (is_preflight, origin) {
        (true, Origin::Trusted | Origin::Any) => preflight(request.headers()),
        (true, Origin::Foreign) => Problem::from(Refusal::Origin).into_response(),
        (false, _) | (_, Origin::Absent) => next.run(request).await,
    };
    let headers = response.headers_mut();
    set_default_header(headers, header::X_CONTENT_TYPE_OPTIONS, "nosniff");
    set_default_header(
        headers,
        header::CONTENT_SECURITY_POLICY,
        "default-src 'none'; frame-ancestors 'none'",
    );
    set_default_header(headers, header::REFERRER_POLICY, "no-referrer");
    if app.access.config.has_credentials() {
        // Shared caches do not treat a cookie as a credential, and could serve the response to another user.
        set_default_header(headers, header::CACHE_CONTROL, "no-store");
    }
    if app.access.config.origins.is_some() || page.is_some() {
        set_default_header(headers, header::VARY, "Origin");
    }
    if let (Some(page), Origin::Trusted | Origin::Any) = (page, origin) {
        headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, page);
        set_default_header(headers, header::ACCESS_CONTROL_EXPOSE_HEADERS, EXPOSED);
    }
    if origin == Origin::Trusted {
        set_default_header(headers, header::ACCESS_CONTROL_ALLOW_CREDENTIALS, "true");
    }
    response
}

/// Classifies the request's origin. If origin checks are disabled, the result is `Absent`, except for the
/// nodes' own web pages, which need CORS headers.
pub fn origin(app: &App, headers: &HeaderMap) -> Origin {
    let origins = app.access.config.origins.as_ref();
    let listed = origins.map_or(Origin::Absent, |origins| {
        origin::classify(origins, headers, app.tls.clients.is_some())
    });
    match listed {
        Origin::Absent | Origin::Foreign if app.siblings.is_sibling_page(headers) => Origin::Any,
        listed => listed,
    }
}

/// Forbids storing a response, even if its handler allows that. A stored copy would outlive the user's session
/// and rights.
pub fn forbid_caching(headers: &mut HeaderMap) {
    let directives = headers.get(header::CACHE_CONTROL);
    if !directives.is_some_and(|directives| directives.as_bytes().starts_with(b"no-store")) {
        headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    }
}

fn preflight(asked: &HeaderMap) -> Response {
    let mut response = StatusCode::NO_CONTENT.into_response();
    let headers = response.headers_mut();
    set_default_header(
        headers,
        header::ACCESS_CONTROL_ALLOW_METHODS,
        "GET, POST, PUT, PATCH, DELETE",
    );
    set_default_header(headers, header::ACCESS_CONTROL_MAX_AGE, "7200");
    if let Some(names) = asked.get(header::ACCESS_CONTROL_REQUEST_HEADERS) {
        headers.insert(header::ACCESS_CONTROL_ALLOW_HEADERS, names.clone());
    }
    response
}

/// Sets a header unless the response already has it.
fn set_default_header(headers: &mut HeaderMap, name: HeaderName, value: &'static str) {
    headers
        .entry(name)
        .or_insert(HeaderValue::from_static(value));
}
