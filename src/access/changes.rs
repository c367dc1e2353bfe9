//! Notifies a user's connections when that user's grants or bans change. No other connection wakes.

use std::collections::HashMap;
use std::sync::Mutex;
use std::time::Duration;

use accord_raft::Node;
use accord_raft::lock;
use accord_raft::names::Username;
use accord_raft::pause;
use tokio::sync::watch;

/// The retry delay while the directory is not open.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Notifications of rule changes, by username.
pub struct RuleChanges {
    signals: Mutex<HashMap<Box<str>, watch::Sender<()>>>,
}

impl RuleChanges {
    pub fn new() -> RuleChanges {
        RuleChanges {
            signals: Mutex::default(),
        }
    }

    /// Returns a receiver that is notified whenever this user's rules may have changed.
    pub fn of(&self, user: &Username) -> watch::Receiver<()> {
        self.subscribe(user.as_str())
    }

    /// Returns a receiver for a connection without a user. It needs only [`RuleChanges::notify_all`].
    pub fn of_nobody(&self) -> watch::Receiver<()> {
        self.subscribe("")
    }

    /// Forwards the rule changes that the directory applies. Never returns.
    pub async fn follow(&self, node: &Node) {
        let mut seen = 0;
        loop {
            match node.rules_changed(&mut seen).await {
                Ok(Some(users)) => self.notify(&users),
                Ok(None) => self.notify_all(),
                Err(_) => pause(RETRY_DELAY).await,
            }
        }
    }

    pub fn notify_all(&self) {
        for signal in lock(&self.signals).values() {
            signal.send_replace(());
        }
    }

    fn notify(&self, users: &[String]) {
        let signals = lock(&self.signals);
        for signal in users.iter().filter_map(|user| signals.get(user.as_str())) {
            signal.send_replace(());
        }
    }

    fn subscribe(&self, user: &str) -> watch::Receiver<()> {
        let mut signals = lock(&self.signals);
        if let Some(signal) = signals.get(user) {
            return signal.subscribe();
        }
        // Forget the users without connections instead of growing. Half of the map is then free, so each insertion
        // pays a constant part of this scan.
        if signals.len() == signals.capacity() {
            signals.retain(|_, signal| !signal.is_closed());
            let users = signals.len();
            signals.shrink_to(2 * users);
            signals.reserve(users);
        }
        let (signal, receiver) = watch::channel(());
        signals.insert(user.into(), signal);
        receiver
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_wakes_only_its_user() {
        let changes = RuleChanges::new();
        let receivers: Vec<_> = (0..5_000)
            .map(|user| changes.subscribe(&user.to_string()))
            .collect();
        let woken = || {
            receivers
                .iter()
                .filter(|it| it.has_changed().unwrap())
                .count()
        };
        changes.notify(&["7".to_owned(), "offline".to_owned()]);
        assert!(receivers[7].has_changed().unwrap());
        assert_eq!(woken(), 1);
        changes.notify_all();
        assert_eq!(woken(), 5_000);
    }

    #[test]
    fn users_without_connections_are_forgotten() {
        let changes = RuleChanges::new();
        let connected = changes.subscribe("ann");
        for user in 0..5_000 {
            drop(changes.subscribe(&user.to_string()));
        }
        assert!(lock(&changes.signals).len() < 10);
        changes.notify(&["ann".to_owned()]);
        assert!(connected.has_changed().unwrap());
    }
}
