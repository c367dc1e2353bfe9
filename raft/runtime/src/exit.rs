//! Process exit that cannot hang.

use std::sync::OnceLock;
use std::thread;
use std::time::Duration;

/// The time after which an exit becomes an abort. It allows a running compaction to finish. Peers
/// consider the node alive until then.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);

static EXIT_HOOK: OnceLock<fn()> = OnceLock::new();

/// Exits the process, even if some of its threads are blocked.
pub fn exit(code: i32) -> ! {
    // RocksDB joins its threads at exit, and one of them may be blocked on the disk. If the timer
    // thread cannot start, the exit has no time limit.
    drop(thread::Builder::new().spawn(abort_after_timeout));
    if let Some(hook) = EXIT_HOOK.get() {
        hook();
    }
    std::process::exit(code);
}

/// Registers a function that [`exit`] calls first. The node uses it to flush its log.
pub fn before_exit(hook: fn()) {
    EXIT_HOOK.get_or_init(|| hook);
}

#[expect(
    clippy::disallowed_methods,
    reason = "only a timeout distinguishes a slow exit from a hung one"
)]
fn abort_after_timeout() {
    thread::sleep(EXIT_TIMEOUT);
    std::process::abort();
}
