//! What the process says about itself, on standard error.
//!
//! One line per event that an operator would want to know of, none per message or request. JSON on
//! request, with the same fields. `ACCORD_LOG` (or `--log`) selects levels as `RUST_LOG` does
//! elsewhere: `debug`, `info,accord_raft=debug`, …
//!
//! Lines may be lost, and nothing else comes of a log that cannot be written: all of them, those of panics too, leave
//! by way of [`Lines`].

mod file;
pub mod lines;

use std::backtrace::Backtrace;
use std::backtrace::BacktraceStatus;
use std::io;
use std::io::IsTerminal as _;
use std::io::Write;
use std::panic;
use std::panic::PanicHookInfo;
use std::sync::OnceLock;
use std::thread;
use std::time::Duration;

use rustix::stdio::stderr;
use tracing_subscriber::EnvFilter;

use file::LogFile;
use lines::Lines;

/// The engine below reports each of its own steps at `info`, and each attempt to reach a peer that is
/// down at `warn`; what matters of them, the `raft` crate says in its own words and once.
const FILTER_DEFAULT: &str = "info,openraft=error";
/// Crates that `accord_raft` is made of, and what logged in their place before they were crates of their own.
const PARTS: [(&str, &str); 4] = [
    ("accord_consensus", "accord_raft::consensus"),
    ("accord_machine", "accord_raft::machine"),
    ("accord_runtime", "accord_raft::edge"),
    ("accord_transport", "accord_raft::transport"),
];
/// How long a process that ends waits for the reader of its log. What stopping may take leaves half a second.
const FINAL_FLUSH_MAX: Duration = Duration::from_millis(400);
/// The same for a panic, which may go on to end the process at once. Mostly it does not, and others use the thread.
const PANIC_MAX: Duration = Duration::from_millis(20);

/// Set if standard error is a regular file.
static FILE: OnceLock<LogFile> = OnceLock::new();
static LINES: Lines = Lines::new();
/// Those of the audit log, where it has a file of its own.
pub static AUDIT_LINES: Lines = Lines::new();

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum LogFormat {
    /// One compact line per event.
    Human,
    /// One JSON object per line.
    Json,
}

/// Starts logging.
///
/// # Errors
/// A sentence, when `filter` cannot be understood, or there is no thread to write with.
pub fn start(format: LogFormat, filter: Option<&str>) -> Result<(), String> {
    let directives = match filter {
        // What is asked for comes last and so wins over the default for the same target.
        Some(filter) => format!("{FILTER_DEFAULT},{}", with_parts(filter)),
        None => FILTER_DEFAULT.to_owned(),
    };
    let filter = EnvFilter::try_new(&directives)
        .map_err(|error| format!("the log filter \"{directives}\" is not valid: {error}"))?;
    if let Some(file) = LogFile::of_stderr() {
        FILE.get_or_init(|| file);
    }
    thread::Builder::new()
        .name("log".into())
        .spawn(write)
        .map_err(|error| format!("no thread to write the log with: {error}"))?;
    let builder = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(|| Line);
    match format {
        LogFormat::Human => builder
            .compact()
            .with_target(false)
            .with_ansi(io::stderr().is_terminal() && !is_colour_refused())
            .init(),
        LogFormat::Json => builder.json().flatten_event(true).init(),
    }
    panic::set_hook(Box::new(on_panic));
    accord_raft::before_exit(flush);
    Ok(())
}

/// A filter in which what is said of `accord_raft` counts for all its parts, unless more is said of one.
fn with_parts(filter: &str) -> String {
    let mut directives: Vec<String> = Vec::new();
    for directive in filter.split(',').map(str::trim) {
        let (target, level) = directive.split_once('=').unwrap_or((directive, "trace"));
        let of_parts = PARTS.iter().filter_map(|(part, place)| {
            let is_whole = target == "accord_raft";
            let rest = target.strip_prefix(place).filter(|_| !is_whole);
            let rest = rest.or(is_whole.then_some(""))?;
            (rest.is_empty() || rest.starts_with("::")).then(|| format!("{part}{rest}={level}"))
        });
        directives.extend(of_parts);
    }
    // What is said of a part itself comes behind, and so wins.
    directives.push(filter.to_owned());
    directives.join(",")
}

/// By the convention that other programs keep too: `NO_COLOR` has any value but an empty one.
fn is_colour_refused() -> bool {
    std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty())
}

/// Says something as it is, behind all that has been logged.
pub fn say(text: &str) {
    let line = format!("{text}\n");
    if tracing::dispatcher::has_been_set() {
        LINES.push(line.as_bytes());
    } else {
        // A reader that has closed stderr does not want the line.
        let _ = io::stderr().write_all(line.as_bytes());
    }
}

/// Reopens the file that standard error was redirected to, if it has been rotated.
pub fn reopen() {
    if let Some(file) = FILE.get()
        && let Err(error) = file.reopen()
    {
        let path = file.path.display();
        tracing::warn!(%path, %error, "cannot reopen the log file; the old one stays in use");
    }
}

/// Waits a moment for what was logged to be written.
pub fn flush() {
    AUDIT_LINES.flush(FINAL_FLUSH_MAX / 4);
    LINES.flush(FINAL_FLUSH_MAX);
}

/// Lines that could not be written since the process began.
pub fn lines_lost() -> u64 {
    LINES.lost()
}

fn write() {
    let write = |bytes: &[u8]| lines::write(stderr(), bytes);
    let report_gap =
        |lost| tracing::warn!(lost, "lines of this log have been lost since the start");
    // What panics is not the writing, and has been logged.
    while panic::catch_unwind(|| LINES.write_by(write, report_gap)).is_err() {}
}

fn on_panic(panic: &PanicHookInfo<'_>) {
    let payload = panic.payload();
    let text = payload.downcast_ref::<&str>().copied();
    let text = text.or_else(|| payload.downcast_ref::<String>().map(String::as_str));
    let backtrace = Backtrace::capture();
    let has_backtrace = backtrace.status() == BacktraceStatus::Captured;
    tracing::error!(
        reason = text,
        at = panic.location().map(tracing::field::display),
        thread = thread::current().name(),
        backtrace = has_backtrace.then(|| tracing::field::display(&backtrace)),
        "a thread has panicked"
    );
    LINES.flush(PANIC_MAX);
}

/// Takes an event as a whole.
struct Line;

impl Write for Line {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        LINES.push(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_said_of_the_engine_counts_for_its_parts() {
        let check = |filter: &str, expected: &str| {
            let filter = with_parts(filter);
            assert_eq!(filter, expected);
            EnvFilter::try_new(filter).unwrap();
        };
        check("debug", "debug");
        check("info,accord=debug", "info,accord=debug");
        check(
            "accord_raft=debug,accord_transport=warn",
            "accord_consensus=debug,accord_machine=debug,accord_runtime=debug,accord_transport=debug,\
             accord_raft=debug,accord_transport=warn",
        );
        check(
            "accord_raft::transport::dial=trace",
            "accord_transport::dial=trace,accord_raft::transport::dial=trace",
        );
        check("accord_raft::group=trace", "accord_raft::group=trace");
    }
}
