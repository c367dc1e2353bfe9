//! A user's device that sends its read marks as `read` frames.

use std::time::Duration;

use serde_json::{Value, json};

use super::session::Attempt;
use super::{Session, channels};
use crate::client::socket::Socket;
use crate::client::wire::ChannelRef;
use crate::history::members::Action;
use crate::rng::Rng;
use crate::workload::changes::link::{OPEN_WITHIN, failure, next_frame, open_socket, violation};
use crate::workload::changes::pace;
use crate::workload::changes::requests::Failure;
use crate::workload::context::NodeAddress;
use crate::workload::{Client, load_ended};

const PER_SECOND: f64 = 1.0;
/// The protocol allows a mark ten seconds.
const CONFIRMED_WITHIN: Duration = Duration::from_secs(11);
/// The device moves to a new socket after one in this many marks.
const RECONNECT_ONE_IN: u64 = 8;

/// Posts, sends a mark, and lists the mark through another node as soon as it is confirmed.
pub(super) async fn send(mut client: Client) {
    let (context, rng) = (&client.context, &mut client.rng);
    let Some(channels) = channels(context).await else {
        return;
    };
    let session = Session::new(context, &client.name);
    let (mut pace, mut phase) = (pace(PER_SECOND, rng), context.phase.clone());
    while pace.wait(&mut phase).await {
        let node = context.pick_node(rng);
        let opening = Box::pin(open(&session, &client.name, node, &channels, rng));
        let Ok(Some(mut socket)) = tokio::time::timeout(OPEN_WITHIN, opening).await else {
            continue;
        };
        while pace.wait(&mut phase).await {
            let channel = rng.pick(&channels);
            session.post(context.pick_node(rng), channel, None).await;
            let (seq, invoked) = (session.last_read(channel), context.clock.now());
            let exchanging = Box::pin(exchange(&mut socket, channel, seq, invoked));
            let result = tokio::select! {
                result = tokio::time::timeout(CONFIRMED_WITHIN, exchanging) => result.unwrap_or(Err(Failure::LOST)),
                () = load_ended(&mut phase) => Err(Failure::LOST),
            };
            let record = |failure, seq, confirmed| {
                let channel = channel.channel.clone();
                let action = Action::SocketMark {
                    channel,
                    seq,
                    confirmed,
                };
                session.record(Attempt::new(node.id, invoked, failure), action);
            };
            if seq > 0 {
                record(Some(Failure::LOST), seq - 1, None);
            }
            record(result.clone().err(), seq, result.clone().ok());
            if result.is_ok() {
                let other = context.pick_other(rng, node.id);
                session.list_own(other, false).await;
            }
            if result == Err(Failure::LOST) || rng.below(RECONNECT_ONE_IN) == 0 {
                break;
            }
        }
    }
}

/// Joins some of the channels, because a node checks their marks in another way. Returns none if the node is
/// unreachable, or takes no `read` frames.
async fn open(
    session: &Session,
    user: &str,
    node: NodeAddress,
    channels: &[ChannelRef],
    rng: &mut Rng,
) -> Option<Box<Socket>> {
    let target = format!("/api/connect?username={user}");
    let mut socket = open_socket(&session.access, node, &target).await.ok()?;
    let hello = next_frame(&mut socket).await.ok()?;
    if !hello["features"].as_array()?.contains(&json!("read")) {
        return None;
    }
    for ChannelRef { server, channel } in channels {
        if rng.below(2) == 0 {
            let join = json!({"type": "join", "server": server, "channel": channel});
            socket.send_json(&join).await.ok()?;
        }
    }
    Some(socket)
}

/// Sends the mark behind one for the previous message, which the node may merge with it. Returns the confirmed `seq`.
async fn exchange(
    socket: &mut Socket,
    channel: &ChannelRef,
    seq: u64,
    id: u64,
) -> Result<u64, Failure> {
    let nonce = |seq: u64| Value::from(format!("{id}-{seq}"));
    for seq in seq.saturating_sub(1)..=seq {
        let frame =
            json!({"type": "read", "channel": channel.channel, "seq": seq, "nonce": nonce(seq)});
        socket.send_json(&frame).await.map_err(|_| Failure::LOST)?;
    }
    loop {
        // The end of the socket says nothing about the mark.
        let frame = next_frame(socket).await.map_err(|_| Failure::LOST)?;
        if frame["nonce"] == nonce(seq) {
            return match (frame["type"].as_str(), frame["seq"].as_u64()) {
                (Some("read"), Some(confirmed)) => Ok(confirmed),
                (Some("error"), _) => Err(failure(&frame)),
                _ => Err(violation(format!("a mark got {frame}"))),
            };
        }
    }
}
