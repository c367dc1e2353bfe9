//! A socket's connection, to which others may write while its session sleeps.
//!
//! A session that owes its client nothing delegates its connection and lends its cursors. A task with news
//! for many sockets then writes them past the sessions, which takes a quarter less than waking each of
//! them, and moves the cursor, which the session reclaims before it reads that channel itself.
//!
//! Invariants: a frame's bytes are never torn apart by another's; what was written here follows the
//! cursor, and the cursor that is taken back stands behind it; news that are not written here wake the
//! session.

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
use bytes::Buf as _;
use bytes::Bytes;
use tokio::io::AsyncRead;
use tokio::io::AsyncWrite;
use tokio::io::Interest;
use tokio::io::ReadBuf;
use tokio::net::TcpStream;
use uuid::Uuid;

use super::cursors::Cursors;
use super::encode::Framing;
use super::lock;

/// See the module.
#[derive(Debug)]
pub struct Outlet {
    /// `None` under TLS, where each socket has bytes of its own: the session is always woken.
    stream: Option<TcpStream>,
    framing: Framing,
    state: Mutex<Writing>,
}

#[derive(Debug, Default)]
struct Writing {
    cursors: Cursors,
    /// Others may write what follows the cursors that are lent.
    is_delegated: bool,
    /// What the kernel did not take of their bytes. It goes before all else.
    rest: Bytes,
    /// The session has written a part of something.
    is_amid: bool,
    /// There are news that the session has to see to.
    has_news: bool,
    session: Option<Waker>,
}

/// What one socket is sent. Nobody else writes to it meanwhile.
#[derive(Debug)]
struct PendingWrite<'a> {
    socket: BorrowedFd<'a>,
    state: MutexGuard<'a, Writing>,
    channel: Uuid,
    bytes: Bytes,
    /// Where the cursor stands before and behind them.
    cursor: u64,
    upto: u64,
}

/// What was written to sockets.
#[derive(Debug, Default)]
pub struct Delivered {
    /// Sockets that were seen to, whether or not anything was written to them.
    pub sockets: usize,
    pub bytes: usize,
    /// Messages, each of them counted once for each socket.
    pub messages: u64,
    /// Messages to the socket that got the most.
    pub messages_max: u64,
    /// The lowest of the cursors that moved.
    pub reached: Option<u64>,
}

/// What follows a cursor, as it goes over the connection.
pub trait News {
    fn channel(&self) -> Uuid;

    /// The bytes, and where the cursor stands behind them. None if the session has to find them elsewhere.
    fn after(&mut self, cursor: u64, framing: Framing) -> Option<(Bytes, u64)>;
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

    /// From now on others write what follows the lent cursors. Only for a session that has nothing left to write.
    pub fn delegate(&self) {
        self.state().is_delegated = self.stream.is_some();
    }

    /// From now on only the session writes. True if others have left something that must be flushed.
    pub fn take_back(&self) -> bool {
        let mut state = self.state();
        state.is_delegated = false;
        !state.rest.is_empty()
    }

    /// Has the session look at a channel.
    pub fn wake(&self, channel: Uuid) {
        self.state().wake_session(channel);
    }

    /// Whether something that others began to write has to be flushed.
    fn owes(&self) -> bool {
        !self.state().rest.is_empty()
    }

    /// Resolves when there are news for the session. May be dropped and called again at will.
    pub async fn news(&self) {
        poll_fn(|context| {
            let mut state = self.state();
            if std::mem::take(&mut state.has_news) {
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

    /// What follows the cursor, if it can be sent from here. Otherwise wakes the session for it.
    fn pending_write<'a>(
        &'a self,
        mut state: MutexGuard<'a, Writing>,
        news: &mut impl News,
    ) -> Option<PendingWrite<'a>> {
        let channel = news.channel();
        let is_free = state.is_delegated && state.rest.is_empty() && !state.is_amid;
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
        stream.expect("an outlet without a stream is neither delegated nor a connection")
    }

    fn state(&self) -> MutexGuard<'_, Writing> {
        lock(&self.state)
    }

    /// Writes what is left; true if nothing is.
    fn write_rest(&self, state: &mut Writing) -> io::Result<bool> {
        while !state.rest.is_empty() {
            match self.stream().try_write(&state.rest) {
                Ok(written) => state.rest.advance(written),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
                Err(error) => return Err(error),
            }
        }
        Ok(true)
    }
}

/// Writes to these outlets what follows their cursors, or wakes their sessions for it. Stops behind `bytes_max`.
pub fn deliver(outlets: &[Arc<Outlet>], news: &mut impl News, bytes_max: usize) -> Delivered {
    let mut delivered = Delivered::default();
    let pending_max = transfers::at_once();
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
            // A thread that holds an outlet does not wait for another, or two could wait for each other.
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

impl Delivered {
    /// Sends what was gathered, by one system call, and lets go of its outlets.
    fn send(&mut self, pending: &mut Vec<PendingWrite<'_>>) {
        let sends = pending.iter().map(|p| Transfer::Send(p.socket, &p.bytes));
        let sent = transfer_all(sends);
        // The first one last: a thread that waits for it finds the others free.
        for (write, sent) in pending.drain(..).zip(sent).rev() {
            let (messages, upto) = (write.upto - write.cursor, write.upto);
            // None if the socket is full or closed, which only its owner can tell apart.
            if write.settle(sent.unwrap_or(0)) {
                self.messages += messages;
                self.messages_max = self.messages_max.max(messages);
                self.reached = Some(self.reached.map_or(upto, |least| least.min(upto)));
            }
        }
    }
}

impl PendingWrite<'_> {
    /// The kernel took so many bytes. True if the cursor moves.
    fn settle(mut self, sent: usize) -> bool {
        if sent < self.bytes.len() {
            // A client that does not read, or that has gone: the session will find out.
            self.state.wake_session(self.channel);
        }
        if sent > 0 {
            self.state.cursors.lend(self.channel, self.upto);
            self.state.rest = self.bytes.split_off(sent);
        }
        sent > 0
    }
}

impl Writing {
    fn wake_session(&mut self, channel: Uuid) {
        self.cursors.set_due(channel);
        self.has_news = true;
        if let Some(session) = self.session.take() {
            session.wake();
        }
    }
}

/// The connection as its session has it.
#[derive(Debug)]
pub struct Connection(pub Arc<Outlet>);

impl Connection {
    /// Writes behind what others have left. `write` is called under the lock, when the kernel may take more.
    fn poll_write_behind<T>(
        &self,
        context: &mut Context<'_>,
        mut write: impl FnMut(&TcpStream, &mut Writing) -> io::Result<T>,
    ) -> Poll<io::Result<T>> {
        loop {
            ready!(self.0.stream().poll_write_ready(context))?;
            let mut state = self.0.state();
            if !self.0.write_rest(&mut state)? {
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
                // Less than there is room for was all: as tokio's own reading, this saves asking again.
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
        self.poll_write_behind(context, |stream, state| {
            let written = stream.try_write(bytes)?;
            state.is_amid = written < bytes.len();
            Ok(written)
        })
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.0.owes() {
            true => self.poll_write_behind(context, |_, _| Ok(())),
            false => Poll::Ready(Ok(())),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(
            self.as_ref()
                .get_ref()
                .poll_write_behind(context, |_, _| Ok(()))
        )?;
        let shut = rustix::net::shutdown(self.0.stream(), rustix::net::Shutdown::Write);
        Poll::Ready(shut.map_err(io::Error::from))
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use accord_os::transfers::AT_ONCE_MAX;
    use std::io::Read as _;
    use std::sync::atomic::AtomicU64;
    use std::sync::atomic::Ordering;
    use tokio::io::AsyncReadExt as _;
    use tokio::io::AsyncWriteExt as _;
    use tokio::net::TcpListener;

    /// What a session says by itself now and then, where a message has its seq.
    const WORD: u64 = 0;
    const FRAME_BYTES: usize = 1_000;

    const ID: Uuid = Uuid::nil();

    fn seated(stream: TcpStream) -> Arc<Outlet> {
        let outlet = Outlet::new(Some(stream), Framing::Bare);
        outlet.cursors(|cursors| cursors.insert(ID));
        outlet
    }

    fn lend(outlet: &Outlet, seq: u64) {
        outlet.cursors(|cursors| cursors.lend(ID, seq));
        outlet.delegate();
    }

    fn reclaim(outlet: &Outlet) -> Option<u64> {
        outlet.take_back();
        outlet.cursors(|cursors| cursors.reclaim(ID))
    }

    fn frame(seq: u64) -> Vec<u8> {
        seq.to_be_bytes().repeat(FRAME_BYTES / 8)
    }

    /// A channel whose messages are their numbers, by its head.
    struct Numbers<'a>(&'a AtomicU64);

    impl News for Numbers<'_> {
        fn channel(&self) -> Uuid {
            ID
        }

        fn after(&mut self, cursor: u64, _: Framing) -> Option<(Bytes, u64)> {
            let head = self.0.load(Ordering::SeqCst).max(cursor);
            Some(((cursor + 1..=head).flat_map(frame).collect(), head))
        }
    }

    fn deliver_to(outlet: &Arc<Outlet>, head: &AtomicU64) -> u64 {
        let outlets = [Arc::clone(outlet)];
        deliver(&outlets, &mut Numbers(head), usize::MAX).messages
    }

    /// A connection's two ends; the first one can be written to at once.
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
        assert!(!outlet.state().has_news);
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
        // More than the kernel takes.
        let words = vec![0; 32 << 20];
        let mut connection = Connection(Arc::clone(&outlet));
        let written = connection.write(&words).await.unwrap();
        assert!(written < words.len());
        client.read_exact(&mut vec![0; written]).await.unwrap();
        outlet.stream().writable().await.unwrap();
        assert_eq!(deliver_to(&outlet, &head), 0);
        assert!(outlet.state().has_news);
        connection.write_all(&words[..FRAME_BYTES]).await.unwrap();
        assert_eq!(deliver_to(&outlet, &head), 1);
    }

    /// Both hold some of them when they come to those of the other.
    #[tokio::test]
    async fn two_that_write_to_the_same_sockets_do_not_wait_for_each_other() {
        const MESSAGES: u64 = 2_000;
        let (mut outlets, mut clients) = (Vec::new(), Vec::new());
        for _ in 0..AT_ONCE_MAX {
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
                // Before the kernel takes no more.
                for client in &mut clients {
                    while client.read(&mut [0; 1 << 16]).is_ok_and(|read| read > 0) {}
                }
            }
            messages + other.join().unwrap()
        });
        assert_eq!(delivered, MESSAGES * AT_ONCE_MAX as u64);
    }

    /// The kernel takes few bytes at a time, so that both sides stop amid frames.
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
                // More than the kernel takes at once.
                let words = frame(WORD).repeat(100);
                let (mut cursor, mut delivered) = (0, 0);
                while cursor < MESSAGES {
                    let (bytes, upto) = Numbers(&head).after(cursor, Framing::Bare).unwrap();
                    connection.write_all(&bytes).await.unwrap();
                    connection.flush().await.unwrap();
                    lend(&outlet, upto);
                    while upto < MESSAGES
                        && outlet.cursors(|cursors| cursors.lent(ID)) == Some(upto)
                    {
                        tokio::task::yield_now().await;
                    }
                    // As the answer to a ping, of which the session learns later.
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
                    // There is always something new, and never so much that it is over soon.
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
        // Whatever the session still says.
        client.read_to_end(&mut Vec::new()).await.unwrap();
        assert!(others.await.unwrap() > 0);
    }
}
