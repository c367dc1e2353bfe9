//! The write side of a socket, shared between its session (the task that owns the socket) and fan-out tasks.
//!
//! A session with no pending output delegates its connection and lends its cursors. A fan-out task then
//! writes new messages directly to the socket and advances the cursor. This is a quarter cheaper than waking
//! each session. A multiplexed socket gets its ephemeral events and heartbeats in the same way. The session
//! reclaims the cursor before it reads the channel itself.
//!
//! Invariants:
//! - The bytes of different frames are never interleaved.
//! - A direct write starts right after the cursor, and the reclaimed cursor includes that write.
//! - The session is woken for any message that cannot be written directly.

use super::events::EventsRead;
use super::websocket::encode_frames;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::MutexGuard;
use std::task::Context;
use std::task::Poll;
use std::task::Waker;
use std::task::ready;

use accord_raft::machine::Pos;
use bytes::Buf as _;
use bytes::Bytes;
use tokio::io::AsyncRead;
use tokio::io::AsyncWrite;
use tokio::io::ReadBuf;
use uuid::Uuid;

use super::cursors::Cursor;
use super::cursors::Cursors;
use super::encode::Framing;
use super::lock;
use crate::delivery::shared_stream::SharedStream;
use crate::delivery::shared_stream::would_block;

/// A write with events is a copy for one socket. The session sends more events or messages than this itself, because it
/// charges a slow reader for their memory.
const COPIED_BYTES_MAX: usize = 2 << 10;
/// The size of an empty WebSocket ping. A page does not see it, so it does not replace a heartbeat.
const PING_BYTES: usize = 2;

/// A socket's connection and the state that coordinates its writers.
#[derive(Debug)]
pub struct Outlet {
    /// `None` only in a placeholder for a socket whose upgrade is incomplete.
    stream: Option<SharedStream>,
    framing: Framing,
    state: Mutex<WriteState>,
}

#[derive(Debug, Default)]
struct WriteState {
    cursors: Cursors,
    /// Whether fan-out tasks may write the messages after the lent cursors.
    is_delegated: bool,
    /// The unsent remainder of a partial direct write. It must be sent before any other bytes.
    unsent: Bytes,
    /// Whether the session's last write was partial.
    has_partial_write: bool,
    /// Whether the socket has asked for changes, and so for signals, in any channel.
    has_changes: bool,
    /// Whether anything was written since the last [`Outlet::write_if_silent`].
    has_written: bool,
    /// The node's readiness, until the session has taken it.
    readiness: Option<bool>,
    /// Whether the session has a pending wakeup.
    needs_wakeup: bool,
    session: Option<Waker>,
}

/// Statistics of one call to [`deliver`].
#[derive(Debug, Default)]
pub struct DeliveryStats {
    /// The number of sockets processed, including those that needed no write.
    pub sockets: usize,
    pub bytes: usize,
    /// The number of messages written, summed over all sockets.
    pub messages: u64,
    /// The largest number of messages written to a single socket.
    pub messages_max: u64,
    /// The lowest new position among the cursors that advanced.
    pub reached: Option<Pos>,
}

/// A source of one channel's messages in wire format.
pub trait MessageSource {
    fn channel(&self) -> Uuid;

    /// Returns the bytes that follow `cursor` and the new cursor, or `None` if the session must send those
    /// messages itself.
    fn after(&mut self, cursor: Cursor, framing: Framing) -> Option<(Bytes, Cursor)>;
}

impl Outlet {
    pub fn new(stream: Option<SharedStream>, framing: Framing) -> Arc<Outlet> {
        Arc::new(Outlet {
            stream,
            framing,
            state: Mutex::default(),
        })
    }

    pub fn framing(&self) -> Framing {
        self.framing
    }

    pub fn cursors<T>(&self, with: impl FnOnce(&mut Cursors) -> T) -> T {
        with(&mut self.state().cursors)
    }

    /// Allows direct writes after the lent cursors. The session must have no pending output.
    pub fn delegate(&self) {
        self.state().is_delegated = true;
    }

    /// Stops direct writes. Returns true if a partial direct write still needs to be flushed.
    pub fn undelegate(&self) -> bool {
        self.state().is_delegated = false;
        self.needs_flush()
    }

    pub(super) fn enable_changes(&self) {
        self.state().has_changes = true;
    }

    pub(super) fn has_changes(&self) -> bool {
        self.state().has_changes
    }

    /// Marks a channel as due and wakes the session.
    pub fn wake(&self, channel: Uuid) {
        self.state().wake_session(channel);
    }

    /// Returns true if part of an earlier write has not reached the kernel.
    fn needs_flush(&self) -> bool {
        !self.state().unsent.is_empty() || self.stream().needs_flush()
    }

    /// Waits until the session is woken. This method is cancel safe.
    pub async fn news(&self) {
        poll_fn(|context| {
            let mut state = self.state();
            if std::mem::take(&mut state.needs_wakeup) {
                return Poll::Ready(());
            }
            let known = state.session.as_ref();
            if !known.is_some_and(|known| known.will_wake(context.waker())) {
                state.session = Some(context.waker().clone());
            }
            Poll::Pending
        })
        .await;
    }

    /// Writes the messages after the cursor, and wakes the session for anything that is left to do. Returns the
    /// cursor before and after the write and the size of the messages, or `None` if nothing was written.
    fn write_directly(&self, news: &mut impl MessageSource) -> Option<(Cursor, Cursor, usize)> {
        let (channel, mut state) = (news.channel(), self.state());
        let lent = state.cursors.lent(channel).filter(|_| state.is_free());
        let found = lent.and_then(|lent| Some((lent, news.after(lent, self.framing)?)));
        let found = found.filter(|(_, (bytes, _))| {
            bytes.len() <= COPIED_BYTES_MAX || !state.has_events(channel)
        });
        let Some((cursor, (mut bytes, upto))) = found else {
            state.wake_session(channel);
            return None;
        };
        // Events are read after the messages and sent before them, so that `typing` never follows its message.
        let has_events = state.prepend_events(channel, &mut bytes);
        let size = bytes.len();
        if size == 0 {
            return None;
        }
        let (sent, is_complete) = self.try_write(&mut state, &bytes);
        if !is_complete {
            state.wake_session(channel);
        }
        // Messages can be read again, but events cannot.
        (sent > 0 || has_events).then(|| {
            state.cursors.lend(channel, upto);
            state.unsent = bytes.split_off(sent);
            (cursor, upto, size)
        })
    }

    /// Writes encoded frames if the socket is idle, and nothing else was written since the last call.
    pub fn write_if_silent(&self, bytes: &Bytes) {
        let mut state = self.state();
        if std::mem::take(&mut state.has_written) || !state.is_free() {
            return;
        }
        let (sent, is_complete) = self.try_write(&mut state, bytes);
        if !is_complete {
            state.unsent = bytes.slice(sent..);
            state.wake();
        }
    }

    /// Asks the session to send the node's readiness. A socket with pending sends is never idle, but needs it too.
    pub fn report_readiness(&self, is_ready: bool) {
        let mut state = self.state();
        state.readiness = Some(is_ready);
        state.wake();
    }

    pub fn take_readiness(&self) -> Option<bool> {
        self.state().readiness.take()
    }

    /// Whether the socket has been sent the message `seq` of a channel, or has joined after it.
    pub fn has_sent(&self, channel: Uuid, seq: u64) -> bool {
        let lent = self.state().cursors.lent(channel);
        lent.is_some_and(|cursor| cursor.pos.seq >= seq)
    }

    /// Returns the number of bytes accepted, and whether all have reached the kernel.
    fn try_write(&self, state: &mut WriteState, bytes: &[u8]) -> (usize, bool) {
        state.has_written = true;
        // Count an error as zero bytes sent. The session determines whether the socket is full or closed.
        let sent = self.stream().try_write(bytes).unwrap_or(0);
        (sent, sent == bytes.len() && !self.stream().needs_flush())
    }

    fn stream(&self) -> &SharedStream {
        let stream = self.stream.as_ref();
        stream.expect("a placeholder is replaced before its session runs")
    }

    fn state(&self) -> MutexGuard<'_, WriteState> {
        lock(&self.state)
    }

    /// Writes the remainder of a partial direct write.
    fn write_unsent(&self, state: &mut WriteState) -> io::Result<()> {
        while !state.unsent.is_empty() {
            let written = self.stream().try_write(&state.unsent)?;
            state.unsent.advance(written);
        }
        // An empty remainder still holds its frame's memory.
        state.unsent = Bytes::new();
        Ok(())
    }
}

/// Writes the messages after each outlet's cursor, or wakes its session if that is not possible. Stops once
/// `bytes_max` is reached.
pub fn deliver(
    outlets: &[Arc<Outlet>],
    news: &mut impl MessageSource,
    bytes_max: usize,
) -> DeliveryStats {
    let mut delivered = DeliveryStats::default();
    for outlet in outlets {
        if delivered.bytes >= bytes_max {
            break;
        }
        delivered.sockets += 1;
        if let Some((from, Cursor { pos: upto, .. }, bytes)) = outlet.write_directly(news) {
            let messages = upto.seq - from.pos.seq;
            delivered.bytes += bytes;
            delivered.messages += messages;
            delivered.messages_max = delivered.messages_max.max(messages);
            delivered.reached = Some(delivered.reached.map_or(upto, |least| least.min(upto)));
        }
    }
    delivered
}

impl WriteState {
    fn is_free(&self) -> bool {
        self.is_delegated && self.unsent.is_empty() && !self.has_partial_write
    }

    fn has_events(&mut self, channel: Uuid) -> bool {
        self.cursors
            .events(channel)
            .is_some_and(|it| !it.is_empty())
    }

    /// Puts a channel's pending events before `bytes`. Returns true if there were any.
    fn prepend_events(&mut self, channel: Uuid, bytes: &mut Bytes) -> bool {
        let (reader, mut events) = (self.cursors.events(channel), Vec::new());
        if reader.is_some_and(|it| it.read(COPIED_BYTES_MAX, &mut events) == EventsRead::Partly) {
            self.wake_session(channel);
        }
        if !events.is_empty() {
            let events = encode_frames(&events);
            *bytes = match bytes.is_empty() {
                true => events,
                false => [&events[..], bytes].concat().into(),
            };
        }
        !events.is_empty()
    }

    fn wake_session(&mut self, channel: Uuid) {
        self.cursors.set_due(channel);
        self.wake();
    }

    fn wake(&mut self) {
        self.needs_wakeup = true;
        if let Some(session) = self.session.take() {
            session.wake();
        }
    }
}

/// The session's handle for reading from and writing to an outlet's stream.
#[derive(Debug)]
pub struct Connection(pub Arc<Outlet>);

impl Connection {
    /// Flushes any partial direct write, then calls `write` with the lock held once the socket is writable.
    fn poll_write_after_flush<T>(
        &self,
        context: &mut Context<'_>,
        mut write: impl FnMut(&SharedStream, &mut WriteState) -> io::Result<T>,
    ) -> Poll<io::Result<T>> {
        loop {
            ready!(self.0.stream().poll_write_ready(context))?;
            let mut state = self.0.state();
            let flushed = self.0.write_unsent(&mut state);
            match flushed.and_then(|()| write(self.0.stream(), &mut state)) {
                Err(error) if would_block(&error) => {}
                done => return Poll::Ready(done),
            }
        }
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let read = self
            .0
            .stream()
            .poll_read(context, buffer.initialize_unfilled());
        read.map_ok(|bytes| buffer.advance(bytes))
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_after_flush(context, |stream, state| {
            let written = stream.try_write(bytes)?;
            state.has_partial_write = written < bytes.len();
            state.has_written |= written > PING_BYTES;
            Ok(written)
        })
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.0.needs_flush() {
            true => self.poll_write_after_flush(context, |stream, _| stream.try_flush()),
            false => Poll::Ready(Ok(())),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_write_after_flush(context, |stream, _| stream.try_shutdown())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::delivery::events::EphemeralEvent;
    use crate::delivery::events::EventReader;
    use crate::delivery::shared_stream::tests::Client;
    use crate::delivery::shared_stream::tests::pair;
    use std::sync::atomic::AtomicU64;
    use std::sync::atomic::Ordering;
    use tokio::io::AsyncReadExt as _;
    use tokio::io::AsyncWriteExt as _;
    use tokio::sync::broadcast;

    /// The seq that marks a frame written by the session itself, rather than a message.
    const WORD: u64 = 0;
    const FRAME_BYTES: usize = 1_000;

    const ID: Uuid = Uuid::nil();

    fn seated(stream: SharedStream) -> Arc<Outlet> {
        let outlet = Outlet::new(Some(stream), Framing::Bare);
        outlet.cursors(|cursors| cursors.insert(ID));
        outlet
    }

    fn lend(outlet: &Outlet, seq: u64) {
        outlet.cursors(|cursors| cursors.lend(ID, Cursor::at(seq)));
        outlet.delegate();
    }

    fn reclaim(outlet: &Outlet) -> Option<u64> {
        outlet.undelegate();
        outlet
            .cursors(|cursors| cursors.reclaim(ID))
            .map(|cursor| cursor.pos.seq)
    }

    fn frame(seq: u64) -> Vec<u8> {
        seq.to_be_bytes().repeat(FRAME_BYTES / 8)
    }

    /// A fake channel with the given head. Each message contains only its seq.
    struct Numbers<'a>(&'a AtomicU64);

    impl MessageSource for Numbers<'_> {
        fn channel(&self) -> Uuid {
            ID
        }

        fn after(&mut self, cursor: Cursor, _: Framing) -> Option<(Bytes, Cursor)> {
            let cursor = cursor.pos.seq;
            let head = self.0.load(Ordering::SeqCst).max(cursor);
            Some((
                (cursor + 1..=head).flat_map(frame).collect(),
                Cursor::at(head),
            ))
        }
    }

    fn deliver_to(outlet: &Arc<Outlet>, head: &AtomicU64) -> u64 {
        let outlets = [Arc::clone(outlet)];
        deliver(&outlets, &mut Numbers(head), usize::MAX).messages
    }

    async fn read(client: &mut Client) -> u64 {
        let mut bytes = vec![0; FRAME_BYTES];
        client.read_exact(&mut bytes).await.unwrap();
        let seq = u64::from_be_bytes(bytes[..8].try_into().unwrap());
        assert!(bytes == frame(seq), "a frame was torn apart");
        seq
    }

    #[tokio::test]
    async fn a_sleeping_session_gets_its_cursor_back() {
        for is_encrypted in [false, true] {
            let (stream, mut client) = pair(is_encrypted).await;
            let outlet = seated(stream);
            let head = AtomicU64::new(7);
            lend(&outlet, 5);
            assert_eq!(deliver_to(&outlet, &head), 2);
            assert_eq!(deliver_to(&outlet, &head), 0);
            assert_eq!((read(&mut client).await, read(&mut client).await), (6, 7));
            assert!(!outlet.state().needs_wakeup);
            assert_eq!(reclaim(&outlet), Some(7));
            head.store(8, Ordering::SeqCst);
            assert_eq!(deliver_to(&outlet, &head), 0);
            outlet.news().await;
            assert_eq!(reclaim(&outlet), None);
        }
    }

    #[tokio::test]
    async fn events_precede_messages_and_wake_no_idle_session() {
        let (stream, mut client) = pair(true).await;
        let (outlet, events) = (seated(stream), broadcast::Sender::new(4));
        outlet.cursors(|cursors| cursors.listen(ID, EventReader::new(events.subscribe())));
        lend(&outlet, 0);
        for head in [0, 1] {
            events.send(EphemeralEvent::Frame("{}".into())).unwrap();
            assert_eq!(deliver_to(&outlet, &AtomicU64::new(head)), head);
            assert_eq!(
                client.read_u32().await.unwrap().to_be_bytes(),
                *b"\x81\x02{}"
            );
        }
        assert_eq!(read(&mut client).await, 1);
        assert!(!outlet.state().needs_wakeup);
        assert!(outlet.has_sent(ID, 1) && !outlet.has_sent(ID, 2));

        events.send(EphemeralEvent::Frame("{}".into())).unwrap();
        assert_eq!(deliver_to(&outlet, &AtomicU64::new(10)), 0);
        assert!(outlet.state().needs_wakeup && outlet.state().has_events(ID));
    }

    #[tokio::test]
    async fn only_a_silent_and_idle_socket_gets_a_heartbeat() {
        let (stream, mut client) = pair(false).await;
        let outlet = seated(stream);
        let heartbeat = |number: u64| outlet.write_if_silent(&frame(100 + number).into());
        heartbeat(0);
        lend(&outlet, 0);
        (1..=3).for_each(heartbeat);
        heartbeat(4);
        deliver_to(&outlet, &AtomicU64::new(1));
        (5..=6).for_each(heartbeat);
        for expected in [101, 103, 1, 106] {
            assert_eq!(read(&mut client).await, expected);
        }
        assert!(!outlet.state().needs_wakeup);
    }

    #[tokio::test]
    async fn nothing_comes_between_two_halves_of_what_a_session_writes() {
        for is_encrypted in [false, true] {
            let (stream, mut client) = pair(is_encrypted).await;
            let outlet = seated(stream);
            let head = AtomicU64::new(1);
            lend(&outlet, 0);
            // Larger than the socket buffer.
            let words = vec![0; 32 << 20];
            let mut connection = Connection(Arc::clone(&outlet));
            let written = connection.write(&words).await.unwrap();
            assert!(written < words.len());
            client.read_exact(&mut vec![0; written]).await.unwrap();
            outlet.stream().tcp().writable().await.unwrap();
            assert_eq!(deliver_to(&outlet, &head), 0);
            assert!(outlet.state().needs_wakeup);
            connection.write_all(&words[..FRAME_BYTES]).await.unwrap();
            assert_eq!(deliver_to(&outlet, &head), 1);
        }
    }

    /// TLS accepts a whole message although the kernel is full, and then only the session can send it.
    #[tokio::test]
    async fn the_session_flushes_the_last_message_of_a_full_socket() {
        for is_encrypted in [false, true] {
            let (stream, mut client) = pair(is_encrypted).await;
            let outlet = seated(stream);
            let head = AtomicU64::new(0);
            lend(&outlet, 0);
            while !outlet.state().needs_wakeup {
                head.fetch_add(1, Ordering::SeqCst);
                deliver_to(&outlet, &head);
            }
            let must_flush = outlet.undelegate();
            assert!(must_flush || !is_encrypted);
            let last = reclaim(&outlet).unwrap();
            let reading = async {
                for seq in 1..=last {
                    assert_eq!(read(&mut client).await, seq);
                }
            };
            let mut connection = Connection(outlet);
            let (flushed, ()) = tokio::join!(connection.flush(), reading);
            flushed.unwrap();
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_client_gets_every_message_once_in_order_and_whole() {
        interleave_writers(false).await;
        interleave_writers(true).await;
    }

    /// A small send buffer makes both writers stop in the middle of frames.
    async fn interleave_writers(is_encrypted: bool) {
        const MESSAGES: u64 = 1_000;
        let (stream, mut client) = pair(is_encrypted).await;
        let outlet = seated(stream);
        rustix::net::sockopt::set_socket_send_buffer_size(outlet.stream().tcp(), 4_000).unwrap();
        let head = Arc::new(AtomicU64::new(0));
        let session = tokio::spawn({
            let (outlet, head) = (Arc::clone(&outlet), Arc::clone(&head));
            async move {
                let mut connection = Connection(Arc::clone(&outlet));
                // Larger than the socket buffer.
                let words = frame(WORD).repeat(100);
                let (mut cursor, mut delivered) = (0, 0);
                while cursor < MESSAGES {
                    let (bytes, upto) = Numbers(&head)
                        .after(Cursor::at(cursor), Framing::Bare)
                        .unwrap();
                    let upto = upto.pos.seq;
                    connection.write_all(&bytes).await.unwrap();
                    connection.flush().await.unwrap();
                    lend(&outlet, upto);
                    while upto < MESSAGES
                        && outlet.cursors(|cursors| cursors.lent(ID)) == Some(Cursor::at(upto))
                    {
                        tokio::task::yield_now().await;
                    }
                    // Write while delegated, as an automatic pong does.
                    connection.write_all(&words).await.unwrap();
                    outlet.news().await;
                    cursor = reclaim(&outlet).unwrap();
                    delivered += cursor - upto;
                }
                connection.flush().await.unwrap();
                connection.shutdown().await.unwrap();
                delivered
            }
        });
        let seen = Arc::new(AtomicU64::new(0));
        let others = tokio::spawn({
            let seen = Arc::clone(&seen);
            async move {
                while !session.is_finished() {
                    // Stay a few messages ahead of the client, so that the test spans many writes.
                    let next = (seen.load(Ordering::SeqCst) + 5).min(MESSAGES);
                    head.store(next, Ordering::SeqCst);
                    deliver_to(&outlet, &head);
                    if next == MESSAGES {
                        outlet.wake(ID);
                    }
                    tokio::task::yield_now().await;
                }
                session.await.unwrap()
            }
        });
        let mut last = 0;
        while last < MESSAGES {
            match read(&mut client).await {
                WORD => {}
                seq => {
                    assert_eq!(seq, last + 1);
                    last = seq;
                    seen.store(last, Ordering::SeqCst);
                }
            }
        }
        // Drain the session's remaining output.
        client.read_to_end(&mut Vec::new()).await.unwrap();
        assert!(others.await.unwrap() > 0);
    }
}
