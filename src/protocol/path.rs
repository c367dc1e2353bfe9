//! Extracts ids and user names from request paths.

use accord_raft::names::Username;
use axum::extract::FromRequestParts;
use axum::extract::RawPathParams;
use axum::http::request::Parts;
use uuid::Uuid;

use super::problem::Problem;
use crate::access::rights::Scope;
use crate::parse::parse_id;

/// An invalid id in a request path.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum IdError {
    #[error(
        "The {what} id in the path is not a UUID such as 01900000-0000-7000-8000-000000000000."
    )]
    Malformed { what: String },
    #[error("The path is not valid UTF-8.")]
    NotUtf8,
}

/// The `{server}` path parameter.
#[derive(Clone, Copy, Debug)]
pub struct ServerId(pub Uuid);

/// The `{server}` and `{channel}` path parameters.
#[derive(Clone, Copy, Debug)]
pub struct ChannelIds {
    pub server: Uuid,
    pub channel: Uuid,
}

/// The `{server}`, `{channel}` and `{job}` path parameters.
#[derive(Clone, Copy, Debug)]
pub struct JobIds {
    pub server: Uuid,
    pub channel: Uuid,
    pub job: Uuid,
}

/// The `{server}`, `{channel}` and `{scheduled}` path parameters.
#[derive(Clone, Copy, Debug)]
pub struct ScheduledIds {
    pub server: Uuid,
    pub channel: Uuid,
    pub scheduled: Uuid,
}

/// The `{channel}` parameter of a path that has no server.
#[derive(Clone, Copy, Debug)]
pub struct ChannelId(pub Uuid);

impl<S: Send + Sync> FromRequestParts<S> for ServerId {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Problem> {
        Ok(ServerId(path_id(parts, state, "server").await?))
    }
}

impl<S: Send + Sync> FromRequestParts<S> for ChannelIds {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Problem> {
        Ok(ChannelIds {
            server: path_id(parts, state, "server").await?,
            channel: path_id(parts, state, "channel").await?,
        })
    }
}

impl<S: Send + Sync> FromRequestParts<S> for JobIds {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Problem> {
        Ok(JobIds {
            server: path_id(parts, state, "server").await?,
            channel: path_id(parts, state, "channel").await?,
            job: path_id(parts, state, "job").await?,
        })
    }
}

impl<S: Send + Sync> FromRequestParts<S> for ScheduledIds {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Problem> {
        Ok(ScheduledIds {
            server: path_id(parts, state, "server").await?,
            channel: path_id(parts, state, "channel").await?,
            scheduled: path_id(parts, state, "scheduled").await?,
        })
    }
}

impl<S: Send + Sync> FromRequestParts<S> for ChannelId {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Problem> {
        Ok(ChannelId(path_id(parts, state, "channel").await?))
    }
}

/// The `{user}` path parameter.
#[derive(Debug)]
pub struct User(pub Username);

impl<S: Send + Sync> FromRequestParts<S> for User {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Problem> {
        Ok(User(Username::parse_subject(
            path_text(parts, state, "user").await?,
        )?))
    }
}

/// The `{name}` of an agent or a subscription in the path, not yet validated.
#[derive(Debug)]
pub struct NameInPath(pub String);

impl<S: Send + Sync> FromRequestParts<S> for NameInPath {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Problem> {
        Ok(NameInPath(path_text(parts, state, "name").await?))
    }
}

/// The `seq` of the message in the path.
#[derive(Clone, Copy, Debug)]
pub struct Seq(pub u64);

impl<S: Send + Sync> FromRequestParts<S> for Seq {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Problem> {
        let text = path_text(parts, state, "seq").await?;
        let seq = text.parse().ok().filter(|_| !text.starts_with('+'));
        seq.map(Seq).ok_or_else(|| {
            Problem::bad_request(
                "The message in the path must be given by its seq, a whole number.",
            )
        })
    }
}

/// The `{node}` path parameter.
#[derive(Clone, Copy, Debug)]
pub struct NodeInPath(pub u64);

impl<S: Send + Sync> FromRequestParts<S> for NodeInPath {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Problem> {
        let text = path_text(parts, state, "node").await?;
        let id = text.parse().ok().filter(|_| !text.starts_with('+'));
        id.map(NodeInPath)
            .ok_or_else(|| Problem::bad_request("The node id in the path must be a whole number."))
    }
}

/// The reaction key in the path. The operation validates it.
#[derive(Debug)]
pub struct Reaction(pub String);

impl<S: Send + Sync> FromRequestParts<S> for Reaction {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Problem> {
        Ok(Reaction(path_text(parts, state, "key").await?))
    }
}

async fn path_text<S: Send + Sync>(
    parts: &mut Parts,
    state: &S,
    what: &str,
) -> Result<String, IdError> {
    let params = RawPathParams::from_request_parts(parts, state)
        .await
        .map_err(|_| IdError::NotUtf8)?;
    let found = params.iter().find(|(name, _)| *name == what);
    Ok(found.map_or("", |(_, text)| text).to_owned())
}

/// Returns the narrowest scope that the path names. A path with a channel but no server has cluster scope.
pub async fn scope(parts: &mut Parts) -> Result<Scope, IdError> {
    let params = RawPathParams::from_request_parts(parts, &())
        .await
        .map_err(|_| IdError::NotUtf8)?;
    let id = |what| id_in(&params, what).map(|id| id.map(Uuid::into_bytes));
    Ok(match (id("server")?, id("channel")?) {
        (None, _) => Scope::All,
        (Some(server), None) => Scope::Server(server),
        (Some(server), Some(channel)) => Scope::Channel(server, channel),
    })
}

async fn path_id<S: Send + Sync>(
    parts: &mut Parts,
    state: &S,
    what: &'static str,
) -> Result<Uuid, IdError> {
    let params = RawPathParams::from_request_parts(parts, state)
        .await
        .map_err(|_| IdError::NotUtf8)?;
    id_in(&params, what)?.ok_or_else(|| IdError::Malformed {
        what: what.to_owned(),
    })
}

fn id_in(params: &RawPathParams, what: &str) -> Result<Option<Uuid>, IdError> {
    let found = params.iter().find(|(name, _)| *name == what);
    let malformed = || IdError::Malformed {
        what: what.to_owned(),
    };
    found
        .map(|(_, value)| parse_id(value).ok_or_else(malformed))
        .transpose()
}

/// Returns the channel id in a path, if it has one.
pub fn channel_in(path: &str) -> Option<Uuid> {
    let mut parts = path.split('/').skip_while(|part| *part != "channels");
    parts.nth(1).and_then(parse_id)
}

impl From<IdError> for Problem {
    fn from(error: IdError) -> Problem {
        match error {
            IdError::Malformed { .. } | IdError::NotUtf8 => Problem::bad_request(error.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_may_name_a_channel() {
        let id = "01900000-0000-7000-8000-00000000abcd";
        let channel = parse_id(id);
        for path in [
            "/api/servers/x/channels/{}/messages",
            "/api/cluster/channels/{}",
        ] {
            assert_eq!(channel_in(&path.replace("{}", id)), channel, "{path}");
        }
        for path in [
            "/api/servers/x/channels",
            "/api/servers/x/channels/y",
            "/",
            "",
        ] {
            assert_eq!(channel_in(path), None, "{path}");
        }
    }
}
