//! Chooses the channels whose presence changes are reported in each tick. No I/O.
//!
//! A report costs one write to each subscriber. Each tick has a budget of writes, which the servers share equally. A
//! server that needs less leaves the rest to the others. A channel that waits collects more changes into its report,
//! so the work stays bounded however many users connect.

use std::collections::HashMap;
use std::collections::HashSet;
use std::collections::VecDeque;

use accord_raft::GroupId;

use super::ServerId;

/// The budget of a tick. It equals the 5,000 wakeups a second that one channel's signals may cause.
const WRITES_PER_TICK: usize = 500;
/// A long backlog raises the budget to this fraction of it. Presence would otherwise lag by minutes on a full node.
const BACKLOG_DIVISOR: usize = 100;
/// A server whose joins are queueing gets this fraction of its share. The next joins would outdate its reports.
const JOINING_DIVISOR: usize = 10;

/// The subscribers of a channel on this node.
#[derive(Clone, Copy, Debug)]
pub struct Audience {
    pub server: ServerId,
    pub subscribers: usize,
}

#[derive(Debug, Default)]
pub struct Pacer {
    servers: HashMap<ServerId, Queue>,
    /// The channels in all queues. Each waits at most once.
    queued: HashSet<GroupId>,
}

#[derive(Debug, Default)]
struct Queue {
    /// The waiting channels, each with the cost of its report.
    channels: VecDeque<(GroupId, usize)>,
    /// The sum of those costs.
    backlog: usize,
    /// The writes by which earlier reports exceeded the server's share.
    debt: usize,
}

impl Pacer {
    pub fn is_idle(&self) -> bool {
        self.servers.is_empty()
    }

    /// Queues a channel, unless it is waiting already.
    pub fn push(&mut self, channel: GroupId, audience: Audience) {
        if self.queued.insert(channel) {
            // A huge channel must not hold up its server for long. It is reported at most once a second anyway.
            let cost = audience.subscribers.clamp(1, WRITES_PER_TICK);
            let queue = self.servers.entry(audience.server).or_default();
            queue.channels.push_back((channel, cost));
            queue.backlog += cost;
        }
    }

    /// Returns the channels to report in this tick, beginning with the servers that need the least. A server without
    /// debt always gets a report.
    pub fn tick(&mut self, is_joining: impl Fn(&ServerId) -> bool) -> Vec<GroupId> {
        let mut queues: Vec<_> = self.servers.iter_mut().collect();
        queues.sort_unstable_by_key(|(_, queue)| queue.demand());
        let demand: usize = queues.iter().map(|(_, queue)| queue.demand()).sum();
        let (mut budget, mut due) = (WRITES_PER_TICK.max(demand / BACKLOG_DIVISOR), Vec::new());
        for (servers_left, (server, queue)) in (1..=queues.len()).rev().zip(queues) {
            let divisor = if is_joining(server) {
                JOINING_DIVISOR
            } else {
                1
            };
            let share = (budget / servers_left / divisor).clamp(1, queue.demand());
            budget = budget.saturating_sub(share);
            queue.spend(share, &mut due);
        }
        self.servers.retain(|_, queue| queue.demand() > 0);
        for channel in &due {
            self.queued.remove(channel);
        }
        due
    }
}

impl Queue {
    fn demand(&self) -> usize {
        self.backlog + self.debt
    }

    fn spend(&mut self, share: usize, due: &mut Vec<GroupId>) {
        while self.debt < share
            && let Some((channel, cost)) = self.channels.pop_front()
        {
            due.push(channel);
            self.backlog -= cost;
            self.debt += cost;
        }
        self.debt = self.debt.saturating_sub(share);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn push(pacer: &mut Pacer, server: u8, channel: u64, subscribers: usize) {
        let audience = Audience {
            server: [server; 16],
            subscribers,
        };
        pacer.push(GroupId(channel), audience);
    }

    #[test]
    fn a_storm_uses_the_budget_that_is_left_and_delays_no_other_server() {
        let mut pacer = Pacer::default();
        for _ in 0..2 {
            (0..600).for_each(|channel| push(&mut pacer, 1, channel, 25));
        }
        assert_eq!(pacer.tick(|_| false).len(), WRITES_PER_TICK / 25);
        push(&mut pacer, 2, 1_000, 50);
        let due = pacer.tick(|_| false);
        assert_eq!(due[0], GroupId(1_000));
        assert_eq!(due[1..], Vec::from_iter((20..38).map(GroupId)));
        let mut rest = 0;
        while !pacer.is_idle() {
            rest += pacer.tick(|_| false).len();
        }
        assert_eq!(rest, 600 - 38);
    }

    #[test]
    fn only_a_server_whose_joins_queue_is_reported_more_slowly() {
        let mut pacer = Pacer::default();
        (0..1_000).for_each(|channel| push(&mut pacer, u8::from(channel >= 400), channel, 5));
        let due = pacer.tick(|server| server[0] == 0);
        let joining = due.iter().filter(|channel| channel.0 < 400).count();
        assert_eq!((joining, due.len()), (5, WRITES_PER_TICK / 5));
    }

    #[test]
    fn every_quiet_server_is_reported_at_once_even_beyond_the_budget() {
        let mut pacer = Pacer::default();
        (0..200).for_each(|server| push(&mut pacer, server, server.into(), 10));
        assert_eq!(pacer.tick(|_| false).len(), 200);
    }

    #[test]
    fn a_long_backlog_raises_the_budget() {
        let mut pacer = Pacer::default();
        (0..10_000).for_each(|channel| push(&mut pacer, 1, channel, 40));
        assert_eq!(pacer.tick(|_| false).len(), 10_000 / BACKLOG_DIVISOR);
    }
}
