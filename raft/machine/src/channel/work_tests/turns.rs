//! Posts that supersede turns, and the links of a question.

use super::*;

fn superseding(username: &str, first: u64) -> Extended<'_, Post<'_>> {
    let mut extras = Extras::default();
    extras.fields.supersedes = PackedSeq::new(Some(first));
    let base = Post {
        key: Some("k"),
        ..post(username, Some(QUESTION))
    };
    Extended { base, extras }
}

fn supersede(channel: &mut Channel, username: &str, first: u64) -> Result<u64, PostRejection> {
    let command = Command::ExtendedPost(superseding(username, first));
    channel.run::<Post<'_>>(command).map(|it| it.seq)
}

/// Returns a channel with a command, its streamed answer and its question.
fn asking(era: Option<u64>) -> Channel {
    let mut channel = Channel::new(true);
    channel.era = era;
    channel.claim(1).unwrap();
    channel.append(1, 0, "a").unwrap();
    channel.ask(1).unwrap();
    channel
}

#[test]
fn golden() {
    let post = superseding("ada", 0x01ff);
    assert_eq!(post.required_level(), 12);
    let bytes = [0, 0xff, 12, 1, 0xff, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0];
    assert_eq!(codec::encode(&post.extras), bytes);
    assert_eq!(codec::decode_first(&bytes), Ok((post.extras, bytes.len())));

    let (job, answer) = (
        [0xff; 16],
        AnswerPlace {
            seq: 2,
            offset: 3,
            parts: 4,
        },
    );
    let fields = ActFields {
        question: Some(answer),
        ..ActFields::default()
    };
    assert_eq!(codec::encode(&fields), [0xff, 12, 16, 1, 2, 3, 4]);
    let fields = WorkFields {
        asked: Some(2),
        last_reply: Some(3),
        ..WorkFields::default()
    };
    assert_eq!(
        codec::encode(&fields),
        [0xff, 12, 8, 1, 2, 0xff, 12, 9, 1, 3]
    );

    let turn = Turn {
        supersedes: Some(5),
        question: Some(QuestionOrigin { job, answer }),
    };
    let details = Details {
        turn,
        ..Details::default()
    };
    let bytes = [
        &[0, 0xff, 12, 1, 1, 5, 0xff, 12, 2, 1][..],
        &job,
        &[2, 3, 4],
        &[0; 9],
    ]
    .concat();
    assert_eq!(codec::encode(&details), bytes);
    assert_eq!(codec::decode_first(&bytes), Ok((details, bytes.len())));
}

fn by_runner(action: Action<'_>) -> Act<'_> {
    Act {
        job: JOB,
        lease: [1; 16],
        fingerprint: [0; 16],
        now_ms: 1_000,
        fields: Box::default(),
        is_runner: true,
        action: Box::new(action),
    }
}

#[test]
fn posts_and_completions_count_as_rewrites_only_if_they_may_end_a_stream() {
    for is_rewrite in [false, true] {
        let post = superseding("ada", is_rewrite.into());
        let call = AgentCall {
            agent: "bot",
            attempts_max: 1,
            is_external: true,
            fence: Fence::NONE,
        };
        let Extended { base, extras } = post.clone();
        let base = PostCall { post: base, call };
        let mut replacement = by_runner(complete(Some("new"), None));
        replacement.fields.replaces_stream = is_rewrite;
        for command in [
            Command::Act(replacement),
            Command::Act(by_runner(complete((!is_rewrite).then_some("new"), None))),
            Command::ExtendedCall(Extended { base, extras }),
            Command::ExtendedPost(post.clone()),
            Command::Transact(Transact {
                transaction: Transaction::default(),
                username: "ada",
                key: "k",
                message: Some(Box::new(TransactionMessage { post, call: None })),
                is_recall: false,
            }),
        ] {
            let found = may_rewrite_stream(&crate::EncodedCommand::new(&command));
            assert_eq!(found, is_rewrite, "{command:?}");
        }
    }
}

#[test]
fn the_leader_cannot_release_a_lease_that_a_service_uses() {
    let mut channel = Channel::new(true);
    channel.claim(1).unwrap();
    let release = by_runner(Action::Release { checkpoint: None });
    assert_eq!(channel.run::<Act<'_>>(Command::Act(release)), LOST);
    channel.act(1, heartbeat(None)).unwrap();
}

#[test]
fn only_a_replaced_text_advances_the_time_of_the_edit() {
    for (era, restarts, text, expected) in [
        (Some(1), false, None, 1_000),
        (Some(1), false, Some("abc"), 1_000),
        (Some(1), true, None, 1_001),
        (Some(1), false, Some("other"), 1_002),
        (None, false, None, 1_002),
    ] {
        let mut channel = Channel::new(true);
        channel.era = era;
        channel.claim(1).unwrap();
        channel.append(1, 0, "a").unwrap();
        channel.now_ms += 1;
        let fields = ActFields {
            restarts,
            ..ActFields::default()
        };
        channel
            .act_on(
                JOB,
                1,
                Action::Append {
                    index: 1,
                    text: "b",
                },
                fields,
            )
            .unwrap();
        channel.now_ms += 1;
        channel.act(1, complete(text, Some("{}"))).unwrap();
        let details = channel.answers().remove(0).details.unwrap();
        assert_eq!(details.edited_ms, Some(expected));
    }
}

#[test]
fn a_lease_of_a_released_node_stores_no_new_field() {
    let mut channel = asking(None);
    channel.say("ada", QUESTION);
    assert_eq!(channel.detail().work.fields, WorkFields::default());
}

#[test]
fn a_question_from_before_the_upgrade_is_remembered_after_its_timeout() {
    let mut channel = asking(None);
    (channel.era, channel.now_ms) = (Some(1), channel.now_ms + WAIT_MS_MAX);
    channel.claim(2).unwrap();
    assert_eq!(channel.detail().work.fields.asked, Some(3));
}

#[test]
fn one_commit_cancels_and_posts_and_erasure_keeps_the_field() {
    let mut channel = asking(Some(1));
    assert_eq!(supersede(&mut channel, "ada", 1), Ok(4));
    assert!(!channel.job().is_live() && !channel.has_job_texts());
    let (rows, live) = (channel.erased(), channel.published.last().unwrap());
    assert_eq!(live.changes[0].kind, ChangeKind::Interrupted { index: 1 });
    let replayed = History::new(&rows).unwrap().replay(live.after, None, ALL);
    assert_eq!(&replayed.unwrap(), live);

    // A repeat must not cancel the jobs that began since.
    channel.call([5; 16]).unwrap();
    assert_eq!(supersede(&mut channel, "ada", 1), Ok(4));
    assert_eq!(
        supersede(&mut channel, "ada", 5),
        Err(PostRejection::KeyReused)
    );
    assert!(jobs(channel.replicas.rows(), 1, 1).unwrap()[0].1.is_live());

    let delete = Command::Delete(Delete {
        seq: 4,
        author: None,
    });
    channel.run::<Delete<'_>>(delete).unwrap();
    let rows = channel.erased();
    let page = History::new(&rows).unwrap().page(0, Order::Ascending, ALL);
    assert_eq!(page.unwrap()[3].turn().supersedes, Some(1));
}

#[test]
fn earlier_jobs_and_those_of_others_stay_and_get_no_input() {
    let mut channel = Channel::new(false);
    let [of_bea, of_ada] = ["bea", "ada"].map(|user| channel.say(user, [0; 16]));
    channel.call([5; 16]).unwrap();
    channel.claim(1).unwrap();
    channel.ask(1).unwrap();
    let before = jobs(channel.replicas.rows(), 0, 9).unwrap();
    supersede(&mut channel, "bea", of_bea).unwrap();
    assert_eq!(jobs(channel.replicas.rows(), 0, 9).unwrap(), before);
    supersede(&mut channel, "ada", of_ada).unwrap();
    assert_eq!(channel.job(), before[0].1);
}

#[test]
fn superseding_a_reply_cancels_its_job_even_after_the_next_question() {
    let mut channel = asking(Some(1));
    let reply = channel.say("ada", QUESTION);
    channel.claim(2).unwrap();
    channel.ask(2).unwrap();
    supersede(&mut channel, "ada", reply).unwrap();
    assert!(!channel.job().is_live());
}

#[test]
fn a_refused_post_cancels_nothing() {
    let mut channel = Channel::new(true);
    channel.claim(1).unwrap();
    channel.append(1, 0, "a").unwrap();
    for job in (10..).take(SUPERSEDED_JOBS_MAX) {
        channel.call([job; 16]).unwrap();
        channel.claim_of([job; 16], 1).unwrap();
    }
    let before = jobs(channel.replicas.rows(), 0, JOBS_MAX).unwrap();
    let target = ExtrasRejection::Supersedes;
    for (user, first, rejection) in [
        ("bea", 1, target(ChangeRejection::NotAuthor)),
        ("bot", 2, target(ChangeRejection::NotAuthor)),
        ("ada", (1 << 56) + 1, target(ChangeRejection::NoSuchMessage)),
        ("ada", 1, ExtrasRejection::TooManySuperseded),
    ] {
        assert_eq!(
            supersede(&mut channel, user, first),
            Err(PostRejection::Extras(rejection))
        );
    }
    assert_eq!(jobs(channel.replicas.rows(), 0, JOBS_MAX).unwrap(), before);
    supersede(&mut channel, "ada", 3).unwrap();
}
