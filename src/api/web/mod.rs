//! Serves the page, `/docs`, the OpenAPI document and the JavaScript client.
//!
//! These routes need no token and expose no user data.

pub mod dev;
pub mod dev_nodes;
mod files;
pub mod site;

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::extract::State;
use axum::http::HeaderMap;
use axum::http::HeaderValue;
use axum::http::Uri;
use axum::http::header;
use axum::response::Response;

use crate::ops::app::App;
use crate::protocol::problem::Kind;
use crate::protocol::problem::Problem;
use crate::telemetry::proxy::Mistake;
use files::File;

/// The Content Security Policy. It forbids inline scripts and styles, and lets only lit-html templates create
/// markup.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
    base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
    require-trusted-types-for 'script'; trusted-types lit-html; connect-src 'self'";

type HandlerResult = Result<Response, Problem>;

/// Serves the page. Its policy allows connections to the other nodes, so that it can fail over, and to the identity
/// provider.
pub async fn page(State(app): State<Arc<App>>, uri: Uri, request: HeaderMap) -> HandlerResult {
    let mut response = file(&app, app.web.page, "web/index.html", &request).await?;
    // A stripped prefix leaves no trace in a request, so `web/index.html` reports it.
    if uri.query() == Some("files-missing") {
        app.proxy_mistakes.report(Mistake::StrippedPrefix, &request);
    }
    let mut policy = POLICY.to_owned();
    let siblings = app.siblings.visible_to(&request);
    let origins = siblings.into_iter().flat_map(|node| node.origins);
    // A loaded page keeps its policy, so under `accord dev` it allows the ports of the nodes that it may add.
    let origins = origins.map(|origin| match origin.rsplit_once(':') {
        Some((host, port)) if app.supervisor.is_some() && !port.starts_with('/') => {
            format!("{host}:*")
        }
        _ => origin,
    });
    for origin in &origins.collect::<BTreeSet<_>>() {
        policy.extend([" ", origin, " ", &origin.replacen("http", "ws", 1)]);
    }
    for origin in app.access.config.sign_in.iter().flat_map(|it| &it.origins) {
        policy.extend([" ", origin]);
    }
    let policy = HeaderValue::try_from(policy).expect("origins are visible ASCII");
    response
        .headers_mut()
        .insert(header::CONTENT_SECURITY_POLICY, policy);
    Ok(response)
}

pub async fn docs(State(app): State<Arc<App>>, request: HeaderMap) -> HandlerResult {
    let mut response = file(&app, app.web.docs, "web/docs/index.html", &request).await?;
    let policy = HeaderValue::from_static(POLICY);
    response
        .headers_mut()
        .insert(header::CONTENT_SECURITY_POLICY, policy);
    Ok(response)
}

/// Serves the scripts, styles and images of the page and of `/docs`.
pub async fn asset(State(app): State<Arc<App>>, uri: Uri, request: HeaderMap) -> HandlerResult {
    let is_enabled = app.web.page || app.web.docs;
    file(
        &app,
        is_enabled,
        uri.path().trim_start_matches('/'),
        &request,
    )
    .await
}

pub async fn openapi(State(app): State<Arc<App>>, request: HeaderMap) -> HandlerResult {
    public_file(&app, app.web.openapi, "docs/openapi.json", &request).await
}

pub async fn client(State(app): State<Arc<App>>, request: HeaderMap) -> HandlerResult {
    let mut response = public_file(&app, app.web.client, "clients/js/accord.js", &request).await?;
    // Deno uses this header to find a module's type declarations.
    let types = HeaderValue::from_static("./accord.d.ts");
    response.headers_mut().insert("x-typescript-types", types);
    Ok(response)
}

pub async fn client_types(State(app): State<Arc<App>>, request: HeaderMap) -> HandlerResult {
    public_file(&app, app.web.client, "clients/js/accord.d.ts", &request).await
}

/// Serves a file that is identical in every cluster, so any origin may load it.
async fn public_file(
    app: &App,
    is_enabled: bool,
    path: &str,
    request: &HeaderMap,
) -> HandlerResult {
    let mut response = file(app, is_enabled, path, request).await?;
    let any = HeaderValue::from_static("*");
    response
        .headers_mut()
        .insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, any);
    Ok(response)
}

async fn file(app: &App, is_enabled: bool, path: &str, request: &HeaderMap) -> HandlerResult {
    if !is_enabled {
        return Err(route_disabled());
    }
    match File::find(path, app.web.dir.as_deref()).await {
        Some(file) => Ok(file.respond(request)),
        None => Err(Problem::new(Kind::UNKNOWN_PATH, "There is no such file.")),
    }
}

fn route_disabled() -> Problem {
    Problem::new(
        Kind::UNKNOWN_PATH,
        "This path is disabled in the [web] section of the configuration.",
    )
}
