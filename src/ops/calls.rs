//! Decides which agent a new message calls, and applies that agent's callers and daily limit.

use accord_raft::AgentCall;
use accord_raft::Channel;
use accord_raft::Draft;
use accord_raft::ReadError;
use accord_raft::lock;
use accord_raft::machine::directory::agents::Call;
use accord_raft::machine::reply_id;
use accord_raft::machine::reply_id::Role;
use accord_raft::names::AgentName;
use axum::http::StatusCode;

use super::app::App;
use crate::access::Caller;
use crate::access::Identity;
use crate::agents::Defined;
use crate::agents::defined::party_of;
use crate::protocol::problem::Kind;
use crate::protocol::problem::Problem;
use crate::protocol::problem::Subject;

const NOT_A_CALLER: Kind = Kind::new(
    "not-a-caller",
    StatusCode::FORBIDDEN,
    "Not a caller of this agent",
);
const DAILY_LIMIT: Kind = Kind::new(
    "daily-limit",
    StatusCode::TOO_MANY_REQUESTS,
    "The agent's daily limit is reached",
);
/// The maximum number of calls that wait for the directory. It is reached only while the directory has no majority.
const UNCOUNTED_MAX: usize = 4_096;

/// Sets the draft's call, if it has one. Refuses `supersedes` outside a conversation with an agent.
pub fn assign(
    app: &App,
    caller: &Caller,
    channel: &Channel,
    draft: &mut Draft,
) -> Result<(), Problem> {
    if supersedes(draft)
        && !(party_of(channel).is_some() && is_direct(app, channel).map_err(read_failed)?)
    {
        return Err(Problem::bad_request(
            "The field \"supersedes\" applies only in a direct conversation with an agent; nothing was written.",
        ));
    }
    let may_call = draft.body.as_str().starts_with('/')
        || draft.reply_to.is_some()
        || party_of(channel).is_some();
    // The text of a stream is incomplete, and an imported command was answered long ago.
    let extras = draft.extras.as_ref();
    if !may_call || extras.is_some_and(|it| it.is_streaming || it.timestamp_ms.is_some()) {
        return Ok(());
    }
    let agent = match commanded(app, channel, draft).map_err(read_failed)? {
        Some(agent) if !admits(&agent, draft) => {
            let detail = "This user may not call this agent; nothing was written.";
            return Err(Problem::new(NOT_A_CALLER, detail));
        }
        Some(agent) => Some(agent),
        None => addressed(app, caller, channel, draft).map_err(read_failed)?,
    };
    let Some(agent) = agent.filter(|agent| admits(agent, draft)) else {
        return Ok(());
    };
    let config = &agent.config;
    if app
        .node
        .is_banned(&config.name, channel)
        .map_err(read_failed)?
    {
        return Ok(());
    }
    count(app, channel, &agent, draft)?;
    draft.call = Some(AgentCall {
        agent: AgentName::parse(config.name.clone())?,
        attempts_max: config.retry.attempts_max,
        is_external: config.kind.is_external(),
    });
    Ok(())
}

fn commanded<'a>(
    app: &'a App,
    channel: &Channel,
    draft: &Draft,
) -> Result<Option<Defined<'a>>, ReadError> {
    let Some(name) = app.agents.name_in(draft.body.as_str()) else {
        return Ok(None);
    };
    let found = app.agents.find_in(&app.node, channel.server, &name)?;
    Ok(found.filter(|agent| agent.config.triggers.command))
}

/// Returns the agent that a message without a command is meant for.
fn addressed<'a>(
    app: &'a App,
    caller: &Caller,
    channel: &Channel,
    draft: &Draft,
) -> Result<Option<Defined<'a>>, ReadError> {
    let replied = draft.reply_to.map(|id| id.into_bytes());
    let replied = replied.filter(reply_id::may_be_of_agent);
    if replied.is_none() && party_of(channel).is_none() {
        return Ok(None);
    }
    let agents = app.agents.all_in(&app.node, channel.server)?;
    let replies_to = |agent: &Defined<'_>, role| {
        replied.is_some_and(|id| reply_id::is_of(&id, &channel.id, &agent.config.name, role))
    };
    // A program that reacts to every message could otherwise converse with an agent forever.
    let is_program = matches!(&caller.identity, Identity::Key(key) if *key == draft.username)
        || agents
            .iter()
            .any(|it| it.config.name == draft.username.as_str());
    // The answer to a question continues the job that asked it.
    if is_program || !supersedes(draft) && agents.iter().any(|it| replies_to(it, Role::Question)) {
        return Ok(None);
    }
    let is_direct = is_direct(app, channel)?;
    let by_reply =
        (agents.iter()).position(|it| it.config.triggers.reply && replies_to(it, Role::Answer));
    let by_party = || {
        (agents.iter())
            .position(|it| is_direct && it.config.triggers.direct && it.is_party_to(channel))
    };
    let index = by_reply.or_else(by_party);
    Ok(index.and_then(|index| agents.into_iter().nth(index)))
}

fn supersedes(draft: &Draft) -> bool {
    (draft.extras.as_ref()).is_some_and(|it| it.supersedes.is_some())
}

fn is_direct(app: &App, channel: &Channel) -> Result<bool, ReadError> {
    Ok(app.node.visibility((channel.server, channel.id))? == Some(accord_raft::Visibility::Direct))
}

fn admits(agent: &Defined<'_>, draft: &Draft) -> bool {
    let callers = (agent.of_server.as_ref()).and_then(|(_, it)| it.definition.callers.as_ref());
    callers.is_none_or(|callers| callers.iter().any(|it| it == draft.username.as_str()))
}

fn count(app: &App, channel: &Channel, agent: &Defined<'_>, draft: &Draft) -> Result<(), Problem> {
    let Some(limit) =
        (agent.of_server.as_ref()).and_then(|(_, it)| it.definition.calls_per_user_per_day)
    else {
        return Ok(());
    };
    let message =
        (draft.key.as_ref()).map_or(&draft.id.as_bytes()[..], |key| key.as_str().as_bytes());
    let caller = (
        &channel.server,
        agent.config.name.as_str(),
        draft.username.as_str(),
    );
    let call = Call::new(app.node.now_ms(), caller, (&channel.id, message));
    let mut uncounted = lock(&app.uncounted_calls);
    let [first, last] = [[0; 16], [u8::MAX; 16]].map(|message| Call { message, ..call });
    let is_uncounted = |it: &&Call| matches!(app.node.calls_before(it), Ok(Some(_)));
    let waiting = uncounted.range(first..=last).filter(is_uncounted).count();
    let Some(counted) = app.node.calls_before(&call).map_err(read_failed)? else {
        return Ok(());
    };
    if uncounted.contains(&call) {
        return Ok(());
    }
    if counted as usize + waiting >= limit as usize {
        let detail = format!(
            "A user can call this agent {limit} times a day; nothing was written. The count restarts at midnight UTC."
        );
        let seconds = call
            .day_end_ms()
            .saturating_sub(app.node.now_ms())
            .div_ceil(1_000);
        return Err(Problem::new(DAILY_LIMIT, detail).with_retry_after(seconds.max(1)));
    }
    if uncounted.len() >= UNCOUNTED_MAX {
        return Err(read_failed(ReadError::Busy));
    }
    uncounted.insert(call);
    let (node, uncounted) = (app.node.clone(), app.uncounted_calls.clone());
    accord_raft::spawn(async move {
        if let Err(error) = node.count_call(call).await {
            tracing::debug!(?error, "a call of an agent may be uncounted");
        }
        lock(&uncounted).remove(&call);
    });
    Ok(())
}

fn read_failed(error: ReadError) -> Problem {
    Problem::of_read(error, Subject::Channel)
}
