//! P17, liveness: a channel with a healthy majority is never 15 s without an append that is
//! acknowledged within 3 s.
//!
//! A node is unhealthy during a fault that impairs it, and for 10 s afterwards. A stall is a run of
//! appends through healthy nodes that all failed or were late, while a majority of the channel's
//! replicas and of all nodes was healthy. A pause of the clients ends it, since nothing is known
//! about that time. O(appends × faults).
//!
//! The history does not say where the replicas were while the membership changed. In such a history, a majority
//! counts as healthy if at most one node is unhealthy, or none during `few_replicas`.

use std::collections::BTreeSet;

use super::facts::Facts;
use super::report::{Anomaly, Property, Report};
use crate::history::{Action, ChannelIx, FaultRecord, History, Nanos, OVERLAP, Operation, Outcome};
use crate::nemesis::{BIT_FLIPS, FaultKind};

const SECOND: Nanos = 1_000_000_000;
/// An acknowledgement within this time is prompt.
const PROMPT: Nanos = 3 * SECOND;
/// The time that a cluster has to replace a slow or silent leader.
const STALL_MAX: Nanos = 15 * SECOND;
/// The time that a node has to start, reconnect and catch up after its fault.
const RECOVERY: Nanos = 10 * SECOND;
/// Clients wait 4 s for an answer, so a longer gap between attempts means that nobody tried.
const ATTEMPTS_APART_MAX: Nanos = 5 * SECOND;
/// The answer to a conditional append whose condition is false. It says nothing about liveness.
const PRECONDITION_FAILED: u16 = 412;

pub fn check(facts: &Facts<'_>, report: &mut Report) {
    let history = facts.history;
    let Some(ending) = &history.ending else {
        return;
    };
    let health = Health::new(history);
    let tolerance = Tolerance::new(history);
    for (channel, replicas) in &ending.replicas {
        let mut stall: Vec<&Operation> = Vec::new();
        for append in appends(history, *channel) {
            let unhealthy = health.unhealthy_at(append.invoked);
            let is_due = match &tolerance {
                Some(tolerance) => unhealthy.len() <= tolerance.at(append.invoked),
                None => {
                    has_majority(replicas, &unhealthy) && has_majority(&history.nodes, &unhealthy)
                }
            };
            let is_after_pause = stall
                .last()
                .is_some_and(|last| append.invoked - last.invoked > ATTEMPTS_APART_MAX);
            if is_prompt(append) || !is_due || is_after_pause {
                judge(*channel, &std::mem::take(&mut stall), report);
            }
            if !is_prompt(append) && is_due && !unhealthy.contains(&append.node) {
                stall.push(append);
            }
        }
        judge(*channel, &stall, report);
    }
}

/// When each fault made which nodes unhealthy.
struct Health<'h>(Vec<(Nanos, Nanos, &'h [u64])>);

impl<'h> Health<'h> {
    fn new(history: &'h History) -> Self {
        let impairs = |fault: &&FaultRecord| {
            let kind = fault.kind.parse::<FaultKind>().ok();
            fault.kind != BIT_FLIPS && kind.is_none_or(FaultKind::impairs_nodes)
        };
        let spans = history.faults.iter().filter(impairs).map(|fault| {
            let until = fault.ended.unwrap_or(Nanos::MAX).saturating_add(RECOVERY);
            // A fault that was broken off may not have recorded its nodes.
            let nodes = match fault.nodes.is_empty() || fault.kind == OVERLAP {
                true => &history.nodes,
                false => &fault.nodes,
            };
            (fault.began, until, nodes.as_slice())
        });
        Self(spans.collect())
    }

    /// The nodes that are unhealthy at some time while an append invoked `at` could be prompt.
    fn unhealthy_at(&self, at: Nanos) -> BTreeSet<u64> {
        let spans = self.0.iter();
        spans
            .filter(|(from, until, _)| *from <= at.saturating_add(PROMPT) && at <= *until)
            .flat_map(|(_, _, nodes)| nodes.iter().copied())
            .collect()
    }
}

/// The number of unhealthy nodes that every group tolerates, wherever its replicas are.
struct Tolerance {
    /// The periods in which a channel may have had fewer than three replicas.
    few_replicas: Vec<(Nanos, Nanos)>,
}

impl Tolerance {
    /// None if the membership never changed.
    fn new(history: &History) -> Option<Self> {
        let kind = |fault: &FaultRecord| fault.kind.parse::<FaultKind>().ok();
        let faults = history.faults.iter();
        faults
            .clone()
            .filter_map(kind)
            .find(|kind| kind.changes_membership())?;
        let few_replicas = faults
            .filter(|fault| kind(fault) == Some(FaultKind::FewReplicas))
            .map(|fault| (fault.began, fault.ended.unwrap_or(Nanos::MAX)))
            .collect();
        Some(Self { few_replicas })
    }

    fn at(&self, at: Nanos) -> usize {
        let mut periods = self.few_replicas.iter();
        usize::from(
            !periods.any(|(from, until)| *from <= at.saturating_add(PROMPT) && at <= *until),
        )
    }
}

/// In the order of their invocation.
fn appends(history: &History, of: ChannelIx) -> Vec<&Operation> {
    let counts = |operation: &&Operation| {
        let is_conditional_refusal = matches!(
            operation.outcome,
            Outcome::Fail {
                status: Some(PRECONDITION_FAILED),
                ..
            }
        );
        matches!(operation.action, Action::Append { channel, .. } if channel == of)
            && !is_conditional_refusal
    };
    let mut appends: Vec<_> = history.operations.iter().filter(counts).collect();
    appends.sort_by_key(|append| append.invoked);
    appends
}

fn is_prompt(append: &Operation) -> bool {
    let took = append.returned.map(|at| at.saturating_sub(append.invoked));
    matches!(append.outcome, Outcome::Ok { .. }) && took.is_some_and(|took| took <= PROMPT)
}

fn has_majority(nodes: &[u64], unhealthy: &BTreeSet<u64>) -> bool {
    let healthy = nodes.iter().filter(|node| !unhealthy.contains(node));
    healthy.count() > nodes.len() / 2
}

fn judge(channel: ChannelIx, stall: &[&Operation], report: &mut Report) {
    let (Some(first), Some(last)) = (stall.first(), stall.last()) else {
        return;
    };
    let lasted = last.invoked - first.invoked;
    if lasted < STALL_MAX {
        return;
    }
    let what = format!(
        "a majority was healthy, but for {} s none of {} appends to channel {} through healthy \
         nodes was acknowledged within 3 s",
        lasted / SECOND,
        stall.len(),
        channel.0
    );
    report.add(
        Anomaly::new(Property::P17, what)
            .channel(channel)
            .at(first.invoked, last.invoked)
            .operations(stall.iter().map(|append| append.id)),
    );
}
