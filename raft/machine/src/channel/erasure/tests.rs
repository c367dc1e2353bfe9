//! Compares a replica that erases with one that does not.

use accord_types::Order;
use proptest::prelude::*;

use super::*;
use crate::channel::Extended;
use crate::channel::{
    Append, AppendFields, Checked, Delete, Edit, Extras, History, NewPart, PageLimit, Post,
    Schedule, SocketAppend, Trim, Unschedule,
};
use crate::directory::tasks::Fence;
use crate::testing::{Rows, encode_part};
use crate::{ChannelMachine, Message, Overlay, SessionId};

const ALL: PageLimit = PageLimit {
    items: usize::MAX,
    bytes: usize::MAX,
};

#[derive(Debug, Clone, Copy)]
enum Action {
    Post {
        is_streaming: bool,
        is_refused: bool,
    },
    /// The number is the distance of the target from the head.
    Edit(u64),
    Delete(u64),
    Append(u64, u64, bool),
    Trim(u64),
    Schedule,
    Unschedule,
}

#[derive(Debug, Clone)]
struct Entry {
    actions: Vec<Action>,
    is_duplicated: bool,
    erases: bool,
}

fn entries() -> impl Strategy<Value = Vec<Entry>> {
    let post = (any::<bool>(), prop::bool::weighted(0.1));
    let action = prop_oneof![
        6 => post.prop_map(|(is_streaming, is_refused)| Action::Post { is_streaming, is_refused }),
        2 => (0..8_u64).prop_map(Action::Edit),
        2 => (0..8_u64).prop_map(Action::Delete),
        10 => (0..3_u64, 0..2_u64, any::<bool>()).prop_map(|(back, index, is_end)| Action::Append(back, index, is_end)),
        1 => (0..8_u64).prop_map(Action::Trim),
        1 => prop_oneof![Just(Action::Schedule), Just(Action::Unschedule)],
    ];
    let entry = (
        prop::collection::vec(action, 1..4),
        prop::bool::weighted(0.1),
        prop::bool::weighted(0.2),
    );
    let entry = entry.prop_map(|(actions, is_duplicated, erases)| Entry {
        actions,
        is_duplicated,
        erases,
    });
    prop::collection::vec(entry, 1..40)
}

fn command(action: Action, head: u64, text: &str) -> Command<'_> {
    let (author, seq) = ("ada", |back| head.saturating_sub(back));
    let post = Post {
        id: [1; 16],
        username: author,
        body: text,
        key: None,
        expected_head: None,
        reply_to: None,
    };
    let part = |back: u64| AppendFields {
        part: (back + head).is_multiple_of(2).then_some(NewPart {
            id: "a",
            json: "<part>",
        }),
    };
    match action {
        Action::Post {
            is_streaming,
            is_refused,
        } => Command::ExtendedPost(Extended {
            base: Post {
                expected_head: is_refused.then_some(u64::MAX),
                ..post
            },
            extras: Extras {
                is_streaming,
                data: Some(text),
                ..Extras::default()
            },
        }),
        Action::Edit(back) => Command::Edit(Edit {
            seq: seq(back),
            author,
            text: Some(text),
            data: Some(None),
            key: None,
            bytes_max: 99,
        }),
        Action::Delete(back) => Command::Delete(Delete {
            seq: seq(back),
            author: Some(author),
        }),
        Action::Append(back, index, is_end) if back % 3 == 1 => {
            Command::SocketAppend(SocketAppend {
                append: Append {
                    seq: seq(back),
                    author,
                    index,
                    text,
                    fields: part(back),
                    is_end,
                },
                socket: 1,
                is_pipelined: true,
            })
        }
        Action::Append(back, index, is_end) if back % 2 == 0 => {
            Command::CheckedAppend(Checked(Append {
                seq: seq(back),
                author,
                index,
                text,
                fields: part(back),
                is_end,
            }))
        }
        Action::Append(back, index, is_end) => Command::Append(Append {
            seq: seq(back),
            author,
            index,
            text,
            fields: part(back),
            is_end,
        }),
        Action::Trim(back) => Command::Trim(Trim { through: seq(back) }),
        Action::Schedule => Command::Schedule(Schedule {
            post,
            due_ms: 9,
            call: None,
            fence: Fence::NONE,
        }),
        Action::Unschedule => Command::Unschedule(Unschedule { id: post.id }),
    }
}

#[derive(Default)]
struct Replica {
    rows: Rows,
    review: Review,
}

impl Replica {
    fn apply(&mut self, log_index: u64, payload: &Bytes) -> Applied {
        self.rows.log.insert(log_index, payload.clone());
        let mut machine = ChannelMachine::load(&self.rows).unwrap();
        let mut overlay = Overlay::new(&self.rows);
        let applied = machine.apply(&mut overlay, log_index, payload).unwrap();
        self.rows.apply(overlay.into_writes());
        if leaves_text(payload, &applied) {
            // This hint is too high, like that of a snapshot that was installed while entries were applied.
            self.review.add(
                log_index..=log_index,
                Some(keys::index(Pos::of(machine.head().seq + 2))),
            );
        }
        applied
    }

    fn erase(&mut self) {
        let mut review = std::mem::take(&mut self.review);
        while !review.is_done() {
            let blanked = review.step(&self.rows).unwrap();
            self.rows.log.extend(blanked);
        }
        if let Some((first, row)) = floor_row(&self.rows).unwrap() {
            self.rows.log = self.rows.log.split_off(&row.log_index);
            self.rows.index = self.rows.index.split_off(&keys::index(first));
        }
    }

    fn messages(&self) -> Vec<Message> {
        History::new(&self.rows)
            .unwrap()
            .page(0, Order::Ascending, ALL)
            .unwrap()
    }

    /// Returns the log from the floor on, with every entry blanked.
    fn canonical_log(&self) -> Vec<Bytes> {
        let floor = floor_row(&self.rows)
            .unwrap()
            .map_or(0, |(_, row)| row.log_index);
        let mut blanker = Blanker::new(None);
        let blank = |(index, payload): (&u64, &Bytes)| {
            blanker
                .blank(&self.rows, *index, payload)
                .unwrap()
                .unwrap_or(payload.clone())
        };
        self.rows.log.range(floor..).map(blank).collect()
    }
}

proptest! {
    #[test]
    fn erasure_removes_exactly_the_texts_that_no_read_returns(entries in entries()) {
        let (mut plain, mut erasing) = (Replica::default(), Replica::default());
        let (mut texts, mut log_index) = (Vec::new(), 0);
        for entry in entries {
            let (head, first) = (crate::channel::head(&plain.rows).unwrap().seq, texts.len());
            texts.extend((first..first + entry.actions.len()).map(|number| format!("<text {number}>")));
            let commands = entry.actions.iter().zip(&texts[first..]);
            let commands: Vec<_> = commands.map(|(action, text)| command(*action, head, text)).collect();
            let part = encode_part(SessionId { node: 1, sequence: 1 }, first as u64 + 1, &commands).unwrap();
            let payload = Batch::concat(1, &[part]).unwrap();
            for _ in 0..=u8::from(entry.is_duplicated) {
                log_index += 1;
                prop_assert_eq!(plain.apply(log_index, &payload), erasing.apply(log_index, &payload));
            }
            if !entry.erases {
                continue;
            }
            erasing.erase();
            prop_assert_eq!(plain.messages(), erasing.messages());
            prop_assert_eq!(plain.canonical_log(), erasing.canonical_log());
            let visible = format!("{:?}", plain.messages());
            let stored: String = erasing.rows.log.values().map(|payload| String::from_utf8_lossy(payload)).collect();
            prop_assert!(!stored.contains("<part>"));
            for text in &texts {
                prop_assert!(visible.contains(text) || !stored.contains(text), "{text} is still stored");
            }
            // A replay reads the appends of a stream that was not edited.
            for message in plain.messages().iter().filter(|it| it.details.as_ref().is_some_and(|it| it.edited_ms.is_none())) {
                for text in texts.iter().filter(|text| message.body.find(*text) > Some(0)) {
                    prop_assert!(stored.contains(text), "{text} is lost");
                }
            }
        }
    }
}
