//! Decides what follows a storage error.
//!
//! After a failed write, this node's responses are unreliable, so the `on_fatal` handler is called, at most once. A
//! failed read of a group is only recorded. Everything depends on the node's metadata, so a failed read of that restarts
//! the process for a repair. A start that cannot read group 0 halts it, or fails if no peer could repair it.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use crate::damage::Damage;
use crate::error::Error;
use crate::label::Label;
use crate::options::Options;
use crate::store::Store;
use crate::types::GroupId;

const DIRECTORY: GroupId = GroupId(0);

#[derive(Clone)]
pub struct Alarm {
    inner: Arc<Inner>,
}

struct Inner {
    on_fatal: Arc<dyn Fn(&str) + Send + Sync>,
    restart: Option<fn()>,
    /// False after a restart that found nothing to repair, which another one would only repeat.
    may_restart: AtomicBool,
    damage: Damage,
    /// False while the store is opening. Corruption found then is returned as an error that names the file.
    open: AtomicBool,
    /// See [`Store::finish_start`].
    has_started: AtomicBool,
    /// Locked while the handler runs.
    raised: Mutex<bool>,
}

impl Alarm {
    pub fn new(options: &Options) -> Self {
        let inner = Inner {
            on_fatal: options.on_fatal.clone(),
            restart: options.restart,
            may_restart: AtomicBool::new(true),
            damage: Damage::load(options.dir.clone(), Label::of(options)),
            open: AtomicBool::new(false),
            has_started: AtomicBool::new(false),
            raised: Mutex::new(false),
        };
        Self {
            inner: Arc::new(inner),
        }
    }

    pub fn damage(&self) -> &Damage {
        &self.inner.damage
    }

    pub fn forbid_restart(&self) {
        self.inner.may_restart.store(false, Ordering::Relaxed);
    }

    /// Makes read errors and corruption count as damage from now on.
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

    /// Handles `error` if it reports corrupt data.
    pub fn check(&self, error: &Error) {
        if let Error::Corrupt { group, .. } = error {
            self.unreadable(Some(*group), None, error);
        }
    }

    /// Handles a failed read of a group, or else of the node's metadata. `file` is the SST file at fault, if any.
    pub fn unreadable(&self, group: Option<GroupId>, file: Option<&str>, error: &Error) {
        let Inner { damage, .. } = &*self.inner;
        if !self.inner.open.load(Ordering::Relaxed) {
            return;
        }
        damage.record(group, file, error);
        match group {
            Some(DIRECTORY) if !self.inner.has_started.load(Ordering::Relaxed) => {
                let is_repairable = self.inner.restart.is_some() && damage.has_peers();
                if is_repairable && damage.halt(DIRECTORY) {
                    return;
                }
            }
            Some(_) => return,
            None => {}
        }
        if let (Some(restart), Some(file), None) = (self.inner.restart, file, group)
            && self.inner.may_restart.load(Ordering::Relaxed)
            && damage.schedule(&[file.to_owned()], &[]).is_ok()
        {
            tracing::error!(%error, "restarting at once, because the node cannot work without the damaged data");
            restart();
        }
        tracing::error!(%error, "stored data is damaged");
        self.raise(&format!(
            "stored data is damaged, so this node must not serve: {error}. If it fails again after a restart, \
             put the intact file back, or run `accord rejoin` for it. Without other nodes, restore a backup"
        ));
    }
}

impl Store {
    /// From now on, a failed read of group 0 is only recorded, like that of any group.
    pub fn finish_start(&self) {
        self.core()
            .alarm
            .inner
            .has_started
            .store(true, Ordering::Relaxed);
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
        let dir = tempfile::tempdir().unwrap();
        let mut options = Options::new(dir.path(), "test", 1);
        options.on_fatal = Arc::new(move |reason| {
            entered.send(reason.to_owned()).unwrap();
            released.lock().unwrap().recv().unwrap_err();
        });
        let alarm = Alarm::new(&options);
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
