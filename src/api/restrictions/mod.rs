//! Refuses the restrictions that a write route does not apply, and names its other unused input in
//! `Accord-Ignored`.
//!
//! A route declares its parameters and headers with [`Takes`], and its fields with the type of its body. Every
//! other restriction is refused, unless it repeats the current value.

mod current;

use std::cell::RefCell;
use std::pin::pin;
use std::sync::Arc;

use accord_raft::names::Username;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderName, HeaderValue, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;

use super::extract;
use crate::access::Caller;
use crate::ops::app::App;
use crate::parse::query::Query;
use crate::parse::restriction::{Misplaced, Place, Restriction};
use crate::parse::unused::{IgnoredNames, Unused};
use crate::protocol::problem::Problem;

const ACCORD_IGNORED: HeaderName = HeaderName::from_static("accord-ignored");
/// The maximum size of `Accord-Ignored`. By default, nginx allows 4 KiB for all headers of a response.
const IGNORED_BYTES_MAX: usize = 512;
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'_').remove(b'-').remove(b'.');

tokio::task_local! {
    /// The write that this task handles. A request extension would cost each post an allocation.
    static WRITE: Write;
}

/// An input that a route's handler applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Takes {
    /// A body, through [`extract::Json`] or [`extract::OptionalJson`].
    Json,
    /// `?username=`.
    User,
    /// `username` in the body, or else in the query.
    Author,
    /// Another query parameter.
    Parameter(&'static str),
    /// The header `If-Match`.
    IfMatch,
    /// The current values of the object that the route writes.
    Writes(Target),
}

/// The input that a route accepts.
#[derive(Clone, Copy, Debug)]
pub struct Inputs {
    takes: &'static [Takes],
    target: Target,
}

/// The kind of object that a route writes. A request may repeat its current values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// An existing server or channel.
    Object,
    NewChannel,
    Direct,
    /// A grant or a membership.
    Relation,
    Ban,
    Block,
    /// A job. Its caller has not been admitted to the channel, and must learn no current value.
    Job,
    Other,
}

struct Write {
    inputs: Inputs,
    caller: Caller,
    ignored: RefCell<IgnoredNames>,
}

impl Inputs {
    pub fn new(takes: &'static [Takes]) -> Inputs {
        let target = takes.iter().find_map(|input| match input {
            Takes::Writes(target) => Some(*target),
            _ => None,
        });
        let target = target.unwrap_or(Target::Other);
        Inputs { takes, target }
    }

    pub fn has_target(self) -> bool {
        self.target != Target::Other
    }

    pub fn has(self, input: Takes) -> bool {
        self.takes.contains(&input)
    }

    fn has_parameter(self, name: &str) -> bool {
        let is_named = |input: &Takes| matches!(input, Takes::Parameter(known) if *known == name);
        // The guard applies `username` on every route, to admit a caller that acts for a member.
        name == "username" || self.takes.iter().any(is_named)
    }

    fn unused_in(self, head: &Parts) -> Result<Unused, Problem> {
        let mut unused = Unused::default();
        let mut names = head.uri.query().into_iter().flat_map(Query::encoded_names);
        if names.any(|name| !self.has_parameter(name)) {
            let query = Query::parse(head.uri.query())?;
            for (name, text) in query.pairs().filter(|(name, _)| !self.has_parameter(name)) {
                unused.add(Place::Parameter, name, text);
            }
        }
        for (name, value) in &head.headers {
            let is_unused = name == header::IF_MATCH && !self.has(Takes::IfMatch)
                || name == header::IF_NONE_MATCH
                || name == header::IF_UNMODIFIED_SINCE
                || name == "accord-era";
            if is_unused {
                unused.add(Place::Header, name.as_str(), value.to_str().unwrap_or(""));
            }
        }
        Ok(unused)
    }
}

impl Write {
    /// Returns the name from `?username=`, or else the caller's own.
    fn user(&self) -> Option<&Username> {
        self.caller.acting_as.as_ref().or(self.caller.name())
    }

    /// Whether the name has no meaning on this route, and so counts as an unknown field.
    fn ignores(&self, given: &Misplaced) -> bool {
        match (given.restriction, self.inputs.target) {
            (_, Target::Relation | Target::Ban | Target::Block) => false,
            (Restriction::Scope, _) => true,
            // An anonymous caller does not become the owner of a channel.
            (Restriction::Username, Target::NewChannel) => self.user().is_none(),
            (Restriction::Username, _) => !self.inputs.has(Takes::User),
            _ => false,
        }
    }
}

/// Checks the parameters and headers of an authorized write, and runs its handler. Returns the caller too,
/// because a copy would allocate.
pub async fn run(
    app: &App,
    inputs: Inputs,
    caller: Caller,
    mut head: Parts,
    body: Body,
    next: Next,
) -> (Response, Caller) {
    let write = Write {
        inputs,
        caller,
        ignored: RefCell::default(),
    };
    let respond = async {
        let checked = match inputs.unused_in(&head) {
            Ok(unused) => check(app, &mut head, unused).await,
            Err(problem) => Err(problem),
        };
        if let Err(problem) = checked {
            extract::discard(body).await;
            return problem.into_response();
        }
        next.run(Request::from_parts(head, body)).await
    };
    let mut scoped = pin!(WRITE.scope(write, respond));
    let mut response = scoped.as_mut().await;
    let write = scoped.take_value().expect("the value is taken only here");
    // A socket has further parameters, which concern only reading.
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        add_header(&mut response, &write.ignored.into_inner());
    }
    (response, write.caller)
}

/// Middleware that checks the body of a write whose handler reads none.
pub async fn check_unread_body(
    State(app): State<Arc<App>>,
    request: Request,
    next: Next,
) -> Result<Response, Problem> {
    #[derive(Default, Deserialize)]
    struct NoFields {}
    let (mut head, body) = request.into_parts();
    extract::optional_json::<NoFields>(&app, &mut head, body).await?;
    Ok(next.run(Request::from_parts(head, Body::empty())).await)
}

/// Refuses the unused restrictions that differ from the current values, and records the ignored names.
pub(super) async fn check(app: &App, head: &mut Parts, unused: Unused) -> Result<(), Problem> {
    unused.ignored.iter().for_each(report_ignored);
    let mut restrictions = unused.restrictions;
    // A query can repeat a name, and a comparison may read the directory.
    restrictions.sort_by_key(|given| given.name);
    restrictions.dedup();
    for given in &restrictions {
        if WRITE.with(|write| write.ignores(given)) {
            report_ignored(given.name);
            continue;
        }
        let (target, user) = WRITE.with(|write| (write.inputs.target, write.user().cloned()));
        if !Box::pin(current::matches(app, head, target, user.as_ref(), given)).await? {
            return Err(Problem::bad_request(given.refusal()));
        }
    }
    Ok(())
}

/// Adds a name to the response's `Accord-Ignored`.
pub(super) fn report_ignored(name: &str) {
    WRITE.with(|write| write.ignored.borrow_mut().add(name));
}

fn add_header(response: &mut Response, names: &IgnoredNames) {
    let mut list = String::new();
    for name in names.iter().filter(|name| !name.is_empty()) {
        let separator = if list.is_empty() { "" } else { ", " };
        let item = format!("{separator}{}", utf8_percent_encode(name, ESCAPED));
        if list.len() + item.len() <= IGNORED_BYTES_MAX {
            list += &item;
        }
    }
    if !list.is_empty() {
        let value = HeaderValue::try_from(list).expect("escaped names are visible ASCII");
        response.headers_mut().insert(ACCORD_IGNORED, value);
    }
}
