//! Counts a run's backups and restores, and the work that the cluster did between the backups.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::AddAssign;

use serde::{Deserialize, Serialize};

use crate::history::backups::{Attempt, Backups, Gaps, Source};
use crate::history::changes::{Change, Event};
use crate::history::{Bite, History, Nanos};

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupFigures {
    /// Backups that succeeded under load, and those of them that overlapped a fault.
    pub taken: u64,
    pub taken_during_faults: u64,
    /// Commands that failed or were killed.
    pub failed: u64,
    /// These three lie between the first backup and the last. Each node's erasure counts by itself, and moves are
    /// those of the append-only channels.
    pub trims: u64,
    pub erasures: u64,
    pub moves: u64,
    pub restored_backups: u64,
    pub restored_times: u64,
    /// The logical hashes that restored replicas reported.
    pub hashes: u64,
}

impl BackupFigures {
    pub(super) fn count(history: &History, backups: &Backups) -> Self {
        let (taken, failed): (Vec<&Attempt>, Vec<&Attempt>) =
            backups.attempts.iter().partition(|it| it.result.is_ok());
        let erasures = backups.surveys.first().zip(backups.surveys.last());
        let mut figures = Self {
            taken: taken.len() as u64,
            taken_during_faults: taken.iter().filter(|it| meets_fault(history, it)).count() as u64,
            failed: failed.len() as u64,
            trims: trims(history, backups),
            erasures: erasures.map_or(0, |(old, new)| new.erasures.saturating_sub(old.erasures)),
            moves: moves(backups),
            ..Self::default()
        };
        for restore in &history.restores {
            let Ok(contents) = &restore.result else {
                continue;
            };
            match restore.source {
                Source::Backup(_) => figures.restored_backups += 1,
                Source::Time(_) if reaches_time(history, &restore.gaps) => {
                    figures.restored_times += 1
                }
                Source::Time(_) => {}
            }
            let replicas = contents.channels.values().flat_map(|it| &it.replicas);
            figures.hashes += replicas.filter(|it| it.logical_hash.is_some()).count() as u64;
        }
        figures
    }

    /// Whether no backup was attempted.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

impl AddAssign for BackupFigures {
    fn add_assign(&mut self, other: Self) {
        self.taken += other.taken;
        self.taken_during_faults += other.taken_during_faults;
        self.failed += other.failed;
        self.trims += other.trims;
        self.erasures += other.erasures;
        self.moves += other.moves;
        self.restored_backups += other.restored_backups;
        self.restored_times += other.restored_times;
        self.hashes += other.hashes;
    }
}

impl fmt::Display for BackupFigures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "backups: {} under load ({} during faults), {} failed or killed; between them {} trims, {} erasures, \
             {} moves; restored {} backups and {} times, with {} logical hashes",
            self.taken,
            self.taken_during_faults,
            self.failed,
            self.trims,
            self.erasures,
            self.moves,
            self.restored_backups,
            self.restored_times,
            self.hashes
        )
    }
}

/// The product names its own gaps, so a restore proves nothing if every append-only channel has one.
fn reaches_time(history: &History, gaps: &Gaps) -> bool {
    let mut ids = history
        .channels
        .iter()
        .filter_map(|path| path.rsplit('/').next());
    gaps.except_channels.is_empty() || ids.any(|id| !gaps.has_channel(id))
}

fn meets_fault(history: &History, attempt: &Attempt) -> bool {
    history.faults.iter().any(|fault| {
        matches!(fault.bite, Bite::Yes { .. })
            && fault.began <= attempt.returned
            && fault.ended.is_none_or(|ended| ended >= attempt.invoked)
    })
}

/// Counts the trims that followers first heard of between the first backup and the last.
fn trims(history: &History, backups: &Backups) -> u64 {
    let mut taken = backups.taken();
    let Some(((_, first), (_, last))) = taken.next().zip(taken.next_back()) else {
        return 0;
    };
    let mut heard: BTreeMap<_, Nanos> = BTreeMap::new();
    for entry in &history.changes {
        let Event::Connection(connection) = &entry.event else {
            continue;
        };
        let frames = connection.frames.iter();
        for frame in frames.filter(|it| matches!(it.change, Change::Trimmed { .. })) {
            let at = heard.entry((entry.channel, frame.pos)).or_insert(frame.at);
            *at = frame.at.min(*at);
        }
    }
    let between = first.returned..last.invoked;
    heard.values().filter(|at| between.contains(at)).count() as u64
}

/// Counts each channel's distinct placements after its first. A node that lags may report an earlier one again.
fn moves(backups: &Backups) -> u64 {
    let placements = backups.surveys.iter().flat_map(|it| &it.placements);
    let placements: BTreeSet<_> = placements.collect();
    let channels: BTreeSet<_> = placements.iter().map(|(channel, _)| channel).collect();
    (placements.len() - channels.len()) as u64
}
