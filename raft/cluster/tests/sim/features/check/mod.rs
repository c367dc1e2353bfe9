//! The checks of a complete history. They are pure, and use none of the product's state machines.

mod bans;
mod deletions;
mod members;
mod messages;
mod mirrors;
mod order;
mod overviews;
mod people;
mod quota;
mod state;
mod streams;
mod workers;

use super::history::History;

/// Returns the first violation.
pub(super) fn all(history: &History) -> Result<(), String> {
    state::check(history)?;
    members::check(history)?;
    bans::check(history)?;
    streams::check(history)?;
    workers::check(history)?;
    quota::check(history)?;
    people::check(history)?;
    overviews::check(history)?;
    deletions::check(history)?;
    mirrors::check(history)?;
    messages::check(history)
}
