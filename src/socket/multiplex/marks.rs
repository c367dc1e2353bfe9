//! The `read` frames of a multiplexed socket.

use std::sync::Arc;

use accord_raft::Channel;
use accord_raft::names::IdempotencyKey;
use bytes::Bytes;
use uuid::Uuid;

use crate::access::rights::Scope;
use crate::delivery::encode::named;
use crate::ops::marks;
use crate::ops::marks::Accepted;
use crate::ops::marks::Inbox;
use crate::ops::marks::NewMark;
use crate::ops::marks::Reader;
use crate::ops::marks::Reply;
use crate::parse::restriction::Restriction;
use crate::protocol::frames;
use crate::protocol::problem::Problem;
use crate::protocol::request::Request;
use crate::socket::channels::Out;
use crate::socket::sender::Sender;
use crate::socket::sender::scope_of;

/// Returns the mark of a `read` frame, or `None` for another request.
pub fn parse(
    sender: &Sender,
    channel: Uuid,
    nonce: Option<&str>,
    request: &Request,
) -> Result<Option<NewMark>, Problem> {
    let (request, conditions) = match request {
        Request::Conditional(request, conditions) => (&**request, &conditions[..]),
        request => (request, &[][..]),
    };
    let Request::Read { seq } = *request else {
        return Ok(None);
    };
    // The nonce stays in memory until the mark commits, so apply the usual length limit.
    nonce.map(IdempotencyKey::parse).transpose()?;
    let mut era = None;
    for given in conditions {
        if given.restriction == Restriction::Era && era.is_none() {
            era = given.value.as_str().map(str::to_owned);
        } else if given.restriction == Restriction::Era || given.value != sender.username.as_str() {
            return Err(Problem::bad_request(given.refusal()));
        }
    }
    Ok(Some(NewMark {
        channel,
        seq,
        era,
        nonce: nonce.map(str::to_owned),
    }))
}

/// Submits a mark. `joined` is the channel with its head, if the socket has joined it.
pub fn submit(
    sender: &mut Sender,
    inbox: &Arc<Inbox>,
    joined: Option<(&Arc<Channel>, u64)>,
    mark: NewMark,
    out: &mut Out,
) -> Result<(), Problem> {
    let (app, scope) = (&sender.app, joined.map_or(Scope::All, |it| scope_of(it.0)));
    let audit = |problem: Problem| problem.audited(&app.access, &sender.permit, "read", scope);
    let reader = Reader {
        caller: sender.permit.caller(),
        user: &sender.username,
        inbox,
    };
    let accepted = joined.map_or(Ok(None), |it| marks::mark_joined(app, reader, it, &mark));
    match accepted.map_err(audit)? {
        Some(Accepted::Stored(seq)) => {
            out.push(frames::read(mark.channel, mark.nonce.as_deref(), seq));
        }
        Some(Accepted::Waiting) => {}
        None => marks::check_later(app, reader, mark).map_err(audit)?,
    }
    app.counters.marks_in.one();
    sender.count_idle_frame();
    Ok(())
}

pub fn encode(sender: &Sender, reply: Reply) -> Bytes {
    let nonce = reply.nonce.as_deref();
    match reply.outcome {
        Ok(seq) => frames::read(reply.channel, nonce, seq),
        Err(failure) => {
            let (problem, scope) = *failure;
            let problem = problem.audited(&sender.app.access, &sender.permit, "read", scope);
            // A mark waits for the directory, so the channel's state does not explain its failure.
            named(&sender.error(None, nonce, problem), reply.channel)
        }
    }
}
