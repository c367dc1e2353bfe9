//! Accepts incoming connections and serves their requests.
//!
//! An unverified connection holds only a handshake permit, and only until the handshake timeout. Each peer
//! has one served connection: the newest, which starts once reading from the previous one has stopped.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use accord_runtime::lock::lock;
use accord_runtime::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, oneshot};
use tokio::task::JoinSet;
use tracing::{debug, info, warn};

use super::handshake::{self, HandshakeError, Negotiated};
use super::hello::{Reason, Refusal};
use super::link::{CloseReason, Link, Role};
use super::mailbox::Mailbox;
use super::{NodeId, Shared, Stream};

/// The maximum number of concurrent handshakes. Each holds a socket and at most 8 KiB (72 KiB with
/// encryption).
const HANDSHAKES_MAX: usize = 128;
/// The delay after a failed accept, since an error such as `EMFILE` would recur immediately.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);

/// The current incoming connection from a peer.
pub(super) struct Incoming {
    pub(super) mailbox: Arc<Mailbox>,
    /// Resolves when the connection is no longer read.
    ended: oneshot::Receiver<()>,
}

pub(super) async fn run(shared: Arc<Shared>, listener: TcpListener) {
    let mut connections = JoinSet::new();
    tokio::select! {
        () = shared.until_stopped() => {}
        () = accept_loop(&shared, &listener, &mut connections) => {}
    }
    drop(listener);
    while connections.join_next().await.is_some() {}
}

async fn accept_loop(shared: &Arc<Shared>, listener: &TcpListener, connections: &mut JoinSet<()>) {
    let permits = Arc::new(Semaphore::new(HANDSHAKES_MAX));
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            Some(_) = connections.join_next() => continue,
        };
        let (stream, from) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                let text = format!("cannot accept connections: {error}");
                if shared.should_warn(&text) {
                    warn!("{text}");
                }
                // No event signals that file descriptors are available again.
                accord_runtime::pause(ACCEPT_RETRY_DELAY).await;
                continue;
            }
        };
        let Ok(permit) = Arc::clone(&permits).try_acquire_owned() else {
            let text = format!("{HANDSHAKES_MAX} handshakes are already in progress");
            report_failure(
                shared,
                from,
                &HandshakeError::RefusedLocally(Refusal::new(Reason::TooMany, text)),
            );
            continue;
        };
        let shared = Arc::clone(shared);
        connections.spawn(accord_runtime::boxed(async move {
            let agreed = run_handshake(&shared, stream, from).await;
            drop(permit);
            if let Some((negotiated, stream)) = agreed {
                serve(&shared, negotiated, stream).await;
            }
        }));
    }
}

async fn run_handshake(
    shared: &Arc<Shared>,
    tcp: TcpStream,
    from: SocketAddr,
) -> Option<(Negotiated, Stream)> {
    let attempt = async {
        tcp.set_nodelay(true)?;
        let mut stream = match &shared.config.encryption {
            Some(encryption) => encryption
                .accept(tcp)
                .await
                .map_err(HandshakeError::from_encryption_error)?,
            None => Stream::Plain(tcp),
        };
        Ok((handshake::accept(shared, &mut stream).await?, stream))
    };
    let timeout = shared.config.timing.handshake_timeout;
    let agreed = tokio::select! {
        () = shared.until_stopped() => return None,
        agreed = tokio::time::timeout(timeout, attempt) => agreed,
    };
    let too_late = |_| {
        let text = format!("the handshake timed out after {} ms", timeout.as_millis());
        Err(HandshakeError::RefusedLocally(Refusal::new(
            Reason::TimedOut,
            text,
        )))
    };
    match agreed.unwrap_or_else(too_late) {
        Ok(agreed) => Some(agreed),
        Err(failure) => {
            report_failure(shared, from, &failure);
            None
        }
    }
}

/// Serves a connection from the end of its handshake until it closes. It first waits for the connection that
/// it replaces, even if it has itself been replaced meanwhile, so connections end in order.
async fn serve(shared: &Arc<Shared>, negotiated: Negotiated, stream: Stream) {
    let Negotiated {
        node,
        has_flow_control,
    } = negotiated;
    let mailbox = Arc::new(Mailbox::new(
        has_flow_control,
        shared.config.queue_bytes_max,
    ));
    let (has_ended, ended) = oneshot::channel();
    let replaced = lock(&shared.incoming).insert(
        node,
        Incoming {
            mailbox: Arc::clone(&mailbox),
            ended,
        },
    );
    if shared.is_stopped() || shared.peer(node).is_none() {
        mailbox.close();
    }
    if let Some(replaced) = replaced {
        replaced.mailbox.close();
        // An error means that the task is gone, so the connection has ended too.
        let _ = replaced.ended.await;
    }
    shared.counters.accepts.add(1);
    debug!(peer = node, "accepted a peer connection");
    if let Some(peer) = shared.peer(node).filter(|peer| !peer.is_up()) {
        // The peer is reachable, so skip the dial backoff.
        peer.redial.notify_one();
    }
    let end = Link::new(
        Arc::clone(shared),
        Role::Accepted(node),
        Arc::clone(&mailbox),
        stream,
    )
    .ended()
    .await;
    drop(has_ended);

    let mut incoming = lock(&shared.incoming);
    if incoming
        .get(&node)
        .is_some_and(|newest| Arc::ptr_eq(&newest.mailbox, &mailbox))
    {
        incoming.remove(&node);
    }
    drop(incoming);
    report_end(shared, node, &end);
}

fn report_end(shared: &Shared, node: NodeId, end: &CloseReason) {
    if let Some(refusal) = end.refusal() {
        shared.counters.refused(&refusal);
    }
    let text = format!("connection of node {node} ended: {end}");
    match end {
        CloseReason::Closed | CloseReason::HungUp => debug!(peer = node, "{text}"),
        CloseReason::Broken(_) | CloseReason::Silent => info!(peer = node, "{text}"),
        CloseReason::BadFrame(_) | CloseReason::Overflowed | CloseReason::Panicked => {
            if shared.should_warn(&text) {
                warn!(peer = node, "{text}");
            }
        }
    }
}

/// Counts and logs a failed handshake. Log deduplication ignores the address, since each attempt uses a new
/// port.
fn report_failure(shared: &Shared, from: SocketAddr, failure: &HandshakeError) {
    let text = match failure {
        // A port scan, or a node that stopped during the handshake.
        HandshakeError::Broken(error) if error.kind() == io::ErrorKind::UnexpectedEof => return,
        HandshakeError::Broken(error) => {
            format!("a connection broke during its handshake: {error}")
        }
        HandshakeError::RefusedLocally(refusal) => format!("refusing a connection: {refusal}"),
        HandshakeError::RefusedByPeer(refusal) => {
            format!("a dialling node refused the connection: {refusal}")
        }
    };
    if let Some(refusal) = failure.refusal() {
        shared.counters.refused(refusal);
    }
    if shared.should_warn(&text) {
        warn!(%from, "{text}");
    }
}
