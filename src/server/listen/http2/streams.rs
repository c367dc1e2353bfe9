//! Runs the streams of an HTTP/2 connection, and limits the memory and the time that a slow reader takes.
//!
//! A client can keep reading the connection but withhold one stream's flow-control window. The connection's
//! stall timeout does not see that, so each stream has its own. Once hyper has queued a response's last piece, the
//! stream can no longer be reset, so a stall then closes the connection.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::Pin;
use std::pin::pin;
use std::sync::Arc;
use std::task::Context;
use std::task::Poll;
use std::task::ready;
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use hyper::body::Body as HttpBody;
use hyper::body::Frame;
use hyper::body::SizeHint;
use hyper::rt::Executor;
use tokio::sync::Notify;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio::time::sleep_until;

/// The size of the pieces in which a body is passed to hyper: one DATA frame of the default size.
const PIECE_BYTES_MAX: usize = 16 << 10;
/// The unsent bytes of a stream above which hyper takes no further piece.
pub const SEND_BUFFER_BYTES: usize = 2 * PIECE_BYTES_MAX;

tokio::task_local! {
    /// The time at which hyper took this stream's last piece, until it asks for the next one.
    static WRITING_SINCE: Cell<Option<Instant>>;
    /// The number of this stream's pieces that have not been written yet.
    static UNWRITTEN: watch::Sender<usize>;
}

/// The executor of one connection's streams.
#[derive(Clone)]
pub struct Streams {
    running: watch::Sender<usize>,
    stalled: Arc<Notify>,
    stall_max: Duration,
}

/// Adds one to a count until it is dropped.
struct Counted(watch::Sender<usize>);

/// A response body that hyper takes piece by piece, as the client reads. hyper would otherwise buffer a whole
/// response, and release its memory reservation.
pub struct PacedBody<G> {
    body: Body,
    /// The rest of the body's current chunk.
    rest: Bytes,
    /// Held until the body has ended and its last piece has been written.
    guard: Arc<G>,
}

struct Piece<G> {
    /// A copy, because a slice would keep the whole chunk in memory.
    bytes: Vec<u8>,
    _guard: Arc<G>,
    _unwritten: Counted,
}

impl Streams {
    pub fn new(stall_max: Duration) -> Streams {
        Streams {
            running: watch::Sender::new(0),
            stalled: Arc::default(),
            stall_max,
        }
    }

    pub fn is_empty(&self) -> bool {
        *self.running.borrow() == 0
    }

    /// Waits until the end of a response has stalled. The caller must then close the connection.
    pub async fn wait_stalled(&self) {
        self.stalled.notified().await;
    }

    /// Waits until no stream has been running for `duration`.
    pub async fn wait_idle(&self, duration: Duration) {
        let mut running = self.running.subscribe();
        loop {
            // This cannot fail, because `self` owns a sender.
            let _ = running.wait_for(|running| *running == 0).await;
            let changed = tokio::time::timeout(duration, running.changed());
            if changed.await.is_err() {
                return;
            }
        }
    }
}

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for Streams {
    fn execute(&self, stream: F) {
        let (running, stall_max) = (Counted::new(&self.running), self.stall_max);
        let (unwritten, stalled) = (watch::Sender::new(0), Arc::clone(&self.stalled));
        accord_raft::spawn(WRITING_SINCE.scope(Cell::new(None), async move {
            UNWRITTEN
                .scope(unwritten.clone(), run_until_stalled(stream, stall_max))
                .await;
            if !wait_written(&unwritten, stall_max).await {
                stalled.notify_one();
            }
            drop(running);
        }));
    }
}

impl Counted {
    fn new(count: &watch::Sender<usize>) -> Counted {
        count.send_modify(|count| *count += 1);
        Counted(count.clone())
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.send_modify(|count| *count -= 1);
    }
}

/// Waits until no piece is left. Returns false if one piece takes longer than `stall_max`.
async fn wait_written(unwritten: &watch::Sender<usize>, stall_max: Duration) -> bool {
    let mut count = unwritten.subscribe();
    while *count.borrow_and_update() > 0 {
        if tokio::time::timeout(stall_max, count.changed())
            .await
            .is_err()
        {
            return false;
        }
    }
    true
}

/// Drops `stream`, which resets it, if one piece takes longer than `stall_max`.
async fn run_until_stalled(stream: impl Future<Output = ()>, stall_max: Duration) {
    let mut stream = pin!(stream);
    let mut timer = pin!(sleep_until(Instant::now()));
    poll_fn(|context| {
        if stream.as_mut().poll(context).is_ready() {
            return Poll::Ready(());
        }
        let Some(since) = WRITING_SINCE.with(Cell::get) else {
            return Poll::Pending;
        };
        timer.as_mut().reset(since + stall_max);
        timer.as_mut().poll(context)
    })
    .await;
}

impl<G> PacedBody<G> {
    pub fn new(body: Body, guard: G) -> PacedBody<G> {
        PacedBody {
            body,
            rest: Bytes::new(),
            guard: Arc::new(guard),
        }
    }
}

impl<G: Send + Sync + 'static> HttpBody for PacedBody<G> {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        WRITING_SINCE.with(|since| since.set(None));
        while self.rest.is_empty() {
            match ready!(Pin::new(&mut self.body).poll_frame(context)) {
                Some(Ok(frame)) if frame.is_data() => {
                    self.rest = frame.into_data().unwrap_or_default()
                }
                other => return Poll::Ready(other),
            }
        }
        let bytes = self.rest.len().min(PIECE_BYTES_MAX);
        let piece = Piece {
            bytes: self.rest.split_to(bytes).to_vec(),
            _guard: Arc::clone(&self.guard),
            _unwritten: UNWRITTEN.with(Counted::new),
        };
        WRITING_SINCE.with(|since| since.set(Some(Instant::now())));
        Poll::Ready(Some(Ok(Frame::data(Bytes::from_owner(piece)))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let exact = self.body.size_hint().exact();
        exact.map_or_else(SizeHint::default, |bytes| {
            SizeHint::with_exact(bytes + self.rest.len() as u64)
        })
    }
}

impl<G> AsRef<[u8]> for Piece<G> {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use http_body_util::BodyExt as _;
    use hyper::body::Incoming;
    use hyper::service::service_fn;
    use hyper::{Request, Response, client, server};
    use hyper_util::rt::{TokioExecutor, TokioIo};

    use super::*;

    const STALL_MAX: Duration = Duration::from_secs(30);
    const BODY_BYTES: usize = 1 << 20;
    const WINDOW_BYTES: u32 = 64 << 10;

    /// Returns a client of a server whose every response holds a clone of `guard`.
    async fn connect(
        streams: &Streams,
        guard: &Arc<()>,
        window_bytes: u32,
    ) -> client::conn::http2::SendRequest<Body> {
        let (ours, theirs) = tokio::io::duplex(4_096);
        let guard = Arc::downgrade(guard);
        let service = service_fn(move |request: Request<Incoming>| {
            let body = match request.uri().path() {
                "/quiet" => {
                    Body::from_stream(futures_util::stream::pending::<Result<Bytes, Infallible>>())
                }
                "/window" => Body::from(vec![7; WINDOW_BYTES as usize + 2]),
                _ => Body::from(vec![7; BODY_BYTES]),
            };
            let response = Response::new(PacedBody::new(body, guard.upgrade()));
            async { Ok::<_, Infallible>(response) }
        });
        let mut server = server::conn::http2::Builder::new(streams.clone());
        server.max_send_buf_size(SEND_BUFFER_BYTES);
        tokio::spawn(server.serve_connection(TokioIo::new(ours), service));
        let mut client = client::conn::http2::Builder::new(TokioExecutor::new());
        client.initial_stream_window_size(window_bytes);
        let (sender, connection) = client.handshake(TokioIo::new(theirs)).await.unwrap();
        tokio::spawn(connection);
        sender
    }

    async fn get(sender: &mut client::conn::http2::SendRequest<Body>, path: &str) -> Incoming {
        let request = Request::get(format!("https://node.test{path}")).body(Body::empty());
        sender
            .send_request(request.unwrap())
            .await
            .unwrap()
            .into_body()
    }

    #[tokio::test(start_paused = true)]
    async fn an_unread_stream_is_reset_and_its_connection_stays_open() {
        let (streams, guard) = (Streams::new(STALL_MAX), Arc::new(()));
        let mut sender = connect(&streams, &guard, WINDOW_BYTES).await;
        let unread = get(&mut sender, "/").await;
        sleep_until(Instant::now() + STALL_MAX / 2).await;
        assert_eq!(Arc::strong_count(&guard), 2);
        streams.wait_idle(Duration::from_secs(1)).await;
        assert_eq!(Arc::strong_count(&guard), 1);
        assert!(unread.collect().await.is_err());
        let next = get(&mut sender, "/").await.collect().await.unwrap();
        assert!(next.to_bytes() == vec![7; BODY_BYTES]);
    }

    #[tokio::test(start_paused = true)]
    async fn an_unread_last_piece_counts_as_running_until_it_stalls() {
        let (streams, guard) = (Streams::new(STALL_MAX), Arc::new(()));
        // The window ends inside the last piece, because hyper queues a piece only while the window is open.
        let mut sender = connect(&streams, &guard, WINDOW_BYTES + 1).await;
        get(&mut sender, "/window").await.collect().await.unwrap();
        let stalled = || tokio::time::timeout(STALL_MAX * 2, streams.wait_stalled());
        assert!(stalled().await.is_err() && streams.is_empty());
        let _unread = get(&mut sender, "/window").await;
        sleep_until(Instant::now() + STALL_MAX / 2).await;
        assert!(!streams.is_empty());
        assert!(stalled().await.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_reader_and_a_quiet_response_are_not_reset() {
        let (streams, guard) = (Streams::new(STALL_MAX), Arc::new(()));
        let mut sender = connect(&streams, &guard, WINDOW_BYTES).await;
        let quiet = get(&mut sender, "/quiet").await;
        let mut slow = get(&mut sender, "/").await;
        let mut read = 0;
        while let Some(frame) = slow.frame().await {
            read += frame.unwrap().into_data().unwrap().len();
            sleep_until(Instant::now() + STALL_MAX / 8).await;
        }
        assert_eq!((read, Arc::strong_count(&guard)), (BODY_BYTES, 2));
        drop(quiet);
        streams.wait_idle(Duration::from_secs(1)).await;
        assert_eq!(Arc::strong_count(&guard), 1);
    }
}
