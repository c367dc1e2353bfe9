//! Checks an episode's history. The checker is a pure function.

use std::collections::{BTreeMap, BTreeSet};

use super::history::{Answer, Backup, ChannelLogs, Event};

/// The words with which the commands announce a loss.
const RESTORE_WARNING: &str = "undoes everything since";
const RECOVER_WARNINGS: [&str; 2] = ["is lost", "are lost"];

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Violation {
    #[error("O1: two answers differ: {0}")]
    Split(String),
    #[error("O2: no command announced this loss: {0}")]
    Lost(String),
    #[error("O3: the printed advice did not lead to a serving cluster: {0}")]
    Stuck(String),
    #[error("O4: prune deleted the newest backup that could be restored: {0:?}")]
    Pruned(Backup),
    #[error("O5: the subscription's mirror did not converge: {0}")]
    Mirror(String),
}

pub fn check(history: &[Event]) -> Vec<Violation> {
    let mut violations = splits(history);
    let mut round = Round::default();
    let mut backups = BTreeMap::new();
    for event in history {
        match event {
            Event::Acknowledged(answer) => round.writes.extend(writes(answer, None)),
            Event::Read(_) => {}
            Event::BackedUp(backup) => {
                backups.insert(*backup, round.writes.clone());
            }
            Event::Pruned { before, after } => {
                violations.extend(before.filter(|_| after < before).map(Violation::Pruned));
            }
            Event::Restored { backup, output } => {
                let announced = backups
                    .get(backup)
                    .filter(|_| output.contains(RESTORE_WARNING));
                round.restores.extend(announced.cloned());
            }
            Event::Recovered { output } => {
                round.has_recovery |= RECOVER_WARNINGS.iter().any(|it| output.contains(it));
            }
            Event::Wiped(node) => {
                round.wiped.insert(*node);
            }
            Event::Serving(channels) => {
                let logs = channels.iter().flat_map(|it| &it.logs);
                violations.extend(logs.filter_map(|log| round.loss(log)));
                round = Round::after(channels);
            }
            Event::Mirrored { differences } => {
                violations.extend(differences.iter().cloned().map(Violation::Mirror));
            }
            Event::Stuck(why) => violations.push(Violation::Stuck(why.clone())),
        }
    }
    violations
}

/// Reports the first difference in each era of each channel.
fn splits(history: &[Event]) -> Vec<Violation> {
    let answers = history.iter().flat_map(|event| match event {
        Event::Acknowledged(answer) | Event::Read(answer) => vec![answer],
        Event::Serving(channels) => channels.iter().flat_map(|it| &it.logs).collect(),
        _ => Vec::new(),
    });
    let (mut seen, mut found) = (BTreeMap::new(), BTreeMap::new());
    for Answer {
        node,
        channel,
        era,
        messages,
    } in answers
    {
        for (seq, text) in messages {
            let (first_node, first) = *seen.entry((channel, era, seq)).or_insert((node, text));
            if first != text {
                found.entry((channel, era)).or_insert_with(|| {
                    format!(
                        "seq {seq} of channel {channel} in era {era} is {first:?} on node {first_node}, and {text:?} \
                         on node {node}"
                    )
                });
            }
        }
    }
    found.into_values().map(Violation::Split).collect()
}

#[derive(Clone, Copy)]
struct Write<'a> {
    channel: usize,
    era: &'a str,
    seq: u64,
    text: &'a String,
    /// The nodes that stored it when the round began. Unknown for a newer write.
    holders: Option<&'a BTreeSet<u64>>,
}

impl Write<'_> {
    fn is_missing_from(&self, log: &Answer) -> bool {
        self.channel == log.channel && log.messages.get(&self.seq) != Some(self.text)
    }
}

fn writes<'a>(
    answer: &'a Answer,
    holders: Option<&'a BTreeSet<u64>>,
) -> impl Iterator<Item = Write<'a>> {
    answer.messages.iter().map(move |(seq, text)| Write {
        channel: answer.channel,
        era: &answer.era,
        seq: *seq,
        text,
        holders,
    })
}

/// The time since the cluster last served. An announcement covers only its own round.
#[derive(Default)]
struct Round<'a> {
    /// The messages that the round began with, and those acknowledged since.
    writes: Vec<Write<'a>>,
    /// The contents of each restored backup.
    restores: Vec<Vec<Write<'a>>>,
    has_recovery: bool,
    wiped: BTreeSet<u64>,
}

impl<'a> Round<'a> {
    fn after(channels: &'a [ChannelLogs]) -> Self {
        // A post that timed out can commit between two reads, so only the shortest log is on every replica.
        let stored = channels.iter().filter_map(|channel| {
            let shortest = channel.logs.iter().min_by_key(|log| log.messages.len())?;
            Some(writes(shortest, Some(&channel.replicas)))
        });
        Self {
            writes: stored.flatten().collect(),
            ..Self::default()
        }
    }

    /// Reports the first write that `log` lacks without an explanation.
    fn loss(&self, log: &Answer) -> Option<Violation> {
        let is_whole = |backup: &Vec<Write<'_>>| !backup.iter().any(|it| it.is_missing_from(log));
        let is_restored = self.restores.iter().any(is_whole);
        let mut missing = self.writes.iter().filter(|it| it.is_missing_from(log));
        // Clients learn of a loss only through a new era.
        let lost = missing.find(|it| it.era == log.era || !(is_restored || self.may_lose(it)))?;
        Some(Violation::Lost(format!(
            "node {} in era {} lacks {:?}, which was seq {} of channel {} in era {}",
            log.node, log.era, lost.text, lost.seq, lost.channel, lost.era
        )))
    }

    /// Whether a recovery or the wiped disks explain the loss of this write.
    fn may_lose(&self, write: &Write<'_>) -> bool {
        match write.holders {
            // A restore begins with wiped disks, and must still return its whole backup.
            Some(holders) => {
                holders.is_subset(&self.wiped) && (self.has_recovery || self.restores.is_empty())
            }
            None => self.has_recovery,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: Backup = Backup {
        target: 0,
        number: 1,
    };
    const SECOND: Backup = Backup {
        target: 0,
        number: 2,
    };

    /// Each character of `texts` is a message.
    fn answer(era: &str, from: u64, texts: &str) -> Answer {
        Answer {
            node: 1,
            channel: 0,
            era: era.to_owned(),
            messages: (from..).zip(texts.chars().map(String::from)).collect(),
        }
    }

    fn acked(era: &str, seq: u64, text: &str) -> Event {
        Event::Acknowledged(answer(era, seq, text))
    }

    fn serving(era: &str, logs: &[&str]) -> Event {
        Event::Serving(vec![ChannelLogs {
            replicas: [1, 2].into(),
            logs: logs.iter().map(|texts| answer(era, 1, texts)).collect(),
        }])
    }

    fn restored(output: &str) -> Event {
        Event::Restored {
            backup: FIRST,
            output: output.to_owned(),
        }
    }

    fn recovered(output: &str) -> Event {
        Event::Recovered {
            output: output.to_owned(),
        }
    }

    /// Checks `events` after a start in which "a" is in a backup, "b" is on all replicas, and "c" is acknowledged.
    #[track_caller]
    fn finds(expected: &str, events: &[Event]) {
        let start = [
            acked("old", 1, "a"),
            Event::BackedUp(FIRST),
            serving("old", &["ab"]),
            acked("old", 3, "c"),
        ];
        let found = check(&[&start[..], events].concat());
        let names: Vec<_> = found
            .iter()
            .map(|it| it.to_string()[..2].to_owned())
            .collect();
        assert_eq!(names.join(" "), expected, "{found:?}");
    }

    #[test]
    fn a_seq_is_reused_only_in_another_era() {
        finds("", &[acked("new", 3, "x")]);
        finds("O1", &[acked("old", 3, "x")]);
        finds("O1", &[Event::Read(answer("old", 1, "axy"))]);
        finds("O1", &[serving("old", &["abcd", "abcx"])]);
    }

    #[test]
    fn every_node_has_every_acknowledged_write() {
        finds("", &[serving("old", &["abc", "abcd"])]);
        finds("O2", &[serving("old", &["abc", "ab"])]);
        finds("O2", &[serving("new", &["ab"])]);
    }

    #[test]
    fn a_restore_loses_only_what_it_announced() {
        let warned = || restored(RESTORE_WARNING);
        finds("", &[warned(), serving("new", &["a"])]);
        finds("", &[warned(), serving("old", &["abc"])]);
        finds("O2", &[restored("Done."), serving("new", &["a"])]);
        finds("O2", &[warned(), serving("old", &["a"])]);
        finds(
            "O2",
            &[warned(), acked("new", 2, "x"), serving("new", &["a"])],
        );
        finds(
            "O2",
            &[warned(), serving("old", &["abc"]), serving("new", &["a"])],
        );
        finds(
            "O2",
            &[
                serving("old", &["abc"]),
                Event::Wiped(1),
                Event::Wiped(2),
                warned(),
                serving("new", &[""]),
            ],
        );
    }

    #[test]
    fn a_recovery_keeps_what_a_surviving_disk_holds() {
        let warned = || recovered("Newer data is lost.");
        finds("", &[warned(), serving("new", &["ab"])]);
        finds("O2", &[recovered("Done."), serving("new", &["ab"])]);
        finds("O2", &[Event::Wiped(1), warned(), serving("new", &[""])]);
        finds(
            "",
            &[
                Event::Wiped(1),
                Event::Wiped(2),
                warned(),
                serving("new", &[""]),
            ],
        );
    }

    #[test]
    fn a_cluster_must_serve_again() {
        finds("O3", &[Event::Stuck("node 1 is not ready".to_owned())]);
    }

    #[test]
    fn a_prune_keeps_the_newest_good_backup() {
        let pruned = |before, after| [Event::Pruned { before, after }];
        finds("", &pruned(None, None));
        finds("", &pruned(Some(FIRST), Some(FIRST)));
        finds("O4", &pruned(Some(FIRST), None));
        finds("O4", &pruned(Some(SECOND), Some(FIRST)));
    }
}
