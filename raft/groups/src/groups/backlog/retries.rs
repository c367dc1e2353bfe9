//! Decides the size of a channel's next batch from the failures of the earlier ones. No I/O.
//!
//! Invariants:
//! - The limit grows only once the last halved range is acknowledged, so halving is a binary search for a failing event.
//! - A reported pulled batch has one event, so skipping it drops no other.
//! - A pushed batch is halved only on request, because its receiver recognizes a repeat by its range.

use accord_machine::Pos;

use crate::api::BatchAction;
use crate::api::Receipt;
use crate::api::SentBatch;

/// The number of failures from which a batch is reported.
const REPORTED_FAILURES: u32 = 3;

#[derive(Default)]
pub(super) struct Retries {
    /// The last batch, until it is acknowledged.
    pub(super) sent: Option<Box<SentBatch>>,
    /// The number of deliveries that have failed since the last acknowledgement.
    pub(super) failures: u32,
    pub(super) events_max: Option<usize>,
    /// The number of those failures since the last halving.
    repeats: u32,
    /// The end of the last batch that was halved.
    halved_through: Pos,
    request: Option<BatchAction>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Retry {
    /// The next batch is another one, which has not failed.
    Fresh,
    /// The next batch is a further attempt, and has failed this many times before at its size.
    Again(u32),
}

impl Retries {
    pub(super) fn fail(&mut self) -> Retry {
        let Some(sent) = self.sent.as_deref().copied() else {
            return Retry::Fresh;
        };
        let may_halve = !sent.is_pushed || self.request.is_some();
        self.request.take_if(|it| *it == BatchAction::Halve);
        self.failures = self.failures.saturating_add(1);
        if sent.events <= 1 || !may_halve {
            self.repeats = self.repeats.saturating_add(1);
            if !sent.is_pushed && self.failures >= REPORTED_FAILURES {
                self.events_max = Some(1);
            }
            return Retry::Again(self.repeats - 1);
        }
        self.events_max = Some(sent.events.div_ceil(2));
        (self.halved_through, self.repeats) = (sent.receipt.pos(), 0);
        if sent.is_pushed {
            self.failures = 0;
            return Retry::Fresh;
        }
        Retry::Again(0)
    }

    pub(super) fn acknowledge(&mut self, pos: Pos) {
        self.sent.take_if(|it| it.receipt.pos() <= pos);
        (self.failures, self.repeats) = (0, 0);
        if pos >= self.halved_through {
            self.events_max = self.events_max.and_then(|it| it.checked_mul(2));
            self.request = None;
        }
    }

    /// Requests the halving of a receipt's range. Returns false unless the last batch is within that range.
    pub(super) fn request(&mut self, receipt: &Receipt, action: BatchAction) -> bool {
        let is_current = (self.sent.as_ref()).is_some_and(|it| it.receipt.pos() <= receipt.pos());
        if is_current && self.request != Some(BatchAction::Isolate) {
            self.request = Some(action);
        }
        is_current
    }

    pub(super) fn failing(&self) -> Option<SentBatch> {
        let keeps_failing = self.repeats > 0 && self.failures >= REPORTED_FAILURES;
        self.sent.as_deref().copied().filter(|_| keeps_failing)
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::api::ReceiptCursor;

    pub(crate) fn sent(after: u64, events: usize) -> SentBatch {
        let cursor = ReceiptCursor {
            era: 0,
            replaces: None,
            pos: Pos::of(after + events as u64),
        };
        SentBatch {
            channel: [0; 16],
            after: Pos::of(after),
            events,
            is_pushed: false,
            receipt: Receipt {
                group: 1,
                cursor: Some(cursor),
                node: 1,
                lease: 1,
                expires_ms: 0,
            },
        }
    }

    /// Delivers batches of up to 100 events, of which those with the message `bad` fail, until one is reported.
    fn deliver(retries: &mut Retries, mut after: u64, bad: u64, is_pushed: bool) -> SentBatch {
        for _ in 0..30 {
            let events = retries.events_max.map_or(100, |it| it.min(100));
            let batch = SentBatch {
                is_pushed,
                ..sent(after, events)
            };
            retries.sent = Some(Box::new(batch));
            if batch.receipt.pos().seq < bad {
                after = batch.receipt.pos().seq;
                retries.acknowledge(Pos::of(after));
            } else {
                retries.fail();
            }
            if let Some(failing) = retries.failing() {
                return failing;
            }
        }
        panic!("message {bad} was not reported");
    }

    #[test]
    fn a_failing_event_is_isolated_anywhere_and_batches_then_grow_again() {
        for (bad, is_pushed) in (1..=100).flat_map(|bad| [(bad, false), (bad, true)]) {
            let mut retries = Retries::default();
            let mut failing = deliver(&mut retries, 0, bad, is_pushed);
            if is_pushed {
                assert_eq!(failing.events, 100);
                assert!(retries.request(&failing.receipt, BatchAction::Isolate));
                failing = deliver(&mut retries, 0, bad, true);
            }
            assert_eq!((failing.events, failing.receipt.pos().seq), (1, bad));
            retries.acknowledge(Pos::of(bad));
            assert_eq!((retries.failing(), retries.fail()), (None, Retry::Fresh));
            assert_eq!(deliver(&mut retries, bad, 500, true).events, 100);
        }
    }

    #[test]
    fn later_events_do_not_join_a_reported_event() {
        let mut retries = Retries::default();
        for _ in 0..REPORTED_FAILURES {
            retries.sent = Some(Box::new(sent(0, 1)));
            retries.fail();
        }
        assert_eq!(
            (retries.failing(), retries.events_max),
            (Some(sent(0, 1)), Some(1))
        );
    }

    #[test]
    fn a_request_to_halve_applies_once() {
        let mut retries = Retries::default();
        let whole = deliver(&mut retries, 0, 1, true);
        retries.request(&whole.receipt, BatchAction::Halve);
        assert_eq!(deliver(&mut retries, 0, 1, true).events, 50);
    }
}
