//! Tracks the damage in this store, from its discovery to its repair (docs/adr/0050).
//!
//! ```text
//! a read, a compaction or a scrub fails ─▶ listed in the ledger ─▶ scheduled ─▶ the next start removes the file
//!                                      and sets the unreadable groups aside ─▶ the owner refills them ─▶ finished
//! ```
//!
//! Invariants:
//! - A read returns correct data or an error, so a damaged group stays usable until it is set aside.
//! - A failed read of the node's metadata does not return.
//! - No data of a group that is set aside is deleted before [`Store::finish_repair`].

mod excerpt;
pub(crate) mod ledger;
pub(crate) mod opening;
pub(crate) mod patch;
mod scrub;
mod set_aside;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio::sync::watch;

use crate::edge;
use crate::engine::{Family, Step};
use crate::error::Error;
use crate::group::Group;
use crate::keys;
use crate::label::Label;
use crate::store::Store;
use crate::types::GroupId;
pub use excerpt::{Excerpt, Wanted};
pub(crate) use ledger::{Ledger, NAME as LEDGER};
pub use patch::Hole;
pub use scrub::Verdict;
pub(crate) use scrub::check_background_errors;
pub use set_aside::{Loss, Repaired};

pub(crate) const HAS_PEERS_FACT: &str = "has peers";

/// The damage that a store knows of.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DamageReport {
    /// The damaged SST files that are still part of the database.
    pub files: Vec<String>,
    /// The groups whose data is missing or malformed, apart from any file.
    pub malformed: Vec<GroupId>,
    /// The number of groups that are known to be damaged, and are not set aside.
    pub groups: usize,
    /// The groups that cannot continue until the next start.
    pub halted: Vec<GroupId>,
    /// The files on which compactions fail, and whether so much compaction work has piled up that writes will soon stall.
    pub blocking: Vec<String>,
    pub is_stalling: bool,
    pub set_aside: usize,
    pub repaired: Repaired,
}

pub struct Damage {
    dir: PathBuf,
    owner: Label,
    /// False while the store knows of no damaged group, so that checks take no lock.
    has_groups: AtomicBool,
    state: Mutex<State>,
    /// See [`Store::set_has_peers`].
    has_peers: AtomicBool,
    /// Held while the ledger is written, which takes two fsyncs.
    saving: Mutex<()>,
    changed: watch::Sender<()>,
}

#[derive(Default)]
struct State {
    ledger: Ledger,
    damaged: BTreeSet<GroupId>,
    halted: BTreeSet<GroupId>,
    set_aside: BTreeMap<GroupId, Loss>,
    repaired: Repaired,
    blocking: BTreeSet<String>,
    is_stalling: bool,
    /// The number of background errors that damaged files explain.
    explained_errors: u64,
}

impl Damage {
    pub fn load(dir: PathBuf, owner: Label) -> Damage {
        let state = State {
            ledger: Ledger::decode(&edge::read_ledger(&dir, &owner)),
            ..State::default()
        };
        Damage {
            dir,
            owner,
            has_groups: AtomicBool::new(false),
            state: Mutex::new(state),
            has_peers: AtomicBool::new(false),
            saving: Mutex::default(),
            changed: watch::Sender::new(()),
        }
    }

    /// Records a failed read of a group or of a file. Without a file, the group's data itself is at fault.
    pub fn record(
        &self,
        group: Option<GroupId>,
        file: Option<&str>,
        detail: &dyn std::fmt::Display,
    ) {
        let is_new = self.change(|state| {
            let is_new_group = group.is_some_and(|id| state.damaged.insert(id));
            match (file, group) {
                (Some(file), _) if !state.ledger.files.contains_key(file) => {
                    tracing::error!(file = %file, %detail, "a table file is damaged");
                    state.ledger.files.insert(file.to_owned(), false).is_none()
                }
                (None, Some(id)) if is_new_group => {
                    tracing::error!(group = id.0, %detail, "a replica is damaged");
                    state.ledger.groups.insert(id, false).is_none()
                }
                _ => false,
            }
        });
        if is_new && let Err(error) = self.save() {
            tracing::error!(%error, "the list of damaged files could not be saved");
        }
    }

    /// Makes the next start repair these files and groups.
    pub fn schedule(&self, files: &[String], groups: &[GroupId]) -> Result<(), Error> {
        self.change(|State { ledger, .. }| {
            ledger
                .files
                .extend(files.iter().map(|it| (it.clone(), true)));
            ledger.groups.extend(groups.iter().map(|it| (*it, true)));
        });
        self.save()
    }

    pub fn is_halted(&self, id: GroupId) -> bool {
        self.inspect(|state| state.halted.contains(&id))
    }

    pub fn has_peers(&self) -> bool {
        self.has_peers.load(Ordering::Relaxed)
    }

    fn save(&self) -> Result<(), Error> {
        let _saving = self.saving.lock();
        let text = self.state().ledger.encode();
        edge::write_ledger(&self.dir, &self.owner, &text)
            .map_err(|error| Error::Read(format!("the file `{LEDGER}` cannot be written: {error}")))
    }

    /// Returns the default value if no group is damaged.
    fn inspect<T: Default>(&self, inspect: impl FnOnce(&State) -> T) -> T {
        match self.has_groups.load(Ordering::Acquire) {
            true => inspect(&self.state()),
            false => T::default(),
        }
    }

    fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state();
        let result = change(&mut state);
        let has_groups = !state.damaged.is_empty() || !state.set_aside.is_empty();
        self.has_groups.store(has_groups, Ordering::Release);
        drop(state);
        self.changed.send_replace(());
        result
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // Poisoning is harmless: no critical section can leave a partial update.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn halt(&self, id: GroupId) -> bool {
        // A scrub may clear the damage between the two checks.
        self.inspect(|state| state.damaged.contains(&id))
            && self.change(|state| {
                state.halted.extend(state.damaged.get(&id));
                state.halted.contains(&id)
            })
    }
}

impl Store {
    pub fn damage(&self) -> DamageReport {
        let state = self.tracker().state();
        DamageReport {
            files: state.ledger.files.keys().cloned().collect(),
            malformed: state.ledger.groups.keys().copied().collect(),
            groups: state.damaged.len(),
            halted: state.halted.iter().copied().collect(),
            blocking: state.blocking.iter().cloned().collect(),
            is_stalling: state.is_stalling,
            set_aside: state.set_aside.len(),
            repaired: state.repaired,
        }
    }

    /// Records whether other nodes can repair group 0. Only then does a failed read of it lead to a repair.
    pub fn set_has_peers(&self, has_peers: bool) {
        if self.tracker().has_peers.swap(has_peers, Ordering::Relaxed) != has_peers {
            let step = Step::Put {
                family: Family::Facts,
                key: keys::fact(HAS_PEERS_FACT),
                value: vec![has_peers.into()],
            };
            // An idle node has no other fsync, and the next start may depend on this fact.
            self.write(vec![step], true, Box::new(drop));
        }
    }

    /// Returns a receiver that changes whenever [`Store::damage`] may have changed.
    pub fn watch_damage(&self) -> watch::Receiver<()> {
        self.tracker().changed.subscribe()
    }

    /// Returns whether some reads of the group are known to fail.
    pub fn is_damaged(&self, id: GroupId) -> bool {
        self.tracker().inspect(|state| state.damaged.contains(&id))
    }

    /// Keeps a damaged group from being opened until the next start. Returns false if it is not known to be damaged.
    pub fn halt(&self, id: GroupId) -> bool {
        self.tracker().halt(id)
    }

    pub fn is_halted(&self, id: GroupId) -> bool {
        self.tracker().is_halted(id)
    }

    /// Reports that a group's data is missing or malformed.
    pub fn report_corruption(&self, group: GroupId, detail: String) {
        let index = 0;
        self.core().alarm.check(&Error::Corrupt {
            group,
            index,
            detail,
        });
    }

    /// Makes the next start remove these files, and set aside these groups and those that are unreadable in the files.
    ///
    /// # Errors
    /// Fails if the ledger cannot be written.
    pub fn schedule_repair(&self, files: &[String], groups: &[GroupId]) -> Result<(), Error> {
        self.tracker().schedule(files, groups)
    }

    fn tracker(&self) -> &Damage {
        self.core().alarm.damage()
    }
}

impl Group {
    /// See [`Store::halt`].
    pub fn halt(&self) -> bool {
        self.shared().core.alarm.damage().halt(self.id())
    }

    pub fn is_halted(&self) -> bool {
        self.shared().core.alarm.damage().is_halted(self.id())
    }
}
