//! Checks that a job has one answer, with the text of one attempt, that only its current lease can act, and that no
//! acknowledged append, checkpoint, saved step or completion is lost.

use std::collections::BTreeMap;

use accord_raft::machine::Message;
use accord_raft::machine::channel::ActRejection;
use uuid::Uuid;

use crate::features::history::Action;
use crate::features::history::Contents;
use crate::features::history::History;
use crate::features::history::Lease;
use crate::features::history::Outcome;
use crate::features::history::Span;
use crate::features::history::Step;
use crate::features::history::is_deleted;
use crate::features::workers::AGENT;
use crate::features::workers::NOTICE;
use crate::features::workers::SEPARATOR;

/// The records of one job.
#[derive(Default)]
struct Work<'h> {
    /// In the order in which the channel issued them.
    leases: Vec<&'h Lease>,
    /// Those that were acknowledged have an end.
    cancellations: Vec<Span>,
}

/// An attempt, and the number of releases that may have emptied the answer before it.
type Run = (u32, usize);
type Jobs<'h> = BTreeMap<Uuid, Work<'h>>;

pub(super) fn check(history: &History) -> Result<(), String> {
    let mut jobs: Jobs<'_> = (history.commands.iter())
        .map(|command| (command.job, Work::default()))
        .collect();
    for lease in &history.leases {
        jobs.entry(lease.job).or_default().leases.push(lease);
    }
    for (job, span) in &history.cancellations {
        jobs.entry(*job).or_default().cancellations.push(*span);
    }
    jobs.values_mut()
        .for_each(|work| work.leases.sort_by_key(|lease| lease.number));
    for (span, message) in &history.answer_reads {
        check_answer(&jobs, *span, message)
            .map_err(|what| format!("in a worker's read, {what}"))?;
    }
    let finals = history.final_reads.iter().map(|it| (it, true));
    for (contents, is_final) in finals.chain(history.restores.iter().map(|it| (&it.1, false))) {
        check_contents(history, &jobs, contents, is_final)
            .map_err(|what| format!("in {}, {what}", contents.source))?;
    }
    if history.restored_leases.contains(&true) {
        return Err("a restored cluster knows a lease of the original".to_owned());
    }
    jobs.values().try_for_each(Work::check_leases)
}

fn check_contents(
    history: &History,
    jobs: &Jobs<'_>,
    contents: &Contents,
    is_final: bool,
) -> Result<(), String> {
    let mut answers = BTreeMap::new();
    for message in contents.channels.iter().flat_map(|it| it.messages.values()) {
        let Some(job) = answered(message) else {
            continue;
        };
        check_answer(jobs, contents.span, message)?;
        if answers.insert(job, message).is_some() {
            return Err(format!("job {job} has a second answer: {message:?}"));
        }
        if is_final && stream_flags(message).0 {
            return Err(format!("an ended job is still streaming: {message:?}"));
        }
    }
    let commands = history.commands.iter();
    for command in commands.filter(|it| it.seq >= contents.channels[it.channel].oldest) {
        let work = &jobs[&command.job];
        let has_written = work.steps().any(|(_, step)| {
            matches!(
                step.action,
                Action::Append(_) | Action::Complete(_) | Action::Fail
            ) && is_acknowledged_before(step, contents.span)
        });
        let is_due = has_written || (is_final && work.cancellations.is_empty());
        if is_due && !answers.contains_key(&command.job) {
            return Err(format!("a job has no answer: {command:?}"));
        }
    }
    Ok(())
}

fn check_answer(jobs: &Jobs<'_>, read: Span, message: &Message) -> Result<(), String> {
    let Some(job) = answered(message).filter(|_| !is_deleted(message)) else {
        return Ok(());
    };
    let checked = match jobs.get(&job) {
        Some(work) => work.check_answer(read, message),
        None => Err("belongs to no job"),
    };
    checked.map_err(|what| format!("an answer {what}: {message:?}"))
}

impl Work<'_> {
    fn steps(&self) -> impl Iterator<Item = (&Lease, &Step)> {
        let leases = self.leases.iter();
        leases.flat_map(|lease| lease.steps.iter().map(move |step| (*lease, step)))
    }

    fn check_answer(&self, read: Span, message: &Message) -> Result<(), &'static str> {
        let (text, (is_streaming, is_interrupted)) = (&*message.body, stream_flags(message));
        let texts = self.texts(read);
        let mut endings = self.steps().filter_map(|(lease, step)| match &step.action {
            _ if !step.outcome.may_have_written() => None,
            Action::Complete(Some(text)) => Some((step, text.as_str())),
            Action::Complete(None) => Some((step, texts.get(&self.run_of(lease))?.0.as_str())),
            Action::Fail => Some((step, NOTICE)),
            _ => None,
        });
        if !is_streaming && !is_interrupted {
            if self.cancellations.iter().any(|it| it.ended.is_some()) {
                return Err("has ended despite its cancellation");
            }
            return match endings.any(|(_, ended)| ended == text) {
                true => Ok(()),
                false => Err("is not the text of one attempt that has ended"),
            };
        }
        let is_lost = |step: &Step| match is_interrupted {
            true => step.outcome.is_acknowledged(),
            false => is_acknowledged_before(step, read),
        };
        if endings.any(|(step, _)| is_lost(step)) {
            return Err("has lost its completion");
        }
        if is_interrupted && self.cancellations.is_empty() {
            return Err("is interrupted without a cancellation");
        }
        // An attempt whose claim was lost may have emptied the answer.
        if text.is_empty() {
            return Ok(());
        }
        let mut attempts = texts.values();
        let found = attempts.find(|(all, _)| all.starts_with(text) && text.ends_with(SEPARATOR));
        let (_, acknowledged_bytes) = found.ok_or("is not the text of one attempt")?;
        match text.len() < *acknowledged_bytes || attempts.any(|(_, bytes)| *bytes > 0) {
            true => Err("lacks an acknowledged append"),
            false => Ok(()),
        }
    }

    fn run_of(&self, lease: &Lease) -> Run {
        let releases = self.steps().filter(|(holder, step)| {
            holder.number < lease.number && matches!(step.action, Action::Release(Some(_)))
        });
        (lease.attempt, releases.count())
    }

    /// Returns each run's appends that may have applied, and the length of those acknowledged before `read`.
    fn texts(&self, read: Span) -> BTreeMap<Run, (String, usize)> {
        let mut texts = BTreeMap::<Run, (String, usize)>::new();
        for lease in &self.leases {
            for step in lease.steps.iter().take_while(|it| !it.action.ends_lease()) {
                if let Action::Append(piece) = &step.action
                    && step.outcome.may_have_written()
                {
                    let (text, acknowledged_bytes) = texts.entry(self.run_of(lease)).or_default();
                    text.push_str(piece);
                    if is_acknowledged_before(step, read) {
                        *acknowledged_bytes = text.len();
                    }
                }
            }
        }
        texts
    }

    /// Checks the attempt and the saved steps with which a lease began.
    fn check_claim(&self, lease: &Lease) -> Result<(), &'static str> {
        let lacks = |name: &String| {
            lease
                .saved
                .as_ref()
                .is_some_and(|it| !it.contains_key(name))
        };
        if lease.checkpoint.as_ref().is_some_and(lacks) {
            return Err("lacks a saved step, but has its checkpoint");
        }
        for (holder, step) in self.steps().filter(|(_, it)| it.outcome.is_acknowledged()) {
            if holder.number < lease.number && step.action.checkpoint().is_some_and(lacks) {
                return Err("lacks a saved step");
            }
            if matches!(step.action, Action::Release(_))
                && holder.number + 1 == lease.number
                && holder.attempt != lease.attempt
            {
                return Err("has another attempt after a release");
            }
        }
        let was_sent = |(name, value): (&String, &String)| {
            let mut sent = self.steps().filter(|(_, it)| it.outcome.may_have_written());
            name == value && sent.any(|(_, it)| it.action.checkpoint() == Some(name))
        };
        match lease.saved.iter().flatten().all(was_sent) {
            true => Ok(()),
            false => Err("has a step that no action saved"),
        }
    }

    fn check_leases(&self) -> Result<(), String> {
        let (mut checkpoints, mut has_asked) = (vec![None], false);
        for (place, lease) in self.leases.iter().enumerate() {
            let violation = |what| Err(format!("a lease {what}: {lease:?}"));
            if !checkpoints.contains(&lease.checkpoint.as_ref()) && !lease.is_orphan {
                return violation("lacks the last checkpoint");
            }
            if has_asked && !lease.has_input && !lease.is_orphan {
                return violation("lacks the answer to its question");
            }
            if !lease.is_orphan {
                self.check_claim(lease).or_else(violation)?;
            }
            let later = self.leases[place + 1..].iter().map(|it| it.span);
            let mut ends: Vec<Span> = later.chain(self.cancellations.iter().copied()).collect();
            for step in &lease.steps {
                let is_acknowledged = step.outcome.is_acknowledged();
                if is_acknowledged && ends.iter().any(|end| end.precedes(step.span)) {
                    return violation("has acted after its end");
                }
                if matches!(&step.outcome, Outcome::Rejected(it) if *it != ActRejection::LeaseLost)
                {
                    return violation("has a valid action that was rejected");
                }
                ends.extend((is_acknowledged && step.action.ends_lease()).then_some(step.span));
                match &step.action {
                    Action::Checkpoint(checkpoint) | Action::Release(Some(checkpoint))
                        if step.outcome.may_have_written() =>
                    {
                        checkpoints.retain(|_| !is_acknowledged);
                        checkpoints.push(Some(checkpoint));
                    }
                    Action::Ask | Action::Sleep => {
                        has_asked = is_acknowledged && step.action == Action::Ask;
                    }
                    _ => {}
                }
            }
        }
        Ok(())
    }
}

/// Returns the job of this agent that a message answers.
fn answered(message: &Message) -> Option<Uuid> {
    let is_of_agent = message.agent.as_deref() == Some(AGENT);
    message
        .reply_to
        .filter(|_| is_of_agent)
        .map(Uuid::from_bytes)
}

/// Returns whether a message is streaming, and whether it is interrupted.
fn stream_flags(message: &Message) -> (bool, bool) {
    let details = message.details.as_ref();
    details.map_or((false, false), |it| (it.is_streaming, it.is_interrupted))
}

fn is_acknowledged_before(step: &Step, read: Span) -> bool {
    step.outcome.is_acknowledged() && step.span.precedes(read)
}
