//! The removed users whose scheduled messages and jobs a server's channels may still have (docs/adr/0055).
//!
//! A user's row lasts until every channel of the server has cancelled them. Joining again does not end it.
//!
//! Invariant: a server has a row if and only if one of its users has, and no user's number exceeds the server's.

use accord_types::Table;
use bincode::{Decode, Encode};

use super::keys::{self, KeyRange};
use super::{get, put, scan};
use crate::{CLOCK_ERROR_MS, MachineError, Overlay, View};

/// The maximum number of users' rows that one command reads.
const ROWS_MAX: usize = 4_096;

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
    let cancellation = Cancellation { number, at_ms };
    put(
        rows,
        keys::cancellation(server, user),
        VERSION,
        &cancellation,
    );
}

/// Deletes a bounded number of the server's rows up to this removal.
pub(super) fn finish(rows: &mut Overlay<'_>, done: Unfinished) -> Result<(), MachineError> {
    let range = KeyRange::with_prefix(keys::cancellation(done.server, ""), None);
    let key = |key: &[u8]| Some(key.to_vec());
    let found: Vec<(_, Cancellation)> = scan(rows, &range, ROWS_MAX, key, VERSION, "cancellation")?;
    let mut has_more = found.len() == ROWS_MAX;
    for (key, cancellation) in found {
        match cancellation.number <= done.through {
            true => rows.delete(Table::State, key),
            false => has_more = true,
        }
    }
    if !has_more {
        rows.delete(Table::State, keys::cancelling(done.server));
    }
    Ok(())
}

fn find(
    view: &dyn View,
    server: [u8; 16],
    user: &str,
) -> Result<Option<Cancellation>, MachineError> {
    get(
        view,
        &keys::cancellation(server, user),
        VERSION,
        "cancellation",
    )
}
