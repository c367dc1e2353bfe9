//! Read marks that arrive on sockets (docs/adr/0048).
//!
//! ```text
//! frame ─▶ mark_joined ─┐
//!     └──▶ check_later ─┴─▶ Merger ─▶ directory
//!                             └─▶ the socket's Inbox ─▶ frame
//! ```
//!
//! Both paths check a mark as `PUT …/read` does. The first needs only what this node already knows.

mod inbox;
mod merger;
mod queue;

use std::sync::Arc;

use accord_raft::Channel;
use accord_raft::WriteError;
use accord_raft::machine::directory::MARKS_LEVEL;
use accord_raft::names::Username;
use uuid::Uuid;

pub use inbox::Inbox;
pub use inbox::Reply;
pub use merger::Merger;

use super::app::App;
use super::me::Me;
use super::members::Members;
use super::members::NextMark;
use crate::access::Caller;
use crate::access::Identity;
use crate::access::Refusal;
use crate::access::rates::LimitedAction;
use crate::access::rights::Scope;
use crate::config::rights::Right;
use crate::protocol::era;
use crate::protocol::problem::Kind;
use crate::protocol::problem::Problem;
use crate::protocol::problem::RetryAdvice;
use crate::protocol::problem::Subject;
use queue::Waiter;

/// The fields of a `read` frame.
#[derive(Debug)]
pub struct NewMark {
    pub channel: Uuid,
    pub seq: u64,
    pub era: Option<String>,
    pub nonce: Option<String>,
}

/// The socket that sent a mark.
#[derive(Clone, Copy)]
pub struct Reader<'a> {
    pub caller: &'a Caller,
    pub user: &'a Username,
    pub inbox: &'a Arc<Inbox>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Accepted {
    /// The response will arrive in the inbox.
    Waiting,
    /// This mark is already durable, and needs no change.
    Stored(u64),
}

/// Accepts a mark in a channel that the socket has joined, and therefore may read. `head` is the subscription's.
/// Returns `None` if the mark needs [`check_later`].
pub fn mark_joined(
    app: &App,
    reader: Reader<'_>,
    (channel, head): (&Arc<Channel>, u64),
    mark: &NewMark,
) -> Result<Option<Accepted>, Problem> {
    let caller = reader.caller;
    caller.require_identified(&app.access)?;
    let may_act = !matches!(caller.identity, Identity::Key(_))
        || caller.may_impersonate(&app.access, channel.object().scope());
    if !may_act || mark.seq > head || !app.node.has_mark_commands() {
        return Ok(None);
    }
    let era = era::check(&app.node, channel, mark.era.as_deref())?;
    let relation = app.node.relation(reader.user, (channel.server, channel.id));
    let relation = relation.map_err(|error| Problem::of_read(error, Subject::Channel))?;
    let Some(member) = relation.member else {
        return Ok(None);
    };
    if mark.seq <= member.read_seq {
        return Ok(Some(Accepted::Stored(member.read_seq)));
    }
    let waiter = Waiter {
        inbox: Arc::clone(reader.inbox),
        nonce: mark.nonce.clone(),
        seq: mark.seq,
        era,
    };
    app.marks.push(app, channel, reader.user, waiter)?;
    Ok(Some(Accepted::Waiting))
}

/// Checks a mark in a task of its own, which may ask other nodes and outlives the socket. It counts as a request.
pub fn check_later(app: &Arc<App>, reader: Reader<'_>, mark: NewMark) -> Result<(), Problem> {
    reader.caller.require_identified(&app.access)?;
    reader.caller.count(&app.access, LimitedAction::Request)?;
    // The frame names no server, and the task can outlive its socket.
    let slot = app.pools.marks.try_take(reader.caller.share(Scope::All), 1);
    let slot = slot.ok_or_else(|| Problem::of_write(WriteError::Busy, RetryAdvice::Idempotent))?;
    if !reader.inbox.begin_check() {
        let detail = "Too many read marks of this socket are being checked; nothing was done.";
        return Err(Problem::new(Kind::TOO_MANY_SENDS, detail));
    }
    let (app, inbox) = (Arc::clone(app), Arc::clone(reader.inbox));
    let me = Me {
        caller: reader.caller.clone(),
        user: reader.user.clone(),
    };
    accord_raft::spawn(async move {
        let accepted = match find_channel(&app, mark.channel).await {
            Ok(channel) => check(&app, &me, &inbox, &channel, &mark)
                .await
                .map_err(|problem| (problem, channel.object().scope())),
            Err(problem) => Err((problem, Scope::All)),
        };
        inbox.end_check();
        drop(slot);
        let outcome = match accepted {
            Ok(Accepted::Waiting) => return,
            Ok(Accepted::Stored(seq)) => Ok(seq),
            Err(failure) => Err(Box::new(failure)),
        };
        inbox.push(Reply {
            channel: mark.channel,
            nonce: mark.nonce,
            outcome,
        });
    });
    Ok(())
}

async fn find_channel(app: &App, id: Uuid) -> Result<Arc<Channel>, Problem> {
    let reached = app.node.require_level(MARKS_LEVEL).await;
    reached.map_err(|error| Problem::of_write(error, RetryAdvice::Idempotent))?;
    let found = app.node.find_channel(id).await;
    found.map_err(|error| Problem::of_read(error, Subject::Channel))
}

async fn check(
    app: &App,
    me: &Me,
    inbox: &Arc<Inbox>,
    channel: &Arc<Channel>,
    mark: &NewMark,
) -> Result<Accepted, Problem> {
    let members = Members::of(app, Uuid::from_bytes(channel.server), mark.channel).await?;
    authorize(app, me, &members, Scope::Server(channel.server)).await?;
    let era = era::check(&app.node, channel, mark.era.as_deref())?;
    let seq = match members.next_mark(&me.user, mark.seq).await? {
        NextMark::Stored(seq) => return Ok(Accepted::Stored(seq)),
        NextMark::Higher(seq) => seq,
    };
    let waiter = Waiter {
        inbox: Arc::clone(inbox),
        nonce: mark.nonce.clone(),
        seq,
        era,
    };
    app.marks.push(app, channel, &me.user, waiter)?;
    Ok(Accepted::Waiting)
}

async fn authorize(
    app: &App,
    me: &Me,
    members: &Members<'_>,
    server: Scope,
) -> Result<(), Refusal> {
    let (access, Me { caller, user }) = (&app.access, me);
    let allowed = async {
        caller.require(access, Right::Read, members.scope()).await?;
        caller.require_user(access, user, members.scope()).await
    };
    // The frame names no server, so a ban from the server would reveal that its private channel exists.
    let is_hidden = || {
        !members.visibility.is_public()
            && (caller.check_admissible(access, server).is_err()
                || caller.check_name(access, user, server).is_err())
    };
    match allowed.await {
        Err(Refusal::Banned) if is_hidden() => Err(Refusal::Hidden),
        allowed => allowed,
    }
}
