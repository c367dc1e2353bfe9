//! Changes of messages: their rules, and the convergence of clients that replay them.

use std::ops::Bound;

use accord_types::{Order, Table};
use proptest::prelude::*;

use super::client::Client;
use super::*;
use crate::directory::tasks::Fence;
use crate::testing::{Replicas, encode_part_keeping};
use crate::{Kind, OpResult, Operation, Pos, Response, SessionId, codec};

const ALL: PageLimit = PageLimit {
    items: usize::MAX,
    bytes: usize::MAX,
};
const USERS: [&str; 2] = ["ada", "bob"];

struct Channel {
    replicas: Replicas,
    next_command: u64,
    clock_ms: u64,
    published: Vec<Committed>,
    /// Above 0, the batches are those of feature level 11.
    kept_parts: u8,
}

impl Channel {
    fn new() -> Channel {
        Channel {
            replicas: Replicas::new(Kind::Channel),
            next_command: 1,
            clock_ms: 1_000,
            published: Vec::new(),
            kept_parts: 0,
        }
    }

    fn apply(&mut self, commands: &[Command<'_>]) -> Vec<Response> {
        let session = SessionId {
            node: 1,
            sequence: 1,
        };
        let part =
            encode_part_keeping(session, self.next_command, self.kept_parts, commands).unwrap();
        self.next_command += commands.len() as u64;
        let applied = self
            .replicas
            .apply(&Batch::concat(self.clock_ms, &[part]).unwrap());
        self.published.extend(applied.committed);
        applied.responses
    }

    fn run<O: Operation>(&mut self, command: Command<'_>) -> OpResult<O> {
        match &self.apply(&[command])[0] {
            Response::Applied(result) => result.decode::<O>().unwrap(),
            other => panic!("{other:?}"),
        }
    }

    fn change(&mut self, command: Command<'_>) -> Result<Pos, ChangeRejection> {
        self.run::<Edit<'_>>(command).map(|changed| changed.pos)
    }

    fn post(&mut self, body: &str, extras: Extras<'_>) -> Result<u64, PostRejection> {
        self.run::<Post<'_>>(post("ada", body, None, extras))
            .map(|posted| posted.seq)
    }

    fn trim(&mut self, through: u64) -> Trimmed {
        self.run::<Trim>(checked(Command::Trim(Trim { through })))
            .unwrap()
    }

    fn thread(&self, root: u64) -> Vec<u64> {
        let (replies, _) = self
            .history()
            .replies(root, 0, Order::Ascending, ALL)
            .unwrap();
        let (mut reversed, _) = self
            .history()
            .replies(root, u64::MAX, Order::Descending, ALL)
            .unwrap();
        reversed.reverse();
        assert_eq!(reversed, replies);
        replies.iter().map(|reply| reply.seq).collect()
    }

    fn history(&self) -> History<'_> {
        History::new(self.replicas.rows()).unwrap()
    }

    fn message(&self, seq: u64) -> Message {
        self.history().message(seq).unwrap().unwrap()
    }

    fn read(&self, reader: &str) -> Vec<Message> {
        let mut messages = self.history().page(0, Order::Ascending, ALL).unwrap();
        self.history()
            .mark_own_reactions(&mut messages, reader)
            .unwrap();
        messages
    }

    fn rows_with(&self, tag: u8) -> usize {
        self.replicas
            .rows()
            .state
            .keys()
            .filter(|key| key[0] == tag)
            .count()
    }
}

fn post<'a>(
    username: &'a str,
    body: &'a str,
    key: Option<&'a str>,
    extras: Extras<'a>,
) -> Command<'a> {
    let base = Post {
        id: [1; 16],
        username,
        body,
        key,
        expected_head: None,
        reply_to: None,
    };
    match extras == Extras::default() {
        true => Command::Post(base),
        false => Command::ExtendedPost(Extended { base, extras }),
    }
}

fn plain() -> Extras<'static> {
    Extras::default()
}

fn streaming() -> Extras<'static> {
    Extras {
        is_streaming: true,
        ..plain()
    }
}

fn in_thread(root: u64) -> Extras<'static> {
    Extras {
        thread: Some(root),
        ..plain()
    }
}

fn edit<'a>(seq: u64, author: &'a str, text: &'a str, key: Option<&'a str>) -> Command<'a> {
    Command::Edit(Edit {
        seq,
        author,
        text: Some(text),
        data: None,
        key,
        bytes_max: 2_000,
    })
}

fn delete(seq: u64, author: Option<&str>) -> Command<'_> {
    Command::Delete(Delete { seq, author })
}

fn react<'a>(seq: u64, username: &'a str, reaction: &'a str, is_on: bool) -> Command<'a> {
    Command::React(React {
        seq,
        username,
        reaction,
        is_on,
        key: None,
    })
}

fn append(seq: u64, index: u64, text: &str, is_end: bool) -> Command<'_> {
    Command::Append(Append {
        seq,
        author: "ada",
        index,
        text,
        fields: AppendFields::default(),
        is_end,
    })
}

fn checked(command: Command<'_>) -> Command<'_> {
    match command {
        Command::Append(append) => Command::CheckedAppend(Checked(append)),
        Command::Edit(edit) => Command::CheckedEdit(Checked(edit)),
        Command::Trim(trim) => Command::CheckedTrim(Checked(trim)),
        other => other,
    }
}

fn at(text: &str) -> Pos {
    text.parse().unwrap()
}

#[test]
fn a_message_that_never_changes_has_no_row_and_keeps_the_released_head() {
    let mut channel = Channel::new();
    channel
        .post(
            "",
            Extras {
                data: Some("{}"),
                ..plain()
            },
        )
        .unwrap();
    assert_eq!(channel.message(1).data().unwrap(), "{}");
    let state = &channel.replicas.rows().state;
    assert_eq!(state.keys().map(|key| key[0]).collect::<Vec<_>>(), [1, 2]);
    assert_eq!(state[&head_key()][0], 1);
}

#[test]
fn rows_have_stable_bytes() {
    let mut channel = Channel::new();
    channel.clock_ms = 5;
    channel.post("a", plain()).unwrap();
    channel.change(edit(1, "ada", "b", None)).unwrap();
    channel.change(react(1, "bob", "r", true)).unwrap();
    let state = &channel.replicas.rows().state;
    let row = b"\x01\x01\x01\x02\x01\x01\x01\x01\x03ada\x01\x01b\x00\x01\x01\x01\x05\x00\x00\x01\x01r\x01\x00";
    assert_eq!(state[&keys::message(1)], row);
    assert_eq!(state[&keys::user_reactions(1, "bob")], b"\x01\x01\x01r");
    assert!(state[&head_key()].starts_with(&[4, 1, 5, 0, 0, 0, 0, 1, 2, 1]));
}

#[test]
fn a_rejected_change_changes_nothing() {
    let mut channel = Channel::new();
    channel.post("one", plain()).unwrap();
    channel.post("", streaming()).unwrap();
    channel.post("three", in_thread(1)).unwrap();
    channel.post("four", plain()).unwrap();
    assert_eq!(channel.change(delete(4, None)), Ok(at("4.1")));
    let before = channel.read("ada");
    let long = "x".repeat(2_001);
    for (command, rejection) in [
        (edit(0, "ada", "x", None), ChangeRejection::NoSuchMessage),
        (edit(5, "ada", "x", None), ChangeRejection::NoSuchMessage),
        (edit(1, "bob", "x", None), ChangeRejection::NotAuthor),
        (edit(1, "ada", " ", None), ChangeRejection::Empty),
        (
            edit(1, "ada", &long, None),
            ChangeRejection::TooLarge { bytes_max: 2_000 },
        ),
        (edit(2, "ada", "x", None), ChangeRejection::StillStreaming),
        (edit(4, "ada", "x", None), ChangeRejection::Deleted),
        (delete(1, Some("bob")), ChangeRejection::NotAuthor),
        (react(4, "bob", "r", true), ChangeRejection::Deleted),
        (append(1, 0, "x", false), ChangeRejection::NotStreaming),
        (
            append(2, 1, "x", false),
            ChangeRejection::Skipped { expected: 0 },
        ),
    ] {
        assert_eq!(channel.change(command), Err(rejection));
    }
    for (extras, rejection) in [
        (in_thread(3), ExtrasRejection::RootIsReply),
        (
            in_thread(4),
            ExtrasRejection::Root(ChangeRejection::Deleted),
        ),
        (
            in_thread(5),
            ExtrasRejection::Root(ChangeRejection::NoSuchMessage),
        ),
        (
            Extras {
                follows: Some("k"),
                ..plain()
            },
            ExtrasRejection::NotStored,
        ),
        (
            Extras {
                timestamp_ms: Some(999),
                ..plain()
            },
            ExtrasRejection::Timestamp {
                earliest_ms: 1_000,
                latest_ms: 1_000,
            },
        ),
    ] {
        assert_eq!(
            channel.post("x", extras),
            Err(PostRejection::Extras(rejection))
        );
    }
    assert_eq!(channel.read("ada"), before);
    assert_eq!(channel.history().head().pos(), at("4.1"));
}

#[test]
fn a_retried_edit_does_not_undo_a_later_one() {
    let mut channel = Channel::new();
    channel.post("one", plain()).unwrap();
    assert_eq!(
        channel.change(edit(1, "ada", "two", Some("k"))),
        Ok(at("1.1"))
    );
    assert_eq!(
        channel.change(edit(1, "ada", "other", Some("k"))),
        Err(ChangeRejection::KeyReused)
    );
    assert_eq!(
        channel.change(edit(1, "ada", "three", Some("l"))),
        Ok(at("1.2"))
    );
    assert_eq!(
        channel.change(edit(1, "ada", "two", Some("k"))),
        Ok(at("1.1"))
    );
    assert_eq!(channel.message(1).body, "three");

    channel.clock_ms += KEY_AGE_MS_MAX;
    assert_eq!(
        channel.change(edit(1, "ada", "two", Some("k"))),
        Ok(at("1.3"))
    );
    assert_eq!((channel.rows_with(0x0e), channel.rows_with(0x0f)), (1, 1));
}

#[test]
fn a_deleted_post_keeps_its_key_but_not_its_fingerprint() {
    let mut channel = Channel::new();
    channel.apply(&[post("ada", "secret", Some("k"), plain())]);
    channel.change(delete(1, None)).unwrap();
    let record = channel
        .replicas
        .rows()
        .state
        .iter()
        .find(|(key, _)| key[0] == 0x03)
        .unwrap();
    assert_eq!(
        window::KeyRecord::decode(record.1).unwrap().fingerprint,
        [0; 16]
    );
    let retry = channel
        .run::<Post<'_>>(post("ada", "secret", Some("k"), plain()))
        .unwrap();
    assert_eq!((retry.seq, retry.repeated), (1, true));
    assert_eq!(channel.message(1).body, "");
}

#[test]
fn a_message_has_at_most_twenty_reaction_keys() {
    let mut channel = Channel::new();
    channel.post("one", plain()).unwrap();
    for key in 0..REACTION_KEYS_MAX {
        channel
            .change(react(1, "ada", &key.to_string(), true))
            .unwrap();
    }
    assert_eq!(
        channel.change(react(1, "ada", "more", true)),
        Err(ChangeRejection::TooManyReactions)
    );
    channel.change(react(1, "bob", "0", true)).unwrap();
    channel.change(react(1, "ada", "1", false)).unwrap();
    channel.change(react(1, "ada", "more", true)).unwrap();
    channel.change(delete(1, None)).unwrap();
    assert_eq!(channel.rows_with(keys::USER_REACTIONS_TAG), 0);
}

#[test]
fn a_stream_holds_each_append_once_and_ends_in_one_row() {
    let mut channel = Channel::new();
    channel.post("> ", streaming()).unwrap();
    let mut text = "> ".to_owned();
    for index in 0..30 {
        let token = format!("{index:é<60}");
        channel.apply(&[
            append(1, index, &token, false),
            append(1, index, "again", false),
        ]);
        text += &token;
        assert_eq!(channel.message(1).body, *text);
    }
    assert!(channel.rows_with(0x0a) > 1);
    assert_eq!(channel.change(append(1, 30, "", true)), Ok(at("1.31")));
    assert_eq!(channel.message(1).body, *text);
    assert_eq!((channel.rows_with(0x0a), channel.rows_with(0x0d)), (1, 0));
    assert_eq!(channel.change(append(1, 30, "", true)), Ok(at("1.31")));
    assert_eq!(
        channel.change(append(1, 31, "x", false)),
        Err(ChangeRejection::NotStreaming)
    );
}

#[test]
fn a_stream_is_limited_in_size_and_idle_time() {
    let mut channel = Channel::new();
    channel.post("", streaming()).unwrap();
    let half = "x".repeat(usize::try_from(STREAM_BYTES_MAX).unwrap() / 2);
    channel.change(append(1, 0, &half, false)).unwrap();
    channel.clock_ms += STREAM_IDLE_MS_MAX;
    channel.change(append(1, 1, &half, false)).unwrap();
    assert_eq!(
        channel.change(append(1, 2, "x", false)),
        Err(ChangeRejection::StreamFull)
    );

    let due_ms = channel.replicas.agenda_summary().due_ms.unwrap();
    assert!(due_ms >= channel.clock_ms + STREAM_IDLE_MS_MAX);
    for (clock_ms, is_interrupted) in [(due_ms - 1, false), (due_ms, true)] {
        channel.clock_ms = clock_ms;
        channel.apply(&[Command::ExpireStream(ExpireStream { seq: 1 })]);
        assert_eq!(
            channel.message(1).details.unwrap().is_interrupted,
            is_interrupted
        );
    }
    assert_eq!(channel.message(1).body.len() as u64, STREAM_BYTES_MAX);
    assert_eq!(channel.replicas.agenda_summary().due_ms, None);
}

#[test]
fn a_user_with_the_name_of_an_agent_is_not_its_author() {
    let mut channel = Channel::new();
    let Command::Post(question) = post("ada", "/ask why", None, plain()) else {
        unreachable!()
    };
    let call = AgentCall {
        agent: "ask",
        attempts_max: 1,
        is_external: false,
        fence: Fence::NONE,
    };
    let job = question.id;
    channel.apply(&[
        Command::AgentCall(PostCall {
            post: question,
            call,
        }),
        Command::Claim(Claim {
            job,
            attempt: 1,
            term: 1,
            node: 1,
        }),
        Command::Reply(Reply {
            job,
            attempt: 1,
            id: [2; 16],
            agent: "ask",
            body: "because",
        }),
    ]);
    assert_eq!(
        channel.change(edit(2, "ask", "forged", None)),
        Err(ChangeRejection::NotAuthor)
    );
    assert_eq!(
        channel.change(delete(2, Some("ask"))),
        Err(ChangeRejection::NotAuthor)
    );
    assert_eq!(channel.change(delete(2, None)), Ok(at("2.1")));
}

#[test]
fn a_batch_rewrites_a_bounded_amount_of_text() {
    let mut channel = Channel::new();
    channel.post("", streaming()).unwrap();
    channel
        .change(append(1, 0, &"x".repeat(1_000_000), true))
        .unwrap();
    let edit = Command::Edit(Edit {
        seq: 1,
        author: "ada",
        text: None,
        data: Some(Some("{}")),
        key: None,
        bytes_max: 9,
    });
    let responses = channel.apply(&vec![edit.clone(); 100]);
    assert_eq!(
        responses[99],
        Response::of::<Edit<'_>>(&Err(ChangeRejection::Overloaded))
    );
    assert_eq!(channel.change(edit), Ok(at("1.19")));
}

#[test]
fn a_trim_deletes_large_rows_in_bounded_steps_and_no_kind_runs_ahead() {
    const MESSAGES: u64 = 48;
    let mut channel = Channel::new();
    let text = "x".repeat(16 << 10);
    for seq in 1..=MESSAGES {
        channel.post("", streaming()).unwrap();
        let appends = (0..16).map(|index| append(seq, index, &text, index == 15));
        channel.apply(&appends.collect::<Vec<_>>());
        channel.change(react(seq, "bob", "a", true)).unwrap();
    }
    let rows_left = |channel: &Channel, tag| {
        let [from, to] = [0, u64::MAX].map(|seq| keys::of_message(tag, seq));
        let (from, to) = (Bound::Included(&*from), Bound::Excluded(&*to));
        let rows = channel.replicas.rows();
        let rows = rows.scan(Table::State, from, to, Order::Ascending, usize::MAX);
        rows.unwrap().len()
    };
    for left in [32, 16, 0] {
        let trim = Command::Trim(Trim { through: MESSAGES });
        assert!(channel.run::<Trim>(trim).unwrap().has_more);
        let message_tag = keys::message(0)[0];
        for tag in [keys::TEXT_TAG, message_tag, keys::USER_REACTIONS_TAG] {
            assert_eq!(rows_left(&channel, tag), left, "tag {tag}");
        }
    }
    let trim = Command::Trim(Trim { through: MESSAGES });
    assert!(!channel.run::<Trim>(trim).unwrap().has_more);
    let emptied = trimmed_rows(channel.replicas.rows()).unwrap();
    assert!(emptied[0].contains(&keys::text(MESSAGES, 0)));
    assert!(!emptied[0].contains(&keys::text(MESSAGES + 1, 0)));
}

#[test]
fn a_repeated_index_must_have_its_first_text() {
    let mut channel = Channel::new();
    channel.post("", streaming()).unwrap();
    let texts: Vec<_> = (0..40).map(|index| format!("{index} ")).collect();
    let nth = |index: usize, text: usize| append(1, index as u64, &texts[text], index == 39);
    let reused = Err(ChangeRejection::IndexReused);
    // The released command records no position, and accepts any repeat.
    channel.change(nth(0, 0)).unwrap();
    channel.change(nth(0, 1)).unwrap();
    let responses = channel.apply(&[nth(1, 1), nth(1, 1), nth(1, 0)].map(checked));
    assert_eq!(responses[0], responses[1]);
    assert_eq!(
        responses[2],
        Response::of::<Edit<'_>>(&Err(ChangeRejection::IndexReused))
    );
    assert_eq!(
        channel.replicas.rows().state[&keys::appends(1, 0)],
        [1, 1, 1, 1, 2, 1, 2, 4]
    );
    assert_eq!(channel.change(checked(append(1, 1, "1 ", true))), reused);
    for index in 2..40 {
        channel.change(checked(nth(index, index))).unwrap();
    }
    for index in 0..40 {
        assert_eq!(channel.change(checked(nth(index, index))), Ok(at("1.40")));
        assert_eq!(channel.change(checked(nth(index, 39 - index))), reused);
    }
    assert_eq!(channel.message(1).body, *texts.concat());
    channel.change(edit(1, "ada", "0 only", None)).unwrap();
    channel.change(checked(nth(0, 0))).unwrap();
    assert_eq!(channel.change(checked(nth(1, 1))), reused);
    channel.trim(1);
    assert_eq!(channel.rows_with(0x14), 0);
}

#[test]
fn after_an_edit_only_unchanged_appends_can_be_repeated() {
    let mut channel = Channel::new();
    channel.post("It ", streaming()).unwrap();
    let texts = ["is ", "not ", "safe", ""];
    let send = |channel: &mut Channel, index: usize, text| {
        let result = channel.change(checked(append(1, index as u64, text, index == 3)));
        result.is_ok()
    };
    let repeat_all =
        |channel: &mut Channel| [0, 1, 2, 3].map(|index| send(channel, index, texts[index]));
    assert_eq!(repeat_all(&mut channel), [true; 4]);
    for (edited, expected) in [
        ("It is not safe", [true; 4]),
        ("It is not safe!", [true; 4]),
        ("It is now safe", [true, false, false, true]),
        ("It is not safe", [true, false, false, true]),
    ] {
        channel.change(edit(1, "ada", edited, None)).unwrap();
        assert_eq!(repeat_all(&mut channel), expected, "{edited}");
        for (index, part) in [(0, "is"), (0, ""), (1, "safe"), (3, "safe")] {
            assert!(!send(&mut channel, index, part), "{edited}: {part}");
        }
        assert!(channel.change(checked(append(1, 0, "is ", true))).is_err());
    }
    channel
        .change(Command::Delete(Delete {
            seq: 1,
            author: None,
        }))
        .unwrap();
    // Only the empty append still has a range.
    let page = [
        &[1, 4][..],
        &[0, 1, 1, 0],
        &[1, 1, 2, 0],
        &[2, 1, 3, 0],
        &[3, 1, 4, 1, 0, 0],
    ];
    assert_eq!(
        channel.replicas.rows().state[&keys::appends(1, 0)],
        page.concat()
    );
}

#[test]
fn a_reused_index_fails_the_appends_behind_it_on_its_socket() {
    let mut channel = Channel::new();
    channel.post("", streaming()).unwrap();
    let (reused, skipped) = (
        Err(ChangeRejection::IndexReused),
        Err(ChangeRejection::Skipped { expected: 0 }),
    );
    for (socket, is_pipelined, index, text, expected) in [
        (1, false, 0, "a", Ok(())),
        (2, false, 0, "x", reused),
        (2, true, 1, "y", skipped),
        (2, false, 1, "y", skipped),
        // The socket that wrote the text may go on after it has seen the rejection.
        (1, false, 0, "x", reused),
        (1, true, 1, "y", skipped),
        (1, false, 1, "b", Ok(())),
        // Another one must first repeat the stored text.
        (2, true, 0, "a", Ok(())),
        (2, true, 2, "c", Ok(())),
    ] {
        let append = Append {
            seq: 1,
            author: "ada",
            index,
            text,
            fields: AppendFields::default(),
            is_end: false,
        };
        let result = channel.change(Command::SocketAppend(SocketAppend {
            append,
            socket,
            is_pipelined,
        }));
        assert_eq!(result.map(drop), expected, "{socket} {index} {text}");
    }
    assert_eq!(channel.message(1).body, *"abc");
    assert_eq!(
        channel.replicas.rows().state[&keys::appends(1, u64::MAX)],
        [1, 1, 2, 0]
    );
    channel.change(append(1, 3, "", true)).unwrap();
    channel.trim(1);
    assert_eq!(channel.rows_with(0x14), 0);
}

#[test]
fn a_repeat_that_was_not_compared_fails_the_appends_behind_it() {
    const LAST: u64 = 1_100;
    let mut channel = Channel::new();
    channel.post("", streaming()).unwrap();
    let send = |socket, index, text| {
        let append = Append {
            seq: 1,
            author: "ada",
            index,
            text,
            fields: AppendFields::default(),
            is_end: false,
        };
        Command::SocketAppend(SocketAppend {
            append,
            socket,
            is_pipelined: true,
        })
    };
    channel.apply(
        &(0..=LAST)
            .map(|index| send(1, index, "a"))
            .collect::<Vec<_>>(),
    );
    // Each repeat reads all changes of that batch, until the limit on comparisons is reached.
    let mut commands = vec![send(1, LAST, "a"); 1_000];
    commands.extend([send(2, LAST, "x"), send(2, LAST + 1, "y")]);
    let rejections = [
        ChangeRejection::Overloaded,
        ChangeRejection::Skipped { expected: LAST },
    ];
    assert_eq!(
        channel.apply(&commands)[1_000..],
        rejections.map(|it| Response::of::<SocketAppend<'_>>(&Err(it)))
    );
}

#[test]
fn a_root_counts_its_deleted_replies_unless_a_released_program_could_apply_the_batch() {
    let mut channel = Channel::new();
    channel.post("root", plain()).unwrap();
    channel.apply(&vec![post("ada", "reply", None, in_thread(1)); 3]);
    let mut early = Client::of(&channel);
    let row = |channel: &Channel, seq| channel.replicas.rows().state[&keys::message(seq)].clone();
    channel.change(delete(2, None)).unwrap();
    assert!(row(&channel, 1).ends_with(&[0, 1, 3, 4]));
    assert!(row(&channel, 2).ends_with(&[1, 0, 0]));

    channel.kept_parts = 1;
    let reply = post("ada", "reply", None, in_thread(1));
    channel.apply(&[delete(3, None), delete(3, None), reply, delete(5, None)]);
    channel.post("last", plain()).unwrap();
    assert!(row(&channel, 1).ends_with(&[0, 2, 4, 5, 2]));
    assert!(row(&channel, 5).ends_with(&[1, 0, 3, 1, 2]));
    let root = channel.message(1);
    assert_eq!(
        codec::decode::<Message>(&codec::encode(&root)).unwrap(),
        root
    );
    early.resume(&channel, usize::MAX, 100);
    assert_eq!(early.messages[&1], root);
    assert_eq!(root.details.unwrap().replies.unwrap().visible(), 2);
}

#[test]
fn a_thread_lasts_as_long_as_its_replies() {
    let mut channel = Channel::new();
    channel.post("root", plain()).unwrap();
    for _ in 0..42 {
        channel.apply(&vec![post("ada", "reply", None, in_thread(1)); 100]);
    }
    for (has_more, seq) in [(true, 4_202), (false, 4_203)] {
        assert_eq!(channel.trim(2).has_more, has_more);
        assert_eq!(channel.post("more", in_thread(1)), Ok(seq));
        assert_eq!(channel.thread(1), Vec::from_iter(3..=seq));
    }
    assert!(channel.post("nested", in_thread(2)).is_err());
    while channel.trim(4_203).has_more {}
    assert!(channel.post("late", in_thread(1)).is_err());
    assert_eq!([0x0c, 0x15, 0x16].map(|tag| channel.rows_with(tag)), [0; 3]);
}

#[test]
fn the_released_trim_still_ends_threads_and_streams() {
    let mut channel = Channel::new();
    channel.post("", streaming()).unwrap();
    channel.post("reply", in_thread(1)).unwrap();
    channel.apply(&[Command::Trim(Trim { through: 1 })]);
    assert!(channel.post("more", in_thread(1)).is_err());
    assert!(channel.replicas.rows().state.keys().all(|key| key[0] <= 2));
}

#[test]
fn an_open_stream_holds_back_a_trim_for_a_limited_time() {
    let mut channel = Channel::new();
    for extras in [plain(), streaming(), streaming()] {
        channel.clock_ms += 1;
        channel.post("text", extras).unwrap();
    }
    assert_eq!(channel.trim(3).oldest, 2);
    channel.clock_ms = 1_002 + STREAM_HOLD_MS_MAX;
    assert_eq!(channel.trim(3).oldest, 3);
    channel.change(append(3, 0, "", true)).unwrap();
    assert_eq!(channel.trim(3).oldest, 4);
    // An import continues from the last trimmed message.
    let dated = |ms| Extras {
        timestamp_ms: Some(ms),
        ..plain()
    };
    assert!(channel.post("old", dated(1_002)).is_err());
    assert_eq!(channel.post("old", dated(1_003)), Ok(4));
}

#[test]
fn a_search_continues_until_it_has_seen_every_message() {
    let mut channel = Channel::new();
    for body in ["Red Fox", "red hen", "a fox, RED", "fox", "red fox", "old"] {
        channel.post(body, plain()).unwrap();
    }
    channel.change(delete(5, None)).unwrap();
    channel.change(edit(6, "ada", "foxy reds", None)).unwrap();
    let (mut found, mut before) = (Vec::new(), Some(u64::MAX));
    while let Some(seq) = before {
        let work = PageLimit { items: 2, ..ALL };
        let (page, next) = channel
            .history()
            .search("fox  red", seq, ALL, work, || ())
            .unwrap();
        found.extend(page.iter().map(|message| message.seq));
        before = next;
    }
    assert_eq!(found, [6, 3, 1]);
}

impl Client {
    fn of(channel: &Channel) -> Client {
        Client {
            name: USERS[0],
            messages: channel
                .read(USERS[0])
                .into_iter()
                .map(|it| (it.seq, it))
                .collect(),
            cursor: channel.history().head().pos(),
        }
    }

    /// Replays up to `pages` pages, as one connection does. Reloads the channel if retention overtook the client.
    fn resume(&mut self, channel: &Channel, pages: usize, items: usize) {
        let history = channel.history();
        if history.head().extent().has_gap_after(self.cursor) {
            *self = Client::of(channel);
        }
        let included = Included {
            after_seq: self.cursor.seq,
            through: history.head().pos(),
        };
        let mut cursor = self.cursor;
        for _ in 0..pages {
            let mut page = history
                .replay(cursor, Some(included), PageLimit { items, ..ALL })
                .unwrap();
            if page.through == cursor {
                assert_eq!(cursor, history.head().pos());
                return;
            }
            history
                .mark_own_reactions(&mut page.messages, USERS[0])
                .unwrap();
            for change in &page.changes {
                let is_hidden = history
                    .message(change.seq)
                    .unwrap()
                    .is_none_or(|it| it.is_deleted());
                assert!(!is_hidden || change.text_bytes() == 0, "{change:?}");
            }
            cursor = page.through;
            self.apply(&page);
        }
    }
}

/// A command whose numbers are fitted to the channel when it runs.
#[derive(Debug, Clone, Copy)]
struct Step {
    kind: u8,
    /// The distance of the target from the head.
    back: u64,
    choice: usize,
}

fn command<'a>(step: Step, channel: &Channel, texts: &'a [String]) -> Command<'a> {
    let seq = channel.history().head().seq.saturating_sub(step.back);
    let (text, user) = (&*texts[step.choice % texts.len()], USERS[step.choice % 2]);
    let row = message_row::MessageRow::find(channel.replicas.rows(), seq).unwrap();
    let index = row
        .and_then(|row| row.stream)
        .map_or(0, |stream| stream.next_index);
    let command = match step.kind {
        0 | 1 => post("ada", text, None, plain()),
        2 | 3 => post(
            "ada",
            text,
            None,
            Extras {
                data: Some("{}"),
                ..streaming()
            },
        ),
        4 => post(user, text, None, in_thread(seq)),
        5 | 6 => edit(seq, "ada", text, None),
        7 => delete(seq, None),
        8..=11 => react(seq, user, ["a", "b"][step.choice / 2 % 2], step.kind < 11),
        12..=16 => append(seq, index, text, step.kind == 16),
        17 => Command::Stop(Stop { seq, author: None }),
        _ => Command::Trim(Trim {
            through: seq.saturating_sub(step.choice as u64),
        }),
    };
    match step.choice % 3 {
        0 => command,
        _ => checked(command),
    }
}

fn step() -> impl Strategy<Value = Step> {
    (0..19_u8, 0..3_u64, 0..12_usize).prop_map(|(kind, back, choice)| Step { kind, back, choice })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    /// One client gets every batch. Another resumes now and then, and is often cut off in mid-replay.
    #[test]
    fn live_and_resuming_clients_converge(
        batches in prop::collection::vec((prop::collection::vec(step(), 1..4), 0..8_usize, 1..4_usize), 1..40),
        kept_parts in 0..3_u8,
    ) {
        let texts = ["a".to_owned(), "b c".to_owned(), "é".repeat(600)];
        let mut channel = Channel { kept_parts, ..Channel::new() };
        let (mut live, mut resuming) = (Client::new(USERS[0]), Client::new(USERS[0]));
        for (steps, pages, items) in batches {
            let commands: Vec<_> = steps.iter().map(|step| command(*step, &channel, &texts)).collect();
            channel.clock_ms += 1;
            channel.apply(&commands);
            if let Some(batch) = channel.published.pop() {
                prop_assert_eq!(batch.after, live.cursor);
                live.apply(&batch);
            }
            prop_assert_eq!(&live.messages, &Client::of(&channel).messages);
            resuming.resume(&channel, pages.saturating_sub(5), items);
        }
        channel.replicas.catch_up();
        resuming.resume(&channel, usize::MAX, 3);
        prop_assert_eq!(&resuming.messages, &live.messages);
        prop_assert_eq!(resuming.cursor, live.cursor);

        let mut newest_first = channel.history().page(u64::MAX, Order::Descending, ALL).unwrap();
        newest_first.reverse();
        prop_assert_eq!(&newest_first, &channel.read("another reader"));

        // Nothing before the floor is needed.
        let mut rows = channel.replicas.rows().clone();
        if let Some((first, row)) = index_at(&rows, channel.history().head().floor()).unwrap() {
            rows.index.retain(|key, _| *key >= index_key(first));
            rows.log.retain(|index, _| *index >= row.log_index);
        }
        let history = History::new(&rows).unwrap();
        prop_assert_eq!(history.page(0, Order::Ascending, ALL).unwrap(), newest_first);
        let replayed = |history: &History<'_>| history.replay(Pos::default(), None, ALL).unwrap();
        prop_assert_eq!(replayed(&history), replayed(&channel.history()));
    }
}

/// Updates a tally in steps of this budget, through its stored form, and returns its size.
fn measure(tally: &mut Tally, channel: &Channel, step_bytes: u64) -> Size {
    while !tally
        .update(&channel.history(), &mut { step_bytes })
        .unwrap()
    {
        *tally = Tally::decode(&tally.encode(""), "").unwrap();
    }
    tally.size()
}

#[test]
fn a_tally_reads_only_new_messages_and_the_neighbors_of_changed_ones() {
    let (mut channel, mut tally) = (Channel::new(), Tally::default());
    channel.apply(&vec![post("ada", "hello", None, plain()); 300]);
    let mut cost = |channel: &Channel| {
        let mut left = u64::MAX;
        assert!(tally.update(&channel.history(), &mut left).unwrap());
        (u64::MAX - left, tally.size().bytes, tally.size().messages)
    };
    let (first, bytes, _) = cost(&channel);
    assert_eq!(bytes, 300 * 40);
    assert_eq!(cost(&channel), (0, bytes, 300));
    channel.post("hello", plain()).unwrap();
    assert_eq!(cost(&channel), (first / 300, bytes + 40, 301));
    channel.change(delete(301, None)).unwrap();
    let (after_deletion, remaining, messages) = cost(&channel);
    assert!(after_deletion < first / 20);
    assert_eq!((remaining, messages), (bytes, 300));
}

#[test]
fn a_tally_that_cannot_keep_up_with_changes_still_covers_the_channel() {
    let (mut channel, mut tally) = (Channel::new(), Tally::default());
    channel.apply(&vec![post("ada", "hello", None, plain()); 300]);
    assert!(!tally.update(&channel.history(), &mut 2_000).unwrap());
    assert!(!tally.covers(&channel.history()));
    let size = measure(&mut tally, &channel, u64::MAX);
    for _ in 0..10 {
        let edits = [1, 150, 300].map(|seq| edit(seq, "ada", "howdy", None));
        channel.apply(&edits);
        assert!(!tally.update(&channel.history(), &mut 2_000).unwrap());
        assert!(tally.covers(&channel.history()));
        assert_eq!(tally.size(), size);
    }
}

#[test]
fn only_a_command_that_stores_text_has_a_demand_and_only_its_repeat_is_known() {
    let mut channel = Channel::new();
    channel.post("", streaming()).unwrap();
    let stores = [
        (post("ada", "hello", Some("k"), plain()), 40),
        (checked(edit(2, "ada", "bye", Some("k"))), 6),
        (checked(append(1, 0, "more", false)), 4),
    ];
    for (command, bytes) in stores {
        assert_eq!(command.demand().unwrap().written_bytes, bytes);
        let repeat = command.repeat().unwrap();
        assert!(!repeat.is_known(channel.replicas.rows()).unwrap());
        channel.apply(&[command]);
        assert!(repeat.is_known(channel.replicas.rows()).unwrap());
    }
    for command in [
        delete(1, None),
        react(1, "ada", "a", false),
        append(1, 1, "", true),
    ] {
        assert_eq!(command.demand(), None);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    /// The tally is often interrupted, and the channel changes in between.
    #[test]
    fn a_tally_ends_with_the_size_of_the_current_messages(
        batches in prop::collection::vec((prop::collection::vec(step(), 1..4), 0..4_u64), 1..60),
    ) {
        let texts = ["a".to_owned(), "b c".to_owned(), "é".repeat(600)];
        let (mut channel, mut tally) = (Channel::new(), Tally::default());
        for (mut steps, effort) in batches {
            for step in &mut steps {
                // Trim only a few messages, so that there are enough blocks to merge.
                step.back *= if step.kind == 18 { 12 } else { 1 + step.choice as u64 % 4 };
            }
            let commands: Vec<_> = steps.iter().map(|step| command(*step, &channel, &texts)).collect();
            channel.apply(&commands);
            if effort < 3 {
                tally.update(&channel.history(), &mut (effort * 600)).unwrap();
                continue;
            }
            let mut expected = Size::default();
            for message in channel.read("ada").iter().filter(|it| !it.is_deleted()) {
                let reactions = message.reactions().iter().map(|it| u64::from(it.count) * 33 - 1);
                expected.bytes += message.text_bytes() as u64 + 32 + reactions.sum::<u64>();
                expected.messages += 1;
            }
            prop_assert_eq!(measure(&mut tally, &channel, 1), expected);
        }
    }
}

fn mentioning(list: &str) -> Extras<'_> {
    Extras {
        mentions: Some(list),
        ..plain()
    }
}

#[test]
fn mentions_survive_an_edit_and_its_erasure_and_end_with_their_message() {
    let (mut channel, list) = (Channel::new(), mentions::join(["ada", "bob", "cy"]));
    for _ in 0..4 {
        channel.post("hello", mentioning(&list)).unwrap();
    }
    let count =
        |channel: &Channel, user, after| channel.history().mentioning(user, after).unwrap().len();
    assert_eq!(channel.history().mentioning("cy", 2).unwrap(), [4, 3]);
    assert_eq!(channel.history().mention_author(4).unwrap(), "ada");
    assert_eq!(
        [("ada", 0), ("bob", 0), ("bob", 4), ("bo", 0)]
            .map(|(user, after)| count(&channel, user, after)),
        [0, 4, 0, 0]
    );

    channel.change(edit(2, "ada", "edited", None)).unwrap();
    channel.change(delete(3, None)).unwrap();
    let lists = [2, 3].map(|seq| channel.message(seq).mentions().map(str::to_owned));
    assert_eq!(
        (lists, count(&channel, "bob", 0)),
        ([Some(list.clone()), None], 3)
    );
    let mut erased = post("ada", "hello", None, mentioning(&list));
    erased.clear_text();
    assert_eq!(erased.content().unwrap().extras.mentions, None);
    let mut message = channel.message(2);
    message.details = None;
    let rows = channel.replicas.rows();
    let row = message_row::MessageRow::find(rows, 2).unwrap().unwrap();
    row.update(rows, &mut message).unwrap();
    assert_eq!(message.mentions(), Some(&*list));

    channel.trim(2);
    assert_eq!(count(&channel, "bob", 0), 1);
    channel.trim(4);
    let mut keys = channel.replicas.rows().state.keys();
    assert!(keys.all(|key| key[0] < keys::MENTIONS_TAG));
}

#[test]
fn mentions_precede_the_released_bytes_and_belong_to_an_idempotency_key() {
    let released = codec::encode(&in_thread(7));
    assert_eq!(released, [0, 1, 7, 0, 0, 0]);
    let extras = Extras {
        thread: Some(7),
        ..mentioning("1:a")
    };
    let bytes = codec::encode(&extras);
    assert_eq!(bytes, [&b"\x02\x031:a"[..], &released].concat());
    assert_eq!(codec::decode_first(&bytes), Ok((extras, bytes.len())));

    let mut channel = Channel::new();
    let mut send = |list| {
        channel
            .run::<Post<'_>>(post("ada", "hi", Some("key"), mentioning(list)))
            .map(|it| it.seq)
    };
    assert_eq!(
        [send("1:a"), send("1:a"), send("1:b")],
        [Ok(1), Ok(1), Err(PostRejection::KeyReused)]
    );
    let details = *channel.message(1).details.unwrap();
    let bytes = codec::encode(&details);
    assert_eq!(bytes, [&b"\x02\x031:a"[..], &[0; 10]].concat());
    assert_eq!(codec::decode(&bytes), Ok(details));
}

#[test]
fn a_timeline_skips_replies_and_says_where_its_work_ended() {
    let mut channel = Channel::new();
    for seq in 1..=9 {
        let extras = if [1, 2, 8].contains(&seq) {
            plain()
        } else {
            in_thread(1)
        };
        channel.post("text", extras).unwrap();
    }
    let read = |from, order, limit, work| {
        let [limit, work] = [limit, work].map(|items| PageLimit { items, ..ALL });
        let (page, next) = channel
            .history()
            .timeline(from, order, limit, work)
            .unwrap();
        (page.iter().map(|it| it.seq).collect::<Vec<_>>(), next)
    };
    assert_eq!(
        read(u64::MAX, Order::Descending, 9, 9),
        (vec![8, 2, 1], None)
    );
    assert_eq!(
        read(u64::MAX, Order::Descending, 2, 9),
        (vec![8, 2], Some(2))
    );
    assert_eq!(read(7, Order::Descending, 2, 3), (vec![], Some(5)));
    assert_eq!(read(2, Order::Ascending, 9, 9), (vec![2, 8], None));
    assert_eq!(read(10, Order::Ascending, 9, 9), (vec![], None));
}
