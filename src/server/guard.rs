//! What stands before every handler: it makes the [`Caller`], refuses one who lacks what the route needs, and tells
//! the audit log.
//!
//! Invariant: a caller without the right learns nothing of what exists, and has nothing of a body kept in memory.

use std::sync::Arc;

use axum::Extension;
use axum::extract::Request;
use axum::extract::State;
use axum::http::Method;
use axum::http::request::Parts;
use axum::middleware::Next;
use axum::response::IntoResponse as _;
use axum::response::Response;

use super::browsers;
use crate::access::Caller;
use crate::access::Identity;
use crate::access::Refusal;
use crate::access::audit::Event;
use crate::access::credential;
use crate::access::origin::Origin;
use crate::access::rights::Scope;
use crate::api::extract;
use crate::api::paging::Listed;
use crate::config::rights::Right;
use crate::net::Remote;
use crate::ops::app::App;
use crate::parse::query::Query;
use crate::protocol::path;
use crate::protocol::problem::Problem;
use crate::socket;
use crate::socket::upgrade::Upgrade;

/// Of a path in the audit log; enough for any user's name, encoded.
const PATH_CHARS_MAX: usize = 900;

/// What a caller needs, in the server or channel that the path names, or else in the whole cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    Nothing,
    /// Nothing while metrics are public; else any API key, or `manage`.
    Monitor,
    /// `read` somewhere inside. The handler is given what is [`Listed`].
    List,
    Read,
    Write,
    /// `read`; the token may stand in the query.
    Stream,
    /// The same, or `write` for one that only publishes; one of many channels needs its rights when it joins them.
    /// A refusal is a close code.
    Socket,
    /// `manage`, unless anybody may write.
    Operate,
    Manage,
}

pub async fn guard(
    State((app, need)): State<(Arc<App>, Need)>,
    Extension(Remote(remote)): Extension<Remote>,
    request: Request,
    next: Next,
) -> Response {
    let config = &app.access.config;
    let has_public_metrics = config.auth.as_ref().is_none_or(|auth| auth.public_metrics);
    if need == Need::Nothing || need == Need::Monitor && has_public_metrics {
        return next.run(request).await;
    }
    let upgrade = (need == Need::Socket)
        .then(|| Upgrade::of(&request).ok())
        .flatten();
    let (mut head, body) = request.into_parts();
    let (method, uri) = (head.method.clone(), head.uri.clone());
    let address = config
        .proxies
        .as_ref()
        .map_or(remote, |proxies| proxies.client(remote, &head.headers));
    let mut caller = Caller::anonymous(&app.access, address);
    let admitted = admit(&app, need, &mut caller, &mut head).await;
    let admitted = admitted.and_then(|()| Ok(caller.begin_request(&app.access)?));
    let manages = matches!(need, Need::Operate | Need::Manage) && !method.is_safe();
    let administers = admitted.is_ok() && (manages || method == Method::DELETE);
    let answer = async move {
        let response = match admitted {
            Ok(_counted) => {
                head.extensions.insert(caller.clone());
                next.run(Request::from_parts(head, body)).await
            }
            Err(problem) => {
                extract::discard(body).await;
                problem.into_response()
            }
        };
        let refusal = response
            .extensions()
            .get::<Problem>()
            .filter(|problem| problem.is_refusal());
        // Any writer can try to cancel what does not exist.
        if administers && (manages || response.status().is_success()) || refusal.is_some() {
            let action = format!("{method} {:.PATH_CHARS_MAX$}", uri.path());
            app.access.audit.write(&Event {
                reason: refusal.map(Problem::reason).as_deref(),
                made: response.extensions().get(),
                ..caller.event(&app.access, &action, response.status().as_u16())
            });
        }
        let closed = upgrade
            .zip(refusal)
            .and_then(|(upgrade, refusal)| socket::refuse(&app, upgrade, refusal.close()));
        closed.unwrap_or(response)
    };
    match administers {
        // It is finished and written down also if its client hangs up.
        true => tokio::spawn(answer)
            .await
            .unwrap_or_else(|_| Problem::stopping().into_response()),
        false => answer.await,
    }
}

async fn admit(
    app: &App,
    need: Need,
    caller: &mut Caller,
    head: &mut Parts,
) -> Result<(), Problem> {
    let takes_cookie = match browsers::origin(app, &head.headers) {
        Origin::Foreign => return Err(Refusal::Origin.into()),
        Origin::Trusted => true,
        Origin::Any => false,
        // Browsers name the origin of every socket and of everything that writes.
        Origin::Absent => head.method.is_safe() && need != Need::Socket,
    };
    let credential = app.access.config.auth.as_ref().and_then(|auth| {
        let query = head
            .uri
            .query()
            .filter(|_| matches!(need, Need::Stream | Need::Socket));
        credential::find(
            &head.headers,
            query,
            auth.cookie.as_deref().filter(|_| takes_cookie),
        )
    });
    caller
        .authenticate(&app.access, credential.as_deref())
        .await?;
    let scope = path::scope(head).await?;
    head.extensions.insert(scope);
    match (need, head.method.is_safe()) {
        // An operator asks these of a node that reaches nobody.
        (Need::Monitor | Need::Operate, true) => {}
        (Need::Operate | Need::Manage, false) => caller.catch_up(&app.access, true).await?,
        _ => caller.catch_up(&app.access, false).await?,
    }
    let right = match need {
        Need::Nothing => return Ok(()),
        Need::Monitor if matches!(caller.identity, Identity::Key(_)) => return Ok(()),
        Need::List => {
            let server = match scope {
                Scope::All => None,
                Scope::Server(server) | Scope::Channel(server, _) => Some(server),
            };
            // What is wrong with a query is for its handler to say.
            let asked = Query::parse(head.uri.query()).and_then(|query| query.consistency());
            let listed = caller
                .listed(
                    &app.access,
                    server,
                    asked.unwrap_or(accord_raft::Consistency::Stale),
                )
                .await?;
            head.extensions.insert(Listed(listed.map(Arc::new)));
            return Ok(());
        }
        Need::Read | Need::Stream => Right::Read,
        Need::Socket if scope == Scope::All => {
            return Ok(caller.require_entry(&app.access).await?);
        }
        Need::Socket => socket::needs(Query::parse(head.uri.query())?.flag("receive", true)?),
        Need::Write => Right::Write,
        Need::Operate if caller.is_open => Right::Write,
        Need::Monitor | Need::Operate | Need::Manage => Right::Manage,
    };
    Ok(caller.require(&app.access, right, scope).await?)
}
