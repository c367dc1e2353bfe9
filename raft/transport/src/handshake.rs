//! Runs the handshake on a socket: sends, receives and validates the messages of `hello`.

use std::io;
use std::sync::Arc;

use accord_runtime as edge;
use accord_runtime::lock::lock;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::hello::{self, Hello, Message, PREFIX_BYTES, Prefix, Reason, Refusal};
use super::{NodeId, Settings, Shared, Stream};

/// The reason that a connection could not be established.
#[derive(Debug, thiserror::Error)]
pub(super) enum HandshakeError {
    #[error("{0}")]
    Broken(#[from] io::Error),
    /// This node rejected the connection.
    #[error("{0}")]
    RefusedLocally(Refusal),
    /// The peer rejected the connection.
    #[error("{0}")]
    RefusedByPeer(Refusal),
}

impl HandshakeError {
    /// Classifies an error from [`Encryption`](super::Encryption).
    pub(super) fn from_encryption_error(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::InvalidData => {
                Self::RefusedLocally(Refusal::new(Reason::Certificate, error.to_string()))
            }
            _ => Self::Broken(error),
        }
    }

    pub(super) fn refusal(&self) -> Option<&Refusal> {
        match self {
            Self::Broken(_) => None,
            Self::RefusedLocally(refusal) | Self::RefusedByPeer(refusal) => Some(refusal),
        }
    }
}

/// The result of a handshake.
#[derive(Clone, Copy, Debug)]
pub(super) struct Negotiated {
    pub(super) node: NodeId,
    pub(super) has_flow_control: bool,
}

/// Runs the dialler's side of the handshake with `node`.
pub(super) async fn dial(
    shared: &Arc<Shared>,
    node: NodeId,
    stream: &mut Stream,
) -> Result<Negotiated, HandshakeError> {
    let own = local_hello(shared, node);
    send(stream, &Message::Hello(own.clone())).await?;
    let validated = match receive(stream).await {
        Ok((Message::Welcome(other), prefix)) => match hello::validate_acceptor(&own, &other) {
            Ok(()) => admit(shared, &own, other, prefix).await,
            Err(refusal) => Err(refusal),
        },
        Ok((Message::Refused(refusal), _)) => return Err(HandshakeError::RefusedByPeer(refusal)),
        Ok((Message::Hello(_) | Message::Ready, _)) => Err(out_of_order()),
        Err(HandshakeError::RefusedLocally(refusal)) => Err(refusal),
        Err(failure) => return Err(failure),
    };
    match validated {
        Ok(negotiated) => Ok(send(stream, &Message::Ready).await.map(|()| negotiated)?),
        // The node learns the reason on the connections that it opens.
        Err(refusal)
            if refusal.reason == Reason::OtherIdentity
                && !shared.service.can_spare_disk(node).await =>
        {
            Err(HandshakeError::RefusedLocally(refusal))
        }
        Err(refusal) => Err(refuse(stream, refusal).await),
    }
}

/// Runs the acceptor's side of the handshake.
pub(super) async fn accept(
    shared: &Arc<Shared>,
    stream: &mut Stream,
) -> Result<Negotiated, HandshakeError> {
    let validated = match receive(stream).await {
        Ok((Message::Hello(other), prefix)) => {
            let own = local_hello(shared, other.node);
            match hello::validate_dialler(&own, &other) {
                Ok(()) => admit(shared, &own, other, prefix).await.map(|it| (it, own)),
                Err(refusal) => Err(refusal),
            }
        }
        Ok(_) => Err(out_of_order()),
        Err(HandshakeError::RefusedLocally(refusal)) => Err(refusal),
        Err(failure) => return Err(failure),
    };
    let (negotiated, own) = match validated {
        Ok(agreed) => agreed,
        Err(refusal) => return Err(refuse(stream, refusal).await),
    };
    send(stream, &Message::Welcome(own)).await?;
    match receive(stream).await?.0 {
        Message::Ready => Ok(negotiated),
        Message::Refused(refusal) => {
            let service = &shared.service;
            service.refused_by_dialler(negotiated.node, refusal.reason);
            Err(HandshakeError::RefusedByPeer(refusal))
        }
        Message::Hello(_) | Message::Welcome(_) => Err(refuse(stream, out_of_order()).await),
    }
}

fn local_hello(shared: &Shared, target: NodeId) -> Hello {
    let config = &shared.config;
    Hello {
        cluster: config.cluster.clone(),
        node: config.node,
        target,
        disk: config.disk,
        fingerprint: lock(&shared.fingerprint).clone(),
    }
}

/// Checks the peer's membership and settings, and then its disk identity on a blocking thread.
async fn admit(
    shared: &Arc<Shared>,
    own: &Hello,
    other: Hello,
    prefix: Prefix,
) -> Result<Negotiated, Refusal> {
    let settings = shared
        .service
        .check_settings(other.node, &other.fingerprint)?;
    if shared.peer(other.node).is_none() {
        return Err(hello::unknown_node(own, &other));
    }
    if settings == Settings::MustBeEqual {
        hello::validate_settings(own, &other)?;
    }
    let service = Arc::clone(&shared.service);
    let admitted = edge::blocking(move || service.admit(other.node, other.disk)).await;
    let validated =
        admitted.unwrap_or_else(|_| Err("the storage identity could not be checked".into()));
    match validated {
        Ok(()) => Ok(Negotiated {
            node: other.node,
            has_flow_control: prefix.has_flow_control(),
        }),
        Err(why) => Err(Refusal::new(Reason::OtherIdentity, why.to_string())),
    }
}

/// Sends the refusal on a best-effort basis, unless the other end uses a different protocol.
async fn refuse(stream: &mut Stream, refusal: Refusal) -> HandshakeError {
    if refusal.reason != Reason::BadMagic {
        // The connection is rejected even if the message is lost.
        let _ = send(stream, &Message::Refused(refusal.clone())).await;
    }
    HandshakeError::RefusedLocally(refusal)
}

async fn send(stream: &mut Stream, message: &Message) -> io::Result<()> {
    stream.write_all(&hello::encode(message)).await?;
    stream.flush().await
}

/// Reads exactly one message, leaving any frames that follow it unread.
async fn receive(stream: &mut Stream) -> Result<(Message, Prefix), HandshakeError> {
    let mut prefix = [0; PREFIX_BYTES];
    let mut filled = 0;
    while filled < PREFIX_BYTES {
        let read = stream.read(&mut prefix[filled..]).await?;
        if read == 0 {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
        }
        filled += read;
        if !hello::matches_magic(&prefix[..filled]) {
            return Err(HandshakeError::RefusedLocally(hello::bad_magic()));
        }
    }
    let prefix = hello::decode_prefix(&prefix).map_err(HandshakeError::RefusedLocally)?;
    let mut body = vec![0; prefix.body_bytes];
    stream.read_exact(&mut body).await?;
    let message = hello::decode_body(prefix, &body).map_err(HandshakeError::RefusedLocally)?;
    Ok((message, prefix))
}

fn out_of_order() -> Refusal {
    Refusal::new(Reason::Malformed, "handshake messages arrived out of order")
}
