//! Blocks users, and keeps a block in step with the bans in the conversations of the two users.

use accord_raft::ExecuteError;
use accord_raft::Visibility;
use accord_raft::machine::directory::SetBlock;
use accord_raft::machine::directory::blocks::BLOCKS_MAX;
use accord_raft::machine::directory::rules::Change;
use accord_raft::names::Username;

use super::app::App;
use super::members;
use super::rules;
use super::server_members;
use super::server_members::read_failed;
use crate::access::Caller;
use crate::access::rights::Scope;
use crate::protocol::problem::Problem;
use crate::protocol::problem::RetryAdvice;

/// The number of relations per read.
const PAGE_RELATIONS: usize = 1_000;

/// Returns the user whose blocks a request concerns.
pub async fn owner(app: &App, caller: &Caller) -> Result<Username, Problem> {
    let own = members::acting_user(app, caller, Scope::All).await?;
    server_members::require_level(app).await?;
    Ok(own)
}

/// Sets or lifts a block. Lifting it also lifts the bans of `other` in the conversations of the two users.
pub async fn set(app: &App, own: &Username, other: &Username, is_on: bool) -> Result<(), Problem> {
    if own == other {
        return Err(Problem::bad_request("A user cannot block themselves."));
    }
    let operation = SetBlock {
        blocker: own.as_str(),
        blocked: other.as_str(),
        is_on,
    };
    let changed = app.node.change_directory(&operation).await;
    changed.map_err(|error| match error {
        ExecuteError::Rejected(_) => Problem::new(
            rules::TOO_MANY_RULES,
            format!("A user can block at most {BLOCKS_MAX} users; nothing was written."),
        ),
        ExecuteError::Write(error) => Problem::of_write(error, RetryAdvice::Idempotent),
    })?;
    if !is_on {
        lift_bans(app, own, other).await?;
    }
    app.node.spread_directory().await;
    Ok(())
}

/// Applies a ban in a conversation of two, or its end, to the block. A block holds in all servers, so a caller that may
/// act for the user in only one of them changes only the ban.
pub(super) async fn follow_ban(
    app: &App,
    caller: &Caller,
    other: &Username,
    is_banned: bool,
) -> Result<(), Problem> {
    let access = &app.access;
    let is_permitted =
        |own: &&Username| caller.user() == Some(own) || caller.may_impersonate(access, Scope::All);
    match caller.acting_user().filter(is_permitted) {
        Some(own) if server_members::is_supported(app) => set(app, own, other, is_banned).await,
        Some(_) | None => Ok(()),
    }
}

async fn lift_bans(app: &App, own: &Username, other: &Username) -> Result<(), Problem> {
    let mut after = None;
    loop {
        let page = app.node.relations(other, None, after, PAGE_RELATIONS).await;
        let page = page.map_err(read_failed)?;
        for (ids, _) in page.iter().filter(|(_, relation)| relation.is_banned) {
            let listed = app.node.listed_channel(*ids).map_err(read_failed)?;
            let Some(direct) = listed.filter(|it| it.visibility == Visibility::Direct) else {
                continue;
            };
            let users = members::direct_users(app, &direct.channel).await;
            let users = users.map_err(read_failed)?;
            if users.iter().any(|user| user == own.as_str()) {
                let scope = direct.channel.object().scope();
                rules::change(app, other, scope, Change::Ban(false)).await?;
            }
        }
        after = page.get(PAGE_RELATIONS - 1).map(|(ids, _)| *ids);
        if after.is_none() {
            return Ok(());
        }
        tokio::task::yield_now().await;
    }
}
