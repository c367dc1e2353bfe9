//! Adds and removes the members of a server, and decides whom a request may add to its channels (docs/adr/0055).

use accord_raft::ReadError;
use accord_raft::Visibility;
use accord_raft::machine::directory::AddToServer;
use accord_raft::machine::directory::Admission;
use accord_raft::machine::directory::AdmissionRejection;
use accord_raft::machine::directory::PEOPLE_LEVEL;
use accord_raft::machine::directory::ServerMemberRejection;
use accord_raft::machine::directory::invites::INVITES_MAX;
use accord_raft::machine::directory::rules::GRANTS_MAX;
use accord_raft::names::Username;
use axum::http::StatusCode;

use super::app::App;
use super::members;
use super::rules;
use crate::access::Caller;
use crate::access::Refusal;
use crate::access::rights::Id;
use crate::access::rights::Scope;
use crate::config::rights::Right;
use crate::config::rights::Rights;
use crate::protocol::problem::Kind;
use crate::protocol::problem::Problem;
use crate::protocol::problem::RetryAdvice;
use crate::protocol::problem::Subject;

const NOT_A_MEMBER: Kind = Kind::new(
    "not-a-member",
    StatusCode::CONFLICT,
    "Not a member of the server",
);
const TOO_MANY_INVITES: Kind = Kind::new(
    "too-many-invites",
    StatusCode::CONFLICT,
    "Too many invitations",
);

/// Adds a member. `allow` must equal the rights that the member has afterwards.
pub async fn add(
    app: &App,
    server: Id,
    user: &Username,
    allow: Option<Rights>,
) -> Result<(), Problem> {
    require_level(app).await?;
    if let Some(allow) = allow {
        app.access.catch_up().await.map_err(read_failed)?;
        let scope = Scope::Server(server);
        let rules = app.node.rules(user, scope).map_err(read_failed)?;
        let granted = rules.iter().find(|it| it.scope == scope && it.rights != 0);
        let of_new_member = Rights::from_iter([Right::Read, Right::Write]);
        if allow != granted.map_or(of_new_member, |it| Rights(it.rights)) {
            return Err(members::cannot_apply_allow());
        }
    }
    let user = user.as_str();
    let added = app
        .node
        .change_directory(&AddToServer { server, user })
        .await;
    added.map_err(|error| Problem::of_execute(error, RetryAdvice::Idempotent))
}

/// Ends a user's stored access to a server. Anyone may leave, and does not learn whether the server exists.
pub async fn remove(
    app: &App,
    caller: &Caller,
    server: Id,
    user: &Username,
) -> Result<(), Problem> {
    caller.require_identified(&app.access)?;
    let scope = Scope::Server(server);
    let manages = caller.manages(&app.access, scope);
    if manages {
        rules::require_scope(app, scope).await?;
    } else if caller.acting_user() == Some(user) {
        caller.require_user(&app.access, user, scope).await?;
    } else {
        return Err(Refusal::MissingRight(Right::Manage, scope).into());
    }
    require_level(app).await?;
    let user = user.as_str();
    // A stranger has nothing to leave, and must not make the cluster search the server's channels.
    if !manages
        && !app
            .node
            .has_entered(server, user)
            .await
            .map_err(read_failed)?
    {
        return Ok(());
    }
    let removed = app.node.remove_from_server(server, user).await;
    removed.map_err(|error| Problem::of_write(error, RetryAdvice::Idempotent))
}

/// Returns the checks for the users whom a request adds to a channel, or `None` if it imports history.
///
/// A block binds a manager of the server only in direct conversations, because a manager must be able to fill channels.
pub(super) fn admission<'a>(
    app: &App,
    caller: &'a Caller,
    server: Id,
    visibility: Visibility,
) -> Option<Admission<'a>> {
    let (access, scope) = (&app.access, Scope::Server(server));
    let (manages, is_direct) = (
        caller.manages(access, scope),
        visibility == Visibility::Direct,
    );
    let may_name_others = caller.user().is_none() || caller.may_impersonate(access, scope);
    if caller.claims_import && manages && (may_name_others || !is_direct) {
        return None;
    }
    let actor = match may_name_others {
        true => caller.acting_user(),
        false => caller.user(),
    };
    let manager = caller.user().filter(|own| manages && actor == Some(own));
    let sponsor = actor.filter(|_| is_direct || manager.is_none());
    Some(Admission {
        sponsor: sponsor.map(Username::as_str),
        manager: manager.map(Username::as_str),
    })
}

pub fn is_supported(app: &App) -> bool {
    app.node.feature_level() >= PEOPLE_LEVEL
}

pub async fn require_level(app: &App) -> Result<(), Problem> {
    let reached = app.node.require_level(PEOPLE_LEVEL).await;
    reached.map_err(|error| Problem::of_write(error, RetryAdvice::Idempotent))
}

pub(super) fn not_readmitted() -> Problem {
    Problem::new(
        NOT_A_MEMBER,
        "This user's removal from the server has ended their part in this conversation. They are readmitted when another of its users next opens it.",
    )
}

pub(super) fn not_a_member() -> Problem {
    Problem::new(
        NOT_A_MEMBER,
        "This server is for members only, and one of these users is not a member; nothing was written.",
    )
}

pub(super) fn blocked() -> Problem {
    Problem::from(Refusal::Banned).and("One of these users has blocked this user.")
}

pub(super) fn too_many_servers() -> Problem {
    Problem::new(
        rules::TOO_MANY_RULES,
        format!("A user can be a member of at most {GRANTS_MAX} servers; nothing was written."),
    )
}

pub(super) fn read_failed(error: ReadError) -> Problem {
    Problem::of_read(error, Subject::Server)
}

impl From<ServerMemberRejection> for Problem {
    fn from(rejection: ServerMemberRejection) -> Problem {
        match rejection {
            ServerMemberRejection::NoSuchServer => Problem::unknown_server(),
            ServerMemberRejection::TooManyServers => too_many_servers(),
            ServerMemberRejection::TooManyInvites => Problem::new(
                TOO_MANY_INVITES,
                format!(
                    "A server can have {INVITES_MAX} usable invitations; nothing was written. Delete one."
                ),
            ),
        }
    }
}

impl From<AdmissionRejection> for Problem {
    fn from(rejection: AdmissionRejection) -> Problem {
        match rejection {
            AdmissionRejection::Creation(_) => members::too_many_channels(),
            AdmissionRejection::NotAMember => not_a_member(),
            AdmissionRejection::Blocked => blocked(),
        }
    }
}
