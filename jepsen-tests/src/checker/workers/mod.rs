//! P43 to P47: the properties of workers' jobs. Quadratic in the steps of one job, and O(n log n) otherwise.

mod answers;
mod endings;
mod followers;
mod leases;

use std::collections::BTreeMap;

use super::backups::has_clock_fault;
use super::report::{Anomaly, Property, Report};
use crate::history::workers::{
    Action, Command, Entry, Final, Intervention, InterventionKind, Lease, Outcome, Step,
};
use crate::history::{History, Nanos};

/// The records of one job.
#[derive(Default)]
struct Work<'h> {
    /// None if the post of the command had no result.
    command: Option<&'h Command>,
    interventions: Vec<&'h Intervention>,
    /// In the order in which the channel issued them.
    leases: Vec<&'h Lease>,
}

struct Checker<'h, 'r> {
    history: &'h History,
    /// By id.
    jobs: BTreeMap<&'h str, Work<'h>>,
    /// The first final read of each channel.
    finals: BTreeMap<&'h str, &'h Final>,
    report: &'r mut Report,
}

pub fn check(history: &History, report: &mut Report) {
    let (mut jobs, mut finals) = (BTreeMap::<&str, Work<'_>>::new(), BTreeMap::new());
    for entry in &history.workers {
        match entry {
            Entry::Command(it) => jobs.entry(&it.job).or_default().command = Some(it),
            Entry::Intervention(it) => jobs.entry(&it.job).or_default().interventions.push(it),
            Entry::Lease(it) => jobs.entry(&it.job).or_default().leases.push(it),
            Entry::Final(it) => drop(finals.entry(it.channel.as_str()).or_insert(it)),
            Entry::Read { .. } | Entry::Reload { .. } | Entry::Frame { .. } => {}
        }
        count(entry, report);
    }
    if jobs.is_empty() {
        return;
    }
    for work in jobs.values_mut() {
        // Within an attempt, a lease's worker sends the `wait` that precedes the next claim.
        work.leases.sort_by_key(|it| (it.attempt, it.returned));
    }
    let mut checker = Checker {
        history,
        jobs,
        finals,
        report,
    };
    endings::check(&mut checker);
    answers::check(&mut checker);
    leases::check(&mut checker);
    followers::check(&mut checker);
    checker.note_unproven();
}

impl<'h> Work<'h> {
    fn steps(&self) -> impl DoubleEndedIterator<Item = (&'h Lease, &'h Step)> {
        let leases = self.leases.iter();
        leases.flat_map(|lease| lease.steps.iter().map(move |step| (*lease, step)))
    }

    /// Returns the requests that may have cancelled the job.
    fn cancellations(&self) -> impl Iterator<Item = &'h Intervention> {
        use InterventionKind::{Cancel, CancelStranded, Stop};
        let all = self.interventions.iter().copied();
        all.filter(|it| it.outcome.may_have_applied())
            .filter(|it| matches!(it.kind, Cancel | CancelStranded | Stop))
    }

    /// Returns the time at which a cancellation was acknowledged. An acknowledged stop proves none.
    fn cancelled_at(&self) -> Option<Nanos> {
        let mut all = self.cancellations();
        let certain = all.find(|it| it.outcome.is_ok() && it.kind != InterventionKind::Stop);
        certain.map(|it| it.returned)
    }
}

impl Checker<'_, '_> {
    fn add_all(&mut self, found: Vec<(Property, Nanos, String)>) {
        for (property, at, what) in found {
            self.report.add(Anomaly::new(property, what).at(at, at));
        }
    }

    /// Returns whether a deletion or retention may have removed the job's command.
    fn may_lack_command(&self, work: &Work<'_>) -> bool {
        let mut all = work.interventions.iter();
        all.any(|it| it.kind == InterventionKind::Delete && it.outcome.may_have_applied())
            || work.command.is_none_or(|command| {
                let found = self.finals.get(command.channel.as_str());
                found.is_none_or(|found| oldest(found) > command.seq)
            })
    }

    fn has_clock_fault(&self) -> bool {
        has_clock_fault(self.history)
    }

    fn note_unproven(&mut self) {
        let mut commands = self.jobs.values().filter_map(|work| work.command);
        let mut steps = self.jobs.values().flat_map(Work::steps);
        let why = if commands.any(|it| !self.finals.contains_key(it.channel.as_str())) {
            "the final steps of the workers workload did not finish"
        } else if !steps.any(|(_, step)| step.outcome.is_ok()) {
            "no action of a worker succeeded"
        } else {
            return;
        };
        for property in [Property::P43, Property::P44, Property::P47] {
            self.report.unchecked.push((property, why.to_owned()));
        }
    }
}

/// Returns the `seq` of the oldest message that retention has left.
fn oldest(found: &Final) -> u64 {
    found.messages.first().map_or(u64::MAX, |it| it.seq)
}

fn count(entry: &Entry, report: &mut Report) {
    let mut add = |name: &str, outcome| {
        let operations = &mut report.figures.operations;
        let counts = operations.entry(format!("workers_{name}")).or_default();
        match outcome {
            Outcome::Ok(_) => counts.ok += 1,
            Outcome::Fail => counts.fail += 1,
            Outcome::Info => counts.info += 1,
        }
    };
    match entry {
        Entry::Command(_) => add("command", Outcome::Ok(None)),
        Entry::Intervention(it) => match it.kind {
            InterventionKind::Edit(_) => add("edit", it.outcome),
            InterventionKind::Delete => add("delete", it.outcome),
            InterventionKind::Cancel | InterventionKind::CancelStranded => {
                add("cancel", it.outcome)
            }
            InterventionKind::Stop => add("stop", it.outcome),
        },
        Entry::Lease(lease) => {
            let has = [
                ("claim", true),
                ("claim_with_checkpoint", lease.checkpoint.is_some()),
                ("claim_with_input", lease.input.is_some()),
            ];
            for (name, _) in has.into_iter().filter(|(_, has)| *has) {
                add(name, Outcome::Ok(None));
            }
            for step in &lease.steps {
                // A refusal counts as a kind of operation that has succeeded, so that the report shows it.
                match (&step.action, step.outcome) {
                    (_, Outcome::Fail) => add("refuse_lease", Outcome::Ok(None)),
                    (Action::Append { .. }, outcome) => add("append", outcome),
                    (Action::Heartbeat { .. }, outcome) => add("checkpoint", outcome),
                    (Action::Wait { question: None, .. }, outcome) => add("sleep", outcome),
                    (Action::Wait { .. }, outcome) => add("question", outcome),
                    (Action::Complete { .. }, outcome) => add("complete", outcome),
                    (Action::Fail { .. }, outcome) => add("fail", outcome),
                }
            }
        }
        Entry::Read { .. } | Entry::Reload { .. } | Entry::Frame { .. } | Entry::Final(_) => {}
    }
}
