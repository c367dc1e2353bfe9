//! The wire format of openraft's requests and responses. It does not depend on openraft's version.

use accord_storage as storage;
use accord_transport::codec;
use bincode::Decode;
use bincode::Encode;
use bytes::Bytes;
use openraft::raft::AppendEntriesRequest;
use openraft::raft::AppendError;
use openraft::raft::AppendResult;
use openraft::raft::VoteRequest;
use openraft::raft::VoteResponse;

use super::types;
use super::types::TypeConfig;
use crate::wire::Malformed;
use crate::wire::WireLogId;
use crate::wire::WireVote;
use crate::wire::decode;
use crate::wire::own;
use crate::wire::split_header;
use crate::wire::with_length;

/// An append request of a leader, opaque outside this folder.
pub type AppendRequest = AppendEntriesRequest<TypeConfig>;

/// The index of the request's last entry that is not blank.
pub fn last_payload_index(request: &AppendRequest) -> Option<u64> {
    let mut entries = request.entries.iter();
    let last = entries.rfind(|entry| !matches!(entry.payload, openraft::EntryPayload::Blank));
    last.map(|entry| entry.log_id.index)
}

/// Returns the request's last batch of commands.
pub fn last_payload(request: &AppendRequest) -> Option<&[u8]> {
    let mut entries = request.entries.iter().rev();
    entries.find_map(|entry| match &entry.payload {
        openraft::EntryPayload::Normal(batch) => Some(&batch.0[..]),
        _ => None,
    })
}

pub(crate) fn term_of(request: &AppendRequest) -> u64 {
    types::stored_vote(&request.vote).term
}

pub(super) fn payload_bytes(request: &AppendRequest) -> usize {
    let payloads = request.entries.iter().map(|entry| match &entry.payload {
        openraft::EntryPayload::Normal(batch) => batch.0.len(),
        _ => 0,
    });
    payloads.sum()
}

/// Encodes the rejection of an append request whose term is below that of `vote`.
pub(crate) fn encode_higher_vote(vote: storage::Vote) -> Bytes {
    encode_appended(&Appended::HigherVote((&types::vote(vote)).into()))
}

impl From<&types::Vote> for WireVote {
    fn from(vote: &types::Vote) -> Self {
        let stored = types::stored_vote(vote);
        WireVote {
            term: stored.term,
            node: stored.node,
            committed: stored.committed,
        }
    }
}

impl From<WireVote> for types::Vote {
    fn from(vote: WireVote) -> Self {
        types::vote(storage::Vote {
            term: vote.term,
            node: vote.node,
            committed: vote.committed,
        })
    }
}

impl From<&types::LogId> for WireLogId {
    fn from(id: &types::LogId) -> Self {
        let stored = types::stored_log_id(id);
        WireLogId {
            term: stored.term,
            index: stored.index,
        }
    }
}

impl From<WireLogId> for types::LogId {
    fn from(id: WireLogId) -> Self {
        types::log_id(id.into())
    }
}

#[derive(Encode, Decode)]
struct AppendHeader {
    group: u64,
    vote: WireVote,
    prev: Option<WireLogId>,
    commit: Option<WireLogId>,
    entries: Vec<EntryHeader>,
}

#[derive(Encode, Decode)]
struct EntryHeader {
    id: WireLogId,
    bytes: u32,
}

/// Encodes an append request as a header followed by the payloads, which are not copied.
pub fn encode_append(group: u64, request: AppendEntriesRequest<TypeConfig>) -> Vec<Bytes> {
    let mut headers = Vec::with_capacity(request.entries.len());
    let mut parts = Vec::with_capacity(request.entries.len() + 1);
    parts.push(Bytes::new());
    for entry in request.entries {
        let id = WireLogId::from(&entry.log_id);
        let stored = types::stored_entry(entry);
        let bytes =
            u32::try_from(stored.payload.len()).expect("an entry is bounded far below 4 GiB");
        headers.push(EntryHeader { id, bytes });
        parts.push(stored.payload);
    }
    let header = codec::encode(&AppendHeader {
        group,
        vote: (&request.vote).into(),
        prev: request.prev_log_id.as_ref().map(Into::into),
        commit: request.leader_commit.as_ref().map(Into::into),
        entries: headers,
    });
    parts[0] = with_length(&header);
    parts
}

pub fn decode_append(
    mut body: Bytes,
) -> Result<(u64, AppendEntriesRequest<TypeConfig>), Malformed> {
    let header: AppendHeader = split_header(&mut body)?;
    check_order(&header)?;
    let mut entries = Vec::with_capacity(header.entries.len());
    for entry in header.entries {
        let bytes = entry.bytes as usize;
        if bytes > body.len() {
            return Err(Malformed::new("an entry is cut off"));
        }
        let id: types::LogId = entry.id.into();
        entries.push(types::entry(storage::Entry {
            log_id: types::stored_log_id(&id),
            payload: own(body.split_to(bytes)),
        })?);
    }
    if !body.is_empty() {
        return Err(Malformed::new("bytes after the last entry"));
    }
    let request = AppendEntriesRequest {
        vote: header.vote.into(),
        prev_log_id: header.prev.map(Into::into),
        leader_commit: header.commit.map(Into::into),
        entries,
    };
    Ok((header.group, request))
}

/// Checks that the indexes are consecutive and the terms never fall. openraft may panic otherwise.
fn check_order(header: &AppendHeader) -> Result<(), Malformed> {
    let mut next = match header.prev {
        Some(prev) => prev.index.checked_add(1),
        None => header
            .entries
            .first()
            .map(|entry| entry.id.index)
            .or(Some(0)),
    };
    let mut term = header.prev.map_or(0, |prev| prev.term);
    for entry in &header.entries {
        let follows = Some(entry.id.index) == next && entry.id.term >= term;
        if !follows || entry.id.term > header.vote.term || entry.id.index == u64::MAX {
            return Err(Malformed::new("the entries do not follow each other"));
        }
        (next, term) = (entry.id.index.checked_add(1), entry.id.term);
    }
    Ok(())
}

/// The response to an append request. It omits the log ids that the leader knows from its request.
#[derive(Encode, Decode)]
pub enum Appended {
    Success,
    Partial(Option<WireLogId>),
    Conflict,
    HigherVote(WireVote),
    /// A conflict, with a few of the follower's log ids in order. The last one is the end of its log.
    HintedConflict(Vec<WireLogId>),
}

impl Appended {
    /// Converts the result of a request whose last log id is `last`.
    pub(super) fn of(
        result: &AppendResult<TypeConfig>,
        last: Option<types::LogId>,
        may_hint: bool,
    ) -> Appended {
        match result {
            Err(AppendError::Conflict {
                hint: Some(hint), ..
            }) if may_hint => {
                Appended::HintedConflict(hint.log_ids.iter().map(Into::into).collect())
            }
            Ok(matching) if *matching == last => Appended::Success,
            Ok(matching) => Appended::Partial(matching.as_ref().map(Into::into)),
            Err(AppendError::Conflict { .. }) => Appended::Conflict,
            Err(AppendError::HigherVote(vote)) => Appended::HigherVote(vote.into()),
        }
    }
}

pub fn encode_appended(response: &Appended) -> Bytes {
    codec::encode(response).into()
}

pub fn decode_appended(body: &[u8]) -> Result<Appended, Malformed> {
    decode(body)
}

/// A vote or pre-vote request, opaque outside this folder.
pub struct Candidacy {
    /// Has no `leadership_transfer_from`, because the wire carries only a flag.
    pub(super) request: VoteRequest<TypeConfig>,
    /// Whether a leadership transfer started the election, so that voters ignore their leader's lease.
    pub(super) is_transfer: bool,
}

impl Candidacy {
    /// Returns the end of the candidate's log.
    pub fn last(&self) -> Option<accord_storage::LogId> {
        self.request
            .last_log_id
            .as_ref()
            .map(super::types::stored_log_id)
    }
}

impl From<VoteRequest<TypeConfig>> for Candidacy {
    fn from(mut request: VoteRequest<TypeConfig>) -> Self {
        Candidacy {
            is_transfer: request.leadership_transfer_from.take().is_some(),
            request,
        }
    }
}

#[derive(Encode, Decode)]
struct WireVoteRequest {
    group: u64,
    vote: WireVote,
    last: Option<WireLogId>,
    transfer: bool,
}

pub fn encode_vote_request(group: u64, candidacy: &Candidacy) -> Bytes {
    codec::encode(&WireVoteRequest {
        group,
        vote: (&candidacy.request.vote).into(),
        last: candidacy.request.last_log_id.as_ref().map(Into::into),
        transfer: candidacy.is_transfer,
    })
    .into()
}

pub fn decode_vote_request(body: &[u8]) -> Result<(u64, Candidacy), Malformed> {
    let wire: WireVoteRequest = decode(body)?;
    let candidacy = Candidacy {
        request: VoteRequest::new(wire.vote.into(), wire.last.map(Into::into)),
        is_transfer: wire.transfer,
    };
    Ok((wire.group, candidacy))
}

#[derive(Encode, Decode)]
struct WireVoteResponse {
    vote: WireVote,
    last: Option<WireLogId>,
    granted: bool,
}

pub fn encode_vote_response(response: &VoteResponse<TypeConfig>) -> Bytes {
    codec::encode(&WireVoteResponse {
        vote: (&response.vote).into(),
        last: response.last_log_id.as_ref().map(Into::into),
        granted: response.vote_granted,
    })
    .into()
}

pub fn decode_vote_response(body: &[u8]) -> Result<VoteResponse<TypeConfig>, Malformed> {
    let wire: WireVoteResponse = decode(body)?;
    let vote: types::Vote = wire.vote.into();
    Ok(VoteResponse::new(
        vote,
        wire.last.map(Into::into),
        wire.granted,
    ))
}

#[cfg(test)]
mod tests {
    use openraft::EntryPayload;
    use proptest::prelude::*;

    use super::*;
    use crate::openraft::types::BatchBytes;
    use crate::openraft::types::Entry;
    use crate::wire::SnapshotChunk;
    use crate::wire::SnapshotHave;
    use crate::wire::decode_parts;

    fn concatenated(parts: Vec<Bytes>) -> Bytes {
        parts.concat().into()
    }

    #[test]
    fn an_append_request_survives_the_wire() {
        let id = |term, index| types::log_id(storage::LogId { term, index });
        let request = AppendEntriesRequest::<TypeConfig> {
            vote: types::vote(storage::Vote {
                term: 3,
                node: 2,
                committed: true,
            }),
            prev_log_id: Some(id(2, 9)),
            leader_commit: Some(id(2, 8)),
            entries: vec![
                Entry {
                    log_id: id(3, 10),
                    payload: EntryPayload::Blank,
                },
                Entry {
                    log_id: id(3, 11),
                    payload: EntryPayload::Normal(BatchBytes(Bytes::from_static(b"\x01abc"))),
                },
            ],
        };
        let (group, back) = decode_append(concatenated(encode_append(7, request.clone()))).unwrap();
        assert_eq!(group, 7);
        assert_eq!(back.vote, request.vote);
        assert_eq!(back.prev_log_id, request.prev_log_id);
        assert_eq!(back.leader_commit, request.leader_commit);
        assert_eq!(back.entries, request.entries);
    }

    #[test]
    fn votes_and_append_responses_keep_their_released_bytes() {
        let id = types::log_id(storage::LogId { term: 2, index: 9 });
        let vote = |term, node, committed| {
            types::vote(storage::Vote {
                term,
                node,
                committed,
            })
        };
        let mut request = VoteRequest::new(vote(4, 3, false), Some(id));
        let encoded = |request: &VoteRequest<_>| encode_vote_request(7, &request.clone().into());
        assert_eq!(encoded(&request)[..], [7, 4, 3, 0, 1, 2, 9, 0]);
        request.leadership_transfer_from = Some(vote(3, 2, true));
        assert_eq!(encoded(&request)[..], [7, 4, 3, 0, 1, 2, 9, 1]);
        assert!(
            decode_vote_request(&encoded(&request))
                .unwrap()
                .1
                .is_transfer
        );

        let encoded = |result| encode_appended(&Appended::of(&result, Some(id), false));
        let conflict = AppendError::Conflict {
            log_id: id,
            hint: Some(openraft::raft::ConflictHint::new(vec![id])),
        };
        let higher = AppendError::HigherVote(vote(3, 2, true));
        assert_eq!(encoded(Ok(Some(id)))[..], [0]);
        assert_eq!(encoded(Ok(None))[..], [1, 0]);
        assert_eq!(encoded(Err(conflict.clone()))[..], [2]);
        let hinted = Appended::of(&Err(conflict), Some(id), true);
        assert_eq!(encode_appended(&hinted)[..], [4, 1, 2, 9]);
        assert_eq!(encoded(Err(higher))[..], [3, 3, 2, 1]);
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_are_refused_without_a_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            let _ = decode_append(bytes.clone().into());
            let _ = decode_appended(&bytes);
            let _ = decode_vote_request(&bytes);
            let _ = decode_vote_response(&bytes);
            let _ = decode_parts::<SnapshotChunk>(bytes.clone().into());
            let _ = decode::<SnapshotHave>(&bytes);
        }

        #[test]
        fn entries_that_do_not_follow_each_other_are_refused(
            prev in proptest::option::of((0u64..4, 0u64..6)),
            entries in proptest::collection::vec((0u64..4, prop_oneof![0u64..8, Just(u64::MAX)]), 0..4),
        ) {
            let id = |(term, index)| types::log_id(storage::LogId { term, index });
            let request = AppendEntriesRequest::<TypeConfig> {
                vote: types::vote(storage::Vote { term: 2, node: 2, committed: true }),
                prev_log_id: prev.map(id),
                leader_commit: None,
                entries: entries.iter().map(|entry| Entry { log_id: id(*entry), payload: EntryPayload::Blank }).collect(),
            };
            let all: Vec<_> = prev.into_iter().chain(entries.iter().copied()).collect();
            let follow = all.windows(2).all(|two| two[0].1.checked_add(1) == Some(two[1].1) && two[0].0 <= two[1].0);
            let bounded = entries.iter().all(|(term, index)| *term <= 2 && *index < u64::MAX);
            let decoded = decode_append(concatenated(encode_append(7, request)));
            prop_assert_eq!(decoded.is_ok(), follow && bounded);
        }

        #[test]
        fn a_cut_append_request_is_refused(cut in 0usize..60) {
            let request = AppendEntriesRequest::<TypeConfig> {
                vote: types::vote(storage::Vote { term: 3, node: 2, committed: true }),
                prev_log_id: None,
                leader_commit: None,
                entries: vec![Entry {
                    log_id: types::log_id(storage::LogId { term: 3, index: 0 }),
                    payload: EntryPayload::Normal(BatchBytes(Bytes::from_static(&[1; 100]))),
                }],
            };
            let whole = concatenated(encode_append(7, request));
            prop_assert!(decode_append(whole.slice(..whole.len() - 1 - cut)).is_err());
        }
    }
}
