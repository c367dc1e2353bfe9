//! Process exit that cannot hang.

use std::sync::OnceLock;

static EXIT_HOOK: OnceLock<fn()> = OnceLock::new();

/// Exits the process at once, even if some of its threads are blocked.
///
/// It skips the C library's exit handlers. RocksDB joins its threads in those, which takes a second after a
/// background error and never ends on a hung disk. The node would keep serving meanwhile.
pub fn exit(code: i32) -> ! {
    if let Some(hook) = EXIT_HOOK.get() {
        hook();
    }
    signal_hook::low_level::exit(code)
}

/// Registers a function that [`exit`] calls first. It must not block for long. The node uses it to flush its log.
pub fn before_exit(hook: fn()) {
    EXIT_HOOK.get_or_init(|| hook);
}
