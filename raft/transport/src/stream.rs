//! A plaintext or encrypted connection. The user of the transport supplies the encryption.

use std::fmt::Debug;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};

use accord_runtime::TcpStream;
use futures_util::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Encrypts new connections and authenticates peers. An `InvalidData` error means that the other end is not a
/// member of the cluster.
pub trait Encryption: Debug + Send + Sync + 'static {
    /// Encrypts an outgoing connection to `addr`. Returns `None` if the peer does not encrypt yet and
    /// plaintext is allowed; the transport then redials without encryption.
    fn dial<'a>(
        &'a self,
        addr: &'a str,
        tcp: TcpStream,
    ) -> BoxFuture<'a, io::Result<Option<Stream>>>;

    /// Encrypts an incoming connection.
    fn accept(&self, tcp: TcpStream) -> BoxFuture<'_, io::Result<Stream>>;
}

/// A bidirectional byte stream.
pub trait Duplex: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> Duplex for T {}

/// A plaintext or encrypted connection.
pub enum Stream<E: ?Sized = dyn Duplex> {
    Plain(TcpStream),
    /// An encrypted stream, which may buffer writes until it is flushed.
    Encrypted(Box<E>),
}

impl<E: Duplex + ?Sized> Stream<E> {
    fn io(self: Pin<&mut Self>) -> Pin<&mut dyn Duplex> {
        match self.get_mut() {
            Stream::Plain(tcp) => Pin::new(tcp),
            Stream::Encrypted(encrypted) => Pin::new(encrypted),
        }
    }
}

impl<E: Duplex + ?Sized> AsyncRead for Stream<E> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.io().poll_read(context, buffer) {
            // Treat a missing TLS `close_notify` as a normal EOF. Frames are length-prefixed, so truncation
            // is safe.
            Poll::Ready(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => {
                Poll::Ready(Ok(()))
            }
            read => read,
        }
    }
}

impl<E: Duplex + ?Sized> AsyncWrite for Stream<E> {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.io().poll_write(context, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.io().poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        match self {
            Stream::Plain(tcp) => tcp.is_write_vectored(),
            Stream::Encrypted(encrypted) => encrypted.is_write_vectored(),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.io().poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.io().poll_shutdown(context)
    }
}
