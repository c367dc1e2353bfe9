//! Reads a channel's messages for a node without a replica.

use std::sync::Arc;

use accord_storage::GroupId;
use accord_transport::NodeId;
use accord_transport::Rejection;
use accord_transport::Reply;
use bytes::Bytes;

use super::Request;
use super::replica::open_for_read;
use super::respond_async;
use crate::api::Messages;
use crate::api::ReadError;
use crate::history;
use crate::kind;
use crate::messages;
use crate::messages::ReadRequest;
use crate::services::Services;

pub(super) struct Read;

impl Request for Read {
    const KIND: u8 = kind::READ;

    fn handle(
        services: &Arc<Services>,
        _: NodeId,
        body: Bytes,
        reply: Reply,
    ) -> Result<(), Rejection> {
        let services = Arc::clone(services);
        respond_async(reply, async move {
            let request = ReadRequest::decode(&body).map_err(Rejection::of)?;
            Ok(messages::encode_response(read(&services, request).await))
        });
        Ok(())
    }
}

async fn read(services: &Arc<Services>, request: ReadRequest) -> Result<Messages, ReadError> {
    let (group, _) = open_for_read(services, GroupId(request.group)).await?;
    let replica = group.caught_up(request.consistency()).await?;
    match request.range() {
        Some(range) => history::read(&replica, range),
        None => Ok(Messages {
            messages: Vec::new(),
            head: replica.tap.head(),
        }),
    }
}
