//! Creates, deletes and accepts invitations to a server.
//!
//! A code is the server's id followed by 128 random bits, in base64url. It never leaves the node that handles it.

use accord_raft::machine::directory::AcceptInvite;
use accord_raft::machine::directory::CreateInvite;
use accord_raft::machine::directory::DeleteInvite;
use accord_raft::machine::directory::invites::AcceptRejection;
use accord_raft::machine::directory::invites::CodeHash;
use accord_raft::machine::directory::invites::Invite;
use axum::http::StatusCode;
use data_encoding::BASE64URL_NOPAD;
use ring::rand::SystemRandom;
use serde::Deserialize;
use serde::de::IgnoredAny;
use sha2::Digest as _;
use sha2::Sha256;

use super::app::App;
use super::members;
use super::quota::LIMIT_MAX;
use super::rules;
use super::server_members;
use super::server_members::read_failed;
use crate::access::Caller;
use crate::access::Refusal;
use crate::access::rights::Id;
use crate::access::rights::Scope;
use crate::protocol::problem::Kind;
use crate::protocol::problem::Problem;
use crate::protocol::problem::RetryAdvice;

const UNKNOWN_INVITE: Kind = Kind::new(
    "unknown-invite",
    StatusCode::NOT_FOUND,
    "No such invitation",
);
const INVITE_EXPIRED: Kind = Kind::new(
    "invite-expired",
    StatusCode::GONE,
    "The invitation has expired",
);
const INVITE_USED_UP: Kind = Kind::new(
    "invite-used-up",
    StatusCode::GONE,
    "The invitation is used up",
);

/// The limits of a new invitation. The aliases keep a likely misspelling from creating one without limits.
#[derive(Debug, Default, Deserialize)]
pub struct Limits {
    #[serde(alias = "expiresAt")]
    expires_at: Option<u64>,
    #[serde(alias = "usesMax", alias = "max_uses", alias = "maxUses")]
    uses_max: Option<u32>,
    /// The names of the command line's options, which are refused.
    #[serde(alias = "expiresIn")]
    expires_in: Option<IgnoredAny>,
    uses: Option<u32>,
}

/// Returns a new invitation and its code.
pub async fn create(
    app: &App,
    caller: &Caller,
    server: Id,
    limits: Limits,
) -> Result<(Invite, String), Problem> {
    if limits.expires_in.is_some() || limits.uses.is_some_and(|uses| uses > 0) {
        return Err(Problem::bad_request(
            "An invitation's limits are the fields \"expires_at\" and \"uses_max\", not \"expires_in\" and \"uses\".",
        ));
    }
    let now_ms = app.node.now_ms();
    if limits
        .expires_at
        .is_some_and(|at| at <= now_ms || at > LIMIT_MAX)
    {
        return Err(Problem::bad_request(
            "The field \"expires_at\" must be a future Unix time in milliseconds, below 2^53.",
        ));
    }
    if limits.uses_max == Some(0) {
        return Err(Problem::bad_request(
            "The field \"uses_max\" must be at least 1.",
        ));
    }
    let secret = ring::rand::generate::<[u8; 16]>(&SystemRandom::new()).map_err(|_| {
        Problem::new(
            Kind::UNAVAILABLE,
            "This node's random number generator failed.",
        )
    })?;
    let code = [server, secret.expose()].concat();
    let invite = Invite {
        hash: hash(&code),
        created_ms: now_ms,
        created_by: caller.user().map(|user| user.as_str().to_owned()),
        expires_ms: limits.expires_at,
        uses_max: limits.uses_max,
        uses: 0,
    };
    let operation = CreateInvite { server, invite };
    let created = app.node.change_directory(&operation).await;
    created.map_err(|error| Problem::of_execute(error, RetryAdvice::Idempotent))?;
    Ok((operation.invite, BASE64URL_NOPAD.encode(&code)))
}

pub async fn delete(app: &App, server: Id, id: Id) -> Result<(), Problem> {
    rules::require_scope(app, Scope::Server(server)).await?;
    let deleted = app
        .node
        .change_directory(&DeleteInvite { server, id })
        .await;
    deleted.map_err(|error| Problem::of_execute(error, RetryAdvice::Idempotent))
}

/// Makes the caller's user a member of the code's server, and returns that server.
pub async fn accept(app: &App, caller: &Caller, code: &str) -> Result<Id, Problem> {
    caller.require_identified(&app.access)?;
    server_members::require_level(app).await?;
    let code = BASE64URL_NOPAD.decode(code.trim().as_bytes());
    let code = code.map_err(|_| AcceptRejection::Unknown)?;
    let server = *code.first_chunk().ok_or(AcceptRejection::Unknown)?;
    let user = members::acting_user(app, caller, Scope::Server(server)).await?;
    let (user, hash) = (user.as_str(), hash(&code));
    // Check first, so that a guess writes nothing to the directory's log.
    app.access.catch_up().await.map_err(read_failed)?;
    let checked = app.node.check_invite((server, hash), user);
    if checked.map_err(read_failed)??.is_some() {
        let operation = AcceptInvite { server, hash, user };
        let accepted = app.node.change_directory(&operation).await;
        accepted.map_err(|error| Problem::of_execute(error, RetryAdvice::Idempotent))?;
    }
    Ok(server)
}

fn hash(code: &[u8]) -> CodeHash {
    CodeHash(Sha256::digest(code).into())
}

impl From<AcceptRejection> for Problem {
    fn from(rejection: AcceptRejection) -> Problem {
        match rejection {
            AcceptRejection::Unknown => Problem::new(
                UNKNOWN_INVITE,
                "There is no such invitation. The code is incomplete, or the invitation was deleted.",
            ),
            AcceptRejection::Expired => Problem::new(
                INVITE_EXPIRED,
                "This invitation has expired. Ask for a new one.",
            ),
            AcceptRejection::UsedUp => Problem::new(
                INVITE_USED_UP,
                "This invitation has reached its number of uses. Ask for a new one.",
            ),
            AcceptRejection::Banned => Refusal::Banned.into(),
            AcceptRejection::TooManyServers => server_members::too_many_servers(),
        }
    }
}
