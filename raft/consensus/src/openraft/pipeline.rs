//! One stream of openraft's append requests to one follower.
//!
//! Requests are pipelined and responses are returned in order, so a follower's fsync overlaps the next request. The
//! stream ends at the first response that is not a full success, because the later requests then leave a gap.
//!
//! Without a hint, openraft searches for the end of a follower's log by sending entries, most of which are redundant.
//! Before a large request, the pipeline therefore probes with empty requests, and sends only the missing entries.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering;

use accord_transport::Peer;
use accord_transport::ResponseFuture;
use accord_transport::Traffic;
use futures_util::Stream;
use futures_util::StreamExt;
use openraft::errors::RPCError;
use openraft::raft::AppendError;
use openraft::raft::AppendResult;
use openraft::raft::ConflictHint;

use super::network::rpc_error;
use super::network::unreachable;
use super::types::LogId;
use super::types::TypeConfig;
use super::types::Vote;
use super::wire;
use super::wire::AppendRequest;
use super::wire::Appended;
use crate::copies::Copies;
use crate::kind;
use crate::kind::REPLICATION_DEADLINE;

/// The maximum number of requests in flight. It covers the latency of a disk and a network, and bounds what the
/// leader resends after a link breaks.
const REQUESTS_MAX: usize = 32;
/// The maximum total size of the requests in flight.
const BYTES_MAX: usize = 8 * 1024 * 1024;
/// A smaller request costs less than the round trip that could save it.
const UNPROBED_BYTES_MAX: usize = 4 * 1024;
/// The intervals into which probes divide a request. At most one interval is sent needlessly.
const PROBE_INTERVALS: usize = 16;

pub(super) type Answer = Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>;

pub(super) struct Pipeline<S> {
    group: u64,
    peer: Peer,
    /// See `ReplicaParts::overdue_purge`.
    overdue_purge: Arc<AtomicU64>,
    copies: Copies,
    /// `None` once it has ended.
    input: Option<S>,
    sent: VecDeque<Sent>,
    /// Whether the follower has accepted a request of this stream, and so needs all later entries.
    is_matched: bool,
}

/// An append request in flight.
pub(super) struct Sent {
    call: ResponseFuture,
    prev: Option<LogId>,
    last: Option<LogId>,
    bytes: usize,
}

impl<S: Stream<Item = AppendRequest> + Send + Unpin + 'static> Pipeline<S> {
    pub(super) fn new(
        group: u64,
        peer: Peer,
        overdue_purge: Arc<AtomicU64>,
        copies: Copies,
        input: S,
    ) -> Self {
        Pipeline {
            group,
            peer,
            overdue_purge,
            copies,
            input: Some(input),
            sent: VecDeque::new(),
            is_matched: false,
        }
    }

    pub(super) fn answers(self) -> impl Stream<Item = Answer> {
        futures_util::stream::unfold(self, |mut pipeline| async {
            Some((pipeline.next().await?, pipeline))
        })
    }

    async fn next(&mut self) -> Option<Answer> {
        loop {
            let may_send = self.may_send();
            let (input, first) = (self.input.as_mut(), self.sent.front_mut());
            let request = tokio::select! {
                biased;
                Some(request) = async { Some(input?.next().await) }, if may_send => request,
                Some(answer) = async { Some(first?.answer().await) } => {
                    let last = self.sent.pop_front()?.last;
                    let answer = self.fail_if_purge_waits(answer);
                    self.is_matched = true;
                    return Some(self.end_unless_matched(answer, last));
                }
                else => return None,
            };
            let Some(request) = request else {
                self.input = None;
                continue;
            };
            let last = last_of(&request);
            if let Some(answer) = self.send(request).await {
                return Some(self.end_unless_matched(answer, last));
            }
        }
    }

    /// One request may always be in flight. More follow once the follower has accepted one, unless the link is
    /// congested.
    fn may_send(&self) -> bool {
        let bytes: usize = self.sent.iter().map(|sent| sent.bytes).sum();
        self.sent.is_empty()
            || self.is_matched
                && self.sent.len() < REQUESTS_MAX
                && bytes < BYTES_MAX
                && !self.peer.is_congested()
    }

    /// Sends the entries that the follower lacks. Returns the response if the probes already determine it.
    async fn send(&mut self, mut request: AppendRequest) -> Option<Answer> {
        let bytes = wire::payload_bytes(&request);
        let is_large = bytes > UNPROBED_BYTES_MAX;
        if is_large && !self.is_matched {
            match probe(self.group, &self.peer, &request).await {
                Ok(held) if held == request.entries.len() => {
                    return Some(Ok(Ok(last_of(&request))));
                }
                Ok(held) => {
                    request.prev_log_id = id_before(&request, held);
                    request.entries.drain(..held);
                }
                Err(answer) => return Some(answer),
            }
        }
        // No client waits for entries that are committed already.
        let is_catch_up = is_large && last_of(&request) <= request.leader_commit;
        if is_catch_up && let Some(first) = request.entries.first() {
            let (index, bytes) = (first.log_id.index(), wire::payload_bytes(&request));
            self.copies.pace(self.peer.node(), index, bytes).await;
        }
        let (traffic, _turn) = match is_catch_up {
            true => (
                Traffic::Bulk(self.group),
                Some(self.peer.acquire_bulk_permit().await),
            ),
            false => (Traffic::Live(self.group), None),
        };
        let sent = Sent::new(self.group, &self.peer, traffic, request);
        self.sent.push_back(sent);
        None
    }

    /// openraft postpones a purge while a stream still reads those entries, however slow its follower is. After
    /// a failure it purges, and sends the follower a snapshot. The first answer of a stream always counts, so
    /// the follower makes progress even if the purge does not happen.
    fn fail_if_purge_waits(&self, answer: Answer) -> Answer {
        let overdue = self.overdue_purge.load(Ordering::Relaxed);
        match answer {
            Ok(Ok(Some(matching))) if self.is_matched && matching.index() < overdue => Err(
                unreachable("the follower needs entries that must be purged"),
            ),
            answer => answer,
        }
    }

    fn end_unless_matched(&mut self, answer: Answer, last: Option<LogId>) -> Answer {
        if !matches!(&answer, Ok(Ok(matching)) if *matching == last) {
            self.input = None;
            // Withdraws the requests that still wait for the link.
            self.sent.clear();
        }
        answer
    }
}

/// Returns a lower bound on the number of the request's entries that the follower has.
///
/// # Errors
/// The response to the request itself, if the follower would reject it.
async fn probe(group: u64, peer: &Peer, request: &AppendRequest) -> Result<usize, Answer> {
    let count = request.entries.len();
    let points = (0..count).step_by(count.div_ceil(PROBE_INTERVALS));
    // The group's flow orders the probes after the requests of an earlier stream or of the fast path.
    let probes = points.chain([count]).map(|held| {
        let empty = AppendRequest {
            vote: request.vote,
            prev_log_id: id_before(request, held),
            leader_commit: request.leader_commit,
            entries: Vec::new(),
        };
        (held, Sent::new(group, peer, Traffic::Live(group), empty))
    });
    let mut known = 0;
    for (held, mut sent) in probes.collect::<Vec<_>>() {
        match sent.answer().await {
            Ok(Ok(matching)) if matching == sent.last => known = held,
            Ok(Err(AppendError::Conflict { .. })) if held > 0 => break,
            answer => return Err(answer),
        }
    }
    Ok(known)
}

/// Returns whether the follower confirms that it has the committed entry `last`. If so, it commits that entry too.
pub(super) async fn has_committed_entry(
    group: u64,
    peer: &Peer,
    vote: Vote,
    last: Option<LogId>,
) -> bool {
    let empty = AppendRequest {
        vote,
        prev_log_id: last,
        leader_commit: last,
        entries: Vec::new(),
    };
    let mut sent = Sent::new(group, peer, Traffic::Live(group), empty);
    matches!(sent.answer().await, Ok(Ok(matching)) if matching == last)
}

/// Returns the log id that precedes the request's entry at offset `place`.
fn id_before(request: &AppendRequest, place: usize) -> Option<LogId> {
    let before = request.entries[..place].last();
    before.map(|entry| entry.log_id).or(request.prev_log_id)
}

pub(super) fn last_of(request: &AppendRequest) -> Option<LogId> {
    id_before(request, request.entries.len())
}

impl Sent {
    pub(super) fn new(group: u64, peer: &Peer, traffic: Traffic, request: AppendRequest) -> Sent {
        let (prev, last) = (request.prev_log_id, last_of(&request));
        let bytes = wire::payload_bytes(&request);
        let parts = wire::encode_append(group, request);
        Sent {
            call: peer.call_parts(traffic, kind::APPEND, &parts, REPLICATION_DEADLINE),
            prev,
            last,
            bytes,
        }
    }

    /// Waits for the response. Cancel safe.
    pub(super) async fn answer(&mut self) -> Answer {
        let body = (&mut self.call).await.map_err(rpc_error)?;
        match wire::decode_appended(&body).map_err(|error| unreachable(&error.to_string()))? {
            Appended::Success => Ok(Ok(self.last)),
            Appended::Partial(matching) => Ok(Ok(matching.map(Into::into))),
            Appended::HigherVote(vote) => Ok(Err(AppendError::HigherVote(vote.into()))),
            Appended::Conflict => self.conflict(None),
            Appended::HintedConflict(ids) => {
                let ids = ids.into_iter().map(Into::into).collect();
                self.conflict(Some(ConflictHint::new(ids)))
            }
        }
    }

    fn conflict(&self, hint: Option<ConflictHint<TypeConfig>>) -> Answer {
        match self.prev {
            Some(log_id) => Ok(Err(AppendError::Conflict { log_id, hint })),
            None => Err(unreachable("a conflict at the beginning of the log")),
        }
    }
}
