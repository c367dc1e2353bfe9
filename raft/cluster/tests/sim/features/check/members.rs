//! Checks that the changes and lists of each relation are linearizable.
//!
//! It follows that no acknowledged change is lost, a refused one has no effect, a member's read mark never goes
//! back, each departure is logged once, and all nodes and restores agree.

use std::collections::BTreeSet;

use accord_raft::Visibility;
use accord_raft::machine::directory::members::Change;
use accord_raft::machine::directory::members::Relation;
use accord_raft::machine::directory::rules;

use super::order::Model;
use super::order::Request;
use super::order::linearize;
use crate::features::channels::USERS;
use crate::features::channels::VISIBILITIES;
use crate::features::channels::first_members;
use crate::features::history::History;
use crate::features::history::Span;
use crate::features::history::UserList;

/// The model of one user's relation to one channel (docs/build/members.md).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct State {
    rights: u8,
    is_banned: bool,
    /// `None` unless the user is a member.
    read_seq: Option<u64>,
    left_at: Option<u64>,
    departures: usize,
}

#[derive(Clone, Copy, Debug)]
enum Action {
    Change(Change, Visibility),
    /// The user's list had this state, except that it may lack up to this many departures.
    Saw(State, usize),
    /// Whether the channel's list had the user.
    Listed(bool),
}

pub(super) fn check(history: &History) -> Result<(), String> {
    let changed = history.member_changes.iter().map(|it| it.user.as_str());
    for user in changed.chain(USERS).collect::<BTreeSet<_>>() {
        for (channel, visibility) in VISIBILITIES.into_iter().enumerate() {
            let is_member = first_members(channel).contains(&user);
            let first = State {
                read_seq: is_member.then_some(0),
                ..State::default()
            };
            let requests = requests(history, user, channel);
            linearize(first.with_rights(visibility), &requests)
                .map_err(|what| format!("for {user} in channel {channel}, {what}"))?;
        }
    }
    Ok(())
}

fn requests<'a>(history: &'a History, user: &str, channel: usize) -> Vec<Request<'a, Action>> {
    let mut requests = Vec::new();
    let mut add = |source: &'a str, span, action| {
        requests.push(Request {
            source,
            span,
            action,
        });
    };
    for it in &history.member_changes {
        if it.user == user && it.channel == channel && it.outcome.may_have_written() {
            add(
                "a client",
                it.span,
                Action::Change(it.change, VISIBILITIES[channel]),
            );
        }
    }
    let saw = |it: &UserList| Action::Saw(State::of(it.channels[channel]), it.erased_departures);
    let listed = |users: &[String]| Action::Listed(users.iter().any(|it| it == user));
    for (span, list) in history.user_lists.iter().filter(|it| it.1.user == user) {
        add(&list.source, *span, saw(list));
    }
    for list in history
        .member_lists
        .iter()
        .filter(|it| it.channel == channel)
    {
        add(&list.source, list.span, listed(&list.users));
    }
    for it in history.contents() {
        for list in it.user_lists.iter().filter(|list| list.user == user) {
            add(&it.source, it.span, saw(list));
        }
        add(&it.source, it.span, listed(&it.member_lists[channel]));
    }
    requests
}

impl Model for State {
    type Action = Action;

    fn fits(self, action: Action) -> bool {
        match action {
            Action::Change(..) => false,
            Action::Saw(seen, erased) => {
                let departures = self
                    .departures
                    .clamp(seen.departures, seen.departures + erased);
                self == State { departures, ..seen }
            }
            Action::Listed(is_member) => is_member == self.read_seq.is_some(),
        }
    }

    fn after(self, action: Action) -> Option<State> {
        match action {
            Action::Change(change, visibility) => Some(self.changed(change, visibility)),
            Action::Saw(..) | Action::Listed(_) => None,
        }
    }
}

impl State {
    fn of((relation, departures): (Relation, usize)) -> State {
        State {
            rights: relation.rights,
            is_banned: relation.is_banned,
            read_seq: relation.member.map(|member| member.read_seq),
            left_at: relation.member.and_then(|member| member.left_at),
            departures,
        }
    }

    fn changed(self, change: Change, visibility: Visibility) -> State {
        let (mut new, is_direct) = (self, visibility == Visibility::Direct);
        let advanced = |seq: u64| self.read_seq.map(|mark| mark.max(seq));
        match change {
            Change::Ban(is_banned) => new.is_banned = is_banned,
            Change::Read { seq } => new.read_seq = advanced(seq),
            // The members of a direct conversation are fixed. Leaving only hides it.
            Change::Join { .. } if is_direct => new.left_at = None,
            Change::Leave { head } if is_direct => {
                (new.read_seq, new.left_at) = (advanced(head), self.read_seq.and(Some(head)));
            }
            Change::Join { head } => new.read_seq = self.read_seq.or(Some(head)),
            Change::Leave { .. } => new.read_seq = None,
            Change::Grant { .. } => unreachable!("no client changes grants"),
        }
        let is_gone = match new.left_at {
            Some(_) => new.left_at != self.left_at,
            None => new.read_seq.is_none() || new.is_banned,
        };
        new.departures += usize::from(self.read_seq.is_some() && !self.is_banned && is_gone);
        new.with_rights(visibility)
    }

    /// Gives the members of a private or direct channel, and no others, the rights to read and write.
    fn with_rights(self, visibility: Visibility) -> State {
        let rights = match self.read_seq.is_some() && visibility != Visibility::Public {
            true => rules::READ | rules::WRITE,
            false => 0,
        };
        State { rights, ..self }
    }
}

#[test]
fn a_mark_may_advance_late_but_never_goes_back() {
    let member = |seq| State {
        read_seq: Some(seq),
        ..State::default()
    };
    let check = |ended: Option<u64>, marks: [u64; 2]| {
        let requests = [
            (
                1,
                ended,
                Action::Change(Change::Read { seq: 5 }, Visibility::Public),
            ),
            (3, Some(4), Action::Saw(member(marks[0]), 0)),
            (5, Some(6), Action::Saw(member(marks[1]), 0)),
        ];
        let requests = requests.map(|(began, ended, action)| Request {
            source: "a test",
            span: Span { began, ended },
            action,
        });
        linearize(member(0), &requests).is_ok()
    };
    assert!(check(None, [0, 0]) && check(None, [0, 5]) && check(Some(2), [5, 5]));
    assert!(!check(None, [5, 0]), "the mark went back");
    assert!(!check(Some(2), [0, 5]), "an acknowledged mark was missing");
    assert!(!check(None, [5, 6]), "nobody set this mark");
}
