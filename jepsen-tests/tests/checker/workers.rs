//! P43 to P47: a correct history of the `workers` workload, and one change to it for each anomaly.

use accord_jepsen::checker::Property::{P43, P44, P45, P46, P47};
use accord_jepsen::checker::{Property, check};
use accord_jepsen::history::backups::{Contents, Gaps, Restore, Source};
use accord_jepsen::history::changes::{Change, Message, Pos};
use accord_jepsen::history::workers::{
    Action, Command, Entry, Final, Intervention, InterventionKind, Job, JobState, Lease, Outcome,
    RestoredLease, Step, answer_to,
};
use accord_jepsen::history::{History, jsonl};

const JOB: &str = "job";
const CHANNEL: &str = "channel";
const ANSWER_SEQ: u64 = 2;
const SECOND: u64 = 1_000_000_000;
const OK: Outcome = Outcome::Ok(None);

/// One job. Its first attempt stalls. Its second asks a question, and completes under a third lease.
struct Run {
    leases: [Lease; 3],
    interventions: Vec<Intervention>,
    job: Job,
    answers: Vec<Message>,
    /// The text of the answer in a read at 12 s.
    read: &'static str,
    /// The follower's copy of the first answer, if it differs.
    followed: Option<&'static str>,
    old_lease: RestoredLease,
}

/// A description, a change to the correct run, and the properties that it violates.
type Case = (&'static str, fn(&mut Run), &'static [Property]);

const CASES: &[Case] = &[
    (
        "a second answer",
        |run| run.answers.insert(0, answer("[c][d]")),
        &[P43],
    ),
    ("no answer", |run| run.answers.clear(), &[P43]),
    ("no end", |run| run.job.state = JobState::Waiting, &[P43]),
    (
        "an open stream",
        |run| run.answers[0].streaming = true,
        &[P43],
    ),
    ("a lost completion", fail, &[P43]),
    (
        "a failure without a cause",
        |run| {
            fail(run);
            run.leases[2].steps.pop();
        },
        &[P43],
    ),
    (
        "a failure after the last attempt",
        |run| {
            fail(run);
            run.leases[2].steps.pop();
            run.job.attempts_max = 2;
        },
        &[],
    ),
    ("a cancellation", cancel, &[]),
    (
        "a cancellation without a request",
        |run| {
            cancel(run);
            run.interventions.pop();
        },
        &[P43],
    ),
    (
        "a cancellation that loses the text",
        |run| {
            cancel(run);
            run.answers[0].message.clear();
        },
        &[P43],
    ),
    (
        "a cancellation that keeps an old attempt",
        |run| {
            cancel(run);
            run.answers[0].message = "[a]".to_owned();
        },
        &[P44],
    ),
    (
        "a lost append",
        |run| run.answers[0].message = "[c]".to_owned(),
        &[P43, P44],
    ),
    ("two attempts in a read", |run| run.read = "[a][c]", &[P44]),
    (
        "a refused append in a read",
        |run| run.read = "[c][b]",
        &[P44],
    ),
    ("an old attempt in a read", |run| run.read = "[a]", &[P44]),
    (
        "two attempts on a socket",
        |run| run.followed = Some("[a][c][d]"),
        &[P44, P47],
    ),
    (
        "a follower that misses an append",
        |run| run.followed = Some("[c]"),
        &[P47],
    ),
    (
        "an accepted stale append",
        |run| run.leases[0].steps[2].outcome = OK,
        &[P45],
    ),
    (
        "a lease that ends early",
        |run| run.leases[0].length_ms = 60_000,
        &[P45],
    ),
    (
        "two leases without a wait",
        |run| {
            run.leases[1].steps.pop();
            run.leases[2].input = None;
        },
        &[P45],
    ),
    (
        "a lease after a restore",
        |run| run.old_lease.is_accepted = true,
        &[P45],
    ),
    (
        "a job that a restore leaves leased",
        |run| run.old_lease.is_job_claimed = false,
        &[P45],
    ),
    (
        "a lost checkpoint",
        |run| run.leases[1].checkpoint = None,
        &[P46],
    ),
    ("a lost input", |run| run.leases[2].input = None, &[P46]),
    (
        "an outdated command",
        |run| run.leases[2].command = "/work old".to_owned(),
        &[P46],
    ),
];

#[test]
fn a_correct_history_passes_and_can_be_saved() {
    let history = correct().history();
    let report = check(&history);
    assert_eq!(report.anomalies, []);
    assert!(report.unchecked.iter().all(|(it, _)| *it < P43));
    let mut bytes = Vec::new();
    jsonl::write(&history, &mut bytes).unwrap();
    assert_eq!(jsonl::read(&bytes[..]).unwrap(), history);
}

#[test]
fn a_history_without_its_final_reads_is_unchecked() {
    let mut history = correct().history();
    history.workers.pop();
    assert!(check(&history).unchecked.iter().any(|(it, _)| *it == P43));
}

#[test]
fn each_anomaly_violates_exactly_its_properties() {
    for (name, change, expected) in CASES {
        let mut run = correct();
        change(&mut run);
        let report = check(&run.history());
        let broken: Vec<Property> = report.counts.into_keys().collect();
        assert_eq!(broken, *expected, "{name}: {:#?}", report.anomalies);
    }
}

fn correct() -> Run {
    let append = |index, text: &str| Action::Append {
        index,
        text: text.to_owned(),
    };
    let heartbeat = Action::Heartbeat {
        checkpoint: "saved".to_owned(),
    };
    let wait = Action::Wait {
        checkpoint: None,
        until: None,
        question: Some("why".to_owned()),
    };
    let complete = Action::Complete { message: None };
    let stalling = [
        (2, append(0, "[a]"), OK),
        (3, heartbeat, OK),
        (11, append(1, "[b]"), Outcome::Fail),
    ];
    let completing = [
        (21, append(0, "[d]"), OK),
        (22, complete, Outcome::Ok(Some(ANSWER_SEQ))),
    ];
    let mut leases = [
        lease(1, 1, &stalling),
        lease(9, 2, &[(10, append(0, "[c]"), OK), (13, wait, OK)]),
        lease(20, 2, &completing),
    ];
    leases[0].checkpoint = None;
    leases[2].input = Some(answer_to("why"));
    leases[2].command = "/work new".to_owned();
    let edit = InterventionKind::Edit("/work new".to_owned());
    Run {
        leases,
        interventions: vec![intervention(15, edit)],
        job: Job {
            id: JOB.to_owned(),
            state: JobState::Done,
            attempt: 2,
            attempts_max: 8,
            reply_seq: Some(ANSWER_SEQ),
            ..Job::default()
        },
        answers: vec![answer("[c][d]")],
        read: "[c]",
        followed: None,
        old_lease: RestoredLease {
            is_accepted: false,
            is_job_claimed: true,
        },
    }
}

fn fail(run: &mut Run) {
    run.job.state = JobState::Failed;
    run.answers[0].message = "The agent has failed.".to_owned();
}

fn cancel(run: &mut Run) {
    run.leases[2].steps.pop();
    run.job.state = JobState::Cancelled;
    run.answers[0].interrupted = true;
    let cancellation = intervention(22, InterventionKind::Cancel);
    run.interventions.push(cancellation);
}

fn lease(second: u64, attempt: u32, steps: &[(u64, Action, Outcome)]) -> Lease {
    let step = |(second, action, outcome): &(u64, Action, Outcome)| Step {
        action: action.clone(),
        invoked: second * SECOND,
        returned: second * SECOND + 1,
        outcome: *outcome,
    };
    Lease {
        number: second,
        job: JOB.to_owned(),
        attempt,
        length_ms: 4_000,
        invoked: second * SECOND,
        returned: second * SECOND + 1,
        command: "/work old".to_owned(),
        checkpoint: Some("saved".to_owned()),
        input: None,
        steps: steps.iter().map(step).collect(),
    }
}

fn intervention(second: u64, kind: InterventionKind) -> Intervention {
    Intervention {
        job: JOB.to_owned(),
        kind,
        invoked: second * SECOND,
        returned: second * SECOND + 1,
        outcome: OK,
    }
}

fn answer(text: &str) -> Message {
    Message {
        message: text.to_owned(),
        agent: Some("work".to_owned()),
        reply_to: Some(JOB.to_owned()),
        ..Message::default()
    }
}

impl Run {
    fn history(self) -> History {
        let mut messages = [vec![Message::default()], self.answers].concat();
        for (message, seq) in messages.iter_mut().zip(1..) {
            message.seq = seq;
        }
        let mut followed = messages.clone();
        if let Some(text) = self.followed {
            followed[1].message = text.to_owned();
        }
        let mut workers = vec![
            Entry::Command(Command {
                channel: CHANNEL.to_owned(),
                job: JOB.to_owned(),
                seq: 1,
                text: "/work old".to_owned(),
            }),
            Entry::Read {
                invoked: 12 * SECOND,
                messages: vec![answer(self.read)],
            },
        ];
        workers.extend(self.leases.map(Entry::Lease));
        workers.extend(self.interventions.into_iter().map(Entry::Intervention));
        workers.extend(followed.into_iter().map(|message| Entry::Frame {
            channel: CHANNEL.to_owned(),
            at: 0,
            pos: Pos::of_message(message.seq),
            change: Change::Message(Box::new(message)),
        }));
        workers.push(Entry::Final(Final {
            channel: CHANNEL.to_owned(),
            node: 1,
            messages,
            jobs: vec![self.job],
        }));
        let restore = Restore {
            gaps: Gaps::default(),
            source: Source::Backup(1),
            nodes: 1,
            result: Ok(Contents {
                old_lease: Some(self.old_lease),
                ..Contents::default()
            }),
        };
        History {
            workers,
            restores: vec![restore],
            ..History::default()
        }
    }
}
