//! Traces each write through the cluster, for `ACCORD_LOG=accord::write=trace`.
//!
//! Every step of a command is one event inside a `write` span with the fields `group`, `term` and `request`, plus
//! `index` once the command is in a log. The request id is read from the header of the command's part, which already
//! travels with it, so all nodes log the same id and no encoding carries a trace context. Commands are never decoded
//! here, so their content cannot reach the log.
//!
//! The spans are created at each step and never stored. With tracing off, a step costs one relaxed atomic load.

use std::fmt;

use accord_machine::Batch;
use accord_machine::Part;
use accord_machine::PartHeader;
use accord_machine::SessionId;
use accord_storage::Entry;
use accord_storage::GroupId;
use accord_transport::NodeId;
use bytes::Bytes;
use tracing::Level;
use tracing::level_filters::LevelFilter;

const TARGET: &str = "accord::write";

/// A step of a write, in the order in which the steps occur.
#[derive(Clone, Copy, Debug)]
pub enum Step {
    /// The client's node has given the command its request id.
    Accepted,
    /// The client's node has sent the command to the presumed leader.
    Forwarded { to: NodeId },
    /// The leader has put the command into a batch.
    Proposed,
    /// A replica has queued the entry for its log. The entry is not durable yet.
    Appended { engine: &'static str },
    /// A replica knows that the entry is committed, and is about to apply it.
    Committed,
    /// A replica has applied the entry. `head` is the channel's last `seq` after it.
    Applied { head: u64 },
    /// The client's node has passed the result to the caller.
    Answered,
    /// An attempt has ended without a result for the caller.
    Failed,
}

/// Whether any trace-level filter is set. Callers check this before they compute the arguments of a step.
#[inline]
pub fn is_enabled() -> bool {
    LevelFilter::current() >= Level::TRACE
}

/// Logs a step for each command of an encoded part. `term` is `None` on a node without an open replica.
#[cold]
pub fn part(group: GroupId, term: Option<u64>, part: &Bytes, step: Step) {
    if let Ok(header) = Part::peek(part) {
        commands(group, term, None, header, step);
    }
}

/// Logs a step for each command of an encoded batch. Other payloads are ignored.
#[cold]
pub fn batch(group: GroupId, term: Option<u64>, index: Option<u64>, batch: &[u8], step: Step) {
    if let Ok(batch) = Batch::read(batch) {
        for header in batch.parts().iter().filter_map(|part| part.header()) {
            commands(group, term, index, header, step);
        }
    }
}

/// Logs a step for each command of some log entries, if tracing is enabled.
#[inline]
pub(crate) fn entries(group: GroupId, entries: &[Entry], step: Step) {
    if is_enabled() {
        for Entry { log_id, payload } in entries {
            batch(group, Some(log_id.term), Some(log_id.index), payload, step);
        }
    }
}

fn commands(group: GroupId, term: Option<u64>, index: Option<u64>, header: PartHeader, step: Step) {
    for number in header.first..=header.last() {
        let request = RequestId(header.session, number);
        let _span = tracing::trace_span!(target: TARGET, parent: None, "write", group = group.0, term, %request, index)
            .entered();
        match step {
            Step::Accepted => tracing::trace!(target: TARGET, "accepted"),
            Step::Forwarded { to } => tracing::trace!(target: TARGET, to, "forwarded"),
            Step::Proposed => tracing::trace!(target: TARGET, "proposed"),
            Step::Appended { engine } => tracing::trace!(target: TARGET, %engine, "appended"),
            Step::Committed => tracing::trace!(target: TARGET, "committed"),
            Step::Applied { head } => tracing::trace!(target: TARGET, head, "applied"),
            Step::Answered => tracing::trace!(target: TARGET, "answered"),
            Step::Failed => tracing::trace!(target: TARGET, "failed"),
        }
    }
}

/// Identifies a command as `node-session-number`. The session is abbreviated to its 32 random low bits.
struct RequestId(SessionId, u64);

impl fmt::Display for RequestId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let RequestId(session, number) = self;
        let salt = session.sequence & u128::from(u32::MAX);
        write!(formatter, "{}-{salt:08x}-{number}", session.node)
    }
}
