//! Outgoing connections. One task per peer dials it, runs the link, and redials after a failure.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use accord_runtime::{self as edge, TcpStream};
use tokio::time::Instant;
use tracing::{info, warn};

use super::handshake::{self, HandshakeError, Negotiated};
use super::hello::{Reason, Refusal};
use super::link::{CloseReason, Link, Role};
use super::liveness::Backoff;
use super::mailbox::Mailbox;
use super::peer::PeerState;
use super::{NodeId, Rejection, Shared, Stream, Traffic};

/// Dials a peer and runs its link until the transport stops or drops the peer. The task that does so closes
/// an open link, which then shuts down normally here.
pub(super) async fn run(shared: Arc<Shared>, peer: Arc<PeerState>) {
    let timing = &shared.config.timing;
    let mut backoff = Backoff::new(timing);
    let mut ups = 0_u64;
    while !peer.is_dropped() {
        let mut is_refused = false;
        let attempt = tokio::select! {
            () = shared.until_stopped() => return,
            attempt = connect_any(&shared, &peer) => attempt,
        };
        match attempt {
            Ok(connection) => {
                let up_at = Instant::now();
                is_refused = !run_link(&shared, &peer, connection, ups > 0).await;
                ups += u64::from(!is_refused);
                // Keep backing off if the link broke soon after it came up.
                if up_at.elapsed() >= timing.redial_max {
                    backoff.reset();
                }
            }
            Err(failures) => {
                // The preferred address comes last, so that its error is the one that operators see.
                for (addr, failure) in failures.iter().rev() {
                    report_failure(&shared, &peer, addr, failure);
                }
            }
        }
        let pause = backoff.pause(edge::random());
        // If this node rejected the link, an incoming connection must not cut the backoff short: both nodes
        // would redial in a tight loop.
        let contact = async {
            match is_refused {
                true => std::future::pending().await,
                false => peer.redial.notified().await,
            }
        };
        tokio::select! {
            () = shared.until_stopped() => return,
            _ = tokio::time::timeout(pause, contact) => {}
        }
    }
}

/// A connection that has completed its handshake.
struct Connection {
    addr: String,
    negotiated: Negotiated,
    stream: Stream,
}

/// Tries the peer's addresses in order. Returns each address with its error if all fail.
async fn connect_any(
    shared: &Arc<Shared>,
    peer: &PeerState,
) -> Result<Connection, Vec<(String, HandshakeError)>> {
    let mut failures = Vec::new();
    for addr in peer.addresses() {
        match connect(shared, peer.node, &addr).await {
            Ok((negotiated, stream)) => {
                return Ok(Connection {
                    addr,
                    negotiated,
                    stream,
                });
            }
            Err(failure) => failures.push((addr, failure)),
        }
    }
    Err(failures)
}

async fn connect(
    shared: &Arc<Shared>,
    node: NodeId,
    addr: &str,
) -> Result<(Negotiated, Stream), HandshakeError> {
    let attempt = async {
        let tcp = open(addr).await?;
        let mut stream = match &shared.config.encryption {
            None => Stream::Plain(tcp),
            Some(encryption) => match encryption.dial(addr, tcp).await {
                Ok(Some(stream)) => stream,
                Ok(None) => Stream::Plain(open(addr).await?),
                Err(error) => return Err(HandshakeError::from_encryption_error(error)),
            },
        };
        let negotiated = handshake::dial(shared, node, &mut stream).await?;
        Ok((negotiated, stream))
    };
    match tokio::time::timeout(shared.config.timing.handshake_timeout, attempt).await {
        Ok(result) => result,
        Err(_) => Err(HandshakeError::Broken(io::ErrorKind::TimedOut.into())),
    }
}

async fn open(addr: &str) -> io::Result<TcpStream> {
    let tcp = TcpStream::connect(addr).await?;
    if tcp.local_addr()? == tcp.peer_addr()? {
        // Dialling a closed local port can connect the socket to itself (TCP simultaneous open).
        return Err(io::ErrorKind::ConnectionRefused.into());
    }
    tcp.set_nodelay(true)?;
    Ok(tcp)
}

/// Runs a link until it ends. Returns false if it never came up.
///
/// Calls are possible by the time `peer_up` runs, and all calls have ended by the time `peer_down` runs.
async fn run_link(
    shared: &Arc<Shared>,
    peer: &Arc<PeerState>,
    connection: Connection,
    again: bool,
) -> bool {
    let Connection {
        addr,
        negotiated,
        stream,
    } = connection;
    let mailbox = Arc::new(Mailbox::new(
        negotiated.has_flow_control,
        shared.config.queue_bytes_max,
    ));
    let link = Link::new(
        Arc::clone(shared),
        Role::Dialled(Arc::clone(peer)),
        Arc::clone(&mailbox),
        stream,
    );
    let mut link = pin!(link.ended());
    let reconnections = shared.reconnections.load(Ordering::SeqCst);
    let introduced = tokio::select! {
        introduced = introduce(shared, peer.node, &mailbox) => introduced.map_err(|why| {
            HandshakeError::RefusedLocally(Refusal::new(Reason::OtherIdentity, why.to_string()))
        }),
        end = &mut link => Err(HandshakeError::Broken(io::Error::other(end))),
        () = shared.until_stopped() => return false,
    };
    if let Err(failure) = introduced {
        report_failure(shared, peer, &addr, &failure);
        return false;
    }
    peer.went_up(Arc::clone(&mailbox));
    if shared.is_stopped()
        || peer.is_dropped()
        || shared.reconnections.load(Ordering::SeqCst) != reconnections
    {
        mailbox.close();
    }
    shared.counters.connects.add(1);
    shared.counters.reconnects.add(usize::from(again));
    info!(peer = peer.node, %addr, "link to peer is up");
    shared.sightings_changed();
    shared.service.peer_up(peer.node);

    let end = link.await;

    peer.went_down(end.to_string());
    if let Some(refusal) = end.refusal() {
        shared.counters.refused(&refusal);
    }
    let text = format!("link to node {} is lost: {end}", peer.node);
    if matches!(end, CloseReason::Closed) {
        info!(peer = peer.node, "{text}");
    } else if shared.should_warn(&text) {
        warn!(peer = peer.node, "{text}");
    }
    shared.sightings_changed();
    shared.service.peer_down(peer.node);
    true
}

/// Sends the introduction and validates the response. No other call can use the link until this succeeds.
async fn introduce(
    shared: &Arc<Shared>,
    node: NodeId,
    mailbox: &Arc<Mailbox>,
) -> Result<(), Rejection> {
    let service = Arc::clone(&shared.service);
    let introduction = edge::blocking(move || service.introduction()).await;
    let stopping = |_| Rejection::from("this node is stopping");
    let Some((kind, body)) = introduction.map_err(stopping)?? else {
        return Ok(());
    };
    let deadline = shared.config.timing.handshake_timeout;
    let answer = mailbox
        .call(Traffic::Control, kind, &[body], deadline)
        .await;
    let service = Arc::clone(&shared.service);
    let validated = edge::blocking(move || service.introduced(node, answer)).await;
    validated.map_err(stopping)?
}

fn report_failure(shared: &Shared, peer: &PeerState, addr: &str, failure: &HandshakeError) {
    if let HandshakeError::RefusedByPeer(refusal) = failure {
        shared.service.refused_by(peer.node, refusal.reason);
    }
    let text = match failure {
        HandshakeError::Broken(error) => {
            format!("cannot reach node {} at {addr}: {error}", peer.node)
        }
        HandshakeError::RefusedLocally(refusal) => {
            format!("refusing node {} at {addr}: {refusal}", peer.node)
        }
        HandshakeError::RefusedByPeer(refusal) => {
            format!(
                "node {} at {addr} refused the connection: {refusal}",
                peer.node
            )
        }
    };
    if let Some(refusal) = failure.refusal() {
        shared.counters.refused(refusal);
    }
    if shared.should_warn(&text) {
        warn!(peer = peer.node, "{text}");
    }
    peer.failed(text);
}
