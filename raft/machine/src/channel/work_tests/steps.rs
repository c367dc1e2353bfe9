//! Steps, releases, keyed questions and the marks of a reply.

use super::*;

const RETRY: Action<'static> = Action::Retry {
    until_ms: 0,
    reason: "r",
};

fn claimed(is_streamed: bool) -> Channel {
    let mut channel = Channel::new(is_streamed);
    channel.era = Some(1);
    channel.claim(1).unwrap();
    channel
}

fn with_steps<'a>(steps: &[(&'a str, &'a str)]) -> ActFields<'a> {
    ActFields {
        steps: steps.iter().copied().collect(),
        ..ActFields::default()
    }
}

fn saved(channel: &Channel) -> Vec<String> {
    let steps = job_steps(channel.replicas.rows(), 1).unwrap().into_iter();
    let mut steps = Vec::from_iter(steps.map(|(name, value)| name + &value));
    let (count, bytes) = (steps.len(), steps.concat().len());
    assert_eq!(
        channel.detail().work.fields.steps,
        StepTotals { count, bytes }
    );
    steps.sort();
    steps
}

fn question(id: [u8; 16], until_ms: u64) -> Action<'static> {
    Action::Wait {
        checkpoint: None,
        until_ms,
        question: Some(AgentMessage {
            id,
            ..message("may I?")
        }),
    }
}

#[test]
fn golden() {
    let mut act = Act {
        job: [0xff; 16],
        lease: [0xff; 16],
        fingerprint: [0xff; 16],
        now_ms: 5,
        fields: Box::default(),
        is_runner: false,
        action: Box::new(RETRY),
    };
    assert_eq!(act.required_level(), 11);
    *act.action = Action::Release { checkpoint: None };
    assert_eq!(act.required_level(), 12);
    *act.fields = ActFields {
        key: Some("k"),
        detail: Some("d"),
        is_failed: true,
        is_truncated: true,
        ..with_steps(&[("n", "1")])
    };
    let texts = b"\xff\x0c\x01\x01\x01n\x011\xff\x0c\x02\x01\x01k\xff\x0c\x03\x01\x01d";
    let end = [0xff, 12, 4, 1, 0xff, 12, 5, 1, 0, 7, 0];
    let bytes = [&[0xff; 48][..], &[5], texts, &end].concat();
    assert_eq!(codec::encode(&act), bytes);
    assert_eq!(codec::decode_first(&bytes), Ok((act, bytes.len())));

    let fields = WorkFields {
        era: None,
        steps: StepTotals { count: 1, bytes: 2 },
        key: Some("k".to_owned()),
        error_detail: Some("d".to_owned()),
        releases: 3,
        has_just_resumed: true,
        sends_revision: true,
        ..WorkFields::default()
    };
    let start = b"\xff\x0c\x02\x01\x02\xff\x0c\x03\x01\x01k\xff\x0c\x04\x01\x01d";
    let end = [0xff, 12, 5, 3, 0xff, 12, 6, 1, 0xff, 12, 7, 1];
    assert_eq!(codec::encode(&fields), [&start[..], &end].concat());
    let marks = Marks {
        is_failed: true,
        is_truncated: true,
    };
    assert_eq!(codec::encode(&marks), [0xff, 12, 1, 1, 0xff, 12, 2, 1]);

    let mut channel = claimed(false);
    channel
        .act_on(JOB, 1, RETRY, with_steps(&[("abc", "1")]))
        .unwrap();
    let hash = 0xba78_16bf_8f01_cfea_4141_40de_5dae_2223_u128.to_be_bytes();
    for (tag, row) in [(0x21, &[1, 4, 1, 0][..]), (0x22, b"\x01\x03abc\x011")] {
        let key = [&[tag][..], &1_u64.to_be_bytes(), &hash].concat();
        assert_eq!(channel.replicas.rows().state[&key], row);
    }
}

#[test]
fn steps_add_up_and_a_delayed_heartbeat_restores_no_older_value() {
    let mut channel = claimed(false);
    let beat = |revision| Action::Heartbeat {
        checkpoint: None,
        revision,
    };
    for (revision, steps) in [
        (1, [("a", "1"), ("b", "1")]),
        (3, [("a", "33"), ("c", "3")]),
        (2, [("a", "2"), ("b", "2")]),
    ] {
        channel
            .act_on(JOB, 1, beat(revision), with_steps(&steps))
            .unwrap();
    }
    channel.act(1, RETRY).unwrap();
    assert_eq!(
        channel.act_on(JOB, 1, beat(4), with_steps(&[("d", "4")])),
        LOST
    );
    channel.claim(2).unwrap();
    channel
        .act_on(JOB, 2, beat(1), with_steps(&[("c", "1")]))
        .unwrap();
    assert_eq!(saved(&channel), ["a33", "b2", "c1"]);
}

#[test]
fn an_action_whose_steps_exceed_a_limit_changes_nothing() {
    for (count, bytes, per_action) in [(STEPS_MAX, 6, STEPS_MAX), (8, STEPS_BYTES_MAX / 8, 1)] {
        let (mut channel, value) = (claimed(false), "1".repeat(bytes - 5));
        let names = Vec::from_iter((0..count).map(|it| format!("{it:05}")));
        let steps = Vec::from_iter(names.iter().map(|it| (it.as_str(), value.as_str())));
        for steps in steps.chunks(per_action).chain([&steps[..1]]) {
            channel
                .act_on(JOB, 1, heartbeat(None), with_steps(steps))
                .unwrap();
        }
        let before = channel.job();
        let refused = channel.act_on(JOB, 1, question(QUESTION, 0), with_steps(&[("", "1")]));
        assert_eq!(refused, Err(ActRejection::StepsFull));
        assert_eq!((channel.job(), saved(&channel).len()), (before, count));
    }
}

#[test]
fn deleting_the_command_erases_steps_keys_and_details() {
    let mut channel = claimed(false);
    let fields = ActFields {
        key: Some("secret"),
        detail: Some("secret"),
        ..with_steps(&[("secret", "secret")])
    };
    channel.act_on(JOB, 1, RETRY, fields.clone()).unwrap();
    channel.claim(2).unwrap();
    channel
        .act_on(JOB, 2, question(QUESTION, 0), fields)
        .unwrap();
    let is_secret = |bytes: &[u8]| bytes.windows(6).any(|it| it == b"secret");
    assert!(!channel.erased().log.values().any(|it| is_secret(it)));
    let is_stored = |it: &Channel| it.replicas.rows().state.values().any(|it| is_secret(it));
    assert!(is_stored(&channel));
    let (seq, author) = (1, None);
    channel
        .run::<Delete<'_>>(Command::Delete(Delete { seq, author }))
        .unwrap();
    assert!(!is_stored(&channel) && !channel.has_job_texts());
}

#[test]
fn an_error_detail_does_not_outlive_the_text_of_its_command() {
    let (seq, author) = (1, None);
    let edit = Edit {
        seq,
        author: "ada",
        text: Some("new"),
        data: None,
        key: None,
        bytes_max: 9,
    };
    let fail = |channel: &mut Channel| {
        let (notice, reason) = (message("No answer"), "r");
        let fields = ActFields {
            detail: Some("secret"),
            ..ActFields::default()
        };
        channel
            .act_on(JOB, 1, Action::Fail { notice, reason }, fields)
            .unwrap();
    };
    let has_detail = |it: &Channel| it.detail().work.fields.error_detail.is_some();
    let [mut edited, mut trimmed, mut deleted] = [false; 3].map(claimed);
    fail(&mut edited);
    assert!(has_detail(&edited));
    edited.run::<Edit<'_>>(Command::Edit(edit)).unwrap();
    fail(&mut trimmed);
    trimmed
        .run::<Trim>(Command::CheckedTrim(Checked(Trim { through: 1 })))
        .unwrap();
    deleted
        .run::<Delete<'_>>(Command::Delete(Delete { seq, author }))
        .unwrap();
    fail(&mut deleted);
    assert_eq!([&edited, &trimmed, &deleted].map(has_detail), [false; 3]);
}

#[test]
fn a_release_keeps_the_attempt_and_the_input_and_only_an_unused_lease_keeps_the_text() {
    let cases = [
        (false, None, "ab"),
        (true, None, "b"),
        (false, Some("1"), "b"),
    ];
    for is_streamed in [true, false] {
        for (has_acted, checkpoint, expected) in cases {
            let mut channel = claimed(is_streamed);
            let release = Action::Release { checkpoint };
            let first = channel.act(1, release.clone());
            channel.claim(2).unwrap();
            assert_eq!(channel.act(1, release.clone()), first);
            channel.append(2, 0, "a").unwrap();
            let fields = ActFields {
                key: Some("k"),
                ..ActFields::default()
            };
            channel
                .act_on(JOB, 2, question(QUESTION, u64::MAX), fields)
                .unwrap();
            let input = channel.say("ada", QUESTION);
            channel.claim(3).unwrap();
            if has_acted {
                channel.act(3, heartbeat(None)).unwrap();
            }
            channel.act(3, release).unwrap();
            assert_eq!(channel.act(3, heartbeat(None)), LOST);
            channel.claim(4).unwrap();
            channel.append(4, 0, "b").unwrap();
            let job = channel.detail();
            assert_eq!((job.attempt, job.work.input), (1, Some(input)));
            assert_eq!(job.work.fields.key.as_deref(), Some("k"));
            assert_eq!(job.checkpoint.as_deref(), checkpoint);
            let text = if is_streamed {
                channel.text()
            } else {
                job.draft
            };
            assert_eq!(text, expected);
        }
    }
}

#[test]
fn a_post_answers_the_question_that_it_names_or_else_the_newest() {
    // The jobs 1 to 3 ask the questions 4 to 6, and the last one is closed. Each case has the job that gets the post
    // at feature level 11, and at 12.
    let cases = [
        (None, None, [Some(1), Some(2)]),
        (Some(4), None, [Some(1), Some(1)]),
        (None, Some(4), [Some(1), Some(1)]),
        (Some(5), Some(4), [Some(1), Some(2)]),
        (Some(6), Some(4), [Some(1), None]),
        (Some(6), None, [None, None]),
        (None, Some(6), [None, None]),
    ];
    for (reply_to, thread, expected) in cases {
        let answered = [None, Some(1)].map(|era| {
            let mut channel = Channel::new(false);
            channel.era = era;
            for job in [2, 3] {
                channel.call([job; 16]).unwrap();
            }
            for job in 1..=3 {
                channel.claim_of([job; 16], 1).unwrap();
                let ask = question([job + 3; 16], 9_000);
                channel
                    .act_on([job; 16], 1, ask, ActFields::default())
                    .unwrap();
            }
            channel.say("ada", [6; 16]);
            let call = AgentCall {
                agent: "bot",
                attempts_max: 8,
                is_external: true,
                fence: Fence::NONE,
            };
            let post = post("ada", reply_to.map(|id| [id; 16]));
            let extras = Extras {
                thread,
                ..Extras::default()
            };
            let command = Command::ExtendedCall(Extended {
                base: PostCall { post, call },
                extras,
            });
            let seq = channel
                .run::<Extended<'_, PostCall<'_>>>(command)
                .unwrap()
                .seq;
            let has_input = |row: &JobRow| row.work.as_ref().and_then(|it| it.input) == Some(seq);
            let all = jobs(channel.replicas.rows(), 0, 9).unwrap();
            all.iter().find(|it| has_input(&it.1)).map(|it| it.0)
        });
        assert_eq!(answered, expected, "{reply_to:?} in {thread:?}");
    }
}

#[test]
fn a_reply_has_its_marks_live_in_a_replay_and_after_erasure() {
    for (is_streamed, is_failed) in [(true, true), (true, false), (false, true), (false, false)] {
        let (mut channel, is_truncated) = (claimed(is_streamed), !is_failed);
        channel.append(1, 0, "a").unwrap();
        let end = match is_failed {
            true => Action::Fail {
                notice: message("No answer"),
                reason: "r",
            },
            false => complete(Some("a"), None),
        };
        let fields = ActFields {
            is_failed,
            is_truncated,
            ..ActFields::default()
        };
        channel.act_on(JOB, 1, end, fields).unwrap();
        let marks = Marks {
            is_failed,
            is_truncated,
        };
        assert_eq!(channel.answers()[0].details.as_ref().unwrap().marks, marks);
        let (rows, live) = (channel.erased(), channel.published.last().unwrap());
        let replayed = History::new(&rows).unwrap().replay(live.after, None, ALL);
        assert_eq!(&replayed.unwrap(), live);
        let mut client = Client::new("ada");
        for page in &channel.published {
            client.apply(page);
        }
        assert_eq!(client.messages[&2].details.as_ref().unwrap().marks, marks);
    }
}

#[test]
fn a_release_beyond_the_limit_changes_nothing_and_keeps_the_lease() {
    const RELEASE: Action<'static> = Action::Release { checkpoint: None };
    let mut channel = claimed(false);
    let (job, lease, now_ms) = (JOB, [1; 16], channel.now_ms);
    let terms = channel.detail().work.terms;
    let release_and_claim = |claims: u32| {
        let release = Act {
            job,
            lease,
            fingerprint: u128::from(claims).to_le_bytes(),
            now_ms,
            fields: Box::default(),
            is_runner: false,
            action: Box::new(RELEASE),
        };
        let claim = ClaimLease {
            job,
            claims,
            lease,
            terms,
            fields: LeaseFields { era: Some(1) },
            now_ms,
            runner: None,
            input: None,
        };
        [Command::Act(release), Command::ClaimLease(claim)]
    };
    let all = Vec::from_iter((1..=RELEASES_MAX).flat_map(release_and_claim));
    for (sequence, commands) in (1..).zip(all.chunks(200)) {
        let part = encode_part(SessionId { node: 2, sequence }, 1, commands).unwrap();
        let batch = Batch::concat(now_ms, &[part]).unwrap();
        channel.replicas.apply(&batch);
    }
    let before = channel.detail();
    assert_eq!((before.attempt, before.work.claims), (1, 10_001));
    let refused = channel.act_on(JOB, 1, RELEASE, with_steps(&[("a", "1")]));
    assert_eq!(refused, Err(ActRejection::TooManyReleases));
    assert_eq!((channel.detail(), saved(&channel).len()), (before, 0));
    channel.act(1, complete(Some("a"), None)).unwrap();
}
