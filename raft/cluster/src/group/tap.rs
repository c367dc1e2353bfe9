//! Publishes a replica's committed messages to this node's sockets and to other nodes' feeds.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::Mutex;

use accord_consensus::Commits;
use accord_machine::AgendaSummary;
use accord_machine::Committed;
use accord_runtime::lock::lock;
use accord_storage::GroupId;
use accord_storage::MemoryPool;
use accord_storage::MemoryReservation;
use tokio::sync::watch;

use crate::agenda::timers::Timers;
use crate::agenda::waits;
use crate::api::Delivery;
use crate::clocks::Clocks;

/// The maximum number of batches, and of body bytes, cached for feeds that lag slightly. A node-wide budget
/// may evict batches sooner. Older messages are read from the store.
const RECENT_MAX: usize = 64;
const RECENT_BYTES_MAX: usize = 512 * 1024;

pub(crate) struct DeliveryBuffer {
    delivery: Arc<dyn Delivery>,
    group: GroupId,
    timers: Arc<Timers>,
    clocks: Arc<Clocks>,
    recent: Mutex<Recent>,
    heads: Arc<watch::Sender<u64>>,
}

#[derive(Default)]
struct Recent {
    batches: VecDeque<Arc<Committed>>,
    kept: MemoryReservation,
}

impl Recent {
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

fn bytes_of(batch: &Committed) -> usize {
    let bodies = batch
        .messages
        .iter()
        .map(|message| message.body.as_bytes().len());
    bodies.sum()
}

impl DeliveryBuffer {
    /// Creates a tap. `heads` outlives the replica while a feed is subscribed to it.
    pub(crate) fn new(
        delivery: Arc<dyn Delivery>,
        group: GroupId,
        heads: Arc<watch::Sender<u64>>,
        timers: Arc<Timers>,
        clocks: Arc<Clocks>,
        recent: &Arc<MemoryPool>,
    ) -> Self {
        DeliveryBuffer {
            delivery,
            group,
            timers,
            clocks,
            recent: Mutex::new(Recent {
                batches: VecDeque::new(),
                kept: MemoryReservation::of(recent),
            }),
            heads,
        }
    }

    /// Returns the newest `seq` committed on this node. Its row may not be written yet.
    pub(crate) fn head(&self) -> u64 {
        *self.heads.borrow()
    }

    pub(crate) fn heads(&self) -> &Arc<watch::Sender<u64>> {
        &self.heads
    }

    /// Initializes the head when the replica opens.
    pub(crate) fn begin(&self, head: u64) {
        // The replica is already running and may have advanced the head.
        self.heads
            .send_modify(|current| *current = head.max(*current));
    }

    /// Returns all batches after `seq`, or `None` if some are no longer cached.
    pub(crate) fn recent_after(&self, seq: u64) -> Option<Vec<Arc<Committed>>> {
        let recent = lock(&self.recent);
        let oldest = recent.batches.front()?.first_seq;
        if seq.saturating_add(1) < oldest {
            return None;
        }
        let after = recent.batches.iter().filter(|batch| last_seq(batch) > seq);
        Some(after.cloned().collect())
    }
}

impl Commits for DeliveryBuffer {
    fn committed(&self, batch: &Arc<Committed>) {
        {
            let mut recent = lock(&self.recent);
            recent.push(Arc::clone(batch));
        }
        self.delivery.committed(self.group, batch);
        // Publish the head last, so that a reader that sees it also finds the batch.
        self.heads.send_replace(last_seq(batch));
    }

    fn announce(&self) {
        self.delivery.announce(self.group);
    }

    fn skipped(&self, head: u64) {
        lock(&self.recent).clear();
        self.delivery.skipped(self.group, head);
        self.heads.send_replace(head);
    }

    fn agenda_summary(&self, agenda_summary: &AgendaSummary) {
        let due_ms = waits::due(agenda_summary, self.clocks.now_ms());
        self.timers.set_due(self.group, due_ms);
    }

    fn cancelled(&self, jobs: &[[u8; 16]]) {
        self.timers.cancelled(self.group, jobs);
    }

    fn has_listeners(&self) -> bool {
        // A feed counts as a listener between two of its polls as well.
        let has_feeds = Arc::strong_count(&self.heads) > 1;
        has_feeds || self.delivery.follows(self.group)
    }
}

pub(crate) fn last_seq(batch: &Committed) -> u64 {
    batch.first_seq + batch.messages.len() as u64 - 1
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
        };
        Arc::new(Committed {
            first_seq: seq,
            timestamp_ms: 0,
            messages: vec![message],
        })
    }

    #[test]
    fn what_is_kept_for_feeds_is_bounded_in_number_and_bytes() {
        let mut recent = Recent::default();
        (1..=200).for_each(|seq| recent.push(batch(seq, 10)));
        assert_eq!(recent.batches.len(), RECENT_MAX);
        (201..=210).for_each(|seq| recent.push(batch(seq, RECENT_BYTES_MAX / 4)));
        assert_eq!(recent.batches.len(), 4);
        recent.push(batch(211, RECENT_BYTES_MAX + 1));
        assert_eq!((recent.batches.len(), recent.kept.bytes()), (0, 0));
    }
}
