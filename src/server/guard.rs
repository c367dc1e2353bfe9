//! Authorization middleware. It builds the [`Caller`], checks the right that the route requires, and writes
//! the audit log.
//!
//! Invariant: an unauthorized caller cannot learn whether a server or a private channel exists, and its request
//! body is never buffered, unless it has `impersonate` and the body may name a member.

use std::sync::Arc;

use accord_raft::Visibility;
use accord_raft::names::Username;
use axum::Extension;
use axum::body::Body;
use axum::extract::Request;
use axum::extract::State;
use axum::http::Method;
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::middleware::Next;
use axum::response::IntoResponse as _;
use axum::response::Response;

use super::body_author;
use super::browsers;
use crate::access::Caller;
use crate::access::Identity;
use crate::access::Refusal;
use crate::access::audit::Event;
use crate::access::credential;
use crate::access::origin;
use crate::access::origin::Origin;
use crate::access::rates::LimitedAction;
use crate::access::rights::Scope;
use crate::api::extract;
use crate::api::restrictions;
use crate::api::restrictions::Inputs;
use crate::api::restrictions::Takes;
use crate::config::rights::Right;
use crate::net::Remote;
use crate::ops::app::App;
use crate::parse::query::Query;
use crate::protocol::path;
use crate::protocol::problem::Problem;
use crate::socket;
use crate::socket::upgrade::Upgrade;
use crate::socket::upgrade::UpgradeError;
use crate::telemetry::proxy::Mistake;

/// The maximum length of a path in the audit log. It fits any percent-encoded username.
const PATH_CHARS_MAX: usize = 3_200;

/// The authorization that a route requires. The scope is the server or channel in the path, or else the whole
/// cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    Nothing,
    /// Open if metrics are public. Otherwise requires any API key or `manage`.
    Monitor,
    /// Admits any user who is not banned, and otherwise requires `read`. The handler filters the list.
    List,
    Read,
    Write,
    /// Like `Write`, but a removal is routine, so it is not audited.
    React,
    /// Requires `write`. The guard charges the append limit instead of the request limit, so the handler
    /// charges nothing.
    Append,
    /// Like `Append`, with the limit of signals.
    Signal,
    /// Requires `read`, and accepts the token in the query string.
    Stream,
    /// Like `Stream`, but a publish-only socket requires `write`, and a multiplexed socket is checked on each
    /// join. A denial is sent as a close code.
    Socket,
    /// Requires `manage`, unless anonymous clients may write.
    Operate,
    /// Requires `manage`, or an anonymous client to which `anonymous_manage` applies.
    Administer,
    /// Like `Administer`, for a subscription's workers. Their requests are routine, so they are not audited.
    Consume,
    /// Like `Administer`, and also requires `impersonate`, because the route reaches direct conversations.
    UserData,
    /// Like `Administer`, but a server's manager may also delete a direct conversation.
    Delete,
    /// Requires `create`, unless anonymous clients may write or `writers_create` applies.
    Create,
    /// Requires `read`. The operation decides who may add and remove which member.
    Member,
    /// Like `List`, for a change to the caller's own memberships or blocks. The operation decides.
    Own,
    /// Requires `manage`. In a direct conversation it admits its users, and the operation decides.
    Manage,
    /// Requires `work`, or an anonymous client to which `anonymous_manage` applies.
    Work,
    /// Requires no credential, because the handler checks a job's lease. Only a refused action is charged as a request.
    Lease,
}

impl Need {
    /// Whether the route's unsafe methods are administrative actions.
    pub fn is_administrative(self) -> bool {
        matches!(
            self,
            Need::Operate
                | Need::Administer
                | Need::UserData
                | Need::Delete
                | Need::Create
                | Need::Manage
        )
    }

    /// Whether the route changes a user's memberships or blocks.
    pub fn changes_relations(self) -> bool {
        matches!(self, Need::Member | Need::Own)
    }
}

pub async fn guard(
    State((app, need, inputs)): State<(Arc<App>, Need, Inputs)>,
    Extension(Remote(remote)): Extension<Remote>,
    request: Request,
    next: Next,
) -> Response {
    let config = &app.access.config;
    let has_public_metrics = config.auth.as_ref().is_none_or(|auth| auth.public_metrics);
    let is_public = need == Need::Nothing || need == Need::Monitor && has_public_metrics;
    let hosts = config.hosts.as_ref();
    let is_host_allowed = hosts.is_none_or(|hosts| {
        origin::admits_host(hosts, request.uri(), request.headers(), &app.node)
    });
    if is_public && is_host_allowed {
        return next.run(request).await;
    }
    let upgrade = (need == Need::Socket)
        .then(|| upgrade_of(&app, &request))
        .flatten();
    let (mut head, mut body) = request.into_parts();
    let (method, uri) = (head.method.clone(), head.uri.clone());
    let address = config
        .proxies
        .as_ref()
        .map_or(remote, |proxies| proxies.client(remote, &head.headers));
    let mut caller = Caller::anonymous(&app.access, address);
    let mut admitted = match is_host_allowed {
        true => admit(&app, need, inputs, &mut caller, &mut head, &mut body).await,
        false => {
            app.proxy_mistakes.report(Mistake::Host, &head.headers);
            Err(Refusal::Host.into())
        }
    };
    if matches!(need, Need::Append | Need::Signal) {
        admitted = admitted.map_err(|problem| charge_denial(&app, &caller, problem));
    }
    let admitted = admitted.and_then(|()| Ok(caller.begin_request(&app.access)?));
    let manages = need.is_administrative() && !method.is_safe();
    let deletes = method == Method::DELETE && need != Need::React;
    let administers = admitted.is_ok() && (manages || deletes || need.changes_relations());
    let respond = async move {
        let (mut response, caller) = match admitted {
            Ok(_counted) => {
                head.extensions.insert(caller.clone());
                match !method.is_safe() || need == Need::Socket {
                    true => restrictions::run(&app, inputs, caller, head, body, next).await,
                    false => (next.run(Request::from_parts(head, body)).await, caller),
                }
            }
            Err(problem) => {
                extract::discard(body).await;
                (problem.into_response(), caller)
            }
        };
        if need == Need::Lease && response.status().is_client_error() {
            let _ = caller.count(&app.access, LimitedAction::Request);
        }
        if caller.name().is_some() {
            browsers::forbid_caching(response.headers_mut());
        }
        let refusal = response
            .extensions()
            .get::<Problem>()
            .filter(|problem| problem.is_refusal());
        // Do not audit failed cancellations and deletions, because any writer could flood the log with them.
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
        // Spawn a task, so that the action completes and is audited even if the client disconnects.
        true => accord_raft::spawn(respond)
            .await
            .unwrap_or_else(|_| Problem::stopping().into_response()),
        false => respond.await,
    }
}

/// Parses a WebSocket handshake, and logs one that a proxy has broken.
fn upgrade_of(app: &App, request: &Request) -> Option<Upgrade> {
    let upgrade = Upgrade::of(request);
    if matches!(upgrade, Err(UpgradeError::NotAnUpgrade))
        && let Some(mistake) = Mistake::of_missing_upgrade(request.version(), request.headers())
    {
        app.proxy_mistakes.report(mistake, request.headers());
    }
    upgrade.ok()
}

/// Charges an append or a signal without a valid credential or right as a request too, because that limit is lower.
fn charge_denial(app: &App, caller: &Caller, problem: Problem) -> Problem {
    let is_denied = [StatusCode::UNAUTHORIZED, StatusCode::FORBIDDEN].contains(&problem.status());
    if !is_denied && !problem.is_unknown_channel() {
        return problem;
    }
    let charged = caller.count(&app.access, LimitedAction::Request);
    charged.map_or_else(Problem::from, |()| problem)
}

async fn admit(
    app: &App,
    need: Need,
    inputs: Inputs,
    caller: &mut Caller,
    head: &mut Parts,
    body: &mut Body,
) -> Result<(), Problem> {
    let takes_cookie = match browsers::origin(app, &head.headers) {
        Origin::Foreign => {
            app.proxy_mistakes.report(Mistake::Origin, &head.headers);
            return Err(Refusal::Origin.into());
        }
        Origin::Trusted => true,
        Origin::Any => false,
        // Browsers send `Origin` with every WebSocket handshake and every unsafe method.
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
    let act = match need {
        Need::Append => LimitedAction::Append,
        Need::Signal => LimitedAction::Signal,
        _ => LimitedAction::Request,
    };
    if matches!(need, Need::Append) {
        head.extensions.insert(extract::ExtraBytes::PART);
    }
    match need {
        // A job can outlast the token with which it was claimed.
        Need::Lease => {
            caller.check_rate(&app.access, act)?;
            head.extensions.insert(extract::ExtraBytes::CHECKPOINT);
        }
        _ => {
            caller
                .authenticate(&app.access, credential.as_deref(), act)
                .await?
        }
    }
    caller.claims_import = !head.method.is_safe()
        && (head.headers.get("accord-import")).is_some_and(|value| value == "true");
    let scope = path::scope(head).await?;
    head.extensions.insert(scope);
    let named = match named_user(app, caller, head) {
        // These handlers do not parse the name again, and must not act for nobody instead.
        Err(problem) if matches!(need, Need::List | Need::Create) && caller.user().is_none() => {
            return Err(problem);
        }
        named => named,
    };
    let valid = named.as_ref().ok().and_then(Option::as_ref);
    caller.acting_as = valid.filter(|name| caller.user() != Some(name)).cloned();
    if let Err(problem) = authorize(app, need, caller, head, scope).await {
        let may_name_member = problem.is_unknown_channel()
            && inputs.has(Takes::Author)
            && valid.is_none()
            && caller.may_impersonate(&app.access, scope);
        if !may_name_member {
            return Err(problem);
        }
        let author = Box::pin(body_author::find(app, caller, scope, body)).await?;
        caller.acting_as = Some(author.ok_or(problem)?);
        authorize(app, need, caller, head, scope).await?;
    }
    if inputs.has(Takes::User) {
        named?;
    }
    caller.publish_display_name(&app.access).await;
    Ok(())
}

/// Returns the user that `?username=` names.
fn named_user(app: &App, caller: &Caller, head: &Parts) -> Result<Option<Username>, Problem> {
    let Some(query) = head.uri.query().filter(|query| query.contains("username")) else {
        return Ok(None);
    };
    let query = Query::parse(Some(query))?;
    let name = query
        .text("username")?
        .map(|name| caller.parse_name(&app.access, name));
    Ok(name.transpose()?)
}

async fn authorize(
    app: &App,
    need: Need,
    caller: &Caller,
    head: &Parts,
    scope: Scope,
) -> Result<(), Problem> {
    let access = &app.access;
    match (need, head.method.is_safe()) {
        // Do not wait for the directory: operators need these routes on a partitioned node.
        (Need::Monitor | Need::Operate, true) => {}
        (need, false) if need.is_administrative() || need.changes_relations() => {
            caller.catch_up(access, true).await?
        }
        _ => caller.catch_up(access, false).await?,
    }
    if let (Need::Manage, Some(_), Scope::Channel(server, channel)) = (need, caller.name(), scope)
        && access.visibility(scope) == Ok(Some(Visibility::Direct))
    {
        return Ok(caller.require_participant(access, server, channel).await?);
    }
    let right = match need {
        Need::Nothing | Need::Lease => return Ok(()),
        Need::Monitor if matches!(caller.identity, Identity::Key(_)) => return Ok(()),
        Need::List | Need::Own if caller.user().is_some() => {
            return Ok(caller.require_admissible(access, scope).await?);
        }
        Need::List | Need::Read | Need::Stream | Need::Member | Need::Own => Right::Read,
        Need::Socket if scope == Scope::All => {
            return Ok(caller.require_admissible(access, scope).await?);
        }
        Need::Socket => {
            socket::required_right(Query::parse(head.uri.query())?.flag("receive", true)?)
        }
        Need::Write | Need::React | Need::Append | Need::Signal => Right::Write,
        Need::Operate | Need::Create if caller.is_open => Right::Write,
        Need::Create if caller.may_create(access, scope) => return Ok(()),
        Need::Create => Right::Create,
        Need::Administer | Need::UserData | Need::Consume | Need::Delete | Need::Work
            if caller.identity == Identity::Anonymous =>
        {
            caller.require_identified(access)?;
            match caller.require(access, Right::Read, scope).await {
                // A repeated deletion must reach its handler.
                Err(Refusal::Hidden)
                    if need == Need::Delete && access.visibility(scope) == Ok(None) =>
                {
                    return Ok(());
                }
                checked => return Ok(checked?),
            }
        }
        Need::Delete => return Ok(caller.require_deletion(access, scope).await?),
        Need::UserData => {
            caller.require(access, Right::Manage, scope).await?;
            Right::Impersonate
        }
        Need::Work => Right::Work,
        Need::Monitor | Need::Operate | Need::Administer | Need::Consume | Need::Manage => {
            Right::Manage
        }
    };
    Ok(caller.require(access, right, scope).await?)
}
