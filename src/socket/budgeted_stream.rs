//! Applies the memory budget to large incoming frames.
//!
//! The start of a frame fits in the read buffer that every socket has. Before reading the rest of a longer
//! frame, the socket reserves memory for the maximum frame size in one step. Partly read frames therefore
//! cannot deadlock on memory. Until the reservation succeeds, the remaining bytes stay in the TCP buffers.
//! Only a frame with a part may be longer still. Its reservation then grows without waiting.

use std::fmt;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Context;
use std::task::Poll;
use std::task::ready;

use accord_raft::Budget;
use accord_raft::Reservation;
use accord_raft::machine::channel::MESSAGE_PART_BYTES_MAX;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use tokio::io::AsyncRead;
use tokio::io::AsyncWrite;
use tokio::io::ReadBuf;

/// A connection that pauses reading while a large frame waits for memory.
pub struct BudgetedStream<S> {
    io: S,
    budget: Arc<Budget>,
    /// The size of a reservation. These fields are narrow because every idle socket stores them.
    frame_bytes_max: u32,
    /// The number of bytes that can be read without a reservation.
    buffer_bytes: u16,
    /// The number of bytes read since the last complete frame. The count saturates.
    partial_frame_bytes: u16,
    /// The reservation for the current frame, or `None` if it needs none.
    memory: Option<Box<Memory>>,
}

enum Memory {
    Awaited(BoxFuture<'static, Reservation>),
    Held { hold: Reservation, used: usize },
}

impl<S> BudgetedStream<S> {
    pub fn new(io: S, budget: Arc<Budget>, buffer_bytes: u16, frame_bytes_max: usize) -> Self {
        BudgetedStream {
            io,
            budget,
            frame_bytes_max: u32::try_from(frame_bytes_max).unwrap_or(u32::MAX),
            buffer_bytes,
            partial_frame_bytes: 0,
            memory: None,
        }
    }

    /// Releases the reservation after a complete frame has been consumed.
    pub fn finish_frame(&mut self) {
        self.partial_frame_bytes = 0;
        self.memory = None;
    }

    /// Returns the underlying connection. Reads on it bypass the budget, so the caller must discard the data.
    pub fn connection(&mut self) -> &mut S {
        &mut self.io
    }

    fn poll_memory(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if self.partial_frame_bytes < self.buffer_bytes {
            return Poll::Ready(());
        }
        let memory = self.memory.get_or_insert_with(|| {
            let bytes = usize::try_from(self.frame_bytes_max).unwrap_or(usize::MAX);
            Box::new(match self.budget.try_hold(bytes) {
                Some(hold) => Memory::Held { hold, used: 0 },
                None => Memory::Awaited(Arc::clone(&self.budget).hold(bytes).boxed()),
            })
        });
        if let Memory::Awaited(hold) = &mut **memory {
            let hold = ready!(hold.poll_unpin(context));
            **memory = Memory::Held { hold, used: 0 };
        }
        Poll::Ready(())
    }
}

impl<S: fmt::Debug> fmt::Debug for BudgetedStream<S> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_tuple("Intake").field(&self.io).finish()
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for BudgetedStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(self.poll_memory(context));
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.io).poll_read(context, buffer))?;
        let (bytes_read, reserved) = (
            buffer.filled().len() - before,
            self.frame_bytes_max as usize,
        );
        if let Some(Memory::Held { hold, used }) = self.memory.as_deref_mut() {
            *used += bytes_read;
            if *used > reserved {
                hold.grow_to(reserved + MESSAGE_PART_BYTES_MAX);
            }
        }
        let bytes_read = u16::try_from(bytes_read).unwrap_or(u16::MAX);
        self.partial_frame_bytes = self.partial_frame_bytes.saturating_add(bytes_read);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for BudgetedStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::AsyncReadExt as _;
    use tokio::io::AsyncWriteExt as _;

    const BUFFER_BYTES: u16 = 10;

    #[tokio::test]
    async fn a_long_frame_is_read_on_when_there_is_memory_for_it() {
        let budget = Budget::new(100);
        let others = budget.try_hold(100);
        let (mut client, server) = tokio::io::duplex(1_000);
        let mut budgeted_stream =
            BudgetedStream::new(server, Arc::clone(&budget), BUFFER_BYTES, 1_000);
        client
            .write_all(&[7; 4 * BUFFER_BYTES as usize])
            .await
            .unwrap();
        let mut bytes = [0; BUFFER_BYTES as usize];
        // Short ones need none.
        for _ in 0..2 {
            budgeted_stream.read_exact(&mut bytes).await.unwrap();
            budgeted_stream.finish_frame();
        }
        budgeted_stream.read_exact(&mut bytes).await.unwrap();
        assert!(
            budgeted_stream
                .read_exact(&mut bytes)
                .now_or_never()
                .is_none()
        );
        drop(others);
        budgeted_stream.read_exact(&mut bytes).await.unwrap();
        assert_eq!(budget.taken(), 1_000);
        client.write_all(&[7; 1_000]).await.unwrap();
        budgeted_stream.read_exact(&mut [0; 1_000]).await.unwrap();
        assert_eq!(budget.taken(), 1_000 + MESSAGE_PART_BYTES_MAX);
        budgeted_stream.finish_frame();
        assert_eq!(budget.taken(), 0);
    }
}
