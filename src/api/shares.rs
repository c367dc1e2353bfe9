//! The share that a request is charged to, and the memory that a handler has reserved for its response.

use std::sync::Arc;
use std::time::Duration;

use accord_raft::Permit;
use accord_raft::ReadMemory;
use accord_raft::Share;
use axum::http::Extensions;
use axum::http::HeaderValue;
use axum::http::header;
use axum::response::Response;
use bytes::Bytes;

use crate::access::Caller;
use crate::access::rights::Scope;
use crate::ops::app::App;

/// The maximum wait of a read for memory. It leaves the client time to try another node.
const WAIT_MAX: Duration = Duration::from_secs(3);

/// Returns the share of a request that has passed the guard.
pub fn of(request: &Extensions) -> Share {
    match (request.get::<Caller>(), request.get::<Scope>()) {
        (Some(caller), Some(scope)) => caller.share(*scope),
        _ => Share::default(),
    }
}

/// Returns the share with which a read is paced. A user's socket or list belongs to no server. Charging it to the
/// first of the user's servers keeps other users out of the queue of a server whose users all reconnect.
pub fn for_pacing(app: &App, caller: Option<&Caller>, share: Share) -> Share {
    let is_serverless = |caller: &&Caller| caller.share(Scope::All) == share;
    let Some((caller, user)) = caller
        .filter(is_serverless)
        .and_then(|it| Some((it, it.user()?)))
    else {
        return share;
    };
    if app.pools.reads.usage().waiting == 0 {
        return share;
    }
    let server = app.node.first_server_of(user);
    server.map_or(share, |server| caller.share(Scope::Server(server)))
}

/// Returns an empty reservation for a read whose result becomes the response.
pub fn read_memory(app: &App, share: Share) -> ReadMemory {
    app.node.read_memory(share, Some(WAIT_MAX))
}

/// Passes the memory of a read on to its response, which therefore cannot be refused after it was built.
pub fn keep(response: &mut Response, memory: ReadMemory) {
    response.extensions_mut().insert(Arc::new(memory.permit));
}

/// Takes the memory that [`keep`] has passed on.
pub fn take_kept(response: &mut Response) -> Option<Permit> {
    Arc::into_inner(response.extensions_mut().remove::<Arc<Permit>>()?)
}

/// Builds a response that cannot be refused, because it carries a lease. Its body holds `memory` until it is sent.
pub fn counted_json(body: Bytes, mut memory: Permit) -> Response {
    memory.force_resize(body.len());
    let body = Bytes::from_owner(Counted {
        body,
        _memory: memory,
    });
    let mut response = super::json_body(body.into());
    let no_store = HeaderValue::from_static("no-store");
    response
        .headers_mut()
        .insert(header::CACHE_CONTROL, no_store);
    response
}

struct Counted {
    body: Bytes,
    _memory: Permit,
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.body
    }
}
