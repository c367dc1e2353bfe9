//! Serves one socket with one task and no unbounded queue.
//!
//! Each loop iteration handles the input, gathers the output and writes it in one flush. The output consists
//! of responses in send order, messages in channel order, and events.
//!
//! - When the unacknowledged sends reach their limit or memory is low, the session stops reading. TCP
//!   backpressure then blocks the client.
//! - When the client stops reading, the session gathers no output and its cursor does not advance.
//! - When no output is pending, the session sleeps and fan-out tasks write messages directly
//!   ([`Channels::delegate`]).
//!
//! Invariants: sends are submitted in arrival order, and a message is sent only if it directly follows the
//! cursor.

use crate::delivery::Outlet;
use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use futures_util::future::Either;
use tokio::time::Instant;

use super::channels::Channels;
use super::channels::Out;
use super::liveness::Check;
use super::liveness::Liveness;
use super::sender::Sender;
use super::wire::FLUSH_TIMEOUT;
use super::wire::Fault;
use super::wire::Incoming;
use super::wire::Wire;
use crate::delivery::Connection;
use crate::delivery::encode::Framing;
use crate::delivery::websocket::FLUSH_BYTES_MAX;
use crate::ops::app::OpenGuard;
use crate::ops::app::Phase;
use crate::ops::app::SocketSlot;
use crate::protocol::close::Close;
use crate::protocol::frames;
use crate::protocol::request::FrameError;
use crate::protocol::request::Request;

/// A flush gets `FLUSH_TIMEOUT` for each `FLUSH_BYTES_MAX`, up to this many times: 16 minutes for the largest frames.
const FLUSH_PARTS_MAX: u32 = 32;
/// The maximum time that a closing socket waits for the responses to its pending sends.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(1_000);

/// The state of one socket's task.
pub struct Session<C> {
    /// This field and `channels` are boxed so that the socket's task fits in 2 KiB. The allocator's next size
    /// class is a quarter larger.
    sender: Box<Sender>,
    channels: Box<C>,
    out: Out,
    /// Whether the connection needs a flush even if `out` is empty.
    must_flush: bool,
    liveness: Liveness,
    /// A pending close and its deadline. The session stops reading, and closes when all sends have their
    /// responses or the deadline passes.
    finish: Option<Box<(Close, Instant)>>,
    _slot: SocketSlot,
    _open: OpenGuard,
}

/// The reason why the loop ended.
#[derive(Debug)]
enum End {
    /// The client started the closing handshake.
    Closed,
    /// The connection was lost.
    Gone,
    Close(Close),
}

impl From<Fault> for End {
    fn from(fault: Fault) -> End {
        Option::from(fault).map_or(End::Gone, End::Close)
    }
}

/// An event that wakes the loop.
enum Event<Change> {
    Stopping,
    DrainTimeout,
    Review,
    Channels(Change),
    Incoming(Result<Incoming, Fault>),
    Timer,
}

impl<C: Channels> Session<C> {
    /// Creates a session that sends `out` first when it runs.
    pub fn new(sender: Sender, channels: C, out: Out, slot: SocketSlot) -> Session<C> {
        Session {
            out,
            // TLS may still hold the end of the 101 response.
            must_flush: true,
            liveness: Liveness::new(Instant::now()),
            finish: None,
            _slot: slot,
            _open: sender.app.open.enter(),
            sender: Box::new(sender),
            channels: Box::new(channels),
        }
    }

    pub fn seat(&mut self, outlet: &Arc<Outlet>) {
        self.channels.seat(&self.sender.app, outlet);
    }

    /// Wraps a connection in a WebSocket. `read` holds the bytes already read from it. The frame limit
    /// exceeds the message limit, so a slightly oversized message gets an error instead of closing the
    /// socket.
    pub fn wire(
        &self,
        io: Connection,
        read: Vec<u8>,
    ) -> impl Future<Output = Wire<Connection>> + use<C> {
        let budget = Arc::clone(self.sender.app.node.commands());
        Wire::new(io, read, self.sender.app.limits.request_bytes_max, budget)
    }

    /// Serves the socket until it closes. Call this once. It borrows its arguments, because a future stores
    /// an owned argument twice.
    pub async fn run(&mut self, wire: &mut Wire<Connection>) {
        self.sender.app.counters.sockets_opened.one();
        let end = match self.serve(wire).await {
            Ok(never) => match never {},
            Err(end) => end,
        };
        match end {
            End::Closed => wire.closed().await,
            End::Gone => {}
            End::Close(close) => wire.close(&close).await,
        }
    }

    async fn serve(&mut self, wire: &mut Wire<Connection>) -> Result<Infallible, End> {
        let mut must_close = self.sender.app.close_signals.subscribe();
        // Register the waiter once, not in each iteration. A dropped sender also means that the process is
        // exiting.
        let stopping = must_close.wait_for(|must| *must).map(drop);
        let mut stopping = pin!(stopping.fuse());
        let mut timer = pin!(tokio::time::sleep_until(self.liveness.due()));
        loop {
            if self.sender.start_signal_ping() {
                self.must_flush = true;
                wire.ping().await?;
            }
            let more = self.channels.gather(&mut self.sender, &mut self.out);
            self.write(wire).await?;
            if let Some((close, by)) = self.finish.as_deref()
                && (self.channels.has_no_pending_sends() || Instant::now() >= *by)
            {
                return Err(End::Close(close.clone()));
            }
            let reading = self.is_reading();
            if !more {
                self.channels.delegate();
            }
            let event = {
                // Pin these futures here and borrow them. A future that is moved into another is stored
                // twice, and every idle socket would pay for that.
                let changed = pin!(self.channels.changed(&mut self.out));
                let late = pin!(async {
                    match self.finish.as_deref() {
                        Some((_, by)) => tokio::time::sleep_until(*by).await,
                        None => std::future::pending().await,
                    }
                });
                let event = pin!(async {
                    tokio::select! {
                        biased;
                        () = &mut stopping, if self.finish.is_none() => Event::Stopping,
                        () = late => Event::DrainTimeout,
                        () = self.sender.permit.due() => Event::Review,
                        change = changed => Event::Channels(change),
                        incoming = wire.recv(), if reading => Event::Incoming(incoming),
                        () = &mut timer => Event::Timer,
                    }
                });
                // Do not block if more output is ready.
                match more {
                    true => event.now_or_never(),
                    false => Some(event.await),
                }
            };
            // End the delegation, because handling the event may need to write and block.
            self.must_flush |= self.channels.undelegate();
            match event {
                Some(Event::Stopping) => self.finish(match self.sender.app.phase() {
                    Phase::Running => Close::DRAINING,
                    Phase::Draining | Phase::Closing => Close::GOING_AWAY,
                }),
                Some(Event::Review) => self.review()?,
                Some(Event::Channels(change)) => {
                    let applied = self.channels.apply(&mut self.sender, change, &mut self.out);
                    applied.map_err(End::Close)?;
                }
                Some(Event::DrainTimeout) | None => {}
                Some(Event::Incoming(incoming)) => {
                    self.liveness.record_activity(Instant::now());
                    self.take(wire, incoming?).await?;
                }
                Some(Event::Timer) => {
                    self.check(wire).await?;
                    timer.as_mut().reset(self.liveness.due());
                }
            }
            // Handle all frames that have already arrived in the same iteration.
            let mut has_received = false;
            while !self.must_flush && self.is_reading() {
                match wire.try_recv() {
                    Some(incoming) => self.take(wire, incoming?).await?,
                    None => break,
                }
                has_received = true;
            }
            // Read the clock once for all of them.
            if has_received {
                self.liveness.record_activity(Instant::now());
            }
            self.channels.drain(&mut self.sender, &mut self.out);
            if self.sender.is_rate_limited {
                self.finish(Close::TOO_FAST);
            }
        }
    }

    fn finish(&mut self, close: Close) {
        self.finish
            .get_or_insert(Box::new((close, Instant::now() + DRAIN_TIMEOUT)));
    }

    /// Rechecks the permit. A socket that has lost access closes immediately, so that it receives no more
    /// messages.
    fn review(&mut self) -> Result<(), End> {
        let sender = &mut *self.sender;
        let warning = sender
            .permit
            .review(&sender.app.access)
            .map_err(|refusal| {
                End::Close(
                    sender
                        .refuse("close", sender.permit.scope(), refusal)
                        .close(),
                )
            })?;
        self.out.extend(
            warning
                .filter(|_| self.channels.is_rich())
                .map(frames::expiring),
        );
        self.channels.review(sender, &mut self.out);
        Ok(())
    }

    async fn renew(&mut self, nonce: Option<String>, token: String) {
        let sender = &mut *self.sender;
        match sender.permit.renew(&sender.app.access, &token).await {
            Ok(until_ms) => {
                sender.count_idle_frame();
                self.out.push(frames::authenticated(until_ms));
                self.channels.review(sender, &mut self.out);
            }
            Err(refusal) => {
                let problem = sender.refuse("auth", sender.permit.scope(), refusal);
                self.channels.refuse(sender, nonce, problem, &mut self.out);
            }
        }
    }

    fn is_reading(&self) -> bool {
        self.finish.is_none()
            && !self.sender.is_rate_limited
            && self.channels.can_read_frame(&self.sender.app)
    }

    async fn write(&mut self, wire: &mut Wire<Connection>) -> Result<(), End> {
        if self.out.is_empty() && !self.must_flush {
            return Ok(());
        }
        self.must_flush = false;
        // Run at least once, because data buffered outside `out` also needs a flush.
        let mut from = 0;
        loop {
            let to = flush_end(&self.out, from);
            let mut flushed = pin!(match is_buffered(C::FRAMING, &self.out[from..to]) {
                true => Either::Left(wire.send_all(&self.out[from..to])),
                false => Either::Right(wire.send_all_unbuffered(&self.out[from..to])),
            });
            // The kernel usually accepts the data immediately, which avoids creating a timer.
            let result = match flushed.as_mut().now_or_never() {
                Some(result) => Some(result),
                None => {
                    // Charge the blocked output to its share of the memory. If that is used up, close the slow
                    // reader.
                    let bytes = self.out[from..to].iter().map(Bytes::len).sum();
                    let memory = match self.channels.page_memory() {
                        Some(page) if page.amount() >= bytes => {
                            // The page itself is gone, and only its frames remain.
                            page.force_resize(self.out.iter().map(Bytes::len).sum());
                            Some(None)
                        }
                        _ => {
                            let share = self.sender.permit.share(self.channels.server());
                            self.sender
                                .app
                                .node
                                .responses()
                                .try_take(share, bytes)
                                .map(|it| Some(Box::new(it)))
                        }
                    };
                    match memory {
                        Some(_memory) => {
                            // Box the future to keep it out of the loop's state, which every idle socket
                            // stores.
                            let flushed = tokio::time::timeout(flush_timeout(bytes), flushed);
                            Box::pin(flushed).await.ok()
                        }
                        None => None,
                    }
                }
            };
            match result {
                Some(result) => result?,
                None => {
                    self.sender.app.counters.slow_readers.one();
                    return Err(End::Close(Close::SLOW_READER));
                }
            }
            from = to;
            if from == self.out.len() {
                break;
            }
        }
        self.channels.flushed(&mut self.out);
        Ok(())
    }

    async fn take(&mut self, wire: &mut Wire<Connection>, incoming: Incoming) -> Result<(), End> {
        match incoming {
            Incoming::Text(text) => {
                if let Some(renewal) = self.handle_text(text.as_str()) {
                    renewal.await;
                }
                Ok(())
            }
            Incoming::Binary => {
                self.out
                    .push(self.sender.error(None, None, FrameError::Binary.into()));
                self.write(wire).await?;
                Err(End::Close(Close::BINARY))
            }
            Incoming::PingOrPong => {
                // The pong is already buffered. Flush it before reading on, so that a client cannot pile up
                // pongs by not reading.
                self.must_flush = true;
                self.sender.count_ping_or_pong();
                Ok(())
            }
            Incoming::Closed => Err(End::Closed),
        }
    }

    /// Handles a text frame. Only token renewal is asynchronous; its future is boxed to keep it out of the
    /// loop's state, which every idle socket stores.
    fn handle_text(&mut self, text: &str) -> Option<BoxFuture<'_, ()>> {
        let (frame, before) = (self.channels.parse(text), self.out.len());
        match frame.request {
            Ok(Request::Auth { token }) => {
                self.must_flush = true;
                return Some(self.renew(frame.nonce, token).boxed());
            }
            Ok(Request::Ping) => {
                self.sender.count_idle_frame();
                self.out.push(frames::pong());
            }
            Ok(Request::Readiness) => {
                self.sender.count_idle_frame();
                let is_ready = self.sender.app.ready().is_ok();
                self.out.push(frames::readiness(is_ready));
            }
            _ => self.channels.take(&mut self.sender, frame, &mut self.out),
        }
        // Flush immediate responses before reading more, so that they cannot accumulate.
        self.must_flush |= self.out.len() > before;
        None
    }

    async fn check(&mut self, wire: &mut Wire<Connection>) -> Result<(), End> {
        match self.liveness.check(Instant::now()) {
            Check::Alive => Ok(()),
            Check::Ping => {
                self.must_flush = true;
                Ok(wire.ping().await?)
            }
            Check::TimedOut => {
                self.sender.app.counters.silent_sockets.one();
                Err(End::Close(Close::SILENT))
            }
        }
    }
}

/// Returns the end index of the flush that starts at `from`. A flush has at least one frame, and otherwise at
/// most `FLUSH_BYTES_MAX` bytes.
fn flush_end(frames: &[Bytes], from: usize) -> usize {
    let mut bytes = 0;
    for (index, frame) in frames.iter().enumerate().skip(from) {
        bytes += frame.len();
        if bytes > FLUSH_BYTES_MAX && index > from {
            return index;
        }
    }
    frames.len()
}

/// Whether a flush uses the socket's own buffer, which never shrinks. One streamed message can be 1 MiB long.
fn is_buffered(framing: Framing, flush: &[Bytes]) -> bool {
    let is_large = flush
        .first()
        .is_some_and(|frame| frame.len() > FLUSH_BYTES_MAX);
    matches!(framing, Framing::Bare) && !is_large
}

fn flush_timeout(bytes: usize) -> Duration {
    let parts = u32::try_from(bytes.div_ceil(FLUSH_BYTES_MAX)).unwrap_or(u32::MAX);
    FLUSH_TIMEOUT.saturating_mul(parts.clamp(1, FLUSH_PARTS_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::delivery::Connection;
    use crate::delivery::Outlet;
    use crate::socket::single::Single;
    use proptest::prelude::*;

    /// Most bytes of the task of a socket: with tokio's part of a task, which is less than 128, 2 KiB.
    const IDLE_BYTES_MAX: usize = 1_920;
    /// The limit for a socket's state outside its task.
    const BOXED_BYTES_MAX: usize = 680;

    fn size_of_future<F>(
        _: impl FnOnce(&'static mut Session<Single>, &'static mut Wire<Connection>) -> F,
    ) -> usize {
        size_of::<F>()
    }

    #[test]
    fn an_idle_socket_is_small() {
        let run = size_of_future(|session, wire| session.run(wire));
        let bytes = run + size_of::<Session<Single>>() + size_of::<Wire<Connection>>();
        assert!(
            bytes <= IDLE_BYTES_MAX,
            "{bytes} bytes, {run} of them the loop"
        );
        let apart = size_of::<Sender>() + size_of::<Single>() + size_of::<Outlet>();
        assert!(apart <= BOXED_BYTES_MAX, "{apart} bytes beside the task");
    }

    #[test]
    fn a_large_frame_gets_more_time_and_leaves_no_buffer() {
        let [usual, large] = [FLUSH_BYTES_MAX, 32 * FLUSH_BYTES_MAX];
        assert!(is_buffered(Framing::Bare, &[vec![0; usual].into()]));
        assert!(!is_buffered(Framing::Bare, &[vec![0; large].into()]));
        let timeouts = [0, usual, large].map(flush_timeout);
        assert_eq!(timeouts, [1, 1, 32].map(|parts| FLUSH_TIMEOUT * parts));
    }

    proptest! {
        #[test]
        fn flushes_take_everything_in_order_and_are_bounded(
            sizes in prop::collection::vec(0..50_000_usize, 0..20),
        ) {
            let frames: Vec<Bytes> = sizes.iter().map(|size| vec![0; *size].into()).collect();
            let mut from = 0;
            while from < frames.len() {
                let to = flush_end(&frames, from);
                prop_assert!(to > from);
                let bytes: usize = sizes[from..to].iter().sum();
                prop_assert!(bytes <= FLUSH_BYTES_MAX || to == from + 1);
                from = to;
            }
            prop_assert_eq!(from, frames.len());
        }
    }
}
