//! Searches of the main channel.
//!
//! A search returns no deleted or replaced text. At the position of a read, it returns exactly the messages of that
//! read that contain the word.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use accord_raft::Channel;
use accord_raft::Consistency;
use accord_raft::Node;
use accord_raft::NodeId;
use accord_raft::Query;
use accord_raft::Range;
use accord_raft::machine::Message;
use accord_raft::machine::Pos;
use accord_storage::sim::random;

use super::USER;
use super::active_channel;
use crate::clients::pause;
use crate::world::Common;

/// One word each for posts, edits and streams.
const WORDS: [&str; 3] = ["x", "7", "_1,"];
/// Small, so that most searches have several pages.
const PAGE: usize = 8;
const READ_MAX: usize = 200;

#[derive(Default)]
pub(super) struct Searches {
    /// The last position at which each node's searches for all words agreed with a read.
    pub(super) agreed: BTreeMap<NodeId, Pos>,
    /// The number of messages found.
    pub(super) found: usize,
}

pub(super) async fn run(common: Rc<Common>, node: Node) {
    loop {
        pause(1 + random() % 1_000).await;
        if let Some(channel) = active_channel(&common) {
            compare_with_read(&common, &node, &channel).await;
        }
    }
}

async fn compare_with_read(common: &Common, node: &Node, channel: &Arc<Channel>) -> Option<()> {
    let query = Query::Range(Range::Latest { limit: READ_MAX });
    let read = node.query(channel, query, Some(USER), Consistency::Linearizable);
    let read = read.await.ok()?;
    // A full page may lack older messages.
    let first = read.messages.get(READ_MAX - 1).map_or(0, |it| it.seq);
    let mut has_compared_all = true;
    for word in WORDS {
        let (found, pos) = search(common, node, channel, word).await?;
        if pos != read.extent.pos {
            has_compared_all = false;
            continue;
        }
        let found: Vec<_> = found.iter().filter(|it| it.seq >= first).collect();
        let expected = read.messages.iter().filter(|it| it.body.contains(word));
        let expected: Vec<_> = expected.collect();
        if found != expected {
            common.checker.borrow_mut().violation(format!(
                "at {pos}, node {} finds {found:?} for {word:?}, but a read has {expected:?}",
                node.id()
            ));
        }
    }
    if has_compared_all {
        let searches = &mut common.changes.borrow_mut().searches;
        searches.agreed.insert(node.id(), read.extent.pos);
    }
    Some(())
}

/// Checks each page against the acknowledged writes. Returns all results, and the position of the last page.
async fn search(
    common: &Common,
    node: &Node,
    channel: &Arc<Channel>,
    word: &str,
) -> Option<(Vec<Message>, Pos)> {
    let (mut found, mut before) = (Vec::new(), u64::MAX);
    loop {
        let acknowledged = common.changes.borrow().acknowledged.clone();
        let query = Query::Search {
            words: word.to_owned(),
            before,
            limit: PAGE,
        };
        let page = node.query(channel, query, Some(USER), Consistency::Linearizable);
        let page = page.await.ok()?;
        for message in &page.messages {
            let checked = match message.body.contains(word) && message.seq < before {
                true => acknowledged.check(message),
                false => Err(format!("it does not match: {message:?}")),
            };
            if let Err(what) = checked {
                let what = format!("in a search for {word:?} before {before}, {what}");
                common.checker.borrow_mut().violation(what);
            }
        }
        common.changes.borrow_mut().searches.found += page.messages.len();
        found.extend(page.messages);
        match page.next {
            Some(next) => before = next.seq,
            None => return Some((found, page.extent.pos)),
        }
    }
}
