//! The model user: the requests and frames of a chat page that uses the JavaScript client. No I/O.
//!
//! `tests/community` replays transcripts of the real client, and requires the same output at the same times. The
//! model differs after failures: it repeats joins, lists and what a closed socket left unanswered, and nothing else.

mod channel;
mod frames;
mod marks;
mod requests;

use std::time::Duration;

use accord_jepsen::Rng;
use reqwest::Method;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::tally::Operation;
use crate::http::Request;
use channel::{Channel, Phase};
pub use frames::kind_of;
use marks::Marks;
use requests::{Pending, Purpose};

/// The client pings after this much silence.
const PING_AFTER: Duration = Duration::from_millis(2_500);
/// The same, while it waits for the response to a frame.
const PING_AFTER_SEND: Duration = Duration::from_secs(1);
/// The client gives up a socket if `hello` or a `pong` takes this long.
const SILENCE_MAX: Duration = Duration::from_secs(5);
const READINESS_EVERY: Duration = Duration::from_secs(10);
pub const TYPING_EVERY: Duration = Duration::from_secs(2);
const BACKOFF_FIRST: Duration = Duration::from_millis(250);
const BACKOFF_MAX: Duration = Duration::from_secs(15);

/// A version of the JavaScript client.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "snake_case")]
pub enum Client {
    /// The client of 4c2ba67, which uses HTTP for read marks and readiness
    Released,
    /// The client in clients/js, which uses the socket for them if the node supports that
    Current,
}

/// The ids of a channel.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Place {
    pub server: String,
    pub channel: String,
}

impl Place {
    pub fn path(&self) -> String {
        format!("/api/servers/{}/channels/{}", self.server, self.channel)
    }
}

/// Something that a user does in one channel.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    /// Subscribes without history.
    Open,
    /// Puts the channel on the screen, where its messages are marked as read. A closed one is opened with history.
    Show,
    Leave,
    Type,
    Post(String),
    /// Edits the user's last post.
    Edit(String),
    LoadOlder,
    Search(String),
    SetMember(bool),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Output {
    Frame(String),
    /// Its result goes to [`User::on_response`], with this id.
    Request(u64, Request),
    /// An operation has succeeded. It began at this time.
    Done(Operation, Duration),
    Failed(Operation, String),
    LostSubscription,
    /// A post of this user has this `seq` in the channel at this position. It began at this time.
    Posted(usize, u64, Duration),
    /// The node does not respond, so the socket must be closed.
    GiveUp,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Link {
    Down,
    Dialing,
    Idle,
    /// The user has sent a frame since the node's last one.
    Awaiting,
    Probing,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum List {
    Missing,
    RetryAt(Duration),
    Loaded,
}

/// A post or an edit without a response.
#[derive(Debug)]
struct Write {
    channel: usize,
    nonce: String,
    frame: String,
    operation: Operation,
    since: Duration,
}

#[derive(Debug)]
pub struct User {
    name: String,
    client: Client,
    rng: Rng,
    link: Link,
    /// The time of the next ping, or of giving up.
    silent_at: Option<Duration>,
    readiness_at: Option<Duration>,
    /// Whether the current socket carries read marks.
    has_read_frames: bool,
    /// Whether a `hello` has told the client the user's name.
    knows_name: bool,
    /// The time of the first attempt to connect, until the user is ready.
    starting_since: Option<Duration>,
    list: List,
    /// Failures in a row of the list.
    list_failures: u32,
    channels: Vec<Channel>,
    shown: Option<usize>,
    writes: Vec<Write>,
    /// The arguments of agent commands without a reply, and their times.
    commands: Vec<(String, Duration)>,
    marks: Marks,
    requests: Vec<Pending>,
    next_request: u64,
    outputs: Vec<Output>,
}

impl User {
    pub fn new(name: String, places: Vec<Place>, client: Client, mut rng: Rng) -> Self {
        Self {
            name,
            client,
            link: Link::Down,
            silent_at: None,
            readiness_at: None,
            has_read_frames: false,
            knows_name: false,
            starting_since: None,
            list: List::Missing,
            list_failures: 0,
            channels: places.into_iter().map(Channel::new).collect(),
            shown: None,
            writes: Vec::new(),
            commands: Vec::new(),
            marks: Marks::new(format!("{:028x}", rng.next_u64())),
            rng,
            requests: Vec::new(),
            next_request: 0,
            outputs: Vec::new(),
        }
    }

    pub fn outputs(&mut self) -> impl Iterator<Item = Output> {
        self.outputs.drain(..)
    }

    /// Begins a connection, and returns the path and query of its socket.
    pub fn dial(&mut self, now: Duration) -> String {
        self.link = Link::Dialing;
        self.silent_at = Some(now + SILENCE_MAX);
        self.starting_since.get_or_insert(now);
        let options = match self.client {
            Client::Released => "",
            Client::Current => "&joined_heads=false&heartbeats=true",
        };
        match self.knows_name {
            true => format!("/api/connect?username={}&me=true{options}", self.name),
            false => format!("/api/connect?me=true{options}"),
        }
    }

    /// Notes the end of the socket. It has a cause unless the user has closed it.
    pub fn on_close(&mut self, cause: Option<String>) {
        for channel in &mut self.channels {
            if cause.is_some() && channel.is_joined() {
                self.outputs.push(Output::LostSubscription);
            }
            if channel.phase != Phase::Closed {
                channel.phase = Phase::Offline;
            }
        }
        match cause {
            Some(cause) => self.fail(Operation::Connect, cause),
            None => self.starting_since = None,
        }
        (self.link, self.list) = (Link::Down, List::Missing);
        (self.silent_at, self.readiness_at) = (None, None);
        self.requests.retain(Pending::outlives_socket);
        self.marks.on_close();
    }

    pub fn act(&mut self, now: Duration, index: usize, action: Action) {
        match action {
            Action::Open => self.open(now, index, false),
            Action::Show => {
                self.shown = Some(index);
                self.open(now, index, true);
                self.mark_shown(now, index);
            }
            Action::Leave => self.leave(now, index),
            Action::Type => self.announce_typing(now, index),
            Action::Post(text) => self.post(now, index, &text),
            Action::Edit(text) => {
                if let Some(seq) = self.channels[index].last_post {
                    let frame = json!({ "type": "edit", "seq": seq, "message": text });
                    self.write(now, index, Operation::Edit, frame);
                }
            }
            Action::LoadOlder => self.load_older(now, index),
            Action::Search(word) => {
                let target = self.read_target(index, &format!("search?q={word}&limit=50"));
                self.request(now, Purpose::Other(Operation::Search), Request::get(target));
            }
            Action::SetMember(is_member) => {
                let target = format!(
                    "{}/members/{}",
                    self.channels[index].place.path(),
                    self.name
                );
                let method = if is_member {
                    Method::PUT
                } else {
                    Method::DELETE
                };
                let purpose = Purpose::Other(Operation::Membership);
                self.request(now, purpose, Request::new(method, target, None));
            }
        }
    }

    /// Returns when [`User::on_time`] has something to do.
    pub fn wake_at(&self) -> Option<Duration> {
        let list = match self.list {
            List::RetryAt(time) => Some(time),
            List::Missing | List::Loaded => None,
        };
        let own = [
            self.silent_at,
            self.readiness_at,
            list,
            self.marks.wake_at(),
        ];
        let joins = self.channels.iter().map(Channel::retry_at);
        own.into_iter().chain(joins).flatten().min()
    }

    pub fn on_time(&mut self, now: Duration) {
        if self.readiness_at.take_if(|time| *time <= now).is_some() {
            self.request(now, Purpose::Readiness, Request::get("/readyz".to_owned()));
        }
        if self.silent_at.take_if(|time| *time <= now).is_some() {
            match self.link {
                Link::Idle | Link::Awaiting => self.probe(now),
                Link::Dialing | Link::Probing => self.outputs.push(Output::GiveUp),
                Link::Down => {}
            }
        }
        if matches!(self.list, List::RetryAt(time) if time <= now) {
            self.load_list(now);
        }
        for index in 0..self.channels.len() {
            if self.channels[index]
                .retry_at()
                .is_some_and(|time| time <= now)
            {
                self.join(now, index);
            }
        }
        self.send_marks(now);
    }

    /// Returns whether the user has the list of channels, and has caught up in each open one.
    pub fn is_ready(&self) -> bool {
        let is_current = |channel: &Channel| matches!(channel.phase, Phase::Closed | Phase::Live);
        self.list == List::Loaded && self.channels.iter().all(is_current)
    }

    pub fn shown(&self) -> Option<usize> {
        self.shown
    }

    pub fn is_member(&self, index: usize) -> bool {
        self.channels[index].read_seq.is_some()
    }

    /// Returns the operations in progress, and the times at which they began.
    pub fn unfinished(&self) -> impl Iterator<Item = (Operation, Duration)> {
        let start = self.starting_since.map(|since| (Operation::Start, since));
        let joins = self.channels.iter().filter_map(Channel::joining_since);
        let writes = self
            .writes
            .iter()
            .map(|write| (write.operation, write.since));
        let commands = self
            .commands
            .iter()
            .map(|(_, since)| (Operation::Agent, *since));
        let requests = self.requests.iter().map(|it| (it.operation(), it.since));
        let joins = joins.map(|since| (Operation::Join, since));
        writes
            .chain(start)
            .chain(joins)
            .chain(commands)
            .chain(requests)
    }

    /// Returns the position of each live channel, and the `seq` that must arrive next.
    pub fn expected(&self) -> impl Iterator<Item = (usize, u64)> {
        let channels = self.channels.iter().enumerate();
        channels.filter_map(|(index, it)| (it.phase == Phase::Live).then_some((index, it.seq + 1)))
    }

    /// Returns a random delay, whose limit doubles with each failure.
    pub fn backoff(&mut self, failures: u32) -> Duration {
        let limit = BACKOFF_FIRST.saturating_mul(2_u32.saturating_pow(failures));
        limit
            .min(BACKOFF_MAX)
            .mul_f64(self.rng.below(1_000) as f64 / 1_000.0)
    }

    fn is_connected(&self) -> bool {
        !matches!(self.link, Link::Down | Link::Dialing)
    }

    fn probe(&mut self, now: Duration) {
        self.outputs
            .push(Output::Frame(r#"{"type":"ping"}"#.to_owned()));
        self.link = Link::Probing;
        self.silent_at = Some(now + SILENCE_MAX);
    }

    fn send(&mut self, now: Duration, frame: String) {
        self.outputs.push(Output::Frame(frame));
        if self.link == Link::Idle {
            self.link = Link::Awaiting;
            self.silent_at = Some(now + PING_AFTER_SEND);
        }
    }

    /// Completes a frame with a channel's id.
    fn addressed(&self, index: usize, mut frame: Value) -> String {
        frame["channel"] = self.channels[index].place.channel.as_str().into();
        frame.to_string()
    }

    fn nonce(&mut self) -> String {
        format!(
            "{:016x}{:012x}",
            self.rng.next_u64(),
            self.rng.next_u64() >> 16
        )
    }

    fn fail(&mut self, operation: Operation, cause: String) {
        self.outputs.push(Output::Failed(operation, cause));
    }

    fn check_started(&mut self) {
        if let Some(since) = self.starting_since
            && self.is_ready()
        {
            self.starting_since = None;
            self.outputs.push(Output::Done(Operation::Start, since));
        }
    }
}
