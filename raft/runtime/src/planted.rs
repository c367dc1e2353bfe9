//! Planted panics in vital tasks, for the fault tests. Compiled only with the feature `planted-bugs`.

use std::sync::OnceLock;

static PANICKING_TASK: OnceLock<String> = OnceLock::new();

/// Handles a bug named `panic_in:TASK`: that vital task panics when it runs. Returns false for any other
/// name.
pub fn plant(name: &str) -> bool {
    let task = name.strip_prefix("panic_in:");
    task.map(|task| PANICKING_TASK.get_or_init(|| task.to_owned()))
        .is_some()
}

pub(crate) fn panic_in(name: &str) {
    assert!(
        PANICKING_TASK.get().is_none_or(|task| task != name),
        "a planted panic"
    );
}
