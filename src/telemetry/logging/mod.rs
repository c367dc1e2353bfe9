//! The process's log on standard error.
//!
//! By default it has one line per event that matters to an operator, and none per message or request. The
//! JSON format has the same fields. `ACCORD_LOG` or `--log` takes a filter in the syntax of `RUST_LOG`, such
//! as `debug` or `info,accord_raft=debug`.
//!
//! An unwritable log loses lines and has no other effect, because all output, including panics, goes through
//! [`Lines`].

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

/// openraft logs each step at `info`, and each failed connection at `warn`. `accord_raft` logs the important
/// events itself, once.
/// Two of its modules log the normal course of a replica's move as errors.
const FILTER_DEFAULT: &str =
    "info,openraft=error,openraft::core::heartbeat=off,openraft::raft::api::management=off";
/// The crates that make up `accord_raft`, each with its log target in earlier releases.
const PARTS: [(&str, &str); 4] = [
    ("accord_consensus", "accord_raft::consensus"),
    ("accord_machine", "accord_raft::machine"),
    ("accord_runtime", "accord_raft::edge"),
    ("accord_transport", "accord_raft::transport"),
];
/// Modules of this crate that have moved, each with its log target in earlier releases.
const MOVED: [(&str, &str); 4] = [
    ("accord::server::listen", "accord::listen"),
    ("accord::net::tls", "accord::tls"),
    ("accord::net::outbound", "accord::outbound"),
    ("accord::telemetry::logging", "accord::logging"),
];
/// Folders of `accord_raft`, each with the modules in it that earlier releases had at the crate's root.
#[rustfmt::skip]
const NESTED: [(&str, &[&str]); 4] = [
    ("controllers", &[
        "agenda", "backup", "clocks", "deletion", "disk_space", "erasure", "hibernation", "leadership", "moves",
        "recovery", "retention", "vitals", "witness",
    ]),
    ("groups", &["elections", "feed", "group", "recovery"]),
    ("offline", &["restore"]),
    ("rpc", &["query"]),
];
/// Crates, each with the crate that had its modules in earlier releases, and those of them that log.
#[rustfmt::skip]
const SPLIT: [(&str, &str, &[&str]); 2] = [
    ("accord_raft_groups", "accord_raft", &["groups", "roster", "rpc", "witness"]),
    ("accord_common", "accord", &["net"]),
];
/// The time that an exiting process waits for its log to drain. The shutdown deadline leaves half a second.
const FINAL_FLUSH_MAX: Duration = Duration::from_millis(400);
/// The time that a panic waits for the log to drain. It is short, because most panics do not end the process
/// and other tasks need the thread.
const PANIC_MAX: Duration = Duration::from_millis(20);

/// Set if standard error is a regular file.
static FILE: OnceLock<LogFile> = OnceLock::new();
static LINES: Lines = Lines::new();
/// The queue for the audit log, if that has its own file.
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
/// If `filter` is invalid, or the writer thread cannot start.
pub fn start(format: LogFormat, filter: Option<&str>) -> Result<(), String> {
    let directives = match filter {
        // The user's filter comes last, so it overrides the default for the same target.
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
        .map_err(|error| format!("cannot start the log thread: {error}"))?;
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

/// Extends a filter: a directive for `accord_raft` also applies to its crates, and a directive for a target
/// of an earlier release also applies to the module's present name.
fn with_parts(filter: &str) -> String {
    let mut directives: Vec<String> = Vec::new();
    for directive in filter.split(',').map(str::trim) {
        let (target, level) = directive.split_once('=').unwrap_or((directive, "trace"));
        let of_parts = PARTS.iter().chain(&MOVED).filter_map(|(part, place)| {
            let is_whole = target == "accord_raft" && place.starts_with(target);
            let rest = target.strip_prefix(place).filter(|_| !is_whole);
            let rest = rest.or(is_whole.then_some(""))?;
            (rest.is_empty() || rest.starts_with("::")).then(|| format!("{part}{rest}={level}"))
        });
        directives.extend(of_parts);
        let path = target.strip_prefix("accord_raft::").unwrap_or_default();
        let module = path.split("::").next().unwrap_or_default();
        let folders = NESTED
            .iter()
            .filter(|(_, modules)| modules.contains(&module));
        directives
            .extend(folders.map(|(folder, _)| format!("accord_raft::{folder}::{path}={level}")));
    }
    // The original directives come last, so an explicit one for a crate wins.
    directives.extend(filter.split(',').map(str::to_owned));
    let split = directives.iter().filter_map(|it| in_split_crate(it.trim()));
    [split.collect(), directives].concat().join(",")
}

/// Rewrites a directive for a module that is in another crate now.
fn in_split_crate(directive: &str) -> Option<String> {
    let (named, path) = directive.split_once("::")?;
    let module = path.split([':', '=', '[']).next()?;
    let (present, ..) = SPLIT
        .iter()
        .find(|(_, former, modules)| *former == named && modules.contains(&module))?;
    Some(format!("{present}::{path}"))
}

/// Returns whether `NO_COLOR` is set to a non-empty value.
fn is_colour_refused() -> bool {
    std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty())
}

/// Writes a line verbatim, after all queued log lines.
pub fn write_line(text: &str) {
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

/// Waits briefly for queued lines to be written.
pub fn flush() {
    AUDIT_LINES.flush(FINAL_FLUSH_MAX / 4);
    LINES.flush(FINAL_FLUSH_MAX);
}

/// Returns the number of lines dropped since the process started.
pub fn lines_lost() -> u64 {
    LINES.lost()
}

fn write() {
    let write = |bytes: &[u8]| lines::write(stderr(), bytes);
    let report_gap =
        |lost| tracing::warn!(lost, "log lines have been lost since the process started");
    // The panic hook has logged the panic, and the writer itself still works.
    while panic::catch_unwind(|| LINES.run_writer(write, report_gap)).is_err() {}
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

/// A writer that queues each event as one unit.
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
        check("accord_raft::node=trace", "accord_raft::node=trace");
        check(
            "accord_raft::recovery=off",
            "accord_raft_groups::groups::recovery=off,\
             accord_raft::controllers::recovery=off,accord_raft::groups::recovery=off,accord_raft::recovery=off",
        );
        check(
            "accord::tls=debug",
            "accord_common::net::tls=debug,accord::net::tls=debug,accord::tls=debug",
        );
        check(
            "accord_raft::rpc",
            "accord_raft_groups::rpc,accord_raft::rpc",
        );
    }
}
