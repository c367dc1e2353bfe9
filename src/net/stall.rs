//! A stream whose writing fails when the other side has not read for too long, and that knows whether the
//! other side is at rest.

use std::future::Future as _;
use std::io;
use std::io::IoSlice;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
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

/// What is known of the client at the other end of a connection.
#[derive(Debug, Default)]
pub struct Client {
    /// It has sent something since it was last answered.
    has_spoken: AtomicBool,
    /// It has sent something since that was last asked for.
    is_active: AtomicBool,
    /// Its answer ends when it ends its side.
    only_listens: AtomicBool,
}

impl Client {
    pub fn has_spoken(&self) -> bool {
        self.has_spoken.load(Relaxed)
    }

    /// Whether it has sent nothing since the last call.
    pub fn rests(&self) -> bool {
        !self.is_active.swap(false, Relaxed)
    }

    /// Until this is dropped its answer goes on until it leaves. Who ends its side after a request may still wait for
    /// an answer, but not for one without an end; and a page that was closed must not be taken for one that listens.
    pub fn only_listens(self: Arc<Client>) -> Listening {
        self.only_listens.store(true, Relaxed);
        Listening(self)
    }
}

/// See [`Client::only_listens`].
#[derive(Debug)]
pub struct Listening(Arc<Client>);

impl Drop for Listening {
    fn drop(&mut self) {
        self.0.only_listens.store(false, Relaxed);
    }
}

/// A stream that can tell when the other side has ended, without reading.
pub trait Ending {
    /// False if that is not known yet, and the task is woken when it may be.
    fn has_ended(&mut self, context: &mut Context<'_>) -> bool;
}

impl Ending for Stream {
    fn has_ended(&mut self, context: &mut Context<'_>) -> bool {
        let mut byte = [0];
        let (tcp, is_encrypted) = match &*self {
            Stream::Plain(tcp) => (tcp, false),
            Stream::Encrypted(tls) => (tls.get_ref().0, true),
        };
        match tcp.poll_peek(context, &mut ReadBuf::new(&mut byte)) {
            // TLS says goodbye in a record before the end, and a listener has nothing else to say.
            Poll::Ready(Ok(read)) => read == 0 || is_encrypted,
            Poll::Ready(Err(_)) => true,
            Poll::Pending => false,
        }
    }
}

/// See the module. Reading is passed through.
#[derive(Debug)]
pub struct StallGuard<S> {
    inner: S,
    client: Arc<Client>,
    stall_max: Duration,
    /// Runs while a write waits for the other side.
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

    fn judge<T>(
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
            self.client.has_spoken.store(true, Relaxed);
            self.client.is_active.store(true, Relaxed);
        }
        read
    }
}

impl<S: AsyncWrite + Ending + Unpin> AsyncWrite for StallGuard<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.inner).poll_write(context, bytes);
        self.client.has_spoken.store(false, Relaxed);
        self.judge(context, written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.inner).poll_write_vectored(context, slices);
        self.client.has_spoken.store(false, Relaxed);
        self.judge(context, written)
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }

    /// Comes after whatever the connection's task was woken for.
    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.client.only_listens.load(Relaxed) && self.inner.has_ended(context) {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        let flushed = Pin::new(&mut self.inner).poll_flush(context);
        self.judge(context, flushed)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let shut = Pin::new(&mut self.inner).poll_shutdown(context);
        self.judge(context, shut)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::AsyncReadExt as _;
    use tokio::io::AsyncWriteExt as _;
    use tokio::io::DuplexStream;

    const STALL_MAX: Duration = Duration::from_secs(30);

    impl Ending for DuplexStream {
        fn has_ended(&mut self, _: &mut Context<'_>) -> bool {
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
