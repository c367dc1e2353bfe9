//! The state at every position, built by applying the commits in order.
//!
//! Building it checks P32, that each commit's conditions hold, and P33, that each transaction commits at most once.

use std::collections::BTreeMap;

use serde_json::Value;

use super::Findings;
use super::records::{Records, Sent};
use crate::checker::Property::{P32, P33};
use crate::history::Nanos;
use crate::history::changes::Pos;
use crate::history::state::{Ack, Body, Kind, Outcome, Post, Values, Versions};

pub(super) struct Model<'h> {
    pub kind: Kind,
    /// In order of position.
    commits: Vec<Commit<'h>>,
    /// The writes to each key, in order of position.
    keys: BTreeMap<String, Vec<Write>>,
}

/// A transaction that changed the state.
pub(super) struct Commit<'h> {
    pub pos: Pos,
    /// For reports.
    pub name: String,
    /// None for an agent's reply.
    pub invoked: Option<Nanos>,
    pub body: Body,
    pub ack: Option<&'h Ack>,
    /// The keys that it changed. Deleting an absent key is no change.
    pub changed: Vec<String>,
    /// The number of keys afterward.
    size: usize,
}

pub(super) struct Write {
    pub pos: Pos,
    /// None for a deletion.
    pub value: Option<Value>,
}

impl<'h> Model<'h> {
    pub fn new(records: &Records<'h>, findings: &mut Findings<'_>) -> Self {
        let receipts = records.receipts();
        let mut commits = Vec::new();
        for (id, sent) in &records.transactions {
            check_repeats(records.kind, sent, findings);
            commits.extend(Commit::of_client(sent, receipts.get(id), findings));
        }
        commits.extend(Commit::of_agent(records));
        commits.sort_by_key(|commit| commit.pos);
        let mut model = Self {
            kind: records.kind,
            commits: Vec::new(),
            keys: BTreeMap::new(),
        };
        for commit in commits {
            model.apply(commit, findings);
        }
        model
    }

    pub fn commits(&self) -> &[Commit<'h>] {
        &self.commits
    }

    /// The commits at or below a position.
    pub fn commits_through(&self, pos: Pos) -> &[Commit<'h>] {
        &self.commits[..self.commits.partition_point(|it| it.pos <= pos)]
    }

    pub fn commit_at(&self, pos: Pos) -> Option<&Commit<'h>> {
        self.commits_through(pos).last().filter(|it| it.pos == pos)
    }

    /// The time before which nobody can have seen this position.
    pub fn requested(&self, pos: Pos) -> Nanos {
        let last = self.commits_through(pos).last();
        last.and_then(|commit| commit.invoked).unwrap_or(0)
    }

    /// Splits a key's writes into those at or below a position, and the later ones.
    pub fn writes(&self, key: &str, pos: Pos) -> (&[Write], &[Write]) {
        let writes = self.keys.get(key).map_or(&[][..], Vec::as_slice);
        writes.split_at(writes.partition_point(|write| write.pos <= pos))
    }

    /// The value and version of a key that exists at this position.
    pub fn get(&self, key: &str, pos: Pos) -> Option<(&Value, Pos)> {
        let write = self.writes(key, pos).0.last()?;
        Some((write.value.as_ref()?, write.pos))
    }

    pub fn version(&self, key: &str, pos: Pos) -> Option<Pos> {
        self.get(key, pos).map(|(_, version)| version)
    }

    /// Describes the first condition that does not hold at this position.
    pub fn violated(&self, conditions: &Versions, pos: Pos) -> Option<String> {
        conditions.iter().find_map(|(key, required)| {
            let actual = self.version(key, pos);
            let [required_text, actual_text] = [*required, actual].map(version_text);
            (actual != *required)
                .then(|| format!("it requires {required_text} of {key}, which had {actual_text}"))
        })
    }

    /// Describes one difference between these values and the keys with this prefix at this position.
    pub fn difference(&self, pos: Pos, prefix: &str, shown: &Values) -> Option<String> {
        for (key, shown) in shown {
            let expected = self.get(key, pos).filter(|_| key.starts_with(prefix));
            if expected != Some((&shown.value, shown.version)) {
                let expected = expected.map_or_else(
                    || "nothing".to_owned(),
                    |(value, version)| format!("{value} of version {version}"),
                );
                let (value, version) = (&shown.value, shown.version);
                return Some(format!(
                    "has {key} = {value} of version {version}, instead of {expected}"
                ));
            }
        }
        // The count avoids a pass over all keys that ever existed.
        if shown.len() == self.commits_through(pos).last().map_or(0, |it| it.size) {
            return None;
        }
        let keys = self.keys.range(prefix.to_owned()..).map(|(key, _)| key);
        let mut keys = keys.take_while(|key| key.starts_with(prefix));
        let missing = keys.find(|key| self.get(key, pos).is_some() && !shown.contains_key(*key));
        missing.map(|key| format!("lacks {key}"))
    }

    fn apply(&mut self, mut commit: Commit<'h>, findings: &mut Findings<'_>) {
        let (pos, at) = (commit.pos, commit.invoked.unwrap_or(0));
        let mut add = |property, what: &str| {
            let what = format!("{} committed at {pos}, but {what}", commit.name);
            findings.add(property, (at, at), &what);
        };
        let previous = self.commits.last();
        let (last, mut size) = previous.map_or((Pos::default(), 0), |it| (it.pos, it.size));
        if pos == last {
            return add(P33, "that position was already taken");
        }
        let is_next = match commit.body.message {
            Some(_) => pos.seq == last.seq + 1,
            None if self.kind.has_retention() => pos.seq == last.seq,
            None => (pos.seq, pos.change) == (last.seq, last.change + 1),
        };
        if !is_next {
            add(P33, &format!("the last known commit is at {last}"));
        }
        if let Some(what) = self.violated(&commit.body.conditions, last) {
            add(P32, &what);
        }
        let sums = self.sums(&commit.body, last, &mut |what| add(P33, what));
        if let Some(ack) = commit.ack.filter(|ack| ack.sums != sums) {
            add(P33, &format!("has the sums {:?}, not {sums:?}", ack.sums));
        }
        let set = commit.body.set.clone().into_iter();
        let added = sums.into_iter().map(|(key, sum)| (key, Value::from(sum)));
        let written = set.chain(added).map(|(key, value)| (key, Some(value)));
        let deleted = commit.body.delete.iter().map(|key| (key.clone(), None));
        for (key, value) in written.chain(deleted) {
            let existed = self.get(&key, pos).is_some();
            if existed || value.is_some() {
                size = size + usize::from(value.is_some()) - usize::from(existed);
                commit.changed.push(key.clone());
                self.keys.entry(key).or_default().push(Write { pos, value });
            }
        }
        self.commits.push(Commit { size, ..commit });
    }

    fn sums(&self, body: &Body, pos: Pos, add: &mut impl FnMut(&str)) -> BTreeMap<String, i64> {
        let mut sums = BTreeMap::new();
        for (key, amount) in &body.add {
            let before = self.get(key, pos).map_or(Some(0), |(it, _)| it.as_i64());
            match before.and_then(|before| before.checked_add(*amount)) {
                Some(sum) => _ = sums.insert(key.clone(), sum),
                None => add(&format!("{key} cannot be added to")),
            }
        }
        sums
    }
}

impl<'h> Commit<'h> {
    /// The position of its message if it has one, and otherwise its own.
    pub fn first_pos(&self) -> Pos {
        match self.body.message {
            Some(_) => Pos::of_message(self.pos.seq),
            None => self.pos,
        }
    }

    fn of_client(
        sent: &Sent<'h>,
        receipt: Option<&Pos>,
        findings: &mut Findings<'_>,
    ) -> Option<Self> {
        let transaction = sent.transaction;
        let name = format!("transaction {}", transaction.id);
        let (pos, ack) = match sent.result().map(|attempt| &attempt.outcome) {
            Some(Outcome::Committed(ack)) => (ack.pos, Some(ack)),
            _ => (*receipt?, None),
        };
        if ack.is_none() && !sent.is_unknown() {
            let what = format!("{name} was rejected, but committed at {pos}");
            findings.add(P33, (transaction.invoked, transaction.invoked), &what);
        }
        transaction.body.is_write().then(|| Self {
            invoked: Some(transaction.invoked),
            ack,
            ..Self::new(pos, name, transaction.body.clone())
        })
    }

    /// The text of each reply is the transaction that must have committed with it.
    fn of_agent(records: &Records<'h>) -> impl Iterator<Item = Self> {
        let replies = records.log().iter().filter(|seen| seen.reply.is_some());
        replies.filter_map(|reply| {
            let (seq, message) = (reply.seq, reply.body.clone());
            let body = Body {
                message: Some(Post { message }),
                ..serde_json::from_str(&reply.body).ok()?
            };
            let pos = Pos { seq, change: 1 };
            Some(Self::new(pos, format!("reply {seq}"), body))
        })
    }

    fn new(pos: Pos, name: String, body: Body) -> Self {
        Self {
            pos,
            name,
            invoked: None,
            body,
            ack: None,
            changed: Vec::new(),
            size: 0,
        }
    }
}

fn check_repeats(kind: Kind, sent: &Sent<'_>, findings: &mut Findings<'_>) {
    let Some(first) = sent.result() else {
        return;
    };
    for repeat in sent.results().skip(1) {
        let is_same = match (&first.outcome, &repeat.outcome) {
            // The text of a trimmed message is gone.
            (Outcome::Committed(first), Outcome::Committed(repeat))
                if kind.has_retention() && repeat.message.is_none() =>
            {
                (first.pos, &first.sums) == (repeat.pos, &repeat.sums)
            }
            (first, repeat) => first == repeat,
        };
        if !is_same {
            let what = format!("{first:?} was repeated as {repeat:?}");
            findings.add(P33, (first.returned, repeat.returned), &what);
        }
    }
}

fn version_text(version: Option<Pos>) -> String {
    version.map_or_else(|| "no version".to_owned(), |pos| format!("version {pos}"))
}
