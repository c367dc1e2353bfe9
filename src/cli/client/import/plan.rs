//! Finds the records that are missing from the channel, and builds a post for each.

use std::collections::HashMap;
use std::collections::VecDeque;

use data_encoding::HEXLOWER;
use sha2::Digest as _;
use sha2::Sha256;
use uuid::Uuid;

use super::record::Record;
use crate::cli::client::channel::Channel;
use crate::cli::client::error::Error;
use crate::cli::client::http::Request;
use crate::cli::client::message::Message;
use crate::cli::client::message::Post;
use crate::cli::client::progress::Progress;

/// The state of an import. Records are identified by their index.
pub struct Plan<'a> {
    pub records: &'a [Record],
    pub pending: VecDeque<usize>,
    /// The channel's head, for as long as the import is its only writer.
    pub exclusive_head: Option<u64>,
    /// The seq after which the import begins.
    base: u64,
    /// For each record, the index of the earlier record that it replies to.
    parents: Vec<Option<usize>>,
    /// For each record, the index of its thread's root.
    roots: Vec<Option<usize>>,
    /// For each record, its message once it is in the channel.
    stored: Vec<Option<Stored>>,
}

#[derive(Clone, Copy)]
struct Stored {
    id: Uuid,
    seq: u64,
}

impl From<&Message> for Stored {
    fn from(message: &Message) -> Stored {
        Stored {
            id: message.id,
            seq: message.seq,
        }
    }
}

impl<'a> Plan<'a> {
    pub async fn new(
        channel: &Channel<'_>,
        records: &'a [Record],
        after: Option<u64>,
    ) -> Result<Plan<'a>, Error> {
        let (base, head) = (after.unwrap_or(0), channel.head().await?.position.seq);
        let (stored, is_prefix) = find_present(channel, records, base, head).await?;
        let pending: VecDeque<_> = (0..records.len())
            .filter(|index| stored[*index].is_none())
            .collect();
        if after.is_none() && !is_prefix && !pending.is_empty() {
            return Err(Error::Input(format!(
                "the channel has other messages; --after {head} appends the whole file, \
                 and --after 0 appends only the missing messages"
            )));
        }
        Ok(Plan {
            records,
            pending,
            exclusive_head: after.is_none().then_some(head),
            base,
            parents: parents(records),
            roots: roots(records),
            stored,
        })
    }

    /// Builds the post for a record. Returns `None` for a reply whose parent or root is not stored yet.
    pub fn request(&self, channel: &Channel<'_>, index: usize) -> Option<Request> {
        let record = &self.records[index];
        let reply_to = match self.parents[index] {
            Some(parent) => Some(self.stored[parent]?.id),
            None => None,
        };
        let thread = match self.roots[index] {
            Some(root) => Some(self.stored[root]?.seq),
            None => None,
        };
        let post = Post {
            reply_to,
            thread,
            ..record.post()
        };
        // Every run derives the same key, because a post of an interrupted run may still be in flight.
        let digest = HEXLOWER.encode(&Sha256::digest(&record.message)[..8]);
        let key = format!("import-{}-{index}-{digest}", self.base);
        Some(channel.post_request(&key, &post))
    }

    /// Marks the first pending record as written, as `message`.
    pub fn acknowledge(&mut self, message: &Message) {
        let index = self
            .pending
            .pop_front()
            .expect("only pending records are posted");
        self.stored[index] = Some(message.into());
        self.exclusive_head = self.exclusive_head.map(|_| message.seq);
    }
}

/// Returns the messages of the records that are in the channel, and whether the channel holds exactly a
/// prefix of the file. Each message matches at most one record, so repeated texts are all imported.
async fn find_present(
    channel: &Channel<'_>,
    records: &[Record],
    base: u64,
    head: u64,
) -> Result<(Vec<Option<Stored>>, bool), Error> {
    let mut unmatched: HashMap<_, Vec<usize>> = HashMap::new();
    for (index, record) in records.iter().enumerate().rev() {
        unmatched
            .entry(fingerprint(&record.username, &record.message))
            .or_default()
            .push(index);
    }
    let mut stored = vec![None; records.len()];
    let mut is_prefix = true;
    let mut compared = 0;
    let mut progress = Progress::new("compared", head.saturating_sub(base));
    let compare = async |message: Message| {
        let index = unmatched
            .get_mut(&fingerprint(&message.username, &message.message))
            .and_then(Vec::pop);
        if let Some(index) = index {
            stored[index] = Some(Stored::from(&message));
        }
        is_prefix &= index == Some(compared);
        compared += 1;
        progress.update(compared as u64);
        Ok(())
    };
    channel.read(base, head, compare).await?;
    Ok((stored, is_prefix))
}

fn fingerprint(username: &str, message: &str) -> [u8; 32] {
    let hash = Sha256::new().chain_update(username.len().to_le_bytes());
    hash.chain_update(username)
        .chain_update(message)
        .finalize()
        .into()
}

/// Returns the index of each record's parent. A reply whose parent does not precede it in the file becomes an
/// ordinary message.
fn parents(records: &[Record]) -> Vec<Option<usize>> {
    let mut seen = HashMap::new();
    let mut parents = Vec::with_capacity(records.len());
    for (index, record) in records.iter().enumerate() {
        parents.push(
            record
                .reply_to
                .as_ref()
                .and_then(|id| seen.get(id).copied()),
        );
        if let Some(id) = &record.id {
            seen.insert(id, index);
        }
    }
    parents
}

/// Returns the index of each record's root. A reply whose root does not precede it in the file, for example
/// because the root was deleted, becomes an ordinary message.
fn roots(records: &[Record]) -> Vec<Option<usize>> {
    let mut seen = HashMap::new();
    let mut roots = Vec::with_capacity(records.len());
    for (index, record) in records.iter().enumerate() {
        roots.push(record.thread.and_then(|seq| seen.get(&seq).copied()));
        if let (Some(seq), None) = (record.seq, record.thread) {
            seen.insert(seq, index);
        }
    }
    roots
}
