//! Publishes a replica's committed messages to this node's sockets, to other nodes' feeds and to subscriptions.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::Mutex;

use accord_consensus::Commits;
use accord_machine::AgendaSummary;
use accord_machine::Committed;
use accord_machine::Message;
use accord_machine::Pos;
use accord_machine::channel::Acknowledged;
use accord_machine::channel::Change;
use accord_machine::channel::ChangeKind;
use accord_runtime::lock::lock;
use accord_storage::GroupId;
use accord_storage::MemoryReservation;
use tokio::sync::watch;

use crate::context::Context;
use crate::groups::backlog::ReplicaReports;
use crate::groups::timers::Timers;
use crate::groups::timers::waits;

/// The maximum number of batches, and of their bytes, cached for feeds that lag slightly. A node-wide budget
/// may evict batches sooner. Older messages are read from the store.
const RECENT_MAX: usize = 64;
const RECENT_BYTES_MAX: usize = 1024 * 1024;
/// The bytes of a command besides its texts. The texts point into the log entry, and keep all of it alive.
const COMMAND_BYTES: usize = 64;
/// The memory of a written key and its value, besides their texts.
const STATE_WRITE_BYTES: usize = 128;

pub struct DeliveryBuffer {
    ctx: Arc<Context>,
    group: GroupId,
    timers: Arc<Timers>,
    recent: Mutex<Recent>,
    heads: Arc<watch::Sender<Pos>>,
    pub backlog: ReplicaReports,
}

impl Drop for DeliveryBuffer {
    fn drop(&mut self) {
        self.backlog.closed();
    }
}

#[derive(Default)]
struct Recent {
    batches: VecDeque<Arc<Committed>>,
    kept: MemoryReservation,
}

impl Recent {
    /// Caches a batch only if a feed may need it. A batch that is freed at once costs less, because it is still in
    /// the processor's cache. The first poll of an unexpected feed reads the store.
    fn offer(&mut self, batch: &Arc<Committed>, may_be_needed: bool) {
        match may_be_needed {
            true => self.push(Arc::clone(batch)),
            // The cached batches must have no gap.
            false if !self.batches.is_empty() => self.clear(),
            false => {}
        }
    }

    fn push(&mut self, batch: Arc<Committed>) {
        self.kept.add(bytes_of(&batch));
        self.batches.push_back(batch);
        while self.batches.len() > RECENT_MAX || self.kept.must_evict(RECENT_BYTES_MAX, 0) {
            let Some(oldest) = self.batches.pop_front() else {
                return;
            };
            self.kept.remove(bytes_of(&oldest));
        }
    }

    fn clear(&mut self) {
        self.batches.clear();
        self.kept.clear();
    }
}

/// Estimates the memory that a cached batch keeps alive. With short texts, most of it is overhead.
fn bytes_of(batch: &Committed) -> usize {
    let messages = batch
        .messages
        .iter()
        .map(|it| COMMAND_BYTES + it.text_bytes());
    let changes = batch.changes.iter().map(|change| {
        let writes = match &change.kind {
            ChangeKind::State { writes, .. } => writes.len(),
            _ => 0,
        };
        COMMAND_BYTES + change.text_bytes() + writes * STATE_WRITE_BYTES
    });
    batch.messages.capacity() * size_of::<Message>()
        + batch.changes.capacity() * size_of::<Change>()
        + messages.chain(changes).sum::<usize>()
}

impl DeliveryBuffer {
    /// Creates a tap. `heads` outlives the replica while a feed is subscribed to it.
    pub fn new(
        ctx: Arc<Context>,
        group: GroupId,
        heads: Arc<watch::Sender<Pos>>,
        timers: Arc<Timers>,
        backlog: ReplicaReports,
    ) -> Self {
        DeliveryBuffer {
            group,
            timers,
            recent: Mutex::new(Recent {
                batches: VecDeque::new(),
                kept: MemoryReservation::of(ctx.store.recent()),
            }),
            heads,
            backlog,
            ctx,
        }
    }

    /// A feed also counts between two of its polls.
    fn has_feeds(&self) -> bool {
        Arc::strong_count(&self.heads) > 1
    }

    /// Returns the newest `seq` committed on this node. Its row may not be written yet.
    pub fn head(&self) -> u64 {
        self.pos().seq
    }

    /// Like [`DeliveryBuffer::head`], but also counts changes.
    pub fn pos(&self) -> Pos {
        *self.heads.borrow()
    }

    /// Initializes the head when the replica opens.
    pub fn begin(&self, head: Pos) {
        // The replica is already running and may have advanced the head.
        self.heads
            .send_modify(|current| *current = head.max(*current));
    }

    /// Returns up to `limit` events that follow `after`, or `None` if the first is no longer cached.
    pub(crate) fn recent_after(&self, after: Pos, limit: usize) -> Option<Committed> {
        let recent = lock(&self.recent);
        if after < recent.batches.front()?.after {
            return None;
        }
        let batches = recent.batches.iter().filter(|batch| batch.through > after);
        let events = batches
            .flat_map(|batch| batch.events())
            .filter(|event| event.pos() > after);
        let mut found = Committed::empty(after);
        events.take(limit).for_each(|event| found.push(event));
        Some(found)
    }
}

impl Commits for DeliveryBuffer {
    fn committed(&self, batch: &Arc<Committed>) {
        // A feed can move here from another replica.
        let may_be_needed = self.has_feeds() || self.ctx.roster.has_nodes_without_replicas();
        lock(&self.recent).offer(batch, may_be_needed);
        self.ctx.delivery.committed(self.group, batch);
        // Publish the head last, so that a reader that sees it also finds the batch.
        self.heads.send_if_modified(|head| {
            *head = batch.through;
            // A notification takes several locks. A later receiver reads this value before it waits.
            self.heads.receiver_count() > 0
        });
        self.backlog.committed();
    }

    fn announce(&self) {
        self.ctx.delivery.announce(self.group);
    }

    fn skipped(&self, head: Pos) {
        lock(&self.recent).clear();
        self.ctx.delivery.skipped(self.group, head);
        self.heads.send_replace(head);
    }

    fn agenda_summary(&self, agenda_summary: &AgendaSummary) {
        let due_ms = waits::due(agenda_summary, self.ctx.clocks.now_ms());
        self.timers.set_due(self.group, due_ms);
    }

    fn cancelled(&self, jobs: &[[u8; 16]]) {
        self.timers.cancelled(self.group, jobs);
    }

    fn acknowledged(&self, cursors: &[Acknowledged]) {
        self.backlog.acknowledged(cursors, self.pos());
    }

    fn has_listeners(&self) -> bool {
        self.has_feeds() || self.ctx.delivery.follows(self.group)
    }
}

#[cfg(test)]
mod tests {
    use accord_machine::Message;
    use accord_machine::Text;

    use super::*;

    fn batch(seq: u64, bytes: usize) -> Arc<Committed> {
        let message = Message {
            seq,
            id: [0; 16],
            timestamp_ms: 0,
            username: Text::from("ann"),
            body: Text::from("x".repeat(bytes)),
            reply_to: None,
            agent: None,
            details: None,
        };
        Arc::new(Committed::of_messages(Pos::of(seq - 1), vec![message]))
    }

    #[test]
    fn a_batch_that_no_feed_needs_is_not_kept_and_leaves_no_gap() {
        let mut recent = Recent::default();
        let mut kept_after = |seq, may_be_needed| {
            recent.offer(&batch(seq, 10), may_be_needed);
            let seqs = recent.batches.iter().map(|it| it.through.seq);
            seqs.collect::<Vec<_>>()
        };
        assert!(kept_after(1, false).is_empty());
        assert_eq!(kept_after(2, true), [2]);
        assert!(kept_after(3, false).is_empty());
        assert_eq!(kept_after(4, true), [4]);
        assert_eq!(kept_after(5, true), [4, 5]);
    }

    #[test]
    fn what_is_kept_for_feeds_is_bounded_in_number_and_bytes() {
        let mut recent = Recent::default();
        (1..=200).for_each(|seq| recent.push(batch(seq, 10)));
        assert_eq!(recent.batches.len(), RECENT_MAX);
        (201..=210).for_each(|seq| recent.push(batch(seq, RECENT_BYTES_MAX / 4 - 1_000)));
        assert_eq!(recent.batches.len(), 4);
        recent.push(batch(211, RECENT_BYTES_MAX + 1));
        assert_eq!((recent.batches.len(), recent.kept.bytes()), (0, 0));
    }
}
