//! Exits the process on a fatal storage error.
//!
//! After a failed write or a read of corrupt data, this node's responses are unreliable, while the other
//! replicas can still serve. Both cases therefore call the `on_fatal` handler, at most once, with the reason.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::error::Error;

#[derive(Clone)]
pub struct Alarm {
    inner: Arc<Inner>,
}

struct Inner {
    on_fatal: Arc<dyn Fn(&str) + Send + Sync>,
    /// False while the store is opening. Corruption found then is returned as an error that names the file.
    open: AtomicBool,
    raised: AtomicBool,
}

impl Alarm {
    pub fn new(on_fatal: Arc<dyn Fn(&str) + Send + Sync>) -> Self {
        let inner = Inner {
            on_fatal,
            open: AtomicBool::new(false),
            raised: AtomicBool::new(false),
        };
        Self {
            inner: Arc::new(inner),
        }
    }

    /// Makes read errors and corruption fatal from now on.
    pub fn arm(&self) {
        self.inner.open.store(true, Ordering::Relaxed);
    }

    /// Calls the `on_fatal` handler, unless it was already called.
    pub fn raise(&self, reason: &str) {
        if !self.inner.raised.swap(true, Ordering::SeqCst) {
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
