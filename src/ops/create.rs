//! Creates servers, channels and direct conversations.

use std::collections::BTreeMap;
use std::collections::BTreeSet;

use accord_raft::Admitting;
use accord_raft::Channel;
use accord_raft::CreateRejection;
use accord_raft::NewChannel;
use accord_raft::ReadError;
use accord_raft::Server;
use accord_raft::Visibility;
use accord_raft::machine::directory::CreateServer;
use accord_raft::machine::directory::CreateServerWith;
use accord_raft::machine::directory::FIRST_MEMBERS_MAX;
use accord_raft::machine::directory::WORK_LEVEL;
use accord_raft::machine::directory::blocks::DIRECT_USERS_MAX;
use accord_raft::machine::directory::external_ids::EXTERNAL_ID_CHARS_MAX;
use accord_raft::machine::directory::members::Change;
use accord_raft::machine::directory::rules;
use accord_raft::machine::directory::visibility::Listed;
use accord_raft::machine::keyed_id;
use accord_raft::names::ChannelName;
use accord_raft::names::IdempotencyKey;
use accord_raft::names::ServerName;
use accord_raft::names::Username;
use axum::http::StatusCode;
use serde::Deserialize;
use uuid::Uuid;

use super::app::App;
use super::members;
use super::post;
use super::server_members;
use crate::access::Caller;
use crate::access::Refusal;
use crate::access::rights::Scope;
use crate::agents::Defined;
use crate::config::rights::Right;
use crate::protocol::problem::Kind;
use crate::protocol::problem::Problem;
use crate::protocol::problem::RetryAdvice;
use crate::protocol::problem::Subject;

/// The stored name of a direct conversation between users.
const DIRECT_NAME: &str = "direct conversation";

const EXTERNAL_ID_TAKEN: Kind = Kind::new(
    "external-id-taken",
    StatusCode::CONFLICT,
    "The external id is taken",
);

#[derive(Debug, Deserialize)]
pub struct ServerRequest {
    name: String,
    members_only: Option<bool>,
    external_id: Option<String>,
}

#[derive(Debug, Deserialize)]
pub struct ChannelRequest {
    name: String,
    private: Option<bool>,
    members: Option<Vec<String>>,
    external_id: Option<String>,
}

#[derive(Debug, Deserialize)]
pub struct DirectRequest {
    #[serde(default)]
    users: Vec<String>,
    agent: Option<String>,
    former_users: Option<Vec<String>>,
}

impl ServerRequest {
    /// Whether the server may have settings, even right after the request.
    pub fn has_settings(&self) -> bool {
        self.members_only == Some(true) || self.external_id.is_some()
    }
}

impl ChannelRequest {
    /// Whether the channel may have settings, even right after the request.
    pub fn has_settings(&self) -> bool {
        self.external_id.is_some()
    }
}

/// Creates a server. The user who creates one for members only becomes its member.
pub async fn server(
    app: &App,
    caller: &Caller,
    request: ServerRequest,
    key: Option<&str>,
) -> Result<Server, Problem> {
    let name = ServerName::parse_with_min(&request.name, app.limits.name_chars_min)?;
    let key = key.map(IdempotencyKey::parse).transpose()?;
    let advice = RetryAdvice::of_key(key.as_ref());
    if !request.has_settings() {
        let created = app.node.create_server(name, key.as_ref()).await;
        return created.map_err(|error| Problem::of_execute(error, advice));
    }
    caller.require_identified(&app.access)?;
    let external_id = request.external_id.as_deref();
    let external = of_external(app, caller, None, external_id).await?;
    let id = external.or(key.as_ref().map(keyed_id::of_server));
    let is_members_only = request.members_only == Some(true);
    let operation = CreateServerWith {
        server: CreateServer {
            id: id.unwrap_or_else(Uuid::now_v7).into_bytes(),
            name: name.as_str(),
        },
        external_id,
        is_members_only,
        member: caller
            .user()
            .filter(|_| is_members_only)
            .map(Username::as_str),
    };
    let advice = external.map_or(advice, |_| RetryAdvice::Idempotent);
    let created = app.node.change_directory(&operation).await;
    let created = created.map_err(|error| Problem::of_execute(error, advice))?;
    let current = app.node.is_members_only(created.id).map_err(read_failed)?;
    let differs = request.members_only.is_some_and(|it| it != current);
    match external {
        Some(_) if differs => Err(external_id_taken("members_only")),
        None if differs || created.name != name.as_str() => Err(post::key_reused()),
        Some(_) | None => Ok(created),
    }
}

/// Creates a channel. A caller who does not manage the server becomes the manager of the channel.
pub async fn channel(
    app: &App,
    caller: &Caller,
    server: Uuid,
    request: ChannelRequest,
    key: Option<&str>,
) -> Result<Listed, Problem> {
    let name = ChannelName::parse_with_min(&request.name, app.limits.name_chars_min)?;
    let key = key.map(IdempotencyKey::parse).transpose()?;
    let (advice, scope) = (
        RetryAdvice::of_key(key.as_ref()),
        Scope::Server(server.into_bytes()),
    );
    let (is_private, first) = (
        request.private.unwrap_or(false),
        request.members.unwrap_or_default(),
    );
    let manages = caller.manages(&app.access, scope);
    let is_owner = !manages && caller.may_create(&app.access, scope);
    let external_id = request.external_id.as_deref();
    let external = of_external(app, caller, Some(server), external_id).await?;
    if !is_owner && !is_private && first.is_empty() && external.is_none() {
        let created = app.node.create_channel(server, name, key.as_ref()).await;
        return listed(
            app,
            created.map_err(|error| Problem::of_execute(error, advice))?,
            Visibility::Public,
        );
    }
    caller.require_identified(&app.access)?;
    if !manages && !is_owner {
        return Err(Refusal::MissingRight(Right::Create, scope).into());
    }
    let first = parse_users("members", first, FIRST_MEMBERS_MAX)?;
    let mut members: BTreeMap<&str, u8> = first.iter().map(|user| (user.as_str(), 0)).collect();
    let joins = is_owner || is_private && !caller.imports(&app.access, scope);
    if let Some(creator) = caller.acting_user().filter(|_| joins) {
        caller.require_user(&app.access, creator, scope).await?;
        let rights = if is_owner {
            rules::READ | rules::WRITE | rules::MANAGE
        } else {
            0
        };
        members.insert(creator.as_str(), rights);
    }
    let id = key
        .as_ref()
        .map_or_else(Uuid::now_v7, |key| match is_owner || is_private {
            true => keyed_id::of_own_channel(server, &key_owner(caller), key),
            false => keyed_id::of_channel(server, key),
        });
    let visibility = if is_private {
        Visibility::Private
    } else {
        Visibility::Public
    };
    let new = NewChannel {
        id: external.unwrap_or(id),
        visibility,
        members: members.into_iter().collect(),
    };
    let admitting = Admitting {
        admission: server_members::admission(app, caller, server.into_bytes(), visibility),
        external_id,
        former_users: Vec::new(),
    };
    let advice = external.map_or(advice, |_| RetryAdvice::Idempotent);
    let created = create(app, server, &name, new, admitting, advice).await?;
    listed(app, created, visibility).map_err(|problem| match external {
        Some(_) if problem == post::key_reused() => external_id_taken("private"),
        Some(_) | None => problem,
    })
}

/// Validates an external id, and returns the id that it stands for in the cluster or in `server`.
async fn of_external(
    app: &App,
    caller: &Caller,
    server: Option<Uuid>,
    external_id: Option<&str>,
) -> Result<Option<Uuid>, Problem> {
    let Some(external_id) = external_id else {
        return Ok(None);
    };
    if !(1..=EXTERNAL_ID_CHARS_MAX).contains(&external_id.chars().count()) {
        return Err(Problem::bad_request(format!(
            "The field \"external_id\" must have 1 to {EXTERNAL_ID_CHARS_MAX} characters."
        )));
    }
    // Any other caller could take an id that the application needs later, or obtain a hidden channel.
    let parent = server.map_or(Scope::All, |server| Scope::Server(server.into_bytes()));
    caller.require_identified(&app.access)?;
    if !caller.manages(&app.access, parent) {
        let refusal = Problem::from(Refusal::MissingRight(Right::Manage, parent));
        return Err(refusal.and("The request sets \"external_id\"."));
    }
    server_members::require_level(app).await?;
    Ok(Some(keyed_id::of_external(server, external_id)))
}

/// Creates a channel with members. Below feature level 11, no rule restricts them.
async fn create(
    app: &App,
    server: Uuid,
    name: &ChannelName,
    new: NewChannel<'_>,
    admitting: Admitting<'_>,
    advice: RetryAdvice,
) -> Result<Channel, Problem> {
    let created = match server_members::is_supported(app) {
        true => Box::pin(app.node.create_admitting(server, name, new, admitting)).await,
        false => Box::pin(app.node.create_with_members(server, name, new)).await,
    };
    created.map_err(|error| Problem::of_execute(error, advice))
}

/// Returns the one direct conversation of the caller and `others`, and creates it if necessary.
pub async fn direct(
    app: &App,
    caller: &Caller,
    server: Uuid,
    request: DirectRequest,
) -> Result<Listed, Problem> {
    let (mut others, agent) = (request.users, request.agent.as_deref());
    let own = members::acting_user(app, caller, Scope::Server(server.into_bytes())).await?;
    let agent = take_agent(app, server, &own, &mut others, agent).await?;
    if others.is_empty() && agent.is_none() {
        return Err(Problem::bad_request(
            "The field \"users\" must name at least one user.",
        ));
    }
    let others = others.into_iter().filter(|user| user != own.as_str());
    let others = parse_users("users", others.collect(), DIRECT_USERS_MAX - 1)?;
    if others.len() + usize::from(agent.is_some()) > 1
        && !caller.imports(&app.access, Scope::Server(server.into_bytes()))
    {
        check_not_blocked(app, server, &own, &others)?;
    }
    let users: BTreeSet<&str> = others.iter().chain([&own]).map(Username::as_str).collect();
    let former = request.former_users.unwrap_or_default();
    let former: BTreeSet<&str> = former.iter().map(String::as_str).collect();
    let admission = server_members::admission(app, caller, server.into_bytes(), Visibility::Direct);
    if !former.is_empty() {
        if admission.is_some() || !former.is_subset(&users) {
            return Err(Problem::bad_request(
                "Only an import can set the field \"former_users\", to some of the conversation's users.",
            ));
        }
        server_members::require_level(app).await?;
    }
    let admitting = Admitting {
        admission,
        external_id: None,
        former_users: former.into_iter().collect(),
    };
    let (id, name) = match &agent {
        Some(agent) => {
            let name = &agent.config.name;
            (
                keyed_id::of_direct_with_agent(server, &users, name, agent.first_group()),
                agent.direct_name(),
            )
        }
        None => (keyed_id::of_direct(server, &users), DIRECT_NAME.to_owned()),
    };
    let new = NewChannel {
        id,
        visibility: Visibility::Direct,
        members: users.into_iter().map(|user| (user, 0)).collect(),
    };
    let (name, advice) = (ChannelName::parse(&name)?, RetryAdvice::Idempotent);
    let created = create(app, server, &name, new, admitting, advice).await?;
    let created = listed(app, created, Visibility::Direct)?;
    let ids = (created.channel.server, created.channel.id);
    let relation = app.node.relation(&own, ids).map_err(read_failed)?;
    if relation.is_former() && admission.is_some() {
        return Err(server_members::not_readmitted());
    }
    if relation
        .member
        .is_some_and(|member| member.left_at.is_some())
    {
        let shown = app
            .node
            .change_member(&own, ids, Change::Join { head: 0 })
            .await;
        shown.map_err(|error| Problem::of_execute(error, RetryAdvice::Idempotent))?;
    }
    Ok(created)
}

/// Returns the agent of a new direct conversation: the one that is `named`, or else one that `others` lists, which it
/// then removes. A name stands for a user if the cluster knows one, so that no manager can pose as a user.
async fn take_agent<'a>(
    app: &'a App,
    server: Uuid,
    own: &Username,
    others: &mut Vec<String>,
    named: Option<&str>,
) -> Result<Option<Defined<'a>>, Problem> {
    let id = server.into_bytes();
    if let Some(name) = named {
        super::agents::require_level(app).await?;
        return match app.agents.configured(name) {
            Some(agent) => Ok(Some(agent)),
            None => super::agents::find(app, Scope::Server(id), name)
                .await
                .map(Some),
        };
    }
    if app.node.feature_level() < WORK_LEVEL || others.len() > DIRECT_USERS_MAX {
        return Ok(None);
    }
    for name in others.iter().filter(|name| *name != own.as_str()) {
        let Some(agent) = app
            .agents
            .find_in(&app.node, id, name)
            .map_err(read_failed)?
        else {
            continue;
        };
        // Released programs open a conversation with a configured agent's name, and admit a service under it.
        let is_meant = match agent.of_server {
            None => agent.config.triggers.direct || agent.topic().is_some(),
            Some(_) => !app.node.knows_user(name).map_err(read_failed)?,
        };
        if is_meant {
            others.retain(|other| *other != agent.config.name);
            return Ok(Some(agent));
        }
    }
    Ok(None)
}

/// Refuses a group conversation with a user who has banned `own` from their conversation. Such a ban has no block if it
/// dates from before feature level 11.
fn check_not_blocked(
    app: &App,
    server: Uuid,
    own: &Username,
    others: &BTreeSet<Username>,
) -> Result<(), Problem> {
    for other in others {
        let first_id = keyed_id::of_direct(server, &BTreeSet::from([own.as_str(), other.as_str()]));
        let pair = app
            .node
            .current_channel((server.into_bytes(), first_id.into_bytes()));
        if pair
            .and_then(|pair| app.node.relation(own, pair))
            .map_err(read_failed)?
            .is_banned
        {
            return Err(server_members::blocked());
        }
    }
    Ok(())
}

/// Checks that the channel, which an earlier request with the same key may have created, is the requested kind.
fn listed(app: &App, channel: Channel, visibility: Visibility) -> Result<Listed, Problem> {
    let found = app
        .node
        .visibility((channel.server, channel.id))
        .map_err(read_failed)?;
    match found.is_none_or(|found| found == visibility) {
        true => Ok(Listed {
            number: 0,
            visibility,
            channel,
        }),
        false => Err(post::key_reused()),
    }
}

/// Returns the name to which an idempotency key is scoped. A user and an API key may have the same name.
fn key_owner(caller: &Caller) -> String {
    match (caller.acting_user(), caller.name()) {
        (Some(user), _) => format!("user {user}"),
        (None, Some(key)) => format!("key {key}"),
        (None, None) => String::new(),
    }
}

fn parse_users(
    field: &str,
    names: Vec<String>,
    limit: usize,
) -> Result<BTreeSet<Username>, Problem> {
    let users: BTreeSet<_> = names
        .into_iter()
        .map(Username::parse_subject)
        .collect::<Result<_, _>>()?;
    match users.len() <= limit {
        true => Ok(users),
        false => Err(Problem::bad_request(format!(
            "The field \"{field}\" can name at most {limit} users, but it names {}.",
            users.len()
        ))),
    }
}

fn external_id_taken(field: &str) -> Problem {
    Problem::new(
        EXTERNAL_ID_TAKEN,
        format!(
            "The object with this \"external_id\" has another value of \"{field}\"; nothing was written."
        ),
    )
}

fn read_failed(error: ReadError) -> Problem {
    Problem::of_read(error, Subject::Channel)
}

impl From<CreateRejection> for Problem {
    fn from(rejection: CreateRejection) -> Problem {
        match rejection {
            CreateRejection::KeyReused => post::key_reused(),
            CreateRejection::NoSuchServer => Problem::unknown_server(),
            CreateRejection::TooManyChannels => members::too_many_channels(),
            CreateRejection::NotAMember => server_members::not_a_member(),
            CreateRejection::Blocked => server_members::blocked(),
        }
    }
}
