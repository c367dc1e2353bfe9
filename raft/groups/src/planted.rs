//! Deliberate bugs that prove that the fault tests can catch them. Compiled only with the `planted-bugs`
//! feature, which production builds never enable.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering;

use accord_machine::DIRECTORY;
use accord_machine::channel;
use accord_storage as storage;

const DEDUP_FORGOTTEN_ON_SNAPSHOT: &str = "dedup_forgotten_on_snapshot";
const DELETED_REVIVED_BY_SNAPSHOT: &str = "deleted_revived_by_snapshot";
const LEASE_READ: &str = "lease_read";
const APPEND_DOUBLED: &str = "append_doubled";
const APPEND_UNFENCED: &str = "append_unfenced";
const STATE_LOST_UPDATE: &str = "state_lost_update";
const SUBSCRIPTION_FORGETS_SLEEPERS: &str = "subscription_forgets_sleepers";

static FORGETS_SLEEPERS: AtomicBool = AtomicBool::new(false);
static LEASE_READS: AtomicBool = AtomicBool::new(false);

/// Lists the names of the planted bugs in this crate and its dependencies.
pub fn names() -> impl Iterator<Item = &'static str> {
    [
        APPEND_DOUBLED,
        APPEND_UNFENCED,
        DEDUP_FORGOTTEN_ON_SNAPSHOT,
        DELETED_REVIVED_BY_SNAPSHOT,
        LEASE_READ,
        STATE_LOST_UPDATE,
        SUBSCRIPTION_FORGETS_SLEEPERS,
    ]
    .into_iter()
    .chain(storage::planted::NAMES)
}

/// Enables the bug `name` for the whole process. Returns false if the name is unknown.
pub fn plant(name: &str) -> bool {
    match name {
        DEDUP_FORGOTTEN_ON_SNAPSHOT => storage::planted::forget_when_installing(|group, key| {
            group != DIRECTORY && channel::is_idempotency_row(key)
        }),
        DELETED_REVIVED_BY_SNAPSHOT => storage::planted::forget_when_installing(|group, key| {
            group != DIRECTORY && channel::is_message_row(key)
        }),
        APPEND_DOUBLED => channel::planted::double_appends(),
        APPEND_UNFENCED => channel::planted::unfence_appends(),
        STATE_LOST_UPDATE => channel::planted::lose_updates(),
        LEASE_READ => LEASE_READS.store(true, Ordering::SeqCst),
        SUBSCRIPTION_FORGETS_SLEEPERS => FORGETS_SLEEPERS.store(true, Ordering::SeqCst),
        other => return accord_runtime::planted::plant(other) || storage::planted::plant(other),
    }
    true
}

/// Whether the `lease_read` bug is enabled: a leader serves reads from local state, as if its lease never
/// expired.
pub(crate) fn lease_read() -> bool {
    LEASE_READS.load(Ordering::Relaxed)
}

pub(crate) fn subscription_forgets_sleepers() -> bool {
    FORGETS_SLEEPERS.load(Ordering::Relaxed)
}
