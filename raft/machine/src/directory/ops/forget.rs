//! Removes the names of former members and grantees from the three change logs, for erasure (docs/adr/0038).
//!
//! A reader treats a removed entry like an overwritten one: it reloads what the log would have told it.

use accord_types::Table;
use bincode::{BorrowDecode, Decode, Encode};

use super::{DirectoryOp, State};
use crate::directory::departures::{self, DEPARTURES_KEPT};
use crate::directory::{CHECKED_LEVEL, keys, members, rules};
use crate::{ApplyResult, MachineError, Operation, Response, View};

/// Deletes the entries with these numbers. The command itself holds no name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, BorrowDecode)]
pub struct ForgetNames {
    rules: Vec<u64>,
    relations: Vec<u64>,
    departures: Vec<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub enum ForgetRejection {
    /// The logs no longer have any of the entries.
    NotFound,
}

impl ForgetNames {
    /// Finds the entries about relations that have ended, and about users who have no rule or relation left.
    ///
    /// # Errors
    /// If the rows cannot be read.
    pub fn find(view: &dyn View) -> Result<Option<ForgetNames>, MachineError> {
        let kept = |last: u64, length| last.saturating_sub(length) + 1..=last;
        let mut found = ForgetNames::default();
        for revision in kept(rules::revision(view)?, rules::CHANGES_KEPT) {
            if let Some(user) = rules::changed(view, revision)?
                && rules::of_user(view, &user)?.is_empty()
                && members::of_user(view, &user, None, None, 1)?.is_empty()
            {
                found.rules.push(revision);
            }
        }
        for revision in kept(members::revision(view)?, members::CHANGES_KEPT) {
            if let Some((user, channel)) = members::changed(view, revision)?
                && members::relation(view, &user, channel)?.is_none()
            {
                found.relations.push(revision);
            }
        }
        for number in kept(departures::count(view)?, DEPARTURES_KEPT) {
            if let Some(departure) = departures::at(view, number)?
                && members::relation(view, &departure.user, departure.channel)?.is_none()
            {
                found.departures.push(number);
            }
        }
        Ok((found != ForgetNames::default()).then_some(found))
    }
}

impl Operation for ForgetNames {
    const LEVEL: u32 = CHECKED_LEVEL;
    type Output = ();
    type Rejection = ForgetRejection;

    fn frees_space(&self) -> bool {
        true
    }
}

impl DirectoryOp for ForgetNames {
    /// Every node proposes this in its round. A late duplicate must not make another round necessary.
    fn leaves_text(&self, response: &Response) -> bool {
        *response == Response::of::<Self>(&Ok(()))
    }

    fn is_within_limits(&self, _: &dyn View) -> Result<bool, MachineError> {
        Ok(self.rules.len() as u64 <= rules::CHANGES_KEPT
            && self.relations.len() as u64 <= members::CHANGES_KEPT
            && self.departures.len() as u64 <= DEPARTURES_KEPT)
    }

    fn apply(&self, state: &mut State<'_, '_>) -> ApplyResult<Self> {
        // A newer entry may have taken a slot since the proposer read it.
        let mut found = Vec::new();
        for &revision in &self.rules {
            found.extend(rules::changed(state.rows, revision)?.map(|_| keys::change(revision)));
        }
        for &revision in &self.relations {
            let key = keys::relation_change(revision % members::CHANGES_KEPT);
            found.extend(members::changed(state.rows, revision)?.map(|_| key));
        }
        for &number in &self.departures {
            let key = keys::departure(number % DEPARTURES_KEPT);
            found.extend(departures::at(state.rows, number)?.map(|_| key));
        }
        if found.is_empty() {
            return Ok(Err(ForgetRejection::NotFound));
        }
        for key in found {
            state.rows.delete(Table::State, key);
        }
        Ok(Ok(()))
    }
}
