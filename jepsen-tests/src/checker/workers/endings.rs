//! P43: every job ends as its requests say, with one answer. A cancelled job has none, or an interrupted one.

use std::collections::{BTreeMap, BTreeSet};

use super::answers::{answered, is_notice, texts};
use super::{Checker, Work, oldest};
use crate::checker::Property;
use crate::history::Nanos;
use crate::history::changes::Message;
use crate::history::workers::{Action, Entry, Final, InterventionKind, Job, JobState, Outcome};

/// One job in a final read.
struct Ended<'a> {
    work: &'a Work<'a>,
    /// None if the channel has forgotten the job.
    job: Option<&'a Job>,
    answer: Option<&'a Message>,
    /// Whether retention may have removed the answer.
    may_be_trimmed: bool,
}

pub(super) fn check(checker: &mut Checker<'_, '_>) {
    let mut found = Vec::new();
    for entry in &checker.history.workers {
        let Entry::Final(read) = entry else { continue };
        let first = checker.finals[read.channel.as_str()];
        let mut violations = check_channel(checker, first, read);
        violations.extend(repeats(&read.messages));
        let source = format!("channel {} on node {}", read.channel, read.node);
        found.extend(violations.iter().map(|what| format!("in {source}, {what}")));
    }
    for restore in &checker.history.restores {
        let channels = restore.result.iter().flat_map(|it| it.channels.values());
        let violations = channels.flat_map(|channel| repeats(&channel.messages));
        found
            .extend(violations.map(|what| format!("in the restore of {}, {what}", restore.source)));
    }
    checker.add_all(found.into_iter().map(|it| (Property::P43, 0, it)).collect());
}

/// Finds second answers to a job, and second copies of a question.
fn repeats(messages: &[Message]) -> Vec<String> {
    let mut seen = BTreeSet::new();
    let of_agents = messages.iter().filter(|message| message.agent.is_some());
    let repeated = of_agents.filter(|it| !seen.insert(answered(it).unwrap_or(&it.message)));
    repeated
        .map(|message| format!("the agent has posted twice: {message:?}"))
        .collect()
}

/// Checks the jobs in a channel's first final read, and compares the other reads with it.
fn check_channel(checker: &Checker<'_, '_>, first: &Final, read: &Final) -> Vec<String> {
    if read.node != first.node {
        let is_equal = (&read.messages, &read.jobs) == (&first.messages, &first.jobs);
        let what = format!("the messages or jobs differ from node {}", first.node);
        return Vec::from_iter((!is_equal).then_some(what));
    }
    let jobs: BTreeMap<&str, &Job> = read.jobs.iter().map(|it| (it.id.as_str(), it)).collect();
    let answers = read.messages.iter();
    let answers: BTreeMap<_, _> = answers.filter_map(|it| Some((answered(it)?, it))).collect();
    let mut violations = Vec::new();
    for (id, work) in &checker.jobs {
        let Some(command) = work.command.filter(|it| it.channel == read.channel) else {
            continue;
        };
        let job = jobs.get(id).copied();
        let reply_seq = job.and_then(|job| job.reply_seq);
        let ended = Ended {
            work,
            job,
            answer: answers.get(id).copied(),
            may_be_trimmed: reply_seq.unwrap_or(command.seq) < oldest(read),
        };
        if let Err(what) = ended.check(checker) {
            let answer = ended.answer;
            violations.push(format!("job {id} {what}: {job:?} with {answer:?}"));
        }
    }
    violations
}

impl Ended<'_> {
    fn check(&self, checker: &Checker<'_, '_>) -> Result<(), &'static str> {
        let Some(state) = self.state() else {
            return Ok(());
        };
        require(state.has_ended(), "has not ended")?;
        self.check_acknowledged(state)?;
        let mut cancellations = self.work.cancellations();
        require(
            checker.has_clock_fault()
                || cancellations.all(|it| it.kind != InterventionKind::CancelStranded),
            "had a deadline in the far future",
        )?;
        if let Some(answer) = self.answer {
            require(!answer.streaming, "has an answer that is still streaming")?;
            require(
                answer.interrupted == (state == JobState::Cancelled),
                "has an answer whose interruption does not match its state",
            )?;
            require(
                self.job.is_none_or(|job| job.reply_seq == Some(answer.seq)),
                "names another message as its reply",
            )?;
        }
        match (state, self.answer) {
            (JobState::Cancelled, _) => self.check_cancelled(),
            (_, None) => require(self.may_be_trimmed, "has no answer"),
            (JobState::Done, Some(answer)) => self.check_done(answer),
            (_, Some(answer)) => {
                require(is_notice(&answer.message), "has no failure notice")?;
                require(self.may_fail(checker), "has failed without a cause")
            }
        }
    }

    /// Returns the job's state, or the one that its answer implies. Returns none if neither is left.
    fn state(&self) -> Option<JobState> {
        Some(match (self.job, self.answer) {
            (Some(job), _) => job.state,
            (None, None) if self.may_be_trimmed => return None,
            (None, Some(answer)) if answer.streaming => JobState::Running,
            (None, Some(answer)) if is_notice(&answer.message) => JobState::Failed,
            (None, Some(answer)) if !answer.interrupted => JobState::Done,
            (None, _) => JobState::Cancelled,
        })
    }

    /// Checks the acknowledged requests that ended the job.
    fn check_acknowledged(&self, state: JobState) -> Result<(), &'static str> {
        require(
            self.work.cancelled_at().is_none() || state == JobState::Cancelled,
            "has lost its cancellation",
        )?;
        for (_, step) in self.work.steps() {
            let (expected, seq) = match (&step.action, step.outcome) {
                (Action::Complete { .. }, Outcome::Ok(seq)) => (JobState::Done, seq),
                (Action::Fail { retry: false }, Outcome::Ok(seq)) => (JobState::Failed, seq),
                _ => continue,
            };
            require(
                state == expected && self.answer.is_none_or(|answer| Some(answer.seq) == seq),
                "has lost its acknowledged end",
            )?;
        }
        Ok(())
    }

    fn check_done(&self, answer: &Message) -> Result<(), &'static str> {
        let texts = texts(self.work, Nanos::MAX);
        let is_explained = self.work.steps().any(|(lease, step)| {
            let Action::Complete { message } = &step.action else {
                return false;
            };
            let appended = texts.get(&lease.attempt).map(|text| &text.possible);
            step.outcome.may_have_applied()
                && message.as_ref().or(appended) == Some(&answer.message)
        });
        require(is_explained, "has an answer that no worker completed")
    }

    fn check_cancelled(&self) -> Result<(), &'static str> {
        require(
            self.work.cancellations().next().is_some(),
            "has no answer, or was cancelled without a request",
        )?;
        let texts = texts(self.work, Nanos::MAX);
        let last_written = texts.iter().rfind(|(_, text)| text.acknowledged_bytes > 0);
        match (last_written, self.answer) {
            (None, _) => Ok(()),
            (Some(_), None) => require(self.may_be_trimmed, "has lost its interrupted answer"),
            (Some((attempt, _)), Some(answer)) => require(
                !is_notice(&answer.message)
                    && (!answer.message.is_empty()
                        || self.job.is_none_or(|job| job.attempt > *attempt)),
                "has lost the text of its last attempt",
            ),
        }
    }

    fn may_fail(&self, checker: &Checker<'_, '_>) -> bool {
        let mut steps = self.work.steps();
        steps.any(|(_, it)| {
            it.action == Action::Fail { retry: false } && it.outcome.may_have_applied()
        }) || self.job.is_none_or(|job| job.attempt >= job.attempts_max)
            || checker.may_lack_command(self.work)
    }
}

fn require(holds: bool, otherwise: &'static str) -> Result<(), &'static str> {
    holds.then_some(()).ok_or(otherwise)
}
