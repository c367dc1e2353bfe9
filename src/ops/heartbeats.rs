//! Sends `pong` frames unasked to sockets with `heartbeats=true`, so that their clients need not ping (docs/adr/0048).
//!
//! Answering a ping takes a read, a wakeup of the socket's task and a write. A heartbeat takes only the write.
//! The sockets are divided into slices, and each step visits one slice. A late heartbeat is harmless: the client pings.

use std::sync::Arc;
use std::sync::Mutex;
use std::sync::Weak;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering;
use std::time::Duration;

use accord_raft::lock;
use bytes::Bytes;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::delivery::Outlet;
use crate::delivery::websocket::encode_frames;
use crate::protocol::frames;

/// A socket gets a heartbeat if it was silent between two visits. So its silence lasts at most 2.2 s, and the
/// JavaScript client pings after 2.5 s.
const STEP: Duration = Duration::from_millis(100);
const SLICES: usize = 11;
/// Readiness is reported about every 10 s. An election is much shorter, so no client sees one twice.
const VISITS_PER_REPORT: u8 = 9;
/// The task yields after this many sockets, which take less than a millisecond.
const YIELD_AFTER_SOCKETS: usize = 64;

#[derive(Debug, Default)]
pub struct Heartbeats {
    slices: [Mutex<Vec<Listener>>; SLICES],
    added: AtomicUsize,
    has_listeners: Notify,
}

#[derive(Debug)]
struct Listener {
    outlet: Weak<Outlet>,
    reports: Reports,
}

/// Decides when a socket is told the node's readiness.
#[derive(Debug, Default)]
struct Reports {
    visits: u8,
    was_unready: bool,
}

impl Reports {
    /// Returns true at regular visits while the node is not ready, and once afterwards.
    fn visit(&mut self, is_ready: bool) -> bool {
        self.visits = (self.visits + 1) % VISITS_PER_REPORT;
        self.visits == 0 && (std::mem::replace(&mut self.was_unready, !is_ready) || !is_ready)
    }
}

impl Heartbeats {
    /// Sends heartbeats to a socket until it closes.
    pub fn add(&self, outlet: &Arc<Outlet>) {
        let slice = self.added.fetch_add(1, Ordering::Relaxed) % SLICES;
        lock(&self.slices[slice]).push(Listener {
            outlet: Arc::downgrade(outlet),
            reports: Reports::default(),
        });
        self.has_listeners.notify_one();
    }

    /// Runs until the future is dropped.
    pub async fn run(&self, is_ready: impl Fn() -> bool) {
        let (heartbeat, mut due) = (encode_frames(&[frames::pong()]), Instant::now());
        loop {
            while self.slices.iter().all(|slice| lock(slice).is_empty()) {
                self.has_listeners.notified().await;
            }
            let is_ready = is_ready();
            for slice in &self.slices {
                // Missed steps are not repeated, because two reports in quick succession would end connections.
                due = Instant::now().max(due + STEP);
                tokio::time::sleep_until(due).await;
                visit(slice, &heartbeat, is_ready).await;
            }
        }
    }
}

async fn visit(slice: &Mutex<Vec<Listener>>, heartbeat: &Bytes, is_ready: bool) {
    let mut listeners = std::mem::take(&mut *lock(slice));
    for listeners in listeners.chunks_mut(YIELD_AFTER_SOCKETS) {
        for Listener { outlet, reports } in listeners {
            match (outlet.upgrade(), reports.visit(is_ready)) {
                (Some(outlet), true) => outlet.report_readiness(is_ready),
                (Some(outlet), false) => outlet.write_if_silent(heartbeat),
                (None, _) => {}
            }
        }
        tokio::task::yield_now().await;
    }
    listeners.retain(|listener| listener.outlet.strong_count() > 0);
    let mut slice = lock(slice);
    listeners.append(&mut slice);
    *slice = listeners;
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the rounds in which a socket is told the readiness.
    fn reported(rounds: &[bool]) -> Vec<usize> {
        let (mut reports, mut reported) = (Reports::default(), Vec::new());
        for (round, is_ready) in rounds.iter().enumerate() {
            let visits = (0..VISITS_PER_REPORT).filter(|_| reports.visit(*is_ready));
            reported.extend(visits.map(|_| round));
        }
        reported
    }

    #[test]
    fn readiness_is_reported_while_it_is_missing_and_once_afterwards() {
        assert_eq!(reported(&[true, true]), [0; 0]);
        assert_eq!(
            reported(&[true, false, false, true, true, false]),
            [1, 2, 3, 5]
        );
    }
}
