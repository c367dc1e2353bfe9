//! The write side of a socket, shared between its session (the task that owns the socket) and fan-out tasks.
//!
//! A session with no pending output delegates its connection and lends its cursors. A fan-out task then
//! writes new messages directly to the socket and advances the cursor. This is a quarter cheaper than waking
//! each session. The session reclaims the cursor before it reads the channel itself.
//!
//! Invariants:
//! - The bytes of different frames are never interleaved.
//! - A direct write starts right after the cursor, and the reclaimed cursor includes that write.
//! - The session is woken for any message that cannot be written directly.

use std::future::poll_fn;
use std::io;
use std::os::fd::AsFd as _;
use std::os::fd::BorrowedFd;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::MutexGuard;
use std::task::Context;
use std::task::Poll;
use std::task::Waker;
use std::task::ready;

use accord_os::transfers;
use accord_os::transfers::Transfer;
use accord_os::transfers::transfer_all;
use accord_raft::machine::Pos;
use bytes::Buf as _;
use bytes::Bytes;
use tokio::io::AsyncRead;
use tokio::io::AsyncWrite;
use tokio::io::Interest;
use tokio::io::ReadBuf;
use tokio::net::TcpStream;
use uuid::Uuid;

use super::cursors::Cursor;
use super::cursors::Cursors;
use super::encode::Framing;
use super::lock;

/// A socket's TCP stream and the state that coordinates its writers.
#[derive(Debug)]
pub struct Outlet {
    /// `None` for TLS, which encrypts separately for each socket. The session is then woken for every
    /// message.
    stream: Option<TcpStream>,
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
    /// Whether the session has a pending wakeup.
    needs_wakeup: bool,
    session: Option<Waker>,
}

/// A direct write to one socket. It holds the outlet's lock, which excludes other writers.
#[derive(Debug)]
struct PendingWrite<'a> {
    socket: BorrowedFd<'a>,
    state: MutexGuard<'a, WriteState>,
    channel: Uuid,
    bytes: Bytes,
    /// The cursor before the write; `upto` is the cursor after it.
    cursor: Cursor,
    upto: Cursor,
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

    /// Returns the bytes that follow `cursor` and the new cursor, or `None` if the session must read those
    /// messages from storage.
    fn after(&mut self, cursor: Cursor, framing: Framing) -> Option<(Bytes, Cursor)>;
}

impl Outlet {
    pub fn new(stream: Option<TcpStream>, framing: Framing) -> Arc<Outlet> {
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
        self.state().is_delegated = self.stream.is_some();
    }

    /// Stops direct writes. Returns true if a partial direct write still needs to be flushed.
    pub fn undelegate(&self) -> bool {
        let mut state = self.state();
        state.is_delegated = false;
        !state.unsent.is_empty()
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

    /// Returns true if a partial direct write still needs to be flushed.
    fn needs_flush(&self) -> bool {
        !self.state().unsent.is_empty()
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

    /// Prepares a direct write of the messages after the cursor. Wakes the session instead if a direct write
    /// is not possible.
    fn pending_write<'a>(
        &'a self,
        mut state: MutexGuard<'a, WriteState>,
        news: &mut impl MessageSource,
    ) -> Option<PendingWrite<'a>> {
        let channel = news.channel();
        let is_free = state.is_delegated && state.unsent.is_empty() && !state.has_partial_write;
        let lent = state.cursors.lent(channel).filter(|_| is_free);
        let found = lent.and_then(|lent| Some((lent, news.after(lent, self.framing)?)));
        let Some((cursor, (bytes, upto))) = found else {
            state.wake_session(channel);
            return None;
        };
        (!bytes.is_empty()).then(|| PendingWrite {
            socket: self.stream().as_fd(),
            state,
            channel,
            bytes,
            cursor,
            upto,
        })
    }

    fn stream(&self) -> &TcpStream {
        let stream = self.stream.as_ref();
        stream.expect("an outlet without a stream is never delegated or used as a connection")
    }

    fn state(&self) -> MutexGuard<'_, WriteState> {
        lock(&self.state)
    }

    /// Writes the remainder of a partial direct write. Returns true once all of it is sent.
    fn write_unsent(&self, state: &mut WriteState) -> io::Result<bool> {
        while !state.unsent.is_empty() {
            match self.stream().try_write(&state.unsent) {
                Ok(written) => state.unsent.advance(written),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
                Err(error) => return Err(error),
            }
        }
        // An empty remainder still holds its frame's memory.
        state.unsent = Bytes::new();
        Ok(true)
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
    let pending_max = transfers::batch_size();
    let mut pending = Vec::with_capacity(outlets.len().min(pending_max));
    for outlet in outlets {
        if delivered.bytes >= bytes_max {
            break;
        }
        if pending.len() == pending_max {
            delivered.send(&mut pending);
        }
        let state = match outlet.state.try_lock() {
            Ok(state) => state,
            // Release the held outlets before blocking on this one, or two threads could deadlock.
            Err(in_use) => {
                drop(in_use);
                delivered.send(&mut pending);
                outlet.state()
            }
        };
        delivered.sockets += 1;
        if let Some(write) = outlet.pending_write(state, news) {
            delivered.bytes += write.bytes.len();
            pending.push(write);
        }
    }
    delivered.send(&mut pending);
    delivered
}

impl DeliveryStats {
    /// Sends the pending writes with one system call and unlocks their outlets.
    fn send(&mut self, pending: &mut Vec<PendingWrite<'_>>) {
        let sends = pending.iter().map(|p| Transfer::Send(p.socket, &p.bytes));
        let sent = transfer_all(sends);
        // Unlock in reverse order, so that a thread blocked on the first outlet finds the others unlocked.
        for (write, sent) in pending.drain(..).zip(sent).rev() {
            let (messages, upto) = (write.upto.pos.seq - write.cursor.pos.seq, write.upto.pos);
            // Count an error as zero bytes sent. The session determines whether the socket is full or
            // closed.
            if write.complete(sent.unwrap_or(0)) {
                self.messages += messages;
                self.messages_max = self.messages_max.max(messages);
                self.reached = Some(self.reached.map_or(upto, |least| least.min(upto)));
            }
        }
    }
}

impl PendingWrite<'_> {
    /// Records that the kernel accepted `sent` bytes. Returns true if the cursor advanced.
    fn complete(mut self, sent: usize) -> bool {
        if sent < self.bytes.len() {
            // The client is slow or disconnected. The session handles both cases.
            self.state.wake_session(self.channel);
        }
        if sent > 0 {
            self.state.cursors.lend(self.channel, self.upto);
            self.state.unsent = self.bytes.split_off(sent);
        }
        sent > 0
    }
}

impl WriteState {
    fn wake_session(&mut self, channel: Uuid) {
        self.cursors.set_due(channel);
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
        mut write: impl FnMut(&TcpStream, &mut WriteState) -> io::Result<T>,
    ) -> Poll<io::Result<T>> {
        loop {
            ready!(self.0.stream().poll_write_ready(context))?;
            let mut state = self.0.state();
            if !self.0.write_unsent(&mut state)? {
                continue;
            }
            match write(self.0.stream(), &mut state) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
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
        let stream = self.0.stream();
        loop {
            ready!(stream.poll_read_ready(context))?;
            let room = buffer.initialize_unfilled();
            let mut read = None;
            let result = stream.try_io(Interest::READABLE, || {
                let bytes = rustix::io::read(stream, &mut *room)?;
                read = Some(bytes);
                // A short read drained the socket. Clear readiness, as Tokio does, to save a system call.
                match bytes {
                    0 => Ok(()),
                    bytes if bytes == room.len() => Ok(()),
                    _ => Err(io::ErrorKind::WouldBlock.into()),
                }
            });
            match (read, result) {
                (Some(bytes), _) => {
                    buffer.advance(bytes);
                    return Poll::Ready(Ok(()));
                }
                (None, Err(error)) if error.kind() != io::ErrorKind::WouldBlock => {
                    return Poll::Ready(Err(error));
                }
                (None, _) => {}
            }
        }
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
            Ok(written)
        })
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.0.needs_flush() {
            true => self.poll_write_after_flush(context, |_, _| Ok(())),
            false => Poll::Ready(Ok(())),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(
            self.as_ref()
                .get_ref()
                .poll_write_after_flush(context, |_, _| Ok(()))
        )?;
        let shut = rustix::net::shutdown(self.0.stream(), rustix::net::Shutdown::Write);
        Poll::Ready(shut.map_err(io::Error::from))
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use accord_os::transfers::BATCH_MAX;
    use std::io::Read as _;
    use std::sync::atomic::AtomicU64;
    use std::sync::atomic::Ordering;
    use tokio::io::AsyncReadExt as _;
    use tokio::io::AsyncWriteExt as _;
    use tokio::net::TcpListener;

    /// The seq that marks a frame written by the session itself, rather than a message.
    const WORD: u64 = 0;
    const FRAME_BYTES: usize = 1_000;

    const ID: Uuid = Uuid::nil();

    fn seated(stream: TcpStream) -> Arc<Outlet> {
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

    /// Returns both ends of a TCP connection. The first is already writable.
    pub async fn pair() -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap());
        let (client, accepted) = tokio::join!(client, listener.accept());
        let stream = accepted.unwrap().0;
        stream.writable().await.unwrap();
        (stream, client.unwrap())
    }

    async fn read(client: &mut TcpStream) -> u64 {
        let mut bytes = vec![0; FRAME_BYTES];
        client.read_exact(&mut bytes).await.unwrap();
        let seq = u64::from_be_bytes(bytes[..8].try_into().unwrap());
        assert!(bytes == frame(seq), "a frame was torn apart");
        seq
    }

    #[tokio::test]
    async fn a_sleeping_session_gets_its_cursor_back() {
        let (stream, mut client) = pair().await;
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

    #[tokio::test]
    async fn nothing_comes_between_two_halves_of_what_a_session_writes() {
        let (stream, mut client) = pair().await;
        let outlet = seated(stream);
        let head = AtomicU64::new(1);
        lend(&outlet, 0);
        // Larger than the socket buffer.
        let words = vec![0; 32 << 20];
        let mut connection = Connection(Arc::clone(&outlet));
        let written = connection.write(&words).await.unwrap();
        assert!(written < words.len());
        client.read_exact(&mut vec![0; written]).await.unwrap();
        outlet.stream().writable().await.unwrap();
        assert_eq!(deliver_to(&outlet, &head), 0);
        assert!(outlet.state().needs_wakeup);
        connection.write_all(&words[..FRAME_BYTES]).await.unwrap();
        assert_eq!(deliver_to(&outlet, &head), 1);
    }

    /// The threads lock the outlets in opposite orders, so each reaches outlets that the other holds.
    #[tokio::test]
    async fn two_that_write_to_the_same_sockets_do_not_wait_for_each_other() {
        const MESSAGES: u64 = 2_000;
        let (mut outlets, mut clients) = (Vec::new(), Vec::new());
        for _ in 0..BATCH_MAX {
            let (stream, client) = pair().await;
            outlets.push(seated(stream));
            lend(&outlets[outlets.len() - 1], 0);
            clients.push(client.into_std().unwrap());
        }
        let head = AtomicU64::new(0);
        let deliver_all =
            |outlets: &[_]| deliver(outlets, &mut Numbers(&head), usize::MAX).messages;
        let reversed: Vec<_> = outlets.iter().rev().cloned().collect();
        let delivered = std::thread::scope(|scope| {
            let other = scope.spawn(|| {
                let mut messages = 0;
                while head.load(Ordering::SeqCst) < MESSAGES {
                    messages += deliver_all(&reversed);
                }
                messages
            });
            let mut messages = 0;
            for seq in 1..=MESSAGES {
                head.store(seq, Ordering::SeqCst);
                messages += deliver_all(&outlets);
                // Drain the sockets before their buffers fill.
                for client in &mut clients {
                    while client.read(&mut [0; 1 << 16]).is_ok_and(|read| read > 0) {}
                }
            }
            messages + other.join().unwrap()
        });
        assert_eq!(delivered, MESSAGES * BATCH_MAX as u64);
    }

    /// A small send buffer makes both writers stop in the middle of frames.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_client_gets_every_message_once_in_order_and_whole() {
        const MESSAGES: u64 = 1_000;
        let (stream, mut client) = pair().await;
        let outlet = seated(stream);
        rustix::net::sockopt::set_socket_send_buffer_size(outlet.stream(), 4_000).unwrap();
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
