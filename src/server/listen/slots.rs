//! The slots of HTTP connections. Idle connections are closed before the slots run out, so that a newcomer does not
//! wait for one.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::Weak;
use std::time::Duration;

use accord_raft::lock;
use tokio::sync::Notify;
use tokio::sync::OwnedSemaphorePermit;
use tokio::sync::Semaphore;

use crate::net::stall::Client;

/// Idle connections are closed while less than this fraction of the slots is free.
const FREE_DIVISOR: usize = 8;
/// The time without a request after which a connection counts as idle. Closing it sooner would often race with the
/// client's next request.
const IDLE_MIN: Duration = Duration::from_secs(1);
/// The number of idle connections to close for each new one. It is more than one, so that the free slots recover.
const CLOSED_PER_ACCEPT: usize = 2;
/// The number of connections to examine for each one that should close.
const EXAMINED_PER_CLOSED: usize = 32;
/// The interval between searches for idle connections while no slot is free.
const SEARCH_INTERVAL: Duration = Duration::from_millis(20);

pub struct Slots {
    pub free: Arc<Semaphore>,
    count: usize,
    /// The connections in the order in which they are examined. Closed ones are removed lazily.
    occupants: Mutex<VecDeque<Weak<Occupant>>>,
}

/// A connection that can be asked for its slot. It drops this value once it has begun to close.
#[derive(Default)]
pub struct Occupant {
    pub client: Arc<Client>,
    slot_wanted: Notify,
}

impl Occupant {
    /// Waits until the connection is idle, its slot is needed, and `may_close` agrees.
    pub async fn slot_wanted(&self, may_close: impl Fn() -> bool) {
        loop {
            self.slot_wanted.notified().await;
            if may_close() {
                return;
            }
        }
    }
}

impl Slots {
    pub fn new(count: usize) -> Slots {
        Slots {
            free: Arc::new(Semaphore::new(count)),
            count,
            occupants: Mutex::default(),
        }
    }

    /// Takes a slot for the next connection.
    pub async fn take(&self) -> OwnedSemaphorePermit {
        let reserve = self.count / FREE_DIVISOR;
        if self.free.available_permits() < reserve {
            self.close_idle(CLOSED_PER_ACCEPT);
        }
        loop {
            let slot = self.free.clone().acquire_owned();
            if let Ok(slot) = tokio::time::timeout(SEARCH_INTERVAL, slot).await {
                return slot.expect("the semaphore is never closed");
            }
            self.close_idle(reserve);
        }
    }

    /// Registers a connection that was accepted just now.
    pub fn enter(&self) -> Arc<Occupant> {
        let (occupant, mut occupants) = (Arc::default(), lock(&self.occupants));
        if occupants.len() >= 2 * self.count {
            occupants.retain(|it| it.strong_count() > 0);
        }
        occupants.push_back(Arc::downgrade(&occupant));
        occupant
    }

    /// Asks up to `wanted` idle connections to close.
    fn close_idle(&self, mut wanted: usize) {
        let mut occupants = lock(&self.occupants);
        let mut left = occupants.len().min(wanted * EXAMINED_PER_CLOSED);
        while left > 0 && wanted > 0 {
            let Some(next) = occupants.pop_front() else {
                return;
            };
            let Some(occupant) = next.upgrade() else {
                continue;
            };
            if occupant.client.idle_for() >= IDLE_MIN {
                // A connection with open HTTP/2 streams stays, and must not be chosen again at once.
                occupant.client.record_activity();
                occupant.slot_wanted.notify_one();
                wanted -= 1;
            }
            occupants.push_back(next);
            left -= 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn newcomers_never_wait_for_idle_connections_and_active_ones_stay() {
        let slots = Slots::new(64);
        let active = (slots.take().await, slots.enter());
        let mut idle = Vec::new();
        for _ in 0..1_000 {
            tokio::time::advance(IDLE_MIN / 50).await;
            active.1.client.record_activity();
            let slot = slots.take().now_or_never().expect("a slot is free");
            idle.push((slot, slots.enter()));
            idle.retain(|(_, occupant)| occupant.slot_wanted(|| true).now_or_never().is_none());
        }
        assert!(active.1.slot_wanted(|| true).now_or_never().is_none());
        assert!(
            idle.len() >= 50,
            "only {} connections were kept",
            idle.len()
        );
    }
}
