//! `/api/servers/{server}/channels/{channel}/events`: streams a channel as server-sent events, for clients
//! without WebSockets.
//!
//! The data of each event is a frame of a rich socket. A message's event id is its seq, and the id of `hello`
//! is the starting cursor. With changes, these ids and those of changes are `ERA:POS`. Other events have no
//! id. A browser therefore resumes correctly with
//! `Last-Event-ID`, even if it has not received a message yet.
//!
//! A browser reconnects automatically, but stops permanently after any status other than 200 (HTML standard,
//! 9.2.3). Transient errors are therefore reported in a stream that ends immediately ([`retry_stream`]).
//!
//! Invariants:
//! - A connection has a cursor on the channel's tail and no queue.
//! - The next chunk is built only after the previous one is written, so a slow reader delays only itself. The
//!   listener closes a connection that stops reading.
//! - Each stream holds a permit of the pool `event_streams`.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use accord_raft::Channel;
use accord_raft::ChannelEra;
use accord_raft::machine::Pos;
use accord_raft::pause;
use axum::Extension;
use axum::body::Body;
use axum::extract::RawQuery;
use axum::extract::State;
use axum::http::HeaderMap;
use axum::http::HeaderName;
use axum::http::HeaderValue;
use axum::http::header;
use axum::response::Response;
use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::StreamExt as _;
use futures_util::stream;
use tokio::sync::watch;
use uuid::Uuid;

use super::extract;
use super::reads;
use super::replay;
use crate::access::Caller;
use crate::access::Permit;
use crate::access::rights::Scope;
use crate::config::rights::Right;
use crate::delivery::CatchUp;
use crate::delivery::Page;
use crate::delivery::ReadResult;
use crate::delivery::Replayed;
use crate::delivery::Subscription;
use crate::delivery::consume_page;
use crate::delivery::signals::SignalWindow;
use crate::net::stall::Client;
use crate::net::stall::HalfCloseGuard;
use crate::ops::app::App;
use crate::ops::subscribe::Subscribed;
use crate::ops::subscribe::subscribe;
use crate::parse::query::Query;
use crate::protocol::era;
use crate::protocol::frames;
use crate::protocol::path::ChannelIds;
use crate::protocol::problem::Kind;
use crate::protocol::problem::Problem;
use crate::protocol::problem::Subject;
use crate::protocol::resume::Resume;

/// The maximum size of a response chunk, unless a single event is larger.
const CHUNK_BYTES_MAX: usize = 32 << 10;
/// The idle time after which a keepalive comment is sent. It is shorter than common proxy timeouts.
const KEEP_ALIVE: Duration = Duration::from_secs(15);
/// The reconnection delay that browsers are asked to use.
const RETRY_MS: u32 = 1_000;

/// Handles `GET …/events?after=&era=`. `Last-Event-ID` overrides `after`, because a reconnecting browser
/// repeats its original query.
pub async fn stream(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    Extension(scope): Extension<Scope>,
    ids: ChannelIds,
    headers: HeaderMap,
    Extension(client): Extension<Arc<Client>>,
    RawQuery(query): RawQuery,
) -> Result<Response, Problem> {
    let query = Query::parse(query.as_deref())?;
    let mut resume = Resume::of_query(&query)?;
    extract::apply_last_event_id(&headers, &mut resume)?;
    let reader = reads::reader(&query, Some(&caller));
    app.check_accepts_streams()?;
    let of_read = |error| Problem::of_read(error, Subject::Channel);
    let channel = app.node.channel(ids.server, ids.channel).await;
    let channel = channel.map_err(of_read)?;
    let share = caller.share(scope);
    if !query.flag("follow", true)? {
        return replay::page(&app, share, &channel, &resume, &query, reader.as_deref()).await;
    }
    let permit = Permit::new(&app.access, caller, None, scope, Some(Right::Read)).await?;
    let slot = app.pools.event_streams.try_take(share, 1).ok_or_else(|| {
        let detail = "This node has reached its limit of event streams. Try another node.";
        Problem::new(Kind::OVERLOADED, detail)
    })?;
    let Subscribed {
        mut subscription,
        head,
        era,
    } = subscribe(&app, &channel, &resume, reader.as_deref()).await?;
    let mut out = EventQueue {
        era: resume.has_changes.then_some(era),
        ..EventQueue::default()
    };
    let session = Uuid::now_v7();
    let hello = frames::hello(head, era, app.node.id(), session);
    out.begin(&hello, subscription.cursor().pos);
    for said in app.hub.with_events(&mut subscription) {
        out.event(&said, None);
    }
    let mut events = Events {
        must_close: app.close_signals.subscribe(),
        app,
        channel,
        permit,
        subscription,
        catch_up: CatchUp::default(),
        signals: SignalWindow::of_event_stream(session),
        out,
        has_ended: false,
        _slot: slot,
        _listening: client.abort_on_half_close(),
    };
    // Read the first page now, while an HTTP status can still report that retention has removed it.
    events.first_page().await?;
    let chunks = stream::unfold(events, |mut events| async {
        let chunk = events.next_chunk().await?;
        Some((Ok::<_, std::convert::Infallible>(chunk), events))
    });
    let mut response = respond(Body::from_stream(chunks.boxed()));
    era::add_header(&mut response, era);
    Ok(response)
}

/// Whether `path` is the route of [`stream()`].
pub fn is_stream(path: &str) -> bool {
    // Check the parent segment too, because a user can be named "events".
    path.strip_suffix("/events")
        .is_some_and(|path| path.rsplit('/').nth(1) == Some("channels"))
}

/// Returns a stream that reports a transient problem and ends, which makes a browser reconnect.
pub fn retry_stream(problem: &Problem) -> Response {
    let mut out = EventQueue::default();
    out.retry();
    out.event(&frames::error(None, problem), None);
    respond(Body::from(out.take().unwrap_or_default()))
}

fn respond(body: Body) -> Response {
    let mut response = Response::new(body);
    let headers = response.headers_mut();
    for (name, value) in [
        (header::CONTENT_TYPE, "text/event-stream"),
        // Proxies must not cache the stream, or buffer it for compression.
        (header::CACHE_CONTROL, "no-store, no-transform"),
        // By default, nginx buffers until a page is full or the stream ends.
        (HeaderName::from_static("x-accel-buffering"), "no"),
    ] {
        headers.insert(name, HeaderValue::from_static(value));
    }
    response
}

/// One client's stream.
struct Events {
    app: Arc<App>,
    channel: Arc<Channel>,
    permit: Permit,
    subscription: Subscription,
    catch_up: CatchUp,
    signals: SignalWindow,
    out: EventQueue,
    has_ended: bool,
    must_close: watch::Receiver<bool>,
    _slot: accord_raft::Permit,
    _listening: HalfCloseGuard,
}

impl Events {
    /// Reads the first messages, from history if the cursor is behind the tail.
    async fn first_page(&mut self) -> Result<(), Problem> {
        if self.read() != ReadResult::Behind {
            return Ok(());
        }
        let of_read = |error| Problem::of_read(error, Subject::Channel);
        self.start_page_read();
        let page = self.catch_up.page().await.map_err(of_read)?;
        self.apply_page(*page)
    }

    /// Waits for events and returns the next chunk, or `None` when the stream has ended.
    async fn next_chunk(&mut self) -> Option<Bytes> {
        // The HTTP server polls for the next chunk only after it has written the previous one.
        if self.out.is_empty() {
            self.catch_up.take_memory();
        }
        // Check here too, because a busy channel never reaches the `select!` below.
        if self.permit.due().now_or_never().is_some() {
            self.review();
        }
        let mut must_close = self.must_close.clone();
        self.has_ended |= *must_close.borrow();
        while self.out.is_empty() && !self.has_ended {
            self.events();
            if !self.catch_up.is_reading() {
                match self.read() {
                    ReadResult::Behind => self.start_page_read(),
                    ReadResult::Advanced(to) if to.precedes(self.subscription.head()) => {}
                    ReadResult::Advanced(_) | ReadResult::CaughtUp => self.read_signals(),
                }
            }
            if !self.out.is_empty() {
                break;
            }
            let mut received = Vec::new();
            tokio::select! {
                biased;
                _ = must_close.wait_for(|must| *must) => self.has_ended = true,
                () = self.permit.due() => self.review(),
                page = self.catch_up.page() => self.handle_page_result(page),
                () = self.subscription.changed(&mut received) => {}
                () = pause(KEEP_ALIVE) => self.out.comment(),
            }
            for event in received {
                self.out.event(&event, None);
            }
        }
        self.out.take()
    }

    /// Rechecks the permit, and ends the stream if the client has lost access.
    fn review(&mut self) {
        match self.permit.review(&self.app.access) {
            Ok(None) => {}
            Ok(Some(in_ms)) => self.out.event(&frames::expiring(in_ms), None),
            Err(refusal) => {
                let problem = Problem::from(refusal).audited(
                    &self.app.access,
                    &self.permit,
                    "close",
                    self.permit.scope(),
                );
                self.out.event(&frames::error(None, &problem), None);
                self.has_ended = true;
            }
        }
    }

    /// Queues the pending ephemeral events.
    fn events(&mut self) {
        let mut events = Vec::new();
        self.subscription.read_events(&mut events);
        for event in events {
            self.out.event(&event, None);
        }
    }

    fn read_signals(&mut self) {
        let mut signals = Vec::new();
        self.subscription
            .read_signals(|| &mut self.signals, &mut signals);
        for signal in signals {
            self.out.event(&signal, None);
        }
    }

    /// Queues the messages that are available in the tail.
    fn read(&mut self) -> ReadResult {
        self.subscription.read_with(CHUNK_BYTES_MAX, |pos, frame| {
            self.out.event(&frame, Some(pos))
        })
    }

    fn start_page_read(&mut self) {
        let share = self.permit.share(self.channel.server);
        self.catch_up
            .request_page(&self.app.history, &self.subscription, share);
    }

    fn handle_page_result(&mut self, page: Page) {
        let problem = match page {
            Ok(page) => match self.apply_page(*page) {
                Ok(()) => return,
                Err(problem) => problem,
            },
            Err(error) => Problem::of_read(error, Subject::Channel)
                .with_diagnosis(&self.app.node, Some(Uuid::from_bytes(self.channel.id))),
        };
        self.out.event(&frames::error(None, &problem), None);
        self.has_ended = true;
    }

    fn apply_page(&mut self, page: Replayed) -> Result<(), Problem> {
        consume_page(&mut self.subscription, page, |pos, frame| {
            self.out.event(&frame, Some(pos))
        })?;
        Ok(())
    }
}

/// A queue of encoded server-sent events.
#[derive(Debug, Default)]
struct EventQueue {
    events: VecDeque<Bytes>,
    /// The prefix of event ids, on a stream with changes.
    era: Option<ChannelEra>,
}

impl EventQueue {
    fn begin(&mut self, hello: &Bytes, after: Pos) {
        self.retry();
        self.event(hello, Some(after));
    }

    fn retry(&mut self) {
        self.events
            .push_back(format!("retry: {RETRY_MS}\n\n").into());
    }

    /// Queues a frame as an event. Frames are single-line JSON, so one `data` field is enough.
    fn event(&mut self, frame: &Bytes, pos: Option<Pos>) {
        let mut event = Vec::with_capacity(frame.len() + 32);
        if let Some(pos) = pos {
            let era = self.era.map(|era| format!("{era}:")).unwrap_or_default();
            event.extend_from_slice(format!("id: {era}{pos}\n").as_bytes());
        }
        event.extend_from_slice(b"data: ");
        event.extend_from_slice(frame);
        event.extend_from_slice(b"\n\n");
        self.events.push_back(event.into());
    }

    fn comment(&mut self) {
        self.events.push_back(Bytes::from_static(b":\n\n"));
    }

    fn is_empty(&self) -> bool {
        self.events.is_empty()
    }

    /// Removes the next chunk: at least one event, and otherwise at most `CHUNK_BYTES_MAX` bytes. Returns
    /// `None` if the queue is empty.
    fn take(&mut self) -> Option<Bytes> {
        let mut chunk = Vec::new();
        while let Some(event) = self.events.front() {
            if !chunk.is_empty() && chunk.len() + event.len() > CHUNK_BYTES_MAX {
                break;
            }
            chunk.extend_from_slice(event);
            self.events.pop_front();
        }
        (!chunk.is_empty()).then(|| chunk.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden() {
        let mut out = EventQueue::default();
        out.begin(&Bytes::from("{\"type\":\"hello\"}"), Pos::of(6));
        out.event(&Bytes::from("{\"type\":\"typing\"}"), None);
        out.event(&Bytes::from("{\"a\":1}"), Some(Pos::of(7)));
        out.event(&Bytes::from("{\"b\":2}"), Some(Pos::of(8)));
        out.comment();
        let text = out.take().unwrap();
        assert_eq!(
            std::str::from_utf8(&text).unwrap(),
            "retry: 1000\n\nid: 6\ndata: {\"type\":\"hello\"}\n\ndata: {\"type\":\"typing\"}\n\n\
             id: 7\ndata: {\"a\":1}\n\nid: 8\ndata: {\"b\":2}\n\n:\n\n"
        );
        assert!(out.is_empty() && out.take().is_none());
    }

    #[test]
    fn pieces_are_bounded_but_never_empty() {
        let mut out = EventQueue::default();
        let large = Bytes::from(vec![b'x'; CHUNK_BYTES_MAX]);
        out.event(&large, Some(Pos::of(1)));
        out.event(&large, Some(Pos::of(2)));
        assert!(out.take().unwrap().starts_with(b"id: 1\n"));
        assert!(out.take().unwrap().starts_with(b"id: 2\n"));
        assert!(out.take().is_none());
    }
}
