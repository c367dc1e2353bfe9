//! Reads a replica's jobs and scheduled messages for the API and the executor.

use std::sync::atomic::Ordering;

use accord_machine::channel;
use accord_machine::channel::JOBS_MAX;
use accord_machine::channel::JobRow;
use accord_machine::channel::Message;
use accord_machine::channel::ScheduledRow;
use accord_machine::channel::Stage;
use accord_machine::names::AgentName;
use uuid::Uuid;

use crate::api::Job;
use crate::api::JobState;
use crate::api::Page;
use crate::api::Range;
use crate::api::ReadError;
use crate::api::Scheduled;
use crate::api::ScheduledCursor;
use crate::api::storage_error;
use crate::groups::group::Replica;
use crate::groups::history;
use crate::rpc::agenda::AgendaQuery;
use crate::rpc::agenda::Bounded;
use crate::rpc::agenda::QueryResult;

/// The maximum number of items in a page.
const ITEMS_MAX: usize = 1_000;
/// A page ends once its texts exceed this many bytes. The caller continues from the returned cursor.
const BYTES_MAX: usize = 4 * 1024 * 1024;

/// Like [`find`], with the bounds of the applied entries. The query reads no snapshot, so its rows may differ in age.
pub(super) fn find_bounded(replica: &Replica, what: &AgendaQuery) -> Result<Bounded, ReadError> {
    let consensus = &replica.consensus;
    let applied = || consensus.group().applied().map_or(0, |id| id.index + 1);
    let least = applied();
    let found = find(replica, what)?;
    // An entry is computed before its rows are visible. An installed snapshot counts as applied first.
    let most = applied().max(consensus.computed_next().load(Ordering::Acquire));
    Ok((found, (least, most)))
}

/// Runs an agenda query against this replica's applied state.
///
/// # Errors
/// `Storage` if rows or entries cannot be read.
fn find(replica: &Replica, what: &AgendaQuery) -> Result<QueryResult, ReadError> {
    match what {
        AgendaQuery::Jobs { kind, after, limit } => {
            let is_wanted =
                |row: &JobRow| kind.is_none_or(|kind| kind == state_of(row).kind().into());
            let found = page_of_jobs(replica, is_wanted, after.unwrap_or(0), *limit as usize);
            found.map(QueryResult::Jobs)
        }
        AgendaQuery::Job { id } => {
            let found = channel::job(&replica.rows, id).map_err(storage_error)?;
            let found = found.map(|(seq, row)| job(replica, seq, row)).transpose()?;
            Ok(QueryResult::Jobs(Page {
                items: found.into_iter().collect(),
                next: None,
            }))
        }
        AgendaQuery::Scheduled { after, limit } => {
            page_of_scheduled(replica, *after, *limit as usize)
        }
        AgendaQuery::ScheduledOne { id } => {
            let found = channel::scheduled(&replica.rows, id).map_err(storage_error)?;
            let found = found.map(|row| scheduled(*id, row));
            Ok(QueryResult::Scheduled(found.into_iter().collect(), None))
        }
        AgendaQuery::Recall { keyed } => {
            let answer =
                channel::find_stored_response(&replica.rows, *keyed).map_err(storage_error)?;
            Ok(QueryResult::Recalled(answer))
        }
        AgendaQuery::IsKnown(repeat) => {
            let is_known = repeat.is_known(&replica.rows).map_err(storage_error)?;
            Ok(QueryResult::Checked(is_known))
        }
        AgendaQuery::IsStored(acknowledgement) => {
            let is_stored = acknowledgement.is_stored(&replica.rows);
            is_stored.map(QueryResult::Checked).map_err(storage_error)
        }
        AgendaQuery::Detail { seq, has_texts } => {
            let found = channel::job_detail(&replica.rows, *seq, *has_texts);
            Ok(QueryResult::Detail(
                found.map_err(storage_error)?.map(Box::new),
            ))
        }
        AgendaQuery::Steps { seq } => {
            let found = channel::job_steps(&replica.rows, *seq);
            found.map(QueryResult::Steps).map_err(storage_error)
        }
        AgendaQuery::Shrinks(edit) => {
            let shrinks = message(replica, edit.seq)?.is_some_and(|it| edit.shrinks(&it));
            Ok(QueryResult::Checked(shrinks))
        }
    }
}

/// Returns a message, unless it does not exist or is trimmed.
fn message(replica: &Replica, seq: u64) -> Result<Option<Message>, ReadError> {
    let range = Range::After {
        seq: seq.saturating_sub(1),
        limit: 1,
    };
    match history::read(replica, range) {
        Err(ReadError::Trimmed { .. }) => Ok(None),
        found => Ok(found?.messages.into_iter().find(|it| it.seq == seq)),
    }
}

fn page_of_jobs(
    replica: &Replica,
    is_wanted: impl Fn(&JobRow) -> bool,
    after: u64,
    limit: usize,
) -> Result<Page<Job>, ReadError> {
    let limit = limit.clamp(1, ITEMS_MAX);
    let rows = channel::jobs(&replica.rows, after, JOBS_MAX).map_err(storage_error)?;
    let mut items: Vec<Job> = Vec::new();
    let mut bytes = 0;
    for (seq, row) in rows.into_iter().filter(|(_, row)| is_wanted(row)) {
        if items.len() >= limit || bytes > BYTES_MAX {
            let next = items.last().map(|job| job.seq);
            return Ok(Page { items, next });
        }
        let job = job(replica, seq, row)?;
        bytes += job.command.len();
        items.push(job);
    }
    Ok(Page { items, next: None })
}

fn page_of_scheduled(
    replica: &Replica,
    after: Option<(u64, [u8; 16])>,
    limit: usize,
) -> Result<QueryResult, ReadError> {
    let limit = limit.clamp(1, ITEMS_MAX);
    let rows = channel::scheduled_after(&replica.rows, after, limit + 1).map_err(storage_error)?;
    let mut items: Vec<Scheduled> = Vec::new();
    let mut bytes = 0;
    for (id, row) in rows {
        if items.len() >= limit || bytes > BYTES_MAX {
            let next = items.last().map(|last| ScheduledCursor {
                deliver_at_ms: last.deliver_at_ms,
                id: last.id,
            });
            return Ok(QueryResult::Scheduled(items, next));
        }
        bytes += row.body.len() + row.data.as_ref().map_or(0, String::len);
        items.push(scheduled(id, row));
    }
    Ok(QueryResult::Scheduled(items, None))
}

/// Builds a job from its row, reading the command text from the channel's history.
///
/// # Errors
/// `Storage` if the history cannot be read.
pub fn job(replica: &Replica, seq: u64, row: JobRow) -> Result<Job, ReadError> {
    let command = message(replica, seq)?;
    let state = state_of(&row);
    // A job that is not waiting has been due since its creation, or since the reply that ended its wait.
    let input = row.work.as_ref().and_then(|work| work.input);
    let since_ms = match input.filter(|_| row.stage == Stage::Paused) {
        Some(seq) => message(replica, seq)?.map_or(0, |reply| reply.timestamp_ms),
        None => row.created_ms,
    };
    Ok(Job {
        id: Uuid::from_bytes(row.id),
        seq,
        agent: AgentName::parse(row.agent).map_err(storage_error)?,
        username: row.username,
        // The command is empty if retention has removed its message.
        command: command.map_or_else(String::new, |message| message.body.as_str().to_owned()),
        state,
        attempt: row.attempt,
        attempts_max: row.attempts_max,
        due_ms: row.due_ms.max(since_ms),
        created_ms: row.created_ms,
        last_error: row.last_error,
        work: row.work,
    })
}

pub(crate) fn state_of(row: &JobRow) -> JobState {
    match row.stage {
        Stage::Pending => JobState::Pending,
        Stage::Running { term, node } => JobState::Running { term, node },
        Stage::Waiting => JobState::Waiting {
            until_ms: row.due_ms,
        },
        Stage::Done { reply, .. } => JobState::Done { reply },
        Stage::Failed { reply, .. } => JobState::Failed { reply },
        Stage::Cancelled { .. } => JobState::Cancelled,
        Stage::Leased => JobState::Leased {
            until_ms: row.due_ms,
        },
        Stage::Paused => JobState::Paused {
            until_ms: row.due_ms,
        },
    }
}

fn scheduled(id: [u8; 16], row: ScheduledRow) -> Scheduled {
    Scheduled {
        id: Uuid::from_bytes(id),
        deliver_at_ms: row.due_ms,
        created_ms: row.created_ms,
        username: row.username,
        body: row.body,
        reply_to: row.reply_to.map(Uuid::from_bytes),
        data: row.data,
        thread: row.thread,
    }
}
