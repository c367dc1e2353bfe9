//! The agenda against a simple model, and at its bounds.

use std::collections::BTreeMap;

use bytes::Bytes;
use proptest::prelude::*;

use super::*;
use crate::batch::Batch;
use crate::channel::ops::*;
use crate::channel::{Committed, index_from, messages_of};
use crate::directory::tasks::Fence;
use crate::expect;
use crate::testing::Replicas;
use crate::{Kind, Response, SessionId, encode_part};

const SESSION: SessionId = SessionId {
    node: 1,
    sequence: 1,
};
const CALL: AgentCall<'_> = AgentCall {
    agent: "ask",
    attempts_max: 3,
    is_external: false,
    fence: Fence::NONE,
};

/// A channel to which one session sends commands, with all that was committed.
struct Sender {
    replicas: Replicas,
    sent: u64,
    log: BTreeMap<u64, Bytes>,
    published: Vec<Committed>,
    cancelled: Vec<[u8; 16]>,
}

impl Sender {
    fn new() -> Self {
        Self {
            replicas: Replicas::new(Kind::Channel),
            sent: 0,
            log: BTreeMap::new(),
            published: Vec::new(),
            cancelled: Vec::new(),
        }
    }

    fn send(&mut self, now_ms: u64, commands: &[Command<'_>]) -> Vec<Response> {
        let part = encode_part(SESSION, self.sent + 1, commands).unwrap();
        self.sent += commands.len() as u64;
        let payload = Batch::concat(now_ms, &[part]).unwrap();
        let applied = self.replicas.apply(&payload);
        self.log.insert(self.replicas.applied(), payload);
        self.published.extend(applied.committed);
        self.cancelled.extend(applied.cancelled);
        applied.responses
    }

    fn one(&mut self, now_ms: u64, command: Command<'_>) -> Response {
        self.send(now_ms, &[command]).pop().unwrap()
    }

    fn jobs(&self) -> Vec<(u64, JobRow)> {
        jobs(self.replicas.rows(), 0, usize::MAX).unwrap()
    }

    fn scheduled(&self) -> Vec<([u8; 16], ScheduledRow)> {
        scheduled_after(self.replicas.rows(), None, usize::MAX).unwrap()
    }

    /// Everything that was committed is found again from the rows and the log.
    fn check_history(&self) {
        let rows = index_from(self.replicas.rows(), crate::Pos::of(1), usize::MAX).unwrap();
        let found: Vec<_> = rows
            .iter()
            .map(|(first, row)| messages_of(*first, row, &self.log[&row.log_index]).unwrap())
            .collect();
        let published = self.published.iter().map(|batch| batch.messages.clone());
        assert_eq!(found, published.collect::<Vec<_>>());
    }
}

fn post(id: u8, key: Option<&str>) -> Post<'_> {
    Post {
        id: [id; 16],
        username: "ada",
        body: "/ask why",
        key,
        expected_head: None,
        reply_to: None,
    }
}

fn claim(id: u8, attempt: u32, term: u64) -> Command<'static> {
    Command::Claim(Claim {
        job: [id; 16],
        attempt,
        term,
        node: 1,
    })
}

fn reply(id: u8, attempt: u32) -> Reply<'static> {
    Reply {
        job: [id; 16],
        attempt,
        id: [100; 16],
        agent: "ask",
        body: "because",
    }
}

fn schedule(id: u8, due_ms: u64, key: Option<&str>, call: bool) -> Command<'_> {
    Command::Schedule(Schedule {
        post: post(id, key),
        due_ms,
        call: call.then(|| Box::new(CALL)),
        fence: Fence::NONE,
    })
}

fn deliver(id: u8) -> Command<'static> {
    Command::Deliver(Deliver {
        id: [id; 16],
        username: "ada",
        body: "/ask why",
        reply_to: None,
    })
}

fn posted(seq: u64, timestamp_ms: u64, id: u8) -> Response {
    expect::posted(Posted {
        seq,
        timestamp_ms,
        id: [id; 16],
        repeated: false,
    })
}

#[test]
fn a_command_is_answered_once() {
    let mut sender = Sender::new();
    assert_eq!(
        sender.one(
            5,
            Command::AgentCall(PostCall {
                post: post(1, None),
                call: CALL
            })
        ),
        posted(1, 5, 1)
    );
    let [(1, job)] = &sender.jobs()[..] else {
        panic!("one job: {:?}", sender.jobs());
    };
    assert_eq!((job.stage, job.due_ms, job.attempt), (Stage::Pending, 0, 0));

    assert_eq!(
        sender.one(6, Command::Reply(reply(1, 1))),
        expect::superseded()
    );
    assert_eq!(
        sender.one(6, claim(1, 2, 7)),
        expect::superseded(),
        "not the next"
    );
    assert_eq!(sender.one(6, claim(1, 1, 7)), expect::done());
    assert_eq!(
        sender.one(6, claim(1, 2, 7)),
        expect::superseded(),
        "it runs"
    );
    assert_eq!(
        sender.one(7, claim(1, 2, 8)),
        expect::done(),
        "a later term"
    );
    let late = sender.one(8, Command::Reply(reply(1, 1)));
    assert_eq!(late, expect::superseded(), "the deposed one is late");
    let stranger = Reply {
        agent: "other",
        ..reply(1, 2)
    };
    assert_eq!(
        sender.one(8, Command::Reply(stranger)),
        expect::superseded()
    );

    let both = [Command::Reply(reply(1, 2)), Command::Reply(reply(1, 2))];
    let responses = sender.send(9, &both);
    assert_eq!(responses, [posted(2, 9, 100), expect::superseded()]);
    let message = &sender.published[1].messages[0];
    assert_eq!(message.username, "ask");
    assert_eq!(message.agent.as_deref(), Some("ask"));
    assert_eq!(message.reply_to, Some([1; 16]));
    let ended = Stage::Done {
        reply: 2,
        ended_ms: 9,
    };
    assert_eq!(sender.jobs()[0].1.stage, ended);
    assert_eq!(sender.one(10, claim(1, 3, 9)), expect::superseded());
    let cancel = Command::Cancel(Cancel { job: [1; 16] });
    assert_eq!(sender.one(10, cancel), expect::superseded());
    assert_eq!(sender.one(10, claim(2, 1, 9)), expect::not_found());
    sender.check_history();
}

#[test]
fn a_job_waits_fails_or_is_cancelled() {
    let mut sender = Sender::new();
    let calls = [1, 2].map(|id| {
        Command::AgentCall(PostCall {
            post: post(id, None),
            call: CALL,
        })
    });
    sender.send(5, &calls);
    sender.one(5, claim(1, 1, 1));
    let retry = |attempt| {
        Command::Retry(Retry {
            job: [1; 16],
            attempt,
            until_ms: 50,
            reason: "it was busy",
        })
    };
    assert_eq!(sender.one(6, retry(2)), expect::superseded());
    assert_eq!(sender.one(6, retry(1)), expect::done());
    assert_eq!(sender.one(6, retry(1)), expect::superseded());
    let (_, waiting) = &sender.jobs()[0];
    assert_eq!((waiting.stage, waiting.due_ms), (Stage::Waiting, 50));
    assert_eq!(waiting.last_error.as_deref(), Some("it was busy"));

    sender.one(7, claim(1, 2, 1));
    let fail = Command::Fail(Fail {
        reply: reply(1, 2),
        reason: "it was rude",
    });
    assert_eq!(sender.one(8, fail), posted(3, 8, 100));
    assert_eq!(
        sender.jobs()[0].1.last_error.as_deref(),
        Some("it was rude")
    );

    let cancel = Command::Cancel(Cancel { job: [2; 16] });
    for _ in 0..2 {
        assert_eq!(
            sender.one(9, cancel.clone()),
            expect::done(),
            "twice is once"
        );
    }
    assert_eq!(sender.cancelled, [[2; 16]]);
    assert_eq!(sender.one(9, claim(2, 1, 1)), expect::superseded());
    sender.check_history();
}

#[test]
fn a_scheduled_message_comes_once_and_not_before_its_time() {
    let mut sender = Sender::new();
    let down = |repeated| {
        expect::scheduled(Scheduled {
            id: [1; 16],
            due_ms: 50,
            repeated,
        })
    };
    assert_eq!(sender.one(5, schedule(1, 50, Some("k"), true)), down(false));
    assert_eq!(sender.one(5, schedule(2, 50, Some("k"), true)), down(true));
    let other = sender.one(5, schedule(2, 51, Some("k"), true));
    assert_eq!(other, expect::key_reused());
    let as_post = sender.one(5, Command::Post(post(2, Some("k"))));
    assert_eq!(as_post, expect::key_reused());
    assert_eq!(sender.one(49, deliver(1)), expect::not_due());
    let responses = sender.send(50, &[deliver(1), deliver(1)]);
    assert_eq!(responses, [posted(1, 50, 1), expect::not_found()]);
    let (seq, job) = &sender.jobs()[0];
    assert_eq!(
        (*seq, job.id, job.due_ms),
        (1, [1; 16], 0),
        "it was a command"
    );
    assert_eq!(sender.one(51, schedule(2, 50, Some("k"), true)), down(true));
    assert!(sender.scheduled().is_empty());

    sender.one(52, schedule(3, 60, None, false));
    let unschedule = Command::Unschedule(Unschedule { id: [3; 16] });
    assert_eq!(sender.one(53, unschedule.clone()), expect::done());
    assert_eq!(sender.one(53, unschedule), expect::not_found());
    assert_eq!(sender.one(99, deliver(3)), expect::not_found());
    sender.check_history();
}

#[test]
fn bounds() {
    let mut sender = Sender::new();
    let id = |number: usize| {
        let mut id = [0; 16];
        id[..8].copy_from_slice(&(number as u64).to_be_bytes());
        id
    };
    let call = |number| {
        let post = Post {
            id: id(number),
            ..post(0, None)
        };
        Command::AgentCall(PostCall { post, call: CALL })
    };
    let calls: Vec<_> = (1..=JOBS_LIVE_MAX).map(call).collect();
    sender.send(5, &calls);
    assert_eq!(sender.one(5, call(0)), expect::too_many_jobs());
    sender.one(5, schedule(200, 6, None, true));
    assert_eq!(sender.one(6, deliver(200)), expect::too_many_jobs());
    assert_eq!(sender.scheduled().len(), 1, "it waits for capacity");
    for round in 0..2 {
        let number = |it| round * JOBS_LIVE_MAX + it;
        let cancel = |it| {
            Command::Cancel(Cancel {
                job: id(number(it)),
            })
        };
        let cancels: Vec<_> = (1..=JOBS_LIVE_MAX).map(cancel).collect();
        sender.send(7, &cancels);
        let more = |it| call(number(JOBS_LIVE_MAX + it));
        let calls: Vec<_> = (1..=JOBS_LIVE_MAX).map(more).collect();
        sender.send(8, &calls);
        assert_eq!(sender.jobs().len(), JOBS_LIVE_MAX + JOBS_ENDED_MAX);
    }
    let long_after = 8 + JOBS_ENDED_AGE_MS_MAX;
    sender.one(long_after, Command::Post(post(1, None)));
    assert_eq!(
        sender.jobs().len(),
        JOBS_LIVE_MAX,
        "the old ones are forgotten"
    );

    let later = |number| {
        Command::Schedule(Schedule {
            post: Post {
                id: id(number),
                ..post(0, None)
            },
            due_ms: u64::MAX,
            call: None,
            fence: Fence::NONE,
        })
    };
    let schedules: Vec<_> = (1..SCHEDULED_MAX).map(later).collect();
    sender.send(long_after, &schedules);
    let one_more = sender.one(long_after, later(0));
    assert_eq!(one_more, expect::too_many_scheduled());
    sender.check_history();
}

#[test]
fn outward_jobs_leave_capacity_for_others() {
    let mut sender = Sender::new();
    let id = |number: usize| {
        let mut id = [0; 16];
        id[..8].copy_from_slice(&(number as u64).to_be_bytes());
        id
    };
    let call = |number, is_external| {
        let post = Post {
            id: id(number),
            ..post(0, None)
        };
        Command::AgentCall(PostCall {
            post,
            call: AgentCall {
                is_external,
                ..CALL
            },
        })
    };
    let calls: Vec<_> = (1..=JOBS_EXTERNAL_MAX).map(|it| call(it, true)).collect();
    sender.send(5, &calls);
    assert_eq!(sender.one(5, call(999, true)), expect::too_many_jobs());
    let later = |first: u8, is_external| {
        let call = Some(AgentCall {
            is_external,
            ..CALL
        });
        let post = post(first, None);
        Command::Schedule(Schedule {
            post,
            due_ms: 6,
            call: call.map(Box::new),
            fence: Fence::NONE,
        })
    };
    sender.send(5, &[later(200, true), later(201, false)]);
    assert_eq!(sender.one(6, deliver(200)), expect::too_many_jobs());
    let published = sender.published.len();
    sender.one(6, deliver(201));
    assert_eq!(
        sender.published.len(),
        published + 1,
        "it was within the limit"
    );

    let rest = JOBS_EXTERNAL_MAX + 1..JOBS_LIVE_MAX;
    let calls: Vec<_> = rest.map(|it| call(it, false)).collect();
    sender.send(7, &calls);
    assert_eq!(sender.jobs().len(), JOBS_LIVE_MAX);
    assert_eq!(sender.one(7, call(998, false)), expect::too_many_jobs());
    // Two that end free capacity for one of those who need little.
    for number in [1, 2] {
        let job = id(number);
        sender.one(8, Command::Cancel(Cancel { job }));
    }
    assert_eq!(sender.one(8, call(997, true)), expect::too_many_jobs());
    let published = sender.published.len();
    sender.one(8, call(996, false));
    assert_eq!(sender.published.len(), published + 1);
    sender.check_history();
}

#[test]
fn a_channel_without_an_agenda_has_the_rows_that_it_always_had() {
    let mut sender = Sender::new();
    sender.one(5, schedule(1, 6, None, true));
    sender.one(6, deliver(1));
    sender.one(6, Command::Cancel(Cancel { job: [1; 16] }));
    sender.one(7 + JOBS_ENDED_AGE_MS_MAX, Command::Post(post(2, None)));
    assert_eq!(sender.replicas.rows().state.len(), 2, "head and session");
    assert_eq!(
        sender.replicas.rows().state[&vec![1]][0],
        1,
        "of the first version"
    );
}

/// One command of a random history, about things that are few.
#[derive(Debug, Clone)]
enum AgendaAction {
    Post,
    AgentCall {
        id: u8,
        keyed: bool,
    },
    Schedule {
        id: u8,
        in_ms: u64,
        call: bool,
        keyed: bool,
    },
    Deliver {
        id: u8,
    },
    Unschedule {
        id: u8,
    },
    Claim {
        id: u8,
        attempt: u32,
        term: u64,
    },
    Reply {
        id: u8,
        attempt: u32,
    },
    Retry {
        id: u8,
        attempt: u32,
        until_ms: u64,
    },
    Fail {
        id: u8,
        attempt: u32,
    },
    Cancel {
        id: u8,
    },
    Join,
}

fn step() -> impl Strategy<Value = AgendaAction> {
    let id = || 0..4_u8;
    let attempt = || 0..4_u32;
    prop_oneof![
        Just(AgendaAction::Post),
        (id(), any::<bool>()).prop_map(|(id, keyed)| AgendaAction::AgentCall { id, keyed }),
        (id(), 0..20_u64, any::<bool>(), any::<bool>()).prop_map(|(id, in_ms, call, keyed)| {
            AgendaAction::Schedule {
                id,
                in_ms,
                call,
                keyed,
            }
        }),
        id().prop_map(|id| AgendaAction::Deliver { id }),
        id().prop_map(|id| AgendaAction::Unschedule { id }),
        (id(), attempt(), 1..4_u64).prop_map(|(id, attempt, term)| AgendaAction::Claim {
            id,
            attempt,
            term
        }),
        (id(), attempt(), 1..4_u64).prop_map(|(id, attempt, term)| AgendaAction::Claim {
            id,
            attempt,
            term
        }),
        (id(), attempt()).prop_map(|(id, attempt)| AgendaAction::Reply { id, attempt }),
        (id(), attempt(), 0..200_u64).prop_map(|(id, attempt, until_ms)| AgendaAction::Retry {
            id,
            attempt,
            until_ms
        }),
        (id(), attempt()).prop_map(|(id, attempt)| AgendaAction::Fail { id, attempt }),
        id().prop_map(|id| AgendaAction::Cancel { id }),
        Just(AgendaAction::Join),
    ]
}

/// Jobs and scheduled messages as one would write them down without thinking of rows. Things are called
/// by the first byte of their ids.
#[derive(Default)]
struct Model {
    head: u64,
    clock_ms: u64,
    /// The first posts and the first schedules under each key, and what they were answered.
    keys: BTreeMap<String, (bool, u64, Response)>,
    jobs: BTreeMap<u8, ModelJob>,
    scheduled: BTreeMap<u8, (u64, bool)>,
}

#[derive(Debug, Clone, PartialEq)]
struct ModelJob {
    seq: u64,
    attempt: u32,
    due_ms: u64,
    state: ModelState,
    replies: u32,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum ModelState {
    Free,
    Running(u64),
    Over,
    Cancelled,
}

impl Model {
    fn posted(&mut self, id: u8) -> Response {
        self.head += 1;
        posted(self.head, self.clock_ms, id)
    }

    fn begin(&mut self, id: u8) {
        let job = ModelJob {
            seq: self.head,
            attempt: 0,
            due_ms: 0,
            state: ModelState::Free,
            replies: 0,
        };
        self.jobs.entry(id).or_insert(job);
    }

    /// A key is used for the same thing again, or for another; the id is no part of that.
    fn keyed(&self, key: &str, scheduled: bool, due_ms: u64) -> Option<Response> {
        let (was_scheduled, was_due_ms, outcome) = self.keys.get(key)?;
        if (*was_scheduled, *was_due_ms) != (scheduled, due_ms) {
            return Some(expect::key_reused());
        }
        let repeated = true;
        if let Some(first) = expect::output::<Post<'_>>(outcome) {
            return Some(expect::posted(Posted { repeated, ..first }));
        }
        let first = expect::output::<Schedule<'_>>(outcome).unwrap();
        Some(expect::scheduled(Scheduled { repeated, ..first }))
    }

    fn ends(&mut self, id: u8, attempt: u32, state: ModelState) -> Option<Response> {
        let Some(job) = self.jobs.get_mut(&id) else {
            return Some(expect::not_found());
        };
        if job.attempt != attempt || !matches!(job.state, ModelState::Running(_)) {
            return Some(expect::superseded());
        }
        job.state = state;
        job.replies += u32::from(state == ModelState::Over);
        None
    }

    fn decide(&mut self, step: &AgendaAction) -> Response {
        match *step {
            AgendaAction::Post => self.posted(90),
            AgendaAction::AgentCall { id, keyed } => {
                if keyed && let Some(outcome) = self.keyed("k", false, 0) {
                    return outcome;
                }
                let outcome = self.posted(id);
                if keyed {
                    self.keys
                        .insert("k".to_owned(), (false, 0, outcome.clone()));
                }
                self.begin(id);
                outcome
            }
            AgendaAction::Schedule {
                id,
                in_ms,
                call,
                keyed,
            } => {
                let due_ms = in_ms * 10;
                if keyed && let Some(outcome) = self.keyed("k", true, due_ms) {
                    return outcome;
                }
                let known = self.scheduled.get(&id).copied();
                let outcome = expect::scheduled(Scheduled {
                    id: [id; 16],
                    due_ms: known.map_or(due_ms, |(due_ms, _)| due_ms),
                    repeated: known.is_some(),
                });
                self.scheduled.entry(id).or_insert((due_ms, call));
                if keyed {
                    let answer = expect::scheduled(Scheduled {
                        id: [id; 16],
                        due_ms,
                        repeated: false,
                    });
                    self.keys.insert("k".to_owned(), (true, due_ms, answer));
                }
                outcome
            }
            AgendaAction::Deliver { id } => match self.scheduled.get(&id).copied() {
                None => expect::not_found(),
                Some((due_ms, _)) if due_ms > self.clock_ms => expect::not_due(),
                Some((_, call)) => {
                    self.scheduled.remove(&id);
                    let outcome = self.posted(id);
                    if call {
                        self.begin(id);
                    }
                    outcome
                }
            },
            AgendaAction::Unschedule { id } => match self.scheduled.remove(&id) {
                Some(_) => expect::done(),
                None => expect::not_found(),
            },
            AgendaAction::Claim { id, attempt, term } => {
                let Some(job) = self.jobs.get_mut(&id) else {
                    return expect::not_found();
                };
                let free = match job.state {
                    ModelState::Free => true,
                    ModelState::Running(before) => term > before,
                    ModelState::Over | ModelState::Cancelled => false,
                };
                if !free || attempt != job.attempt + 1 {
                    return expect::superseded();
                }
                job.state = ModelState::Running(term);
                (job.attempt, job.due_ms) = (attempt, 0);
                expect::done()
            }
            AgendaAction::Reply { id, attempt } | AgendaAction::Fail { id, attempt } => {
                match self.ends(id, attempt, ModelState::Over) {
                    Some(refusal) => refusal,
                    None => self.posted(100),
                }
            }
            AgendaAction::Retry {
                id,
                attempt,
                until_ms,
            } => {
                if let Some(refusal) = self.ends(id, attempt, ModelState::Free) {
                    return refusal;
                }
                if let Some(job) = self.jobs.get_mut(&id) {
                    job.due_ms = until_ms;
                }
                expect::done()
            }
            AgendaAction::Cancel { id } => match self.jobs.get_mut(&id) {
                None => expect::not_found(),
                Some(job) if job.state == ModelState::Over => expect::superseded(),
                Some(job) => {
                    job.state = ModelState::Cancelled;
                    expect::done()
                }
            },
            AgendaAction::Join => expect::done(),
        }
    }

    fn next_job(&self) -> Option<u64> {
        let is_live =
            |job: &&ModelJob| matches!(job.state, ModelState::Free | ModelState::Running(_));
        let jobs = self.jobs.values().filter(is_live);
        jobs.map(|job| job.due_ms).min()
    }

    fn next_due(&self) -> Option<u64> {
        let jobs = self.next_job().into_iter();
        jobs.chain(self.scheduled.values().map(|(due_ms, _)| *due_ms))
            .min()
    }
}

fn command(step: &AgendaAction) -> Option<Command<'static>> {
    let key = |keyed: bool| keyed.then_some("k");
    Some(match *step {
        AgendaAction::Post => Command::Post(post(90, None)),
        AgendaAction::AgentCall { id, keyed } => Command::AgentCall(PostCall {
            post: post(id, key(keyed)),
            call: CALL,
        }),
        AgendaAction::Schedule {
            id,
            in_ms,
            call,
            keyed,
        } => schedule(id, in_ms * 10, key(keyed), call),
        AgendaAction::Deliver { id } => deliver(id),
        AgendaAction::Unschedule { id } => Command::Unschedule(Unschedule { id: [id; 16] }),
        AgendaAction::Claim { id, attempt, term } => claim(id, attempt, term),
        AgendaAction::Reply { id, attempt } => Command::Reply(reply(id, attempt)),
        AgendaAction::Retry {
            id,
            attempt,
            until_ms,
        } => Command::Retry(Retry {
            job: [id; 16],
            attempt,
            until_ms,
            reason: "r",
        }),
        AgendaAction::Fail { id, attempt } => Command::Fail(Fail {
            reply: reply(id, attempt),
            reason: "r",
        }),
        AgendaAction::Cancel { id } => Command::Cancel(Cancel { job: [id; 16] }),
        AgendaAction::Join => return None,
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(256))]

    /// Claims, settlements, cancellations and deliveries in any order and batches: replicas that live
    /// differently agree with each other and with the model, no job has two replies, no reply is
    /// without a job, and every message is found again as it was committed.
    #[test]
    fn like_the_model(batches in proptest::collection::vec(
        (0..200_u64, proptest::collection::vec(step(), 1..6)), 1..25)
    ) {
        let mut sender = Sender::new();
        let mut model = Model::default();
        for (now_ms, steps) in batches {
            if steps.iter().any(|step| matches!(step, AgendaAction::Join)) {
                sender.replicas.join();
            }
            let steps: Vec<_> = steps.iter().filter(|step| !matches!(step, AgendaAction::Join)).collect();
            let commands: Vec<_> = steps.iter().filter_map(|step| command(step)).collect();
            if commands.is_empty() {
                continue;
            }
            model.clock_ms = model.clock_ms.max(now_ms);
            let expected: Vec<_> = steps.iter().map(|step| model.decide(step)).collect();
            prop_assert_eq!(sender.send(now_ms, &commands), expected);
            let agenda_summary = sender.replicas.agenda_summary();
            prop_assert_eq!(agenda_summary.due_ms, model.next_due());
            prop_assert_eq!(agenda_summary.jobs_due_ms, model.next_job());
            let runs = |job: &ModelJob| matches!(job.state, ModelState::Running(_));
            prop_assert_eq!(agenda_summary.runs, model.jobs.values().any(runs));
        }
        sender.replicas.catch_up();
        sender.check_history();
        let messages: Vec<_> = sender.published.iter().flat_map(|batch| &batch.messages).collect();
        let jobs: BTreeMap<_, _> = sender.jobs().into_iter().map(|(seq, row)| (row.id[0], (seq, row))).collect();
        for (id, job) in &model.jobs {
            let (seq, row) = &jobs[id];
            prop_assert_eq!((*seq, row.attempt), (job.seq, job.attempt));
            let replies = messages.iter().filter(|message| {
                message.agent.is_some() && message.reply_to == Some([*id; 16])
            });
            prop_assert_eq!(replies.count(), job.replies as usize);
            prop_assert!(job.replies <= 1);
        }
        prop_assert_eq!(jobs.len(), model.jobs.len());
        let replies = messages.iter().filter(|message| message.agent.is_some());
        prop_assert!(replies.clone().all(|reply| model.jobs.contains_key(&reply.reply_to.unwrap()[0])));
        let scheduled: Vec<_> = sender.scheduled().into_iter().map(|(id, row)| (row.due_ms, id[0])).collect();
        let mut expected: Vec<_> = model.scheduled.iter().map(|(id, (due_ms, _))| (*due_ms, *id)).collect();
        expected.sort_unstable();
        prop_assert_eq!(scheduled, expected);
    }
}
