//! A connection to one channel with `changes`: a rich socket, a multiplexed socket or an event stream.

use std::time::Duration;

use serde_json::{Value, json};

use super::Target;
use super::requests::Failure;
use crate::client::access::Access;
use crate::client::events::Events;
use crate::client::socket::{ConnectError, ConnectOptions, Event, Socket, SocketError};
use crate::client::wire::ChannelRef;
use crate::history::changes::{Pos, Transport};
use crate::workload::context::{Context, NodeAddress};

pub const OPEN_WITHIN: Duration = Duration::from_secs(6);

pub struct Link {
    pub node: NodeAddress,
    pub via: Transport,
    /// The era and the head in `hello` or `joined`.
    pub era: String,
    pub head: Pos,
    stream: Stream,
}

/// The position after which a follower continues.
#[derive(Debug, Clone, Default)]
pub struct Cursor {
    pub pos: Pos,
    pub era: Option<String>,
    pub state: Option<StateRequest>,
}

/// A request for a snapshot of the channel's state, by where the subscription starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StateRequest {
    AtCursor,
    /// The cursor is not sent.
    AtHead,
}

enum Stream {
    Socket(Box<Socket>),
    Events(Box<Events>),
}

impl Link {
    /// Opens a connection and waits for its greeting. Without a cursor, the connection is for sending.
    pub async fn open(
        context: &Context,
        target: &Target,
        route: (NodeAddress, Transport),
        user: &str,
        cursor: Option<&Cursor>,
    ) -> Result<Self, Failure> {
        Self::open_as(
            context,
            &context.access,
            &target.channel,
            route,
            user,
            cursor,
        )
        .await
    }

    /// Like `open`, with other credentials and for any channel.
    pub async fn open_as(
        context: &Context,
        access: &Access,
        channel: &ChannelRef,
        (node, via): (NodeAddress, Transport),
        user: &str,
        cursor: Option<&Cursor>,
    ) -> Result<Self, Failure> {
        let opening = Box::pin(async {
            let stream = match via {
                Transport::EventStream => open_events(access, channel, node, user, cursor).await?,
                Transport::MultiplexedSocket => join(access, channel, node, user, cursor).await?,
                Transport::RichSocket | Transport::Rest => {
                    let query = cursor.map_or_else(|| "receive=false".to_owned(), Cursor::query);
                    let path =
                        format!("{}?username={user}&changes=true&{query}", channel.connect());
                    Stream::Socket(open_socket(access, node, &path).await?)
                }
            };
            let mut link = Self {
                node,
                via,
                era: String::new(),
                head: Pos::default(),
                stream,
            };
            link.read_greeting().await?;
            Ok(link)
        });
        tokio::time::timeout(OPEN_WITHIN, opening)
            .await
            .unwrap_or_else(|_| {
                context.shun(node.id);
                Err(Failure::LOST)
            })
    }

    pub async fn send(&mut self, frame: &Value) -> Result<(), Failure> {
        match &mut self.stream {
            Stream::Socket(socket) => socket.send_json(frame).await.map_err(|_| Failure::LOST),
            Stream::Events(_) => Err(violation("an event stream cannot send".to_owned())),
        }
    }

    /// The next frame, or the reason why the subscription has ended. Cancelling this ends an event stream.
    pub async fn next(&mut self) -> Result<Value, Failure> {
        let frame = self.next_raw().await?;
        if frame["type"] == "left" || (frame["type"] == "error" && frame["nonce"].is_null()) {
            return Err(failure(&frame));
        }
        Ok(frame)
    }

    /// Like `next`, but also returns `left` frames and errors without a nonce.
    pub async fn next_raw(&mut self) -> Result<Value, Failure> {
        match &mut self.stream {
            Stream::Socket(socket) => next_frame(socket).await,
            Stream::Events(events) => {
                let event = events.next().await.map_err(|_| Failure::LOST)?;
                let frame = event.frame.raw;
                if let Some(pos) = frame["pos"].as_str()
                    && frame["type"] != "hello"
                    && event.raw_id != Some(format!("{}:{pos}", self.era))
                {
                    return Err(violation(format!(
                        "the event {frame} has the id {:?}",
                        event.raw_id
                    )));
                }
                Ok(frame)
            }
        }
    }

    async fn read_greeting(&mut self) -> Result<(), Failure> {
        let mut frame = self.next().await?;
        if self.via == Transport::MultiplexedSocket {
            frame = self.next().await?;
        }
        let head = frame["pos"].as_str().and_then(|pos| pos.parse().ok());
        let (Some("hello" | "joined"), Some(era), Some(head)) =
            (frame["type"].as_str(), frame["era"].as_str(), head)
        else {
            return Err(violation(format!("the greeting is {frame}")));
        };
        (self.era, self.head) = (era.to_owned(), head);
        Ok(())
    }
}

impl Cursor {
    fn query(&self) -> String {
        let after = self.after().map(|pos| format!("after={pos}"));
        let era = self.era.as_ref().map(|era| format!("era={era}"));
        let state = self.state.map(|_| "state=true".to_owned());
        let parameters: Vec<String> = [after, era, state].into_iter().flatten().collect();
        parameters.join("&")
    }

    fn after(&self) -> Option<Pos> {
        (self.state != Some(StateRequest::AtHead)).then_some(self.pos)
    }
}

/// Classifies an `error` or `left` frame.
pub fn failure(frame: &Value) -> Failure {
    let status = frame["status"]
        .as_u64()
        .and_then(|status| u16::try_from(status).ok());
    Failure::of(status.unwrap_or_default(), frame)
}

/// A response that the contract does not allow. No caller expects its status.
pub fn violation(detail: String) -> Failure {
    Failure::Rejected {
        status: 0,
        problem: String::new(),
        detail,
    }
}

pub async fn open_socket(
    access: &Access,
    node: NodeAddress,
    path: &str,
) -> Result<Box<Socket>, Failure> {
    let headers = ConnectOptions::rich("").headers();
    match Socket::open(access, node.api, path, headers).await {
        Ok(socket) => Ok(Box::new(socket)),
        Err(ConnectError::Refused { status, body }) => Err(Failure::of(
            status,
            &serde_json::from_str(&body).unwrap_or_default(),
        )),
        Err(ConnectError::Connection(_)) => Err(Failure::LOST),
    }
}

async fn join(
    access: &Access,
    channel: &ChannelRef,
    node: NodeAddress,
    user: &str,
    cursor: Option<&Cursor>,
) -> Result<Stream, Failure> {
    let mut socket = open_socket(access, node, &format!("/api/connect?username={user}")).await?;
    let mut join = json!({"type": "join", "server": channel.server, "channel": channel.channel, "changes": true});
    if let Some(cursor) = cursor {
        if let Some(after) = cursor.after() {
            join["after"] = json!(after);
        }
        if cursor.state.is_some() {
            join["state"] = json!(true);
        }
        if let Some(era) = &cursor.era {
            join["era"] = json!(era);
        }
    }
    socket.send_json(&join).await.map_err(|_| Failure::LOST)?;
    Ok(Stream::Socket(socket))
}

/// Resumes with `Last-Event-ID` if the era is known, as `EventSource` does.
async fn open_events(
    access: &Access,
    channel: &ChannelRef,
    node: NodeAddress,
    user: &str,
    cursor: Option<&Cursor>,
) -> Result<Stream, Failure> {
    let start = Cursor {
        state: cursor.and_then(|cursor| cursor.state),
        ..Cursor::default()
    };
    let (path, query) = (channel.path(), start.query());
    let path = format!("{path}/events?username={user}&changes=true&{query}");
    let id = cursor.and_then(|it| Some(format!("{}:{}", it.era.as_ref()?, it.after()?)));
    let header = id.as_deref().map(|id| ("Last-Event-ID", id));
    match Events::open_with(access, node.api, &path, header.as_slice()).await {
        Ok(events) => Ok(Stream::Events(Box::new(events))),
        Err((0, _)) => Err(Failure::LOST),
        Err((status, line)) => Err(Failure::of(status, &json!({"detail": line}))),
    }
}

pub async fn next_frame(socket: &mut Socket) -> Result<Value, Failure> {
    loop {
        match socket.event().await {
            Ok(Event::Frame(frame)) => return Ok(frame.raw),
            Ok(Event::Closed(close)) => {
                return Err(match close.code {
                    Some(code @ 4000..) => {
                        Failure::of(code - 4000, &json!({"detail": close.reason}))
                    }
                    _ => Failure::LOST,
                });
            }
            Err(SocketError::Silent) => {}
            Err(error) => return Err(violation(error.to_string())),
        }
    }
}
