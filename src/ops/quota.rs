//! Validates a change of a server's quota, and reads its usage.

use accord_raft::Consistency;
use accord_raft::ServerUsage;
use accord_raft::machine::directory::Object;
use accord_raft::machine::directory::QUOTA_LEVEL;
use accord_raft::machine::directory::quotas::Quota;
use serde_json::Value;
use uuid::Uuid;

use super::app::App;
use crate::access::Caller;
use crate::access::Refusal;
use crate::access::rights::Scope;
use crate::config::rights::Right;
use crate::protocol::problem::Kind;
use crate::protocol::problem::Problem;
use crate::protocol::problem::RetryAdvice;
use crate::protocol::problem::Subject;

/// The highest limit in a quota or a retention policy: the largest integer that JavaScript represents exactly.
pub(super) const LIMIT_MAX: u64 = (1 << 53) - 1;

/// Returns the quota that an update must write. `field` is `None` for `null`, which removes the quota.
///
/// A caller who does not manage the cluster may only send back the current quota. That one is not written, so it
/// cannot undo a concurrent change.
pub(super) async fn to_write(
    app: &App,
    caller: &Caller,
    object: Object,
    field: Option<Value>,
) -> Result<Option<Quota>, Problem> {
    let quota = field.as_ref().map(parse).transpose()?.unwrap_or_default();
    let Object::Server(server) = object else {
        return match quota == Quota::default() {
            true => Ok(None),
            false => Err(Problem::bad_request(
                "The field \"quota\" applies only to a server.",
            )),
        };
    };
    let caught_up = app.node.catch_up_directory(Consistency::Linearizable).await;
    caught_up.map_err(read_failed)?;
    let manages = caller.manages(&app.access, Scope::All);
    if quota == app.node.quota(server).map_err(read_failed)?
        && (!manages || app.node.feature_level() < QUOTA_LEVEL)
    {
        return Ok(None);
    }
    if !manages {
        let refusal = Problem::from(Refusal::MissingRight(Right::Manage, Scope::All));
        return Err(refusal.and("The request would change the server's quota."));
    }
    require_level(app).await?;
    Ok(Some(quota))
}

pub async fn usage(app: &App, server: Uuid) -> Result<ServerUsage, Problem> {
    require_level(app).await?;
    let caught_up = app.node.catch_up_directory(Consistency::Linearizable).await;
    caught_up.map_err(read_failed)?;
    let server = app.node.server(server).await.map_err(read_failed)?;
    app.node.usage(server.id).await.ok_or_else(|| {
        Problem::new(
            Kind::UNAVAILABLE,
            "The server is still being measured, or all replicas of a channel are unreachable. Try again.",
        )
    })
}

async fn require_level(app: &App) -> Result<(), Problem> {
    let checked = app.node.require_level(QUOTA_LEVEL).await;
    checked.map_err(|error| Problem::of_write(error, RetryAdvice::Idempotent))
}

fn read_failed(error: accord_raft::ReadError) -> Problem {
    Problem::of_read(error, Subject::Server)
}

/// Rejects unknown limits, because a misspelled one would silently limit nothing.
fn parse(field: &Value) -> Result<Quota, Problem> {
    let malformed = || {
        Problem::bad_request(
            "The field \"quota\" must be null, or an object with only \"stored_bytes\", \"channels\" and \"write_bytes_per_second\".",
        )
    };
    let mut quota = Quota::default();
    for (name, value) in field.as_object().ok_or_else(malformed)? {
        let (limit, min) = match name.as_str() {
            "stored_bytes" => (&mut quota.stored_bytes, 0),
            "channels" => (&mut quota.channels, 0),
            // Clients would retry forever against a rate of 0.
            "write_bytes_per_second" => (&mut quota.write_bytes_per_second, 1),
            _ => return Err(malformed()),
        };
        *limit = value.as_u64().filter(|it| (min..=LIMIT_MAX).contains(it));
        if limit.is_none() && !value.is_null() {
            return Err(Problem::bad_request(format!(
                "The field \"quota.{name}\" must be an integer from {min} to {LIMIT_MAX}."
            )));
        }
    }
    Ok(quota)
}
