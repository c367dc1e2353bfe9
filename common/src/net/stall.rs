//! A stream wrapper that times out stalled writes and tracks whether the client is idle.

use std::future::Future as _;
use std::io;
use std::io::IoSlice;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::task::Context;
use std::task::Poll;
use std::time::Duration;

use tokio::io::AsyncRead;
use tokio::io::AsyncWrite;
use tokio::io::ReadBuf;
use tokio::time::Instant;
use tokio::time::Sleep;
use tokio::time::sleep_until;

use super::tls::Stream;

/// The activity of the client on one connection.
#[derive(Debug)]
pub struct Client {
    connected: Instant,
    /// Whether the client has sent bytes since the last write to it.
    has_sent_bytes: AtomicBool,
    /// The time from `connected` until the client last sent bytes, in milliseconds.
    active_ms: AtomicU64,
    /// Whether a half-close by the client aborts the response.
    abort_on_half_close: AtomicBool,
}

impl Default for Client {
    fn default() -> Client {
        Client {
            connected: Instant::now(),
            has_sent_bytes: AtomicBool::new(false),
            active_ms: AtomicU64::new(0),
            abort_on_half_close: AtomicBool::new(false),
        }
    }
}

impl Client {
    pub fn has_sent_bytes(&self) -> bool {
        self.has_sent_bytes.load(Relaxed)
    }

    /// Returns the time since the client connected or last sent bytes.
    pub fn idle_for(&self) -> Duration {
        let active = Duration::from_millis(self.active_ms.load(Relaxed));
        self.connected.elapsed().saturating_sub(active)
    }

    pub fn record_activity(&self) {
        let active_ms = u64::try_from(self.connected.elapsed().as_millis());
        self.active_ms.store(active_ms.unwrap_or(u64::MAX), Relaxed);
    }

    /// Treats a half-close as a disconnect until the returned guard is dropped.
    ///
    /// A client may normally half-close after its request and still read the response. An endless response
    /// must stop instead, or a closed browser tab would remain a subscriber.
    pub fn abort_on_half_close(self: Arc<Client>) -> HalfCloseGuard {
        self.abort_on_half_close.store(true, Relaxed);
        HalfCloseGuard(self)
    }
}

/// The guard returned by [`Client::abort_on_half_close`].
#[derive(Debug)]
pub struct HalfCloseGuard(Arc<Client>);

impl Drop for HalfCloseGuard {
    fn drop(&mut self) {
        self.0.abort_on_half_close.store(false, Relaxed);
    }
}

/// A stream that can detect, without consuming data, that the remote side has closed.
pub trait DetectClose {
    /// Returns whether the remote side has closed. If the socket is not readable, returns false and registers
    /// the waker.
    fn is_remote_closed(&mut self, context: &mut Context<'_>) -> bool;
}

impl DetectClose for Stream {
    fn is_remote_closed(&mut self, context: &mut Context<'_>) -> bool {
        let mut byte = [0];
        let (tcp, is_encrypted) = match &*self {
            Stream::Plain(tcp) => (tcp, false),
            Stream::Encrypted(tls) => (tls.get_ref().0, true),
        };
        match tcp.poll_peek(context, &mut ReadBuf::new(&mut byte)) {
            // TLS sends a close_notify record before EOF. A subscriber sends nothing else, so any data means
            // a close.
            Poll::Ready(Ok(read)) => read == 0 || is_encrypted,
            Poll::Ready(Err(_)) => true,
            Poll::Pending => false,
        }
    }
}

/// A stream whose writes fail after making no progress for `stall_max`. Reads have no timeout.
#[derive(Debug)]
pub struct StallGuard<S> {
    inner: S,
    client: Arc<Client>,
    stall_max: Duration,
    /// The timer that runs while a write is blocked.
    stalled: Option<Pin<Box<Sleep>>>,
}

impl<S> StallGuard<S> {
    pub fn new(inner: S, client: Arc<Client>, stall_max: Duration) -> StallGuard<S> {
        StallGuard {
            inner,
            client,
            stall_max,
            stalled: None,
        }
    }

    pub fn into_inner(self) -> S {
        self.inner
    }

    fn check_stall<T>(
        &mut self,
        context: &mut Context<'_>,
        written: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if written.is_ready() {
            self.stalled = None;
            return written;
        }
        let stall_max = self.stall_max;
        let stalled = self
            .stalled
            .get_or_insert_with(|| Box::pin(sleep_until(Instant::now() + stall_max)));
        match stalled.as_mut().poll(context) {
            Poll::Ready(()) => Poll::Ready(Err(io::ErrorKind::TimedOut.into())),
            Poll::Pending => Poll::Pending,
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for StallGuard<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let read = Pin::new(&mut self.inner).poll_read(context, buffer);
        if buffer.filled().len() > before {
            self.client.has_sent_bytes.store(true, Relaxed);
            self.client.record_activity();
        }
        read
    }
}

impl<S: AsyncWrite + DetectClose + Unpin> AsyncWrite for StallGuard<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.inner).poll_write(context, bytes);
        self.client.has_sent_bytes.store(false, Relaxed);
        self.check_stall(context, written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.inner).poll_write_vectored(context, slices);
        self.client.has_sent_bytes.store(false, Relaxed);
        self.check_stall(context, written)
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }

    /// Also checks for a disconnect, because hyper flushes every time it polls the connection.
    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.client.abort_on_half_close.load(Relaxed) && self.inner.is_remote_closed(context) {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        let flushed = Pin::new(&mut self.inner).poll_flush(context);
        self.check_stall(context, flushed)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let shut = Pin::new(&mut self.inner).poll_shutdown(context);
        self.check_stall(context, shut)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::AsyncReadExt as _;
    use tokio::io::AsyncWriteExt as _;
    use tokio::io::DuplexStream;

    const STALL_MAX: Duration = Duration::from_secs(30);

    impl DetectClose for DuplexStream {
        fn is_remote_closed(&mut self, _: &mut Context<'_>) -> bool {
            false
        }
    }

    fn guarded(stream: DuplexStream) -> StallGuard<DuplexStream> {
        StallGuard::new(stream, Arc::default(), STALL_MAX)
    }

    #[tokio::test(start_paused = true)]
    async fn a_reader_that_stops_is_given_up() {
        let (ours, theirs) = tokio::io::duplex(10);
        let mut guarded = guarded(ours);
        let error = guarded.write_all(&[0; 11]).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        drop(theirs);
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_reader_is_not() {
        let (ours, mut theirs) = tokio::io::duplex(10);
        let mut guarded = guarded(ours);
        let writing = tokio::spawn(async move { guarded.write_all(&[0; 100]).await });
        let mut read = 0;
        let mut buffer = [0; 10];
        while read < 100 {
            sleep_until(Instant::now() + STALL_MAX / 2).await;
            read += theirs.read(&mut buffer).await.unwrap();
        }
        writing.await.unwrap().unwrap();
    }
}
