//! The handlers of the HTTP API, and helpers for their responses.
//!
//! Any node can handle any request, because the Raft layer forwards it as needed. Every error response is a
//! [`Problem`](crate::protocol::problem::Problem).

pub mod agents;
pub mod backups;
pub mod blocks;
pub mod changes;
pub mod channels;
pub mod cluster;
mod conditions;
pub mod events;
pub mod extract;
pub mod health;
pub mod inbox;
pub mod jobs;
pub mod members;
pub mod membership;
pub mod messages;
pub mod metrics;
pub mod objects;
pub mod paging;
pub mod presence;
mod process_metrics;
pub mod reads;
mod replay;
pub mod restrictions;
pub mod rules;
pub mod scheduled;
pub mod scrub;
pub mod search;
pub mod server_members;
pub mod servers;
pub mod shares;
pub mod state;
pub mod subscriptions;
mod user_list;
pub mod users;
pub mod web;
pub mod work;

use accord_raft::ChannelEra;
use accord_raft::machine::Pos;
use axum::body::Body;
use axum::http::HeaderName;
use axum::http::HeaderValue;
use axum::http::header;
use axum::response::Response;

pub async fn root() -> Response {
    json(b"{\"api\":true}".to_vec())
}

/// Builds a response from encoded JSON. Appends a newline for readers at a terminal.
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

/// Builds a JSON response from a serializable value.
fn json_of<T: serde::Serialize>(value: &T) -> Response {
    let mut out = Vec::with_capacity(256);
    crate::json::write_json(&mut out, value);
    json(out)
}

/// Adds `Accord-Era` and `Accord-Pos`.
fn add_position(response: &mut Response, era: ChannelEra, pos: Pos) {
    crate::protocol::era::add_header(response, era);
    let value = HeaderValue::try_from(pos.to_string()).expect("a position is visible ASCII");
    response
        .headers_mut()
        .insert(HeaderName::from_static("accord-pos"), value);
}

/// Adds `Link: <path?…>; rel="next"`. The path may have a query already.
fn link_next(response: &mut Response, path: &str, query: &str) {
    // This should not fail: the path has passed the HTTP parser, and this node generated the query.
    let separator = if path.contains('?') { '&' } else { '?' };
    if let Ok(value) = HeaderValue::try_from(format!("<{path}{separator}{query}>; rel=\"next\"")) {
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
