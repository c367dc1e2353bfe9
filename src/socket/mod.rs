//! WebSockets: the checks before the upgrade, and the session that serves each connection.
//!
//! An invalid request gets an HTTP problem response. An access denial gets a close code instead, because a
//! browser cannot read the status of a failed upgrade. An open socket lasts until the client leaves, the node
//! drains or stops, or an error closes it with a specific code.

mod budgeted_stream;
mod channels;
mod liveness;
mod multiplex;
#[cfg(feature = "planted-bugs")]
pub mod planted;
mod sender;
mod session;
mod single;
mod unacked;
pub mod upgrade;
pub mod wire;

use accord_raft::machine::directory::MARKS_LEVEL;
use std::sync::Arc;
use std::time::Duration;

use accord_raft::Channel;
use accord_raft::ChannelEra;
use accord_raft::Consistency;
use accord_raft::names::Username;
use axum::Extension;
use axum::extract::Request;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use tokio::sync::Semaphore;

use crate::access::Caller;
use crate::access::NameParser;
use crate::access::Permit;
use crate::access::rights::Scope;
use crate::config::rights::Right;
use crate::delivery::Connection;
use crate::delivery::Cursor;
use crate::delivery::Outlet;
use crate::delivery::Subscription;
use crate::net::Accepted;
use crate::net::tls::Stream;
use crate::ops;
use crate::ops::app::App;
use crate::ops::app::SocketSlot;
use crate::ops::app::SocketSlots;
use crate::ops::me;
use crate::ops::me::Me;
use crate::ops::subscribe::subscribe;
use crate::parse::query::Query;
use crate::protocol::close::Close;
use crate::protocol::era;
use crate::protocol::frames;
use crate::protocol::path::ChannelIds;
use crate::protocol::problem::Problem;
use crate::protocol::problem::Subject;
use crate::protocol::resume::Resume;
use channels::Channels;
use multiplex::Multiplex;
use sender::Sender;
use session::Session;
use single::Single;
use upgrade::Upgrade;
use upgrade::UpgradeError;
use wire::Wire;

/// The timeout for writing the 101 response.
const UPGRADE_TIMEOUT: Duration = Duration::from_secs(10);

/// Limits the rejected sockets that wait, up to a second each, for their client to read the close code.
/// Further rejections use HTTP.
static CLOSING_REJECTED: Semaphore = Semaphore::const_new(512);

/// Handles `GET …/connect?username=&after=&era=&changes=&state=&receive=`.
pub async fn connect(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    Extension(scope): Extension<Scope>,
    ids: ChannelIds,
    request: Request,
) -> Result<Response, Problem> {
    let mut asked = ConnectQuery::parse(
        request.uri().query(),
        caller.name(),
        caller.name_parser(&app.access),
    )?;
    app.check_accepts_streams()?;
    let channel = ops::channel(&app, ids.server, ids.channel).await?;
    let upgrade = Upgrade::of(&request)?;
    // A plain socket has only the frames of the core protocol.
    asked.resume.has_changes &= upgrade.rich;
    asked.resume.wants_state &= upgrade.rich;
    let permit = Permit::new(
        &app.access,
        caller,
        Some(asked.username.clone()),
        scope,
        Some(required_right(asked.receive)),
    )
    .await?;
    let slot = slot(&app)?;
    let (mut subscription, head, era) = match start(&app, &channel, &asked, upgrade.rich).await {
        Ok(started) => started,
        // Use a close code, because a browser cannot read the HTTP status.
        Err(problem) if problem.status() == StatusCode::GONE => {
            return refuse(&app, upgrade, problem.close()).ok_or(problem);
        }
        Err(problem) => return Err(problem),
    };
    let (sender, mut out) = (Sender::new(app, asked.username, permit), Vec::new());
    if upgrade.rich {
        out.push(frames::hello(
            head,
            era,
            sender.app.node.id(),
            sender.session,
        ));
        if let Some(subscription) = &mut subscription {
            out.extend(sender.app.hub.with_events(subscription));
            sender.show(subscription);
        }
    }
    let single = Single::new(channel, era, upgrade.rich, subscription);
    let mut response = accept(upgrade, Session::new(sender, single, out, slot));
    // A plain socket has no `hello` frame, so it gets the era from this header.
    era::add_header(&mut response, era);
    Ok(response)
}

/// Subscribes unless the socket only publishes. Also returns the head for the `hello` frame, and its era.
async fn start(
    app: &Arc<App>,
    channel: &Arc<Channel>,
    asked: &ConnectQuery,
    is_rich: bool,
) -> Result<(Option<Subscription>, Cursor, ChannelEra), Problem> {
    if asked.receive {
        let it = subscribe(app, channel, &asked.resume, Some(asked.username.as_str())).await?;
        return Ok((Some(it.subscription), it.head, it.era));
    }
    let era = era::check(&app.node, channel, asked.resume.era.as_deref())?;
    if !is_rich {
        return Ok((None, Cursor::at(0), era));
    }
    let extent = app.node.extent(channel, Consistency::Stale).await;
    let extent = extent.map_err(|error| Problem::of_read(error, Subject::Channel))?;
    Ok((None, Cursor::new(extent.pos, asked.resume.has_changes), era))
}

/// Handles `GET /api/connect?username=&me=&heartbeats=&joined_heads=`. The socket uses `accord.v1` even if the client
/// did not request that subprotocol.
pub async fn connect_many(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    request: Request,
) -> Result<Response, Problem> {
    let query = Query::parse(request.uri().query())?;
    let (username, follows_me) = (
        username(&query, caller.name(), caller.name_parser(&app.access))?,
        query.flag("me", false)?,
    );
    let level = app.node.feature_level();
    let options = multiplex::Options {
        has_heartbeats: query.flag("heartbeats", false)? && level >= MARKS_LEVEL,
        has_joined_heads: query.flag("joined_heads", true)?,
    };
    app.check_accepts_streams()?;
    let upgrade = Upgrade::of(&request)?;
    let permit = Permit::new(
        &app.access,
        caller,
        Some(username.clone()),
        Scope::All,
        None,
    )
    .await?;
    let slot = slot(&app)?;
    let me = match follows_me {
        true => match follow_memberships(&app, permit.caller(), &username).await {
            Ok(me) => Some(me),
            Err(problem) if problem.is_refusal() => {
                return refuse(&app, upgrade, problem.close()).ok_or(problem);
            }
            Err(problem) => return Err(problem),
        },
        false => None,
    };
    let sender = Sender::new(app, username, permit);
    let hello = frames::multiplex_hello(
        sender.app.node.id(),
        sender.session,
        sender.username.as_str(),
        level,
    );
    Ok(accept(
        upgrade,
        Session::new(sender, Multiplex::new(me, options), vec![hello], slot),
    ))
}

async fn follow_memberships(
    app: &Arc<App>,
    caller: &Caller,
    user: &Username,
) -> Result<me::Subscription, Problem> {
    ops::members::require_available(app, caller).await?;
    caller.require_user(&app.access, user, Scope::All).await?;
    let me = Me {
        caller: caller.clone(),
        user: user.clone(),
    };
    me::Subscription::start(app, me).await
}

fn slot(app: &Arc<App>) -> Result<SocketSlot, UpgradeError> {
    SocketSlots::take(app).ok_or_else(|| {
        app.counters.sockets_refused.one();
        UpgradeError::TooManySockets
    })
}

/// Spawns the session and returns the 101 response.
fn accept<C: Channels>(upgrade: Upgrade, mut session: Session<C>) -> Response {
    let (on_upgrade, response) = upgrade.accept();
    accord_raft::spawn(async move {
        let Some((stream, read)) = upgraded(on_upgrade).await else {
            return;
        };
        let outlet = Outlet::new(Some(stream.into()), C::FRAMING);
        session.seat(&outlet);
        let mut wire = session.wire(Connection(outlet), read).await;
        session.run(&mut wire).await;
    });
    response
}

/// Returns the right that a socket needs to stay open.
pub fn required_right(receives: bool) -> Right {
    if receives { Right::Read } else { Right::Write }
}

/// Accepts the upgrade and immediately closes the socket with `close`. Returns `None` if too many such
/// sockets are open.
pub fn refuse(app: &App, upgrade: Upgrade, close: Close) -> Option<Response> {
    let place = CLOSING_REJECTED.try_acquire().ok()?;
    let (frame_bytes_max, budget) = (
        app.limits.request_bytes_max,
        Arc::clone(app.node.commands()),
    );
    let (on_upgrade, response) = upgrade.accept();
    accord_raft::spawn(async move {
        if let Some((stream, read)) = upgraded(on_upgrade).await {
            Wire::new(stream, read, frame_bytes_max, budget)
                .await
                .close(&close)
                .await;
        }
        drop(place);
    });
    Some(response)
}

/// The query parameters of a connect request.
#[derive(Debug)]
struct ConnectQuery {
    username: Username,
    resume: Resume,
    receive: bool,
}

impl ConnectQuery {
    fn parse(
        raw: Option<&str>,
        own: Option<&Username>,
        parse_name: NameParser,
    ) -> Result<ConnectQuery, Problem> {
        let query = Query::parse(raw)?;
        Ok(ConnectQuery {
            username: username(&query, own, parse_name)?,
            resume: Resume::of_query(&query)?,
            receive: query.flag("receive", true)?,
        })
    }
}

/// Parses the `username` parameter, which defaults to the caller's own name.
fn username(
    query: &Query,
    own: Option<&Username>,
    parse_name: NameParser,
) -> Result<Username, Problem> {
    Ok(match (query.text("username")?, own) {
        (None, Some(own)) => own.clone(),
        _ => parse_name(query.required("username")?)?,
    })
}

/// Waits for the upgrade. Returns the connection and any bytes read after the request, or `None` if the
/// client disconnected first.
///
/// This is a separate future so that no HTTP state lives as long as the socket. Hyper's upgraded connection
/// would keep its 8 KiB read buffer even when that buffer is empty.
async fn upgraded(on_upgrade: OnUpgrade) -> Option<(Stream, Vec<u8>)> {
    let upgraded = tokio::time::timeout(UPGRADE_TIMEOUT, on_upgrade).await;
    let Ok(parts) = upgraded.ok()?.ok()?.downcast::<TokioIo<Accepted>>() else {
        tracing::error!("an upgraded connection has an unexpected stream type");
        return None;
    };
    let stream = parts.io.into_inner().into_inner();
    Some((stream, parts.read_buf.to_vec()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queries() {
        let asked = ConnectQuery::parse(
            Some("username=100%%20me&after=7&receive=false"),
            None,
            |name| Username::parse(name),
        )
        .unwrap();
        assert_eq!(asked.username.as_str(), "100% me");
        assert_eq!(
            (asked.resume.after.map(|after| after.seq), asked.receive),
            (Some(7), false)
        );
        let long = format!("username={}", "x".repeat(65));
        for bad in [
            "",
            "username=",
            "username=a&after=x",
            "username=a&receive=no",
            &long,
        ] {
            assert!(
                ConnectQuery::parse(Some(bad), None, |name| Username::parse(name)).is_err(),
                "{bad}"
            );
        }
    }
}
