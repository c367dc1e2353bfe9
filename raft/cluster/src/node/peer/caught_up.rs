//! Reports in which of a leader's idle groups this follower has caught up, and when it last used them.

use std::sync::Arc;

use accord_transport::NodeId;
use accord_transport::Rejection;
use accord_transport::Reply;
use bytes::Bytes;

use super::Request;
use super::send_response;
use crate::node::services::Services;
use crate::rpc::kind;

pub(super) struct CaughtUp;

impl Request for CaughtUp {
    const KIND: u8 = kind::CAUGHT_UP;

    fn handle(
        services: &Arc<Services>,
        _: NodeId,
        body: Bytes,
        reply: Reply,
    ) -> Result<(), Rejection> {
        let answer = services.hibernation.handle_caught_up(&body);
        send_response(reply, answer.map_err(Rejection::of));
        Ok(())
    }
}
