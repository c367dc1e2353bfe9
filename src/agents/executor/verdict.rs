//! Decides whether a due job must end without a call of its agent.

use accord_raft::Channel;
use accord_raft::Job;
use accord_raft::JobState;
use accord_raft::Node;
use accord_raft::ReadError;

use super::reach::give_up;
use crate::agents::Defined;
use crate::agents::retry::Failure;
use crate::agents::retry::FailureKind;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Run,
    /// A ban or a removal has missed the job, for example while its channel had no majority.
    Cancel,
    Fail(Failure),
}

/// # Errors
/// If the directory cannot be read.
pub(super) fn of(
    node: &Node,
    channel: &Channel,
    job: &Job,
    agent: Option<&Defined<'_>>,
) -> Result<Verdict, ReadError> {
    let has_waited = job.work.as_deref().is_some_and(|it| it.waits > 0);
    let is_cancelled = node.is_banned(job.agent.as_str(), channel)?
        || has_waited && node.is_banned(&job.username, channel)?
        || node.has_removal_ended(channel, job)?;
    Ok(match is_cancelled {
        true => Verdict::Cancel,
        false => of_permitted(node, job, agent),
    })
}

fn of_permitted(node: &Node, job: &Job, agent: Option<&Defined<'_>>) -> Verdict {
    let work = job.work.as_deref();
    if work.is_some_and(|work| work.is_orphan) {
        return Verdict::Fail(Failure::new(
            FailureKind::Changed,
            "the command was deleted",
        ));
    }
    let is_leased = matches!(job.state, JobState::Leased { .. });
    if job.next_attempt() > job.attempts_max {
        return Verdict::Fail(match is_leased {
            true => Failure::new(FailureKind::Timeout, "the lease expired"),
            // Their nodes died mid-attempt, possibly because of this job.
            false => Failure::internal("every attempt was interrupted"),
        });
    }
    let Some(worker) = agent.filter(|agent| agent.topic().is_some()) else {
        return Verdict::Run;
    };
    let away_max = worker.config.kind.away_max();
    let waited_ms = u128::from(node.now_ms().saturating_sub(job.due_ms));
    match job.state {
        JobState::Running { .. } => {
            Verdict::Fail(Failure::internal("the agent has become a worker"))
        }
        _ if !away_max.is_zero() && waited_ms >= away_max.as_millis() => {
            let unclaimed =
                Failure::permanent(FailureKind::Connect, "no worker claimed the command");
            Verdict::Fail(give_up(unclaimed, away_max))
        }
        _ => Verdict::Run,
    }
}
