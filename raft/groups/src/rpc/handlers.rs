//! The table that decodes a peer's request, calls its handler and sends the response.
//!
//! A handler is a function of a component, the sender and the body. The table finds the component by its type.

use std::sync::Arc;

use accord_transport::NodeId;
use accord_transport::Rejection;
use accord_transport::Reply;
use accord_transport::URGENT;
use bytes::Bytes;

use super::Body;
use super::NO_SUCH_REQUEST;
use super::Request;
use super::Response;
use super::format::Format;

/// The owner of a component that handles requests.
pub trait Provides<C> {
    fn component(self: &Arc<Self>) -> &Arc<C>;
}

/// The handlers whose components `S` owns, indexed by a frame's kind byte.
pub struct Handlers<S>(Vec<Option<Handler<S>>>);

struct Handler<S> {
    needs_introduction: bool,
    serve: Box<Serve<S>>,
    #[cfg(any(test, feature = "fuzzing"))]
    fuzz: fn(&[u8]),
}

type Serve<S> = dyn Fn(&Arc<S>, NodeId, Bytes, Reply) + Send + Sync;

impl<S> Default for Handlers<S> {
    fn default() -> Self {
        Handlers((0..=u8::MAX).map(|_| None).collect())
    }
}

impl<S: 'static> Handlers<S> {
    /// Adds a handler that runs in a task of its own.
    pub fn task<R: Request, C: 'static, F>(
        self,
        request: R,
        handle: fn(Arc<C>, NodeId, Body<R>) -> F,
    ) -> Self
    where
        S: Provides<C>,
        F: Future<Output = Result<Response<R>, Rejection>> + Send + 'static,
    {
        self.deferred(request, move |component, from, body, reply| {
            let response = handle(Arc::clone(component), from, body);
            accord_runtime::spawn(async move { respond::<R>(reply, response.await) });
        })
    }

    /// Adds a handler that runs on the link's task, in frame order. It must be quick.
    pub fn inline<R: Request, C: 'static>(self, request: R, handle: Handle<C, R>) -> Self
    where
        S: Provides<C>,
    {
        self.deferred(request, move |component, from, body, reply| {
            respond::<R>(reply, handle(component, from, body));
        })
    }

    /// Adds a handler that may block on the disk.
    pub fn blocking<R: Request, C: Send + Sync + 'static>(
        self,
        request: R,
        handle: Handle<C, R>,
    ) -> Self
    where
        S: Provides<C>,
    {
        self.deferred(request, move |component: &Arc<C>, from, body, reply| {
            let component = Arc::clone(component);
            drop(accord_runtime::blocking(move || {
                respond::<R>(reply, handle(&component, from, body));
            }));
        })
    }

    /// Like [`Handlers::inline`], but the handler takes the reply, and may pass it on to another task.
    pub fn deferred<R: Request, C>(
        mut self,
        _: R,
        handle: impl Fn(&Arc<C>, NodeId, Body<R>, Reply) + Send + Sync + 'static,
    ) -> Self
    where
        S: Provides<C>,
    {
        let (kind, other) = (usize::from(R::KIND), usize::from(R::KIND ^ URGENT));
        assert!(
            self.0[kind].is_none() && self.0[other].is_none(),
            "two kinds of request have the number {kind}"
        );
        let serve = move |owner: &Arc<S>, from, bytes, reply: Reply| match R::Body::decode(bytes) {
            Ok(body) => handle(owner.component(), from, body, reply),
            Err(error) => {
                let kind = std::any::type_name::<R>().rsplit("::").next();
                tracing::warn!(from, kind, %error, "refused a peer's request");
                reply.refuse(&error.to_string());
            }
        };
        self.0[kind] = Some(Handler {
            needs_introduction: R::NEEDS_INTRODUCTION,
            serve: Box::new(serve),
            #[cfg(any(test, feature = "fuzzing"))]
            fuzz: fuzz::<R>,
        });
        self
    }

    /// Handles a request. `is_admitted` tells whether the sender may use the requests that need an introduction.
    pub fn serve(
        &self,
        owner: &Arc<S>,
        (from, kind, body): (NodeId, u8, Bytes),
        reply: Reply,
        is_admitted: impl FnOnce() -> bool,
    ) {
        match &self.0[usize::from(kind)] {
            None => reply.refuse(NO_SUCH_REQUEST),
            Some(handler) if handler.needs_introduction && !is_admitted() => {
                reply.refuse("this node's version does not support the cluster's feature level");
            }
            Some(handler) => (handler.serve)(owner, from, body, reply),
        }
    }

    #[cfg(any(test, feature = "fuzzing"))]
    pub fn kinds(&self) -> impl Iterator<Item = u8> {
        (0..=u8::MAX).filter(|kind| self.0[usize::from(*kind)].is_some())
    }

    /// Decodes `bytes` as the body and as the response of the request with this number.
    #[cfg(any(test, feature = "fuzzing"))]
    pub fn fuzz(&self, number: u8, bytes: &[u8]) {
        let handlers = [number, number ^ URGENT].map(|kind| &self.0[usize::from(kind)]);
        for handler in handlers.into_iter().flatten() {
            (handler.fuzz)(bytes);
        }
    }
}

type Handle<C, R> = fn(&Arc<C>, NodeId, Body<R>) -> Result<Response<R>, Rejection>;

fn respond<R: Request>(reply: Reply, response: Result<Response<R>, Rejection>) {
    match response {
        Ok(response) => reply.ok(R::Response::encode(&response)),
        Err(why) => reply.refuse(&why.to_string()),
    }
}

#[cfg(any(test, feature = "fuzzing"))]
fn fuzz<R: Request>(bytes: &[u8]) {
    fn round_trip<F: Format>(bytes: &[u8]) {
        let decode = |bytes: &[u8]| F::decode(Bytes::copy_from_slice(bytes));
        accord_transport::fuzzing::assert_round_trip(bytes, decode, |value| F::encode(&value));
    }
    round_trip::<R::Body>(bytes);
    round_trip::<R::Response>(bytes);
}
