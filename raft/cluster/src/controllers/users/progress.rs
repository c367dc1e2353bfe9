//! Lets any node report the progress that only the directory's leader has.

use std::sync::Arc;
use std::sync::Mutex;
use std::time::Duration;

use accord_machine::directory::PEOPLE_LEVEL;
use accord_runtime::lock::lock;
use accord_transport::NodeId;
use accord_transport::Rejection;

use super::scans::Report;
use super::scans::Scans;
use crate::context::Context;
use crate::rpc::Request;
use crate::rpc::format::Bincode;
use crate::rpc::format::Number;

/// The timeout for the leader's report. The client then gets only the progress that the directory has.
const DEADLINE: Duration = Duration::from_secs(1);
/// The decoding limit for a report.
const BYTES_MAX: usize = 4 << 10;

/// Requests the report on the deletion with this number. Version 0.4 has this level, but not the request.
pub(crate) struct ReadDeletionScan;

impl Request for ReadDeletionScan {
    const KIND: u8 = 66;
    const LEVEL: u32 = PEOPLE_LEVEL;
    type Body = Number;
    type Response = Bincode<Option<Report>, BYTES_MAX>;
}

/// The scans of this node. It forgets them once another node leads the directory.
#[derive(Default)]
pub(crate) struct DeletionScans(pub(super) Mutex<Scans>);

impl DeletionScans {
    /// Returns `None` if the leader does not respond, or has not begun that scan.
    pub(crate) async fn fetch(&self, ctx: &Context, leader: NodeId, number: u64) -> Option<Report> {
        if leader == ctx.node() {
            return lock(&self.0).report(number);
        }
        let response = ReadDeletionScan::call(&ctx.peer(leader)?, &number, DEADLINE);
        response.await.ok()?
    }

    pub(crate) fn serve(
        self: &Arc<Self>,
        _: NodeId,
        number: u64,
    ) -> Result<Option<Report>, Rejection> {
        Ok(lock(&self.0).report(number))
    }
}
