//! Searches many channels at once, newest first (docs/adr/0056).
//!
//! Each channel has a cursor. A step scans a few messages at the newest cursor, so all cursors move back in time
//! together, and the matches above the newest one are complete.

use std::collections::{BTreeMap, BinaryHeap};
use std::ops::{ControlFlow, Range};

use bincode::{Decode, Encode};

use super::expiry;
use super::history::{Expected, History, PageLimit};
use super::index::index_at;
use super::message::Message;
use super::words::Words;
use crate::{MachineError, Pos};

/// The size of the texts at which a page of matches ends.
pub const MATCH_BYTES_MAX: usize = 256 << 10;

/// The number of messages in a channel's first step, and in its largest. Each step is at least four times the last.
const STEP_MESSAGES: Range<usize> = 16..1_024;
/// The size of the texts at which a step ends.
const STEP_BYTES_MAX: usize = 1 << 20;
/// The number of messages in one step of each channel together. The next page scans up to that many again.
const ROUND_MESSAGES: usize = 256_000;
/// The work of a step besides its messages, counted in messages.
const STEP_COST: usize = 64;
/// The work of a binary search in a channel's index, and of reading two log entries.
const SEEK_COST: usize = 256;

/// The place of a message among those of all channels.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct SearchKey {
    pub timestamp_ms: u64,
    pub channel: [u8; 16],
    pub seq: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct SearchQuery {
    /// `None` matches every message that is not deleted.
    pub words: Option<String>,
    pub author: Option<String>,
    /// Only the messages below this key match.
    pub before: SearchKey,
    pub limit: usize,
    /// The user whose reactions are marked.
    pub reader: Option<String>,
}

/// A page of matches. It has all of them from `next` up.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct Matches {
    pub messages: BTreeMap<SearchKey, Message>,
    /// The `before` of the next page, if there may be more matches.
    pub next: Option<SearchKey>,
    text_bytes: usize,
}

#[derive(Debug)]
pub struct MergedSearch {
    query: SearchQuery,
    words: Option<Words>,
    cursors: BinaryHeap<Cursor>,
    step_messages_max: usize,
    /// The number of messages scanned so far, and of the matches among them.
    scanned: usize,
    matched: usize,
    matches: Matches,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Cursor {
    /// The channel's remaining messages are below this key.
    bound: SearchKey,
    group: u64,
    channel: [u8; 16],
    /// The newest remaining message, once it is known.
    next_seq: Option<u64>,
    step: Expected,
}

impl SearchKey {
    /// The key above all messages.
    pub const END: SearchKey = SearchKey {
        timestamp_ms: u64::MAX,
        channel: [u8::MAX; 16],
        seq: u64::MAX,
    };
}

impl Matches {
    /// Adds the page of other channels, and keeps at most `limit` messages.
    pub fn merge(&mut self, other: Matches, limit: usize) {
        if let Some(next) = other.next {
            self.end_at(next);
        }
        for (key, message) in other.messages {
            self.add(key, message, limit);
        }
    }

    fn add(&mut self, key: SearchKey, message: Message, limit: usize) {
        if Some(key) < self.next {
            return;
        }
        self.text_bytes += message.text_bytes();
        self.messages.insert(key, message);
        while (self.messages.len() > limit || self.text_bytes > MATCH_BYTES_MAX)
            && let Some(&second_oldest) = self.messages.keys().nth(1)
        {
            self.end_at(second_oldest);
        }
    }

    fn end_at(&mut self, next: SearchKey) {
        self.next = self.next.max(Some(next));
        while let Some(oldest) = self.messages.first_entry()
            && *oldest.key() < next
        {
            self.text_bytes -= oldest.remove().text_bytes();
        }
    }
}

impl MergedSearch {
    /// Begins a search of the channels with these groups and ids.
    #[must_use]
    pub fn new(query: SearchQuery, channels: &[(u64, [u8; 16])]) -> MergedSearch {
        let cursors = channels.iter().map(|&(group, channel)| Cursor {
            bound: query.before,
            group,
            channel,
            next_seq: None,
            step: Expected::messages(STEP_MESSAGES.start),
        });
        let per_channel = ROUND_MESSAGES / channels.len().max(1);
        MergedSearch {
            words: query.words.as_deref().map(Words::new),
            cursors: cursors.collect(),
            step_messages_max: per_channel.clamp(STEP_MESSAGES.start, STEP_MESSAGES.end),
            scanned: 0,
            matched: 0,
            matches: Matches::default(),
            query,
        }
    }

    /// Returns the group whose history the next step needs, or `None` if the page is complete.
    #[must_use]
    pub fn next_group(&self) -> Option<u64> {
        let newest = self.cursors.peek()?;
        (Some(newest.bound) > self.matches.next).then_some(newest.group)
    }

    /// Whether the next page would start below this one, if the search ended now.
    #[must_use]
    pub fn has_advanced(&self) -> bool {
        (self.cursors.peek()).is_none_or(|newest| newest.bound < self.query.before)
    }

    /// Ends the search of the channel of [`MergedSearch::next_group`].
    pub fn skip_group(&mut self) {
        self.cursors.pop();
    }

    /// Continues in the channel of [`MergedSearch::next_group`]. Subtracts the work from `work`, and breaks if that is
    /// used up.
    ///
    /// # Errors
    /// If the rows or the log cannot be read.
    pub fn step(
        &mut self,
        history: &History<'_>,
        work: &mut PageLimit,
    ) -> Result<ControlFlow<()>, MachineError> {
        let Some(mut cursor) = self.cursors.pop() else {
            return Ok(ControlFlow::Break(()));
        };
        let from = match cursor.next_seq {
            Some(seq) => self.scan(history, &mut cursor, seq, work)?,
            None => history.start(&mut cursor, work)?,
        };
        if from >= history.head.oldest() {
            cursor.next_seq = Some(from);
            self.cursors.push(cursor);
        }
        work.items = work.items.saturating_sub(STEP_COST);
        Ok(work.take(0))
    }

    #[must_use]
    pub fn finish(mut self) -> Matches {
        if let Some(newest) = self.cursors.peek() {
            self.matches.end_at(newest.bound);
        }
        self.matches
    }

    /// Estimates how many more messages of each channel the page needs, from its rate of matches so far. A search for a
    /// rare word thus skips the short steps, in which seeking costs more than scanning.
    fn messages_needed(&self) -> usize {
        let missing = self.query.limit.saturating_sub(self.matched);
        let in_all = (self.scanned / (self.matched + 1)).saturating_mul(missing);
        self.step_messages_max
            .min(in_all / (self.cursors.len() + 1))
    }

    /// Scans back from the message `from`. Returns the newest message that remains.
    fn scan(
        &mut self,
        history: &History<'_>,
        cursor: &mut Cursor,
        from: u64,
        work: &mut PageLimit,
    ) -> Result<u64, MachineError> {
        if !(history.head.oldest()..=history.head.seq).contains(&from) {
            return Ok(0);
        }
        let needed = self.messages_needed();
        if needed > cursor.step.messages {
            cursor.step = cursor.step.scaled_to(needed);
        }
        let (author, words) = (self.query.author.as_deref(), &mut self.words);
        let is_match = |username: &str, body: &str| {
            author.is_none_or(|author| username == author)
                && words.as_mut().is_none_or(|words| words.are_in(body))
        };
        let (mut messages, mut entries, mut bytes, mut found) = (0, 0, 0, Vec::new());
        history.scan(from, cursor.step, is_match, |scanned, message| {
            cursor.bound = SearchKey {
                timestamp_ms: scanned.timestamp_ms,
                channel: cursor.channel,
                seq: scanned.seq,
            };
            messages += 1;
            entries += usize::from(scanned.ends_entry);
            bytes += scanned.text_bytes;
            let _ = work.take(scanned.text_bytes);
            if let Some(message) = message.filter(|_| Some(cursor.bound) >= self.matches.next) {
                found.push((cursor.bound, message.detached()));
            }
            // A step ends with a whole log entry, which the next one would otherwise decode again.
            let is_enough = scanned.ends_entry && messages >= cursor.step.messages;
            match is_enough || bytes >= STEP_BYTES_MAX {
                true => ControlFlow::Break(()),
                false => ControlFlow::Continue(()),
            }
        })?;
        self.scanned += messages;
        self.matched += found.len();
        for (key, mut message) in found {
            if let Some(reader) = &self.query.reader {
                history.mark_own_reactions(std::slice::from_mut(&mut message), reader)?;
            }
            self.matches.add(key, message, self.query.limit);
        }
        let next = self.step_messages_max.min(4 * cursor.step.messages);
        cursor.step = Expected { messages, entries }.scaled_to(next);
        Ok(cursor.bound.seq - 1)
    }
}

impl History<'_> {
    /// Returns the newest message below the bound of a new cursor, and lowers the bound to the channel's clock or to that
    /// message. A page therefore scans no channel before the merge has reached it.
    fn start(&self, cursor: &mut Cursor, work: &mut PageLimit) -> Result<u64, MachineError> {
        let (before, head) = (cursor.bound, &self.head);
        let above_all = SearchKey {
            timestamp_ms: head.clock_ms,
            channel: cursor.channel,
            seq: u64::MAX,
        };
        if above_all <= before {
            cursor.bound = above_all;
            return Ok(head.seq);
        }
        let (at_ms, after_ms) = (before.timestamp_ms, before.timestamp_ms.saturating_add(1));
        work.items = work.items.saturating_sub(SEEK_COST);
        let seq = match cursor.channel.cmp(&before.channel) {
            std::cmp::Ordering::Less => self.last_before(after_ms)?,
            std::cmp::Ordering::Greater => self.last_before(at_ms)?,
            std::cmp::Ordering::Equal => {
                let (older, equal) = (self.last_before(at_ms)?, self.last_before(after_ms)?);
                before.seq.saturating_sub(1).min(equal).max(older)
            }
        };
        if seq >= head.oldest() {
            cursor.bound = SearchKey {
                timestamp_ms: expiry::timestamp(self.view, seq)?,
                channel: cursor.channel,
                seq: seq + 1,
            };
        }
        Ok(seq)
    }

    /// Returns the last message with a timestamp below `cutoff_ms`. It searches the index, and reads only one log entry
    /// unless the messages there were imported, and so are older than their index rows.
    fn last_before(&self, cutoff_ms: u64) -> Result<u64, MachineError> {
        let (mut low, mut high) = (self.head.oldest() - 1, self.head.seq);
        while low < high {
            match self.batch_of(high - (high - low) / 2)? {
                (seqs, at_ms) if at_ms < cutoff_ms => low = high.min(seqs.end - 1),
                (seqs, _) => high = low.max(seqs.start - 1),
            }
        }
        match low < self.head.seq && expiry::timestamp(self.view, low + 1)? < cutoff_ms {
            true => expiry::last_before(self.view, &self.head, low + 1, cutoff_ms),
            false => Ok(low),
        }
    }

    /// Returns the messages that share a log entry with the retained message `seq`, and the time of that entry.
    fn batch_of(&self, seq: u64) -> Result<(Range<u64>, u64), MachineError> {
        let found = index_at(self.view, Pos::of(seq))?;
        let batch = found.map(|(first, row)| (row.seqs(first), row.timestamp_ms));
        (batch.filter(|(seqs, _)| seqs.contains(&seq))).ok_or(MachineError::Row("message index"))
    }
}

#[cfg(test)]
mod tests {
    use accord_types::Order;
    use proptest::prelude::*;

    use super::*;
    use crate::channel::{Command, Delete, Extended, Extras, Post, Trim};
    use crate::testing::Replicas;
    use crate::{Batch, Kind, SessionId, encode_part};

    const SESSION: SessionId = SessionId {
        node: 1,
        sequence: 1,
    };
    const ALL: PageLimit = PageLimit {
        items: usize::MAX,
        bytes: usize::MAX,
    };

    /// Builds a channel from batches of so many posts, each so many milliseconds after the last. Then it deletes the
    /// tenth message, and trims some.
    fn channel(batches: &[(usize, u64)], is_imported: bool, trimmed: u64) -> Replicas {
        let (mut replicas, mut number, mut at_ms) = (Replicas::new(Kind::Channel), 1, 10);
        let mut apply = |commands: &[Command<'_>], clock_ms| {
            let part = encode_part(SESSION, number, commands).unwrap();
            number += commands.len() as u64;
            replicas.apply(&Batch::concat(clock_ms, &[part]).unwrap());
        };
        for &(count, pause_ms) in batches {
            at_ms += pause_ms;
            let post = |index: usize| {
                let base = Post {
                    id: [0; 16],
                    username: ["ada", "bea"][index % 2],
                    body: ["Café", "tea", "tea"][index % 3],
                    key: None,
                    expected_head: None,
                    reply_to: None,
                };
                let extras = Extras {
                    timestamp_ms: is_imported.then_some(at_ms),
                    ..Extras::default()
                };
                Command::ExtendedPost(Extended { base, extras })
            };
            let posts: Vec<_> = (0..count).map(post).collect();
            apply(&posts, if is_imported { 1_000 } else { at_ms });
        }
        let delete = Command::Delete(Delete {
            seq: 10,
            author: None,
        });
        apply(
            &[delete, Command::Trim(Trim { through: trimmed })],
            at_ms + 2,
        );
        replicas
    }

    /// Searches the channels whose index has this parity, and stops as early as it may after `steps`.
    fn page(all: &[Replicas], parity: u8, query: &SearchQuery, mut steps: usize) -> Matches {
        let own = (0..).take(all.len()).filter(|id: &u8| id % 2 == parity);
        let own: Vec<_> = own.map(|id| (id.into(), [id; 16])).collect();
        let (mut search, mut work) = (MergedSearch::new(query.clone(), &own), ALL);
        let mut first_steps = 0;
        while let Some(group) = search.next_group()
            && (steps > 0 || !search.has_advanced())
        {
            // Only the channel of the last page's end may need a scan before the page has advanced.
            first_steps += usize::from(!search.has_advanced());
            assert!(first_steps <= own.len() + 1, "{query:?}");
            let history = History::new(all[usize::try_from(group).unwrap()].rows()).unwrap();
            assert!(search.step(&history, &mut work).unwrap().is_continue());
            steps = steps.saturating_sub(1);
        }
        search.finish()
    }

    #[test]
    fn steps_are_long_for_a_rare_word_and_short_for_a_common_one() {
        let all = [0; 4].map(|_| channel(&[(10, 1); 50], false, 0));
        let channels: Vec<_> = (0..4).map(|id: u8| (id.into(), [id; 16])).collect();
        let steps_and_messages = |word: &str| {
            let query = SearchQuery {
                words: Some(word.to_owned()),
                author: None,
                before: SearchKey::END,
                limit: 50,
                reader: None,
            };
            let (mut search, mut work, mut steps) = (MergedSearch::new(query, &channels), ALL, 0);
            while let Some(group) = search.next_group() {
                let history = History::new(all[usize::try_from(group).unwrap()].rows()).unwrap();
                assert!(search.step(&history, &mut work).unwrap().is_continue());
                steps += 1;
            }
            (steps, search.scanned)
        };
        // Each channel takes one step to start.
        let (steps, messages) = steps_and_messages("coffee");
        assert!(steps <= 12 && messages == 2_000, "{steps}, {messages}");
        let (_, messages) = steps_and_messages("tea");
        assert!(messages <= 500, "{messages}");
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(48))]

        #[test]
        fn the_pages_of_two_nodes_have_each_match_once_and_in_order(
            shapes in prop::collection::vec((prop::collection::vec((1..24_usize, 0..3_u64), 0..8), any::<bool>(), 0..6_u64), 1..5),
            words in prop::option::of(Just("cafe")),
            author in prop::option::of(Just("ada")),
            limit in 1..30_usize,
            steps in 0..12_usize,
        ) {
            let all: Vec<_> = shapes.iter().map(|(batches, is_imported, trimmed)| channel(batches, *is_imported, *trimmed)).collect();
            let mut expected = Vec::new();
            for (id, replicas) in (0..).zip(&all) {
                let messages = History::new(replicas.rows()).unwrap().page(0, Order::Ascending, ALL).unwrap();
                let matches = messages.into_iter().filter(|it| {
                    !it.is_deleted() && (words.is_none() || it.body == "Café") && author.is_none_or(|name| it.username == name)
                });
                expected.extend(matches.map(|it| (SearchKey { timestamp_ms: it.timestamp_ms, channel: [id; 16], seq: it.seq }, it)));
            }
            expected.sort_by_key(|(key, _)| std::cmp::Reverse(*key));
            let (mut found, mut next) = (Vec::new(), Some(SearchKey::END));
            while let Some(before) = next {
                let query = SearchQuery { words: words.map(str::to_owned), author: author.map(str::to_owned), before, limit, reader: None };
                let mut matches = page(&all, 0, &query, steps);
                matches.merge(page(&all, 1, &query, steps), limit);
                prop_assert!(matches.messages.len() <= limit && matches.next < next);
                next = matches.next;
                found.extend(matches.messages.into_iter().rev());
            }
            prop_assert_eq!(found, expected);
        }
    }
}
