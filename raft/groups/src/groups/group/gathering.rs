//! Decides when the leader proposes the next entry of a group (group commit).
//!
//! While commits are fast, one entry is in flight and the next batch accumulates. Closed-loop clients, which
//! send again as soon as they get a response, would then split into two cohorts, one in flight and one
//! queued, and each request would wait for both. An entry of a busy group therefore also waits for the
//! clients that just got their responses, provided that they return promptly. The result is fewer and larger
//! entries, each of which costs every node an fsync. PostgreSQL's `commit_delay` is the same idea with a
//! fixed delay.
//!
//! The module is pure: callers pass in the time.

use std::time::Duration;

use tokio::time::Instant;

/// The maximum time that the next entry waits for the entry in flight. With slow disks or distant nodes,
/// several entries are therefore in flight at once.
const FLIGHT_MAX: Duration = Duration::from_millis(2);
/// The time within which a client must send its next command to count as prompt.
const RETURN_MAX: Duration = Duration::from_millis(1);
/// The number of consecutive entries whose clients must return promptly before the next entry waits for them.
/// Open-loop traffic sometimes looks the same, and always does at rates where larger entries are worth the
/// delay.
const PROMPT_ENTRIES: u32 = 3;
/// The minimum number of commands in an entry for the next entry to wait for its clients. After a smaller
/// entry, an unrelated writer would be delayed for clients that may have finished.
const BUSY_COMMANDS: usize = 8;

#[derive(Debug, Default)]
pub(super) struct GroupCommit {
    /// The total number of commands received.
    arrived: u64,
    wait: Option<Wait>,
    /// The number of commands in the latest entry, if its clients are worth waiting for.
    commands: Option<u64>,
    answered: Option<AwaitedClients>,
    /// The number of consecutive entries whose clients returned promptly.
    prompt_entries: u32,
}

#[derive(Debug)]
struct Wait {
    until: Instant,
    /// Whether the wait also ends when the clients of the last entry have returned.
    for_answered: bool,
}

/// The clients that got their responses and have not sent again yet.
#[derive(Debug)]
struct AwaitedClients {
    at: Instant,
    /// The value of `arrived` at which nearly all of these clients have returned.
    back_at: u64,
}

impl GroupCommit {
    /// Records commands queued for the next entry.
    pub(super) fn add(&mut self, commands: usize) {
        self.arrived += commands as u64;
    }

    /// Records that an entry was proposed. A full entry does not delay the next one.
    pub(super) fn leave(&mut self, commands: usize, is_full: bool, now: Instant) {
        let is_busy = commands >= BUSY_COMMANDS && !is_full;
        self.commands = is_busy.then_some(commands as u64);
        self.wait = (!is_full).then(|| Wait {
            until: now + FLIGHT_MAX,
            for_answered: false,
        });
    }

    /// Records that all proposed entries are applied and their clients have their responses.
    pub(super) fn record_applied(&mut self, now: Instant) {
        // Either the previous clients took longer than a whole entry to return, or the entry was too small
        // to judge.
        if self.answered.is_some() || self.commands.is_none() {
            self.prompt_entries = 0;
        }
        self.answered = self.commands.map(|commands| AwaitedClients {
            at: now,
            back_at: self.arrived + commands - commands / 16,
        });
        let is_worth_it = self.answered.is_some() && self.prompt_entries >= PROMPT_ENTRIES;
        self.wait = is_worth_it.then(|| Wait {
            until: now + RETURN_MAX,
            for_answered: true,
        });
    }

    /// Whether the next entry may be proposed now.
    pub(super) fn is_over(&mut self, now: Instant) -> bool {
        let arrived = self.arrived;
        let back = self
            .answered
            .take_if(|answered| arrived >= answered.back_at);
        if let Some(answered) = &back {
            let is_prompt = now <= answered.at + RETURN_MAX;
            self.prompt_entries = match is_prompt {
                true => (self.prompt_entries + 1).min(PROMPT_ENTRIES),
                false => 0,
            };
        }
        self.wait
            .take_if(|wait| wait.until <= now || wait.for_answered && back.is_some());
        self.wait.is_none()
    }

    /// Returns the deadline of the current wait.
    pub(super) fn ends_at(&self) -> Option<Instant> {
        self.wait.as_ref().map(|wait| wait.until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STEP: Duration = Duration::from_micros(100);
    const FLIGHT_STEPS: u32 = 9;

    /// Senders with one message each, who say the next one `back_after` steps after an answer; half of
    /// them begin later. Returns how many messages each entry had.
    fn entries(senders: usize, back_after: u32, steps: u32) -> Vec<usize> {
        let mut now = Instant::now();
        let mut gathering = GroupCommit::default();
        let mut coming = vec![(0, senders / 2), (FLIGHT_STEPS / 2, senders - senders / 2)];
        let mut waiting = 0;
        let mut flying: Option<(u32, usize)> = None;
        let mut entries = Vec::new();
        for step in 0..steps {
            now += STEP;
            coming.retain(|(at, count)| {
                if *at == step {
                    gathering.add(*count);
                    waiting += count;
                }
                *at != step
            });
            if let Some((_, count)) = flying.take_if(|(at, _)| *at == step) {
                gathering.record_applied(now);
                coming.push((step + back_after, count));
            }
            if gathering.is_over(now) && waiting > 0 && flying.is_none() {
                gathering.leave(waiting, false, now);
                flying = Some((step + FLIGHT_STEPS, waiting));
                entries.push(std::mem::take(&mut waiting));
            }
        }
        entries
    }

    #[test]
    fn two_crowds_become_one() {
        let entries = entries(200, 3, 200);
        assert_eq!(entries[..4], [100; 4]);
        assert!(
            entries[8..].iter().all(|count| *count == 200),
            "{entries:?}"
        );
    }

    #[test]
    fn who_is_slow_or_alone_is_not_waited_for() {
        for (senders, back_after) in [(200, 12), (8, 3)] {
            let half = senders / 2;
            let entries = entries(senders, back_after, 400);
            assert!(entries.iter().all(|count| *count == half), "{entries:?}");
        }
    }

    #[test]
    fn those_who_stay_away_are_waited_for_once() {
        let start = Instant::now();
        let mut gathering = GroupCommit::default();
        let mut entry = |came: usize, at: Duration| {
            gathering.leave(100, false, start + at);
            gathering.add(came);
            assert!(!gathering.is_over(start + at + STEP));
            gathering.record_applied(start + at + STEP);
            gathering.is_over(start + at + STEP)
        };
        let at = |millis| Duration::from_millis(millis);
        assert!(entry(0, at(0)), "nobody has been answered before");
        for entries in 1..PROMPT_ENTRIES {
            assert!(entry(100, at(entries.into())));
        }
        assert!(
            !entry(100, at(PROMPT_ENTRIES.into())),
            "they always came back at once"
        );
        assert!(entry(0, at(20)), "nobody did");
        assert!(entry(100, at(30)));
    }

    #[test]
    fn a_wait_ends() {
        let start = Instant::now();
        let mut gathering = GroupCommit::default();
        assert!(gathering.is_over(start));
        gathering.leave(1, false, start);
        assert_eq!(gathering.ends_at(), Some(start + FLIGHT_MAX));
        assert!(!gathering.is_over(start + STEP));
        assert!(gathering.is_over(start + FLIGHT_MAX));
        gathering.leave(1, true, start);
        assert!(
            gathering.is_over(start),
            "a full entry keeps nobody waiting"
        );
    }
}
