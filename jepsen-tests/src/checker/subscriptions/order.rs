//! P49: a channel's batches follow each other, and each has all of its range.

use crate::history::Nanos;
use crate::history::changes::{Change, Pos};
use crate::history::subscriptions::{Batch, Content, Delivery};

/// The acknowledgements of one channel in one subscription.
#[derive(Debug, Default)]
pub struct Progress {
    /// The highest position that a worker has begun to acknowledge.
    requested: Pos,
    /// The times and positions of the successes, in order of time.
    stored: Vec<(Nanos, Pos)>,
}

impl Progress {
    pub fn request(&mut self, pos: Pos) {
        self.requested = self.requested.max(pos);
    }

    pub fn store(&mut self, at: Nanos, pos: Pos) {
        let highest = self.stored.last().map_or(pos, |last| last.1.max(pos));
        self.stored.push((at, highest));
    }

    /// Describes what is wrong with the start of a batch. A subscription from `"now"` may first start anywhere.
    pub fn check(&self, delivery: &Delivery, is_from_start: bool) -> Option<String> {
        let after = delivery.batch.after;
        let mut newest_first = self.stored.iter().rev();
        match newest_first.find(|(at, _)| *at < delivery.invoked) {
            Some((_, stored)) if after < *stored => {
                Some(format!("follows the acknowledgement of {stored}"))
            }
            stored if after > self.requested && (is_from_start || stored.is_some()) => {
                let requested = self.requested;
                Some(format!("follows no acknowledgement above {requested}"))
            }
            _ => None,
        }
    }
}

/// Describes the first event that is out of order, or the first message that is missing without a gap.
pub fn check_events(batch: &Batch) -> Option<String> {
    if batch.events.is_empty() {
        return Some("is empty".to_owned());
    }
    // A replay from 0 begins at the oldest retained message.
    let mut next_seq = (batch.after != Pos::default()).then_some(batch.after.seq + 1);
    let mut last = batch.after;
    for event in &batch.events {
        match &event.content {
            Content::State(frame) if frame.snapshot => continue,
            Content::Gap { oldest: None } => return Some("reports a new era".to_owned()),
            &Content::Gap { oldest } => next_seq = next_seq.max(oldest),
            Content::Change(Change::Message(message)) => {
                if let Some(seq) = next_seq.filter(|seq| *seq != message.seq) {
                    return Some(format!("has message {} instead of {seq}", message.seq));
                }
                next_seq = Some(message.seq + 1);
            }
            _ => {}
        }
        if let Some(pos) = event.pos {
            if pos <= last || pos > batch.pos {
                return Some(format!("has {pos} after {last}"));
            }
            last = pos;
        }
    }
    let missing = next_seq.filter(|seq| *seq <= batch.pos.seq)?;
    Some(format!("lacks message {missing}"))
}
