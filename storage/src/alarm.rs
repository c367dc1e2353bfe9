//! Exits the process on a fatal storage error.
//!
//! After a failed write or a read of corrupt data, this node's responses are unreliable, while the other
//! replicas can still serve. Both cases therefore call the `on_fatal` handler, at most once, with the reason.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use crate::error::Error;

#[derive(Clone)]
pub struct Alarm {
    inner: Arc<Inner>,
}

struct Inner {
    on_fatal: Arc<dyn Fn(&str) + Send + Sync>,
    /// False while the store is opening. Corruption found then is returned as an error that names the file.
    open: AtomicBool,
    /// Locked while the handler runs.
    raised: Mutex<bool>,
}

impl Alarm {
    pub fn new(on_fatal: Arc<dyn Fn(&str) + Send + Sync>) -> Self {
        let inner = Inner {
            on_fatal,
            open: AtomicBool::new(false),
            raised: Mutex::new(false),
        };
        Self {
            inner: Arc::new(inner),
        }
    }

    /// Makes read errors and corruption fatal from now on.
    pub fn arm(&self) {
        self.inner.open.store(true, Ordering::Relaxed);
    }

    /// Calls the `on_fatal` handler, or waits for an earlier call to return. One fault often fails several threads,
    /// and none of them may report an error to a client while the handler is exiting the process.
    pub fn raise(&self, reason: &str) {
        // Poisoning is harmless: it means that the handler was called.
        let raised = self.inner.raised.lock();
        let mut raised = raised.unwrap_or_else(PoisonError::into_inner);
        if !std::mem::replace(&mut *raised, true) {
            (self.inner.on_fatal)(reason);
        }
    }

    /// Raises the alarm if the store is open and `error` is a read error or corruption.
    pub fn check(&self, error: &Error) {
        let unreadable = matches!(error, Error::Read(_) | Error::Corrupt { .. });
        if unreadable && self.inner.open.load(Ordering::Relaxed) {
            tracing::error!(%error, "stored data is damaged");
            self.raise(&format!(
                "stored data is damaged, so this node must not serve: {error}. Run `accord rejoin` \
                 for it and start it again"
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_second_failure_waits_for_the_handler_of_the_first() {
        let (entered, has_entered) = mpsc::sync_channel(2);
        let (release, released) = mpsc::sync_channel::<()>(1);
        let released = Mutex::new(released);
        let alarm = Alarm::new(Arc::new(move |reason| {
            entered.send(reason.to_owned()).unwrap();
            released.lock().unwrap().recv().unwrap_err();
        }));
        let (returned, has_returned) = mpsc::sync_channel(1);
        std::thread::scope(|scope| {
            scope.spawn(|| alarm.raise("first"));
            assert_eq!(has_entered.recv().unwrap(), "first");
            scope.spawn(|| {
                alarm.raise("second");
                returned.send(()).unwrap();
            });
            let early = has_returned.recv_timeout(Duration::from_millis(100));
            drop(release);
            assert!(early.is_err());
        });
        assert!(has_returned.try_recv().is_ok());
        assert!(has_entered.try_recv().is_err(), "the handler runs once");
    }
}
