//! Deliberate bugs, which show that the fault tests can fail. They are compiled only with the `planted-bugs`
//! feature. Production builds lack that feature and ignore `ACCORD_PLANTED`.

use std::sync::atomic::Ordering;

use crate::delivery::planted;

/// The environment variable that names the bug. An empty value plants none.
const VARIABLE: &str = "ACCORD_PLANTED";
const STREAM_OFF_BY_ONE: &str = "stream_off_by_one";
const CHANGE_SKIPPED_ON_RESUME: &str = "change_skipped_on_resume";

/// The error for an unknown bug name.
#[derive(Debug, thiserror::Error)]
#[error("{VARIABLE} is \"{name}\", which is not one of: {known}")]
pub struct UnknownBug {
    name: String,
    known: String,
}

/// Enables the bug that the environment names, and logs it.
///
/// # Errors
/// Fails if there is no bug of that name.
pub fn plant() -> Result<(), UnknownBug> {
    let name = std::env::var(VARIABLE).unwrap_or_default();
    match name.as_str() {
        "" => return Ok(()),
        STREAM_OFF_BY_ONE => planted::SKIPS_MESSAGE.store(true, Ordering::SeqCst),
        CHANGE_SKIPPED_ON_RESUME => planted::SKIPS_CHANGE.store(true, Ordering::SeqCst),
        other if accord_raft::planted::plant(other) => {}
        _ => {
            let known = [STREAM_OFF_BY_ONE, CHANGE_SKIPPED_ON_RESUME].into_iter();
            let known: Vec<_> = known.chain(accord_raft::planted::names()).collect();
            return Err(UnknownBug {
                name,
                known: known.join(", "),
            });
        }
    }
    tracing::error!(
        bug = name,
        "A BUG IS PLANTED: this node violates its guarantees on purpose"
    );
    Ok(())
}
