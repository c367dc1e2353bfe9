//! The end of a group that was retired: a task that asks for the same group again waits for it.

use tokio::sync::watch;

/// Resolves when a retired group has let go of everything.
#[derive(Clone)]
pub(crate) struct Closing(watch::Receiver<()>);

/// Says so when it is dropped.
pub(crate) struct Closed(watch::Sender<()>);

pub(crate) fn closing() -> (Closed, Closing) {
    let (closed, closing) = watch::channel(());
    (Closed(closed), Closing(closing))
}

impl Closing {
    pub(crate) async fn ended(mut self) {
        // Nothing is sent: the end of the sender is the sign.
        while self.0.changed().await.is_ok() {}
    }

    /// Whether it is the end that `closed` will say.
    pub(crate) fn is_of(&self, closed: &Closed) -> bool {
        self.0.same_channel(&closed.0.subscribe())
    }
}
