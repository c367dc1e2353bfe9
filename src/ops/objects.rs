//! Updates and deletes servers and channels.

use accord_raft::ExecuteError;
use accord_raft::ReadError;
use accord_raft::RetentionPreview;
use accord_raft::Visibility;
use accord_raft::machine::directory::Delete;
use accord_raft::machine::directory::DeleteRejection;
use accord_raft::machine::directory::Object;
use accord_raft::machine::directory::Patch;
use accord_raft::machine::directory::Update;
use accord_raft::machine::directory::UpdateRejection;
use accord_raft::machine::directory::UpdateWithMembersOnly;
use accord_raft::machine::directory::UpdateWithQuota;
use accord_raft::machine::directory::settings::DATA_BYTES_MAX;
use accord_raft::machine::directory::settings::Retention;
use accord_raft::machine::directory::settings::TOPIC_CHARS_MAX;
use accord_raft::names::ChannelName;
use accord_raft::names::IdempotencyKey;
use accord_raft::names::ServerName;
use axum::http::StatusCode;
use serde::Deserialize;
use serde::Deserializer;
use serde_json::value::RawValue;

use super::app::App;
use super::post;
use super::quota;
use super::quota::LIMIT_MAX;
use super::server_members;
use crate::access::Caller;
use crate::protocol::problem::Problem;
use crate::protocol::problem::RetryAdvice;
use crate::protocol::problem::Subject;
use accord_common::data::parse_data;

/// The fields of an update as the client sent them. `None` is an absent field, and `Some(None)` is `null`.
#[derive(Debug, Deserialize)]
pub struct Fields {
    #[serde(default, deserialize_with = "present")]
    name: Option<Option<String>>,
    #[serde(default, deserialize_with = "present")]
    topic: Option<Option<String>>,
    #[serde(default, deserialize_with = "present")]
    data: Option<Option<Box<RawValue>>>,
    #[serde(default, deserialize_with = "present")]
    retention: Option<Option<serde_json::Value>>,
    #[serde(default, deserialize_with = "present")]
    quota: Option<Option<serde_json::Value>>,
    members_only: Option<bool>,
    external_id: Option<String>,
}

impl Fields {
    /// Removes the name from the update if it equals `current`.
    pub fn omit_name(&mut self, current: &str) {
        self.name.take_if(|name| name.as_deref() == Some(current));
    }
}

/// Applies an update. A dry run only validates it, and returns what its retention policy would remove.
pub async fn update(
    app: &App,
    caller: &Caller,
    object: Object,
    fields: Fields,
    key: Option<&str>,
    is_dry_run: bool,
) -> Result<Option<RetentionPreview>, Problem> {
    let key = key.map(IdempotencyKey::parse).transpose()?;
    let name = fields
        .name
        .map(|name| parse_name(object, name, app.limits.name_chars_min))
        .transpose()?;
    if name.is_some() && app.access.visibility(object.scope()) == Ok(Some(Visibility::Direct)) {
        return Err(super::members::fixed_name());
    }
    let topic = parse_set(fields.topic, parse_topic)?;
    let data = parse_set(fields.data, |data| parse_object(&data))?;
    let update = Update {
        object,
        key: key.as_ref().map(IdempotencyKey::as_str),
        patch: Patch {
            name: name.as_deref(),
            topic: topic
                .as_ref()
                .map(|topic| topic.as_deref().filter(|it| !it.is_empty())),
            data: data.as_ref().map(Option::as_deref),
            retention: parse_set(fields.retention, |policy| parse_retention(&policy))?,
        },
    };
    let quota = match fields.quota {
        Some(field) => quota::to_write(app, caller, object, field).await?,
        None => None,
    };
    let members_only = members_only_to_write(app, object, fields.members_only).await?;
    if let Some(external_id) = &fields.external_id {
        check_external_id(app, object, external_id).await?;
    }
    if is_dry_run {
        let preview = super::read::preview_retention(app, object, update.patch.retention);
        return preview.await.map(Some);
    }
    let updated = match (quota, members_only) {
        (quota, Some(is_members_only)) => {
            let update = Box::new(update);
            let operation = UpdateWithMembersOnly {
                update,
                quota,
                is_members_only,
            };
            Box::pin(update_members_only(app, &operation)).await
        }
        (Some(quota), None) => {
            let operation = UpdateWithQuota { update, quota };
            Box::pin(app.node.update_with_quota(&operation)).await
        }
        (None, None) => app.node.update(&update).await,
    };
    updated.map(|()| None).map_err(|error| match error {
        ExecuteError::Rejected(UpdateRejection::NotFound) => not_found(object),
        ExecuteError::Rejected(UpdateRejection::KeyReused) => post::key_reused(),
        ExecuteError::Write(error) => Problem::of_write(error, advice(key.as_ref())),
    })
}

pub async fn delete(app: &App, object: Object, key: Option<&str>) -> Result<(), Problem> {
    let key = key.map(IdempotencyKey::parse).transpose()?;
    let delete = Delete {
        object,
        key: key.as_ref().map(IdempotencyKey::as_str),
    };
    app.node.delete(&delete).await.map_err(|error| match error {
        ExecuteError::Rejected(DeleteRejection::NotFound) => not_found(object),
        ExecuteError::Write(error) => Problem::of_write(error, advice(key.as_ref())),
    })
}

/// Returns the value of `members_only` that an update must write. False describes a channel too, and any server below
/// feature level 11.
async fn members_only_to_write(
    app: &App,
    object: Object,
    field: Option<bool>,
) -> Result<Option<bool>, Problem> {
    match (object, field) {
        (Object::Channel(..), Some(true)) => Err(Problem::bad_request(
            "The field \"members_only\" applies only to a server.",
        )),
        (Object::Channel(..), _) | (_, None) => Ok(None),
        (_, Some(is_on)) => match server_members::require_level(app).await {
            Err(problem) if !is_on && problem.status() == StatusCode::NOT_IMPLEMENTED => Ok(None),
            supported => supported.map(|()| field),
        },
    }
}

async fn update_members_only(
    app: &App,
    operation: &UpdateWithMembersOnly<'_>,
) -> Result<(), ExecuteError<UpdateRejection>> {
    app.node.change_directory(operation).await?;
    if operation.quota.is_some() {
        app.node.enforce_quota(operation.update.object.id()).await?;
    }
    app.node.spread_directory().await;
    Ok(())
}

/// Lets a client send back the external id that it read.
async fn check_external_id(app: &App, object: Object, given: &str) -> Result<(), Problem> {
    super::rules::require_scope(app, object.scope()).await?;
    let settings = app
        .node
        .settings(object)
        .map_err(server_members::read_failed)?;
    match settings.external_id.as_deref() == Some(given) {
        true => Ok(()),
        false => Err(Problem::bad_request(
            "The field \"external_id\" is set at creation, and cannot change; nothing was written.",
        )),
    }
}

fn not_found(object: Object) -> Problem {
    let subject = match object {
        Object::Server(_) => Subject::Server,
        Object::Channel(..) => Subject::Channel,
    };
    Problem::of_read(ReadError::NotFound, subject)
}

fn advice(key: Option<&IdempotencyKey>) -> RetryAdvice {
    key.map_or(RetryAdvice::Idempotent, |key| {
        RetryAdvice::of_key(Some(key))
    })
}

fn present<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    field: D,
) -> Result<Option<T>, D::Error> {
    T::deserialize(field).map(Some)
}

/// Parses a field's value, unless the field is absent or `null`.
fn parse_set<T, U>(
    field: Option<Option<T>>,
    parse: impl FnOnce(T) -> Result<U, Problem>,
) -> Result<Option<Option<U>>, Problem> {
    field.map(|value| value.map(parse).transpose()).transpose()
}

fn parse_name(object: Object, name: Option<String>, chars_min: usize) -> Result<String, Problem> {
    let name = name.ok_or_else(|| Problem::bad_request("The field \"name\" must not be null."))?;
    Ok(match object {
        Object::Server(_) => ServerName::parse_with_min(&name, chars_min)?.to_string(),
        Object::Channel(..) => ChannelName::parse_with_min(&name, chars_min)?.to_string(),
    })
}

fn parse_topic(topic: String) -> Result<String, Problem> {
    match topic.chars().count() <= TOPIC_CHARS_MAX {
        true => Ok(topic),
        false => Err(Problem::bad_request(format!(
            "The field \"topic\" must not have more than {TOPIC_CHARS_MAX} characters."
        ))),
    }
}

fn parse_object(data: &RawValue) -> Result<String, Problem> {
    let data = parse_data(data)?;
    match data.len() <= DATA_BYTES_MAX {
        true => Ok(data),
        false => Err(Problem::bad_request(format!(
            "The field \"data\" must not have more than {DATA_BYTES_MAX} bytes."
        ))),
    }
}

/// Rejects unknown limits, because a misspelled one would silently keep messages forever.
fn parse_retention(policy: &serde_json::Value) -> Result<Retention, Problem> {
    let malformed = || {
        Problem::bad_request(
            "The field \"retention\" must be null, or an object with only \"max_age_ms\" and \"max_messages\".",
        )
    };
    let mut retention = Retention::default();
    for (name, value) in policy.as_object().ok_or_else(malformed)? {
        let limit = match name.as_str() {
            "max_age_ms" => &mut retention.max_age_ms,
            "max_messages" => &mut retention.max_messages,
            _ => return Err(malformed()),
        };
        *limit = value
            .as_u64()
            .filter(|limit| (1..=LIMIT_MAX).contains(limit));
        if limit.is_none() && !value.is_null() {
            return Err(Problem::bad_request(format!(
                "The field \"retention.{name}\" must be an integer from 1 to {LIMIT_MAX}."
            )));
        }
    }
    Ok(retention)
}
