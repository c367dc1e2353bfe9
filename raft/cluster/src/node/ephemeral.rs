//! Forwards events that are not stored to the other nodes: signals, typing and presence.

use std::sync::Arc;

use accord_consensus::kind::REPLICATION_DEADLINE;
use accord_machine::directory::FIRST_LEVEL;
use accord_machine::directory::RULES_LEVEL;
use accord_storage::GroupId;
use accord_transport::NodeId;
use accord_transport::Rejection;
use accord_transport::Traffic;
use bytes::Buf;
use bytes::Bytes;

use super::Node;
use crate::api::Channel;
use crate::context::Context;
use crate::rpc::CLIENT_DEADLINE;
use crate::rpc::Request;
use crate::rpc::format::Empty;
use crate::rpc::format::Raw;

/// Forwards an event to a channel's clients. The body is the group's id and the event.
pub(crate) struct Ephemeral;

impl Request for Ephemeral {
    const KIND: u8 = 12;
    const LEVEL: u32 = FIRST_LEVEL;
    type Body = Raw;
    type Response = Empty;
}

/// Reports the users who have joined or left through the sender's sockets. The body is opaque to this crate.
pub(crate) struct Presence;

impl Request for Presence {
    const KIND: u8 = 28;
    const LEVEL: u32 = RULES_LEVEL;
    type Body = Raw;
    type Response = Empty;
}

impl Node {
    /// Calls [`Delivery::ephemeral`](crate::Delivery::ephemeral) on every node, including this one. Best
    /// effort.
    pub fn broadcast(&self, channel: &Arc<Channel>, event: Bytes) {
        let (ctx, channel) = (self.ctx(), GroupId(channel.group));
        ctx.delivery.ephemeral(channel, &event);
        let body = [Bytes::copy_from_slice(&channel.0.to_le_bytes()), event];
        for peer in ctx.peers().iter().filter(|peer| !peer.is_congested()) {
            // The response is ignored.
            drop(peer.call_then(
                Traffic::Ephemeral,
                Ephemeral::KIND,
                &body,
                CLIENT_DEADLINE,
                drop,
            ));
        }
    }

    /// Sends an update to another node's [`Delivery::presence`](crate::Delivery::presence). Returns false if
    /// that node is down, rejects the update, or does not support presence.
    pub async fn send_presence(&self, to: NodeId, update: Bytes) -> bool {
        let Some(peer) = self.ctx().peer(to).filter(|peer| peer.is_up()) else {
            return false;
        };
        // The deadline is long, because a timeout makes the sender resend all its users.
        let call = Presence::call(&peer, &update, REPLICATION_DEADLINE);
        call.await.is_ok()
    }
}

pub(super) fn serve_event(ctx: &Arc<Context>, _: NodeId, mut body: Bytes) -> Result<(), Rejection> {
    if body.len() >= 8 {
        let channel = GroupId(body.get_u64_le());
        ctx.delivery.ephemeral(channel, &body);
    }
    Ok(())
}

pub(super) fn serve_presence(
    ctx: &Arc<Context>,
    from: NodeId,
    body: Bytes,
) -> Result<(), Rejection> {
    match ctx.delivery.presence(from, &body) {
        true => Ok(()),
        false => Err("the presence update is out of sequence".into()),
    }
}
