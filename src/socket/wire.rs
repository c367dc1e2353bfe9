//! Wraps tungstenite for the session: receives text, sends encoded frames and closes gracefully.
//!
//! Invariants:
//! - All frames passed to [`Wire::send_all`] are written in one flush.
//! - The constants below and the configured limits bound all buffers.
//! - A client can read the close code. The socket briefly reads and discards further input, because closing
//!   with unread data would reset the connection.

use crate::delivery::websocket::encode_header;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use accord_raft::Budget;
use accord_raft::machine::channel::MESSAGE_PART_BYTES_MAX;
use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::Sink;
use futures_util::SinkExt as _;
use futures_util::StreamExt as _;
use tokio::io::AsyncRead;
use tokio::io::AsyncReadExt as _;
use tokio::io::AsyncWrite;
use tokio::io::AsyncWriteExt as _;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Error;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::error::ProtocolError;
use tokio_tungstenite::tungstenite::protocol::CloseFrame;
use tokio_tungstenite::tungstenite::protocol::Role;
use tokio_tungstenite::tungstenite::protocol::WebSocketConfig;
use tokio_tungstenite::tungstenite::protocol::frame::Utf8Bytes;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;

use super::budgeted_stream::BudgetedStream;
use crate::delivery::websocket::FLUSH_BYTES_MAX;
use crate::delivery::websocket::encode_frames;
use crate::delivery::websocket::text;
use crate::protocol::close::Close;
use crate::protocol::request::appends_part;

/// The timeout for each `FLUSH_BYTES_MAX` of a flush. It tolerates clients that read about one kilobyte per second.
pub const FLUSH_TIMEOUT: Duration = Duration::from_secs(30);
/// The size of the read buffer. Every idle socket keeps one, and it is zeroed before each read.
const READ_BUFFER_BYTES: u16 = 2 << 10;
/// The size of the write buffer. It exceeds a session's batch of frames, so each batch takes one write.
const WRITE_BUFFER_BYTES: usize = 2 * FLUSH_BYTES_MAX;
/// The timeout for the closing handshake.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// The size of the read buffer while closing.
const CLOSE_BUFFER_BYTES: usize = 4 << 10;
/// The maximum amount of input to discard while closing.
const CLOSE_DISCARD_BYTES_MAX: usize = 4 << 20;

/// A server-side WebSocket.
#[derive(Debug)]
pub struct Wire<S> {
    stream: WebSocketStream<BudgetedStream<S>>,
    /// Whether a frame was partly written. No other frame may follow it.
    has_partial_frame: bool,
    /// The limit on a frame without a part.
    frame_bytes_max: u32,
}

/// A frame received from the client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Incoming {
    Text(Text),
    Binary,
    /// A pong, or a ping whose pong is already queued.
    PingOrPong,
    Closed,
}

/// Valid UTF-8 text that still uses its receive buffer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Text(Utf8Bytes);

impl Text {
    pub fn as_str(&self) -> &str {
        self.0.as_str()
    }
}

/// A fatal socket error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The connection was lost.
    Gone,
    /// The client violated the WebSocket protocol.
    Protocol,
    NotUtf8,
    TooBig,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Wire<S> {
    /// Wraps an upgraded connection. `read` holds the bytes already read after the handshake. Large frames
    /// reserve their memory from `budget`.
    pub async fn new(io: S, read: Vec<u8>, frame_bytes_max: usize, budget: Arc<Budget>) -> Wire<S> {
        let with_part = frame_bytes_max + MESSAGE_PART_BYTES_MAX;
        let config = WebSocketConfig::default()
            .read_buffer_size(READ_BUFFER_BYTES.into())
            .write_buffer_size(WRITE_BUFFER_BYTES)
            .max_frame_size(Some(with_part))
            .max_message_size(Some(with_part));
        // A reservation then at most doubles for a part.
        let reserved = frame_bytes_max.max(MESSAGE_PART_BYTES_MAX);
        let io = BudgetedStream::new(io, budget, READ_BUFFER_BYTES, reserved);
        let stream = WebSocketStream::from_partially_read(io, read, Role::Server, Some(config));
        Wire {
            stream: stream.await,
            has_partial_frame: false,
            frame_bytes_max: u32::try_from(frame_bytes_max).unwrap_or(u32::MAX),
        }
    }

    /// Receives the next frame. This method is cancel safe.
    pub async fn recv(&mut self) -> Result<Incoming, Fault> {
        let next = self.stream.next().await;
        self.stream.get_mut().finish_frame();
        let bytes_max = self.frame_bytes_max as usize;
        match next {
            Some(Ok(frame))
                if frame.len() > bytes_max && !frame.to_text().is_ok_and(appends_part) =>
            {
                Err(Fault::TooBig)
            }
            Some(Ok(Message::Text(text))) => Ok(Incoming::Text(Text(text))),
            Some(Ok(Message::Binary(_))) => Ok(Incoming::Binary),
            Some(Ok(Message::Ping(_) | Message::Pong(_) | Message::Frame(_))) => {
                Ok(Incoming::PingOrPong)
            }
            Some(Ok(Message::Close(_))) | None => Ok(Incoming::Closed),
            Some(Err(error)) => Err(fault(error)),
        }
    }

    /// Returns the next frame if it has already arrived. Does not register the task for a wakeup.
    pub fn try_recv(&mut self) -> Option<Result<Incoming, Fault>> {
        self.recv().now_or_never()
    }

    /// Writes text frames and any other buffered data in one flush.
    pub async fn send_all(&mut self, frames: &[Bytes]) -> Result<(), Fault> {
        for frame in frames {
            self.feed(Message::Frame(text(frame))).await?;
        }
        self.stream.flush().await.map_err(fault)
    }

    /// Like [`Wire::send_all`], but uses a temporary buffer. The regular buffer never shrinks, so it is
    /// unsuitable for large frames, and for the large first flush of a multiplexed socket.
    pub async fn send_all_unbuffered(&mut self, frames: &[Bytes]) -> Result<(), Fault> {
        self.stream.flush().await.map_err(fault)?;
        self.has_partial_frame = true;
        let io = self.stream.get_mut().connection();
        let written = match frames {
            [frame] if frame.len() > 2 * FLUSH_BYTES_MAX => Box::pin(write_large(io, frame)).await,
            _ => io.write_all(&encode_frames(frames)).await,
        };
        written.map_err(|_| Fault::Gone)?;
        self.has_partial_frame = false;
        io.flush().await.map_err(|_| Fault::Gone)
    }

    /// Queues a ping for the next flush.
    pub async fn ping(&mut self) -> Result<(), Fault> {
        self.feed(Message::Ping(Bytes::new())).await
    }

    /// Completes a closing handshake that the client started. Nothing can be sent afterwards.
    pub async fn closed(&mut self) {
        let close_handshake = async {
            let _ = self.stream.flush().await;
            // For TLS, this also sends `close_notify`.
            self.stream.get_mut().connection().shutdown().await
        };
        // Ignore errors, because the connection is closing anyway.
        let _ = tokio::time::timeout(CLOSE_TIMEOUT, close_handshake).await;
    }

    /// Sends a close frame and waits briefly for the client to disconnect. Nothing can be sent afterwards.
    pub async fn close(&mut self, close: &Close) {
        if self.has_partial_frame {
            return;
        }
        let frame = CloseFrame {
            code: CloseCode::from(close.code),
            reason: Utf8Bytes::from(close.reason()),
        };
        let close_handshake = async {
            self.stream.send(Message::Close(Some(frame))).await.ok()?;
            let io = self.stream.get_mut().connection();
            // The half-close signals to the client that it has received all data.
            io.shutdown().await.ok()?;
            // Allocate on the heap. An array would enlarge the session's future for its whole lifetime.
            let mut buffer = vec![0; CLOSE_BUFFER_BYTES];
            let mut discarded = 0;
            while discarded < CLOSE_DISCARD_BYTES_MAX {
                match io.read(&mut buffer).await {
                    Ok(0) | Err(_) => break,
                    Ok(bytes) => discarded += bytes,
                }
            }
            Some(())
        };
        // Ignore errors, because the connection is closing anyway.
        let _ = tokio::time::timeout(CLOSE_TIMEOUT, close_handshake).await;
    }

    async fn feed(&mut self, message: Message) -> Result<(), Fault> {
        poll_fn(|context| Pin::new(&mut self.stream).poll_ready(context))
            .await
            .map_err(fault)?;
        Pin::new(&mut self.stream)
            .start_send(message)
            .map_err(fault)
    }
}

fn fault(error: Error) -> Fault {
    match error {
        Error::Utf8(_) => Fault::NotUtf8,
        Error::Capacity(_) => Fault::TooBig,
        Error::Protocol(ProtocolError::ResetWithoutClosingHandshake) => Fault::Gone,
        Error::Protocol(_) => Fault::Protocol,
        _ => Fault::Gone,
    }
}

impl From<Fault> for Option<Close> {
    /// Returns the close code for a fault, or `None` if the connection is already lost.
    fn from(fault: Fault) -> Option<Close> {
        match fault {
            Fault::Gone => None,
            Fault::Protocol => Some(Close::PROTOCOL),
            Fault::NotUtf8 => Some(Close::NOT_UTF8),
            Fault::TooBig => Some(Close::TOO_BIG),
        }
    }
}

/// Writes a frame without copying it. Fails as soon as the client stops reading, so that the frame does not hold its
/// memory for long.
async fn write_large(io: &mut (impl AsyncWrite + Unpin), frame: &[u8]) -> std::io::Result<()> {
    let header = encode_header(frame.len());
    for chunk in std::iter::once(&header[..]).chain(frame.chunks(FLUSH_BYTES_MAX)) {
        tokio::time::timeout(FLUSH_TIMEOUT, io.write_all(chunk)).await??;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::DuplexStream;
    use tokio_tungstenite::tungstenite::protocol::frame::Frame;
    use tokio_tungstenite::tungstenite::protocol::frame::coding::Data;
    use tokio_tungstenite::tungstenite::protocol::frame::coding::OpCode;

    const FRAME_BYTES_MAX: usize = 1_000;

    async fn pair() -> (Wire<DuplexStream>, WebSocketStream<DuplexStream>) {
        let (server, client) = tokio::io::duplex(1 << 16);
        let client = WebSocketStream::from_raw_socket(client, Role::Client, None);
        let server = Wire::new(server, Vec::new(), FRAME_BYTES_MAX, Budget::new(1));
        tokio::join!(server, client)
    }

    fn code(message: Option<Result<Message, Error>>) -> u16 {
        match message {
            Some(Ok(Message::Close(Some(frame)))) => frame.code.into(),
            other => panic!("no close frame but {other:?}"),
        }
    }

    #[tokio::test]
    async fn text_goes_both_ways() {
        let (mut server, mut client) = pair().await;
        client.send(Message::text("hé")).await.unwrap();
        let Ok(Incoming::Text(text)) = server.recv().await else {
            panic!("no text");
        };
        assert_eq!(text.as_str(), "hé");
        assert_eq!(server.try_recv(), None);
        let frames = [Bytes::from("a"), Bytes::from("b")];
        server.send_all(&frames).await.unwrap();
        assert_eq!(client.next().await.unwrap().unwrap(), Message::text("a"));
        assert_eq!(client.next().await.unwrap().unwrap(), Message::text("b"));
    }

    #[tokio::test]
    async fn what_is_written_past_a_session_is_the_same_protocol() {
        let lengths = [0, 125, 126, 65_535, 65_536];
        let frames = lengths.map(|length| Bytes::from("x".repeat(length)));
        let (mut server, mut client) = pair().await;
        let bytes = encode_frames(&frames);
        let writing = tokio::spawn(async move {
            server.stream.get_mut().write_all(&bytes).await.unwrap();
            server
        });
        for length in lengths {
            let expected = Message::text("x".repeat(length));
            assert!(
                client.next().await.unwrap().unwrap() == expected,
                "{length}"
            );
        }
        drop(writing.await.unwrap());
    }

    #[tokio::test]
    async fn a_client_that_sends_on_still_sees_the_close_code() {
        let (mut server, mut client) = pair().await;
        let long = Message::text("x".repeat(FRAME_BYTES_MAX + 1));
        client.send(long).await.unwrap();
        assert_eq!(server.recv().await, Err(Fault::TooBig));
        let closing = tokio::spawn(async move { server.close(&Close::TOO_BIG).await });
        assert_eq!(code(client.next().await), 1009);
        drop(client);
        closing.await.unwrap();
    }

    #[tokio::test]
    async fn invalid_utf8_is_a_fault() {
        let (mut server, mut client) = pair().await;
        let bytes = Bytes::from_static(b"a\xff");
        let frame = Frame::message(bytes, OpCode::Data(Data::Text), true);
        client.send(Message::Frame(frame)).await.unwrap();
        assert_eq!(server.recv().await, Err(Fault::NotUtf8));
        let closing = tokio::spawn(async move { server.close(&Close::NOT_UTF8).await });
        assert_eq!(code(client.next().await), 1007);
        drop(client);
        closing.await.unwrap();
    }

    #[tokio::test]
    async fn a_client_that_leaves_is_answered() {
        let (mut server, mut client) = pair().await;
        client.close(None).await.unwrap();
        assert_eq!(server.recv().await, Ok(Incoming::Closed));
        server.closed().await;
        assert!(matches!(
            client.next().await,
            Some(Ok(Message::Close(_))) | None
        ));
        let (mut server, client) = pair().await;
        drop(client);
        assert_eq!(server.recv().await, Err(Fault::Gone));
    }
}
