//! P45: only a job's current lease can act, and it lasts as long as it was granted for. P46: a claim has the job's
//! last checkpoint, input and command.

use super::{Checker, Work};
use crate::checker::Property;
use crate::history::Nanos;
use crate::history::workers::{Action, InterventionKind, Lease, Outcome, Step, answer_to};

const NANOS_PER_MS: Nanos = 1_000_000;
/// Covers the rounding of the nodes' timestamps, and the drift of the wall clock.
const MARGIN_MS: u64 = 50;

pub(super) fn check(checker: &mut Checker<'_, '_>) {
    let mut found = Vec::new();
    for (job, work) in &checker.jobs {
        for (place, lease) in work.leases.iter().enumerate() {
            let (earlier, later) = (&work.leases[..place], &work.leases[place + 1..]);
            let mut results = vec![
                (Property::P45, check_issued(earlier, lease)),
                (Property::P45, check_fenced(work, lease, later)),
                (Property::P45, check_lasted(checker, work, lease)),
            ];
            // A lease that was lost before its response arrived may show later data.
            if lease.steps.iter().any(|step| step.outcome.is_ok()) {
                results.push((Property::P46, check_checkpoint(earlier, lease)));
                results.push((Property::P46, check_input(checker, work, earlier, lease)));
                results.push((Property::P46, check_command(checker, work, lease)));
            }
            for (property, result) in results {
                if let Err(what) = result {
                    let what = format!("lease {} of job {job} {what}", lease.number);
                    found.push((property, lease.returned, what));
                }
            }
        }
    }
    for restore in &checker.history.restores {
        let lease = restore.result.as_ref().ok().and_then(|it| it.old_lease);
        if let Some(lease) = lease.filter(|it| it.is_accepted || !it.is_job_claimed) {
            let what = format!("the restore of {} keeps a lease: {lease:?}", restore.source);
            found.push((Property::P45, 0, what));
        }
    }
    checker.add_all(found);
}

/// Checks that only a `wait` leads to another lease of the same attempt.
fn check_issued(earlier: &[&Lease], lease: &Lease) -> Result<(), String> {
    match earlier.last() {
        Some(last) if last.attempt == lease.attempt && waits(last).next().is_none() => {
            Err(format!(
                "has the attempt of lease {}, which did not wait",
                last.number
            ))
        }
        _ => Ok(()),
    }
}

fn check_fenced(work: &Work<'_>, lease: &Lease, later: &[&Lease]) -> Result<(), String> {
    let accepted = || lease.steps.iter().filter(|step| step.outcome.is_ok());
    let replaced = later.iter().map(|it| it.returned);
    let ended = accepted().filter(|step| step.action.ends_lease());
    let ends = replaced.chain(ended.map(|step| step.returned));
    let end = ends.chain(work.cancelled_at()).min();
    match accepted().find(|step| end.is_some_and(|end| end < step.invoked)) {
        Some(step) => Err(format!("had ended, and was accepted: {step:?}")),
        None => Ok(()),
    }
}

/// Checks that no fault takes a lease away before its time.
fn check_lasted(checker: &Checker<'_, '_>, work: &Work<'_>, lease: &Lease) -> Result<(), String> {
    if checker.has_clock_fault() || checker.may_lack_command(work) {
        return Ok(());
    }
    let length = lease.length_ms.saturating_sub(MARGIN_MS) * NANOS_PER_MS;
    let mut renewed = lease.invoked;
    for step in &lease.steps {
        if step.outcome == Outcome::Fail
            && step.returned < renewed + length
            && work.cancellations().all(|it| it.invoked > step.returned)
        {
            return Err(format!("was renewed at {renewed}, and refused: {step:?}"));
        }
        if step.action.ends_lease() {
            break;
        }
        renewed = step.invoked;
    }
    Ok(())
}

fn check_checkpoint(earlier: &[&Lease], lease: &Lease) -> Result<(), String> {
    let mut possible = vec![None];
    for step in earlier.iter().flat_map(|earlier| &earlier.steps) {
        if step.action.checkpoint().is_some() && step.outcome.may_have_applied() {
            possible.retain(|_| !step.outcome.is_ok());
            possible.push(step.action.checkpoint());
        }
    }
    require_among("checkpoint", lease.checkpoint.as_deref(), &possible)
}

fn check_input(
    checker: &Checker<'_, '_>,
    work: &Work<'_>,
    earlier: &[&Lease],
    lease: &Lease,
) -> Result<(), String> {
    let mut possible = vec![None];
    for step in earlier.iter().flat_map(|earlier| waits(earlier)) {
        if step.outcome.is_ok() {
            possible.clear();
        }
        if let Action::Wait {
            until, question, ..
        } = &step.action
        {
            possible.push(question.as_deref().map(answer_to));
            possible.extend((until.is_some() || checker.may_lack_command(work)).then_some(None));
        }
    }
    let possible: Vec<Option<&str>> = possible.iter().map(Option::as_deref).collect();
    require_among("input", lease.input.as_deref(), &possible)
}

fn check_command(checker: &Checker<'_, '_>, work: &Work<'_>, lease: &Lease) -> Result<(), String> {
    let Some(command) = work.command else {
        return Ok(());
    };
    let mut possible = vec![command.text.as_str()];
    for edit in &work.interventions {
        if let InterventionKind::Edit(text) = &edit.kind
            && edit.outcome.may_have_applied()
            && edit.invoked < lease.returned
        {
            if edit.outcome.is_ok() && edit.returned < lease.invoked {
                possible.clear();
            }
            possible.push(text);
        }
    }
    possible.extend(checker.may_lack_command(work).then_some(""));
    require_among("command", lease.command.as_str(), &possible)
}

/// Returns the lease's waits that may have applied.
fn waits(lease: &Lease) -> impl Iterator<Item = &Step> {
    let steps = lease.steps.iter();
    steps.filter(|it| matches!(it.action, Action::Wait { .. }) && it.outcome.may_have_applied())
}

fn require_among<T: PartialEq + std::fmt::Debug>(
    name: &str,
    found: T,
    possible: &[T],
) -> Result<(), String> {
    match possible.contains(&found) {
        true => Ok(()),
        false => Err(format!("has the {name} {found:?}, not one of {possible:?}")),
    }
}
