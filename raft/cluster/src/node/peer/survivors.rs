//! Chooses and offers the copies from which groups continue after `accord recover`.

use std::sync::Arc;

use accord_storage::GroupId;
use accord_transport::NodeId;
use accord_transport::Rejection;
use accord_transport::Reply;
use accord_transport::codec;
use bytes::Bytes;

use super::Request;
use super::respond_async;
use super::respond_blocking;
use crate::groups::recovery::survivors::wire;
use crate::node::services::Services;
use crate::rpc::kind;

pub(super) struct Source;

impl Request for Source {
    const KIND: u8 = kind::RECOVERY_SOURCE;

    fn handle(
        services: &Arc<Services>,
        from: NodeId,
        body: Bytes,
        reply: Reply,
    ) -> Result<(), Rejection> {
        let wire::Question { group, withdraws } = wire::decode(&body).map_err(Rejection::of)?;
        let services = Arc::clone(services);
        respond_async(reply, async move {
            let chosen = services
                .choices
                .make(GroupId(group), withdraws.then_some(from));
            Ok(codec::encode(&chosen.await?).into())
        });
        Ok(())
    }
}

pub(super) struct Offer;

impl Request for Offer {
    const KIND: u8 = kind::RECOVERY_OFFER;

    fn handle(
        services: &Arc<Services>,
        _: NodeId,
        body: Bytes,
        reply: Reply,
    ) -> Result<(), Rejection> {
        let survey: wire::Survey = wire::decode(&body).map_err(Rejection::of)?;
        let services = Arc::clone(services);
        respond_blocking(reply, move || {
            let group = GroupId(survey.group);
            let vote = services.ctx.store.vote(group).map_err(Rejection::of)?;
            let offer = match vote.is_none() && services.recovery.may_have_lost_state(group) {
                true => services.old_stores.offer(survey),
                false => wire::Offer::TooLate,
            };
            Ok(codec::encode(&offer).into())
        });
        Ok(())
    }
}
