//! Checks the members of a server, its invitations, and external ids.
//!
//! The visitor's standing is linearizable. It follows that a removal leaves no relation, that joining again revives none,
//! and that nobody adds a user who is no member or has blocked them.

use std::collections::BTreeSet;

use super::order::Model;
use super::order::Request;
use super::order::linearize;
use crate::features::history::Contents;
use crate::features::history::History;
use crate::features::history::Outcome;
use crate::features::history::PersonAction;
use crate::features::history::Refusal;
use crate::features::history::Standing;
use crate::features::history::TeamAction;
use crate::features::people::HOST;
use crate::features::people::USES_MAX;
use crate::features::people::VISITOR;
use crate::features::people::hash;

#[derive(Clone, Copy, Debug)]
pub(super) enum Action {
    Change(PersonAction),
    Rejected(PersonAction, Refusal),
    Saw(Standing),
}

pub(super) fn check(history: &History) -> Result<(), String> {
    let first = Standing {
        is_member: false,
        is_in: [true; 2],
        blocks_host: false,
    };
    linearize(first, &requests(history)).map_err(|what| format!("for the visitor, {what}"))?;
    for contents in history.contents() {
        check_invites(history, contents)
            .and_then(|()| check_external_ids(history, contents))
            .and_then(|()| check_scheduled(history, contents))
            .map_err(|what| {
                format!("in the server for members only, {} {what}", contents.source)
            })?;
    }
    Ok(())
}

fn requests(history: &History) -> Vec<Request<'_, Action>> {
    let changes = history.person_changes.iter().filter_map(|it| {
        let action = match it.outcome {
            Outcome::Unknown | Outcome::Acknowledged(()) => Action::Change(it.request),
            Outcome::Rejected(refusal) => Action::Rejected(it.request, refusal),
            Outcome::Refused => return None,
        };
        Some(("a client", it.span, action))
    });
    let reads = (history.standings.iter()).map(|(span, it)| ("a client", *span, Action::Saw(*it)));
    let last =
        (history.contents()).map(|it| (&*it.source, it.span, Action::Saw(it.people.standing)));
    let all = changes.chain(reads).chain(last);
    all.map(|(source, span, action)| Request {
        source,
        span,
        action,
    })
    .collect()
}

impl Standing {
    /// The model of a change (docs/build/members.md). In a server for members only, asking to return adds
    /// nothing to being a member.
    fn changed(mut self, action: PersonAction) -> Result<Standing, Refusal> {
        let [is_in_private, is_in_direct] = &mut self.is_in;
        match action {
            PersonAction::Add => self.is_member = true,
            PersonAction::Remove => (self.is_member, self.is_in) = (false, [false; 2]),
            PersonAction::Block(is_on) => self.blocks_host = is_on,
            PersonAction::Admit if *is_in_private => {}
            PersonAction::Admit if !self.is_member => return Err(Refusal::NotAMember),
            PersonAction::Admit if self.blocks_host => return Err(Refusal::Blocked),
            PersonAction::Admit => *is_in_private = true,
            PersonAction::Reopen => *is_in_direct |= self.is_member && !self.blocks_host,
            PersonAction::AskToReturn if *is_in_direct || self.is_member => {}
            PersonAction::AskToReturn => return Err(Refusal::NotAMember),
        }
        Ok(self)
    }
}

impl Model for Standing {
    type Action = Action;

    fn fits(self, action: Action) -> bool {
        match action {
            Action::Change(_) => false,
            Action::Rejected(action, refusal) => self.changed(action) == Err(refusal),
            Action::Saw(seen) => self == seen,
        }
    }

    fn after(self, action: Action) -> Option<Standing> {
        match action {
            Action::Change(action) => self.changed(action).ok(),
            Action::Rejected(..) | Action::Saw(_) => None,
        }
    }
}

/// Each guest tries one invitation, and is never removed.
fn check_invites(history: &History, contents: &Contents) -> Result<(), String> {
    let found = &contents.people;
    let mut unexplained: BTreeSet<&str> = found.members.iter().map(String::as_str).collect();
    unexplained.retain(|user| ![HOST, VISITOR].contains(user));
    let invites: BTreeSet<_> = history
        .acceptances
        .iter()
        .map(|it| it.request.invite)
        .collect();
    for invite in invites {
        let all = || (history.acceptances.iter()).filter(|it| it.request.invite == invite);
        let admitted = all().filter(|it| it.outcome.may_have_written());
        let admitted = admitted
            .filter(|it| unexplained.remove(&*it.request.guest))
            .count();
        let stored = found.invites.iter().find(|it| it.hash == hash(invite));
        let uses = stored.map_or(0, |it| it.uses);
        if admitted != uses as usize || uses > USES_MAX {
            return Err(format!(
                "counts {uses} uses of invitation {invite}, which has admitted {admitted} guests"
            ));
        }
        for it in all().filter(|it| it.span.precedes(contents.span)) {
            if it.outcome.is_acknowledged() && !found.members.contains(&it.request.guest) {
                return Err(format!("has lost the guest of {it:?}"));
            }
            if matches!(it.outcome, Outcome::Rejected(_)) && uses < USES_MAX {
                return Err(format!("has uses left despite {it:?}"));
            }
        }
    }
    match unexplained.first() {
        Some(user) => Err(format!("has the refused guest {user}")),
        None => Ok(()),
    }
}

fn check_external_ids(history: &History, contents: &Contents) -> Result<(), String> {
    for creation in &history.creations {
        let servers = contents.people.servers.iter();
        let found: Vec<_> = servers
            .filter(|it| it.0 == creation.request)
            .map(|it| it.1)
            .collect();
        if let Outcome::Acknowledged(id) = creation.outcome
            && found != [id]
            && (!found.is_empty() || creation.span.precedes(contents.span))
        {
            return Err(format!(
                "has the servers {found:?} for the external id of {creation:?}"
            ));
        }
    }
    Ok(())
}

/// A removal cancels the visitor's earlier scheduled messages, and no others.
fn check_scheduled(history: &History, contents: &Contents) -> Result<(), String> {
    let removals = (history.person_changes.iter()).filter(|it| {
        it.request == PersonAction::Remove
            && it.outcome.is_acknowledged()
            && it.span.precedes(contents.span)
    });
    let removals: Vec<_> = removals.map(|it| it.span).collect();
    let scheduled = (history.team_writes.iter())
        .filter(|it| it.request.action == TeamAction::Schedule && it.outcome.is_acknowledged());
    for it in scheduled {
        let is_listed = contents.team.scheduled.contains(&it.request.id);
        let may_be_cancelled = it.request.author == VISITOR
            && history.person_changes.iter().any(|change| {
                change.request == PersonAction::Remove
                    && change.outcome.may_have_written()
                    && !(change.outcome.is_acknowledged() && change.span.precedes(it.span))
                    && !contents.span.precedes(change.span)
            });
        if !may_be_cancelled && !is_listed && it.span.precedes(contents.span) {
            return Err(format!("has lost the scheduled {it:?}"));
        }
        if it.request.author == VISITOR
            && is_listed
            && removals.iter().any(|removal| it.span.precedes(*removal))
        {
            return Err(format!("has not cancelled {it:?}"));
        }
    }
    Ok(())
}
