//! Receives the groups that a leader has closed, so that the local replicas can hibernate too.

use std::sync::Arc;

use accord_transport::NodeId;
use accord_transport::Rejection;
use accord_transport::Reply;
use bytes::Bytes;

use super::Request;
use crate::node::services::Services;
use crate::rpc::kind;

pub(super) struct Hibernate;

impl Request for Hibernate {
    const KIND: u8 = kind::HIBERNATE;

    fn handle(
        services: &Arc<Services>,
        _: NodeId,
        body: Bytes,
        reply: Reply,
    ) -> Result<(), Rejection> {
        let hibernation = &services.hibernation;
        hibernation.hibernate(&body).map_err(Rejection::of)?;
        reply.ok(Bytes::new());
        Ok(())
    }
}
