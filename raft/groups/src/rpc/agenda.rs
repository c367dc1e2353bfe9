//! The wire format in which a node without a replica reads jobs and scheduled messages from a peer.

use accord_machine::Response;
use accord_machine::channel::Acknowledge;
use accord_machine::channel::JobDetail;
use accord_machine::channel::KeyedRequest;
use accord_machine::channel::Repeat;
use accord_machine::channel::Replacement;
use accord_machine::channel::Work;
use accord_machine::decode_responses;
use accord_machine::directory::FIRST_LEVEL;
use accord_machine::encode_responses;
use accord_machine::names::AgentName;
use accord_transport::Rejection;
use accord_transport::codec;
use bincode::Decode;
use bincode::Encode;
use bytes::Bytes;
use uuid::Uuid;

use super::Request;
use super::format::Bincode;
use super::format::Format;
use crate::api::Consistency;
use crate::api::Job;
use crate::api::JobKind;
use crate::api::JobState;
use crate::api::Page;
use crate::api::ReadError;
use crate::api::Scheduled;
use crate::api::ScheduledCursor;
use crate::rpc::messages::WireError;

/// The decoding limit for a response: one page, plus a generous allowance for names.
const RESPONSE_BYTES_MAX: usize = 8 * 1024 * 1024;
/// The decoding limit for a request, which can hold a user name and an idempotency key.
const REQUEST_BYTES_MAX: usize = 8 * 1_024;

/// Reads a channel's jobs or scheduled messages.
pub struct ReadAgenda;

impl Request for ReadAgenda {
    const KIND: u8 = 22;
    const LEVEL: u32 = FIRST_LEVEL;
    type Body = Bincode<AgendaRequest, REQUEST_BYTES_MAX>;
    type Response = AgendaResult;
}

/// Like [`ReadAgenda`], but the response shows how current the replica is.
pub struct ReadBoundedAgenda;

impl Request for ReadBoundedAgenda {
    const KIND: u8 = 68;
    const LEVEL: u32 = 12;
    type Body = <ReadAgenda as Request>::Body;
    type Response = BoundedResult;
}

/// A result, with the least and the most entries that the replica had applied during the read.
pub type Bounded = (QueryResult, (u64, u64));

/// The two bounds in eight bytes each, little-endian, and then an [`AgendaResult`].
pub struct BoundedResult;

impl Format for BoundedResult {
    type Value = Result<Bounded, ReadError>;

    fn encode(result: &Self::Value) -> Bytes {
        let (least, most) = result.as_ref().map_or((0, 0), |(_, bounds)| *bounds);
        let found = encode_response(result.clone().map(|(found, _)| found));
        [&least.to_le_bytes()[..], &most.to_le_bytes(), &found]
            .concat()
            .into()
    }

    fn decode(bytes: Bytes) -> Result<Self::Value, Rejection> {
        let (least, rest) = bytes.split_first_chunk().ok_or("expected a number")?;
        let (most, rest) = rest.split_first_chunk().ok_or("expected a number")?;
        let bounds = (u64::from_le_bytes(*least), u64::from_le_bytes(*most));
        Ok(decode_response(rest).map(|found| (found, bounds)))
    }
}

pub struct AgendaResult;

impl Format for AgendaResult {
    type Value = Result<QueryResult, ReadError>;

    fn encode(result: &Self::Value) -> Bytes {
        encode_response(result.clone())
    }

    fn decode(bytes: Bytes) -> Result<Self::Value, Rejection> {
        Ok(decode_response(&bytes))
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct AgendaRequest {
    pub group: u64,
    linearizable: bool,
    pub what: AgendaQuery,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum AgendaQuery {
    Jobs {
        kind: Option<Kind>,
        after: Option<u64>,
        limit: u32,
    },
    Job {
        id: [u8; 16],
    },
    Scheduled {
        after: Option<(u64, [u8; 16])>,
        limit: u32,
    },
    ScheduledOne {
        id: [u8; 16],
    },
    /// Looks up the stored result of the command with this idempotency key.
    Recall {
        keyed: KeyedRequest,
    },
    /// Checks whether a command repeats an earlier one. It needs feature level 11.
    IsKnown(Repeat),
    /// Checks whether an edit makes its message smaller. It needs feature level 11.
    Shrinks(Replacement),
    /// Reads a job for the holder of its lease. It needs feature level 11.
    Detail {
        seq: u64,
        has_texts: bool,
    },
    /// Checks whether an acknowledgement needs no write. It needs feature level 11.
    IsStored(Acknowledge),
    /// Reads a job's steps. It needs feature level 12.
    Steps {
        seq: u64,
    },
}

/// The wire form of [`JobKind`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub enum Kind {
    Pending,
    Running,
    Waiting,
    Done,
    Failed,
    Cancelled,
}

/// The result of an agenda query.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum QueryResult {
    Jobs(Page<Job>),
    Scheduled(Vec<Scheduled>, Option<ScheduledCursor>),
    Recalled(Option<Response>),
    Checked(bool),
    Detail(Option<Box<JobDetail>>),
    Steps(Vec<(String, String)>),
}

#[derive(Encode, Decode)]
enum AgendaResponse {
    Jobs {
        jobs: Vec<WireJob>,
        next: Option<u64>,
    },
    Scheduled {
        messages: Vec<WireScheduled>,
        next: Option<(u64, [u8; 16])>,
    },
    Error(WireError),
    /// Zero or one outcome, in the peer encoding.
    Recalled {
        responses: Vec<u8>,
    },
    /// Replaces `Scheduled` if a message has data or a thread, which only a finalized upgrade allows.
    ExtendedScheduled {
        messages: Vec<(WireScheduled, Option<String>, Option<u64>)>,
        next: Option<(u64, [u8; 16])>,
    },
    Checked(bool),
    /// Replaces `Jobs` if a job has had a lease, which only a finalized upgrade allows.
    ExtendedJobs {
        jobs: Vec<(WireJob, Option<Box<Work>>)>,
        next: Option<u64>,
    },
    Detail(Option<Box<JobDetail>>),
    Steps(Vec<(String, String)>),
}

#[derive(Encode, Decode)]
struct WireJob {
    id: [u8; 16],
    seq: u64,
    agent: String,
    username: String,
    command: String,
    state: WireState,
    attempt: u32,
    attempts_max: u32,
    due_ms: u64,
    created_ms: u64,
    last_error: Option<String>,
}

#[derive(Encode, Decode)]
enum WireState {
    Pending,
    Running { term: u64, node: u64 },
    Waiting { until_ms: u64 },
    Done { reply: u64 },
    Failed { reply: u64 },
    Cancelled,
    Leased { until_ms: u64 },
    Paused { until_ms: u64 },
}

#[derive(Encode, Decode)]
struct WireScheduled {
    id: [u8; 16],
    deliver_at_ms: u64,
    created_ms: u64,
    username: String,
    body: String,
    reply_to: Option<[u8; 16]>,
}

impl AgendaRequest {
    pub fn new(group: u64, consistency: Consistency, what: AgendaQuery) -> Self {
        AgendaRequest {
            group,
            linearizable: consistency == Consistency::Linearizable,
            what,
        }
    }

    pub fn consistency(&self) -> Consistency {
        match self.linearizable {
            true => Consistency::Linearizable,
            false => Consistency::Stale,
        }
    }
}

fn encode_response(result: Result<QueryResult, ReadError>) -> Bytes {
    let answer = match result {
        Ok(QueryResult::Jobs(Page { items, next })) if items.iter().any(|it| it.work.is_some()) => {
            let extended = |mut job: Job| {
                let work = job.work.take();
                (wire_job(job), work)
            };
            let jobs = items.into_iter().map(extended).collect();
            AgendaResponse::ExtendedJobs { jobs, next }
        }
        Ok(QueryResult::Detail(detail)) => AgendaResponse::Detail(detail),
        Ok(QueryResult::Steps(steps)) => AgendaResponse::Steps(steps),
        Ok(QueryResult::Jobs(page)) => AgendaResponse::Jobs {
            jobs: page.items.into_iter().map(wire_job).collect(),
            next: page.next,
        },
        Ok(QueryResult::Scheduled(messages, next)) => scheduled_response(messages, next),
        Ok(QueryResult::Recalled(outcome)) => AgendaResponse::Recalled {
            responses: encode_responses(outcome.as_slice()).into(),
        },
        Ok(QueryResult::Checked(is_true)) => AgendaResponse::Checked(is_true),
        Err(error) => AgendaResponse::Error(error.into()),
    };
    codec::encode(&answer).into()
}

/// # Errors
/// The error that the peer returned, or `NoLeader` if the response is malformed.
fn decode_response(body: &[u8]) -> Result<QueryResult, ReadError> {
    let answer = codec::decode::<AgendaResponse, RESPONSE_BYTES_MAX>(body);
    match answer.map_err(|_| ReadError::NoLeader)? {
        AgendaResponse::Jobs { jobs, next } => page(jobs.into_iter().map(|it| (it, None)), next),
        AgendaResponse::ExtendedJobs { jobs, next } => page(jobs.into_iter(), next),
        AgendaResponse::Detail(detail) => Ok(QueryResult::Detail(detail)),
        AgendaResponse::Steps(steps) => Ok(QueryResult::Steps(steps)),
        AgendaResponse::Scheduled { messages, next } => {
            let plain = messages
                .into_iter()
                .map(|wire| scheduled((wire, None, None)));
            Ok(QueryResult::Scheduled(plain.collect(), next.map(cursor)))
        }
        AgendaResponse::ExtendedScheduled { messages, next } => {
            let messages = messages.into_iter().map(scheduled).collect();
            Ok(QueryResult::Scheduled(messages, next.map(cursor)))
        }
        AgendaResponse::Recalled { responses } => {
            let responses = decode_responses(&responses).map_err(|_| ReadError::NoLeader)?;
            Ok(QueryResult::Recalled(responses.into_iter().next()))
        }
        AgendaResponse::Checked(is_true) => Ok(QueryResult::Checked(is_true)),
        AgendaResponse::Error(error) => Err(error.into()),
    }
}

fn page(
    jobs: impl Iterator<Item = (WireJob, Option<Box<Work>>)>,
    next: Option<u64>,
) -> Result<QueryResult, ReadError> {
    let items: Option<Vec<_>> = jobs.map(|(wire, work)| job(wire, work)).collect();
    let items = items.ok_or(ReadError::NoLeader)?;
    Ok(QueryResult::Jobs(Page { items, next }))
}

fn wire_job(job: Job) -> WireJob {
    WireJob {
        id: job.id.into_bytes(),
        seq: job.seq,
        agent: job.agent.as_str().to_owned(),
        username: job.username,
        command: job.command,
        state: match job.state {
            JobState::Pending => WireState::Pending,
            JobState::Running { term, node } => WireState::Running { term, node },
            JobState::Waiting { until_ms } => WireState::Waiting { until_ms },
            JobState::Done { reply } => WireState::Done { reply },
            JobState::Failed { reply } => WireState::Failed { reply },
            JobState::Cancelled => WireState::Cancelled,
            JobState::Leased { until_ms } => WireState::Leased { until_ms },
            JobState::Paused { until_ms } => WireState::Paused { until_ms },
        },
        attempt: job.attempt,
        attempts_max: job.attempts_max,
        due_ms: job.due_ms,
        created_ms: job.created_ms,
        last_error: job.last_error,
    }
}

fn job(wire: WireJob, work: Option<Box<Work>>) -> Option<Job> {
    Some(Job {
        id: Uuid::from_bytes(wire.id),
        seq: wire.seq,
        agent: AgentName::parse(wire.agent).ok()?,
        username: wire.username,
        command: wire.command,
        state: match wire.state {
            WireState::Pending => JobState::Pending,
            WireState::Running { term, node } => JobState::Running { term, node },
            WireState::Waiting { until_ms } => JobState::Waiting { until_ms },
            WireState::Done { reply } => JobState::Done { reply },
            WireState::Failed { reply } => JobState::Failed { reply },
            WireState::Cancelled => JobState::Cancelled,
            WireState::Leased { until_ms } => JobState::Leased { until_ms },
            WireState::Paused { until_ms } => JobState::Paused { until_ms },
        },
        attempt: wire.attempt,
        attempts_max: wire.attempts_max,
        due_ms: wire.due_ms,
        created_ms: wire.created_ms,
        last_error: wire.last_error,
        work,
    })
}

fn scheduled_response(messages: Vec<Scheduled>, next: Option<ScheduledCursor>) -> AgendaResponse {
    let next = next.map(|next| (next.deliver_at_ms, next.id.into_bytes()));
    if messages
        .iter()
        .all(|message| message.data.is_none() && message.thread.is_none())
    {
        let messages = messages.into_iter().map(wire_scheduled).collect();
        return AgendaResponse::Scheduled { messages, next };
    }
    let extended = |mut message: Scheduled| {
        let (data, thread) = (message.data.take(), message.thread);
        (wire_scheduled(message), data, thread)
    };
    let messages = messages.into_iter().map(extended).collect();
    AgendaResponse::ExtendedScheduled { messages, next }
}

fn cursor((deliver_at_ms, id): (u64, [u8; 16])) -> ScheduledCursor {
    ScheduledCursor {
        deliver_at_ms,
        id: Uuid::from_bytes(id),
    }
}

fn wire_scheduled(scheduled: Scheduled) -> WireScheduled {
    WireScheduled {
        id: scheduled.id.into_bytes(),
        deliver_at_ms: scheduled.deliver_at_ms,
        created_ms: scheduled.created_ms,
        username: scheduled.username,
        body: scheduled.body,
        reply_to: scheduled.reply_to.map(Uuid::into_bytes),
    }
}

fn scheduled((wire, data, thread): (WireScheduled, Option<String>, Option<u64>)) -> Scheduled {
    Scheduled {
        id: Uuid::from_bytes(wire.id),
        deliver_at_ms: wire.deliver_at_ms,
        created_ms: wire.created_ms,
        username: wire.username,
        body: wire.body,
        reply_to: wire.reply_to.map(Uuid::from_bytes),
        data,
        thread,
    }
}

impl From<JobKind> for Kind {
    fn from(kind: JobKind) -> Self {
        match kind {
            JobKind::Pending => Kind::Pending,
            JobKind::Running => Kind::Running,
            JobKind::Waiting => Kind::Waiting,
            JobKind::Done => Kind::Done,
            JobKind::Failed => Kind::Failed,
            JobKind::Cancelled => Kind::Cancelled,
        }
    }
}

#[cfg(test)]
mod tests {
    use accord_machine::channel::Post;
    use accord_machine::channel::PostRejection;
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_bounded_result_keeps_its_bytes() {
        let result = Ok((QueryResult::Checked(true), (7, 0x0109)));
        let bytes = BoundedResult::encode(&result);
        assert_eq!(
            bytes[..],
            [7, 0, 0, 0, 0, 0, 0, 0, 9, 1, 0, 0, 0, 0, 0, 0, 5, 1]
        );
        assert!(BoundedResult::decode(bytes.slice(..15)).is_err());
        assert_eq!(BoundedResult::decode(bytes), Ok(result));
        let failed = BoundedResult::encode(&Err(ReadError::Damaged));
        assert_eq!(BoundedResult::decode(failed), Ok(Err(ReadError::Damaged)));
    }

    #[test]
    fn requests_and_answers_survive_the_wire() {
        let what = AgendaQuery::Jobs {
            kind: Some(JobKind::Waiting.into()),
            after: Some(7),
            limit: 5,
        };
        let request = AgendaRequest::new(9, Consistency::Linearizable, what);
        type Body = <ReadAgenda as Request>::Body;
        assert_eq!(Body::decode(Body::encode(&request)), Ok(request));
        let states = [
            JobState::Pending,
            JobState::Running { term: 1, node: 2 },
            JobState::Waiting { until_ms: 3 },
            JobState::Done { reply: 4 },
            JobState::Failed { reply: 5 },
            JobState::Cancelled,
            JobState::Leased { until_ms: 7 },
            JobState::Paused { until_ms: 8 },
        ];
        let jobs = states.map(|state| Job {
            id: Uuid::from_u128(1),
            seq: 2,
            agent: AgentName::parse("ask").unwrap(),
            username: "ü".to_owned(),
            command: "/ask".to_owned(),
            state,
            attempt: 3,
            attempts_max: 4,
            due_ms: 5,
            created_ms: 6,
            last_error: Some("e".to_owned()),
            work: matches!(state, JobState::Paused { .. }).then(Box::default),
        });
        let id = Uuid::from_u128(9);
        let message = Scheduled {
            id,
            deliver_at_ms: 1,
            created_ms: 2,
            username: "u".to_owned(),
            body: "b".to_owned(),
            reply_to: Some(id),
            data: None,
            thread: None,
        };
        let extended = Scheduled {
            data: Some("{}".to_owned()),
            thread: Some(3),
            ..message.clone()
        };
        let cursor = ScheduledCursor {
            deliver_at_ms: 1,
            id,
        };
        let page = Page {
            items: jobs.to_vec(),
            next: Some(2),
        };
        for found in [
            QueryResult::Jobs(page),
            QueryResult::Scheduled(vec![message.clone()], Some(cursor)),
            QueryResult::Scheduled(vec![message, extended], Some(cursor)),
            QueryResult::Recalled(None),
            QueryResult::Recalled(Some(Response::of::<Post<'_>>(&Err(
                PostRejection::KeyReused,
            )))),
        ] {
            assert_eq!(
                decode_response(&encode_response(Ok(found.clone()))),
                Ok(found)
            );
        }
        let busy = encode_response(Err(ReadError::Busy));
        assert_eq!(decode_response(&busy), Err(ReadError::Busy));
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            let _ = decode_response(&bytes);
        }
    }
}
