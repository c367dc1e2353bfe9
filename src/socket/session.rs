//! The life of one socket: one task, one loop, no queue that can grow.
//!
//! Each turn of the loop takes what has come, gathers what is to go out (answers in the order of
//! sends, messages in the order of the channel, events) and writes it in one flush. While as many
//! sends are unanswered as may be, or as the node has memory for, nothing is read: the client's TCP
//! connection fills up and it waits. While the client does not read, nothing is gathered: its cursor
//! stays where it is. While nothing is owed the loop sleeps, and messages are written past it
//! ([`Channels::delegate`]).
//!
//! Invariants: sends are submitted in the order in which they came; a message goes out only if it
//! follows the cursor.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use futures_util::future::Either;
use tokio::io::AsyncRead;
use tokio::io::AsyncWrite;
use tokio::time::Instant;

use super::channels::Channels;
use super::channels::Out;
use super::liveness::Check;
use super::liveness::Liveness;
use super::sender::Sender;
use super::wire::Fault;
use super::wire::Incoming;
use super::wire::Wire;
use crate::delivery::encode::Framing;
use crate::delivery::websocket::FLUSH_BYTES_MAX;
use crate::ops::app::OpenGuard;
use crate::ops::app::Phase;
use crate::ops::app::Slot;
use crate::protocol::close::Close;
use crate::protocol::frames;
use crate::protocol::request::FrameError;
use crate::protocol::request::Request;

/// How long a flush may take before the client counts as not reading: about a kilobyte a second is put up with.
const FLUSH_MAX: Duration = Duration::from_secs(30);
/// How long a socket that is to end waits for the answers to what it has sent.
const FINISH_MAX: Duration = Duration::from_millis(1_000);

/// See the module.
pub struct Session<C> {
    /// These two are apart: without them the task of a socket fits 2 KiB, and the next size is a quarter more.
    sender: Box<Sender>,
    pub channels: Box<C>,
    out: Out,
    /// The connection has something to write that is not in `out`.
    must_flush: bool,
    liveness: Liveness,
    /// Nothing more is read; it ends so when all sends are answered, or at that time.
    finish: Option<Box<(Close, Instant)>>,
    _slot: Slot,
    _open: OpenGuard,
}

/// Why the loop ended.
#[derive(Debug)]
enum End {
    /// The client began to close.
    Closed,
    /// The connection is no more.
    Gone,
    Close(Close),
}

impl From<Fault> for End {
    fn from(fault: Fault) -> End {
        Option::from(fault).map_or(End::Gone, End::Close)
    }
}

/// What woke the loop.
enum Event<Change> {
    Stopping,
    Late,
    Review,
    Channels(Change),
    Incoming(Result<Incoming, Fault>),
    Timer,
}

impl<C: Channels> Session<C> {
    /// A session that has yet to run. It begins by sending `out`.
    pub fn new(sender: Sender, channels: C, out: Out, slot: Slot) -> Session<C> {
        Session {
            out,
            must_flush: false,
            liveness: Liveness::new(Instant::now()),
            finish: None,
            _slot: slot,
            _open: sender.app.open.enter(),
            sender: Box::new(sender),
            channels: Box::new(channels),
        }
    }

    /// The socket over a connection of which `read` is read already. Its frames may be longer than message
    /// bodies, so that a message that is a little too long gets an error and not the end of its socket.
    pub fn wire<S>(&self, io: S, read: Vec<u8>) -> impl Future<Output = Wire<S>> + use<S, C>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let budget = Arc::clone(self.sender.app.node.commands());
        Wire::new(io, read, self.sender.app.limits.request_bytes_max, budget)
    }

    /// Serves the socket until its end, to be called once. It borrows: what is handed to a future by
    /// value takes up its size twice there.
    pub async fn run<S: AsyncRead + AsyncWrite + Unpin>(&mut self, wire: &mut Wire<S>) {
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

    async fn serve<S>(&mut self, wire: &mut Wire<S>) -> Result<Infallible, End>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let mut phase = self.sender.app.phase.clone();
        // Registered once, not at each turn. If the sender has gone the process is ending too.
        let stopping = phase.wait_for(|phase| *phase >= Phase::Closing).map(drop);
        let mut stopping = pin!(stopping.fuse());
        let mut timer = pin!(tokio::time::sleep_until(self.liveness.due()));
        loop {
            let more = self.channels.gather(&self.sender.app, &mut self.out);
            self.write(wire).await?;
            if let Some((close, by)) = self.finish.as_deref()
                && (self.channels.is_answered() || Instant::now() >= *by)
            {
                return Err(End::Close(close.clone()));
            }
            let reading = self.is_reading();
            if !more {
                self.channels.delegate();
            }
            let event = {
                // Pinned here and lent from here on: a future that is moved into another one takes up its
                // size twice, and all of this is kept for every idle socket.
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
                        () = late => Event::Late,
                        () = self.sender.permit.due() => Event::Review,
                        change = changed => Event::Channels(change),
                        incoming = wire.recv(), if reading => Event::Incoming(incoming),
                        () = &mut timer => Event::Timer,
                    }
                });
                // With more to send there is nothing to wait for.
                match more {
                    true => event.now_or_never(),
                    false => Some(event.await),
                }
            };
            // What comes now may have to write, and to wait for it.
            self.must_flush |= self.channels.take_back();
            match event {
                Some(Event::Stopping) => self.finish(Close::GOING_AWAY),
                Some(Event::Review) => self.review()?,
                Some(Event::Channels(change)) => {
                    let applied = self.channels.apply(&mut self.sender, change, &mut self.out);
                    applied.map_err(End::Close)?;
                }
                Some(Event::Late) | None => {}
                Some(Event::Incoming(incoming)) => self.take(wire, incoming?).await?,
                Some(Event::Timer) => {
                    self.check(wire).await?;
                    timer.as_mut().reset(self.liveness.due());
                }
            }
            // Whatever else is there already goes into the same turn.
            while !self.must_flush && self.is_reading() {
                match wire.try_recv() {
                    Some(incoming) => self.take(wire, incoming?).await?,
                    None => break,
                }
            }
            self.channels.drain(&mut self.sender, &mut self.out);
            if self.sender.is_too_fast {
                self.finish(Close::TOO_FAST);
            }
        }
    }

    fn finish(&mut self, close: Close) {
        self.finish
            .get_or_insert(Box::new((close, Instant::now() + FINISH_MAX)));
    }

    /// Ends a socket that is no longer allowed, at once: it must get no more messages.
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
            && !self.sender.is_too_fast
            && self.channels.may_send(&self.sender.app)
    }

    async fn write<S>(&mut self, wire: &mut Wire<S>) -> Result<(), End>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        if self.out.is_empty() && !self.must_flush {
            return Ok(());
        }
        self.must_flush = false;
        // Once at least: what is not in `out` needs a flush, too.
        let mut from = 0;
        loop {
            let to = flush_end(&self.out, from);
            let mut flushed = pin!(match C::FRAMING {
                Framing::Bare => Either::Left(wire.send_all(&self.out[from..to])),
                Framing::Named => Either::Right(wire.send_all_unbuffered(&self.out[from..to])),
            });
            // Most often the kernel takes it at once, and no clock is needed.
            let result = match flushed.as_mut().now_or_never() {
                Some(result) => Some(result),
                None => {
                    // What is not read takes memory, of which there may be none for those who do not read.
                    let bytes = self.out[from..to].iter().map(Bytes::len).sum();
                    match self.sender.app.answers.try_hold(bytes) {
                        Some(_memory) => {
                            // Beside the loop, which each idle socket has in memory.
                            let flushed = tokio::time::timeout(FLUSH_MAX, flushed);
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

    async fn take<S>(&mut self, wire: &mut Wire<S>, incoming: Incoming) -> Result<(), End>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        self.liveness.heard(Instant::now());
        match incoming {
            Incoming::Text(text) => {
                if let Some(renewal) = self.take_text(text.as_str()) {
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
            Incoming::Sign => {
                // A ping is answered already, and a client that does not read must not send more of them.
                self.must_flush = true;
                self.sender.count_idle_frame();
                Ok(())
            }
            Incoming::Closed => Err(End::Closed),
        }
    }

    /// Only a new token has to be waited for: beside the loop, which each idle socket has in memory.
    fn take_text(&mut self, text: &str) -> Option<BoxFuture<'_, ()>> {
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
            _ => self.channels.take(&mut self.sender, frame, &mut self.out),
        }
        // What is answered at once is written before more is read, so that it cannot pile up.
        self.must_flush |= self.out.len() > before;
        None
    }

    async fn check<S>(&mut self, wire: &mut Wire<S>) -> Result<(), End>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        match self.liveness.check(Instant::now()) {
            Check::Fine => Ok(()),
            Check::Ping => {
                self.must_flush = true;
                Ok(wire.ping().await?)
            }
            Check::Silent => {
                self.sender.app.counters.silent_sockets.one();
                Err(End::Close(Close::SILENT))
            }
        }
    }
}

/// Where to end the flush that begins at `from`: at least one frame, then up to the bound.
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::delivery::Connection;
    use crate::delivery::Outlet;
    use crate::socket::single::Single;
    use proptest::prelude::*;

    /// Most bytes of the task of a socket: with tokio's part of a task, which is less than 128, 2 KiB.
    const IDLE_BYTES_MAX: usize = 1_920;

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
        assert!(apart <= IDLE_BYTES_MAX / 3, "{apart} bytes beside the task");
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
