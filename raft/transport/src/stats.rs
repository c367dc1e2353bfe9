//! Counters for traffic, connections and refusals.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use accord_runtime::lock::lock;

use super::hello::{Reason, Refusal};

/// Totals over all links since the transport started. Handshake messages do not count as frames.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TransportStats {
    pub frames_in: u64,
    pub frames_out: u64,
    pub bytes_in: u64,
    pub bytes_out: u64,
    /// The outgoing connections established. `reconnects` counts those that replaced a lost one.
    pub connects: u64,
    pub reconnects: u64,
    /// The incoming connections that completed the handshake.
    pub accepts: u64,
    /// The connections that either end rejected, by reason.
    pub refused: Refused,
    /// The text of the latest refusal.
    pub last_refusal: Option<String>,
}

/// The number of rejected connections for each reason.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Refused([u64; Reason::ALL.len()]);

impl Refused {
    pub fn of(&self, reason: Reason) -> u64 {
        self.0[usize::from(reason.code())]
    }

    pub fn total(&self) -> u64 {
        self.0.iter().sum()
    }
}

#[derive(Debug, Default)]
pub(super) struct Counters {
    pub(super) frames_in: Counter,
    pub(super) frames_out: Counter,
    pub(super) bytes_in: Counter,
    pub(super) bytes_out: Counter,
    pub(super) connects: Counter,
    pub(super) reconnects: Counter,
    pub(super) accepts: Counter,
    refused: [Counter; Reason::ALL.len()],
    last_refusal: Mutex<Option<String>>,
}

impl Counters {
    pub(super) fn refused(&self, refusal: &Refusal) {
        self.refused[usize::from(refusal.reason.code())].add(1);
        *lock(&self.last_refusal) = Some(refusal.text.clone());
    }

    pub(super) fn read(&self) -> TransportStats {
        TransportStats {
            frames_in: self.frames_in.get(),
            frames_out: self.frames_out.get(),
            bytes_in: self.bytes_in.get(),
            bytes_out: self.bytes_out.get(),
            connects: self.connects.get(),
            reconnects: self.reconnects.get(),
            accepts: self.accepts.get(),
            refused: Refused(self.refused.each_ref().map(Counter::get)),
            last_refusal: lock(&self.last_refusal).clone(),
        }
    }
}

/// A statistics counter. Relaxed ordering suffices, since it does not synchronise other data.
#[derive(Debug, Default)]
pub(super) struct Counter(AtomicU64);

impl Counter {
    pub(super) fn add(&self, more: usize) {
        self.0.fetch_add(more as u64, Ordering::Relaxed);
    }

    fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}
