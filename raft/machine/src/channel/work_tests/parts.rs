//! The parts of a message.

use super::*;
use crate::channel::parts::PART_OVERHEAD_BYTES;

/// Returns a channel whose message 2 is the open reply.
fn opened() -> Channel {
    let mut channel = Channel::new(true);
    channel.claim(1).unwrap();
    channel.act(1, Action::Open(message(""))).unwrap();
    channel
}

/// The state machine does not parse a part. Here its id is the text before `=`.
fn part(json: &str) -> Option<NewPart<'_>> {
    json.split_once('=').map(|(id, _)| NewPart { id, json })
}

/// A text that begins with `!` restarts the reply.
fn add(channel: &mut Channel, index: u64, text: &str, json: &str) -> Result<(), ActRejection> {
    let fields = ActFields {
        part: part(json),
        restarts: text.starts_with('!'),
        ..ActFields::default()
    };
    channel
        .act_on(JOB, 1, Action::Append { index, text }, fields)
        .map(drop)
}

fn by_user(seq: u64, index: u64, json: &str, is_end: bool) -> Command<'_> {
    let fields = AppendFields { part: part(json) };
    Command::CheckedAppend(Checked(Append {
        seq,
        author: "ada",
        index,
        text: "",
        fields,
        is_end,
    }))
}

/// Returns a channel whose message 2 is a user's open stream.
fn streamed_by_user() -> Channel {
    let mut channel = Channel::new(true);
    let extras = Extras {
        is_streaming: true,
        ..Extras::default()
    };
    let base = post("ada", Some(JOB));
    channel
        .run::<Post<'_>>(Command::ExtendedPost(Extended { base, extras }))
        .unwrap();
    channel
}

fn shown(channel: &Channel) -> Vec<String> {
    let show = |it: &MessagePart| format!("{}@{}", it.json, it.text_offset);
    channel.answers()[0].parts().iter().map(show).collect()
}

fn part_rows(channel: &Channel) -> Vec<(Vec<u8>, Vec<u8>)> {
    let rows = channel.replicas.rows().state.range(vec![0x25]..vec![0x27]);
    rows.map(|(key, row)| (key.clone(), row[..].to_owned()))
        .collect()
}

#[test]
fn golden() {
    let bytes = b"\x1c\x02\x03ada\x00\x00\xff\x0c\x01\x01\x01a\x03a=1\x00";
    let command = by_user(2, 0, "a=1", false);
    assert_eq!(codec::encode(&command), bytes);
    assert_eq!(codec::fields_level(&command), 12);
    let fields = ActFields {
        part: part("a=1"),
        restarts: true,
        replaces_stream: true,
        ..ActFields::default()
    };
    assert_eq!(
        codec::encode(&fields),
        b"\xff\x0c\x06\x01\x01a\x03a=1\xff\x0c\x07\x01\xff\x0c\x08\x01"
    );

    let mut channel = opened();
    add(&mut channel, 0, "!x", "a=1").unwrap();
    let (seq, hash) = (
        2_u64.to_be_bytes(),
        0xca97_8112_ca1b_bdca_fac2_31b3_9a23_dc4d_u128.to_be_bytes(),
    );
    let expected = [
        (
            [&[0x25][..], &seq, &[0; 4]].concat(),
            b"\x01\x00\x02\x03a=1\x00\x00".to_vec(),
        ),
        ([&[0x26][..], &seq, &hash].concat(), vec![1, 0]),
    ];
    assert_eq!(part_rows(&channel), expected);
    let rows = channel.replicas.rows();
    let stream = message_row::MessageRow::find(rows, 2)
        .unwrap()
        .unwrap()
        .stream;
    let bytes = b"\x00\x01\xff\x0c\x01\x01\xff\x0c\x02\x03\xff\x0c\x03\x02\x02\xff\x0c\x01\x01\x00\x00\x02!x";
    assert_eq!(codec::encode(&stream.unwrap()), bytes);
    assert_eq!(
        rows.state[&keys::appends(2, 0)][..],
        [1, 1, 0, 2, 1, 0xff, 12, 1, 1, 0, 1, 0, 2]
    );
    let change = &channel.published.last().unwrap().changes[0].kind;
    assert_eq!(
        codec::encode(change),
        b"\x03\x00\xff\x0c\x01\x01\x00\x02\x03a=1\x02!x\x00"
    );
    assert_eq!(
        codec::encode(&RecordKind::of(change).unwrap()),
        [3, 0, 0xff, 12, 1, 1, 0, 0]
    );
    let answers = channel.answers();
    assert_eq!(codec::decode(&codec::encode(&answers)), Ok(answers));
}

#[test]
fn a_part_keeps_its_place_and_a_repeat_must_match() {
    let mut channel = opened();
    let appends = [
        ("é", ""),
        ("", "b=1"),
        ("🦀", "a=1"),
        ("more", "b=2"),
        ("", "c=1"),
    ];
    for (index, (text, json)) in (0..).zip(appends).chain((0..).zip(appends)) {
        add(&mut channel, index, text, json).unwrap();
    }
    for (index, text, json) in [
        (0, "é", "b=1"),
        (1, "", ""),
        (1, "", "c=1"),
        (4, "", "c=2"),
        (4, "", "d=1"),
        (4, "x", "c=1"),
    ] {
        assert_eq!(
            add(&mut channel, index, text, json),
            Err(ActRejection::IndexReused)
        );
    }
    let fields = ActFields {
        restarts: true,
        ..ActFields::default()
    };
    let repeat = Action::Append {
        index: 0,
        text: "é",
    };
    assert_eq!(
        channel.act_on(JOB, 1, repeat, fields),
        Err(ActRejection::IndexReused)
    );
    assert_eq!(shown(&channel), ["b=2@1", "a=1@3", "c=1@7"]);
}

#[test]
fn a_new_text_gets_no_part_inside_a_word() {
    for (text, expected) in [
        ("🦀 One. Two.", ["a=@2", "b=@7"]),
        ("🦀 One", ["a=@2", "b=@6"]),
        ("🦀 Otherwise", ["a=@2", "b=@2"]),
        ("Something else", ["a=@0", "b=@0"]),
    ] {
        let mut channel = opened();
        add(&mut channel, 0, "🦀", "a=").unwrap();
        add(&mut channel, 1, " One.", "b=").unwrap();
        channel.act(1, complete(Some(text), None)).unwrap();
        assert_eq!(shown(&channel), expected);
    }
}

#[test]
fn current_parts_share_the_limit_of_the_text() {
    let mut channel = opened();
    let largest = |id: u64| format!("{id:x}=") + &"x".repeat(MESSAGE_PART_BYTES_MAX - 2);
    for index in 0..17 {
        add(&mut channel, index, "", &largest(index % 16)).unwrap();
    }
    for (text, json) in [("x", ""), ("", "new=")] {
        assert_eq!(
            add(&mut channel, 17, text, json),
            Err(ActRejection::TooLarge)
        );
    }
    assert_eq!(
        channel.act(1, complete(Some("x"), None)),
        Err(ActRejection::TooLarge)
    );
    channel.act(1, complete(None, None)).unwrap();

    let mut channel = Channel::new(false);
    channel.claim(1).unwrap();
    for (text, json) in [("!", ""), ("x", "a=1")] {
        assert_eq!(
            add(&mut channel, 0, text, json),
            Err(ActRejection::NotStreamed)
        );
    }
    assert_eq!(channel.detail().draft, "");
}

#[test]
fn the_number_of_parts_is_bounded() {
    let mut channel = streamed_by_user();
    let all = Vec::from_iter((0..MESSAGE_PARTS_MAX).map(|id| format!("{id}=")));
    let commands = Vec::from_iter(
        (0..)
            .zip(&all)
            .map(|(index, json)| by_user(2, index, json, false)),
    );
    let session = SessionId {
        node: 2,
        sequence: 1,
    };
    let encoded = encode_part(session, 1, &commands).unwrap();
    channel
        .replicas
        .apply(&Batch::concat(1, &[encoded]).unwrap());
    let mut next = |json| channel.run::<Append<'_>>(by_user(2, all.len() as u64, json, true));
    assert_eq!(next("new="), Err(ChangeRejection::StreamFull));
    next("0=replaced").unwrap();
}

#[test]
fn parts_count_toward_quotas_but_are_not_searched_or_previewed() {
    let mut channel = streamed_by_user();
    let size = |channel: &Channel| {
        let (mut tally, mut budget) = (Tally::default(), u64::MAX);
        assert!(tally.update(&channel.history(), &mut budget).unwrap());
        tally.size().bytes
    };
    let (before, command) = (size(&channel), by_user(2, 0, "a=word", false));
    let bytes = 6 + PART_OVERHEAD_BYTES as u64;
    assert_eq!(command.demand().unwrap().added_bytes, bytes);
    channel.run::<Append<'_>>(command).unwrap();
    assert_eq!(shown(&channel), ["a=word@5"]);
    assert_eq!(size(&channel), before + bytes);
    let history = channel.history();
    assert_eq!(history.search("word", 9, ALL, ALL, || ()).unwrap().0, []);
    let last = history.last_message().unwrap().unwrap();
    assert!(last.is_shortened && last.message.parts().is_empty());
}

#[test]
fn an_edit_a_deletion_and_a_trim_leave_no_row() {
    let edit = Edit {
        seq: 2,
        author: "ada",
        text: Some("hello"),
        data: None,
        key: None,
        bytes_max: 9,
    };
    for way in 0..3 {
        let mut channel = streamed_by_user();
        channel
            .run::<Cancel>(Command::Cancel(Cancel { job: JOB }))
            .unwrap();
        channel
            .run::<Append<'_>>(by_user(2, 0, "a=1", true))
            .unwrap();
        assert!(match way {
            0 => channel.run::<Edit<'_>>(Command::Edit(edit)).is_ok(),
            1 => channel
                .run::<Delete<'_>>(Command::Delete(Delete {
                    seq: 2,
                    author: None
                }))
                .is_ok(),
            _ => channel
                .run::<Trim>(Command::Trim(Trim { through: 2 }))
                .is_ok(),
        });
        assert!(part_rows(&channel).is_empty());
        assert!(
            channel
                .run::<Append<'_>>(by_user(2, 0, "a=1", true))
                .is_err()
        );
    }
}

/// Ends the attempt in one of five ways. Returns whether that keeps the parts.
fn end(channel: &mut Channel, way: u8) -> bool {
    let action = match way {
        0 => complete(None, Some("{}")),
        1 => complete(Some("🦀"), None),
        2 => {
            return channel
                .run::<Cancel>(Command::Cancel(Cancel { job: JOB }))
                .is_ok();
        }
        3 => Action::Fail {
            notice: message("x"),
            reason: "",
        },
        _ => Action::Release { checkpoint: None },
    };
    let fields = ActFields {
        is_failed: way == 3,
        ..ActFields::default()
    };
    channel.act_on(JOB, 1, action, fields).unwrap();
    assert_eq!(channel.claim(2).is_ok(), way == 4);
    way < 3
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn every_resume_converges_after_erasure_and_shows_no_replaced_part(
        appends in prop::collection::vec((0..8_usize, 0..3_u8), 1..20),
        way in 0..5_u8,
        items in 1..9_usize,
    ) {
        let (mut channel, mut versions) = (opened(), Vec::new());
        for (index, (text, id)) in (0..).zip(appends) {
            let (text, json) = (["!", "x", "🦀"].get(text).unwrap_or(&""), format!("{id}=<{index}>"));
            for _ in 0..2 {
                add(&mut channel, index, text, &json).unwrap();
            }
            prop_assert!(*text != "!" || shown(&channel) == [json.clone() + "@1"]);
            versions.push(json);
        }
        let keeps_parts = end(&mut channel, way);
        let (answer, current, rows) = (channel.answers().remove(0), shown(&channel).concat(), channel.erased());
        prop_assert_eq!(keeps_parts, !current.is_empty());
        prop_assert_eq!(part_rows(&channel).len(), 2 * answer.parts().len());
        let stored = rows.log.values().map(|it| &it[..]).chain(rows.state.values().map(|it| &it[..]));
        let mut seen: String = stored.map(String::from_utf8_lossy).collect();
        let history = History::new(&rows).unwrap();
        for live in 0..=channel.published.len() {
            let mut client = Client::new("ada");
            for batch in &channel.published[..live] {
                client.apply(batch);
            }
            while client.cursor < history.head().pos() {
                let page = history.replay(client.cursor, None, PageLimit { items, ..ALL }).unwrap();
                seen += &String::from_utf8_lossy(&codec::encode(&page));
                client.apply(&page);
            }
            prop_assert_eq!(&client.messages[&2], &answer);
        }
        for version in &versions {
            prop_assert_eq!(seen.contains(version), current.contains(version), "{}", version);
        }
    }
}
