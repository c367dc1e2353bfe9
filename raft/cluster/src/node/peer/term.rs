//! Returns this voter's highest term, with which a leader confirms a read.

use accord_transport::Rejection;
use bytes::Bytes;

use super::replica::Incoming;
use super::replica::ReplicaRequest;
use super::replica::parse_group;
use crate::rpc::kind;

pub(super) struct Term;

impl ReplicaRequest for Term {
    const KIND: u8 = kind::TERM;
    const NEEDS_RECOVERED_STATE: bool = true;

    fn group(body: &Bytes) -> Result<u64, Rejection> {
        parse_group(body)
    }

    async fn answer(asked: Incoming<'_>) -> Result<Bytes, Rejection> {
        let term = asked.replica.consensus.term();
        Ok(Bytes::copy_from_slice(&term.to_le_bytes()))
    }
}
