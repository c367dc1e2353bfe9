//! Changes the cluster's nodes and its replication factor.

use accord_raft::ClusterChange;
use accord_raft::ClusterChanged;
use accord_raft::ClusterError;
use accord_raft::ClusterRejection;
use accord_raft::names::IdempotencyKey;
use axum::http::StatusCode;

use super::app::App;
use super::post;
use crate::config::file::check_new_node;
use crate::protocol::problem::Kind;
use crate::protocol::problem::Problem;
use crate::protocol::problem::RetryAdvice;
use crate::protocol::problem::capitalised;

pub const UNKNOWN_NODE: Kind = Kind::new("unknown-node", StatusCode::NOT_FOUND, "No such node");
pub const IMPOSSIBLE_CHANGE: Kind = Kind::new(
    "impossible-change",
    StatusCode::CONFLICT,
    "The cluster cannot make this change",
);

/// Commits a change, or only checks it if `is_dry_run` is set.
pub async fn change(
    app: &App,
    change: ClusterChange,
    key: Option<&str>,
    is_dry_run: bool,
) -> Result<ClusterChanged, Problem> {
    let key = key.map(IdempotencyKey::parse).transpose()?;
    let mut advice = RetryAdvice::Idempotent;
    if let ClusterChange::Add {
        id,
        api,
        peer,
        zone,
    } = &change
    {
        check_new_node(*id, api, peer, zone.as_deref())
            .map_err(|error| Problem::bad_request(format!("The field {error}.")))?;
        advice = RetryAdvice::of_key(key.as_ref());
    }
    let changed = match is_dry_run {
        true => app.node.preview_cluster_change(&change).await,
        false => app.node.change_cluster(change, key.as_ref()).await,
    };
    changed.map_err(|error| match error {
        ClusterError::Rejected(rejection) => rejection.into(),
        ClusterError::NoMajority(_)
        | ClusterError::CannotFinish { .. }
        | ClusterError::IsReplaced(_) => Problem::new(IMPOSSIBLE_CHANGE, sentence(&error)),
        ClusterError::Write(error) => Problem::of_write(error, advice),
    })
}

impl From<ClusterRejection> for Problem {
    fn from(rejection: ClusterRejection) -> Problem {
        let kind = match rejection {
            ClusterRejection::KeyReused => return post::key_reused(),
            ClusterRejection::NoSuchNode(_) => UNKNOWN_NODE,
            ClusterRejection::NoRoster => Kind::UNAVAILABLE,
            ClusterRejection::InvalidId
            | ClusterRejection::TooLong
            | ClusterRejection::InvalidReplication => Kind::BAD_REQUEST,
            ClusterRejection::IdInUse(_)
            | ClusterRejection::IdRemoved(_)
            | ClusterRejection::AddressInUse { .. }
            | ClusterRejection::TooManyNodes
            | ClusterRejection::TooFewLeft { .. }
            | ClusterRejection::TooFewNodes { .. }
            | ClusterRejection::IsJoining(_)
            | ClusterRejection::IsLeaving(_)
            | ClusterRejection::LastActive(_) => IMPOSSIBLE_CHANGE,
        };
        Problem::new(kind, sentence(&rejection))
    }
}

fn sentence(error: &impl ToString) -> String {
    capitalised(&error.to_string()) + "."
}
