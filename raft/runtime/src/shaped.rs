//! Simulated sockets with bandwidth limits and periodic node freezes, which turmoil does not provide.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::Context;
use std::task::Poll;
use std::task::ready;
use std::time::Duration;

use tokio::io::AsyncRead;
use tokio::io::AsyncWrite;
use tokio::io::ReadBuf;
use tokio::time::Instant;
use tokio::time::Sleep;

use crate::sim;

/// The backlog, in transmission time, that a link buffers before writes block. It models a router's queue.
const QUEUE: Duration = Duration::from_millis(20);
/// The maximum size of one write on a limited link, so that its connections share the bandwidth.
const TURN_BYTES: usize = 4_096;

/// One direction between two hosts.
#[derive(Default)]
struct Link {
    /// Bytes per second; unlimited if `None`.
    rate: Option<u32>,
    /// The simulated time at which all accepted bytes will have been transmitted.
    free_at: Duration,
    carried: u64,
}

thread_local! {
    static LINKS: RefCell<BTreeMap<(IpAddr, IpAddr), Link>> = RefCell::default();
}

/// Clears all links, at the start of a simulation.
pub fn reset() {
    LINKS.take();
}

/// Limits one direction between two hosts to `rate` bytes per second.
pub fn set_bandwidth(from: IpAddr, to: IpAddr, rate: Option<u32>) {
    LINKS.with_borrow_mut(|links| links.entry((from, to)).or_default().rate = rate);
}

/// Returns the number of bytes sent in one direction.
pub fn carried(from: IpAddr, to: IpAddr) -> u64 {
    LINKS.with_borrow(|links| links.get(&(from, to)).map_or(0, |link| link.carried))
}

pub struct TcpListener(turmoil::net::TcpListener);

impl TcpListener {
    /// # Errors
    /// If the port is in use.
    pub async fn bind(address: SocketAddr) -> io::Result<TcpListener> {
        turmoil::net::TcpListener::bind(address)
            .await
            .map(TcpListener)
    }

    /// # Errors
    /// If turmoil's `accept` fails.
    pub async fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        let (stream, from) = self.0.accept().await?;
        Ok((TcpStream::new(stream)?, from))
    }

    /// # Errors
    /// If turmoil's `local_addr` fails.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }
}

pub struct TcpStream {
    stream: turmoil::net::TcpStream,
    link: (IpAddr, IpAddr),
    read_pause: Option<Pin<Box<Sleep>>>,
    write_pause: Option<Pin<Box<Sleep>>>,
}

impl TcpStream {
    /// # Errors
    /// If the connection is refused or the host is unreachable.
    pub async fn connect(address: &str) -> io::Result<TcpStream> {
        TcpStream::new(turmoil::net::TcpStream::connect(address).await?)
    }

    fn new(stream: turmoil::net::TcpStream) -> io::Result<TcpStream> {
        Ok(TcpStream {
            link: (stream.local_addr()?.ip(), stream.peer_addr()?.ip()),
            stream,
            read_pause: None,
            write_pause: None,
        })
    }
}

impl std::ops::Deref for TcpStream {
    type Target = turmoil::net::TcpStream;

    fn deref(&self) -> &Self::Target {
        &self.stream
    }
}

/// Polls the current pause, or starts one of `length` if there is none.
fn poll_pause(
    pause: &mut Option<Pin<Box<Sleep>>>,
    length: Duration,
    context: &mut Context<'_>,
) -> Poll<()> {
    if pause.is_none() && !length.is_zero() {
        *pause = Some(Box::pin(tokio::time::sleep_until(Instant::now() + length)));
    }
    if let Some(sleep) = pause {
        ready!(sleep.as_mut().poll(context));
    }
    *pause = None;
    Poll::Ready(())
}

impl AsyncRead for TcpStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(poll_pause(&mut self.read_pause, sim::frozen_for(), context));
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for TcpStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let (key, now) = (self.link, turmoil::sim_elapsed().unwrap_or_default());
        let (rate, free_at) = LINKS.with_borrow_mut(|links| {
            let link = links.entry(key).or_default();
            (link.rate, link.free_at.max(now))
        });
        let wait = (free_at - now).saturating_sub(QUEUE).max(sim::frozen_for());
        ready!(poll_pause(&mut self.write_pause, wait, context));
        let bytes = &bytes[..rate.map_or(bytes.len(), |_| bytes.len().min(TURN_BYTES))];
        let written = ready!(Pin::new(&mut self.stream).poll_write(context, bytes))?;
        LINKS.with_borrow_mut(|links| {
            let link = links.entry(key).or_default();
            link.carried += written as u64;
            link.free_at = rate.map_or(now, |rate| {
                free_at + Duration::from_secs(written as u64) / rate
            });
        });
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
