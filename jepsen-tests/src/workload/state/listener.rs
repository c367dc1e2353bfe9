//! A client that follows a channel's state over many connections to different nodes.
//!
//! It leaves at seeded times and stays away for a while, so most connections begin with a replay. It only records what
//! it receives: the checker applies the frames.

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::Arc;

use serde::Deserialize;
use serde_json::Value;

use super::Target;
use crate::history::changes::{Pos, Transport};
use crate::history::state::{Connection, Content, Event, Frame, Kind, Start, State, Versioned};
use crate::rng::Rng;
use crate::workload::changes::link::{Cursor, Link, StateRequest, violation};
use crate::workload::changes::requests::Failure;
use crate::workload::changes::{RETRY_PAUSE, between_ms, lock, pause};
use crate::workload::context::Context;
use crate::workload::{Client, Phase, load_ended, pause_over, run_done};

const TRANSPORTS: [Transport; 3] = [
    Transport::RichSocket,
    Transport::MultiplexedSocket,
    Transport::EventStream,
];
const STAY_MS: (u64, u64) = (300, 3_000);
const AWAY_MS: (u64, u64) = (100, 3_000);
/// After one connection in this many, the listener starts again instead of resuming.
const RESTART_EVERY: u64 = 5;

struct Listener {
    context: Arc<Context>,
    target: Arc<Target>,
    name: String,
    index: u32,
    rng: Rng,
    start: Start,
    cursor: Cursor,
}

/// A `state` frame.
#[derive(Deserialize)]
struct StateFrame {
    set: BTreeMap<String, Value>,
    deleted: Vec<String>,
    #[serde(default)]
    snapshot: bool,
    updated: Option<Pos>,
    #[serde(default)]
    versions: BTreeMap<String, Pos>,
}

pub(super) async fn run(client: Client, kind: Kind) {
    let mut phase = client.context.phase.clone();
    let target = loop {
        match client.context.state.channel(kind) {
            Some(target) => break target,
            None if *phase.borrow() == Phase::Done => return,
            None => pause(RETRY_PAUSE).await,
        }
    };
    let mut listener = Listener {
        context: client.context,
        target,
        name: client.name,
        index: client.index,
        rng: client.rng,
        start: Start::Empty,
        cursor: Cursor::default(),
    };
    listener.restart();
    while *phase.borrow() != Phase::Done {
        let before = listener.cursor.pos;
        let away = match Box::pin(listener.connect()).await {
            Ok(()) => between_ms(AWAY_MS, &mut listener.rng),
            Err(()) => RETRY_PAUSE,
        };
        if listener.is_sleeper()
            && listener.cursor.pos > before
            && *phase.borrow() == Phase::Running
        {
            tokio::select! {
                () = listener.target.wait_until_forgotten() => continue,
                () = run_done(&mut phase) => return,
            }
        }
        pause(RETRY_PAUSE).await;
        let _ =
            tokio::time::timeout(away.saturating_sub(RETRY_PAUSE), load_ended(&mut phase)).await;
        pause_over(&mut phase).await;
    }
}

impl Listener {
    /// Whether it always stays away until only a replacing snapshot can bring it up to date.
    fn is_sleeper(&self) -> bool {
        self.target.kind == Kind::Churn && self.index == 0
    }

    /// Chooses between a replay from position 0, and a snapshot with or without the messages after the cursor.
    fn restart(&mut self) {
        match self.rng.below(3) {
            0 => (self.start, self.cursor) = (Start::Empty, Cursor::default()),
            1 => self.ask_for_snapshot(StateRequest::AtCursor),
            _ => self.ask_for_snapshot(StateRequest::AtHead),
        }
    }

    fn ask_for_snapshot(&mut self, request: StateRequest) {
        (self.start, self.cursor.state) = (Start::Snapshot, Some(request));
    }

    /// Succeeds if the listener itself ended the connection.
    async fn connect(&mut self) -> Result<(), ()> {
        let (context, target) = (Arc::clone(&self.context), Arc::clone(&self.target));
        let route = (
            context.pick_node(&mut self.rng),
            *self.rng.pick(&TRANSPORTS),
        );
        let (access, cursor) = (&context.access, Some(&self.cursor));
        let opened = Link::open_as(&context, access, &target.channel, route, &self.name, cursor);
        let ended = match opened.await {
            Ok(link) => self.listen(link).await,
            Err(failure) => Err(failure),
        };
        match ended.as_ref().err() {
            Some(Failure::Transient { .. }) => {}
            Some(failure) => {
                if !(failure.status() == Some(410) && target.kind.has_retention()) {
                    let (name, cursor) = (&self.name, &self.cursor);
                    context.odd(format!("{name} on {route:?} at {cursor:?}: {failure:?}"));
                }
                self.ask_for_snapshot(StateRequest::AtHead);
            }
            None if !self.is_sleeper() && self.rng.below(RESTART_EVERY) == 0 => self.restart(),
            None => {}
        }
        ended.map_err(|_| ())
    }

    /// Records frames until the connection ends or the listener leaves. It stays once the load has ended.
    async fn listen(&mut self, mut link: Link) -> Result<(), Failure> {
        let stay = between_ms(STAY_MS, &mut self.rng);
        let (mut phase, mut loading) = (self.context.phase.clone(), self.context.phase.clone());
        let leave = async {
            pause(stay).await;
            pause_over(&mut loading).await;
            if *loading.borrow() != Phase::Running {
                pending::<()>().await;
            }
        };
        let mut connection = Connection {
            listener: self.index,
            node: link.node.id,
            via: link.via,
            start: self.start,
            frames: Vec::new(),
        };
        let ended = tokio::select! {
            biased;
            () = run_done(&mut phase) => Ok(()),
            failure = self.receive(&mut link, &mut connection.frames) => Err(failure),
            () = leave => Ok(()),
        };
        let event = Event::Connection(connection);
        self.target.record(&self.context, event);
        ended
    }

    async fn receive(&mut self, link: &mut Link, frames: &mut Vec<Frame>) -> Failure {
        loop {
            let raw = match link.next().await {
                Ok(raw) => raw,
                Err(failure) => return failure,
            };
            if let Some("presence" | "occupancy" | "agent_delta") = raw["type"].as_str() {
                continue;
            }
            let (Ok(pos), Some(content)) = (Pos::deserialize(&raw["pos"]), content(&raw)) else {
                return violation(format!("unexpected frame {raw}"));
            };
            let at = self.context.clock.now();
            frames.push(Frame { at, pos, content });
            self.start = Start::Resume;
            self.cursor = Cursor {
                pos,
                era: Some(link.era.clone()),
                state: None,
            };
            lock(&self.target.cursors).insert(self.index, pos);
        }
    }
}

fn content(raw: &Value) -> Option<Content> {
    match raw["type"].as_str()? {
        "message" => Some(Content::Message(raw["message"].as_str()?.to_owned())),
        "trimmed" => Some(Content::Trim),
        "state" => StateFrame::deserialize(raw).ok()?.content(),
        _ => None,
    }
}

impl StateFrame {
    fn content(self) -> Option<Content> {
        let Self { set, deleted, .. } = self;
        if !self.snapshot {
            return Some(Content::Change { set, deleted });
        }
        if !deleted.is_empty() || !set.keys().eq(self.versions.keys()) {
            return None;
        }
        let pairs = set.into_iter().zip(self.versions.into_values());
        let values = pairs.map(|((key, value), version)| (key, Versioned { value, version }));
        Some(Content::Snapshot(State {
            pos: self.updated?,
            values: values.collect(),
        }))
    }
}
