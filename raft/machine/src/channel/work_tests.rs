//! Leases, waits and the replies of jobs.

mod parts;
mod steps;
mod turns;

use accord_types::Order;
use proptest::prelude::*;

use super::client::Client;
use super::*;
use crate::directory::tasks::Fence;
use crate::testing::{Replicas, Rows, encode_part};
use crate::{Kind, OpResult, Operation, Pos, Response, SessionId, codec};

const ALL: PageLimit = PageLimit {
    items: usize::MAX,
    bytes: usize::MAX,
};
const JOB: [u8; 16] = [1; 16];
const QUESTION: [u8; 16] = [3; 16];
const LEASE_MS: u64 = 800;
const LOST: Result<Outcome, ActRejection> = Err(ActRejection::LeaseLost);

struct Channel {
    replicas: Replicas,
    next_command: u64,
    now_ms: u64,
    is_streamed: bool,
    /// `None` makes the claims of feature level 11.
    era: Option<u64>,
    published: Vec<Committed>,
    /// Every entry. The replicas keep only those that reads need.
    log: Vec<(u64, Bytes)>,
}

impl Channel {
    /// Returns a channel whose message 1 is the command of `JOB`.
    fn new(is_streamed: bool) -> Channel {
        let mut channel = Channel {
            replicas: Replicas::new(Kind::Channel),
            next_command: 1,
            now_ms: 1_000,
            is_streamed,
            era: None,
            published: Vec::new(),
            log: Vec::new(),
        };
        channel.call(JOB).unwrap();
        channel
    }

    fn run<O: Operation>(&mut self, command: Command<'_>) -> OpResult<O> {
        let session = SessionId {
            node: 1,
            sequence: 1,
        };
        let part = encode_part(session, self.next_command, &[command]).unwrap();
        self.next_command += 1;
        let batch = Batch::concat(self.now_ms, &[part]).unwrap();
        let applied = self.replicas.apply(&batch);
        self.log.push((self.replicas.applied(), batch));
        self.published.extend(applied.committed);
        match &applied.responses[0] {
            Response::Applied(result) => result.decode::<O>().unwrap(),
            other => panic!("{other:?}"),
        }
    }

    fn call(&mut self, id: [u8; 16]) -> OpResult<PostCall<'_>> {
        let call = AgentCall {
            agent: "bot",
            attempts_max: 8,
            is_external: true,
            fence: Fence::NONE,
        };
        let post = Post {
            id,
            ..post("ada", None)
        };
        self.run::<PostCall<'_>>(Command::AgentCall(PostCall { post, call }))
    }

    /// Takes the job's lease number `lease`, which counts from 1.
    fn claim_of(&mut self, job: [u8; 16], lease: u8) -> Result<(), JobRejection> {
        self.run::<ClaimLease>(Command::ClaimLease(ClaimLease {
            job,
            claims: u32::from(lease) - 1,
            lease: [lease; 16],
            terms: Terms {
                lease_ms: LEASE_MS,
                is_streamed: self.is_streamed,
                draft_bytes_max: 20,
                may_transact: false,
            },
            now_ms: self.now_ms,
            runner: None,
            input: None,
            fields: LeaseFields { era: self.era },
        }))
    }

    fn claim(&mut self, lease: u8) -> Result<(), JobRejection> {
        self.claim_of(JOB, lease)
    }

    fn act_on(
        &mut self,
        job: [u8; 16],
        lease: u8,
        action: Action<'_>,
        fields: ActFields<'_>,
    ) -> Result<Outcome, ActRejection> {
        let mut fingerprint = [lease; 16];
        fingerprint[0] = codec::encode(&action)[0];
        self.run::<Act<'_>>(Command::Act(Act {
            job,
            lease: [lease; 16],
            fingerprint,
            now_ms: self.now_ms,
            fields: Box::new(fields),
            is_runner: false,
            action: Box::new(action),
        }))
    }

    fn act(&mut self, lease: u8, action: Action<'_>) -> Result<Outcome, ActRejection> {
        self.act_on(JOB, lease, action, ActFields::default())
    }

    fn append(&mut self, lease: u8, index: u64, text: &str) -> Result<(), ActRejection> {
        self.act(lease, Action::Open(message("")))?;
        self.act(lease, Action::Append { index, text }).map(drop)
    }

    fn ask(&mut self, lease: u8) -> Result<Outcome, ActRejection> {
        let wait = Action::Wait {
            checkpoint: Some("secret"),
            until_ms: self.now_ms + WAIT_MS_MAX,
            question: Some(AgentMessage {
                id: QUESTION,
                ..message("may I?")
            }),
        };
        self.act(lease, wait)
    }

    fn say(&mut self, user: &str, reply_to: [u8; 16]) -> u64 {
        let posted = self.run::<Post<'_>>(Command::Post(post(user, Some(reply_to))));
        posted.unwrap().seq
    }

    fn job(&self) -> JobRow {
        job(self.replicas.rows(), &JOB).unwrap().unwrap().1
    }

    fn detail(&self) -> JobDetail {
        job_detail(self.replicas.rows(), 1, true).unwrap().unwrap()
    }

    fn history(&self) -> History<'_> {
        History::new(self.replicas.rows()).unwrap()
    }

    fn answers(&self) -> Vec<Message> {
        let mut all = self.history().page(0, Order::Ascending, ALL).unwrap();
        all.retain(|message| message.reply_to == Some(JOB));
        all
    }

    fn text(&self) -> String {
        let [answer] = self.answers().try_into().unwrap();
        answer.body.to_string()
    }

    /// Returns the rows and the whole log after erasure.
    fn erased(&self) -> Rows {
        let mut rows = self.replicas.rows().clone();
        rows.log = (1..=self.replicas.applied())
            .map(|index| (index, Bytes::new()))
            .collect();
        rows.log.extend(self.log.clone());
        let mut review = Review::default();
        review.add(1..=self.replicas.applied(), None);
        while !review.is_done() {
            let blanked = review.step(&rows).unwrap();
            rows.log.extend(blanked);
        }
        rows
    }

    fn has_job_texts(&self) -> bool {
        self.replicas
            .rows()
            .state
            .keys()
            .any(|key| matches!(key[0], 0x1d | 0x21 | 0x22))
    }
}

fn post(username: &str, reply_to: Option<[u8; 16]>) -> Post<'_> {
    Post {
        id: [9; 16],
        username,
        body: "hello",
        key: None,
        expected_head: None,
        reply_to,
    }
}

fn message(body: &str) -> AgentMessage<'_> {
    AgentMessage {
        id: [2; 16],
        agent: "bot",
        body,
        data: None,
        thread: None,
    }
}

fn complete<'a>(body: Option<&'a str>, data: Option<&'a str>) -> Action<'a> {
    Action::Complete {
        reply: AgentMessage {
            data,
            ..message(body.unwrap_or(""))
        },
        keeps_text: body.is_none(),
        transaction: None,
        usage: None,
    }
}

fn heartbeat(checkpoint: Option<&str>) -> Action<'_> {
    Action::Heartbeat {
        checkpoint,
        revision: 0,
    }
}

#[test]
fn golden() {
    let claim = Command::ClaimLease(ClaimLease {
        job: JOB,
        claims: 2,
        lease: [7; 16],
        terms: Terms {
            lease_ms: 3,
            is_streamed: true,
            draft_bytes_max: 4,
            may_transact: false,
        },
        now_ms: 5,
        runner: Some((6, 7)),
        input: None,
        fields: LeaseFields::default(),
    });
    let expected = [
        &[33][..],
        &JOB,
        &[2],
        &[7; 16],
        &[3, 1, 4, 0, 5, 1, 6, 7, 0],
    ];
    assert_eq!(codec::encode(&claim), expected.concat());
    let check = |action, expected: &[&[u8]]| {
        let act = Command::Act(Act {
            job: JOB,
            lease: [7; 16],
            fingerprint: [8; 16],
            now_ms: 5,
            fields: Box::default(),
            is_runner: true,
            action: Box::new(action),
        });
        let start = [&[34][..], &JOB, &[7; 16], &[8; 16], &[5, 1]].concat();
        assert_eq!(codec::encode(&act), [start, expected.concat()].concat());
    };
    let (said, until_ms, reason) = ([&[2; 16][..], b"\x03bot\x01b\0\0"].concat(), 9, "r");
    check(heartbeat(Some("c")), &[b"\0\x01\x01c\0"]);
    check(Action::Open(message("b")), &[&[1], &said]);
    check(
        Action::Append {
            index: 3,
            text: "t",
        },
        &[b"\x02\x03\x01t"],
    );
    let (checkpoint, question) = (None, Some(message("b")));
    check(
        Action::Wait {
            checkpoint,
            until_ms,
            question,
        },
        &[&[3, 0, 9, 1], &said],
    );
    check(complete(Some("b"), None), &[&[4], &said, &[0, 0, 0]]);
    check(Action::Retry { until_ms, reason }, &[b"\x05\x09\x01r"]);
    check(
        Action::Fail {
            notice: message("b"),
            reason,
        },
        &[&[6], &said, b"\x01r"],
    );
}

#[test]
fn a_lease_excludes_other_claims_until_it_expires() {
    let mut channel = Channel::new(true);
    assert_eq!([channel.claim(1), channel.claim(1)], [Ok(()), Ok(())]);
    let (job, attempt, term, node) = (JOB, 2, 99, 2);
    let by_leader = Command::Claim(Claim {
        job,
        attempt,
        term,
        node,
    });
    assert_eq!(
        channel.run::<Claim>(by_leader),
        Err(JobRejection::Superseded)
    );
    channel.now_ms += LEASE_MS - 1;
    channel.act(1, heartbeat(Some("step 1"))).unwrap();
    channel.now_ms += LEASE_MS - 1;
    assert_eq!(channel.claim(2), Err(JobRejection::Superseded));
    channel.now_ms += 1;
    assert_eq!(channel.act(1, heartbeat(Some("late"))), LOST);
    channel.claim(2).unwrap();
    assert_eq!(channel.act(1, complete(Some("late"), None)), LOST);
    let detail = channel.detail();
    assert_eq!(
        (detail.attempt, detail.checkpoint.as_deref()),
        (2, Some("step 1"))
    );
}

#[test]
fn a_delayed_action_fails_once_its_repeat_has_found_the_lease_expired() {
    let actions = [
        heartbeat(Some("delayed")),
        complete(Some("delayed"), None),
        Action::Retry {
            until_ms: 0,
            reason: "delayed",
        },
    ];
    for action in actions {
        let mut channel = Channel::new(false);
        channel.claim(1).unwrap();
        channel.now_ms += LEASE_MS;
        assert_eq!(channel.act(1, action.clone()), LOST);
        channel.now_ms -= LEASE_MS;
        assert_eq!(channel.act(1, action.clone()), LOST);
        channel.now_ms += LEASE_MS;
        channel.claim(2).unwrap();
        assert!(channel.act(2, action).is_ok());
    }
}

#[test]
fn a_new_attempt_restarts_the_answer_and_a_wait_does_not() {
    for (is_streamed, after_wait) in [(true, 0), (true, 1), (false, 0), (false, 1)] {
        let mut channel = Channel::new(is_streamed);
        channel.claim(1).unwrap();
        channel.append(1, 0, "wrong").unwrap();
        channel.now_ms += 2 * LEASE_MS;
        channel.claim(2).unwrap();
        assert_eq!(channel.append(1, 1, "!"), Err(ActRejection::LeaseLost));
        assert_eq!(
            channel.append(2, 1, "b"),
            Err(ActRejection::Skipped { expected: 0 })
        );
        channel.append(2, 0, "a").unwrap();
        channel.append(2, 0, "a").unwrap();
        assert_eq!(channel.append(2, 0, "x"), Err(ActRejection::IndexReused));
        channel.ask(2).unwrap();
        channel.say("ada", QUESTION);
        channel.claim(3).unwrap();
        channel.append(3, after_wait, "b").unwrap();
        channel.append(3, after_wait + 1, "c").unwrap();
        channel.append(3, after_wait, "b").unwrap();
        let draft = channel.detail().draft;
        let end = complete(Some(draft.as_str()).filter(|_| !is_streamed), Some("{}"));
        let ended = channel.act(3, end.clone());
        assert_eq!(channel.act(3, end), ended, "a repeat gets the first result");
        assert_eq!((channel.text().as_str(), channel.job().attempt), ("abc", 2));
        assert_eq!(channel.answers()[0].data().unwrap().as_str(), "{}");
        assert!(ended.is_ok() && !channel.has_job_texts());
    }
}

#[test]
fn a_delayed_heartbeat_restores_no_older_checkpoint() {
    let mut channel = Channel::new(true);
    for (lease, revisions, last) in [(1, [1, 3, 2], "3"), (2, [1, 2, 1], "2")] {
        channel.claim(lease).unwrap();
        for revision in revisions {
            let checkpoint = Some(&*revision.to_string().leak());
            channel
                .act(
                    lease,
                    Action::Heartbeat {
                        checkpoint,
                        revision,
                    },
                )
                .unwrap();
        }
        assert_eq!(channel.detail().checkpoint.as_deref(), Some(last));
        channel.now_ms += LEASE_MS;
    }
}

#[test]
fn a_draft_has_a_size_limit_and_a_reply_needs_content() {
    let mut channel = Channel::new(false);
    channel.claim(1).unwrap();
    assert_eq!(
        channel.append(1, 0, &"x".repeat(21)),
        Err(ActRejection::TooLarge)
    );
    assert_eq!(
        channel.act(1, complete(None, None)),
        Err(ActRejection::Empty)
    );
    assert_eq!(
        (channel.answers().len(), channel.job().stage),
        (0, Stage::Leased)
    );
}

#[test]
fn only_the_askers_first_reply_ends_a_wait() {
    let mut channel = Channel::new(true);
    channel.claim(1).unwrap();
    let waiting = channel.ask(1);
    channel.say("bob", QUESTION);
    channel.say("ada", [8; 16]);
    assert_eq!(channel.claim(2), Err(JobRejection::Superseded));
    let summary = channel.replicas.agenda_summary();
    assert_eq!(
        (summary.due_ms, summary.jobs_due_ms),
        (Some(1_000 + WAIT_MS_MAX), None)
    );
    let first = channel.say("ada", QUESTION);
    channel.say("ada", QUESTION);
    channel.claim(2).unwrap();
    assert_eq!(channel.detail().work.input, Some(first));
    assert_eq!(channel.ask(1), waiting, "a late repeat asks nothing");
    assert_eq!(channel.job().stage, Stage::Leased);
}

#[test]
fn paused_jobs_have_a_limit_of_their_own() {
    let call = AgentCall {
        agent: "bot",
        attempts_max: 8,
        is_external: true,
        fence: Fence::NONE,
    };
    let (lease, now_ms, terms) = (
        [1; 16],
        0,
        Terms {
            lease_ms: 1,
            ..Terms::default()
        },
    );
    let commands = (0..=JOBS_PAUSED_MAX as u128).flat_map(|number| {
        let job = number.to_be_bytes();
        let post = Post {
            id: job,
            ..post("ada", None)
        };
        let action = Box::new(Action::Wait {
            checkpoint: None,
            until_ms: u64::MAX,
            question: None,
        });
        [
            Command::AgentCall(PostCall { post, call }),
            Command::ClaimLease(ClaimLease {
                job,
                claims: 0,
                lease,
                terms,
                now_ms,
                runner: None,
                input: None,
                fields: LeaseFields::default(),
            }),
            Command::Act(Act {
                job,
                lease,
                fingerprint: lease,
                now_ms,
                fields: Box::default(),
                is_runner: false,
                action,
            }),
        ]
    });
    let session = SessionId {
        node: 1,
        sequence: 1,
    };
    let part = encode_part(session, 1, &commands.collect::<Vec<_>>()).unwrap();
    let mut replicas = Replicas::new(Kind::Channel);
    let responses = replicas
        .apply(&Batch::concat(1_000, &[part]).unwrap())
        .responses;
    let waited = Response::of::<Act<'_>>(&Ok(Outcome::Waiting {
        until_ms: u64::MAX,
        question: None,
    }));
    assert_eq!(
        responses.iter().filter(|it| **it == waited).count(),
        JOBS_PAUSED_MAX
    );
    let refused = Response::of::<Act<'_>>(&Err(ActRejection::TooManyWaiting));
    assert_eq!(responses.last(), Some(&refused));
    replicas.join();
    replicas.catch_up();
}

#[test]
fn cancelling_stopping_and_deleting_end_both_the_job_and_its_reply() {
    let (seq, author) = (2, None);
    let endings = [
        (Command::Cancel(Cancel { job: JOB }), "so far"),
        (Command::Stop(Stop { seq, author }), "so far"),
        (Command::Delete(Delete { seq, author }), ""),
    ];
    for (ending, text) in endings {
        let mut channel = Channel::new(true);
        channel.claim(1).unwrap();
        channel.act(1, heartbeat(Some("secret"))).unwrap();
        channel.append(1, 0, "so far").unwrap();
        let (index, is_end) = (1, false);
        let by_user = Append {
            seq,
            author: "bot",
            index,
            text: "!",
            fields: AppendFields::default(),
            is_end,
        };
        let refused = channel.run::<Append<'_>>(Command::Append(by_user));
        assert_eq!(refused, Err(ChangeRejection::NotAuthor));
        match ending {
            Command::Cancel(_) => channel.run::<Cancel>(ending).unwrap(),
            _ => drop(channel.run::<Stop<'_>>(ending).unwrap()),
        }
        assert!(matches!(channel.job().stage, Stage::Cancelled { .. }));
        assert_eq!(channel.text(), text);
        assert!(!channel.answers()[0].details.as_ref().unwrap().is_streaming);
        assert_eq!(channel.act(1, complete(Some("late"), None)), LOST);
        assert!(!channel.has_job_texts());
    }
}

#[test]
fn a_paused_job_that_loses_its_command_is_due_without_its_checkpoint() {
    for is_trimmed in [true, false] {
        let mut channel = Channel::new(true);
        channel.claim(1).unwrap();
        channel.append(1, 0, "so far").unwrap();
        let trim = || Command::CheckedTrim(Checked(Trim { through: 3 }));
        assert_eq!(channel.run::<Trim>(trim()).unwrap().oldest, 1);
        channel.ask(1).unwrap();
        let delete = Command::Delete(Delete {
            seq: 1,
            author: None,
        });
        match is_trimmed {
            true => assert_eq!(channel.run::<Trim>(trim()).unwrap().oldest, 4),
            false => drop(channel.run::<Delete<'_>>(delete).unwrap()),
        }
        assert!(channel.detail().work.is_orphan && !channel.has_job_texts());
        channel.claim(2).unwrap();
        let (notice, reason) = (message("No answer"), "gone");
        channel.act(2, Action::Fail { notice, reason }).unwrap();
        assert_eq!(channel.text(), "No answer");
    }
}

#[derive(Debug, Clone, Copy)]
enum Step {
    Append,
    Restart,
    Wait,
}

proptest! {
    /// Each attempt writes its own letter, and the last attempt writes `z`.
    #[test]
    fn replays_converge_and_erasure_keeps_only_the_last_attempt(
        steps in prop::collection::vec(prop_oneof![4 => Just(Step::Append), 1 => Just(Step::Restart), 1 => Just(Step::Wait)], 0..20),
        replacement in prop::option::of(Just("zzzz-whole")),
        data in prop::option::of(Just("{}")),
        is_ended: bool,
    ) {
        let mut channel = Channel::new(true);
        let (mut lease, mut index, mut expected) = (1, 0, String::new());
        channel.claim(lease).unwrap();
        for (at, step) in steps.iter().chain([&Step::Append]).enumerate() {
            let is_last = !steps.iter().skip(at).any(|it| matches!(it, Step::Restart));
            match step {
                Step::Append => {
                    let text = if is_last { "z" } else { "q" }.repeat(200);
                    channel.append(lease, index, &text).unwrap();
                    index += 1;
                    expected += &text;
                    continue;
                }
                Step::Restart => {
                    channel.now_ms += 2 * LEASE_MS;
                    expected.clear();
                }
                Step::Wait => {
                    channel.ask(lease).unwrap();
                    channel.say("ada", QUESTION);
                }
            }
            (lease, index) = (lease + 1, 0);
            channel.claim(lease).unwrap();
        }
        if is_ended {
            channel.act(lease, complete(replacement, data)).unwrap();
        }
        let replaced = replacement.filter(|_| is_ended);
        prop_assert_eq!(channel.text(), replaced.unwrap_or(&expected));

        let rows = channel.erased();
        let holds = |text: &[u8]| rows.log.values().any(|entry| entry.windows(text.len()).any(|it| it == text));
        prop_assert!(!holds(b"qqqq") && !holds(b"secret"));
        let is_edited = is_ended && (replacement.is_some() || data.is_some());
        prop_assert_eq!(holds(b"zzzz"), !is_edited);

        let history = History::new(&rows).unwrap();
        let fresh = history.page(0, Order::Ascending, ALL).unwrap();
        for live in 0..=channel.published.len() {
            let (mut client, mut after) = (Client::new("ada"), Pos::default());
            for page in &channel.published[..live] {
                client.apply(page);
                after = page.through;
            }
            client.apply(&history.replay(after, None, ALL).unwrap());
            let form = |it: &Message| (it.body.clone(), it.data().cloned(), it.details.as_ref().is_some_and(|it| it.is_streaming));
            prop_assert!(client.messages.values().map(form).eq(fresh.iter().map(form)));
        }
    }
}

#[test]
fn a_job_has_the_fence_of_its_call_or_of_its_scheduled_message() {
    let mut channel = Channel::new(false);
    let call = |next_task| AgentCall {
        agent: "b",
        attempts_max: 8,
        fence: Fence { next_task },
        is_external: true,
    };
    let with_id = |id| Post {
        id,
        ..post("ada", None)
    };
    let (id, other) = ([0xff; 16], [2; 16]);
    let called = Command::AgentCall(PostCall {
        post: with_id(other),
        call: call(6),
    });
    assert!(codec::encode(&called).ends_with(&[1, b'b', 8, 0xff, 12, 1, 6, 1]));
    channel.run::<PostCall<'_>>(called).unwrap();
    let scheduled = Command::Schedule(Schedule {
        post: with_id(id),
        due_ms: 5,
        fence: Fence { next_task: 7 },
        call: Some(Box::new(call(0))),
    });
    assert!(codec::encode(&scheduled).ends_with(&[5, 0xff, 12, 1, 7, 1, 1, b'b', 8, 1]));
    channel.run::<Schedule<'_>>(scheduled).unwrap();
    let delivery = Command::Deliver(Deliver {
        id,
        username: "ada",
        body: "/b",
        reply_to: None,
    });
    channel.run::<Deliver<'_>>(delivery).unwrap();
    let all = jobs(channel.replicas.rows(), 0, 9).unwrap();
    let fences = all.iter().map(|(_, row)| row.fence.next_task);
    assert_eq!(Vec::from_iter(fences), [0, 6, 7]);
}

#[test]
fn a_job_has_the_era_of_its_newest_lease() {
    let mut channel = Channel::new(false);
    let claim = Command::ClaimLease(ClaimLease {
        job: JOB,
        claims: 0,
        lease: [0xff; 16],
        terms: Terms::default(),
        fields: LeaseFields { era: Some(9) },
        now_ms: 5,
        runner: None,
        input: None,
    });
    assert!(codec::encode(&claim).ends_with(&[0xff, 12, 1, 1, 9, 5, 0, 0]));
    channel.run::<ClaimLease>(claim).unwrap();
    assert_eq!(channel.detail().work.fields.era, Some(9));
    channel.claim(2).unwrap();
    assert_eq!(channel.detail().work.fields.era, None);
}
