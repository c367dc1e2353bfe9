//! Defines durable subscriptions, and pulls and acknowledges their batches (docs/build/subscriptions.md).

use std::ops::RangeInclusive;
use std::time::Duration;

use accord_raft::BATCH_CONTROL_LEVEL;
use accord_raft::BATCHES_MAX;
use accord_raft::BatchAction;
use accord_raft::Consistency;
use accord_raft::EventBatch;
use accord_raft::ExecuteError;
use accord_raft::Permit;
use accord_raft::Pull;
use accord_raft::Receipt;
use accord_raft::Subscription;
use accord_raft::machine::directory::SUBSCRIPTIONS_LEVEL;
use accord_raft::machine::directory::SubscribeRejection;
use accord_raft::machine::directory::subscriptions::AcknowledgeRejection;
use accord_raft::machine::directory::subscriptions::EventType;
use accord_raft::machine::directory::subscriptions::EventTypes;
use accord_raft::machine::directory::subscriptions::SUBSCRIPTIONS_MAX;
use accord_raft::machine::directory::subscriptions::Selection;
use axum::http::StatusCode;
use futures_util::future::join_all;
use serde::Deserialize;
use tokio::time::Instant;
use uuid::Uuid;

use super::app::App;
use super::app::Phase;
use crate::access::Caller;
use crate::access::rights::Id;
use crate::access::rights::Scope;
use crate::config::push;
use crate::config::rights::Right;
use crate::protocol::problem::Kind;
use crate::protocol::problem::Problem;
use crate::protocol::problem::RetryAdvice;
use crate::protocol::problem::Subject;

#[rustfmt::skip]
mod kind {
    use super::{Kind, StatusCode};

    pub const UNKNOWN: Kind = Kind::new("unknown-subscription", StatusCode::NOT_FOUND, "No such subscription");
    pub const UNKNOWN_ENDPOINT: Kind = Kind::new("unknown-endpoint", StatusCode::BAD_REQUEST, "No such endpoint");
    pub const UNKNOWN_RECEIPT: Kind = Kind::new("unknown-receipt", StatusCode::BAD_REQUEST, "No such receipt");
    pub const EXPIRED: Kind = Kind::new("receipt-expired", StatusCode::CONFLICT, "The receipt has expired");
    pub const EXISTS: Kind = Kind::new("subscription-exists", StatusCode::CONFLICT, "The subscription has another start");
    pub const PUSHED: Kind = Kind::new("subscription-pushed", StatusCode::CONFLICT, "The subscription is pushed");
    pub const TOO_MANY: Kind = Kind::new("too-many-subscriptions", StatusCode::CONFLICT, "Too many subscriptions");
}

pub const TYPE_NAMES: [(&str, EventType); 10] = [
    ("message", EventType::Message),
    ("edited", EventType::Edited),
    ("deleted", EventType::Deleted),
    ("reaction", EventType::Reaction),
    ("appended", EventType::Appended),
    ("trimmed", EventType::Trimmed),
    ("state", EventType::State),
    ("channel_created", EventType::ChannelCreated),
    ("channel_deleted", EventType::ChannelDeleted),
    ("gap", EventType::Gap),
];
/// The waits of a pull. Proxies close requests that are silent for much longer.
const WAIT_MS: RangeInclusive<u64> = 0..=60_000;
/// The shortest wait. It covers the time that the other nodes take to offer their batches.
const WAIT_MIN: Duration = Duration::from_millis(200);
/// The interval at which a waiting pull checks that its subscription and its rights still exist.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
const LEASE_MS: RangeInclusive<u64> = 100..=3_600_000;
const DELAY_MS: RangeInclusive<u32> = 0..=3_600_000;
const EVENTS: RangeInclusive<usize> = 1..=10_000;
/// Each receipt is a write to its channel, and this many fit a request's body.
const RECEIPTS_MAX: usize = 500;

/// The name of a subscription in its scope.
#[derive(Clone, Debug)]
pub struct Named {
    pub scope: Scope,
    pub name: String,
}

#[derive(Debug, Default, Deserialize)]
pub struct Definition {
    from: Option<String>,
    types: Option<Vec<String>>,
    direct: Option<bool>,
    endpoint: Option<String>,
    /// A definition cannot name an address or narrow its scope, and its author must not believe that it has.
    url: Option<serde::de::IgnoredAny>,
    #[serde(alias = "channels")]
    channel: Option<serde::de::IgnoredAny>,
    server: Option<Uuid>,
    scope: Option<String>,
    /// A likely typo, which would remove the filter.
    r#type: Option<serde::de::IgnoredAny>,
}

#[derive(Debug, Default, Deserialize)]
pub struct PullRequest {
    wait_ms: Option<u64>,
    lease_ms: Option<u64>,
    events_max: Option<usize>,
}

/// Lists a scope's subscriptions by a linearizable read.
pub async fn list(app: &App, scope: Scope) -> Result<Vec<Subscription>, Problem> {
    require_level(app, SUBSCRIPTIONS_LEVEL).await?;
    let caught_up = app.node.catch_up_directory(Consistency::Linearizable).await;
    caught_up.map_err(read_failed)?;
    super::rules::require_scope(app, scope).await?;
    (app.node.subscriptions(server_of(scope))).map_err(read_failed)
}

/// Finds a subscription by a linearizable read.
pub async fn find_current(app: &App, named: &Named) -> Result<Subscription, Problem> {
    let mut all = list(app, named.scope).await?.into_iter();
    all.find(|it| it.name == named.name).ok_or_else(|| {
        let detail = "There is no such subscription in this scope. The cluster and each server have their own.";
        Problem::new(kind::UNKNOWN, detail)
    })
}

pub async fn define(
    app: &App,
    caller: &Caller,
    named: &Named,
    definition: Definition,
) -> Result<Subscription, Problem> {
    check_name(named)?;
    let server = server_of(named.scope);
    let (has_history, selection) = definition.parse(app, server)?;
    check_rights(app, caller, named.scope, &selection).await?;
    let subscribing = (app.node).subscribe((server, &named.name), has_history, selection);
    let result = Box::pin(subscribing).await;
    result.map_err(|error| Problem::of_execute(error, RetryAdvice::Idempotent))?;
    find(app, named).await
}

/// Deletes a subscription. Deleting an unknown one succeeds.
pub async fn delete(app: &App, named: &Named) -> Result<(), Problem> {
    check_name(named)?;
    let all = list(app, named.scope).await?;
    if all.iter().any(|it| it.name == named.name) {
        let deleted = app
            .node
            .unsubscribe(server_of(named.scope), &named.name)
            .await;
        deleted.map_err(|error| Problem::of_write(error, RetryAdvice::Idempotent))?;
    }
    Ok(())
}

/// Waits for batches, and leases them. `memory` may hold a reservation for them afterwards.
pub async fn pull(
    app: &App,
    caller: &Caller,
    named: &Named,
    request: PullRequest,
    memory: &mut Permit,
) -> Result<Vec<EventBatch>, Problem> {
    let wait_ms = number("wait_ms", request.wait_ms.unwrap_or(0), WAIT_MS)?;
    let pull = Pull {
        lease_ms: number("lease_ms", request.lease_ms.unwrap_or(30_000), LEASE_MS)?,
        events_max: number("events_max", request.events_max.unwrap_or(1_000), EVENTS)?,
        batches_max: BATCHES_MAX,
    };
    let end = Instant::now() + Duration::from_millis(wait_ms).max(WAIT_MIN);
    let mut phase = app.phase.clone();
    loop {
        let subscription = find(app, named).await?;
        check_rights(app, caller, named.scope, &subscription.selection).await?;
        if subscription.selection.endpoint.is_some() {
            let detail = "The subscription has an \"endpoint\". Define it again without one in order to pull.";
            return Err(Problem::new(kind::PUSHED, detail));
        }
        let deadline = end.min(Instant::now() + CHECK_INTERVAL);
        let batches = tokio::select! {
            biased;
            _ = phase.wait_for(|phase| *phase != Phase::Running) => return Err(Problem::stopping()),
            batches = Box::pin(app.node.pull(&subscription, pull, deadline, memory)) => batches,
        };
        if batches.is_empty() {
            app.require_majority()?;
            if Instant::now() < end {
                continue;
            }
        }
        // A right may have ended during the wait.
        if let Err(problem) = check_rights(app, caller, named.scope, &subscription.selection).await
        {
            let parse = |it: &EventBatch| Receipt::parse(&subscription.id, &it.receipt);
            let receipts: Vec<_> = batches.iter().filter_map(parse).collect();
            (app.node
                .return_batches(&subscription, &receipts, Some(0), None))
            .await;
            return Err(problem);
        }
        return Ok(batches);
    }
}

/// Acknowledges all batches whose eras have not ended.
pub async fn acknowledge(app: &App, named: &Named, texts: Vec<String>) -> Result<(), Problem> {
    let (subscription, receipts, texts) = parse_distinct(app, named, texts).await?;
    let each = (receipts.iter()).map(|receipt| app.node.acknowledge(&subscription, *receipt));
    let detail = "The channels of \"receipts\" were restored or recovered, so their events are sent again. Any other \
                  receipts are acknowledged.";
    merge_results(texts, join_all(each).await, detail)
}

/// Acknowledges all batches that are reported as failing.
pub async fn skip(app: &App, named: &Named, texts: Vec<String>) -> Result<(), Problem> {
    require_level(app, BATCH_CONTROL_LEVEL).await?;
    let (subscription, receipts, texts) = parse_distinct(app, named, texts).await?;
    let detail = "The batches in \"receipts\" are not listed as failing now, so they were not skipped. List the failing \
                  batches again. Any other receipts are skipped.";
    merge_results(texts, app.node.skip(&subscription, &receipts).await, detail)
}

/// Parses receipts without their copies, each of which would be written. Also returns their texts.
async fn parse_distinct(
    app: &App,
    named: &Named,
    texts: Vec<String>,
) -> Result<(Subscription, Vec<Receipt>, Vec<String>), Problem> {
    let (subscription, receipts) = parse_receipts(app, named, &texts).await?;
    let (mut distinct, mut distinct_texts) = (Vec::new(), Vec::new());
    for (receipt, text) in receipts.into_iter().zip(texts) {
        if !distinct.contains(&receipt) {
            distinct.push(receipt);
            distinct_texts.push(text);
        }
    }
    Ok((subscription, distinct, distinct_texts))
}

/// Combines the results of a request's acknowledgements. `detail` explains the rejected ones.
fn merge_results(
    texts: Vec<String>,
    results: Vec<Result<(), ExecuteError<AcknowledgeRejection>>>,
    detail: &'static str,
) -> Result<(), Problem> {
    let (mut expired, mut failure, mut has_written) = (Vec::new(), None, false);
    for (text, result) in texts.into_iter().zip(results) {
        match result {
            Ok(()) => has_written = true,
            Err(ExecuteError::Rejected(_)) => expired.push(text),
            Err(ExecuteError::Write(error)) => failure = Some(error),
        }
    }
    if let Some(error) = failure {
        let problem = Problem::of_write(error, RetryAdvice::Idempotent);
        return Err(match has_written {
            true => problem.and("That concerns only some receipts; the others are acknowledged."),
            false => problem,
        });
    }
    if expired.is_empty() {
        return Ok(());
    }
    Err(Problem::new(kind::EXPIRED, detail).with_receipts(expired))
}

/// Changes all batches that are still their channels' current ones.
pub async fn act(
    app: &App,
    named: &Named,
    texts: Vec<String>,
    action: BatchAction,
) -> Result<(), Problem> {
    if let BatchAction::Extend { lease_ms: Some(ms) } = action {
        number("lease_ms", ms, LEASE_MS)?;
    }
    require_level(app, BATCH_CONTROL_LEVEL).await?;
    let (subscription, receipts) = parse_receipts(app, named, &texts).await?;
    let changed = app
        .node
        .act_on_batches(&subscription, &receipts, action)
        .await;
    let others = receipts
        .iter()
        .zip(texts)
        .filter(|(it, _)| !changed.contains(it));
    let expired: Vec<_> = others.map(|(_, text)| text).collect();
    if expired.is_empty() {
        return Ok(());
    }
    let detail = "The batches in \"receipts\" have ended, or their node does not respond. They can still be \
                  acknowledged. The request took effect for any other receipts.";
    Err(Problem::new(kind::EXPIRED, detail).with_receipts(expired))
}

/// Ends leases without an acknowledgement. One that has ended already is ignored.
pub async fn give_back(
    app: &App,
    named: &Named,
    texts: &[String],
    delay_ms: Option<u32>,
) -> Result<(), Problem> {
    let delay_ms = delay_ms
        .map(|it| number("delay_ms", it, DELAY_MS))
        .transpose()?;
    let (subscription, receipts) = parse_receipts(app, named, texts).await?;
    (app.node
        .return_batches(&subscription, &receipts, delay_ms, None))
    .await;
    Ok(())
}

fn check_name(named: &Named) -> Result<(), Problem> {
    push::check_name(&named.name)
        .map_err(|reason| Problem::bad_request(format!("A subscription's name {reason}.")))
}

async fn require_level(app: &App, level: u32) -> Result<(), Problem> {
    let checked = app.node.require_level(level).await;
    checked.map_err(|error| Problem::of_write(error, RetryAdvice::Idempotent))
}

/// Finds a subscription in this node's copy of the directory, and confirms an absence with a linearizable read.
async fn find(app: &App, named: &Named) -> Result<Subscription, Problem> {
    let all = (app.node.subscriptions(server_of(named.scope))).map_err(read_failed)?;
    match all.into_iter().find(|it| it.name == named.name) {
        Some(found) => Ok(found),
        None => Box::pin(find_current(app, named)).await,
    }
}

/// The guard has admitted an anonymous caller only as a manager, who may also act for any user.
async fn check_rights(
    app: &App,
    caller: &Caller,
    scope: Scope,
    selection: &Selection,
) -> Result<(), Problem> {
    if caller.name().is_some() {
        let caller = caller.renewed(&app.access)?;
        caller.require(&app.access, Right::Manage, scope).await?;
        if selection.has_direct {
            caller
                .require(&app.access, Right::Impersonate, scope)
                .await?;
        }
    }
    Ok(())
}

async fn parse_receipts(
    app: &App,
    named: &Named,
    texts: &[String],
) -> Result<(Subscription, Vec<Receipt>), Problem> {
    if texts.len() > RECEIPTS_MAX {
        return Err(invalid(
            "receipts",
            &format!("can list at most {RECEIPTS_MAX}"),
        ));
    }
    let parse = |subscription: Subscription| {
        let each = texts.iter().enumerate();
        let receipts =
            each.map(|(index, text)| Receipt::parse(&subscription.id, text).ok_or(index));
        let receipts: Result<Vec<_>, usize> = receipts.collect();
        receipts.map(|receipts| (subscription, receipts))
    };
    if let Ok(parsed) = parse(find(app, named).await?) {
        return Ok(parsed);
    }
    // This node may still know an earlier subscription of the name.
    parse(Box::pin(find_current(app, named)).await?).map_err(|index| {
        let detail = format!(
            "The receipt at index {index} is damaged, or comes from another subscription or from a deleted one of this \
             name; nothing was written."
        );
        Problem::new(kind::UNKNOWN_RECEIPT, detail)
    })
}

impl Definition {
    /// Returns whether the subscription has history, if the request says so, and its selection.
    fn parse(self, app: &App, server: Option<Id>) -> Result<(Option<bool>, Selection), Problem> {
        if self.url.is_some() {
            return Err(invalid(
                "url",
                "does not exist: name an \"endpoint\" of cluster.toml",
            ));
        }
        if self.r#type.is_some() {
            return Err(invalid("type", "does not exist: list the \"types\""));
        }
        let differs = |field| {
            Err(invalid(
                field,
                "differs from the path, which decides the scope",
            ))
        };
        if (self.server).is_some_and(|it| Some(it.into_bytes()) != server) {
            return differs("server");
        }
        if (self.scope).is_some_and(|it| it != scope_name(server)) {
            return differs("scope");
        }
        if self.channel.is_some() {
            return Err(invalid(
                "channel",
                "does not exist: a subscription has all channels of its scope",
            ));
        }
        let has_history = match self.from.as_deref() {
            None => None,
            Some("now") => Some(false),
            Some("start") => Some(true),
            Some(_) => return Err(invalid("from", "must be \"now\" or \"start\"")),
        };
        if (self.endpoint.as_ref()).is_some_and(|name| app.endpoints.find(name, server).is_none()) {
            let detail = "The field \"endpoint\" must name an [[endpoint]] in cluster.toml whose \"scopes\" include this one.";
            return Err(Problem::new(kind::UNKNOWN_ENDPOINT, detail));
        }
        let selection = Selection {
            types: self
                .types
                .as_deref()
                .map_or(Ok(EventTypes::ALL), parse_types)?,
            has_direct: self.direct.unwrap_or(false),
            endpoint: self.endpoint,
        };
        Ok((has_history, selection))
    }
}

fn parse_types(names: &[String]) -> Result<EventTypes, Problem> {
    let known = || TYPE_NAMES.map(|(name, _)| name).join(", ");
    if names.is_empty() {
        return Err(invalid(
            "types",
            &format!("must list at least one of {}", known()),
        ));
    }
    let parse = |name: &String| {
        let found = TYPE_NAMES.iter().find(|(known, _)| known == name);
        found.map(|(_, it)| *it).ok_or_else(|| {
            invalid(
                "types",
                &format!(
                    "has the unknown type \"{name:.40}\"; the types are {}",
                    known()
                ),
            )
        })
    };
    names.iter().map(parse).collect()
}

pub fn scope_name(server: Option<Id>) -> &'static str {
    server.map_or("cluster", |_| "server")
}

fn server_of(scope: Scope) -> Option<Id> {
    match scope {
        Scope::All => None,
        Scope::Server(server) | Scope::Channel(server, _) => Some(server),
    }
}

fn number<T: PartialOrd + std::fmt::Display>(
    field: &str,
    value: T,
    range: RangeInclusive<T>,
) -> Result<T, Problem> {
    let reason = || format!("must be between {} and {}", range.start(), range.end());
    match range.contains(&value) {
        true => Ok(value),
        false => Err(invalid(field, &reason())),
    }
}

fn invalid(field: &str, reason: &str) -> Problem {
    Problem::bad_request(format!("The field \"{field}\" {reason}."))
}

fn read_failed(error: accord_raft::ReadError) -> Problem {
    Problem::of_read(error, Subject::Server)
}

impl From<SubscribeRejection> for Problem {
    fn from(rejection: SubscribeRejection) -> Problem {
        match rejection {
            SubscribeRejection::NoSuchServer => Problem::unknown_server(),
            SubscribeRejection::TooManySubscriptions => Problem::new(
                kind::TOO_MANY,
                format!(
                    "A server, and the cluster, can each have {SUBSCRIPTIONS_MAX} subscriptions; nothing was written."
                ),
            ),
            SubscribeRejection::OtherStart => Problem::new(
                kind::EXISTS,
                "The subscription exists with another \"from\"; nothing was written. Omit that field, or delete the subscription to start afresh.",
            ),
        }
    }
}
