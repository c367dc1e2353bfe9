//! The latencies, errors and frames that users have seen during a period. No I/O.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::percentiles::Percentiles;

/// Something that a user waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Operation {
    /// From the TCP connect until `hello`.
    Connect,
    /// From the TCP connect until the user has the list of channels and has caught up in each open one.
    Start,
    /// `GET /api/me/channels`.
    List,
    /// From `join` until the end of the replay.
    Join,
    Post,
    /// From a post until a subscriber has it.
    Delivery,
    Edit,
    /// Until the node confirms a read mark.
    Mark,
    History,
    Search,
    /// Joining or leaving the members of a channel.
    Membership,
    /// From a command until the agent's reply.
    Agent,
    Readiness,
    Creation,
    Download,
    /// Accepting an invitation to a server.
    Accept,
    /// Leaving a server.
    Leave,
}

impl Operation {
    pub fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Tally {
    /// Every sample, because a tally crosses a pipe. The length of the period bounds their number.
    latencies_us: BTreeMap<Operation, Vec<u32>>,
    /// The most that an action began after its scheduled time.
    lag_max: Duration,
    errors: BTreeMap<String, u64>,
    lost_subscriptions: u64,
    frames: BTreeMap<String, u64>,
    frame_bytes: u64,
    requests: u64,
}

/// A tally with percentiles in place of its samples.
#[derive(Debug, Clone, Default, Serialize)]
pub struct Summary {
    pub operations: BTreeMap<Operation, Percentiles>,
    pub generator_lag_ms: f64,
    /// Counts by operation and cause.
    pub errors: BTreeMap<String, u64>,
    pub lost_subscriptions: u64,
    /// Counts of received frames by type.
    pub frames: BTreeMap<String, u64>,
    pub frame_bytes: u64,
    /// The number of HTTP requests.
    pub requests: u64,
}

impl Tally {
    pub fn record(&mut self, operation: Operation, latency: Duration) {
        let micros = u32::try_from(latency.as_micros()).unwrap_or(u32::MAX);
        self.latencies_us.entry(operation).or_default().push(micros);
    }

    pub fn record_lag(&mut self, lag: Duration) {
        self.lag_max = self.lag_max.max(lag);
    }

    pub fn count_error(&mut self, operation: Operation, cause: &str) {
        let label = format!("{}: {cause}", operation.name());
        *self.errors.entry(label).or_default() += 1;
    }

    pub fn count_lost_subscription(&mut self) {
        self.lost_subscriptions += 1;
    }

    pub fn count_frame(&mut self, kind: &str, bytes: usize) {
        self.frame_bytes += bytes as u64;
        match self.frames.get_mut(kind) {
            Some(count) => *count += 1,
            None => drop(self.frames.insert(kind.to_owned(), 1)),
        }
    }

    pub fn count_request(&mut self) {
        self.requests += 1;
    }

    pub fn add(&mut self, other: Tally) {
        for (operation, samples) in other.latencies_us {
            self.latencies_us
                .entry(operation)
                .or_default()
                .extend(samples);
        }
        for (sums, counts) in [
            (&mut self.errors, other.errors),
            (&mut self.frames, other.frames),
        ] {
            for (label, count) in counts {
                *sums.entry(label).or_default() += count;
            }
        }
        self.record_lag(other.lag_max);
        self.lost_subscriptions += other.lost_subscriptions;
        self.frame_bytes += other.frame_bytes;
        self.requests += other.requests;
    }

    pub fn summarize(self) -> Summary {
        let percentiles = |(operation, samples): (Operation, Vec<u32>)| {
            let times = samples
                .into_iter()
                .map(|us| Duration::from_micros(us.into()));
            (operation, Percentiles::of(times))
        };
        Summary {
            operations: self.latencies_us.into_iter().map(percentiles).collect(),
            generator_lag_ms: crate::percentiles::ms(self.lag_max),
            errors: self.errors,
            lost_subscriptions: self.lost_subscriptions,
            frames: self.frames,
            frame_bytes: self.frame_bytes,
            requests: self.requests,
        }
    }
}

impl Summary {
    /// Returns all zeros if the operation has no sample.
    pub fn of(&self, operation: Operation) -> Percentiles {
        self.operations.get(&operation).copied().unwrap_or_default()
    }

    pub fn error_count(&self) -> u64 {
        self.errors.values().sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tallies_cross_a_pipe_and_add_up() {
        let mut tally = Tally::default();
        tally.record(Operation::Post, Duration::from_millis(3));
        tally.count_error(Operation::History, "503");
        tally.count_frame("pong", 15);
        tally.count_lost_subscription();
        let copy = serde_json::from_str(&serde_json::to_string(&tally).unwrap()).unwrap();
        tally.record(Operation::Post, Duration::from_millis(9));
        tally.add(copy);

        let sum = tally.summarize();
        let posts = sum.of(Operation::Post);
        assert_eq!((posts.count, posts.max_ms), (3, 9.0));
        assert_eq!((sum.errors["history: 503"], sum.lost_subscriptions), (2, 2));
        assert_eq!((sum.frames["pong"], sum.frame_bytes), (2, 30));
    }
}
