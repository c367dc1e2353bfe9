//! Finds the author in the body of a write, for a backend that a private channel admits only for that user.

use accord_raft::names::Username;
use axum::body::Body;
use serde::Deserialize;
use serde_json::Value;

use super::memory;
use crate::access::Caller;
use crate::access::rights::Scope;
use crate::api::extract;
use crate::ops::app::App;
use crate::parse::object;
use crate::protocol::problem::Problem;

#[derive(Default, Deserialize)]
#[serde(default)]
struct Names {
    username: Option<String>,
    /// In a transaction, this is an object that may name the author.
    message: Value,
}

/// Returns the user that the body names, and leaves the body for the handler.
pub async fn find(
    app: &App,
    caller: &Caller,
    scope: Scope,
    body: &mut Body,
) -> Result<Option<Username>, Problem> {
    let bytes = memory::body_bytes(body, app.limits.request_bytes_max);
    let _memory = memory::reserve_body(app, caller.share(scope), bytes).await?;
    let bytes = extract::read_body(app, std::mem::take(body)).await?;
    let names: Names = object(&bytes).unwrap_or_default();
    *body = bytes.into();
    let name = names.message["username"]
        .as_str()
        .or(names.username.as_deref());
    Ok(name
        .map(|name| caller.parse_name(&app.access, name))
        .transpose()?)
}
