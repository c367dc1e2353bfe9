//! Changes grants and bans.

use accord_raft::JobsOf;
use accord_raft::RuleError;
use accord_raft::Visibility;
use accord_raft::machine::directory::MEMBERS_LEVEL;
use accord_raft::machine::directory::RuleRejection;
use accord_raft::machine::directory::rules::BANS_MAX;
use accord_raft::machine::directory::rules::Change;
use accord_raft::machine::directory::rules::GRANTS_MAX;
use accord_raft::names::Username;
use axum::http::StatusCode;
use uuid::Uuid;

use super::app::App;
use super::members;
use super::members::Members;
use crate::access::Caller;
use crate::access::rights::Scope;
use crate::config::rights::Right;
use crate::config::rights::Rights;
use crate::protocol::problem::Kind;
use crate::protocol::problem::Problem;
use crate::protocol::problem::Subject;

pub(super) const TOO_MANY_RULES: Kind = Kind::new(
    "too-many-rules",
    StatusCode::CONFLICT,
    "Too many grants or bans",
);

/// Replaces a user's granted rights in a scope. An empty set revokes them.
pub async fn grant(
    app: &App,
    caller: &Caller,
    user: &Username,
    scope: Scope,
    rights: Rights,
) -> Result<(), Problem> {
    // A manager could otherwise grant this right to themselves.
    if rights.allow(Right::Impersonate) {
        return Err(Problem::bad_request(
            "The right \"impersonate\" comes with a key or a token, and cannot be granted.",
        ));
    }
    if rights.named().contains(&Right::Create) {
        members::require_level(app).await?;
    }
    if rights.named().contains(&Right::Work) {
        if matches!(scope, Scope::Channel(..)) {
            return Err(Problem::bad_request(
                "The right \"work\" applies to a server or the cluster, because channels have no agents of their own.",
            ));
        }
        super::agents::require_level(app).await?;
    }
    match members_of(app, scope).await? {
        Some(members) if app.node.feature_level() >= MEMBERS_LEVEL => {
            members.grant(caller, user, rights.0).await
        }
        Some(_) | None => change(app, user, scope, Change::Grant(rights.0)).await,
    }
}

/// Bans a user in a scope, or lifts the ban.
pub async fn ban(
    app: &App,
    caller: &Caller,
    user: &Username,
    scope: Scope,
    is_banned: bool,
) -> Result<(), Problem> {
    let members = members_of(app, scope).await?;
    let hidden = members.filter(|members| !members.visibility.is_public());
    if let Some(direct) = hidden
        .as_ref()
        .filter(|it| it.visibility == Visibility::Direct)
    {
        direct.check_block(caller, user).await?;
        Box::pin(super::blocks::follow_ban(app, caller, user, is_banned)).await?;
    }
    change(app, user, scope, Change::Ban(is_banned)).await?;
    if hidden.is_some() {
        app.node.spread_directory().await;
    }
    if is_banned {
        (app.node
            .cancel_jobs(scope, user.as_str(), JobsOf::AgentOrUser))
        .await;
    }
    Ok(())
}

/// Lets an import write the history of a banned user.
pub async fn allow_import(app: &App, user: &Username, scope: Scope) -> Result<(), Problem> {
    let Scope::Channel(server, channel) = scope else {
        return Ok(());
    };
    let channel = super::channel(app, Uuid::from_bytes(server), Uuid::from_bytes(channel)).await?;
    app.node.allow_import(user, &channel).await.map_err(problem)
}

async fn members_of(app: &App, scope: Scope) -> Result<Option<Members<'_>>, Problem> {
    match scope {
        Scope::Channel(server, channel) => {
            Members::of(app, Uuid::from_bytes(server), Uuid::from_bytes(channel))
                .await
                .map(Some)
        }
        Scope::All | Scope::Server(_) => Ok(None),
    }
}

/// Checks that the scope's server or channel exists.
pub async fn require_scope(app: &App, scope: Scope) -> Result<(), Problem> {
    let id = Uuid::from_bytes;
    match scope {
        Scope::All => Ok(()),
        Scope::Server(server) => {
            let found = app.node.server(id(server)).await;
            found
                .map(drop)
                .map_err(|error| Problem::of_read(error, Subject::Server))
        }
        Scope::Channel(server, channel) => {
            super::channel(app, id(server), id(channel)).await.map(drop)
        }
    }
}

pub(super) async fn change(
    app: &App,
    user: &Username,
    scope: Scope,
    change: Change,
) -> Result<(), Problem> {
    require_scope(app, scope).await?;
    if user.is_long() {
        members::require_level(app).await?;
    }
    app.node
        .change_rule(user, scope, change)
        .await
        .map_err(problem)
}

fn problem(error: RuleError) -> Problem {
    match error {
        RuleError::Rejected(RuleRejection::TooManyRules) => Problem::new(
            TOO_MANY_RULES,
            format!(
                "A user has at most {GRANTS_MAX} grants and {BANS_MAX} bans in channels, and as many in \
                 servers; nothing was written."
            ),
        ),
        RuleError::Failed(error) => error.into(),
    }
}
