//! Reports a test, or a part of one, that this machine cannot run.

use std::fmt::Display;
use std::fs::File;
use std::io::Write as _;

/// Names a file that collects the skipped tests. `make test` prints it at the end.
const LIST_VARIABLE: &str = "ACCORD_SKIPPED";

/// Reports that the running test cannot check something here. Rust's test harness has no such result, so the test
/// still passes.
///
/// # Panics
/// Panics if `CI` is set, because CI must run everything.
#[track_caller]
pub fn skip(reason: impl Display) {
    assert!(
        std::env::var_os("CI").is_none_or(|value| value.is_empty()),
        "CI must not skip a test: {reason}"
    );
    skip_even_in_ci(reason);
}

/// Like [`skip`], for a test that needs something that CI cannot install, such as a kernel feature.
///
/// # Panics
/// Panics if the list of skipped tests cannot be written.
pub fn skip_even_in_ci(reason: impl Display) {
    let thread = std::thread::current();
    let line = format!("{}: {reason}\n", thread.name().unwrap_or("a test"));
    eprint!("skipped: {line}");
    if let Some(path) = std::env::var_os(LIST_VARIABLE) {
        let list = File::options().create(true).append(true).open(path);
        list.and_then(|mut list| list.write_all(line.as_bytes()))
            .expect("ACCORD_SKIPPED names a writable file");
    }
}
