//! The removed users whose scheduled messages and jobs a server's channels may still have (docs/adr/0055).
//!
//! A user's row lasts until every channel of the server has cancelled them. Joining again does not end it. A
//! finished row is kept for a while, because a restore may have to repeat its work. No row holds a user's name.
//!
//! Invariant: a server has a row if and only if one of its users has, and no user's number exceeds the server's.

use accord_types::Table;
use bincode::{Decode, Encode};

use super::keys::{self, FinishedKey, KeyRange};
use super::{fingerprint, get, has_server, put, scan};
use crate::{CLOCK_ERROR_MS, MachineError, Overlay, View};

/// The maximum number of users' rows that one command reads.
const ROWS_MAX: usize = 4_096;

/// The time for which a finished cancellation is kept. It exceeds the duration of any backup.
const KEPT_MS: u64 = 7 * 24 * 3_600_000;

const VERSION: u8 = 1;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
struct Cancellation {
    /// The number of the removal.
    number: u64,
    /// The time of the removal, by the directory's clock.
    at_ms: u64,
}

/// A server with unfinished cancellations.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Unfinished {
    pub server: [u8; 16],
    /// The number of its last removal.
    pub through: u64,
}

/// Whether an unfinished cancellation includes what a user created at this time. The channel's clock may be ahead of the
/// directory's, so it also includes the seconds after the removal.
///
/// # Errors
/// If the rows cannot be read.
pub fn includes(
    view: &dyn View,
    server: [u8; 16],
    user: &str,
    created_ms: u64,
) -> Result<bool, MachineError> {
    let found = find(view, server, user)?;
    Ok(found.is_some_and(|it| created_ms <= it.at_ms.saturating_add(CLOCK_ERROR_MS)))
}

/// # Errors
/// If the rows cannot be read.
pub fn is_unfinished(view: &dyn View, server: [u8; 16], user: &str) -> Result<bool, MachineError> {
    Ok(find(view, server, user)?.is_some())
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
    let range = keys::cancelling_after(after);
    let rows = scan(view, &range, limit, |_| Some(()), VERSION, "cancellations")?;
    Ok(rows.into_iter().map(|((), it)| it).collect())
}

pub(super) fn begin(rows: &mut Overlay<'_>, unfinished: Unfinished, user: &str, at_ms: u64) {
    let (server, number) = (unfinished.server, unfinished.through);
    put(rows, keys::cancelling(server), VERSION, &unfinished);
    let key = keys::cancellation(server, &fingerprint(&user));
    put(rows, key, VERSION, &Cancellation { number, at_ms });
}

/// Finishes a bounded number of the server's cancellations up to this removal, and deletes as many outdated ones.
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
    let range = KeyRange::with_prefix(keys::cancellation(server, &[]), None);
    let hash = |key: &[u8]| key.last_chunk::<16>().copied();
    let found: Vec<(_, Cancellation)> =
        scan(rows, &range, ROWS_MAX, hash, VERSION, "cancellation")?;
    let (mut has_more, is_kept) = (found.len() == ROWS_MAX, has_server(rows, &server)?);
    for (user_hash, cancellation) in found {
        if cancellation.number > done.through {
            has_more = true;
            continue;
        }
        rows.delete(Table::State, keys::cancellation(server, &user_hash));
        if is_kept {
            let key = FinishedKey {
                server,
                finished_ms: now_ms,
                user_hash,
            };
            put(rows, key.encode(), VERSION, &cancellation);
        }
    }
    if !has_more {
        rows.delete(Table::State, keys::cancelling(server));
    }
    Ok(())
}

/// Begins the cancellations again that have finished since `moment_ms`, the time of a restored state. A backup reads the
/// directory last, so it may hold a channel from before such a cancellation.
pub(super) fn adapt_restored(rows: &mut Overlay<'_>, moment_ms: u64) -> Result<(), MachineError> {
    let (earliest_ms, mut after) = (moment_ms.saturating_sub(CLOCK_ERROR_MS), None);
    loop {
        let page = finished(rows, &FinishedKey::all_after(after))?;
        after = page.get(ROWS_MAX - 1).map(|(key, _)| *key);
        for (key, cancellation) in page {
            if key.finished_ms >= earliest_ms {
                reopen(rows, key, cancellation)?;
            }
        }
        if after.is_none() {
            return Ok(());
        }
    }
}

/// A later removal of the same user includes an earlier one, and so takes precedence.
fn reopen(
    rows: &mut Overlay<'_>,
    key: FinishedKey,
    cancellation: Cancellation,
) -> Result<(), MachineError> {
    rows.delete(Table::State, key.encode());
    let (server, through) = (key.server, cancellation.number);
    if find_hash(rows, server, &key.user_hash)?.is_none_or(|it| it.number < through) {
        let key = keys::cancellation(server, &key.user_hash);
        put(rows, key, VERSION, &cancellation);
    }
    let key = keys::cancelling(server);
    let last: Option<Unfinished> = get(rows, &key, VERSION, "cancellations")?;
    if last.is_none_or(|it| it.through < through) {
        put(rows, key, VERSION, &Unfinished { server, through });
    }
    Ok(())
}

fn finished(
    view: &dyn View,
    range: &KeyRange,
) -> Result<Vec<(FinishedKey, Cancellation)>, MachineError> {
    let what = "finished cancellation";
    scan(view, range, ROWS_MAX, FinishedKey::parse, VERSION, what)
}

fn find(
    view: &dyn View,
    server: [u8; 16],
    user: &str,
) -> Result<Option<Cancellation>, MachineError> {
    find_hash(view, server, &fingerprint(&user))
}

fn find_hash(
    view: &dyn View,
    server: [u8; 16],
    user_hash: &[u8; 16],
) -> Result<Option<Cancellation>, MachineError> {
    let key = keys::cancellation(server, user_hash);
    get(view, &key, VERSION, "cancellation")
}
