//! A user who posts, streams, edits and deletes their own messages, and reacts and replies to everyone's.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use serde_json::json;

use super::{Recent, Sender, Slot, pace};
use crate::history::changes::Op;
use crate::rng::Rng;
use crate::workload::Client;

const REACTION_KEYS: [&str; 3] = ["👍", "a/b", "yes"];
/// A writer changes this many of its newest messages.
const OWN_MAX: usize = 10;
/// The most appends that are pipelined.
const BURST_MAX: u64 = 6;

struct Writer {
    user: String,
    rng: Rng,
    sender: Sender,
    words: u64,
    /// Its complete messages that are not deleted.
    own: VecDeque<u64>,
    /// Its open stream, and the next index.
    stream: Option<(u64, u64)>,
    reactions: BTreeSet<(u64, &'static str)>,
}

pub(super) async fn run(mut client: Client, slot: Slot) {
    let context = Arc::clone(&client.context);
    let mut phase = context.phase.clone();
    let mut pace = pace(client.per_second, &mut client.rng);
    let mut current: Option<Writer> = None;
    while pace.wait(&mut phase).await {
        let Some(target) = context.changes.current(slot) else {
            continue;
        };
        current.take_if(|writer| !Arc::ptr_eq(&writer.sender.target, &target));
        let writer = current.get_or_insert_with(|| Writer {
            user: client.name.clone(),
            rng: Rng::new(client.rng.next_u64()),
            sender: Sender::new(
                &context,
                target,
                &client.name,
                Rng::new(client.rng.next_u64()),
            ),
            words: 0,
            own: VecDeque::new(),
            stream: None,
            reactions: BTreeSet::new(),
        });
        match context.changes.is_enabled() {
            true => Box::pin(writer.act()).await,
            false => Box::pin(writer.post(false, None, false)).await,
        }
    }
    // An open stream holds back the trim that the final reads expect.
    if let Some(mut writer) = current.filter(|it| it.sender.target.has_retention())
        && let Some((seq, _)) = writer.stream
    {
        Box::pin(writer.sender.send(vec![Op::Stop { seq }])).await;
    }
}

impl Writer {
    async fn act(&mut self) {
        let recent = self.sender.target.pick_recent(&mut self.rng);
        let has_data = self.rng.below(2) == 0;
        match (self.rng.below(20), recent) {
            (0..3, _) if !self.own.is_empty() => self.edit().await,
            (3..5, _) if !self.own.is_empty() => self.delete().await,
            (5..9, Some(recent)) => self.react(recent.seq).await,
            (9..13, _) => self.stream(has_data).await,
            (13, _) => {
                self.sender.repeat().await;
                self.sender.repeat_with_other_text().await;
            }
            (14..16, Some(root)) if !root.is_reply => {
                self.post(has_data, Some(root.seq), false).await
            }
            _ => self.post(has_data, None, false).await,
        }
    }

    async fn post(&mut self, has_data: bool, thread: Option<u64>, streaming: bool) {
        let word = self.word();
        let data = has_data.then(|| json!({"word": word, "list": [1, {"é": null}]}));
        let post = Op::Post {
            text: word.clone(),
            data,
            thread,
            streaming,
        };
        let Some(ack) = self.sender.send(vec![post]).await else {
            return;
        };
        self.sender.target.remember(Recent {
            seq: ack.seq,
            word,
            is_reply: thread.is_some(),
        });
        match streaming {
            true => self.stream = Some((ack.seq, 0)),
            false => self.keep(ack.seq),
        }
    }

    async fn edit(&mut self) {
        let seq = self.take_own();
        let word = self.word();
        let data = Some(json!({"word": word}));
        let (text, data, keeps_data) = match self.rng.below(4) {
            0 => (None, data, false),
            1 => (Some(word), data, false),
            2 => (Some(word), None, false),
            _ => (Some(word), None, true),
        };
        if self
            .sender
            .send(vec![Op::Edit {
                seq,
                text,
                data,
                keeps_data,
            }])
            .await
            .is_some()
        {
            self.keep(seq);
        }
    }

    async fn delete(&mut self) {
        let seq = self.take_own();
        self.sender.send(vec![Op::Delete { seq }]).await;
    }

    /// Toggles a reaction. A rejection is permanent, so later toggles are rejected as well.
    async fn react(&mut self, seq: u64) {
        let existing = self
            .reactions
            .last()
            .copied()
            .filter(|_| self.rng.below(3) == 0);
        let (seq, key) = existing.unwrap_or((seq, *self.rng.pick(&REACTION_KEYS)));
        let on = !self.reactions.remove(&(seq, key));
        let react = Op::React {
            seq,
            key: key.to_owned(),
            on,
        };
        if self.sender.send(vec![react]).await.is_some() && on {
            self.reactions.insert((seq, key));
        }
    }

    /// Opens a stream or continues it. It may then end, be stopped or be deleted.
    async fn stream(&mut self, has_data: bool) {
        if self.stream.is_none() {
            self.post(has_data, None, true).await;
        }
        let Some((seq, first)) = self.stream.take() else {
            return;
        };
        let next = first + 1 + self.rng.below(BURST_MAX);
        let ending = self.rng.below(8);
        let appends = (first..next).map(|index| Op::Append {
            seq,
            index,
            text: format!(" {index}é"),
            end: ending < 3 && index + 1 == next,
        });
        if self.sender.send(appends.collect()).await.is_none() {
            return;
        }
        match ending {
            0..3 => self.keep(seq),
            3 => {
                if self.sender.send(vec![Op::Stop { seq }]).await.is_some() {
                    self.keep(seq);
                }
            }
            4 => drop(self.sender.send(vec![Op::Delete { seq }]).await),
            _ => self.stream = Some((seq, next)),
        }
    }

    /// Removes a message from `own`. It returns only after an acknowledgement, so nothing follows an uncertain write.
    fn take_own(&mut self) -> u64 {
        let place = self.rng.below(self.own.len() as u64) as usize;
        self.own
            .remove(place)
            .expect("the place is below the length")
    }

    fn keep(&mut self, seq: u64) {
        self.own.push_front(seq);
        self.own.truncate(OWN_MAX);
    }

    /// Returns a word that is part of no other word in the channel.
    fn word(&mut self) -> String {
        self.words += 1;
        format!("{}{}x", self.user, self.words)
    }
}
