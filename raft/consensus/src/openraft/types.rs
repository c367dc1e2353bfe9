//! openraft's type parameters, and their encoding on disk.
//!
//! Leader ids are standard Raft's: at most one leader in a term, so that a log id is (term, index).

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::fmt;
use std::io;

use accord_storage as storage;
use accord_transport::codec;
use bincode::Decode;
use bincode::Encode;
use bytes::Bytes;
use openraft::EntryPayload;
use openraft::RaftTypeConfig;
use openraft::impls::EmptyNode;
use openraft::vote::RaftLeaderId;

use super::runtime::Runtime;
use crate::payload::BLANK;
use crate::payload::KIND_BLANK;
use crate::payload::KIND_MEMBERSHIP;
use crate::proposal::Responses;

/// The size limit of an encoded membership. It allows 1,000 voters of 9 bytes each, twice, and learners.
const MEMBERSHIP_BYTES_MAX: usize = 64 * 1024;

/// The parameters of openraft.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct TypeConfig;

impl RaftTypeConfig for TypeConfig {
    type D = BatchBytes;
    type R = Responses;
    type NodeId = u64;
    type Node = EmptyNode;
    type Term = u64;
    type LeaderId = openraft::impls::leader_id_std::LeaderId<u64, u64>;
    type Vote = openraft::impls::Vote<Self::LeaderId>;
    type Membership = Membership;
    type MembershipEdit = openraft::ChangeMembers<u64, EmptyNode>;
    type Payload = EntryPayload<Self::D, Membership>;
    type Entry = openraft::impls::Entry<<Self::LeaderId as RaftLeaderId>::Committed, Self::Payload>;
    type AsyncRuntime = Runtime;
    type Responder<T>
        = Callback<T>
    where
        T: Send + 'static;
    type Batch<T>
        = openraft::impls::InlineBatch<T>
    where
        T: Send + 'static;
    type ErrorSource = anyerror::AnyError;
}

pub type LogId = openraft::type_config::alias::LogIdOf<TypeConfig>;
pub type Vote = openraft::type_config::alias::VoteOf<TypeConfig>;
pub type Entry = openraft::type_config::alias::EntryOf<TypeConfig>;
pub type Membership = openraft::Membership<u64, EmptyNode>;
pub type StoredMembership = openraft::type_config::alias::StoredMembershipOf<TypeConfig>;
pub type SnapshotMeta = openraft::type_config::alias::SnapshotMetaOf<TypeConfig>;

/// An encoded batch of commands, shared by reference from the lane to the log, the peers and the
/// state machine.
#[derive(Clone, PartialEq, Eq)]
pub struct BatchBytes(pub Bytes);

impl fmt::Debug for BatchBytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "batch of {} bytes", self.0.len())
    }
}

impl fmt::Display for BatchBytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// Delivers a proposal's result on the task that computes it, which saves a wake-up.
pub struct Callback<T>(Box<dyn FnOnce(T) + Send>);

impl<T> Callback<T> {
    pub fn new(call: impl FnOnce(T) + Send + 'static) -> Self {
        Callback(Box::new(call))
    }
}

impl<T: Send + 'static> openraft::raft::responder::Responder<TypeConfig, T> for Callback<T> {
    fn on_complete(self, result: T) {
        (self.0)(result);
    }
}

pub fn log_id(id: storage::LogId) -> LogId {
    LogId::new(committed(id.term), id.index)
}

pub fn stored_log_id(id: &LogId) -> storage::LogId {
    storage::LogId {
        term: id.committed_leader_id().term,
        index: id.index(),
    }
}

pub fn committed(term: u64) -> openraft::type_config::alias::CommittedLeaderIdOf<TypeConfig> {
    // The voted-for node is not part of a committed leader's id in standard Raft.
    openraft::impls::leader_id_std::LeaderId::new(term, 0).to_committed()
}

pub fn vote(vote: storage::Vote) -> Vote {
    let leader_id = openraft::impls::leader_id_std::LeaderId::new(vote.term, vote.node);
    Vote {
        leader_id,
        committed: vote.committed,
    }
}

pub fn stored_vote(vote: &Vote) -> storage::Vote {
    storage::Vote {
        term: vote.leader_id.term,
        node: vote.leader_id.voted_for,
        committed: vote.committed,
    }
}

pub fn stored_entry(entry: Entry) -> storage::Entry {
    let log_id = stored_log_id(&entry.log_id);
    let payload = match entry.payload {
        EntryPayload::Blank => BLANK,
        EntryPayload::Normal(batch) => batch.0,
        EntryPayload::Membership(membership) => {
            let mut bytes = vec![KIND_MEMBERSHIP];
            bytes.extend(encode_membership(&membership));
            bytes.into()
        }
    };
    storage::Entry { log_id, payload }
}

/// # Errors
/// `InvalidData` if the payload is not what this version writes: the disk or a peer is at fault.
pub fn entry(stored: storage::Entry) -> io::Result<Entry> {
    let payload = match stored.payload.first() {
        Some(&KIND_BLANK) => EntryPayload::Blank,
        Some(&KIND_MEMBERSHIP) => {
            EntryPayload::Membership(decode_membership(&stored.payload[1..])?)
        }
        Some(_) => EntryPayload::Normal(BatchBytes(stored.payload)),
        None => return Err(invalid("an entry without a payload")),
    };
    Ok(Entry {
        log_id: log_id(stored.log_id),
        payload,
    })
}

#[derive(Encode, Decode)]
struct MembershipRecord {
    version: u8,
    configs: Vec<BTreeSet<u64>>,
    nodes: BTreeSet<u64>,
}

const MEMBERSHIP_VERSION: u8 = 1;

pub fn encode_membership(membership: &Membership) -> Vec<u8> {
    let record = MembershipRecord {
        version: MEMBERSHIP_VERSION,
        configs: membership.get_joint_config().clone(),
        nodes: membership.nodes().map(|(id, _)| *id).collect(),
    };
    codec::encode(&record)
}

/// Converts openraft's membership to Accord's own type.
pub fn membership_of(stored: &StoredMembership) -> crate::membership::Membership {
    let nodes = stored.nodes().map(|(id, _)| *id);
    crate::membership::Membership::new(stored.get_joint_config().clone(), nodes)
}

pub fn decode_membership(bytes: &[u8]) -> io::Result<Membership> {
    let record: MembershipRecord = codec::decode::<_, MEMBERSHIP_BYTES_MAX>(bytes)
        .map_err(|error| invalid(&error.to_string()))?;
    if record.version != MEMBERSHIP_VERSION {
        return Err(invalid("a membership of an unknown version"));
    }
    let nodes: BTreeMap<u64, EmptyNode> = record
        .nodes
        .into_iter()
        .map(|id| (id, EmptyNode {}))
        .collect();
    Membership::new(record.configs, nodes).map_err(|error| invalid(&error.to_string()))
}

#[derive(Encode, Decode)]
struct StoredMembershipRecord {
    term_and_index: Option<(u64, u64)>,
    membership: Vec<u8>,
}

pub fn encode_stored_membership(membership: &StoredMembership) -> Vec<u8> {
    codec::encode(&StoredMembershipRecord {
        term_and_index: membership.log_id().as_ref().map(|id| {
            let id = stored_log_id(id);
            (id.term, id.index)
        }),
        membership: encode_membership(membership.membership()),
    })
}

pub fn decode_stored_membership(bytes: &[u8]) -> io::Result<StoredMembership> {
    let record: StoredMembershipRecord = codec::decode::<_, MEMBERSHIP_BYTES_MAX>(bytes)
        .map_err(|error| invalid(&error.to_string()))?;
    let id = record
        .term_and_index
        .map(|(term, index)| log_id(storage::LogId { term, index }));
    Ok(StoredMembership::new(
        id,
        decode_membership(&record.membership)?,
    ))
}

pub fn invalid(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_membership_keeps_its_voter_sets_and_learners() {
        let read_back = |voter_sets: Vec<BTreeSet<u64>>| {
            let nodes = BTreeSet::from([1, 2, 3, 4]);
            let stored = StoredMembership::new(None, Membership::new(voter_sets, nodes).unwrap());
            membership_of(&decode_stored_membership(&encode_stored_membership(&stored)).unwrap())
        };
        assert!(read_back(vec![[1, 2, 3, 4].into()]).is_single());
        assert_eq!(read_back(vec![[1, 2, 3].into()]).learners(), [4]);
        let joint = vec![[1, 2, 3].into(), [2, 3, 4].into()];
        assert_eq!(read_back(joint.clone()).voter_sets(), joint);
        assert!(!membership_of(&StoredMembership::default()).is_single());
    }
}
