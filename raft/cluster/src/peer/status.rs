//! Returns a replica's status: its leader, term and log position.

use accord_transport::Rejection;
use bytes::Bytes;

use super::replica::Asked;
use super::replica::ReplicaRequest;
use super::replica::only_group;
use crate::kind;
use crate::status::StatusAnswer;

pub(super) struct Status;

impl ReplicaRequest for Status {
    const KIND: u8 = kind::STATUS;
    const IS_USE: bool = false;

    fn group(body: &Bytes) -> Result<u64, Rejection> {
        only_group(body)
    }

    async fn answer(asked: Asked<'_>) -> Result<Bytes, Rejection> {
        let (group, replica) = (asked.group, asked.replica);
        let elections = &asked.services.groups.elections;
        elections.on_inquiry(group, replica, asked.from);
        let head = replica.tap.head();
        Ok(StatusAnswer::new(&group.status(), head, group.is_candidate()).encode())
    }
}
