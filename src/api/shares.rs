//! The share that a request is charged to, and the memory that a handler has reserved for its response.

use std::sync::Arc;
use std::time::Duration;

use accord_raft::Permit;
use accord_raft::ReadMemory;
use accord_raft::Share;
use axum::http::Extensions;
use axum::response::Response;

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
