//! Signals that a retired group has closed. A task that reopens the group waits for this signal.

use tokio::sync::watch;

/// Resolves when a retired group has released all its resources.
#[derive(Clone)]
pub struct Closing(watch::Receiver<()>);

/// Completes the matching [`Closing`] when dropped.
pub struct Closed(watch::Sender<()>);

pub fn closing() -> (Closed, Closing) {
    let (closed, closing) = watch::channel(());
    (Closed(closed), Closing(closing))
}

impl Closing {
    pub async fn ended(mut self) {
        // No value is ever sent: dropping the sender is the signal.
        while self.0.changed().await.is_ok() {}
    }

    /// Whether `closed` is the sender of this signal.
    pub(crate) fn is_of(&self, closed: &Closed) -> bool {
        self.0.same_channel(&closed.0.subscribe())
    }
}
