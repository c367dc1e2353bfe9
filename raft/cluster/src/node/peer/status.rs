//! Returns a replica's status: its leader, term and log position.

use accord_transport::Rejection;
use bytes::Bytes;

use super::replica::Incoming;
use super::replica::ReplicaRequest;
use super::replica::parse_group;
use crate::rpc::kind;
use crate::rpc::status::StatusResponse;

pub(super) struct Status;

impl ReplicaRequest for Status {
    const KIND: u8 = kind::STATUS;
    const COUNTS_AS_USE: bool = false;

    fn group(body: &Bytes) -> Result<u64, Rejection> {
        parse_group(body)
    }

    async fn answer(asked: Incoming<'_>) -> Result<Bytes, Rejection> {
        let (group, replica) = (asked.group, asked.replica);
        let elections = &asked.services.groups.elections;
        elections.on_status_request(group, replica, asked.from);
        let head = replica.tap.head();
        Ok(StatusResponse::new(&group.status(), head, group.is_candidate()).encode())
    }
}
