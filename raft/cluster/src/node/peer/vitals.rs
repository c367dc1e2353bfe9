//! Receives a peer's vitals, and responds to its link probes.

use std::sync::Arc;

use accord_transport::NodeId;
use accord_transport::Rejection;
use accord_transport::Reply;
use bytes::Bytes;

use super::Request;
use super::links;
use crate::health::vitals::report::Report;
use crate::node::services::Services;
use crate::rpc::kind;

pub(super) struct Vitals;

impl Request for Vitals {
    const KIND: u8 = kind::VITALS;

    fn handle(
        services: &Arc<Services>,
        from: NodeId,
        body: Bytes,
        reply: Reply,
    ) -> Result<(), Rejection> {
        let report = Report::decode(&body).map_err(Rejection::of)?;
        reply.ok(Bytes::new());
        let (ctx, has_resigned) = (&services.ctx, report.has_resigned);
        ctx.vitals.post(from, report);
        let had_resigned = ctx
            .peer(from)
            .is_some_and(|it| it.set_resigned(has_resigned));
        if has_resigned && !had_resigned {
            tracing::warn!(node = from, "a slow node has resigned as leader");
            links::replace_leader(services, from);
        }
        Ok(())
    }
}

pub(super) struct Probe;

impl Request for Probe {
    const KIND: u8 = kind::PROBE;

    fn handle(_: &Arc<Services>, _: NodeId, _: Bytes, reply: Reply) -> Result<(), Rejection> {
        reply.ok(Bytes::new());
        Ok(())
    }
}
