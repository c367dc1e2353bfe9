//! `/api/web`: the settings that the page needs before the user signs in.

use std::sync::Arc;

use axum::Extension;
use axum::extract::State;
use axum::http::HeaderMap;
use serde::Serialize;

use super::HandlerResult;
use super::dev;
use super::route_disabled;
use crate::access::credential;
use crate::access::origin::Sibling;
use crate::api::json_of;
use crate::config::access::Level;
use crate::config::access::Source;
use crate::config::sign_in::SignIn;
use crate::net::Remote;
use crate::ops::app::App;

#[derive(Debug, Serialize)]
struct Site<'a> {
    cluster: &'a str,
    node: u64,
    nodes: Vec<Sibling>,
    /// The access level of this caller without a token.
    anonymous: Level,
    /// Whether tokens or API keys are configured. `cookie` is true if the request carries a credential, which
    /// the page sends as a cookie.
    tokens: bool,
    cookie: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    sign_in: Option<&'a SignIn>,
    docs: bool,
    /// Whether the page can kill, start, add and remove nodes.
    dev: bool,
}

pub async fn show(
    State(app): State<Arc<App>>,
    Extension(Remote(remote)): Extension<Remote>,
    request: HeaderMap,
) -> HandlerResult {
    if !app.web.page {
        return Err(route_disabled());
    }
    let config = &app.access.config;
    let proxies = config.proxies.as_ref();
    let address = proxies.map_or(remote, |proxies| proxies.client(remote, &request));
    let anonymous = match &config.auth {
        None => Level::Write,
        Some(auth) if auth.anonymous_from == Source::Loopback && !address.is_loopback() => {
            Level::None
        }
        Some(auth) => auth.anonymous,
    };
    Ok(json_of(&Site {
        cluster: &app.cluster,
        node: app.node.id(),
        nodes: app.siblings.visible_to(&request),
        anonymous,
        tokens: config.has_credentials(),
        cookie: config
            .auth
            .as_ref()
            .is_some_and(|auth| credential::find(&request, None, auth.cookie.as_deref()).is_some()),
        sign_in: config.sign_in.as_ref(),
        docs: app.web.docs,
        dev: app.supervisor.is_some() && dev::is_own_page(&app, &request),
    }))
}
