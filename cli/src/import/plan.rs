//! Finds the records that are missing from the channel, and builds a post for each.

use std::collections::HashMap;
use std::collections::VecDeque;

use data_encoding::HEXLOWER;
use sha2::Digest as _;
use sha2::Sha256;
use uuid::Uuid;

use super::present;
use super::record::Contents;
use super::record::Form;
use super::record::Record;
use super::report::Remark;
use super::report::Remarks;
use super::retention;
use crate::channel::Channel;
use crate::channel::check_after;
use crate::error::Error;
use crate::http::Request;
use crate::message::Message;

/// The state of an import. Records are identified by their index.
pub struct Plan<'a> {
    pub records: &'a [Record],
    pub pending: VecDeque<usize>,
    /// The number of leading records that retention has removed, or would remove at once.
    pub expired: usize,
    /// The channel's head, for as long as the import is its only writer.
    pub exclusive_head: Option<u64>,
    /// Whether the channel held nothing but the first messages of the file.
    pub is_prefix: bool,
    /// The records whose text is still to be appended, with their seqs.
    pub open_streams: Vec<(&'a Record, u64)>,
    /// The records whose reactions or deletion may be missing, with their seqs.
    pub unfinished: Vec<(&'a Record, u64)>,
    remarks: &'a mut Remarks,
    /// The seq after which the import begins.
    base: u64,
    is_matched_by_time: bool,
    /// For each record, its message once that is in the channel or has expired.
    stored: Vec<Option<Stored>>,
    /// The last record whose `supersedes` the destination has refused.
    refused: Option<usize>,
}

/// The id of a message, and the seq that a reply in its thread names. Those of an expired one may be unknown.
#[derive(Clone, Copy, Default)]
struct Stored {
    id: Option<Uuid>,
    seq: Option<u64>,
    /// The seq of the message itself, unless it has expired.
    own_seq: Option<u64>,
}

impl<'a> Plan<'a> {
    pub async fn new(
        channel: &Channel<'_>,
        contents: &'a mut Contents,
        after: Option<u64>,
    ) -> Result<Plan<'a>, Error> {
        let head = channel.head().await?.position.seq;
        let mut plan = Plan {
            records: &contents.records,
            pending: VecDeque::new(),
            exclusive_head: after.is_none().then_some(head),
            expired: 0,
            is_prefix: true,
            open_streams: Vec::new(),
            unfinished: Vec::new(),
            remarks: &mut contents.remarks,
            base: after.unwrap_or(0),
            is_matched_by_time: contents.is_matched_by_time,
            stored: vec![None; contents.records.len()],
            refused: None,
        };
        check_after(plan.base, head)?;
        let mut messages = present::read(channel, plan.base, head).await?;
        let cutoff_ms = match plan.records.first().and_then(|it| it.timestamp) {
            Some(_) => retention::cutoff_ms(channel).await?,
            None => 0,
        };
        messages.retain(|message| message.timestamp >= cutoff_ms);
        plan.skip_expired(&messages, cutoff_ms);
        if !(plan.is_matched_by_time && plan.find_by_time(&messages)) {
            plan.find_present(&messages);
        }
        plan.is_prefix &= plan.base == 0;
        let all = 0..plan.records.len();
        plan.pending = all.filter(|index| plan.stored[*index].is_none()).collect();
        Ok(plan)
    }

    /// Fails if the import would mix its messages with others, although it has no `--after`.
    pub fn check_unused(&self) -> Result<(), Error> {
        match self.exclusive_head {
            Some(head) if !self.is_prefix && !self.pending.is_empty() => {
                Err(Error::Input(format!(
                    "the channel has other messages; --after {head} appends the whole file, \
                 and --after 0 appends only the missing messages"
                )))
            }
            _ => Ok(()),
        }
    }

    /// Returns the records that still need a write.
    pub fn incomplete(&self) -> impl Iterator<Item = &Record> {
        let begun = self.open_streams.iter().chain(&self.unfinished);
        let pending = self.pending.iter().map(|index| &self.records[*index]);
        pending.chain(begun.map(|(record, _)| *record))
    }

    /// Builds the post for a record. Returns `None` for a reply whose parent or root is not stored yet.
    pub fn request(&self, channel: &Channel<'_>, index: usize) -> Option<Request> {
        let record = &self.records[index];
        let mut post = record.post();
        if let Some(parent) = record.parent {
            post.reply_to = self.stored[parent]?.id;
        }
        if let Some(root) = record.root {
            post.thread = self.stored[root]?.seq;
        }
        if let Some(first) = self.first_superseded(index) {
            post.supersedes = self.stored[first]?.own_seq;
        }
        // Every run derives the same key, because a post of an interrupted run may still be in flight.
        let digest = HEXLOWER.encode(&Sha256::digest(&record.message)[..8]);
        // The export of a later period begins at index 0 again.
        let time = record.timestamp.filter(|_| self.is_matched_by_time);
        let key = format!("import-{}-{index}-{digest}", time.unwrap_or(self.base));
        Some(record.mark(channel.post_request(&key, &post)))
    }

    /// Returns the oldest record that a record supersedes. The one that it names may have expired.
    fn first_superseded(&self, index: usize) -> Option<usize> {
        let record = &self.records[index];
        let first = record.supersedes.filter(|_| self.refused != Some(index))?;
        let start = self.records[..index].partition_point(|it| it.seq < Some(first));
        (start.max(self.expired)..index).find(|it| self.records[*it].username == record.username)
    }

    /// Makes the first pending record supersede nothing. Returns whether that changes its post.
    pub fn forget_supersedes(&mut self) -> bool {
        let had_target = self.first_superseded(self.pending[0]).is_some();
        self.refused = Some(self.pending[0]);
        had_target
    }

    /// Detaches the thread of the first pending record from its trimmed root, which a cluster below feature level 11
    /// requires. Returns whether the record had a root.
    pub fn forget_root(&mut self) -> bool {
        let root = self.records[self.pending[0]].root;
        root.and_then(|root| self.stored[root].as_mut()?.seq.take())
            .is_some()
    }

    /// Marks the first pending record as written, as `message`.
    pub fn acknowledge(&mut self, message: &Message) {
        let index = self
            .pending
            .pop_front()
            .expect("only pending records are posted");
        self.store(index, message);
        let record = &self.records[index];
        let lacks_id = |parent: usize| self.stored[parent].is_some_and(|it| it.id.is_none());
        if record.parent.is_some_and(lacks_id) {
            self.remarks.add(Remark::UnknownParent, record.location);
        }
        if record.root.is_some() && message.thread().is_none() {
            self.remarks.add(Remark::UnknownRoot, record.location);
        }
        if record.supersedes.is_some() && message.field("supersedes").is_null() {
            self.remarks.add(Remark::Supersedes, record.location);
        }
        self.exclusive_head = self.exclusive_head.map(|_| message.seq);
    }

    /// Links a record to its message, and notes what the message lacks.
    fn store(&mut self, index: usize, message: &Message) {
        let record = &self.records[index];
        self.stored[index] = Some(Stored {
            id: Some(message.id),
            own_seq: Some(message.seq),
            // Threads do not nest. An earlier import of a longer history may have put this root into one.
            seq: message.thread().or(Some(message.seq)),
        });
        let parts = message.field("parts").as_array().map_or(0, Vec::len);
        if record.is_streamed() && message.is_streaming() {
            self.open_streams.push((record, message.seq));
        } else if record.is_streamed()
            && (message.message != record.message || parts < record.parts.len())
        {
            self.remarks.add(Remark::IncompleteText, record.location);
        }
        let counts = message.field("reactions").as_array();
        let lacks_reactions = record.reactions.iter().any(|(key, users)| {
            let stored = counts.into_iter().flatten().find(|it| it["key"] == *key);
            stored.and_then(|it| it["count"].as_u64()) < Some(users.len() as u64)
        });
        if lacks_reactions || record.form == Form::Deleted && message.field("deleted") != true {
            self.unfinished.push((record, message.seq));
        }
    }

    /// Skips the records that are too old for the channel, and those that it has trimmed since an earlier run.
    fn skip_expired(&mut self, messages: &[Message], cutoff_ms: u64) {
        let records = self.records;
        let too_old =
            records.partition_point(|it| it.timestamp.is_some_and(|time_ms| time_ms < cutoff_ms));
        let trimmed = messages
            .first()
            .map_or(0, |first| first.seq - 1 - self.base) as usize;
        let starts = too_old..=records.len().min(too_old + trimmed);
        let start = present::find_start(records, messages, too_old.max(trimmed), starts.clone());
        self.expired = match (start, self.exclusive_head) {
            (None, None) => present::find_first(records, messages, starts).unwrap_or(too_old),
            _ => start.unwrap_or(too_old),
        };
        for (index, record) in records[..self.expired].iter().enumerate() {
            // The import was the only writer, so these records had consecutive seqs.
            let is_known = start.is_some() && self.exclusive_head.is_some() && index >= too_old;
            let seq = is_known.then(|| messages[0].seq - (self.expired - index) as u64);
            self.stored[index] = Some(Stored {
                id: None,
                seq,
                own_seq: None,
            });
            self.remarks.add(Remark::Expired, record.location);
        }
    }

    /// Finds the records that an earlier export had, although they may have been edited since. Returns false, and changes
    /// nothing, if a missing record is older than the channel's newest message.
    fn find_by_time(&mut self, messages: &[Message]) -> bool {
        let records = &self.records[self.expired..];
        let (mut rest, mut found, mut deleted) =
            (messages.iter().peekable(), Vec::new(), Vec::new());
        for record in records {
            while let Some(older) = rest.next_if(|it| Some(it.timestamp) < record.timestamp) {
                let is_deleted = !found.is_empty() && older.field("deleted") != true;
                deleted.extend(is_deleted.then_some(record.location));
            }
            match rest.next() {
                Some(message) if Some(message.timestamp) == record.timestamp => found.push(message),
                Some(_) => return false,
                None => break,
            }
        }
        for ((index, record), message) in (self.expired..).zip(records).zip(found) {
            self.store(index, message);
            let stored = fingerprint(&message.username, present::posted_text(message));
            if !record.is_streamed() && stored != fingerprint(&record.username, &record.message) {
                self.remarks.add(Remark::SlackEdited, record.location);
            }
        }
        for location in deleted {
            self.remarks.add(Remark::SlackDeleted, location);
        }
        true
    }

    /// Finds the records that are in the channel. Each message matches at most one record, so repeated texts are
    /// all imported.
    fn find_present(&mut self, messages: &[Message]) {
        if messages.is_empty() {
            return;
        }
        let records = self.records;
        let mut by_text: HashMap<_, Vec<usize>> = HashMap::new();
        let mut streamed: HashMap<&str, Vec<usize>> = HashMap::new();
        for (index, record) in records.iter().enumerate().rev() {
            let same = by_text.entry(fingerprint(&record.username, &record.message));
            same.or_default().push(index);
            if record.is_streamed() {
                streamed.entry(&record.username).or_default().push(index);
            }
        }
        for (expected, message) in (self.expired..).zip(messages) {
            let first_missing = |indexes: Option<&mut Vec<usize>>| {
                let indexes = indexes?;
                while indexes
                    .pop_if(|index| self.stored[*index].is_some())
                    .is_some()
                {}
                indexes.last().copied()
            };
            let text = present::posted_text(message);
            let may_be_partial = message.is_streaming() || message.field("interrupted") == true;
            let index = first_missing(streamed.get_mut(message.username.as_str()))
                .filter(|index| may_be_partial && records[*index].message.starts_with(text))
                .or_else(|| first_missing(by_text.get_mut(&fingerprint(&message.username, text))));
            if let Some(index) = index {
                self.store(index, message);
            }
            self.is_prefix &= index == Some(expected);
        }
    }
}

fn fingerprint<'a>(username: &'a str, text: &'a str) -> (&'a str, &'a str) {
    (username, present::unescaped(text))
}
