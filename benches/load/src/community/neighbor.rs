//! The loads of a neighbor: one more server, which overdoes one thing.

use std::rc::Rc;
use std::time::Duration;

use accord_jepsen::Rng;
use futures_util::{SinkExt, TryStreamExt};
use reqwest::Method;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::task::spawn_local;
use tokio_tungstenite::tungstenite::Message;

use super::browser::{Browser, Shared};
use super::crowd::{Command, Crowd};
use super::layout::Layout;
use super::model::{Action, Place, TYPING_EVERY, kind_of};
use super::site::{Line, Person, Socket};
use super::tally::Operation;
use super::text::{self, COMMAND};
use super::webhook::SLOW;
use super::{Error, pause};
use crate::http::Request;

/// The size of the community for which the shares and the sizes below hold. They shrink with a smaller one.
const FULL_COMMUNITY: usize = 10_000;
/// The most messages that one search request scans.
const ARCHIVE_MESSAGES: usize = 50_000;
/// Close to the limit of a channel's state.
const STATE_BYTES: usize = 7_000_000;
/// The members and the channels of each team in a reconnect storm.
pub const STORM_TEAM: (usize, usize) = (90, 30);
/// Half of a user's rate limit for messages.
const WRITES_PER_USER_AND_SECOND: f64 = 5.0;
const COMMANDS_PER_USER_AND_SECOND: f64 = 0.1;
/// More than one user can mark during a measurement, so that every mark advances.
const UNREAD_MESSAGES: usize = 1_000;
/// A line of 2 Mbit/s reads this much in each step.
const SLOW_STEP_BYTES: usize = 25_000;
const SLOW_STEP: Duration = Duration::from_millis(100);
const SLOW_BUFFER_BYTES: u32 = 128 << 10;
/// Longer than a user stays present after a disconnect.
const ABSENCE: Duration = Duration::from_secs(12);
/// Keeps a user who repeats a request within the rate limits.
const REPEAT_PAUSE: Duration = Duration::from_millis(60);
const FAILURE_PAUSE: Duration = Duration::from_millis(500);
const POLL_EVERY: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "snake_case")]
pub enum Neighbor {
    Posts,
    Downloads,
    Replays,
    Searches,
    Joins,
    Directory,
    Typing,
    Connections,
    // Last, because its unfinished jobs outlast its users.
    Agents,
}

impl Neighbor {
    pub fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    /// Returns the number of users who do this in a large server at its busiest.
    fn share(self) -> usize {
        match self {
            Self::Replays | Self::Searches => 3,
            Self::Downloads => 9,
            Self::Agents => 10,
            Self::Posts | Self::Directory => 20,
            Self::Typing => 30,
            Self::Joins => 180,
            Self::Connections => 500,
        }
    }

    /// Lays out the server of a neighbor at `times` its share, beside a community of this many users.
    pub fn layout(self, times: usize, community: usize) -> Layout {
        let scaled = |full: usize| (full * community).div_ceil(FULL_COMMUNITY);
        let users = scaled(self.share() * times);
        let bounded = |full: usize| scaled(full).min(full);
        let together = Layout::teams(users, users, 1);
        match self {
            Self::Posts => Layout::teams(users, 10, 1),
            Self::Downloads => together.filled(0, bounded(STATE_BYTES)),
            Self::Replays | Self::Searches => together.filled(bounded(ARCHIVE_MESSAGES), 0),
            Self::Joins => Layout::teams(users, STORM_TEAM.0, STORM_TEAM.1),
            Self::Directory => together.filled(UNREAD_MESSAGES, 0),
            Self::Agents => Layout::teams(users, 1, 1),
            Self::Typing => together,
            Self::Connections => Layout::teams(users, users, 0),
        }
    }

    /// Returns the commands that prepare the users for their load.
    pub fn preparation(self) -> &'static [Command] {
        match self {
            Self::Posts | Self::Agents | Self::Typing => &[Command::Connect],
            Self::Joins => &[Command::Connect, Command::Disconnect],
            Self::Downloads
            | Self::Replays
            | Self::Searches
            | Self::Directory
            | Self::Connections => &[],
        }
    }
}

/// Generates the load until the process ends.
pub async fn run(crowd: &Crowd, kind: Neighbor, mut rng: Rng) {
    let users = crowd.browsers.len() as f64;
    match kind {
        Neighbor::Posts => {
            let post =
                |it: &Rc<Browser>| it.act(0, Action::Post(text::stamped(text::now(), &mut rng)));
            crowd
                .in_turn(users * WRITES_PER_USER_AND_SECOND, post)
                .await;
        }
        Neighbor::Agents => {
            let ask = |it: &Rc<Browser>| {
                it.act(
                    0,
                    Action::Post(format!("{COMMAND}{SLOW} {}", rng.next_u64())),
                )
            };
            crowd
                .in_turn(users * COMMANDS_PER_USER_AND_SECOND, ask)
                .await;
        }
        Neighbor::Typing => {
            // The client drops the keystrokes between two announcements.
            let keystrokes = users * 10.0 / TYPING_EVERY.as_secs_f64();
            crowd
                .in_turn(keystrokes, |it| it.act(0, Action::Type))
                .await;
        }
        Neighbor::Joins => {
            while crowd.storm().await.is_ok() {
                crowd.disconnect();
                pause(ABSENCE).await;
            }
        }
        Neighbor::Downloads
        | Neighbor::Replays
        | Neighbor::Searches
        | Neighbor::Directory
        | Neighbor::Connections => {
            for browser in &crowd.browsers {
                let caller = Caller {
                    line: crowd.shared.line(&browser.person, 0),
                    person: browser.person.clone(),
                    shared: Rc::clone(&crowd.shared),
                    created: None,
                };
                spawn_local(caller.repeat(kind, Rng::new(rng.next_u64())));
            }
        }
    }
}

/// A program that repeats one request, without the client library.
struct Caller {
    person: Person,
    line: Line,
    shared: Rc<Shared>,
    /// The id of the last channel that it has created.
    created: Option<String>,
}

impl Caller {
    async fn repeat(mut self, kind: Neighbor, mut rng: Rng) {
        let interval = match kind {
            Neighbor::Connections => POLL_EVERY,
            Neighbor::Directory => Duration::from_secs_f64(1.0 / WRITES_PER_USER_AND_SECOND),
            _ => REPEAT_PAUSE,
        };
        pause(interval.mul_f64(rng.below(1_000) as f64 / 1_000.0)).await;
        // Users start at different rounds, so that they do not all make the same kind of request at once.
        for round in u64::from(self.person.number % 20).. {
            let began = text::now();
            let (operation, result) = Box::pin(self.call(kind, round)).await;
            let took = text::now().saturating_sub(began);
            match &result {
                Ok(()) => self.shared.tally.borrow_mut().record(operation, took),
                Err(error) => self
                    .shared
                    .tally
                    .borrow_mut()
                    .count_error(operation, &error.to_string()),
            }
            let least = if result.is_ok() {
                Duration::ZERO
            } else {
                FAILURE_PAUSE
            };
            pause(interval.saturating_sub(took).max(least)).await;
        }
    }

    async fn call(&mut self, kind: Neighbor, round: u64) -> (Operation, Result<(), Error>) {
        let (operation, request) = match kind {
            Neighbor::Downloads => return (Operation::Download, self.download().await),
            Neighbor::Replays => return (Operation::Join, self.replay().await),
            Neighbor::Searches => {
                let target = format!("{}/search?q=absent{round}", self.place().path());
                (Operation::Search, Request::get(target))
            }
            Neighbor::Directory => return self.write_directory(round).await,
            _ => (Operation::Readiness, Request::get("/readyz".to_owned())),
        };
        (operation, self.request(request).await.map(drop))
    }

    /// Of 20 writes, one creates a channel, nine add or remove one of its members, and ten advance a read mark.
    async fn write_directory(&mut self, round: u64) -> (Operation, Result<(), Error>) {
        let Place { server, .. } = self.place();
        if round % 2 == 1 {
            let target = format!("{}/read", self.place().path());
            let request = Request::new(Method::PUT, target, Some(json!({ "seq": round })));
            return (Operation::Mark, self.request(request).await.map(drop));
        }
        if let Some(created) = self.created.as_ref().filter(|_| !round.is_multiple_of(20)) {
            let method = if round % 4 == 2 {
                Method::PUT
            } else {
                Method::DELETE
            };
            let target = format!(
                "/api/servers/{server}/channels/{created}/members/guest-{}",
                self.person.name
            );
            return (
                Operation::Membership,
                self.request(Request::new(method, target, None))
                    .await
                    .map(drop),
            );
        }
        let body = json!({ "name": format!("{}-{round}", self.person.name), "private": true });
        let request = Request::new(
            Method::POST,
            format!("/api/servers/{server}/channels"),
            Some(body),
        );
        let result = self.request(request).await.and_then(|body| {
            let channel: Value = serde_json::from_slice(&body)?;
            self.created = channel["id"].as_str().map(str::to_owned);
            Ok(())
        });
        (Operation::Creation, result)
    }

    async fn request(&self, request: Request) -> Result<Vec<u8>, Error> {
        self.shared.tally.borrow_mut().count_request();
        let response = self.line.request(&request).await;
        Ok(response.map_err(|failure| failure.label())?.body)
    }

    /// Reads the channel's state over a slow line.
    async fn download(&self) -> Result<(), Error> {
        let mut socket = self
            .line
            .open_narrow("/api/connect", SLOW_BUFFER_BYTES)
            .await?;
        self.next_frame(&mut socket).await?;
        self.join(&mut socket, json!({ "state": true })).await?;
        // The WebSocket library would read the snapshot at full speed, because it is one message.
        loop {
            match self.read_slowly(socket.get_mut()).await?.as_str() {
                "state" => return Ok(()),
                kind @ ("error" | "left") => return Err(kind.into()),
                _ => {}
            }
        }
    }

    /// Reads the WebSocket frames of one message (RFC 6455, section 5.2), and returns its type.
    async fn read_slowly(&self, stream: &mut (impl AsyncRead + Unpin)) -> Result<String, Error> {
        const FINAL: u8 = 0x80;
        const CONTROL: u8 = 0x08;
        let (mut buffer, mut kind) = (vec![0; SLOW_STEP_BYTES], None);
        loop {
            let flags = stream.read_u8().await?;
            let mut left = match stream.read_u8().await? {
                126 => usize::from(stream.read_u16().await?),
                127 => usize::try_from(stream.read_u64().await?)?,
                length => usize::from(length),
            };
            while left > 0 {
                let part = &mut buffer[..left.min(SLOW_STEP_BYTES)];
                left -= stream.read_exact(part).await?;
                if flags & CONTROL == 0 {
                    let kind = kind
                        .get_or_insert_with(|| kind_of(&String::from_utf8_lossy(part)).to_owned());
                    self.shared.tally.borrow_mut().count_frame(kind, part.len());
                }
                pause(SLOW_STEP.mul_f64(part.len() as f64 / SLOW_STEP_BYTES as f64)).await;
            }
            if flags & (FINAL | CONTROL) == FINAL {
                return Ok(kind.unwrap_or_default());
            }
        }
    }

    /// Reads the channel from its first message to its head.
    async fn replay(&self) -> Result<(), Error> {
        let mut socket = self.line.open("/api/connect").await?;
        self.join(&mut socket, json!({ "after": 0, "changes": true }))
            .await?;
        let (mut head, mut received) = (None, 0);
        while head != Some(received) {
            let frame = self.next_frame(&mut socket).await?;
            let text = frame.to_text()?;
            match kind_of(text) {
                "joined" => head = serde_json::from_str::<Value>(text)?["seq"].as_u64(),
                "message" => received += 1,
                kind @ ("error" | "left") => return Err(kind.into()),
                _ => {}
            }
        }
        Ok(())
    }

    async fn join(&self, socket: &mut Socket, mut frame: Value) -> Result<(), Error> {
        let Place { server, channel } = self.place();
        (frame["type"], frame["server"], frame["channel"]) =
            (json!("join"), json!(server), json!(channel));
        Ok(socket.send(Message::text(frame.to_string())).await?)
    }

    async fn next_frame(&self, socket: &mut Socket) -> Result<Message, Error> {
        let frame = socket.try_next().await?.ok_or("closed")?;
        self.shared
            .tally
            .borrow_mut()
            .count_frame(kind_of(frame.to_text()?), frame.len());
        Ok(frame)
    }

    fn place(&self) -> &Place {
        &self.person.channels[0]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_neighbor_scales_with_the_community() {
        let storm = Neighbor::Joins.layout(10, 10_000);
        assert_eq!((storm.users, storm.channels.len()), (1_800, 600));
        let small = Neighbor::Searches.layout(10, 100);
        assert_eq!((small.users, small.channels[0].messages), (1, 500));
        assert_eq!(
            Neighbor::Downloads.layout(10, 20_000).channels[0].state_bytes,
            STATE_BYTES
        );
    }
}
