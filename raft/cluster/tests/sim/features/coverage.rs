//! Counts the uses of each feature, so that no run passes because its checks had nothing to check.

use std::fmt;

use accord_raft::QuotaExceeded;
use accord_raft::Visibility;
use accord_raft::machine::channel::ChangeRejection;
use accord_raft::machine::directory::members::Change;

use super::channels::VISIBILITIES;
use super::history::Action;
use super::history::History;
use super::history::Outcome;
use super::history::PersonAction;
use super::history::QuotaAction;
use super::history::Step;
use super::history::TeamAction;

type Counter = fn(&History) -> usize;

const COUNTERS: [(&str, Counter); 40] = [
    ("conditional transactions", |history| {
        let all = history.transactions.iter();
        all.filter(|it| it.outcome.is_acknowledged() && !it.transaction.conditions.is_empty())
            .count()
    }),
    ("transactions with a message", |history| {
        let all = history.transactions.iter();
        all.filter(|it| it.outcome.is_acknowledged() && it.message.is_some())
            .count()
    }),
    ("rejected transactions", |history| {
        let all = history.transactions.iter();
        all.filter(|it| matches!(it.outcome, Outcome::Rejected(_)))
            .count()
    }),
    ("state reads", |history| history.state_reads.len()),
    ("joins", |history| {
        member_changes(history, |change, _| matches!(change, Change::Join { .. }))
    }),
    ("read marks", |history| {
        member_changes(history, |change, _| matches!(change, Change::Read { .. }))
    }),
    ("batched marks", |history| {
        let all = history.member_changes.iter();
        all.filter(|it| it.is_batched && it.outcome.is_acknowledged())
            .count()
    }),
    ("changes in a private channel", |history| {
        member_changes(history, |_, visibility| visibility == Visibility::Private)
    }),
    ("changes in a direct channel", |history| {
        member_changes(history, |_, visibility| visibility == Visibility::Direct)
    }),
    ("lists with a departure", |history| {
        let all = history.user_lists.iter();
        all.filter(|(_, list)| list.channels.iter().any(|(_, departures)| *departures > 0))
            .count()
    }),
    ("posts after a ban", |history| {
        history.ban_probes.iter().filter(|it| it.is_banned).count()
    }),
    ("socket appends", |history| {
        appends(history, &Outcome::Acknowledged(()))
    }),
    ("appends with a reused index", |history| {
        appends(history, &Outcome::Rejected(ChangeRejection::IndexReused))
    }),
    ("stream reads", |history| {
        history.streams.iter().map(|it| it.reads.len()).sum()
    }),
    ("refusals for size", |history| {
        let all = history.quota_writes.iter();
        all.filter(|it| it.outcome.is_full()).count()
    }),
    ("refusals for the rate", |history| {
        let all = history.quota_writes.iter();
        all.filter(|it| {
            matches!(
                it.outcome,
                Outcome::Rejected(QuotaExceeded::WriteRate { .. })
            )
        })
        .count()
    }),
    ("retries after a refusal for size", |history| {
        // A client's retry directly follows its new post.
        let pairs = history.quota_writes.windows(2);
        pairs
            .filter(|it| {
                it[0].outcome.is_full()
                    && it[1].outcome.is_acknowledged()
                    && matches!(it[1].action, QuotaAction::Post(_))
            })
            .count()
    }),
    ("deletions in a full server", |history| {
        let all = history.quota_writes.iter();
        all.filter(|it| it.outcome.is_acknowledged() && matches!(it.action, QuotaAction::Delete(_)))
            .count()
    }),
    ("removals from a server", |history| {
        let all = history.person_changes.iter();
        all.filter(|it| it.outcome.is_acknowledged() && it.request == PersonAction::Remove)
            .count()
    }),
    ("reads of a returned member", |history| {
        let all = history.standings.iter();
        all.filter(|(_, it)| it.is_member && it.is_in.contains(&false))
            .count()
    }),
    ("blocks", |history| {
        let all = history.person_changes.iter();
        all.filter(|it| {
            it.outcome.is_acknowledged() && matches!(it.request, PersonAction::Block(_))
        })
        .count()
    }),
    ("used-up invitations", |history| {
        let all = history.acceptances.iter();
        all.filter(|it| matches!(it.outcome, Outcome::Rejected(_)))
            .count()
    }),
    ("renames beside an external id", |history| history.renames),
    ("scheduled messages beside removals", |history| {
        team_writes(history, |action| action == TeamAction::Schedule)
    }),
    ("deletions beside searches", |history| {
        team_writes(history, |action| matches!(action, TeamAction::Delete(_)))
    }),
    ("searches with a match", |history| {
        let all = history.overviews.iter();
        all.filter(|(_, it)| !it.found.is_empty()).count()
    }),
    ("previews with a mention", |history| {
        let all = history.overviews.iter().flat_map(|(_, it)| &it.previews);
        all.filter(|it| it.mentions > 0).count()
    }),
    ("completed streams of workers", |history| {
        steps(history, |it| {
            it.action == Action::Complete(None) && it.outcome.is_acknowledged()
        })
    }),
    ("releases", |history| {
        steps(history, |it| {
            matches!(it.action, Action::Release(_)) && it.outcome.is_acknowledged()
        })
    }),
    ("refused leases", |history| {
        steps(history, |it| matches!(it.outcome, Outcome::Rejected(_)))
    }),
    ("claims with a checkpoint and steps", |history| {
        history
            .leases
            .iter()
            .filter(|it| it.checkpoint.is_some() && it.saved.is_some())
            .count()
    }),
    ("claims with an input", |history| {
        history.leases.iter().filter(|it| it.has_input).count()
    }),
    ("reads of answers", |history| history.answer_reads.len()),
    ("acknowledged batches", |history| {
        history.acknowledged_batches
    }),
    ("repeated batches", |history| history.repeated_batches),
    ("extended batches", |history| history.extended_batches),
    ("skipped batches", |history| history.skipped_batches),
    ("full backups", |history| {
        history.backups.iter().filter(|it| it.is_full).count()
    }),
    ("incremental backups", |history| {
        history.backups.iter().filter(|it| !it.is_full).count()
    }),
    ("segments without a base", |history| {
        let all = history.backups.iter().flat_map(|it| &it.segments);
        all.filter(|it| it.header.has_entries && !it.header.has_base)
            .count()
    }),
];

#[derive(Clone, Copy, Debug)]
pub struct Coverage([usize; COUNTERS.len()]);

impl Coverage {
    pub(super) fn of(history: &History) -> Coverage {
        Coverage(COUNTERS.map(|(_, count)| count(history)))
    }

    /// Checks that these runs together have used every feature during their faults.
    ///
    /// # Panics
    /// If they have not, although there are enough of them. The faults of a few runs can prevent most requests.
    pub fn assert_complete(runs: &[Coverage]) {
        const RUNS_MIN: usize = 4;
        let sum = Coverage(std::array::from_fn(|index| {
            runs.iter().map(|run| run.0[index]).sum()
        }));
        let is_complete = sum.unused().is_none() || runs.len() < RUNS_MIN;
        assert!(is_complete, "during the faults, the runs had {sum}");
    }

    /// Returns the name of a count that is zero.
    pub(super) fn unused(&self) -> Option<&'static str> {
        let index = self.0.iter().position(|count| *count == 0)?;
        Some(COUNTERS[index].0)
    }
}

impl fmt::Display for Coverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counts = self.0.iter().zip(COUNTERS);
        let counts = counts.map(|(count, (name, _))| format!("{count} {name}"));
        f.write_str(&counts.collect::<Vec<_>>().join(", "))
    }
}

fn member_changes(history: &History, is_counted: fn(Change, Visibility) -> bool) -> usize {
    let all = history.member_changes.iter();
    all.filter(|it| it.outcome.is_acknowledged() && is_counted(it.change, VISIBILITIES[it.channel]))
        .count()
}

fn team_writes(history: &History, is_counted: fn(TeamAction) -> bool) -> usize {
    let all = history.team_writes.iter();
    all.filter(|it| it.outcome.is_acknowledged() && is_counted(it.request.action))
        .count()
}

fn steps(history: &History, is_counted: fn(&Step) -> bool) -> usize {
    let all = history.leases.iter().flat_map(|lease| &lease.steps);
    all.filter(|step| is_counted(step)).count()
}

fn appends(history: &History, outcome: &Outcome<(), ChangeRejection>) -> usize {
    let all = history.streams.iter().flat_map(|stream| &stream.appends);
    all.filter(|it| it.outcome == *outcome).count()
}
