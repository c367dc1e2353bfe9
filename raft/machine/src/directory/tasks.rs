//! Tasks: work that the directory has decided, and that every channel of a server must carry out (docs/adr/0062).
//!
//! A task lasts until a pass over the channels that began after it has succeeded. Its row is then kept for a while,
//! because a restore may have to repeat the work. No row holds a user's name.
//!
//! Invariants:
//! - A server has a row if and only if it has an unfinished task, and no task's number exceeds the server's.
//! - A task covers nothing whose [`Fence`] was read after the task began, so repeating it is harmless.

use accord_types::Table;
use bincode::{Decode, Encode};

use super::keys::{self, FinishedKey, KeyRange};
use super::server_members::Removals;
use super::{FENCES_LEVEL, fingerprint, get, has_server, level, put, scan};
use crate::{CLOCK_ERROR_MS, MachineError, Overlay, View, optional_fields};

/// The maximum number of tasks that one command reads.
const ROWS_MAX: usize = 4_096;

/// The time for which a finished task is kept. It exceeds the duration of any backup.
const KEPT_MS: u64 = 7 * 24 * 3_600_000;

const VERSION: u8 = 1;

/// The data that a task removes. A server has at most one unfinished task per subject.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Subject<'a> {
    /// The scheduled messages and unfinished jobs of a user.
    AgendaOf(&'a str),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Task {
    number: u64,
    /// The time at which it began, by the directory's clock.
    at_ms: u64,
}

optional_fields! {
    /// The directory's position when a node accepted a job or a scheduled message.
    #[derive(Copy)]
    pub struct Fence {
        /// The lowest number that a later task can have, or 0 if that is unknown.
        [level FENCES_LEVEL, tag 1] next_task: u64,
    }
}

/// A server with unfinished tasks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Unfinished {
    pub server: [u8; 16],
    /// The number of its last task.
    pub through: u64,
}

impl Subject<'_> {
    fn hash(self) -> [u8; 16] {
        match self {
            Subject::AgendaOf(user) => fingerprint(&user),
        }
    }
}

impl Task {
    /// # Errors
    /// If the rows cannot be read.
    pub fn unfinished(
        view: &dyn View,
        server: [u8; 16],
        subject: Subject<'_>,
    ) -> Result<Option<Task>, MachineError> {
        find(view, server, &subject.hash())
    }

    /// Whether an item of the subject is older than the task. Without a fence only the time can tell, and the channel's
    /// clock may be ahead of the directory's.
    #[must_use]
    pub fn covers(self, fence: Fence, created_ms: u64) -> bool {
        match fence {
            Fence::NONE => created_ms <= self.at_ms.saturating_add(CLOCK_ERROR_MS),
            Fence { next_task } => next_task <= self.number,
        }
    }
}

impl Fence {
    pub const NONE: Fence = Fence { next_task: 0 };

    /// # Errors
    /// If the rows cannot be read.
    pub fn of(view: &dyn View) -> Result<Fence, MachineError> {
        let next_task = Removals::of(view)?.last.saturating_add(1);
        Ok(Fence { next_task })
    }
}

/// Lists up to `limit` servers after the server `after`.
///
/// # Errors
/// If the rows cannot be read.
pub fn servers(
    view: &dyn View,
    after: Option<[u8; 16]>,
    limit: usize,
) -> Result<Vec<Unfinished>, MachineError> {
    let range = keys::last_tasks_after(after);
    let rows = scan(view, &range, limit, |_| Some(()), VERSION, "tasks")?;
    Ok(rows.into_iter().map(|((), it)| it).collect())
}

/// Begins a task, unless the server is gone, and returns its number.
///
/// The number is at least the time in microseconds. So it also exceeds the fences that channels hold from a later state
/// of the directory, which a restore or a recovery has lost.
pub(super) fn begin(
    rows: &mut Overlay<'_>,
    server: [u8; 16],
    subject: Subject<'_>,
    at_ms: u64,
) -> Result<u64, MachineError> {
    let mut number = Fence::of(rows)?.next_task;
    if level(rows)? >= FENCES_LEVEL {
        number = number.max(at_ms.saturating_mul(1_000));
    }
    let mut counts = Removals::of(rows)?;
    counts.last = number;
    counts.store(rows);
    if has_server(rows, &server)? {
        let (key, through) = (keys::last_task(server), number);
        put(rows, key, VERSION, &Unfinished { server, through });
        let key = keys::task(server, &subject.hash());
        put(rows, key, VERSION, &Task { number, at_ms });
    }
    Ok(number)
}

/// Finishes a bounded number of the server's tasks up to this number, and deletes as many outdated ones.
pub(super) fn finish(
    rows: &mut Overlay<'_>,
    done: Unfinished,
    now_ms: u64,
) -> Result<(), MachineError> {
    let server = done.server;
    let outdated = FinishedKey::before(server, now_ms.saturating_sub(KEPT_MS));
    for (key, _) in finished(rows, &outdated)? {
        rows.delete(Table::State, key.encode());
    }
    let range = KeyRange::with_prefix(keys::task(server, &[]), None);
    let hash = |key: &[u8]| key.last_chunk::<16>().copied();
    let found: Vec<(_, Task)> = scan(rows, &range, ROWS_MAX, hash, VERSION, "task")?;
    let (mut has_more, is_kept) = (found.len() == ROWS_MAX, has_server(rows, &server)?);
    for (subject_hash, task) in found {
        if task.number > done.through {
            has_more = true;
            continue;
        }
        rows.delete(Table::State, keys::task(server, &subject_hash));
        if is_kept {
            let key = FinishedKey {
                server,
                finished_ms: now_ms,
                subject_hash,
            };
            put(rows, key.encode(), VERSION, &task);
        }
    }
    if !has_more {
        rows.delete(Table::State, keys::last_task(server));
    }
    Ok(())
}

/// Whether a restore of the state at `moment_ms` may undo work in channels that finished at `finished_ms`. A backup reads
/// the directory last, so it may hold a channel from before that work.
pub(super) fn may_be_undone(finished_ms: u64, moment_ms: u64) -> bool {
    finished_ms >= moment_ms.saturating_sub(CLOCK_ERROR_MS)
}

/// Begins the tasks again that a restore [may have undone](may_be_undone).
pub(super) fn adapt_restored(rows: &mut Overlay<'_>, moment_ms: u64) -> Result<(), MachineError> {
    let mut after = None;
    loop {
        let page = finished(rows, &FinishedKey::all_after(after))?;
        after = page.get(ROWS_MAX - 1).map(|(key, _)| *key);
        for (key, task) in page {
            if may_be_undone(key.finished_ms, moment_ms) {
                reopen(rows, key, task)?;
            }
        }
        if after.is_none() {
            return Ok(());
        }
    }
}

/// A later task with the same subject includes an earlier one, and so takes precedence.
fn reopen(rows: &mut Overlay<'_>, key: FinishedKey, task: Task) -> Result<(), MachineError> {
    rows.delete(Table::State, key.encode());
    let (server, through) = (key.server, task.number);
    if find(rows, server, &key.subject_hash)?.is_none_or(|it| it.number < through) {
        let key = keys::task(server, &key.subject_hash);
        put(rows, key, VERSION, &task);
    }
    let key = keys::last_task(server);
    let last: Option<Unfinished> = get(rows, &key, VERSION, "tasks")?;
    if last.is_none_or(|it| it.through < through) {
        put(rows, key, VERSION, &Unfinished { server, through });
    }
    Ok(())
}

fn finished(view: &dyn View, range: &KeyRange) -> Result<Vec<(FinishedKey, Task)>, MachineError> {
    let what = "finished task";
    scan(view, range, ROWS_MAX, FinishedKey::parse, VERSION, what)
}

fn find(
    view: &dyn View,
    server: [u8; 16],
    subject_hash: &[u8; 16],
) -> Result<Option<Task>, MachineError> {
    let key = keys::task(server, subject_hash);
    get(view, &key, VERSION, "task")
}
