//! The bytes of the fast path's requests and answers.

use accord_storage as storage;
use accord_transport::NodeId;
use accord_transport::codec;
use bincode::Decode;
use bincode::Encode;
use bytes::Bytes;

use super::Malformed;
use super::WireLogId;
use super::own;
use super::split_header;
use super::with_length;
use crate::core::FastAppend;
use crate::core::FastVoteRequest;
use crate::core::LearnsOfCommits;
use crate::payload;

#[derive(Encode, Decode)]
struct FastVoteBody {
    group: u64,
    term: u64,
    last: WireLogId,
    commit: WireLogId,
}

impl FastVoteRequest {
    pub(crate) fn encode(&self, group: u64) -> Bytes {
        let body = FastVoteBody {
            group,
            term: self.term,
            last: self.last.into(),
            commit: self.commit.into(),
        };
        codec::encode(&body).into()
    }

    /// # Errors
    /// If the body is not a vote request that a candidate can make.
    pub fn decode(candidate: NodeId, body: &[u8]) -> Result<(u64, FastVoteRequest), Malformed> {
        let body: FastVoteBody = super::decode(body)?;
        let (last, commit): (storage::LogId, storage::LogId) =
            (body.last.into(), body.commit.into());
        if last.term >= body.term {
            return Err(Malformed::new("a vote request for a term that has entries"));
        }
        if commit.index > last.index {
            return Err(Malformed::new("more is committed than the log holds"));
        }
        let vote_request = FastVoteRequest {
            candidate,
            term: body.term,
            last,
            commit,
        };
        Ok((body.group, vote_request))
    }
}

#[derive(Encode, Decode)]
struct Header {
    group: u64,
    term: u64,
    prev: WireLogId,
    commit: WireLogId,
    durable: u64,
    bytes: Vec<u32>,
}

impl LearnsOfCommits {
    pub(crate) fn encode(self) -> Bytes {
        Bytes::from_static(match self {
            LearnsOfCommits::Later => &[0],
            LearnsOfCommits::ByItself => &[1],
            LearnsOfCommits::Notified => &[],
        })
    }

    /// A commit notification is never wrong.
    pub(crate) fn decode(answer: &[u8]) -> LearnsOfCommits {
        match answer {
            [0] => LearnsOfCommits::Later,
            [1] => LearnsOfCommits::ByItself,
            _ => LearnsOfCommits::Notified,
        }
    }
}

/// The parts of the request, to be written one after the other. The bytes of entries are shared.
pub(crate) fn encode(group: u64, request: &FastAppend) -> Vec<Bytes> {
    let lengths = request
        .payloads
        .iter()
        .map(|payload| u32::try_from(payload.len()).expect("an entry is bounded far below 4 GiB"));
    let header = codec::encode(&Header {
        group,
        term: request.term,
        prev: request.prev.into(),
        commit: request.commit.into(),
        durable: request.durable,
        bytes: lengths.collect(),
    });
    let mut parts = vec![with_length(&header)];
    parts.extend(request.payloads.iter().cloned());
    parts
}

/// # Errors
/// If the request is not one that a leader can make; nothing of it is taken then.
pub fn decode(leader: NodeId, mut body: Bytes) -> Result<(u64, FastAppend), Malformed> {
    let header: Header = split_header(&mut body)?;
    let (prev, commit): (storage::LogId, storage::LogId) =
        (header.prev.into(), header.commit.into());
    let last = prev.index.checked_add(header.bytes.len() as u64);
    let known = commit.index.max(header.durable);
    if prev.term > header.term || last.is_none_or(|last| last == u64::MAX || known > last) {
        return Err(Malformed::new("the entries do not follow each other"));
    }
    let mut payloads = Vec::with_capacity(header.bytes.len());
    for bytes in header.bytes {
        let bytes = bytes as usize;
        if bytes > body.len() {
            return Err(Malformed::new("an entry is cut off"));
        }
        let payload = own(body.split_to(bytes));
        // A leader's first entry may be blank. Memberships are openraft's.
        if !payload::is_plain(&payload) {
            return Err(Malformed::new("an entry that is not for the fast path"));
        }
        payloads.push(payload);
    }
    if !body.is_empty() {
        return Err(Malformed::new("bytes after the last entry"));
    }
    let request = FastAppend {
        leader,
        term: header.term,
        prev,
        commit,
        durable: header.durable,
        payloads,
    };
    Ok((header.group, request))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn joined(parts: Vec<Bytes>) -> Bytes {
        parts.concat().into()
    }

    fn request(payloads: Vec<Bytes>) -> FastAppend {
        let id = |term, index| storage::LogId { term, index };
        FastAppend {
            leader: 2,
            term: 5,
            prev: id(4, 10),
            commit: id(4, 9),
            durable: 10,
            payloads,
        }
    }

    #[test]
    fn a_request_comes_out_as_it_went_in() {
        let sent = request(vec![
            Bytes::from_static(b"\x01one"),
            Bytes::from_static(b"\x01"),
        ]);
        let (group, got) = decode(2, joined(encode(77, &sent))).unwrap();
        assert_eq!(group, 77);
        assert_eq!(
            (got.leader, got.term, got.prev, got.commit, got.durable),
            (2, 5, sent.prev, sent.commit, 10)
        );
        assert_eq!(got.payloads, sent.payloads);
        let ids: Vec<_> = got.entries().map(|entry| entry.log_id.index).collect();
        assert_eq!(ids, [11, 12]);
    }

    #[test]
    fn what_no_leader_sends_is_refused() {
        let refused = |request: &FastAppend| decode(2, joined(encode(1, request))).is_err();
        let sound = request(vec![Bytes::from_static(b"\x01x")]);
        assert!(!refused(&sound));
        assert!(!refused(&request(vec![payload::BLANK])));
        for payload in [&b""[..], b"\xff\x01"] {
            assert!(refused(&request(vec![Bytes::copy_from_slice(payload)])));
        }
        let mut ahead = sound.clone();
        ahead.commit.index = 12;
        assert!(refused(&ahead), "committed beyond the log");
        let mut ahead = sound.clone();
        ahead.durable = 12;
        assert!(refused(&ahead), "on the disk beyond the log");
        let mut backwards = sound.clone();
        backwards.prev.term = 6;
        assert!(refused(&backwards), "a term that falls");
        let mut endless = sound;
        endless.prev.index = u64::MAX - 1;
        assert!(refused(&endless));
        let mut longer = encode(1, &request(Vec::new()));
        longer.push(Bytes::from_static(b"more"));
        assert!(decode(2, joined(longer)).is_err());
    }

    #[test]
    fn a_vote_request_comes_out_as_it_went_in() {
        let mut vote_request = FastVoteRequest {
            candidate: 3,
            term: 6,
            last: storage::LogId { term: 5, index: 9 },
            commit: storage::LogId { term: 4, index: 8 },
        };
        let body = vote_request.encode(77);
        assert_eq!(
            FastVoteRequest::decode(3, &body).unwrap(),
            (77, vote_request)
        );
        assert!(FastVoteRequest::decode(3, &body[1..]).is_err());
        vote_request.term = 5;
        assert!(
            FastVoteRequest::decode(3, &vote_request.encode(77)).is_err(),
            "a used term"
        );
        vote_request.term = 6;
        vote_request.commit.index = 10;
        assert!(
            FastVoteRequest::decode(3, &vote_request.encode(77)).is_err(),
            "committed beyond the log"
        );
    }

    proptest! {
        #[test]
        fn any_bytes_are_read_or_refused(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            let _ = FastVoteRequest::decode(1, &bytes);
            let _ = decode(1, bytes.into());
        }
    }
}
